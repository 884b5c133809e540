//! Runs one fuzz target: first every stored input, then mutated inputs until one fails or the limit on runs
//! or time is reached.

use std::cell::RefCell;
use std::collections::HashSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::{Duration, Instant};

use anyhow::Context;

use super::mutate::Mutator;
use super::{Corpus, Target};

/// The size of the pool of inputs that are mutated further. When it is full, a new input replaces a random
/// one.
const POOL_MAX: usize = 4096;

/// An input joins the pool only if it is at most this long, or at most twice as long as the longest stored input. Short
/// inputs reach most kinds of results, and long ones would slow the fuzzer down.
const POOL_BYTES: usize = 1024;

/// Attempts to make a failing input shorter.
const SHORTER_TRIES: u32 = 20_000;

/// An input that takes more processor time than this counts as a failure: an attacker could use it for denial of service.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The number of runs between two checks of the time limit.
const RUNS_PER_TIME_CHECK: u64 = 256;

/// The limits of a run, which ends when it reaches either.
#[derive(Debug, Clone, Copy)]
pub struct Effort {
    pub runs: u64,
    pub time: Duration,
    pub seed: u64,
}

/// An input that makes the target fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub why: String,
    pub input: Vec<u8>,
    /// The file in which the input is stored.
    pub path: PathBuf,
}

/// The result of fuzzing one target.
#[derive(Debug)]
pub struct Report {
    /// The number of inputs tried, including the stored ones.
    pub runs: u64,
    pub took: Duration,
    /// The number of distinct kinds of results.
    pub kinds: usize,
    pub failure: Option<Failure>,
}

/// Runs `target`. A failing input is minimised and stored in `corpus`.
pub fn run(target: &Target, corpus: &Corpus, effort: Effort) -> anyhow::Result<Report> {
    let began = Instant::now();
    let mut fuzzing = Fuzzing::new(target, effort.seed)?;
    let report = |fuzzing: &Fuzzing<'_>, failure| Report {
        runs: fuzzing.runs,
        took: began.elapsed(),
        kinds: fuzzing.kinds.len(),
        failure,
    };
    for input in corpus.of(target)? {
        if let Err(why) = fuzzing.attempt(&input.bytes) {
            return Ok(report(&fuzzing, Some(Failure { why, input: input.bytes, path: input.path })));
        }
        fuzzing.bytes_max = fuzzing.bytes_max.max(2 * input.bytes.len());
        fuzzing.pool.push(input.bytes);
    }
    anyhow::ensure!(
        !fuzzing.pool.is_empty(),
        "nothing is kept for {}; begin with --write-examples",
        target.name
    );
    while fuzzing.runs < effort.runs {
        if fuzzing.runs.is_multiple_of(RUNS_PER_TIME_CHECK) && began.elapsed() >= effort.time {
            break;
        }
        let input = fuzzing.next_input();
        if let Err(why) = fuzzing.attempt(&input) {
            let (input, why) = fuzzing.minimise(input, why);
            let path = corpus.keep_failed(target, &input)?;
            return Ok(report(&fuzzing, Some(Failure { why, input, path })));
        }
    }
    Ok(report(&fuzzing, None))
}

struct Fuzzing<'a> {
    target: &'a Target,
    mutator: Mutator,
    pool: Vec<Vec<u8>>,
    /// Size limit for inputs added to the pool.
    bytes_max: usize,
    kinds: HashSet<u64>,
    runs: u64,
    current: CurrentInput,
}

impl<'a> Fuzzing<'a> {
    fn new(target: &'a Target, seed: u64) -> anyhow::Result<Self> {
        Ok(Self {
            target,
            mutator: Mutator::new(seed, target.name, target.form),
            pool: Vec::new(),
            bytes_max: POOL_BYTES,
            kinds: HashSet::new(),
            runs: 0,
            current: CurrentInput::new(target)?,
        })
    }

    fn next_input(&mut self) -> Vec<u8> {
        let (at, other) =
            (self.mutator.random.index(self.pool.len()), self.mutator.random.index(self.pool.len()));
        self.mutator.change(&self.pool[at], &self.pool[other])
    }

    /// Runs one input, and adds it to the pool if it gives a new kind of result.
    fn attempt(&mut self, input: &[u8]) -> Result<(), String> {
        self.runs += 1;
        self.current.note(input);
        let kind = try_one(self.target, input)?;
        if input.len() > self.bytes_max || !self.kinds.insert(kind) {
            return Ok(());
        }
        if self.pool.len() < POOL_MAX {
            self.pool.push(input.to_vec());
        } else {
            let at = self.mutator.random.index(POOL_MAX);
            self.pool[at] = input.to_vec();
        }
        Ok(())
    }

    fn minimise(&mut self, mut input: Vec<u8>, mut why: String) -> (Vec<u8>, String) {
        for _ in 0..SHORTER_TRIES {
            let changed = self.mutator.change(&input, &[]);
            if changed.len() < input.len()
                && let Err(new_why) = try_one(self.target, &changed)
            {
                (input, why) = (changed, new_why);
            }
        }
        (input, why)
    }
}

thread_local! {
    /// The panic messages of the current input; none while no target runs on this thread.
    static PANIC_TEXT: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs one input. The error is the panic message, or says that the input took too long.
fn try_one(target: &Target, input: &[u8]) -> Result<u64, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = take_hook();
        set_hook(Box::new(move |panic| {
            let captured = PANIC_TEXT.with_borrow_mut(|text| {
                text.as_mut().map(|text| text.push_str(&format!("{panic}\n"))).is_some()
            });
            if !captured {
                previous_hook(panic);
            }
        }));
    });
    PANIC_TEXT.set(Some(String::new()));
    let result = run_timed(target, input);
    let text = PANIC_TEXT.take().unwrap_or_default();
    result.map_err(|slow| if text.is_empty() { slow } else { text.trim_end().to_owned() })
}

fn run_timed(target: &Target, input: &[u8]) -> Result<u64, String> {
    let attempt = || catch_unwind(AssertUnwindSafe(|| (target.run)(input))).map_err(|_| "a panic".to_owned());
    let began = Instant::now();
    let kind = attempt()?;
    if began.elapsed() < TIMEOUT {
        return Ok(kind);
    }
    // The machine may just be busy, so run the input again and measure only this thread's processor time.
    let before = thread_time();
    attempt()?;
    let used = thread_time().saturating_sub(before);
    if used < TIMEOUT { Ok(kind) } else { Err(format!("it takes {used:?} of processor time")) }
}

fn thread_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// The current input, in a file that remains if it kills the whole process by endless recursion or by exhausting memory.
struct CurrentInput {
    path: PathBuf,
    file: File,
}

impl CurrentInput {
    fn new(target: &Target) -> anyhow::Result<Self> {
        let thread = format!("{:?}", std::thread::current().id());
        let thread: String = thread.chars().filter(char::is_ascii_digit).collect();
        let name = format!("stratavore-fuzz-{}-{}-{thread}", target.name, std::process::id());
        let memory = Path::new("/dev/shm");
        let path = if memory.is_dir() { memory.join(name) } else { std::env::temp_dir().join(name) };
        let file = File::create(&path).with_context(|| format!("{} cannot be written", path.display()))?;
        Ok(Self { path, file })
    }

    /// Best effort; a full disk does not stop the run.
    fn note(&self, input: &[u8]) {
        self.file.set_len(input.len() as u64).and_then(|()| self.file.write_all_at(input, 0)).ok();
    }
}

impl Drop for CurrentInput {
    fn drop(&mut self) {
        fs::remove_file(&self.path).ok();
    }
}

//! The main command of `stratavore-sim`. It runs one simulation for each random seed and prints a summary. If
//! a seed fails, it removes the faults that the failure does not need and prints the event log.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::Args;

use super::hunt::{check_build, mutant};
use super::total::{Effort, Total};
use super::{Case, FaultKind, MINUTES_DEFAULT, MINUTES_MAX, Mutant, Outcome, Trace, play, shrink};

/// The time limit for minimising a failing case.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between progress lines.
const PROGRESS: Duration = Duration::from_secs(5);

/// The command-line arguments.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Run one seed, and print its event log if it fails.
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "replay"])]
    seed: Option<u64>,
    /// Play the seeds FROM, FROM+1, … up to but not including TO.
    #[arg(long, value_name = "FROM..TO", value_parser = range, conflicts_with = "replay")]
    seeds: Option<(u64, u64)>,
    /// Virtual minutes of each seed, before everything heals.
    #[arg(long, value_name = "V", default_value_t = MINUTES_DEFAULT, value_parser = clap::value_parser!(u64).range(1..=MINUTES_MAX))]
    minutes: u64,
    /// Inject only this kind of fault (may be repeated).
    #[arg(long, value_name = "NAME", value_parser = fault)]
    fault: Vec<FaultKind>,
    /// Replay a case that was written with --save.
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Inject this deliberate bug (see MUTANTS.md). Needs a build with the feature `mutants`.
    #[arg(long, value_name = "ID", value_parser = mutant)]
    mutant: Option<Mutant>,
    /// Write the minimised failing case to a file.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Do not minimise a failing case: print its event log as it is.
    #[arg(long)]
    whole: bool,
    /// Seeds played at once; each takes one core.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=256))]
    cores: Option<u64>,
}

fn fault(name: &str) -> Result<FaultKind, String> {
    FaultKind::named(name).ok_or_else(|| {
        let known: Vec<&str> = FaultKind::ALL.iter().map(|kind| kind.name()).collect();
        format!("there is no such fault; there are {}", known.join(", "))
    })
}

pub(super) fn range(text: &str) -> Result<(u64, u64), String> {
    let (from, to) = text.split_once("..").ok_or("give FROM..TO, for example 1..500")?;
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is not a number"));
    let (from, to) = (number(from)?, number(to)?);
    if from < to {
        Ok((from, to))
    } else {
        Err(format!("no seed lies in {from}..{to}: TO must be above FROM"))
    }
}

/// Runs the command and returns whether every check passed.
pub fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    if let Some(path) = &arguments.replay {
        let trace = Trace::read(path)?;
        if trace.case.mutant.is_some() {
            check_build()?;
        }
        let outcome = play_safely(&trace.case, true);
        if outcome.digest != trace.digest {
            eprintln!(
                "note: what happens differs from what the file's digest says: the programs have changed"
            );
        }
        return Ok(print_outcome(&trace.case, &outcome));
    }
    if arguments.mutant.is_some() {
        check_build()?;
    }
    let (from, to) = match (arguments.seed, arguments.seeds) {
        (Some(seed), _) => (seed, seed.saturating_add(1)),
        (None, Some(range)) => range,
        (None, None) => (1, 101),
    };
    let (began, cpu) = (Instant::now(), cpu_s());
    let cores = arguments.cores.unwrap_or_else(cores).min(to - from);
    let total = play_all(arguments, from, to, cores);
    let (took_s, cpu_s) = (began.elapsed().as_secs_f64(), cpu_s() - cpu);
    print!("{}", total.page((from, to), Effort { minutes: arguments.minutes, cores, took_s, cpu_s }));
    if let Some(seed) = total.failed.keys().next() {
        print_minimised(arguments, *seed)?;
    }
    Ok(total.failed.is_empty())
}

/// The default number of simulations that run in parallel.
pub(super) fn cores() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

/// Processor time that this process has used: other programs on the machine do not count.
fn cpu_s() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn case(arguments: &Arguments, seed: u64) -> Case {
    Case { only: arguments.fault.clone(), mutant: arguments.mutant, ..Case::new(seed, arguments.minutes) }
}

fn play_all(arguments: &Arguments, from: u64, to: u64, cores: u64) -> Total {
    let (total, printed_at) = (Mutex::new(Total::new(from, to)), Mutex::new(Instant::now()));
    let take = || total.lock().ok()?.take();
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                while let Some(seed) = take() {
                    let outcome = play_safely(&case(arguments, seed), false);
                    let Ok(mut total) = total.lock() else { return };
                    if let Some(what) = total.add(seed, &outcome) {
                        eprintln!("  seed {seed} fails: {what}");
                    }
                    progress(&printed_at, &total);
                }
            });
        }
    });
    total.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn progress(printed_at: &Mutex<Instant>, total: &Total) {
    let Ok(mut printed_at) = printed_at.lock() else { return };
    if printed_at.elapsed() >= PROGRESS {
        *printed_at = Instant::now();
        eprintln!("  {}", total.progress());
    }
}

/// Runs a case, and reports a panic of the product as an ordinary failure.
pub(super) fn play_safely(case: &Case, keep_log: bool) -> Outcome {
    std::panic::catch_unwind(|| play(case, keep_log)).unwrap_or_else(|panic| {
        let what = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
            .unwrap_or_default();
        Outcome::panicked(what)
    })
}

fn print_minimised(arguments: &Arguments, seed: u64) -> anyhow::Result<()> {
    let original = case(arguments, seed);
    let max_wait = if arguments.whole { Duration::ZERO } else { SHRINK_TIMEOUT };
    if !arguments.whole {
        eprintln!("making seed {seed} small, for at most {} s", max_wait.as_secs());
    }
    let shrunk = std::panic::catch_unwind(|| shrink(&original, max_wait, &mut |line| eprintln!("  {line}")));
    let (case, outcome) = shrunk.unwrap_or_else(|_| (original.clone(), play_safely(&original, true)));
    print_outcome(&case, &outcome);
    if let Some(path) = &arguments.save {
        Trace { case, digest: outcome.digest }.write(path)?;
        println!("run: stratavore-sim --replay {}", path.display());
    } else {
        println!("run: {}", command_line(&original));
    }
    Ok(())
}

/// The command line that reruns `case` in full, without minimising its faults and user actions.
fn command_line(case: &Case) -> String {
    let mut words = vec![format!("stratavore-sim --seed {} --minutes {}", case.seed, case.minutes)];
    words.extend(case.only.iter().map(|kind| format!("--fault {}", kind.name())));
    words.extend(case.mutant.map(|mutant| format!("--mutant {}", mutant.id())));
    words.join(" ")
}

/// Prints the event log and the result of one case, and returns whether it passed.
fn print_outcome(case: &Case, outcome: &Outcome) -> bool {
    for line in &outcome.story {
        println!("{line}");
    }
    match &outcome.broken {
        None => println!("seed {} holds", case.seed),
        Some(broken) => println!("seed {} breaks {}: {}", case.seed, broken.rule, broken.what),
    }
    outcome.broken.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_ranges_and_faults_are_refused_with_a_reason() {
        assert_eq!(range("1..500"), Ok((1, 500)));
        assert!(range("5..5").unwrap_err().contains("no seed lies in 5..5"));
        assert!(range("7").unwrap_err().contains("FROM..TO"));
        assert!(range("a..b").unwrap_err().contains("not a number"));
        assert_eq!(fault("drop"), Ok(FaultKind::Drop));
        assert!(fault("dorp").unwrap_err().contains("there are drop, delay"));
    }

    #[test]
    fn the_suggested_command_names_the_faults_and_the_mutant() {
        let case = Case { only: vec![FaultKind::Drop], mutant: Some(Mutant::HashOrder), ..Case::new(7, 3) };
        assert_eq!(
            command_line(&case),
            "stratavore-sim --seed 7 --minutes 3 --fault drop --mutant hash-order"
        );
    }
}

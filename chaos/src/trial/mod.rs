//! `make chaos`: scripted sessions on the real programs under seeded faults, judged from outside. See docs/internals/chaos.md.
//!
//! `schedule` plans the faults and `faults` plays them on the `machines`, while each `person` sends messages and tasks
//! report their `steps`. What they see becomes `evidence`, which the `judge` reads and the `page` sums up. `measures` has other plans.

mod conversation;
mod evidence;
mod faults;
mod judge;
mod machines;
mod measures;
mod one_by_one;
mod operator;
mod page;
mod person;
mod pool;
mod pull_requests;
mod schedule;
mod steps;
mod witness;
mod workflows;
mod world;

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{ScopedJoinHandle, scope, sleep};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};

use crate::binaries::Binaries;
use crate::ran::run;
use machines::Layout;
use measures::Measure;
use person::{PROJECT, Person};
use schedule::{Fault, Kind, REST, Random};
use world::{TICK, World};

/// The seconds that a person waits between messages.
const PAUSE: RangeInclusive<u64> = 5..=35;
/// The exit code when the trial could not be held. A broken promise gives 1.
const NOT_HELD: u8 = 2;

/// The project's one commit, with the argument as its settings.
const REPOSITORY: &str = r#"git config --global user.name Tester; git config --global user.email tester@example.invalid
git init -qb main; printf %s "$0" >.stratavore.yaml; git add .; git commit -qm first"#;

/// This `setup` makes a start on a new host long enough to be interrupted. In a sandbox it installs a
/// directory that gets its name last, so that only Stratavore can leave it incomplete.
const SETUP: &str = r#"workspace:
  setup: sleep 3; test -z "$REGISTRY" || curl -fsS "$REGISTRY/package" || exit; test -z "$REGISTRY" || touch .git/downloaded; test -z "$IS_SANDBOX" || test -e ~/installed || { cd $(mktemp -dp ~ || echo /none) && seq 300 | split -l 1 && mv $PWD ~/installed; }
"#;

/// The first process of the trial's namespaces. It stays, to reap the orphans of killed hosts.
const ENCLOSURE: &str =
    r#"PATH=$PATH:/usr/sbin:/sbin; mount -t tmpfs run /run && ip link set lo up || exit 2; "$@"; exit $?"#;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Chooses the faults and their order. The default is a random one.
    #[arg(long, value_name = "N", default_value_t = uuid::Uuid::new_v4().as_fields().0.into(), hide_default_value = true)]
    seed: u64,
    /// How long faults are played.
    #[arg(long, value_name = "M", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=120))]
    minutes: u64,
    /// How many sessions work; every fourth is a task, and every third is in a sandbox.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u8).range(2..=100))]
    sessions: u8,
    /// Only faults of these kinds.
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',')]
    only: Vec<Kind>,
    /// Where stratavore, stratavored and stratavore-agent are. The default is beside this program.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Run this program as Claude Code, instead of stratavore-scripted.
    #[arg(long, value_name = "FILE")]
    claude: Option<PathBuf>,
    /// Play each fault by itself on a quiet cluster, and measure the recovery from it.
    #[arg(long)]
    one_by_one: bool,
    /// Instead of overlapping faults, take these measurements with the default leases and holds.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["minutes", "sessions", "only", "one_by_one", "plant_loss"])]
    measure: Vec<Measure>,
    /// How many partitions are measured.
    #[arg(long, value_name = "N", default_value_t = 50, requires = "measure", value_parser = clap::value_parser!(u8).range(1..))]
    partitions: u8,
    /// Delete a file of one session without any fault, to see the trial fail.
    #[arg(long)]
    plant_loss: bool,
    /// Keep the logs even if everything has held.
    #[arg(long)]
    keep_logs: bool,
    /// Set by `enclosed`.
    #[arg(long, hide = true)]
    inside: bool,
}

/// Holds a trial and prints its page.
pub fn trial(options: &Options) -> ExitCode {
    let outcome = if options.inside { hold(options) } else { enclosed() };
    outcome.unwrap_or_else(|(cause, next)| {
        eprintln!("error: cannot hold the trial\ncause: {cause}\nnext: {next}");
        ExitCode::from(NOT_HELD)
    })
}

/// A cause and a next step.
type Refusal = (String, &'static str);

/// Runs this command again with networks, mounts and processes of its own. So it reaches nothing else, and the kernel removes
/// all that it has made, however it ends.
fn enclosed() -> Result<ExitCode, Refusal> {
    let unshare = || {
        // `unshare` ignores SIGTERM and SIGINT, and would outlive this process.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "unshare"]);
        command.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
        command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command.args(["sh", "-c", ENCLOSURE, "trial"]);
        command
    };
    let refusal = |cause: String| {
        (
            cause,
            "run it as root or where users may make namespaces, with util-linux, iproute2, git, curl, bwrap and a C compiler",
        )
    };
    let tools = "for tool in nsenter flock git curl bwrap cc; do command -v $tool || { echo no $tool >&2; exit 1; }; done";
    let probe =
        unshare().args(["sh", "-c", tools]).output().map_err(|error| refusal(format!("setpriv: {error}")))?;
    if !probe.status.success() {
        return Err(refusal(String::from_utf8_lossy(&probe.stderr).trim().into()));
    }
    let own = std::env::current_exe().expect("the path of the running program");
    let status = unshare().arg(own).args(std::env::args_os().skip(1)).arg("--inside").status();
    let code = status.map_err(|error| refusal(format!("setpriv: {error}")))?.code();
    Ok(ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(NOT_HELD)))
}

fn hold(options: &Options) -> Result<ExitCode, Refusal> {
    let existing = |path: PathBuf| {
        let next = "run `make chaos`, which builds the programs, or correct --programs or --claude";
        path.canonicalize().map_err(|error| (format!("{}: {error}", path.display()), next))
    };
    let programs = Binaries::of(&existing(options.programs.clone().unwrap_or_else(Binaries::directory))?);
    let agent = existing(
        options.claude.clone().unwrap_or_else(|| Binaries::directory().join("stratavore-scripted")),
    )?;
    [programs.cli(), programs.node(), programs.agent()]
        .into_iter()
        .try_for_each(|path| existing(path).map(drop))?;
    let directory = tempfile::Builder::new().prefix(&format!("stratavore-trial-{}-", options.seed)).tempdir();
    let directory =
        directory.map_err(|error| (error.to_string(), "set TMPDIR to a directory with room"))?.keep();
    let logs = directory.display();
    eprintln!("Trial with seed {}. Follow it in {logs}/trial.log", options.seed);

    let (layout, people): (_, Vec<Person>) = if options.measure.is_empty() {
        (Layout::Faults, (0..options.sessions.into()).map(Person::new).collect())
    } else {
        (Layout::Measures { hosts: measures::hosts(options) }, Vec::new())
    };
    let stories = people.iter().map(Person::empty_story).collect();
    let stopped = || {
        (format!("it stopped early; the logs are in {logs}"), "read the message above, and trial.log there")
    };
    let world = catch_unwind(|| World::create(&programs, &agent, stories, layout, &directory))
        .map_err(|_| stopped())?;
    let was_held = guarded(&world, || watched(&world, || play(&world, &people, options))).flatten().is_some();
    world.hear_requests();
    world.hear_steps();
    world.machines().shut_down(&directory);
    panics(&directory.join("logs")).into_iter().for_each(|panic| world.mishap(panic));
    let evidence = world.evidence().clone();
    if !was_held || world.abandoned.load(Ordering::Relaxed) {
        evidence.mishaps.iter().for_each(|mishap| eprintln!("{mishap}"));
        return Err(stopped());
    }
    let verdict = judge::judge(&evidence);
    verdict.broken.iter().for_each(|(_, how)| world.note(&format!("BROKEN {how}")));
    drop(world);
    print!("{}", page::page(options, &evidence, &verdict));
    if verdict.broken.is_empty() && !options.keep_logs {
        std::fs::remove_dir_all(&directory).ok();
    } else {
        println!("\nThe logs are in {logs}");
    }
    Ok(if verdict.broken.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs the work of one thread. If it panics, the trial is abandoned.
fn guarded<T>(world: &World, work: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(work)).inspect_err(|_| world.abandoned.store(true, Ordering::Relaxed)).ok()
}

/// Runs `work` while one thread looks at the sessions, and another, which no fault can hold up, at the model and the nodes.
fn watched(world: &World, work: impl FnOnce() -> Option<()>) -> Option<()> {
    let is_over = AtomicBool::new(false);
    let repeat = |look: &dyn Fn()| {
        while !is_over.load(Ordering::Relaxed) && guarded(world, look).is_some() {
            sleep(TICK);
        }
    };
    let look_at_model_and_nodes = || {
        world.hear_requests();
        world.hear_steps();
        let ended = world.machines().revive_nodes();
        ended.iter().for_each(|what| world.note(what));
        world.evidence().exits.extend(ended.into_iter().map(|what| (world.now(), what)));
    };
    scope(|scope| {
        scope.spawn(|| repeat(&|| world.look_at_sessions()));
        scope.spawn(|| repeat(&look_at_model_and_nodes));
        scope.spawn(|| repeat(&|| world.serve_pool()));
        let outcome = guarded(world, work);
        is_over.store(true, Ordering::Relaxed);
        outcome.flatten()
    })
}

/// Returns nothing if the cluster could not be set up.
fn play(world: &World, people: &[Person], options: &Options) -> Option<()> {
    let layout = world.machines().layout;
    world.grow()?;
    (0..layout.hosts()).try_for_each(|slot| world.add_host(slot))?;
    world.await_hosts()?;
    world.check_sandboxes()?;
    let mut laptop = world.machines().farm.command(Path::new("sh"));
    run(laptop.args(["-ec", REPOSITORY, if layout == Layout::Faults { SETUP } else { "" }])).ok();
    world.add_step_project();
    if layout != Layout::Faults {
        // No fault outlasts the patience of a wait.
        world.calm.store(true, Ordering::Relaxed);
        return measures::play(world, options);
    }
    let kinds = if options.only.is_empty() { Kind::value_variants() } else { &options.only };
    let length = Duration::from_secs(60 * options.minutes);
    let faults = schedule::plan(options.seed, length, kinds);
    world.cli(&["new", PROJECT, "--path", ".", "--max-runners", "200"]).ok();
    world.cli(&["new", workflows::PROJECT, "--path", ".", "--max-runners", "200"]).ok();
    world.add_pool();
    let repo = pull_requests::connect(world);
    // The first task is kept for the backup.
    let early = &people[usize::from(kinds.contains(&Kind::Restore) && !options.one_by_one)..];
    early.iter().for_each(|person| person.launch(world));
    early.iter().try_for_each(|person| person.await_first_turn(world))?;

    if options.plant_loss {
        people[1].plant_loss(world)?;
    }
    let mut seeds = Random(!options.seed);
    if options.one_by_one {
        // A step that fails has been recorded.
        one_by_one::play(world, people, kinds, options.seed, length);
        people.iter().for_each(|person| person.conclude(world, &mut seeds));
        return Some(());
    }
    scope(|scope| {
        for person in people {
            let random = Random(seeds.next());
            scope.spawn(move || guarded(world, || talk(world, person, random)));
        }
        scope.spawn(|| guarded(world, || steps::run_until_calm(world)));
        scope.spawn(|| guarded(world, || workflows::run_until_calm(world)));
        scope.spawn(|| guarded(world, || pull_requests::run_until_calm(world, &repo)));
        guarded(world, || play_faults(world, people, &faults, length));
        world.calm.store(true, Ordering::Relaxed);
    });
    world.judge_pool();
    world.await_stored();
    Some(())
}

fn play_faults(world: &World, people: &[Person], faults: &[Fault], length: Duration) {
    let began = Instant::now();
    scope(|scope| {
        let mut active: Vec<(&Fault, ScopedJoinHandle<_>)> = Vec::new();
        for fault in faults.iter().take_while(|_| !world.abandoned.load(Ordering::Relaxed)) {
            while began.elapsed() < fault.at
                || !fault.fits_beside(&Vec::from_iter(active.iter().map(|one| one.0)))
            {
                sleep(TICK / 10);
                active.retain(|(_, thread)| !thread.is_finished());
            }
            active.push((
                fault,
                scope.spawn(|| {
                    guarded(world, || faults::play(world, people, fault));
                    sleep(REST);
                }),
            ));
        }
    });
    if !world.abandoned.load(Ordering::Relaxed) {
        sleep(length.saturating_sub(began.elapsed()));
    }
    world.note("the faults are over");
    world.uncordon_all().and_then(|()| world.await_hosts());
}

/// What a person does, from the first fault to the end.
fn talk(world: &World, person: &Person, mut random: Random) {
    let mut next = Instant::now() + random.seconds(0..=*PAUSE.end() / 2);
    while !world.is_calm() {
        if Instant::now() >= next && person.has_launched(world) {
            if random.below(10) == 0 {
                person.say_much(world);
            } else {
                person.say(world, random.below(4));
            }
            next = Instant::now() + random.seconds(PAUSE) + Duration::from_millis(random.below(1000) as u64);
        }
        sleep(TICK / 5);
    }
    person.conclude(world, &mut random);
}

/// The first panic in each log.
fn panics(logs: &Path) -> Vec<String> {
    let first = |log: std::fs::DirEntry| {
        let text = std::fs::read(log.path()).ok()?;
        let line =
            String::from_utf8_lossy(&text).lines().find(|line| line.contains("panicked at"))?.to_owned();
        Some(format!("{}: {line}", log.file_name().display()))
    };
    logs.read_dir().into_iter().flatten().flatten().filter_map(first).collect()
}

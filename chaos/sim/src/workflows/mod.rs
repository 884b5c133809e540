//! `stratavore-sim workflows`: random graphs of tasks and attempts, with the product's apply and planner (rules W1 to W5).
//!
//! Simulated are the hosts, their programs and a person. `truth` records what they have really done, and `judge` compares the
//! replicated state with that after every entry.

mod host;
mod judge;
mod person;
mod truth;
mod world;

use clap::Args;

use crate::command::range;
use crate::sessions::{Failure, Tally};

#[derive(Debug, Args)]
pub struct Arguments {
    /// Play the seeds FROM, FROM+1, … up to but not including TO.
    #[arg(long, value_name = "FROM..TO", value_parser = range, default_value = "1..101")]
    seeds: (u64, u64),
}

/// A deliberate bug between the product's decisions and the simulated world, which the judge must notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// A failed program is reported as a successful one.
    HidesFailure,
    /// A program that exits with 0 when it is stopped counts as finished.
    TakesStopForExit,
    /// The last report names a checkpoint from the middle of the run.
    ReportsOldCheckpoint,
    /// The last report is never sent.
    NeverCloses,
    /// A task waits only for its first predecessor.
    ForgetsPredecessors,
    /// The first attempt that passes is chosen under every rule.
    IgnoresRule,
    /// All attempts are reported with the same number of changed files.
    MiscountsFiles,
    /// An attempt that has edited the tests is not marked.
    HidesEditedTests,
    /// Deleting the chosen attempt chooses another.
    ChoosesAgain,
    /// A task that has ended is started again.
    RepeatsFinished,
    /// Skipped tasks do not come back when their predecessor is resumed.
    SkipsForGood,
    /// The cluster forgets that a resume has put a session into a sandbox.
    ForgetsSandbox,
    /// A paused program outlives its deadline.
    PauseLiftsDeadline,
    /// A fence ends a pause.
    FenceUnpauses,
}

/// Plays one seed.
///
/// # Errors
/// Says what a person would complain about, and what led to it.
pub fn play(seed: u64, mistake: Option<Mistake>) -> Result<Tally, Failure> {
    let mut world = world::World::new(seed, mistake);
    match world.play() {
        Ok(()) => Ok(world.tally),
        Err(complaint) => Err(Failure { complaint: complaint.to_string(), story: world.story }),
    }
}

/// Runs the command, and returns whether every seed has passed.
#[must_use]
pub fn run(&Arguments { seeds: (from, to) }: &Arguments) -> bool {
    let mut total = Tally::new();
    for seed in from..to {
        match play(seed, None) {
            Ok(tally) => tally.into_iter().for_each(|(kind, count)| *total.entry(kind).or_default() += count),
            Err(failure) => {
                println!(
                    "{failure}\nseed {seed} has failed; again: stratavore-sim workflows --seeds {seed}..{}",
                    seed + 1
                );
                return false;
            }
        }
    }
    total.iter().for_each(|(kind, count)| println!("{count:>9}  {kind}"));
    println!("{} seeds: every successor began once, from the last files of true successes", to - from);
    true
}

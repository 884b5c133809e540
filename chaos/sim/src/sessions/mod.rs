//! Simulates one session on three hosts, with the product's own decisions: the host's core (`stratavore_agent::sessions::core`),
//! the driver's queue, the cluster's mailbox, and the rule for unsaved work.
//!
//! Simulated are the program, the disks, the store and the placement. Hosts die, are cut off, restart their agent and fill their
//! disks; the store refuses uploads; answers get lost; the cluster is restored from a backup. Meanwhile a person sends, types,
//! interrupts, withdraws and moves, also in the middle of a turn. `judge` then asks what that person would.

mod host;
mod judge;
mod program;
mod world;

use std::collections::BTreeMap;

use clap::Args;

use super::command::range;

#[derive(Debug, Args)]
pub struct Arguments {
    /// Play the seeds FROM, FROM+1, … up to but not including TO.
    #[arg(long, value_name = "FROM..TO", value_parser = range, default_value = "1..101")]
    seeds: (u64, u64),
}

/// A deliberate bug between the product's decisions and the simulated world, which the judge must notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// The cluster forgets a message as soon as a host has taken it.
    ConfirmsWhenTaken,
    /// A move does not wait for work that its host could not store.
    LeavesUnsavedWork,
    /// The model is not given the notices.
    TellsNoModel,
    /// A run does not know what its journals have delivered.
    DeliversAgain,
    /// The node does not say which exits the cluster knows.
    RunsFinishedTask,
}

/// How often each kind of thing happened.
pub type Tally = BTreeMap<&'static str, u64>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}\n{complaint}", story.join("\n"))]
pub struct Failure {
    pub complaint: String,
    pub story: Vec<String>,
}

/// Plays one seed.
pub fn play(seed: u64, mistake: Option<Mistake>) -> Result<Tally, Failure> {
    let mut world = world::World::new(seed, mistake);
    match world.play() {
        Ok(()) => Ok(world.tally),
        Err(complaint) => Err(Failure { complaint, story: world.story }),
    }
}

/// Runs the command, and returns whether every seed has passed.
#[must_use]
pub fn run(Arguments { seeds: (from, to) }: &Arguments) -> bool {
    let mut total = Tally::new();
    for seed in *from..*to {
        match play(seed, None) {
            Ok(tally) => tally.into_iter().for_each(|(kind, count)| *total.entry(kind).or_default() += count),
            Err(failure) => {
                println!(
                    "{failure}\nseed {seed} has failed; again: stratavore-sim sessions --seeds {seed}..{}",
                    seed + 1
                );
                return false;
            }
        }
    }
    total.iter().for_each(|(kind, count)| println!("{count:>9}  {kind}"));
    println!(
        "{} seeds: no message was lost or doubled, and every loss of files was told",
        to.saturating_sub(*from)
    );
    true
}

//! `stratavore-sim pulls`: issues become merged pull requests, in virtual time (rules G1 to G7, and G10 to G12).
//!
//! The decisions and the lanes are the product's. Simulated are the forge, git, the sessions, apply and the people. The tests in
//! `chaos/tests/programs/forge` ask the same of the real ones.

mod cluster;
mod code;
mod forge;
mod people;
pub mod reactions;
pub mod stacks;
pub mod together;
mod workflows;
mod world;

use std::collections::BTreeMap;

use clap::Args;

pub use self::world::World;
pub(crate) use self::world::connection;
use crate::command::range;

#[derive(Debug, Args)]
pub struct Arguments {
    /// Play the seeds FROM, FROM+1, … up to but not including TO.
    #[arg(long, value_name = "FROM..TO", value_parser = range, default_value = "1..101")]
    seeds: (u64, u64),
}

/// Plays one seed. Returns how often each kind of thing happened.
///
/// # Errors
/// Says what a person would complain about.
pub fn play(seed: u64) -> Result<BTreeMap<&'static str, u64>, String> {
    World::run(seed, people::live).verdict()
}

/// Runs the command and returns whether every check passed.
#[must_use]
pub fn run(&Arguments { seeds: (from, to) }: &Arguments) -> bool {
    let mut total = BTreeMap::<_, u64>::new();
    for seed in from..to {
        for scenario in [play, together::play, reactions::play, stacks::play] {
            let Ok(tally) = scenario(seed).inspect_err(|complaint| println!("seed {seed}: {complaint}"))
            else {
                return false;
            };
            for (kind, count) in tally {
                *total.entry(kind).or_default() += count;
            }
        }
    }
    println!("pulls       {} seeds", to - from);
    println!(
        "held        one conversation and pull request for each issue, each request heard once, no comment repeated"
    );
    println!("held        no pass claimed for an untested tree, each clash named, no merge has broken main");
    println!(
        "held        bot and CI come to rest, and nothing is ready before its blocking jobs have passed"
    );
    println!("held        each pull request of a stack shows its own edits, and main gets each once");
    total.iter().for_each(|(kind, count)| println!("  {kind:<24}{count:>9}"));
    true
}

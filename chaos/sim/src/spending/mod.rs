//! `stratavore-sim spending`: budgets, grants and schedules in virtual time (S8, S9, S10).
//!
//! ```text
//!  programs --> proxy: admit, ledger --> provider, whose own count the checks use
//!                 | files
//!               agent: reports <-- calls that are late, lost, duplicated --> node, leader --> apply
//! ```
//!
//! The decision logic is the product's: apply, the planner, a node's answer to reports, the leader's calendar and schedules,
//! and the proxy's admission, ledger and reports, on in-memory files. Programs, provider, network, hosts' clocks, the log
//! and leases are simulated. The log, leases and nodes' clocks are tested by the main simulation (`--seed`).
//!
//! A mutant is a bug that the simulation injects on purpose.

mod berlin;
mod cluster;
mod host;
mod judge;
mod mistakes;
mod seed;
mod world;
mod year;

use std::collections::BTreeMap;
use std::time::Instant;

use clap::Args;
use stratavore_model::Rejected;

pub use self::seed::play;
pub use self::year::play_year;
use super::Mutant;
use super::command::range;
use super::hunt::{check_build, mutant};

/// The command-line arguments.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Play the seeds FROM, FROM+1, … up to but not including TO; then a year with both changes of the clocks.
    #[arg(long, value_name = "FROM..TO", value_parser = range, default_value = "1..101")]
    seeds: (u64, u64),
    /// Inject this deliberate bug (see MUTANTS.md). Needs a build with the feature `mutants`.
    #[arg(long, value_name = "ID", value_parser = mutant)]
    mutant: Option<Mutant>,
}

/// How often each kind of thing happened.
pub type Tally = BTreeMap<&'static str, u64>;

/// A failed check.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{rule}: {what}")]
pub struct Failure {
    pub rule: &'static str,
    pub what: String,
    /// The last lines of the event log.
    pub story: Vec<String>,
}

type Step<T = ()> = Result<T, Failure>;

fn broken<T>(rule: &'static str, what: String) -> Step<T> {
    Err(Failure { rule, what, story: Vec::new() })
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self { rule: "files", what: error.to_string(), story: Vec::new() }
    }
}

impl From<Rejected> for Failure {
    fn from(rejected: Rejected) -> Self {
        Self { rule: "refused", what: rejected.to_string(), story: Vec::new() }
    }
}

/// Runs the command and returns whether every check passed.
///
/// # Errors
///
/// When a mutant is asked for and this build cannot inject it.
pub fn run(&Arguments { seeds: (from, to), mutant }: &Arguments) -> anyhow::Result<bool> {
    if mutant.is_some() {
        check_build()?;
    }
    let (began, mut total) = (Instant::now(), Tally::new());
    let seeds = (from..to).map(|seed| (format!("seed {seed}"), play(seed, mutant)));
    for (name, outcome) in seeds.chain(std::iter::once_with(|| ("the year".into(), play_year(mutant)))) {
        match outcome {
            Ok(tally) => tally.into_iter().for_each(|(kind, count)| *total.entry(kind).or_default() += count),
            Err(failure) => {
                println!("{}\n{name} breaks {failure}", failure.story.join("\n"));
                return Ok(false);
            }
        }
    }
    println!("spending    {} seeds and a year in {:.1} s", to - from, began.elapsed().as_secs_f64());
    println!("held        the bill, every budget, every schedule; nothing waited without a reason");
    total.iter().for_each(|(kind, count)| println!("  {kind:<24}{count:>9}"));
    Ok(true)
}

/// The first of these seeds that fails with the mutant and passes without it; seed 0 stands for the simulated
/// year.
pub fn notices(mutant: Mutant, mut seeds: impl Iterator<Item = u64>) -> Option<(u64, Failure)> {
    if mutant.takes_months() {
        return play_year(Some(mutant)).err().map(|failure| (0, failure));
    }
    seeds.find_map(|seed| Some((seed, play(seed, Some(mutant)).err().filter(|_| play(seed, None).is_ok())?)))
}

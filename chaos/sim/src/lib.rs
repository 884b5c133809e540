//! The simulation: runs the product's decision logic together, on one thread, in virtual time, with injected faults.
//!
//! ```text
//!  plan (seed) -> faults, acts -> world: queue of events
//!     clients, operator --> node: gateway | leader | placement --> consensus (oracle of the committed sequence)
//!                               ^  links                             | mirror: every invariant at every entry
//!                               v                                    v
//!                           machine: agent (core) --> shims (countdown, ladder, state) --> every start of a process
//! ```
//!
//! The decision logic is the product's: `model::apply`, `scheduler::plan`, the node's [`stratavore_node::sans_io`], the agent's
//! [`stratavore_agent::supervisor`] and [`stratavore_agent::sans_io`]. Simulated here: raft, the network, disks, clocks, processes,
//! people. In the first phase no invariant may break; then all faults heal and the cluster has to recover.
//!
//! A world is the simulated cluster of one random seed, an act is a simulated person's action, and a mutant is a bug that the
//! simulation injects on purpose.

mod acts;
pub mod age;
mod agent;
mod aimed;
mod calendar;
mod clients;
mod clock;
mod clock_reset;
pub mod command;
mod consensus;
mod crowd;
pub mod decisions;
mod dial;
mod directory;
mod executor;
mod faults;
mod forget;
mod forgotten;
mod founding;
pub mod fuzz;
mod gateway;
pub mod hunt;
mod ill;
mod invariants;
mod leader;
mod ledger;
mod link;
mod liveness;
mod machine;
mod members;
pub mod million;
mod mutant;
mod network;
mod node;
mod pause;
mod plan;
mod pool;
mod power;
pub mod pulls;
mod queue;
mod quotas;
mod random;
mod reinstall;
mod rival;
pub mod sessions;
mod shim;
mod shrink;
mod silent_restore;
mod situation;
mod speculative;
pub mod spending;
mod stamp;
pub mod steady;
pub mod store;
mod story;
mod taken;
mod total;
mod trace;
mod tree;
pub mod workflows;
mod world;

use std::collections::{BTreeMap, BTreeSet};

pub use faults::FaultKind;
pub use invariants::{Broken, Exemption};
pub use mutant::{CAN_BE_CHOSEN, Mutant};
pub use shrink::shrink;
pub use situation::Situation;
pub use trace::{Trace, TraceError};

use clock::Ns;
use plan::Plan;
use world::World;

/// The default number of virtual minutes that a seed runs before all faults end.
pub const MINUTES_DEFAULT: u64 = 10;

/// The longest run of one seed, a virtual day.
pub const MINUTES_MAX: u64 = 24 * 60;

/// What to simulate: a seed and its options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Case {
    pub seed: u64,
    pub minutes: u64,
    /// Only these kinds of faults; empty = any.
    pub only: Vec<FaultKind>,
    /// The numbers of the faults and acts to leave out of the plan. Faults are numbered first, then acts.
    pub without: BTreeSet<usize>,
    /// A deliberate bug to inject. A build without the feature `mutants` ignores it.
    pub mutant: Option<Mutant>,
}

impl Case {
    /// A seed with all its faults and actions.
    #[must_use]
    pub const fn new(seed: u64, minutes: u64) -> Self {
        Self { seed, minutes, only: Vec::new(), without: BTreeSet::new(), mutant: None }
    }

    fn plan(&self) -> Plan {
        let mut plan = Plan::new(self.seed, self.minutes, &self.only);
        plan.mutant = self.mutant;
        let faults = plan.faults.len();
        let kept = |at: &usize| !self.without.contains(at);
        plan.acts = (faults..).zip(plan.acts).filter(|(at, _)| kept(at)).map(|(_, act)| act).collect();
        plan.faults = (0..).zip(plan.faults).filter(|(at, _)| kept(at)).map(|(_, fault)| fault).collect();
        plan
    }

    /// The numbers of the faults and acts that begin after `at`.
    fn begins_after(&self, at: Ns) -> Vec<usize> {
        let plan = Plan::new(self.seed, self.minutes, &self.only);
        let faults = plan.faults.iter().map(|fault| fault.at);
        let begins = (0..).zip(faults.chain(plan.acts.iter().map(|act| act.at)));
        begins.filter(|(_, begins)| *begins > at).map(|(number, _)| number).collect()
    }

    /// How many faults and acts its plan has, including those that are left out.
    fn length(&self) -> usize {
        let plan = Plan::new(self.seed, self.minutes, &self.only);
        plan.faults.len() + plan.acts.len()
    }
}

/// The result of a case.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    pub broken: Option<Broken>,
    /// Digest of everything that happened: the same case always gives the same digest.
    pub digest: u64,
    /// Simulated time, in ns.
    pub played_ns: u64,
    pub events: u64,
    pub entries: u64,
    /// How many times a runner's command was executed, in total.
    pub starts: u64,
    /// How often each kind of fault happened.
    pub faults: BTreeMap<&'static str, u64>,
    /// How often each kind of event was committed.
    pub tally: BTreeMap<&'static str, u64>,
    /// How often a check has let a violation pass, for each known limit.
    pub exemptions: BTreeMap<Exemption, u64>,
    pub situations: BTreeSet<Situation>,
    /// The last lines of the event log, if it was asked for.
    pub story: Vec<String>,
}

impl Outcome {
    /// The outcome of a case in which the product panicked.
    fn panicked(what: String) -> Self {
        let broken = Some(Broken { rule: "panic", what, at: 0 });
        Self { broken, ..Self::default() }
    }
}

/// Runs a case, and records its event log if `keep_log` is set.
#[must_use]
pub fn play(case: &Case, keep_log: bool) -> Outcome {
    let plan = case.plan();
    let heals_at = plan.heals_at;
    let mut world = World::new(plan, keep_log);
    world.play(heals_at);
    world.play_silent_restore();
    if !world.is_over() {
        world.play_healing();
    }
    Outcome {
        digest: world.story.digest(),
        played_ns: world.now,
        events: world.events,
        entries: world.log.committed(),
        faults: world.checks.faults.clone(),
        starts: world.checks.starts(),
        tally: world.checks.tally.clone(),
        story: world.story.lines(),
        exemptions: world.checks.exemptions,
        situations: world.checks.situations,
        broken: world.checks.broken,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_deterministic() {
        for seed in 1..4 {
            let case = Case::new(seed, 2);
            let (one, other) = (play(&case, false), play(&case, true));
            assert_eq!((one.digest, one.events, one.entries), (other.digest, other.events, other.entries));
            assert_eq!(one.broken, other.broken);
        }
        assert_ne!(play(&Case::new(1, 1), false).digest, play(&Case::new(2, 1), false).digest);
    }

    #[test]
    fn a_seed_commits_entries_and_starts_runners() {
        let outcome = play(&Case::new(1, 2), false);
        assert!(outcome.entries > 50 && outcome.events > 5_000 && outcome.starts > 0, "{outcome:?}");
    }
}

//! Leader mutants: wrappers that misuse the product's lease timers.

use std::time::Duration;

use stratavore_model::{Command, State};
use stratavore_node::sans_io::{Leases, Moment};

use super::super::leader::Lead;
use super::super::world::World;
use super::Mutant;

/// How often the timers are checked during a made-up silence, in ms: below every minimum gap after which they would restart.
const LOOK_MS: u64 = 500;

impl World {
    /// Timers of a term that began at `began`; with a mutant, timers that have received nothing since their time zero.
    pub(crate) fn lease_clocks(&self, node: usize, began: Moment) -> Leases {
        if !self.is(Mutant::NoWaitAfterElection) {
            return Leases::new(began);
        }
        let mut leases = Leases::new(Moment::ZERO);
        let mut at = Moment::ZERO;
        while at < began {
            leases.on_tick(at, &self.nodes[node].state);
            at += Duration::from_millis(LOOK_MS);
        }
        leases
    }

    /// How long before its term a leader believes it was listening, in ms.
    pub(crate) fn listened_before_ms(&self) -> u64 {
        if self.is(Mutant::NoWaitAfterElection) { self.plan.lease.hold_max_ms / 100 * 102 } else { 0 }
    }
}

impl Lead {
    /// Additional proposals from the timers that receive no renewals.
    pub(crate) fn deaf_tick(&mut self, now: Moment, state: &State) -> Vec<Command> {
        self.deaf.as_mut().map(|deaf| deaf.on_tick(now, state)).unwrap_or_default()
    }
}

//! Injects deliberate bugs (mutants) into the leader, by misusing the timers with which it measures how long
//! each host has been silent. `MUTANTS.md` describes them.

use std::time::Duration;

use stratavore_model::{Command, State};
use stratavore_node::sans_io::{Leases, Moment};

use super::super::leader::Lead;
use super::super::world::World;
use super::Mutant;

/// How often the timers are checked during a made-up silence, in ms. A long gap between checks would restart them.
const TICK_MS: u64 = 500;

impl World {
    /// Creates the lease timers for a term that began at `began`. With the `NoWaitAfterElection` mutant, they act as if every
    /// host had been silent since time zero.
    pub(crate) fn lease_clocks(&self, node: usize, began: Moment) -> Leases {
        if !self.is(Mutant::NoWaitAfterElection) {
            return Leases::new(began);
        }
        let mut leases = Leases::new(Moment::ZERO);
        let mut at = Moment::ZERO;
        while at < began {
            leases.on_tick(at, &self.nodes[node].state);
            at += Duration::from_millis(TICK_MS);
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
    pub(crate) fn tick_unrenewed(&mut self, now: Moment, state: &State) -> Vec<Command> {
        self.unrenewed.as_mut().map(|unrenewed| unrenewed.on_tick(now, state)).unwrap_or_default()
    }
}

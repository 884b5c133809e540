//! What surrounds the product's lease clocks where a leader is mistaken about them.

use std::time::Duration;

use stratavore_model::{Command, State};
use stratavore_node::sans_io::{Leases, Moment};

use super::super::leader::Lead;
use super::super::world::World;
use super::Mutant;

/// How often the clocks of a silence that never was are looked at, in ms: below every shortest gap after which they would
/// start again.
const LOOK_MS: u64 = 500;

impl World {
    /// Clocks of a term that began at `began`; with a mistake, such as have heard nothing since the zero of their time.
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

    /// How far before its term a leader believes to have listened, in ms.
    pub(crate) fn listened_before_ms(&self) -> u64 {
        if self.is(Mutant::NoWaitAfterElection) { self.plan.lease.hold_max_ms / 100 * 102 } else { 0 }
    }
}

impl Lead {
    /// What the clocks that hear no renewals propose besides.
    pub(crate) fn deaf_tick(&mut self, now: Moment, state: &State) -> Vec<Command> {
        self.deaf.as_mut().map(|deaf| deaf.on_tick(now, state)).unwrap_or_default()
    }
}

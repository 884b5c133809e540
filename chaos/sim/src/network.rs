//! The simulated network: directed reachability, with a count of the faults that block each direction, and message delays.

use std::collections::BTreeMap;

use super::clock::{MS, Ns};
use super::random::Random;

/// A sender or receiver of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Endpoint {
    Node(usize),
    Machine(usize),
}

#[derive(Debug)]
pub(super) struct Network {
    blocked: BTreeMap<(Endpoint, Endpoint), u32>,
    random: Random,
}

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self { blocked: BTreeMap::new(), random: Random::new(seed, "network") }
    }

    /// Blocks one direction, or takes one block off it.
    pub(super) fn block(&mut self, from: Endpoint, to: Endpoint, on: bool) {
        let count = self.blocked.entry((from, to)).or_insert(0);
        *count = if on { *count + 1 } else { count.saturating_sub(1) };
    }

    /// Blocks both directions, or takes one block off each.
    pub(super) fn cut(&mut self, one: Endpoint, other: Endpoint, on: bool) {
        self.block(one, other, on);
        self.block(other, one, on);
    }

    /// Takes every block off.
    pub(super) fn heal(&mut self) {
        self.blocked.clear();
    }

    pub(super) fn is_open(&self, from: Endpoint, to: Endpoint) -> bool {
        from == to || self.blocked.get(&(from, to)).is_none_or(|count| *count == 0)
    }

    /// Whether messages pass in both directions.
    pub(super) fn is_connected(&self, one: Endpoint, other: Endpoint) -> bool {
        self.is_open(one, other) && self.is_open(other, one)
    }

    /// How long a message takes. `slow` means that a fault is currently delaying messages.
    pub(super) fn delay(&mut self, slow: bool) -> Ns {
        let usual = self.random.between(MS / 5, 3 * MS);
        if slow && self.random.chance(500) { usual + self.random.below(2000 * MS) } else { usual }
    }

    pub(super) fn chance(&mut self, per_mille: u64) -> bool {
        self.random.chance(per_mille)
    }
}

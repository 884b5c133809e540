//! Simulated wall clocks and calendars: clocks that are each wrong by a different amount, and months in which nothing happens.
//!
//! Machines that stay on during such months keep measuring durations as usual, and those that were off reboot. Only the calendar
//! date shows that the months have passed, so the simulation skips them by advancing the date.

use std::collections::BTreeSet;

use stratavore_model::{DAY_MS, NodeId};
use stratavore_node::sans_io::{VoterClocks, exceeds_skew_tolerance};

use super::clock::{Ns, SECOND, wall_ms};
use super::faults::Fault;
use super::node::node_id;
use super::world::{SimEvent, World};

/// The possible limits of a wall clock's error, in either direction: seconds, an hour, days, over a year.
const WRONG_BY_MS: [u64; 4] = [4_000, 3_600_000, 5 * DAY_MS, 500 * DAY_MS];

/// One in this many wrong clocks has lost its battery, and starts in 1970.
const WITHOUT_BATTERY: u64 = 8;

/// The range of days that counts as "months".
const DAYS: (u64, u64) = (20, 400);

/// When all machines go off, they are off for this long before the months pass, and for as long afterwards.
const FARM_OFF: Ns = 3 * SECOND;

/// How long a single machine is off in total, and how much of that comes before the months pass. This
/// outlasts every timeout of the other machines, except the longest ones for replacing runners.
const ALONE_OFF: Ns = 200 * SECOND;
const ALONE_BEFORE: Ns = 190 * SECOND;

/// How long a node remembers its samples of the other nodes' clocks (rule P4 in docs/internals/protocol.md).
const REMEMBERED: Ns = 600 * SECOND;

/// Derives from `random` how far ahead a wrong clock is (negative: behind) when the correct time is `now_ms`.
pub(super) fn error_ms(random: u64, now_ms: u64) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    if random.is_multiple_of(WITHOUT_BATTERY) {
        return -signed(now_ms);
    }
    let scale = usize::try_from((random >> 8) % WRONG_BY_MS.len() as u64).unwrap_or(0);
    let max_ms = WRONG_BY_MS[scale];
    signed((random >> 16) % (2 * max_ms)) - signed(max_ms)
}

impl World {
    /// The time on a wall clock that is `ahead_ms` ahead of correct clocks, in ms of the Unix epoch.
    pub(super) fn wall(&self, ahead_ms: i64) -> u64 {
        let shown = wall_ms(self.now).saturating_add(self.skipped_ms);
        shown.saturating_add_signed(ahead_ms)
    }

    pub(super) fn set_node_clock(&mut self, node: usize, ahead_ms: i64) {
        let now = self.now;
        let sim_node = &mut self.nodes[node];
        if exceeds_skew_tolerance(sim_node.ahead_ms) {
            sim_node.was_off_at = Some(now);
        }
        sim_node.ahead_ms = ahead_ms;
    }

    /// Whether other nodes may consider this node's clock wrong, now or from remembered samples.
    pub(super) fn has_suspect_clock(&self, node: usize) -> bool {
        let sim_node = &self.nodes[node];
        exceeds_skew_tolerance(sim_node.ahead_ms)
            || sim_node.was_off_at.is_some_and(|at| self.now < at + REMEMBERED)
    }

    /// Sets either the node's or the machine's wall clock to a wrong time.
    pub(super) fn step_clock(&mut self, node: usize, machine: usize, random: u64) {
        let ahead_ms = error_ms(random >> 2, self.wall(0));
        if random.is_multiple_of(3) {
            self.machines[machine].ahead_ms = ahead_ms;
        } else {
            self.set_node_clock(node, ahead_ms);
        }
    }

    /// Gives every node and every host a different wrong wall clock.
    pub(super) fn set_all_clocks(&mut self) {
        let now_ms = self.wall(0);
        for node in 0..self.nodes.len() {
            let ahead_ms = error_ms(self.random.next(), now_ms);
            self.set_node_clock(node, ahead_ms);
        }
        for machine in 0..self.machines.len() {
            self.machines[machine].ahead_ms = error_ms(self.random.next(), now_ms);
        }
    }

    /// The whole farm, a host or a node is switched off, and comes back after months.
    pub(super) fn months_off(&mut self, fault: &Fault) {
        let (node, machine) = (self.node_of(fault.whom), self.machine_of(fault.whom));
        let delay = match fault.other % 3 {
            0 => {
                (0..self.nodes.len()).for_each(|node| self.crash_node(node, 2 * FARM_OFF));
                (0..self.machines.len()).for_each(|machine| self.power_off(machine, 2 * FARM_OFF));
                FARM_OFF
            }
            1 => {
                self.power_off(machine, ALONE_OFF);
                ALONE_BEFORE
            }
            _ => {
                self.crash_node(node, ALONE_OFF);
                ALONE_BEFORE
            }
        };
        let days = DAYS.0 + (fault.other >> 8) % (DAYS.1 - DAYS.0);
        self.at(self.now + delay, SimEvent::Months { days });
    }

    pub(super) fn pass_months(&mut self, days: u64) {
        self.note(|| format!("{days} days pass"));
        self.skipped_ms += days * DAY_MS;
        self.clients.give_up(self.now);
        // In that time each node would have dropped its samples of the other nodes' clocks and collected new ones.
        let voters: BTreeSet<NodeId> = self.voters().map(node_id).collect();
        for (number, node) in self.nodes.iter_mut().enumerate() {
            node.clocks = VoterClocks::new(node_id(number));
            node.clocks.set_voters(voters.clone());
            node.clocks_at = 0;
        }
        for node in 0..self.nodes.len() {
            if self.nodes[node].up && self.nodes[node].paused == 0 {
                self.ask_clocks(node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_errors_can_be_small_or_large_in_both_directions() {
        let now_ms = wall_ms(0);
        let errors = (0..4000_u64).map(|n| error_ms(n.wrapping_mul(0x9e37_79b9_7f4a_7c15), now_ms));
        let errors: Vec<i64> = errors.collect();
        let year = i64::try_from(365 * DAY_MS).unwrap();
        for range in [-year..-5000, -5000..0, 0..5000, 5000..year] {
            assert!(errors.iter().any(|ms| range.contains(ms)), "{range:?}");
        }
        assert!(errors.iter().any(|ms| now_ms.saturating_add_signed(*ms) == 0), "no clock starts in 1970");
    }
}

//! Simulates the timestamps that a leader puts on entries, and its handover when its clock is far from the
//! voters' median (rule P4 in docs/protocol.md).

use std::time::Duration;

use stratavore_model::{Entry, Millis};
use stratavore_node::sans_io::is_off;

use super::clock::{Ns, SECOND};
use super::mutant::Mutant;
use super::network::Endpoint;
use super::node::node_id;
use super::world::World;

/// How often a node samples the voters' clocks.
const PERIOD: Ns = 5 * SECOND;

impl World {
    pub(super) fn wall_of_node(&self, node: usize) -> Millis {
        Millis(self.wall(self.nodes[node].ahead_ms))
    }

    /// The node's monotonic clock, in the form that its sans-I/O logic needs.
    fn instant(&self, node: usize) -> std::time::Instant {
        self.zero + Duration::from_nanos(self.nodes[node].clock.at(self.now))
    }

    /// The time of an entry that this node makes.
    pub(super) fn stamp(&self, node: usize) -> Millis {
        self.nodes[node].clocks.stamp(self.wall_of_node(node), self.instant(node))
    }

    /// As in raft's handle: the caller's time, unless this node's clock overrides it. The node that writes a forwarded entry stamps it
    /// again.
    pub(super) fn stamp_entry(&self, node: usize, entry: &mut Entry) {
        let stamp = self.stamp(node);
        if self.is(Mutant::ReportBringsItsTime) {
            entry.at = if entry.term.is_some() { entry.at } else { stamp };
        } else {
            stratavore_raft::stamp(entry, Some(stamp));
        }
    }

    /// Whether the node knows enough clocks to say whose is wrong.
    pub(super) fn knows_clocks(&self, node: usize) -> bool {
        self.nodes[node].clocks.ahead_ms(self.wall_of_node(node), self.instant(node)).is_some()
    }

    /// Asks the voters for their clocks; a leader whose own is off lets another one lead.
    pub(super) fn ask_clocks(&mut self, node: usize) {
        if self.now < self.nodes[node].clocks_at {
            return;
        }
        self.nodes[node].clocks_at = self.now + PERIOD;
        let instant = self.instant(node);
        for other in 0..self.nodes.len() {
            let there = &self.nodes[other];
            let answers = there.up && there.paused == 0;
            if other != node
                && answers
                && self.network.is_connected(Endpoint::Node(node), Endpoint::Node(other))
            {
                let wall = self.wall_of_node(other);
                self.nodes[node].clocks.record_sample(node_id(other), wall, instant);
            }
        }
        let (own, subject) = (self.wall_of_node(node), &self.nodes[node]);
        let off = subject.clocks.ahead_ms(own, instant).is_some_and(is_off);
        if off && subject.leads() == Some(self.log.term) && self.can_serve(node) {
            let right = subject.clocks.accurate_voters(own, instant);
            let able = (0..self.nodes.len())
                .find(|other| right.contains(&node_id(*other)) && self.can_serve(*other));
            if let Some(other) = able {
                self.hand_over(other);
            }
        }
    }
}

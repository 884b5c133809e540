//! Simulates the timestamps that a leader puts on entries, and its handover when its clock is far from the
//! voters' median (rule P4 in docs/internals/protocol.md).

use std::time::Duration;

use stratavore_model::{Entry, Millis};
use stratavore_node::sans_io::exceeds_skew_tolerance;

use super::clock::{Ns, SECOND};
use super::mutant::Mutant;
use super::network::Endpoint;
use super::node::node_id;
use super::world::World;

/// How often a node samples the voters' clocks.
const PERIOD: Ns = 5 * SECOND;

/// How often it does so while a jump of the time awaits confirmation.
const RETRY: Ns = SECOND / 2;

impl World {
    pub(super) fn wall_of_node(&self, node: usize) -> Millis {
        Millis(self.wall(self.nodes[node].ahead_ms))
    }

    /// The node's monotonic clock, in the form that its sans-I/O logic needs.
    fn instant(&self, node: usize) -> std::time::Instant {
        self.zero + Duration::from_nanos(self.nodes[node].clock.at(self.now))
    }

    /// The timestamp that this node would put on a new entry.
    pub(super) fn stamp(&self, node: usize) -> Millis {
        self.nodes[node].clocks.choose_timestamp(self.wall_of_node(node), self.instant(node))
    }

    /// Sets the entry's timestamp from this node's clock, as the `stratavore_raft` handle does, unless the entry is
    /// bound to a term. A forwarded entry is stamped again by the node that writes it.
    pub(super) fn stamp_entry(&self, node: usize, entry: &mut Entry) {
        let stamp = self.stamp(node);
        if self.is(Mutant::ReportBringsItsTime) {
            entry.at = if entry.term.is_some() { entry.at } else { stamp };
        } else {
            stratavore_raft::set_entry_timestamp(entry, Some(stamp));
        }
    }

    /// Whether the node has samples of enough clocks to tell which one is wrong.
    pub(super) fn knows_clocks(&self, node: usize) -> bool {
        self.nodes[node].clocks.ahead_ms(self.wall_of_node(node), self.instant(node)).is_some()
    }

    /// Samples the voters' clocks. A leader whose own clock is too far off hands over to a voter with an accurate one.
    pub(super) fn ask_clocks(&mut self, node: usize) {
        if self.now < self.nodes[node].clocks_at {
            return;
        }
        self.nodes[node].clocks_at = self.now + PERIOD;
        let (own_time, instant) = (self.wall_of_node(node), self.instant(node));
        self.nodes[node].clocks.trust_present_time(own_time, instant);
        for other in 0..self.nodes.len() {
            let peer = &self.nodes[other];
            let answers = peer.up && peer.paused == 0;
            if other != node
                && answers
                && self.network.is_connected(Endpoint::Node(node), Endpoint::Node(other))
            {
                let wall = self.wall_of_node(other);
                self.nodes[node].clocks.record_sample(node_id(other), wall, instant);
            }
        }
        if !self.nodes[node].clocks.trust_present_time(own_time, instant) {
            self.nodes[node].clocks_at = self.now + RETRY;
        }
        let sim_node = &self.nodes[node];
        let is_skewed = sim_node.clocks.ahead_ms(own_time, instant).is_some_and(exceeds_skew_tolerance);
        if is_skewed && sim_node.leads() == Some(self.log.term) && self.can_serve(node) {
            let accurate = sim_node.clocks.accurate_voters(own_time, instant);
            let successor = (0..self.nodes.len())
                .find(|other| accurate.contains(&node_id(*other)) && self.can_serve(*other));
            if let Some(other) = successor {
                self.hand_over(other);
            }
        }
    }
}

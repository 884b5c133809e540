//! Speculative placement: a launch is appended together with its placements when the receiving node is the leader and no other
//! speculation is in flight.

use stratavore_model::command::Assign;
use stratavore_model::{Command, Entry};
use stratavore_node::sans_io::predict_placements;

use super::node::Done;
use super::world::World;

impl World {
    /// Proposes what a client asks for.
    pub(super) fn propose_launch(&mut self, node: usize, entry: Entry, done: Done) {
        let placements = self.guess(node, &entry);
        self.propose(node, entry, done);
        if let Some(lead) = self.nodes[node].lead.as_mut().filter(|_| !placements.is_empty()) {
            lead.guessing = true;
            let at = self.stamp(node);
            let assign = Command::Assign(Assign { placements, task_hold_ms: None });
            self.propose_as_leader(node, assign, Some(at), Done::Guess);
        }
    }

    fn guess(&self, node: usize, entry: &Entry) -> Vec<stratavore_model::command::Placement> {
        let subject = &self.nodes[node];
        match &entry.command {
            Command::Launch(launch) if subject.lead.as_ref().is_some_and(|lead| !lead.guessing) => {
                predict_placements(&subject.state, launch, self.stamp(node))
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn guess_done(&mut self, node: usize, entry: &Entry) {
        if let Some(lead) = self.nodes[node].lead.as_mut().filter(|lead| Some(lead.term) == entry.term) {
            lead.guessing = false;
        }
    }
}

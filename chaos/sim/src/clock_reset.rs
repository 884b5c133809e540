//! Simulates `cluster clock reset`, which sets the cluster's time back after a wrong clock has moved it
//! ahead. Users request it both when the time is wrong and when it is not. The receiving node proposes the
//! reset, checks a little later whether the time has stayed right, and repeats the reset if not.

use stratavore_model::{Entry, Reply};
use stratavore_node::sans_io::clock_reset::{
    EXTRA_ATTEMPTS_MAX, RECHECK_DELAY, build_reset_command, is_cluster_time_ahead,
};
use uuid::Uuid;

use super::clients::{NODE_TIMEOUT, Question};
use super::clock::Ns;
use super::founding::admin;
use super::mutant::Mutant;
use super::world::{SimEvent, World};

/// A reset that has been committed, and whose effect the node has yet to check.
#[derive(Debug)]
pub(super) struct Lowered {
    client: usize,
    attempt: u32,
    request: Uuid,
    times: u8,
}

impl World {
    pub(super) fn reset_clock(&mut self) {
        self.note(|| "somebody asks for reset_clock".into());
        self.ask_by_clock(|request| Question::Reset { request, times: 0 });
    }

    /// All clocks are right again. A user who sees that the cluster's time is wrong resets it.
    pub(super) fn reset_wrong_clock(&mut self) {
        if is_cluster_time_ahead(&self.log.mirror, stratavore_model::Millis(self.wall(0))) {
            self.reset_clock();
            self.extend_timeout();
        }
    }

    /// The entry that the node proposes for a request that has already caused `times` resets.
    pub(super) fn reset_entry(&self, node: usize, request: Uuid, times: u8) -> Entry {
        let (id, command) = build_reset_command(request, times);
        let id = if self.is(Mutant::ResetHasATime) { request } else { id };
        let at = self.wall_of_node(node);
        Entry { actor: admin(), request_id: Some(id), at, term: None, command }
    }

    /// Handles a committed reset. The node answers the client if the reset was refused or has been repeated
    /// too often; otherwise it checks the time again a little later.
    pub(super) fn time_lowered(
        &mut self,
        node: usize,
        (client, attempt): (usize, u32),
        (request, times): (Uuid, u8),
        reply: Reply,
    ) {
        let refused = reply.rejected().is_some();
        if refused || times >= EXTRA_ATTEMPTS_MAX {
            let reply = if times == 0 { reply } else { Reply::Done };
            return self.answer_client(node, (client, attempt), reply);
        }
        let after = Ns::try_from(RECHECK_DELAY.as_nanos()).unwrap_or(Ns::MAX);
        let lowered = Lowered { client, attempt, request, times: times + 1 };
        self.at_node(node, after, SimEvent::CheckReset(lowered));
    }

    pub(super) fn check_reset(&mut self, node: usize, lowered: Lowered) {
        let Lowered { client, attempt, request, times } = lowered;
        if is_cluster_time_ahead(&self.nodes[node].state, self.stamp(node)) {
            let until = self.now + NODE_TIMEOUT;
            self.propose_question(node, (client, attempt), Question::Reset { request, times }, until);
        } else {
            self.answer_client(node, (client, attempt), Reply::Done);
        }
    }
}

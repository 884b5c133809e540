//! Simulates `cluster clock reset`: requested both when the time is wrong and when it is not, and executed as the receiving node would.

use stratavore_model::{Entry, Reply};
use stratavore_node::sans_io::clock_reset::{DECIDED_WITHIN, RESETS_MAX, is_ahead, reset};
use uuid::Uuid;

use super::clients::{NODE_TIMEOUT, Question};
use super::clock::Ns;
use super::founding::admin;
use super::mutant::Mutant;
use super::world::{What, World};

/// A time that a node has lowered on request.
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
    pub(super) fn cure_clock(&mut self) {
        if is_ahead(&self.log.mirror, stratavore_model::Millis(self.wall(0))) {
            self.reset_clock();
            self.be_patient();
        }
    }

    /// What the node proposes, for the `times`th time.
    pub(super) fn reset_entry(&self, node: usize, request: Uuid, times: u8) -> Entry {
        let (id, command) = reset(&self.nodes[node].state, self.stamp(node), request, times);
        let id = if self.is(Mutant::ResetHasATime) { request } else { id };
        let at = self.wall_of_node(node);
        Entry { actor: admin(), request_id: Some(id), at, term: None, command }
    }

    /// The reset was committed: the result of the first attempt is the answer, and the node checks again a while later.
    pub(super) fn time_lowered(
        &mut self,
        node: usize,
        (client, attempt): (usize, u32),
        (request, times): (Uuid, u8),
        reply: Reply,
    ) {
        let refused = reply.rejected().is_some();
        if refused || times >= RESETS_MAX {
            let reply = if times == 0 { reply } else { Reply::Done };
            return self.answer_client(node, (client, attempt), reply);
        }
        let after = Ns::try_from(DECIDED_WITHIN.as_nanos()).unwrap_or(Ns::MAX);
        let lowered = Lowered { client, attempt, request, times: times + 1 };
        self.at_node(node, after, What::ClockLook(lowered));
    }

    pub(super) fn look_at_time(&mut self, node: usize, lowered: Lowered) {
        let Lowered { client, attempt, request, times } = lowered;
        if is_ahead(&self.nodes[node].state, self.stamp(node)) {
            let until = self.now + NODE_TIMEOUT;
            self.propose_question(node, (client, attempt), Question::Reset { request, times }, until);
        } else {
            self.answer_client(node, (client, attempt), Reply::Done);
        }
    }
}

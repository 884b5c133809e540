//! Sends the leader's answer to a lease renewal back to the agent, either directly or through the node to
//! which the agent is connected.

use stratavore_proto::v1::{self, node_message, relayed_answer};
use tokio::sync::mpsc;

use crate::link::hub::LinkHandle;

/// Where to send the answer to a renewal.
pub(crate) enum ReplyTo {
    /// An agent that is connected to this node.
    AgentLink(LinkHandle),
    /// An agent that is connected to another node. That node chose `ticket`, and uses it to find the agent's connection. `answers` is
    /// the queue of messages to that node.
    Peer { ticket: u64, answers: mpsc::Sender<v1::RelayedAnswer> },
}

impl ReplyTo {
    pub(crate) fn grant(self, grant: v1::Grant) {
        match self {
            Self::AgentLink(link) => link.send(node_message::Message::Grant(grant)),
            Self::Peer { ticket, answers } => answer(ticket, &answers, relayed_answer::Answer::Grant(grant)),
        }
    }

    pub(crate) fn refuse(self, refused: v1::Refused) {
        match self {
            Self::AgentLink(link) => link.send(node_message::Message::Refused(refused)),
            Self::Peer { ticket, answers } => {
                answer(ticket, &answers, relayed_answer::Answer::Refused(refused));
            }
        }
    }
}

/// Queues an answer for the other node. If that node is not reading and the queue is full, the answer is
/// dropped; the agent renews again in two seconds.
pub(super) fn answer(ticket: u64, answers: &mpsc::Sender<v1::RelayedAnswer>, answer: relayed_answer::Answer) {
    answers.try_send(v1::RelayedAnswer { ticket, answer: Some(answer) }).ok();
}

//! Sends the leader's answer to a lease renewal back to the host agent. The answer goes either directly to the agent, or through
//! the node to which the agent is connected.

use stratavore_proto::v1::{self, node_message, relayed_answer};
use tokio::sync::mpsc;

use crate::hub::LinkHandle;

/// Where to send the answer to a renewal.
pub(crate) enum ReplyTo {
    /// An agent that is connected to this node.
    AgentLink(LinkHandle),
    /// An agent that is connected to another node. That node chose the number `ticket` for this renewal, and uses the number to
    /// find the agent's connection. `answers` is the queue of messages to that node.
    Peer { ticket: u64, answers: mpsc::Sender<v1::RelayedAnswer> },
}

impl ReplyTo {
    /// Tells the agent that its lease is renewed.
    pub(crate) fn send_grant(self, grant: v1::Grant) {
        match self {
            Self::AgentLink(link) => link.send(node_message::Message::Grant(grant)),
            Self::Peer { ticket, answers } => {
                queue_for_peer(ticket, &answers, relayed_answer::Answer::Grant(grant))
            }
        }
    }

    pub(crate) fn send_refusal(self, refused: v1::Refused) {
        match self {
            Self::AgentLink(link) => link.send(node_message::Message::Refused(refused)),
            Self::Peer { ticket, answers } => {
                queue_for_peer(ticket, &answers, relayed_answer::Answer::Refused(refused));
            }
        }
    }
}

/// Queues an answer for the other node. If the queue is full because that node is not reading, the answer is dropped. That is
/// harmless, because the agent sends its next renewal within two seconds.
pub(crate) fn queue_for_peer(
    ticket: u64,
    answers: &mpsc::Sender<v1::RelayedAnswer>,
    answer: relayed_answer::Answer,
) {
    answers.try_send(v1::RelayedAnswer { ticket, answer: Some(answer) }).ok();
}

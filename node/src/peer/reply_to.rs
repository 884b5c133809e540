//! The return path from the leader to an agent that has renewed its lease.

use stratavore_proto::v1::{self, node_message, relayed_answer};
use tokio::sync::mpsc;

use crate::link::hub::LinkHandle;

/// Who waits for the answer to a renewal.
pub(crate) enum ReplyTo {
    /// An agent of this node.
    AgentLink(LinkHandle),
    /// Another node's agent, by the ticket its gateway gave.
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

/// A full queue means a gateway that does not read: its agents renew again in two seconds.
pub(super) fn answer(ticket: u64, answers: &mpsc::Sender<v1::RelayedAnswer>, answer: relayed_answer::Answer) {
    answers.try_send(v1::RelayedAnswer { ticket, answer: Some(answer) }).ok();
}

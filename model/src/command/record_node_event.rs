//! The replicated command `RecordNodeEvent` lets a node record an event about itself. The event says that the node's copy of the
//! replicated state is wrong or has been replaced (rule P24 in docs/internals/protocol.md), or that the node's clock is wrong (rule P4).

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::NodeId;
use crate::identity::Actor;
use crate::limits::truncate_text;

/// Writes an event and changes nothing else.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordNodeEvent {
    pub node: NodeId,
    /// Determines the kind of the event.
    pub kind: NodeNote,
    /// The details, which the event shows after the node's id.
    pub text: String,
}

/// What has happened to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeNote {
    /// Its copy of the replicated state differs from that of the majority, so it has stopped serving requests.
    Quarantined,
    /// It has replaced its copy of the replicated state with the copy of another node.
    Rebuilt,
    /// Its clock differs from the clocks of the other voting nodes.
    ClockOff,
    /// Something that it is in charge of, such as the backups, needs a person.
    Alert,
}

impl CommandHandler for RecordNodeEvent {
    const NAME: &'static str = "note_node";
    // `is_allowed_for` decides: a node is allowed to report only about itself.
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Node(self.node)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let kind = match self.kind {
            NodeNote::Quarantined => EventKind::NodeQuarantined,
            NodeNote::Rebuilt => EventKind::NodeRebuilt,
            NodeNote::ClockOff => EventKind::NodeClockOff,
            NodeNote::Alert => EventKind::SystemAlert,
        };
        tx.emit_event(kind, &truncate_text(&format!("node {}: {}", self.node, self.text)));
        Ok(Success::done(Reply::Done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::{Code, Command};

    #[test]
    fn p24_a_node_may_report_only_about_itself() {
        // `Lab` is a state machine for tests. Its `as_node` applies a command that node 1 has sent.
        let mut lab = Lab::new();
        let note = |node| {
            let text = "its digest differs".into();
            Command::RecordNodeEvent(RecordNodeEvent {
                node: NodeId(node),
                kind: NodeNote::Quarantined,
                text,
            })
        };
        assert_eq!(lab.as_node(note(2)).unwrap_err().code, Code::NotAllowed);
        assert_eq!(lab.apply_as_admin(note(1)).unwrap_err().code, Code::NotAllowed);
        let digest_before = lab.state.digest();
        lab.as_node(note(1)).unwrap();
        assert_ne!(lab.state.digest(), digest_before, "the event log is part of the state");
    }
}

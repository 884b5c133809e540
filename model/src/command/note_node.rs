//! The replicated command `NoteNode` lets a node record a problem of its own as an event: its state differs from the other nodes' (rule P24
//! in docs/protocol.md), or its clock does (rule P4).

use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::NodeId;
use crate::identity::Actor;
use crate::limits::truncate_text;
use crate::reply::Reply;
use crate::tx::Tx;

/// Writes an event and changes nothing else.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteNode {
    pub node: NodeId,
    /// Determines the kind of the event.
    pub what: NodeNote,
    /// The details, which the event shows after the node's id.
    pub text: String,
}

/// What has happened to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeNote {
    /// Its state differs from the majority's, so it serves nothing.
    Quarantined,
    /// It has replaced its own state with a copy of another node's.
    Rebuilt,
    /// Its clock differs from those of the other voters.
    ClockOff,
}

impl CommandHandler for NoteNode {
    const NAME: &'static str = "note_node";
    // `is_allowed_for` decides: a node may report only about itself.
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Node(self.node)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let kind = match self.what {
            NodeNote::Quarantined => EventKind::NodeQuarantined,
            NodeNote::Rebuilt => EventKind::NodeRebuilt,
            NodeNote::ClockOff => EventKind::NodeClockOff,
        };
        tx.event(kind, &truncate_text(&format!("node {}: {}", self.node, self.text)));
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
        // `as_node` sends a command as node 1, and `user` sends it as a user.
        let mut lab = Lab::new();
        let note = |node| {
            let text = "its digest differs".into();
            Command::NoteNode(NoteNode { node: NodeId(node), what: NodeNote::Quarantined, text })
        };
        assert_eq!(lab.as_node(note(2)).unwrap_err().code, Code::NotAllowed);
        assert_eq!(lab.user(note(1)).unwrap_err().code, Code::NotAllowed);
        let digest_before = lab.state.digest();
        lab.as_node(note(1)).unwrap();
        assert_ne!(lab.state.digest(), digest_before, "the event log is part of the state");
    }
}

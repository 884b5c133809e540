//! The replicated command `RecordNodePresence`, with which the leader says that another node has gone or returned.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::cluster::NodeRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::NodeId;

/// Causes an event if the node's row says otherwise, so that a new leader does not repeat it. No decision depends on the row's mark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordNodePresence {
    pub node: NodeId,
    pub is_reachable: bool,
}

impl CommandHandler for RecordNodePresence {
    const NAME: &'static str = "record_node_presence";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let changed = tx
            .state()
            .node(self.node)
            .filter(|node| !node.removed && node.is_unreachable == self.is_reachable);
        if let Some(node) = changed.cloned() {
            let kind = if self.is_reachable { EventKind::NodeReachable } else { EventKind::NodeUnreachable };
            tx.emit_event(kind, &format!("node {} at {}", node.id, node.addresses.grpc));
            tx.put(NodeRecord { is_unreachable: !self.is_reachable, ..node }.into());
        }
        Ok(Success::done(Reply::Done))
    }
}

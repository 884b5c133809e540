//! Queues notes about this node's own health, such as a wrong clock, and proposes them as events for the
//! cluster's history once a leader is available.

use std::collections::VecDeque;
use std::time::Duration;

use stratavore_model::command::{NodeNote, NoteNode};
use stratavore_model::{Actor, Command, Entry, NodeId};
use stratavore_raft::Handle;

use crate::convert::id;

/// The most queued notes. One incident produces fewer.
const PENDING_MAX: usize = 8;

/// The time limit of one proposal, so that it does not block the caller's loop.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A queue of notes. Each health loop has its own.
pub(crate) struct NodeNotes {
    node: NodeId,
    raft: Handle,
    /// The kind and text of each note that is not committed yet, oldest first.
    pending: VecDeque<(NodeNote, String)>,
}

impl NodeNotes {
    pub(crate) fn new(node: NodeId, raft: Handle) -> Self {
        Self { node, raft, pending: VecDeque::new() }
    }

    /// Queues a note. If the queue is full, the oldest note is dropped.
    pub(crate) fn add(&mut self, what: NodeNote, text: String) {
        self.pending.push_back((what, text));
        while self.pending.len() > PENDING_MAX {
            self.pending.pop_front();
        }
    }

    /// Sends the queued notes, in order, as far as that succeeds now. A note whose answer is lost is sent twice.
    pub(crate) async fn flush(&mut self) {
        while let Some((what, text)) = self.pending.front().cloned() {
            let command = Command::NoteNode(NoteNode { node: self.node, what, text });
            let actor = Actor::Node(self.node);
            let entry = Entry { actor, request_id: None, at: id::now(), term: None, command };
            match tokio::time::timeout(PROPOSE_TIMEOUT, self.raft.propose(entry)).await {
                Ok(Ok(applied)) => {
                    // A cluster that still runs at the version of the first release refuses notes. Such a note is dropped.
                    if let Some(refusal) = applied.reply.rejected() {
                        tracing::debug!(%refusal, "this node's status report was not committed");
                    }
                    self.pending.pop_front();
                }
                Ok(Err(error)) => return tracing::debug!(%error, "a note waits"),
                Err(_timed_out) => return,
            }
        }
    }
}

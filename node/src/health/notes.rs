//! Queues notes about this node's own health, such as a note that its clock is wrong. Once the cluster has a leader, each note is
//! proposed to Raft, and becomes an event in the cluster's history.

use std::collections::VecDeque;
use std::time::Duration;

use stratavore_model::command::{NodeNote, RecordNodeEvent};
use stratavore_model::{Actor, Command, Entry, NodeId};
use stratavore_raft::Handle;

use crate::convert::id;

/// The maximum length of the queue. It is enough for all notes about one incident.
const PENDING_MAX: usize = 8;

/// The time limit for proposing one note, so that the calling task is not blocked for long.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A queue of notes. Each task that monitors this node's health has a separate queue.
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
    pub(crate) fn add(&mut self, kind: NodeNote, text: String) {
        self.pending.push_back((kind, text));
        while self.pending.len() > PENDING_MAX {
            self.pending.pop_front();
        }
    }

    /// Proposes the queued notes in order, and stops at the first proposal that fails or times out. That note stays queued for
    /// the next call, so it is recorded twice if the proposal was committed and only the response was lost.
    pub(crate) async fn flush(&mut self) {
        while let Some((kind, text)) = self.pending.front().cloned() {
            let command = Command::RecordNodeEvent(RecordNodeEvent { node: self.node, kind, text });
            let actor = Actor::Node(self.node);
            let entry = Entry { actor, request_id: None, at: id::now(), term: None, command };
            match tokio::time::timeout(PROPOSE_TIMEOUT, self.raft.propose(entry)).await {
                Ok(Ok(applied)) => {
                    // The cluster can refuse a note, for example if this node has been removed. A refused note is dropped.
                    if let Some(refusal) = applied.reply.rejected() {
                        tracing::debug!(%refusal, "the cluster refused a note about this node's health");
                    }
                    self.pending.pop_front();
                }
                Ok(Err(error)) => {
                    return tracing::debug!(%error, "cannot propose a note about this node's health; it stays queued");
                }
                Err(_timed_out) => return,
            }
        }
    }
}

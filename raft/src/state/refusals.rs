//! Remembers the requests that were refused lately (rule P25 in docs/internals/protocol.md).
//!
//! A partition can hold up one attempt of a request until a later attempt has been refused. The caller then believes that nothing
//! has happened, so the leader must not write the earlier attempt when it arrives. Every node keeps the list, since any might lead.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use stratavore_model::{Command, Entry, Reply};
use uuid::Uuid;

/// A connection outlives a partition of seconds, and refusals are rare.
const KEPT_MAX: usize = 4096;

/// Request ids with the log indexes of their refusals, oldest first. Clones share the list.
#[derive(Debug, Default, Clone)]
pub(crate) struct Refusals(Arc<Mutex<VecDeque<(u64, Uuid)>>>);

impl Refusals {
    /// Takes in the reply to the entry at `index`.
    pub(crate) fn record(&self, index: u64, entry: &Entry, reply: &Reply) {
        match (&entry.command, reply, entry.request_id) {
            (Command::Batch(parts), Reply::Batch(replies), _) => {
                parts.iter().zip(replies).for_each(|(part, reply)| self.record(index, part, reply));
            }
            (_, Reply::Rejected(_), Some(request)) => {
                let mut kept = self.0.lock();
                if kept.len() == KEPT_MAX {
                    kept.pop_front();
                }
                kept.push_back((index, request));
            }
            _ => {}
        }
    }

    /// Whether a request of `entry` was refused at a later log index than `index`.
    pub(crate) fn has_since(&self, index: u64, entry: &Entry) -> bool {
        if let Command::Batch(parts) = &entry.command {
            return parts.iter().any(|part| self.has_since(index, part));
        }
        entry.request_id.is_some_and(|request| {
            let kept = self.0.lock();
            kept.iter().rev().take_while(|(at, _)| *at > index).any(|(_, refused)| *refused == request)
        })
    }
}

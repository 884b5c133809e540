//! Applies committed entries. The `model` crate changes the state in memory, callers get their replies, one write batch stores the
//! changes, and then subscribers are notified.
//!
//! An `Image` is the state in memory with its log position. A digest is a hash over all rows, by which nodes compare their states.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use model::{Changes, LogPosition, RowKey};
use openraft::EntryPayload;
use rocksdb::WriteBatch;
use stratavore_model as model;

use super::{AppliedBatch, Image, StateStore};
use crate::db::{ROWS, family, to_io};
use crate::log::sync_point;
use crate::metrics::Counters;
use crate::record::{decode_entry, encode_row};
use crate::state::db::{StateDb, put_applied, put_digest, put_membership, row_key};
use crate::state::digests::is_recorded;
use crate::state::events;
use crate::types::{Command, LogEntry, LogId, Response, StoredMembership};

/// The result of applying a series of entries to an image.
#[derive(Default)]
struct ApplyResult {
    changes: Changes,
    /// The log index of each entry, in the order of `responses`.
    indexes: Vec<u64>,
    responses: Vec<Response>,
    /// The new Raft membership, if an entry has changed it.
    membership: Option<StoredMembership>,
    /// Every node records its digest at certain log indexes. These are the ones that the entries have passed, each with its digest.
    recorded: Vec<(u64, [u8; 32])>,
    /// The image's new position and its digest; none when there was no entry.
    position: Option<(LogId, [u8; 32])>,
}

impl StateStore {
    /// Applies entries in order, passes their replies to `answer`, and stores their changes in one batch. Any error stops the node,
    /// because an entry must never be skipped. The replies can go out before the rows are stored: the entries are durable in the log, and
    /// a node that loses the rows applies them again.
    pub(crate) async fn apply(
        &self,
        entries: &[LogEntry],
        answer: impl FnOnce(Vec<Response>) + Send,
    ) -> io::Result<()> {
        let _writing = self.inner.writing.lock().await;
        let result = {
            let mut image = self.image_mut();
            self.apply_in_memory(&mut image, entries)?
        };
        let ApplyResult { changes, indexes, responses, membership, recorded, position } = result;
        let Some((applied, digest)) = position else { return Ok(()) };
        Counters::add(&self.inner.counters.applied_entries, responses.len() as u64);
        Counters::add(&self.inner.counters.apply_batches, 1);
        // Callers may also wait for a reply by its log index. The replies are copied for them only if there is such a caller.
        let kept = indexes.into_iter().zip(&responses).filter(|_| self.inner.replies.wanted());
        let kept: Vec<_> =
            kept.filter_map(|(index, response)| Some((index, response.reply.clone()?))).collect();
        answer(responses);
        self.inner.replies.applied(applied.index(), kept);
        // Yield before the blocking write. Tokio runs a task that a reply has just woken on this thread, so it would otherwise have to
        // wait.
        tokio::task::yield_now().await;
        persist(&self.db(), &applied, &digest, membership.as_ref(), &changes)
            .inspect_err(|error| self.inner.fatal.storage("writing applied state", error))?;
        self.inner.digests.record(recorded);
        self.notify_subscribers(&applied, changes);
        Ok(())
    }

    /// Applies entries to an image and database that are not in use yet.
    pub(super) fn replay(&self, image: &mut Image, db: &StateDb, entries: &[LogEntry]) -> io::Result<()> {
        let result = self.apply_in_memory(image, entries)?;
        match result.position {
            Some((applied, digest)) => {
                persist(db, &applied, &digest, result.membership.as_ref(), &result.changes)
            }
            None => Ok(()),
        }
    }

    fn apply_in_memory(&self, image: &mut Image, entries: &[LogEntry]) -> io::Result<ApplyResult> {
        let mut result = ApplyResult::default();
        for entry in entries {
            let index = entry.log_id.index();
            result.indexes.push(index);
            result.responses.push(match &entry.payload {
                EntryPayload::Blank => Response::default(),
                EntryPayload::Normal(command) => {
                    self.apply_command(&mut image.state, &mut result.changes, &entry.log_id, command)?
                }
                EntryPayload::Membership(new) => {
                    image.membership = StoredMembership::new(Some(entry.log_id), new.clone());
                    result.membership = Some(image.membership.clone());
                    Response::default()
                }
            });
            image.applied = Some(entry.log_id);
            if is_recorded(index) {
                image.state.flush_digest();
                result.recorded.push((index, image.state.digest()));
            }
        }
        image.state.flush_digest();
        result.position =
            image.applied.filter(|_| !result.indexes.is_empty()).map(|id| (id, image.state.digest()));
        Ok(result)
    }

    fn apply_command(
        &self,
        state: &mut model::State,
        changes: &mut Changes,
        id: &LogId,
        command: &Command,
    ) -> io::Result<Response> {
        let decoded;
        let entry = match &command.decoded {
            Some(entry) => entry.as_ref(),
            None => {
                // An unknown command stops the node: skipping it would make nodes differ (rule P22 in docs/protocol.md).
                decoded = decode_entry(command.bytes.clone()).inspect_err(|error| {
                    self.inner.fatal.report(format!("log entry {} cannot be applied: {error}", id.index()));
                })?;
                &decoded
            }
        };
        let at = LogPosition { index: id.index(), term: id.committed_leader_id().term };
        // The model catches a panic in a command, undoes its changes and returns a refusal (rule P23). A panic that still gets here may
        // have left a partial change in memory, so the process must exit. The data on disk is intact.
        let attempt = catch_unwind(AssertUnwindSafe(|| (self.inner.apply)(state, changes, at, entry)));
        let outcome = attempt.map_err(|_| {
            let message = format!(
                "{} at log entry {} panicked and could not be rolled back",
                entry.command.name(),
                at.index
            );
            self.inner.fatal.report(message.clone());
            io::Error::other(message)
        })?;
        if outcome.reply.rejected().is_some_and(|refusal| refusal.code == model::Code::InternalError) {
            Counters::add(&self.inner.counters.apply_panics, 1);
            tracing::error!(
                index = id.index(),
                command = entry.command.name(),
                "a command panicked in apply"
            );
        }
        Ok(Response { reply: Some(outcome.reply) })
    }

    fn notify_subscribers(&self, applied: &LogId, changes: Changes) {
        let (rows, events, _) = changes.into_parts();
        let mut batch = AppliedBatch { index: applied.index(), events, ..AppliedBatch::default() };
        for (key, row) in rows {
            // A runner is displayed with its session's activity, so a changed session also counts as a change of its runner.
            if let Some(stratavore_model::Row::Session(session)) = row {
                batch.runners.extend(session.runner);
            }
            match key {
                RowKey::Runner(id) => batch.runners.push(id),
                RowKey::Host(id) => batch.hosts.push(id),
                RowKey::Session(id) => batch.sessions.push(id),
                _ => {}
            }
        }
        self.inner.applied.send_replace(applied.index());
        // It is fine if there is no subscriber, because a new one starts by reading the whole state.
        drop(self.inner.changes.send(Arc::new(batch)));
    }
}

/// Writes rows, events, position and digest in one atomic batch. After a crash, the stored state may be old, but it is consistent.
fn persist(
    store: &StateDb,
    applied: &LogId,
    digest: &[u8; 32],
    membership: Option<&StoredMembership>,
    changes: &Changes,
) -> io::Result<()> {
    let db = store.db()?;
    let rows_family = family(db, ROWS)?;
    let mut batch = WriteBatch::default();
    for (key, row) in changes.row_refs() {
        match row {
            Some(row) => batch.put_cf(rows_family, row_key(key), encode_row(row)),
            None => batch.delete_cf(rows_family, row_key(key)),
        }
    }
    events::write(db, &mut batch, changes)?;
    put_applied(db, &mut batch, applied)?;
    put_digest(db, &mut batch, digest)?;
    if let Some(membership) = membership {
        put_membership(db, &mut batch, membership)?;
    }
    // `sync_point::reached` is a hook for crash tests, and does nothing otherwise.
    sync_point::reached();
    // This write is not synced. If a power loss discards it, the entries are applied again from the Raft log.
    db.write(batch).map_err(to_io)?;
    sync_point::reached();
    Ok(())
}

//! The thread that syncs the Raft log to disk. One sync covers all writes since the previous sync (group commit). After each
//! sync, the thread advances the *high-water mark*: a record, kept in a separate file, of how far the log is durable. At startup,
//! a node compares its log with the mark to detect lost entries.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Instant;

use openraft::storage::IOFlushed;
use rocksdb::DB;
use tokio::sync::oneshot;

use crate::db::to_io_error;
use crate::fatal::FatalFailures;
use crate::log::mark::{MarkKeeper, MarkUpdate};
use crate::log::sync_point;
use crate::metrics::Counters;
use crate::types::TypeConfig;

/// The maximum number of writes that wait for a sync. openraft normally stays below this limit. A full queue blocks openraft
/// until the disk has caught up, which is the intended back-pressure.
const QUEUE_MAX: usize = 16_384;

/// Whom to notify when a write has been synced.
pub(crate) enum Waiter {
    /// The callback that openraft passed with an append.
    Append(IOFlushed<TypeConfig>),
    /// A task that is waiting in `submit_and_wait`, for example after saving a vote or truncating the log.
    Caller(oneshot::Sender<io::Result<()>>),
    /// Nobody is notified. The write is queued only to update the high-water mark. The queue keeps all updates of the mark in
    /// order.
    Nobody,
}

/// A write that has reached the database and waits for the next sync.
pub(crate) struct PendingWrite {
    /// The changes to the high-water mark that are made once the write is synced.
    pub(crate) mark_updates: Vec<MarkUpdate>,
    pub(crate) waiter: Waiter,
}

/// The queue of the sync thread.
#[derive(Clone)]
pub(crate) struct GroupCommit {
    queue: SyncSender<PendingWrite>,
}

/// The handle of the sync thread. Dropping it waits for the thread to end.
pub(crate) struct CommitThread {
    thread: Option<JoinHandle<()>>,
}

impl GroupCommit {
    pub(crate) fn start(
        db: Arc<DB>,
        high_water_mark: MarkKeeper,
        counters: Arc<Counters>,
        fatal: FatalFailures,
    ) -> io::Result<(Self, CommitThread)> {
        let (queue, writes) = sync_channel(QUEUE_MAX);
        let worker = Worker { db, high_water_mark, counters, fatal, sync_error: None };
        let thread =
            std::thread::Builder::new().name("raft-log-sync".into()).spawn(move || worker.run(&writes))?;
        Ok((Self { queue }, CommitThread { thread: Some(thread) }))
    }

    /// Queues a write, which the database has already accepted, for the next sync.
    pub(crate) fn submit(&self, write: PendingWrite) -> io::Result<()> {
        self.queue.send(write).map_err(|_| io::Error::other("the log's sync thread has ended"))
    }

    /// Like [`Self::submit`], but also waits until the write is on disk.
    pub(crate) async fn submit_and_wait(&self, mark_updates: Vec<MarkUpdate>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.submit(PendingWrite { mark_updates, waiter: Waiter::Caller(sender) })?;
        receiver.await.map_err(|_| io::Error::other("the log's sync thread has ended"))?
    }
}

impl Drop for CommitThread {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            // The result can be ignored: the thread reports storage errors through `FatalFailures`, and a panic has already been printed.
            drop(thread.join());
        }
    }
}

struct Worker {
    db: Arc<DB>,
    high_water_mark: MarkKeeper,
    counters: Arc<Counters>,
    /// Where a failure of the storage is reported.
    fatal: FatalFailures,
    /// The error of the sync that failed, if any. All later writes fail with this error too. A failed sync is never retried,
    /// because the kernel might have dropped the pages that it could not write.
    sync_error: Option<(io::ErrorKind, String)>,
}

impl Worker {
    fn run(mut self, writes: &Receiver<PendingWrite>) {
        let mut batch = Vec::new();
        while let Ok(first) = writes.recv() {
            batch.push(first);
            batch.extend(writes.try_iter().take(QUEUE_MAX));
            self.sync(&mut batch);
        }
    }

    fn sync(&mut self, batch: &mut Vec<PendingWrite>) {
        if self.sync_error.is_none() {
            let started = Instant::now();
            // The `sync_point` calls are hooks for tests, and do nothing otherwise.
            sync_point::before_log_sync(self.db.path());
            sync_point::reached();
            let sync_to_disk = true;
            if let Err(error) = self.db.flush_wal(sync_to_disk).map_err(to_io_error) {
                self.fatal.report_storage_failure("syncing the log", &error);
                self.sync_error = Some((error.kind(), error.to_string()));
            }
            sync_point::reached();
            self.counters.sync_latency.observe(started.elapsed());
            Counters::add(&self.counters.synced_writes, batch.len() as u64);
        }
        if self.sync_error.is_none() {
            self.high_water_mark
                .advance(batch.iter_mut().flat_map(|write| std::mem::take(&mut write.mark_updates)));
        }
        for write in batch.drain(..) {
            let result = match &self.sync_error {
                None => Ok(()),
                Some((kind, message)) => Err(io::Error::new(*kind, message.clone())),
            };
            match write.waiter {
                Waiter::Append(done) => done.io_completed(result),
                // Sending fails if a shutdown has cancelled the waiting task. Then nobody needs the result.
                Waiter::Caller(done) => drop(done.send(result)),
                Waiter::Nobody => {}
            }
        }
    }
}

//! The thread that syncs the Raft log to disk. All writes since the last sync share the next one (group commit). After each sync, the
//! thread advances the high-water mark. That is a record, kept apart from the log, of how far the log is durable.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Instant;

use openraft::storage::IOFlushed;
use rocksdb::DB;
use tokio::sync::oneshot;

use crate::db::to_io;
use crate::fatal::Fatal;
use crate::log::mark::{MarkKeeper, MarkUpdate};
use crate::log::sync_point;
use crate::metrics::Counters;
use crate::types::TypeConfig;

/// Maximum writes that wait for a sync. openraft normally stays below it. A full queue blocks openraft until the disk has caught up,
/// which is the intended back-pressure.
const QUEUE_MAX: usize = 16_384;

/// Whom to notify when a write has been synced.
pub(crate) enum Waiter {
    /// openraft's callback of an append.
    Append(IOFlushed<TypeConfig>),
    /// A caller that awaits the sync, such as for a vote or a truncation.
    Inline(oneshot::Sender<io::Result<()>>),
    /// No notification. The job only updates the high-water mark in the right order.
    Nobody,
}

/// A write that has reached the database and waits for the next sync.
pub(crate) struct Job {
    /// The changes to the high-water mark that are made once the write is synced.
    pub(crate) mark_updates: Vec<MarkUpdate>,
    pub(crate) waiter: Waiter,
}

/// The queue of the sync thread.
#[derive(Clone)]
pub(crate) struct GroupCommit {
    queue: SyncSender<Job>,
}

/// Joins the thread when the log store closes.
pub(crate) struct CommitThread {
    thread: Option<JoinHandle<()>>,
}

impl GroupCommit {
    pub(crate) fn start(
        db: Arc<DB>,
        mark: MarkKeeper,
        counters: Arc<Counters>,
        fatal: Fatal,
    ) -> io::Result<(Self, CommitThread)> {
        let (queue, jobs) = sync_channel(QUEUE_MAX);
        let worker = Worker { db, mark, counters, fatal, failed: None };
        let thread =
            std::thread::Builder::new().name("raft-log-sync".into()).spawn(move || worker.run(&jobs))?;
        Ok((Self { queue }, CommitThread { thread: Some(thread) }))
    }

    /// Enqueues a completed write.
    pub(crate) fn submit(&self, job: Job) -> io::Result<()> {
        self.queue.send(job).map_err(|_| io::Error::other("the log's sync thread has ended"))
    }

    /// Enqueues a completed write and waits until it is on disk.
    pub(crate) async fn submit_and_wait(&self, mark_updates: Vec<MarkUpdate>) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.submit(Job { mark_updates, waiter: Waiter::Inline(done) })?;
        wait.await.map_err(|_| io::Error::other("the log's sync thread has ended"))?
    }
}

impl Drop for CommitThread {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            // The thread reports its failures through `Fatal`; a panic has already been printed.
            drop(thread.join());
        }
    }
}

struct Worker {
    db: Arc<DB>,
    mark: MarkKeeper,
    /// The metrics.
    counters: Arc<Counters>,
    /// Where a failure of the storage is reported.
    fatal: Fatal,
    /// The error of the sync that failed, if any. A failed sync is never retried: the kernel may have dropped the pages it could not write.
    failed: Option<(io::ErrorKind, String)>,
}

impl Worker {
    fn run(mut self, jobs: &Receiver<Job>) {
        let mut batch = Vec::new();
        while let Ok(first) = jobs.recv() {
            batch.push(first);
            batch.extend(jobs.try_iter().take(QUEUE_MAX));
            self.sync(&mut batch);
        }
    }

    fn sync(&mut self, batch: &mut Vec<Job>) {
        if self.failed.is_none() {
            let started = Instant::now();
            // The `sync_point` calls are hooks for tests, and do nothing otherwise.
            sync_point::before_log_sync(self.db.path());
            sync_point::reached();
            let sync_to_disk = true;
            if let Err(error) = self.db.flush_wal(sync_to_disk).map_err(to_io) {
                self.fatal.storage("syncing the log", &error);
                self.failed = Some((error.kind(), error.to_string()));
            }
            sync_point::reached();
            self.counters.sync.observe(started.elapsed());
            Counters::add(&self.counters.synced_jobs, batch.len() as u64);
        }
        if self.failed.is_none() {
            self.mark.advance(batch.iter_mut().flat_map(|job| std::mem::take(&mut job.mark_updates)));
        }
        for job in batch.drain(..) {
            let result = match &self.failed {
                None => Ok(()),
                Some((kind, message)) => Err(io::Error::new(*kind, message.clone())),
            };
            match job.waiter {
                Waiter::Append(done) => done.io_completed(result),
                // The caller may have been cancelled by a shutdown. The write is durable anyway.
                Waiter::Inline(done) => drop(done.send(result)),
                Waiter::Nobody => {}
            }
        }
    }
}

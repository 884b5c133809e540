//! Time, tasks and free disk space. The store gets them from a [`Machine`], so that the simulator can run the same code on one thread
//! in virtual time. Only the archive's client uses tokio directly.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};
use tokio::sync::oneshot;

use crate::{Error, Result};

/// The size of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    pub free: u64,
    pub total: u64,
}

pub trait Machine: Send + Sync + 'static {
    fn now(&self) -> Instant;
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()>;
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// Runs `job` where it may block.
    fn spawn_blocking(&self, job: Box<dyn FnOnce() + Send>);
    fn random(&self) -> u64;
    /// The file system that holds `dir`, or will hold it once it is created.
    fn disk_space(&self, dir: &Path) -> Option<DiskSpace>;
}

/// The machine that the program runs on.
pub(crate) struct ThisMachine;

impl Machine for ThisMachine {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        tokio::time::sleep_until(deadline.into()).boxed()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn spawn_blocking(&self, job: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(job);
    }

    fn random(&self) -> u64 {
        RandomState::new().hash_one(())
    }

    fn disk_space(&self, dir: &Path) -> Option<DiskSpace> {
        let stats = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok())?;
        let [free, total] = [stats.f_bavail, stats.f_blocks].map(|n| n.saturating_mul(stats.f_frsize));
        Some(DiskSpace { free, total })
    }
}

/// A running task, which is cancelled when this is dropped.
pub(crate) struct Task<T>(oneshot::Receiver<T>);

impl<T> Task<T> {
    /// `None` while the task runs, and an error if it has panicked.
    pub(crate) fn try_finish(&mut self) -> Option<Result<T>> {
        match self.0.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => None,
            result => Some(result.map_err(|_| task_error())),
        }
    }
}

impl dyn Machine {
    pub(crate) fn elapsed(&self, since: Instant) -> Duration {
        self.now().saturating_duration_since(since)
    }

    /// `None` if the deadline comes first.
    pub(crate) async fn timeout_at<T>(&self, deadline: Instant, work: impl Future<Output = T>) -> Option<T> {
        match select(pin!(work), self.sleep_until(deadline)).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    pub(crate) async fn timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        self.timeout_at(self.now() + limit, work).await
    }

    pub(crate) fn start<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> Task<T> {
        let (mut sender, receiver) = oneshot::channel();
        self.spawn(Box::pin(async move {
            let output = match select(pin!(sender.closed()), work).await {
                Either::Left(_) => return,
                Either::Right((output, _)) => output,
            };
            sender.send(output).ok();
        }));
        Task(receiver)
    }

    /// Runs `work` to its end, even if the caller stops waiting.
    pub(crate) async fn run_detached<T: Send + 'static>(
        &self,
        work: BoxFuture<'static, Result<T>>,
    ) -> Result<T> {
        let (sender, receiver) = oneshot::channel();
        self.spawn(work.map(|output| drop(sender.send(output))).boxed());
        receiver.await.map_err(|_| task_error())?
    }

    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, receiver) = oneshot::channel();
        self.spawn_blocking(Box::new(|| drop(sender.send(job()))));
        receiver.await.map_err(|_| task_error())?
    }
}

fn task_error() -> Error {
    Error::Io("a task of the store failed; see the node's log".into())
}

//! Git's work on a node (rule G2): one [`Workbench`] for each project, used by one job at a time, on a thread of low priority.
//!
//! A workbench is only a cache. It is emptied when it is too large, may be damaged, has files of a deleted session, or lies unused.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_checkpoint::{Checkpoint, Error, Examination, Target, Workbench, WorkflowRefusal};
use stratavore_journal::progress::format_size;
use stratavore_journal::trees::Trees;
use stratavore_model::{ProjectName, State};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use uuid::Uuid;

use super::Sessions;
use super::trail::Trail;
use crate::error::ApiError;

/// How much a workbench may collect beyond what its largest job has brought.
const SURPLUS_BYTES_MAX: u64 = 4_000_000_000;
/// Limits the search for overlaps, which runs unasked. Only the disk limits publishing.
const COMPARED_BYTES_MAX: u64 = 2_000_000_000;
/// The Raft log is on the same disk.
pub(super) const FREE_BYTES_MIN: u64 = 500_000_000;
/// A lasting fault must not make the node fetch everything over and over.
const REFILL_PAUSE: Duration = Duration::from_mins(10);
const UNUSED_MAX: Duration = Duration::from_hours(6);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Half the share of other threads. With much less, a machine that also runs sessions takes minutes to publish.
pub(super) const NICENESS: i32 = 3;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GitFailure {
    /// It may work later. After a push, examine again first.
    #[error("{0}")]
    Passing(String),
    /// A person has to change something.
    #[error("{0}")]
    Refused(String),
    /// See [`Error::WorkflowRefused`].
    #[error("{answer}")]
    Workflows { cause: WorkflowRefusal, answer: String },
}

impl From<Error> for GitFailure {
    fn from(error: Error) -> Self {
        match error {
            Error::PushRefused { .. } => Self::Refused(error.to_string()),
            Error::WorkflowRefused { cause, answer, .. } => Self::Workflows { cause, answer },
            Error::NoGit => {
                Self::Passing("the leading node has no git; install git 2.39 or newer on every node".into())
            }
            Error::OldGit { .. } => Self::Passing(format!("the leading node's {error} on every node")),
            Error::Damaged { why } => {
                Self::Passing(format!("the node's copy of the work is incomplete ({why})"))
            }
            _ => Self::Passing(error.to_string()),
        }
    }
}

impl From<ApiError> for GitFailure {
    fn from(error: ApiError) -> Self {
        Self::Passing(format!("the checkpoint cannot be read: {error}"))
    }
}

#[derive(Debug)]
pub(super) struct Repositories {
    dir: PathBuf,
    caches: parking_lot::Mutex<BTreeMap<ProjectName, Arc<Mutex<Cache>>>>,
}

#[derive(Debug, Default)]
struct Cache {
    dir: PathBuf,
    bench: Option<Workbench>,
    /// The sessions whose files it may have.
    sessions: BTreeSet<Uuid>,
    size: Size,
    may_be_damaged: bool,
    refilled_at: Option<Instant>,
    used_at: Option<Instant>,
}

/// A workbench's size between jobs. What a single job brings, such as a large history, would only be fetched again if it were removed.
#[derive(Debug, Default)]
struct Size {
    bytes: u64,
    largest_growth: u64,
}

impl Size {
    fn record(&mut self, bytes: u64) {
        self.largest_growth = self.largest_growth.max(bytes.saturating_sub(self.bytes));
        self.bytes = bytes;
    }

    /// The history can arrive twice: from the store, and from the remote.
    const fn is_excessive(&self) -> bool {
        self.bytes > SURPLUS_BYTES_MAX + 2 * self.largest_growth
    }
}

/// The sole use of a project's workbench. Git's thread shares it, so a cancelled job keeps the next one out until git has ended.
#[derive(Clone)]
pub(super) struct Job {
    project: ProjectName,
    cache: Arc<parking_lot::Mutex<OwnedMutexGuard<Cache>>>,
}

impl Repositories {
    pub(super) fn new(data_dir: &Path) -> Self {
        // Git runs in other directories than the node.
        let dir = data_dir.join("repositories");
        let dir = std::path::absolute(&dir).unwrap_or(dir);
        std::fs::remove_dir_all(&dir).ok();
        Self { dir, caches: parking_lot::Mutex::default() }
    }

    pub(super) async fn begin_job(&self, project: &ProjectName) -> Result<Job, GitFailure> {
        let new = || Arc::new(Mutex::new(Cache { dir: self.dir.join(project.as_str()), ..Cache::default() }));
        let cache = Arc::clone(self.caches.lock().entry(project.clone()).or_insert_with(new));
        let (mut cache, project) = (cache.lock_owned().await, project.clone());
        in_background(move || cache.prepare().map(|()| Job { project, cache: Arc::new(cache.into()) }))
            .await?
    }
}

impl Cache {
    fn prepare(&mut self) -> Result<(), GitFailure> {
        self.used_at = Some(Instant::now());
        self.size.record(self.bench.as_ref().map_or(0, Workbench::bytes));
        if (self.size.is_excessive() || self.may_be_damaged)
            && self.refilled_at.is_none_or(|at| at.elapsed() > REFILL_PAUSE)
        {
            self.refilled_at = self.used_at;
            self.empty();
        }
        self.check_room(0).inspect_err(|_| self.empty())
    }

    fn check_room(&self, bytes: u64) -> Result<(), GitFailure> {
        let needed = FREE_BYTES_MIN.saturating_add(bytes);
        if free_bytes(&self.dir) < needed {
            let needed = format_size(needed);
            return Err(GitFailure::Passing(format!(
                "git needs {needed} free on the leading node's disk; make room there"
            )));
        }
        Ok(())
    }

    fn empty(&mut self) {
        (self.bench, self.sessions, self.size, self.may_be_damaged) = Default::default();
        std::fs::remove_dir_all(&self.dir).ok();
    }
}

impl Job {
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Workbench) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, GitFailure> {
        let cache = Arc::clone(&self.cache);
        let run = move || {
            let mut cache = cache.lock();
            let bench = cache.bench.take().map_or_else(|| Workbench::create(&cache.dir), Ok)?;
            work(cache.bench.insert(bench))
        };
        in_background(run).await?.map_err(|error| self.note_failure(error))
    }

    pub(super) fn note_failure(&self, error: Error) -> GitFailure {
        self.cache.lock().may_be_damaged |= matches!(
            error,
            Error::Git { .. } | Error::File { .. } | Error::Damaged { .. } | Error::DiskFull { .. }
        );
        error.into()
    }

    /// Downloads a checkpoint for the search for overlaps, unless it is too large for that.
    pub(super) async fn take_in(
        &self,
        sessions: &Sessions,
        session: Uuid,
        checkpoint: &Arc<Checkpoint>,
    ) -> Result<(), GitFailure> {
        let bytes = checkpoint.packs.iter().fold(0, |sum, pack| pack.bytes.saturating_add(sum));
        if bytes > COMPARED_BYTES_MAX {
            let [size, limit] = [bytes, COMPARED_BYTES_MAX].map(format_size);
            return Err(GitFailure::Refused(format!(
                "the session's files and their history take {size}, and a node compares at most {limit}; it can still be published"
            )));
        }
        self.download(sessions, session, checkpoint).await
    }

    /// Downloads what the workbench lacks of a checkpoint.
    async fn download(
        &self,
        sessions: &Sessions,
        session: Uuid,
        checkpoint: &Arc<Checkpoint>,
    ) -> Result<(), GitFailure> {
        self.download_from(sessions, &session.to_string(), checkpoint).await
    }

    /// An upload counts as a deleted session, so its files are soon removed again.
    pub(super) async fn download_from(
        &self,
        sessions: &Sessions,
        scope: &str,
        checkpoint: &Arc<Checkpoint>,
    ) -> Result<(), GitFailure> {
        self.cache.lock().sessions.insert(scope.parse().unwrap_or_default());
        let (asked, fetched) = (Arc::clone(checkpoint), Arc::clone(checkpoint));
        let (vault, packs) =
            self.run(move |bench| Ok((bench.vault().clone(), bench.missing_packs(&asked)?))).await?;
        if packs.is_empty() {
            return Ok(());
        }
        // A pack is there twice while git imports it.
        let bytes = packs.iter().fold(0, |sum, pack| pack.bytes.saturating_mul(2).saturating_add(sum));
        self.cache.lock().check_room(bytes)?;
        Box::pin(Trees { scope, project: self.project.as_str() }.fetch(sessions, &vault, &packs)).await?;
        self.run(move |bench| bench.take_in(&fetched)).await
    }
}

/// `dir` need not exist yet.
pub(super) fn free_bytes(dir: &Path) -> u64 {
    let disk = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
    disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Runs `work` on a new thread. On Linux a priority belongs to the thread and what it starts, and could not be raised again in a pool.
pub(super) async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, GitFailure> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("git".into()).spawn(move || {
        rustix::process::nice(NICENESS).ok();
        done.send(work()).ok();
    });
    thread.map_err(|error| GitFailure::Passing(format!("the node cannot start a thread: {error}")))?;
    result.await.map_err(|_| GitFailure::Passing("git's thread has failed; see the node's log".into()))
}

impl Sessions {
    /// Examines the session's newest stored checkpoint.
    pub(crate) async fn examine(
        &self,
        project: &ProjectName,
        session: Uuid,
        target: Target,
        secrets: Vec<String>,
    ) -> Result<Examination, GitFailure> {
        let (job, mut trail) = (self.repositories.begin_job(project).await?, Trail::default());
        Box::pin(trail.follow(self, session)).await?;
        let Some(checkpoint) = trail.newest else {
            return Ok(Examination::Refused(
                "the session has no stored checkpoint; `stratavore sessions show` says why".into(),
            ));
        };
        job.download(self, session, &checkpoint).await?;
        job.run(move |bench| bench.examine(&checkpoint, &target, &secrets)).await
    }

    /// Pushes what [`Self::examine`] has just found ready.
    pub(crate) async fn push(
        &self,
        project: &ProjectName,
        target: Target,
        commit: String,
        over: Option<String>,
    ) -> Result<(), GitFailure> {
        let job = self.repositories.begin_job(project).await?;
        job.run(move |bench| bench.push(&target, &commit, over.as_deref())).await
    }

    /// For work that needs no session's files.
    pub(crate) async fn on_workbench<T: Send + 'static>(
        &self,
        project: &ProjectName,
        work: impl FnOnce(&mut Workbench) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, GitFailure> {
        self.repositories.begin_job(project).await?.run(work).await
    }

    /// Runs on every node, since one that has led still has its workbenches (rule S3).
    pub(super) async fn sweep_repositories(&self) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let caches = self.repositories.caches.lock().clone();
            for (project, cache) in caches {
                let mut cache = cache.lock_owned().await;
                let has_deleted_files = |state: &State| {
                    state.project(&project).is_none()
                        || cache.sessions.iter().any(|id| state.session(*id).is_none_or(|row| row.deleted))
                };
                let is_unused = cache.used_at.is_none_or(|at| at.elapsed() > UNUSED_MAX);
                if cache.bench.is_some() && (is_unused || self.raft.read(has_deleted_files)) {
                    in_background(move || cache.empty()).await.ok();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Size;

    #[test]
    fn a_large_history_stays_and_collected_checkpoints_go() {
        let cases: [(&[u64], bool); 4] = [
            (&[30, 30], false),
            (&[30, 60, 61], false),
            (&[30, 60, 65], true),
            (&[1, 2, 3, 4, 5, 6, 7], true),
        ];
        for (gigabytes, expected) in cases {
            let mut size = Size::default();
            for count in gigabytes {
                size.record(count * 1_000_000_000);
            }
            assert_eq!(size.is_excessive(), expected, "{gigabytes:?}");
        }
    }
}

//! Keeps each project's history once on this host, and gives sessions links to it.
//!
//! ```text
//! projects/NAME/packs/         the shared packs from the store
//! projects/NAME/mirror-HASH/   the copy of a remote repository
//! ```

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use stratavore_checkpoint::{Check, History, Mirror, Pack, PackDir};
use stratavore_journal::trees::Trees;
use stratavore_journal::{CheckpointReason, CheckpointRecord, names};
use tokio::sync::OwnedMutexGuard;
use tracing::warn;

use super::start_log::Progress;
use super::{Error, GatewayClient, RunPlan, Sessions, force_remove_dir, run_blocking};
use crate::machine::disk::Disk;

/// A start reads a pack again if it was touched, and that takes less than about a tenth of a second.
pub(super) const QUICK_CHECK: Check = Check::Touched(160 << 20);
const DAILY_CHECK: Check = Check::OlderThan(Duration::from_hours(24));
pub(super) const DAMAGE_NOTE: &str =
    "this host's copy of the project's history was damaged, and is fetched again";
const MIRROR_PREFIX: &str = "mirror-";

/// Where the commits in a session's tree come from.
///
/// A session can read every object in the shared packs that its checkpoints build on, and the pack of an upload also has the commits that
/// were never pushed. So a session that starts from the repository, as one for an outsider's issue does, builds on no upload (rule G5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The project's repository, and nothing else so far.
    Repository,
    /// The project's repository, and the work of sessions.
    RepositoryAndWork,
    /// An upload, or a directory on a host.
    Directory,
}

impl Origin {
    /// A session that starts from an upload or from another session has an `earlier` checkpoint from the beginning.
    pub(super) fn of(plan: &RunPlan, reason: CheckpointReason, earlier: Option<&CheckpointRecord>) -> Self {
        match (&plan.repository, reason, earlier) {
            (Some(_), CheckpointReason::Start, None) => Self::Repository,
            (Some(_), ..) => Self::RepositoryAndWork,
            (None, ..) => Self::Directory,
        }
    }

    pub(super) fn may_build_on(self, history: &History) -> bool {
        history.is_fetched || self == Self::Directory
    }
}

/// A project's directory, locked for as long as a clone of this value exists.
#[derive(Debug, Clone)]
pub(super) struct ProjectHistory {
    dir: PathBuf,
    _guard: Arc<OwnedMutexGuard<()>>,
}

impl ProjectHistory {
    fn packs(&self) -> PackDir {
        PackDir(self.dir.join("packs"))
    }

    pub(super) fn mirror(&self, url: &str) -> Mirror {
        Mirror(self.dir.join(names::with_content_hash(MIRROR_PREFIX, url.as_bytes())))
    }

    fn mirrors(&self) -> impl Iterator<Item = Mirror> {
        let entries = self.dir.read_dir().into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(MIRROR_PREFIX))
            .map(|entry| Mirror(entry.path()))
    }

    /// Makes sure that no further session gets what is damaged. Returns whether there is any.
    fn find_damage(&self, check: Check) -> bool {
        self.mirrors().filter(|mirror| mirror.remove_if_damaged(check)).count()
            + usize::from(self.packs().find_damage(check))
            > 0
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> stratavore_checkpoint::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let this = self.clone();
        run_blocking(move || Ok(work(&this)?)).await
    }

    /// Git verifies and indexes each pack while it is downloaded.
    async fn download(&self, gateway: &GatewayClient, project: &str, packs: Vec<Pack>) -> Result<(), Error> {
        let this = self.clone();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let trees = Trees { scope: "", project };
        trees
            .stream_shared(gateway, packs, cores, move |pack, pieces| this.packs().receive(pack, pieces))
            .await
    }
}

impl Sessions {
    fn projects_dir(&self) -> PathBuf {
        self.registry.data_dir().root().join("projects")
    }

    pub(super) async fn project_history(&self, project: &str) -> ProjectHistory {
        let guard = self.lock_of(&format!("history of {project}")).lock_owned().await;
        ProjectHistory { dir: self.projects_dir().join(project.replace('/', "_")), _guard: Arc::new(guard) }
    }

    /// Gives `own`, a session's directory, the objects of these shared packs.
    pub(super) async fn provide_history(
        &self,
        progress: &Progress<'_>,
        project: &str,
        packs: Vec<Pack>,
        own: PackDir,
    ) -> Result<(), Error> {
        let history = self.project_history(project).await;
        let (pool, gateway) = (history.packs(), progress.gateway);
        history.run(|history| history.packs().create().map(|()| history.find_damage(QUICK_CHECK))).await?;
        let known: Option<Vec<History>> = packs.iter().map(|pack| pool.description(pack)).collect();
        let mut descriptions = match known {
            Some(known) => known,
            None => Trees { scope: "", project }.histories(gateway).await?,
        };
        descriptions.retain(|description| {
            packs.contains(&description.pack) && description.needs.iter().all(|pack| packs.contains(pack))
        });
        let missing = Vec::from_iter(packs.iter().filter(|pack| !pool.has(pack)).cloned());
        let is_described =
            packs.iter().all(|pack| descriptions.iter().any(|description| description.pack == *pack));
        let mut mirror = None;
        if missing.iter().any(|pack| pool.is_damaged(pack)) {
            progress.note(DAMAGE_NOTE.into());
        } else if is_described && !missing.is_empty() {
            let wanted = descriptions.clone();
            mirror = history
                .run(move |history| Ok(history.mirrors().find(|mirror| mirror.has_all_of(&wanted))))
                .await?;
        }
        if mirror.is_none() {
            history.download(gateway, project, missing).await?;
        }
        let link = move |_: &ProjectHistory| {
            own.create()?;
            match mirror {
                Some(mirror) => mirror.link_into(&own)?,
                None => packs.iter().try_for_each(|pack| own.link(&pool, pack))?,
            }
            descriptions.iter().try_for_each(|description| {
                pool.describe(description).and_then(|()| own.describe(description))
            })
        };
        history.run(link).await
    }

    /// Call this when work with a session's history has failed. Returns whether damage was the cause, so that a second try can succeed.
    pub(super) async fn set_damage_aside(&self, project: &str, own: PackDir, error: &Error) -> bool {
        if matches!(error, Error::RunnerEnded | Error::Deleted)
            || !run_blocking(move || Ok(own.remove_damaged())).await.unwrap_or(false)
        {
            return false;
        }
        warn!(project, %error, "this host's copy of a project's history is damaged");
        let history = self.project_history(project).await;
        history.run(|history| Ok(history.find_damage(Check::OlderThan(Duration::ZERO)))).await.is_ok()
    }

    /// Removes what no session has needed for a long time, or at all while the disk is full, and searches the rest for damage.
    pub(super) async fn clean_up_histories(self: Arc<Self>) {
        let Ok(_only_one) = self.lock_of("clean-up of histories").try_lock_owned() else { return };
        let projects = self.projects_dir().read_dir().into_iter().flatten().flatten();
        for project in Vec::from_iter(projects.filter_map(|entry| entry.file_name().into_string().ok())) {
            let is_full = Disk::new(self.registry.data_dir().root()).bytes_to_free() > 0;
            let age = if is_full { Duration::ZERO } else { self.retention() };
            let clean_up = move |history: &ProjectHistory| {
                history.packs().remove_unused(age);
                let is_unused = |mirror: &Mirror| {
                    mirror.refs().is_none_or(|(_, at)| at.elapsed().is_ok_and(|time| time >= age))
                };
                history.mirrors().filter(is_unused).for_each(|mirror| drop(force_remove_dir(&mirror.0)));
                Ok(history.find_damage(DAILY_CHECK))
            };
            if self.project_history(&project).await.run(clean_up).await.unwrap_or(false) {
                warn!(
                    project,
                    "this host's copy of a project's history is damaged; the next start fetches it again"
                );
            }
        }
    }
}

//! Transfers a session's files (its tree) between this machine and the cluster's session store. The files travel as checkpoints, which
//! are snapshots of the tree. On this machine, their data passes through a *vault*, a store in a temporary directory.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Instant;

use stratavore_checkpoint::{Checkpoint, Progress, Take, Vault};
use stratavore_journal::progress::{Meter, Unit};
use stratavore_journal::trees::Trees;
use stratavore_journal::{Mark, Why};
use stratavore_proto::v1::Session;
use tempfile::TempDir;

use super::cannot;
use super::store::Store;
use crate::app::App;
use crate::errors::{Failure, Result};
use crate::{filter, view};

/// A temporary vault, which is deleted when this is dropped.
#[derive(Debug)]
pub(crate) struct TempVault {
    dir: TempDir,
    pub(crate) vault: Vault,
}

impl TempVault {
    pub(crate) fn new() -> Result<Self> {
        let dir = TempDir::with_prefix("stratavore-").map_err(cannot("make a temporary directory"))?;
        Ok(Self { vault: Vault::open(dir.path()).map_err(cannot("keep checkpoints on this machine"))?, dir })
    }

    /// Fetches the missing parts of a checkpoint.
    pub(crate) async fn fetch(&self, app: &App, session: &Session, checkpoint: &Checkpoint) -> Result<()> {
        // `Trees` transfers the checkpoints that the store keeps under `scope`.
        let trees = Trees { scope: &session.id, project: &session.project };
        trees.fetch(&Store::new(app, "fetch the files"), &self.vault, &self.vault.missing(checkpoint)).await
    }

    /// Runs `work` on the vault in a blocking thread, so that Ctrl-C and the connection are still handled. `doing` names the operation in
    /// errors.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        doing: &str,
        work: impl FnOnce(&Vault, Progress<'_>) -> stratavore_checkpoint::Result<T> + Send + 'static,
    ) -> Result<T> {
        let dir = self.dir.path().to_owned();
        let task = tokio::task::spawn_blocking(move || {
            // The meter decides when a progress line is due, and formats it.
            let meter = RefCell::new(Meter::default());
            work(&Vault::open(&dir)?, &|step| {
                meter
                    .borrow_mut()
                    .line(Instant::now(), step.what, Unit::Files, step.done, step.total)
                    .inspect(|line| view::print_message(line));
            })
        });
        task.await.map_err(cannot(doing))?.map_err(cannot(doing))
    }
}

/// Checks that a directory may be uploaded, and returns its canonical path.
pub(crate) fn uploadable_directory(typed: &Path) -> Result<PathBuf> {
    let refused = |why: String| {
        Failure::usage(format!("{} cannot be sent", typed.display()))
            .cause(why)
            .next("name the directory of your project")
    };
    let canonical = typed.canonicalize().map_err(|error| refused(error.to_string()))?;
    if !canonical.is_dir() {
        return Err(refused("it is not a directory".into()));
    }
    if std::env::home_dir()
        .and_then(|home| home.canonicalize().ok())
        .is_some_and(|home| home.starts_with(&canonical))
    {
        return Err(refused("it holds your home directory, with its keys and logins".into()));
    }
    Ok(canonical)
}

/// Uploads a local directory, including uncommitted work, as the first checkpoint of a session. Returns the record of that
/// checkpoint for the session's journal (its log in the store). `turn` is the conversation's turn that the checkpoint belongs to.
pub(crate) async fn send(app: &App, trees: Trees<'_>, tree: PathBuf, turn: u32) -> Result<Mark> {
    let (store, scratch) = (Store::new(app, "send the files"), TempVault::new()?);
    // The packs of Git history that the project already has in the store, so that they are not sent again.
    let histories = trees.histories(&store).await?;
    let doing = format!("read {}", tree.display());
    let take_checkpoint = move |vault: &Vault, progress: Progress<'_>| {
        vault.take(
            &Take {
                tree: &tree,
                agent_dir: None,
                agent_files: &[],
                base: None,
                last: None,
                histories: &histories,
                secrets: &[],
            },
            progress,
        )
    };
    let taken = scratch
        .run_blocking(&doing, take_checkpoint)
        .await?
        .ok_or_else(|| cannot(&doing)("no checkpoint was produced"))?;
    trees.send(&store, &scratch.vault, &taken).await?;
    warn_about_omitted_files(&taken.checkpoint);
    Ok(Mark { turn, why: Why::Start, at_ms: now_ms(), checkpoint: taken.checkpoint })
}

/// Writes a checkpoint into a new directory.
pub(crate) async fn restore(app: &App, session: &Session, checkpoint: Checkpoint, dir: &Path) -> Result<()> {
    let (scratch, doing) = (TempVault::new()?, format!("write {}", dir.display()));
    let dir = std::path::absolute(dir).map_err(cannot(&doing))?;
    scratch.fetch(app, session, &checkpoint).await?;
    warn_about_omitted_files(&checkpoint);
    scratch.run_blocking(&doing, move |vault, progress| vault.restore(&checkpoint, &dir, progress)).await
}

/// Tells the user which files the checkpoint does not contain.
pub(crate) fn warn_about_omitted_files(checkpoint: &Checkpoint) {
    if !checkpoint.left_out.is_empty() {
        view::print_message(&filter::one_line(&format!("left out: {}", checkpoint.left_out.join(", "))));
    }
}

pub(crate) fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

//! Transfers a session's tree between this machine and the store. The files travel as checkpoints. On this machine, their data
//! passes through a *vault*, a directory that holds the Git objects of checkpoints.

use std::cell::RefCell;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Instant;

use futures::StreamExt;
use stratavore_checkpoint::{Checkpoint, CheckpointRequest, LargeFiles, Pack, Progress, Vault};
use stratavore_journal::progress::{Meter, Unit};
use stratavore_journal::trees::Trees;
use stratavore_journal::{CheckpointReason, CheckpointRecord};
use stratavore_proto::v1::Session;
use tempfile::TempDir;

use super::failed_to;
use super::store::{Operation, Store};
use crate::app::App;
use crate::errors::{Failure, Result};
use crate::{filter, view};

/// A vault in a temporary directory. The directory is deleted on drop.
#[derive(Debug)]
pub(crate) struct TempVault {
    dir: TempDir,
    pub(crate) vault: Vault,
    /// The shared packs of all checkpoints so far, for the case that a borrowed clone cannot replace them after all.
    shared_packs: tokio::sync::Mutex<HashSet<Pack>>,
}

impl TempVault {
    pub(crate) fn new() -> Result<Self> {
        let dir = TempDir::with_prefix("stratavore-").map_err(failed_to("make a temporary directory"))?;
        Ok(Self {
            vault: Vault::open(dir.path()).map_err(failed_to("keep checkpoints on this machine"))?,
            dir,
            shared_packs: Default::default(),
        })
    }

    /// Downloads those Git pack files of a checkpoint that the vault does not have yet.
    pub(crate) async fn fetch(&self, app: &App, session: &Session, checkpoint: &Checkpoint) -> Result<()> {
        // `Trees` locates the session's checkpoints in the store, and transfers them.
        let trees = Trees { scope: &session.id, project: &session.project };
        let store = Store::new(app, Operation::DownloadFiles);
        trees.fetch(&store, &self.vault, &self.vault.missing_packs(checkpoint)).await?;
        let mut shared_packs = self.shared_packs.lock().await;
        shared_packs.extend(checkpoint.packs.iter().filter(|pack| pack.shared).cloned());
        let checkpoint = checkpoint.clone();
        if self.run_blocking("download files", move |vault, _| vault.confirm_borrowed(&checkpoint)).await? {
            return Ok(());
        }
        let more = Vec::from_iter(shared_packs.drain().filter(|pack| !self.vault.pack_path(pack).exists()));
        if !more.is_empty() {
            view::print_message(
                "this shallow or partial clone lacks what the session builds on, so its history is fetched",
            );
        }
        trees.fetch(&store, &self.vault, &more).await
    }

    /// Fetches two checkpoints to compare. After a restore, only the packs of the later one may have the earlier.
    pub(crate) async fn fetch_pair(
        &self,
        app: &App,
        session: &Session,
        earlier: &Checkpoint,
        later: &Checkpoint,
    ) -> Result<()> {
        self.fetch(app, session, later).await?;
        let later = later.clone();
        self.run_blocking("compare the checkpoints", move |vault, _| vault.import_files(&later)).await?;
        self.fetch(app, session, earlier).await
    }

    /// Runs `work` on the vault in a blocking thread, so that the async runtime can still handle Ctrl-C and the connection to the
    /// cluster. `action` names the operation in error messages.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        action: &str,
        work: impl FnOnce(&Vault, Progress<'_>) -> stratavore_checkpoint::Result<T> + Send + 'static,
    ) -> Result<T> {
        let dir = self.dir.path().to_owned();
        let task = tokio::task::spawn_blocking(move || {
            // The meter decides when a progress line is due, and formats it.
            let meter = RefCell::new(Meter::default());
            work(&Vault::open(&dir)?, &|step| {
                meter
                    .borrow_mut()
                    .line_if_due(Instant::now(), step.what, Unit::Files, step.done, step.total)
                    .inspect(|line| view::print_message(line));
            })
        });
        task.await.map_err(failed_to(action))?.map_err(failed_to(action))
    }
}

/// Checks that `path` is a directory that is safe to upload, and returns its canonical path.
pub(crate) fn check_uploadable_directory(path: &Path) -> Result<PathBuf> {
    let refusal = |reason: String| {
        Failure::usage(format!("{} cannot be sent", path.display()))
            .cause(reason)
            .advise("name the directory of your project")
    };
    let canonical = path.canonicalize().map_err(|error| refusal(error.to_string()))?;
    if !canonical.is_dir() {
        return Err(refusal("it is not a directory".into()));
    }
    if std::env::home_dir()
        .and_then(|home| home.canonicalize().ok())
        .is_some_and(|home| home.starts_with(&canonical))
    {
        return Err(refusal(
            "it contains your home directory, where your keys and credentials are stored".into(),
        ));
    }
    Ok(canonical)
}

/// Uploads the local directory `tree`, including uncommitted work, as the first checkpoint of a session. Returns the record that
/// the caller must add to the session's log in the store. `turn` is the number of turns that the session's conversation has
/// already had.
pub(crate) async fn upload_first_checkpoint(
    app: &App,
    trees: Trees<'_>,
    tree: PathBuf,
    turn: u32,
) -> Result<CheckpointRecord> {
    let (store, temp) = (Store::new(app, Operation::UploadFiles), TempVault::new()?);
    // List the Git history that the store already has for this project, so that it is not sent again.
    let histories = trees.histories(&store).await?;
    let action = format!("read {}", tree.display());
    let (ready, packs) = futures::channel::mpsc::unbounded();
    let take_checkpoint = move |vault: &Vault, progress: Progress<'_>| {
        let early = ready.clone();
        let taken = vault.take_upload(
            &CheckpointRequest {
                tree: &tree,
                // The coding agent's own files are not included.
                agent_dir: None,
                agent_files: &[],
                // There is no earlier checkpoint to build on or to compare with.
                base: None,
                last: None,
                baseline: None,
                base_rule: None,
                large_files: LargeFiles::Store,
                histories: &histories,
                // A checkpoint leaves out files that contain one of these secret values. None is known here.
                secrets: &[],
            },
            progress,
            Some(Box::new(move |pack, following| drop(early.unbounded_send((pack, following))))),
        )?;
        taken
            .iter()
            .flat_map(|taken| &taken.new_packs)
            .for_each(|pack| drop(ready.unbounded_send((pack.clone(), 0))));
        Ok(taken)
    };
    let mut seen = HashSet::new();
    let packs = packs.filter(|(pack, _)| std::future::ready(seen.insert(pack.clone())));
    // Git must end before its directory is removed, also if the store refuses a pack.
    let (taken, sent) = tokio::join!(
        temp.run_blocking(&action, take_checkpoint),
        trees.send_packs(&store, &temp.vault, packs)
    );
    let new_checkpoint = taken?.ok_or_else(|| failed_to(&action)("no checkpoint was produced"))?;
    match sent {
        // The history's size was only estimated.
        Err(failure) if failure.reason() == "store_full" => {
            trees.send_finished_packs(&store, &temp.vault, &new_checkpoint.new_packs).await?
        }
        other => other?,
    }
    trees.describe(&store, &new_checkpoint).await?;
    if !trees.has(&store, &new_checkpoint.checkpoint.packs).await? {
        return Err(failed_to("upload files")("stored history that they build on was freed meanwhile")
            .advise("try again in two minutes"));
    }
    warn_about_omitted_files(&new_checkpoint.checkpoint);
    if let Some(notice) = &new_checkpoint.notice {
        view::print_message(&filter::one_line(notice));
    }
    Ok(CheckpointRecord {
        turn,
        why: CheckpointReason::Start,
        at_ms: stratavore_settings::clock::unix_ms(),
        checkpoint: new_checkpoint.checkpoint,
    })
}

/// Writes a checkpoint into a new directory.
pub(crate) async fn restore(app: &App, session: &Session, checkpoint: Checkpoint, dir: &Path) -> Result<()> {
    let (temp, action) = (TempVault::new()?, format!("write {}", dir.display()));
    let dir = std::path::absolute(dir).map_err(failed_to(&action))?;
    temp.fetch(app, session, &checkpoint).await?;
    warn_about_omitted_files(&checkpoint);
    temp.run_blocking(&action, move |vault, progress| vault.restore(&checkpoint, &dir, progress)).await
}

/// Tells the user which files the checkpoint does not contain.
pub(crate) fn warn_about_omitted_files(checkpoint: &Checkpoint) {
    if !checkpoint.left_out.is_empty() {
        view::print_message(&filter::one_line(&format!("left out: {}", checkpoint.left_out.join(", "))));
    }
}

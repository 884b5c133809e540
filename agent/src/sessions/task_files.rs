//! What a task adds to its host's checkpoints: none is taken while the tree has the base's files, and the last one is compared with
//! the first for edited tests.

use std::fs::{File, TryLockError};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_checkpoint::{CheckSettings, Checkpoint, SetupWatch, TestChanges, Vault};
use stratavore_journal::change::Event;
use stratavore_journal::inheritance::ChainChanges;
use stratavore_journal::{CheckpointReason, Record};
use tracing::warn;

use super::owner::Access;
use super::start_log::Progress;
use super::terms::clean_verdict;
use super::work::last_failure::{self, LastFailure};
use super::work::{Git, base_trial, setup_edits};
use super::{Error, Owner, SessionRun, run_blocking};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a person's command waits for a trial on the base.
const ASKED_TIMEOUT: Duration = Duration::from_secs(20);

/// A job.
pub(super) fn test_changes(
    vault: PathBuf,
    [first, last]: [Checkpoint; 2],
    checks: CheckSettings,
    by_products: Vec<String>,
) -> Result<TestChanges, Error> {
    Ok(Vault::open(&vault)?.test_changes(&first, &last, &checks, &by_products)?)
}

/// A job.
pub(super) fn end_base_trial(tree: PathBuf) -> Result<(), Error> {
    Ok(base_trial::recover(Git(&tree))?)
}

/// A job.
pub(super) fn note_start(tree: PathBuf) -> Result<(), Error> {
    Ok(stratavore_checkpoint::note_start(&tree)?)
}

/// A job.
pub(super) fn record_setup_edits(tree: PathBuf, home: PathBuf) -> Result<(), Error> {
    let recorded = setup_edits::record(SetupWatch { top: &tree, home: &home });
    recorded.map(drop).map_err(|error| Error::Failed(error.to_string()))
}

/// A job.
pub(super) fn last_failure(tree: PathBuf, home: PathBuf) -> Result<Option<LastFailure>, Error> {
    Ok(last_failure::read(&tree, &home))
}

impl SessionRun {
    /// Does what the entry point may have been killed before. Call it before the last checkpoint of a run.
    pub(super) async fn settle_files(self: &Arc<Self>) -> Result<(), Error> {
        let recipe = &self.plan.recipe;
        let settings = &recipe.settings;
        let has_setup = recipe.is_due
            || settings.has_setup()
            || settings.refresh.is_some()
            || settings.services.is_some();
        if has_setup && self.plan.leaves_out_setup_edits() {
            let recorded = self.in_tree(Owner::record_setup_edits).await;
            if let Err(error) = recorded {
                warn!(%error, "the edits of an interrupted setup cannot be recorded");
            }
        }
        self.discard_planning_edits().await
    }

    /// Returns when the tree has the session's own files. It keeps them until the returned file is closed.
    pub(super) async fn exclude_base_trial(
        self: &Arc<Self>,
        reason: CheckpointReason,
    ) -> Result<Option<File>, Error> {
        if !self.session_dir.owns_tree(self.work_tree()) || self.plan.work.terms.checks.commands.is_empty() {
            return Ok(None);
        }
        let dir = self.session_dir.clone();
        let open = move || {
            Ok(dir.owner.open(&dir.coding_agent_home().join(base_trial::LOCK_FILE), Access::Append)?)
        };
        let lock = run_blocking(open).await?;
        let began = Instant::now();
        while let Err(error) = lock.try_lock_shared() {
            match error {
                TryLockError::Error(error) => return Err(error.into()),
                TryLockError::WouldBlock
                    if reason == CheckpointReason::Asked && began.elapsed() > ASKED_TIMEOUT =>
                {
                    return Err(Error::Transient("a failed check is being tried on the base".into()));
                }
                TryLockError::WouldBlock => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        // The session may have been stopped in the middle of a trial.
        let _alone = self.checkpoint_lock.lock().await;
        let run = Arc::clone(self);
        run_blocking(move || run.session_dir.owner.end_base_trial(run.work_tree().into())).await?;
        Ok(Some(lock))
    }

    /// Records the failed checks of a run that has ended while the model was to fix them.
    pub(super) async fn record_last_failure(self: &Arc<Self>, last: &Checkpoint) -> Result<(), Error> {
        if !self.plan.work.has_check_commands()
            || self.with_journal(|_, journal| Ok(journal.verdict.is_final())).await?
        {
            return Ok(());
        }
        let failure = self.in_tree(Owner::last_failure).await.unwrap_or_else(|error| {
            warn!(%error, "the last failure of the checks cannot be read");
            None
        });
        let Some(LastFailure { verdict, is_current }) = failure else { return Ok(()) };
        let verdict = clean_verdict(verdict, &self.secrets());
        // A result without a tree is shown as outdated.
        let tree = if is_current { last.tree.clone() } else { String::new() };
        self.with_journal(move |_, journal| {
            let checked = journal.checked(tree, verdict);
            journal.append([Event::Checked(checked.into()).into()])
        })
        .await
    }

    /// Records what the session has done to the tests. If that cannot be found out, it is marked as if it had edited them.
    pub(super) async fn record_test_changes(self: &Arc<Self>, last: Checkpoint) -> Result<(), Error> {
        let (first, root) = self
            .with_journal(|_, journal| {
                let handover =
                    journal.handover.as_ref().filter(|_| journal.change.inheritance.needs_chain_changes());
                Ok((journal.first_checkpoint.clone(), handover.map(|handover| handover.root.clone())))
            })
            .await?;
        let changes = match first {
            Some(first) => Box::pin(self.test_changes_between(first, last.clone())).await,
            None => TestChanges::default(),
        };
        let mut of_chain = None;
        if let Some(root) = root {
            let since = root.tree.clone();
            of_chain =
                Some(ChainChanges { since, changes: Box::pin(self.test_changes_between(root, last)).await });
        }
        self.with_journal(|_, journal| {
            journal.queue((journal.test_changes != changes).then(|| Record::TestChanges(changes.into())));
            let of_chain = of_chain.filter(|new| journal.change.inheritance.chain_changes() != Some(new));
            journal.queue(of_chain.map(|new| Event::ChainChanges(new.into()).into()));
            journal.queue(journal.due_summary());
            journal.sync()
        })
        .await
    }

    async fn test_changes_between(self: &Arc<Self>, first: Checkpoint, last: Checkpoint) -> TestChanges {
        if first.tree == last.tree {
            return TestChanges::default();
        }
        let compared = Box::pin(self.compare_tests(first, last)).await;
        compared.unwrap_or_else(|error| TestChanges::unknown(&error.to_string()))
    }

    async fn compare_tests(
        self: &Arc<Self>,
        first: Checkpoint,
        last: Checkpoint,
    ) -> Result<TestChanges, Error> {
        let checks = self.plan.work.all_checks();
        let dir = self.session_dir.clone();
        let by_products = self.with_journal(|_, journal| Ok(journal.strays.by_products.clone())).await?;
        let pair = [first.clone(), last];
        let compare = move || dir.owner.test_changes(dir.vault_dir(), pair, checks, by_products);
        if let Ok(changes) = self.sessions.run_tree_job(compare.clone()).await {
            return Ok(changes);
        }
        self.import_checkpoint(first).await?;
        self.sessions.run_tree_job(compare).await
    }

    /// Gives the vault a checkpoint that was taken on another host.
    pub(super) async fn import_checkpoint(&self, checkpoint: Checkpoint) -> Result<(), Error> {
        let dir = self.session_dir.clone();
        let import = move |checkpoint| dir.owner.import(dir.vault_dir(), checkpoint);
        let progress = Progress::unseen(&self.sessions, &self.gateway);
        self.sessions
            .with_downloaded_packs(&progress, (&self.session_dir, &self.plan), checkpoint, import)
            .await
    }
}

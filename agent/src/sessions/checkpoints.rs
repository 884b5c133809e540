//! Takes, stores and restores the checkpoints of a session.
//!
//! A checkpoint's content is in *packs* (files of git objects), which are created by a local repository, the *vault*. The host
//! agent uploads them to the store. A [`GatewayClient`] makes the calls to the nodes. A `shared` pack holds the repository's
//! commit history, and belongs to all sessions of the project.
//!
//! A *run* is one start of a session, and is identified by its epoch. Each run has a journal, in which a [`CheckpointRecord`]
//! records a checkpoint. The order of writes ensures that nothing refers to missing data: first the packs, then the record that
//! names them, then the session's summary in the cluster's replicated state (rule S6 in docs/internals/protocol.md).

mod vaults;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::StreamExt;
use stratavore_adapter::Kind;
use stratavore_checkpoint::{Base, BaseRule, Checkpoint, LargeFiles, Pack};
use stratavore_journal::conversation;
use stratavore_journal::trees::Trees;
use stratavore_journal::{CheckpointReason, CheckpointRecord, Point, Record, names, remote};
use stratavore_proto::v1::LendStream;
use stratavore_proto::v1::store_request::Verb;
use stratavore_settings::remove::force_remove_dir;

use super::core::{Entry, Event, History};
use super::owner::CheckpointSource;
use super::project_history::Origin;
use super::session_run::outcome_of;
use super::start_log::{Phase, Progress};
use super::{Error, GatewayClient, Owner, RunPlan, SessionDir, SessionRun, Sessions, now_ms, run_blocking};

const DISCARDS_AT_ONCE: usize = 16;

impl Sessions {
    /// Fails if `tree` contains the host agent's home directory or the host's private keys, because a checkpoint of `tree` would
    /// copy credentials.
    pub(super) fn check_excludes_credentials(&self, tree: &Path) -> Result<(), Error> {
        let canonical_tree = tree.canonicalize()?;
        let private_dirs = std::env::home_dir().into_iter().chain([self.registry.data_dir().pki()]);
        if private_dirs.filter_map(|dir| dir.canonicalize().ok()).any(|dir| dir.starts_with(&canonical_tree))
        {
            let problem = "holds a home directory or the host's keys, so its files are not copied; \
                give the project a directory of its own";
            return Err(Error::Failed(format!("{} {problem}", tree.display())));
        }
        Ok(())
    }

    /// Takes a checkpoint and uploads its packs. Returns `None` if nothing has changed. `location` says where the store keeps
    /// the packs: shared packs under the project, and all others under the session's id (`scope`). `on_read` is told the
    /// processor time that it took to read the files.
    async fn take_and_upload(
        &self,
        gateway: &GatewayClient,
        (session_dir, location): (&SessionDir, Trees<'_>),
        checkpoint_source: CheckpointSource,
        origin: Origin,
        on_read: impl FnOnce(Duration),
    ) -> Result<Option<Checkpoint>, Error> {
        self.check_excludes_credentials(&checkpoint_source.tree)?;
        // A session's first checkpoint (one without a `base`) includes the commit history, unless the store already has it.
        // `histories` lists what the store has. Without the lock, sessions that start together would each upload the history.
        let project_lock = self.lock_of(&format!("{}{}", names::PROJECT, location.project));
        let (_history_guard, mut histories) = match checkpoint_source.base {
            None => (Some(project_lock.lock().await), location.histories(gateway).await?),
            Some(_) => (None, Vec::new()),
        };
        histories.retain(|history| origin.may_build_on(history));
        // The status writer shows progress to the user who is waiting. `run_tree_job` runs blocking work on a whole work tree,
        // and limits how many such jobs run at once.
        let (session_dir, status_writer) =
            (session_dir.clone(), gateway.status_writer.clone_for_file_operation());
        let (vault, new_checkpoint, cost) = self
            .run_tree_job(move || {
                let began = Instant::now();
                let (new_checkpoint, processor_time) =
                    session_dir.owner.take(checkpoint_source, histories, status_writer)?;
                // The elapsed time grows on a busy host. Without a worker, the processor time includes other sessions' work.
                let cost = match processor_time {
                    Some(time) if session_dir.owner.is_confined() => time,
                    time => time.unwrap_or(Duration::MAX).min(began.elapsed()),
                };
                let vault =
                    session_dir.export_packs(new_checkpoint.as_ref().map_or(&[], |new| &new.new_packs))?;
                Ok((vault, new_checkpoint, cost))
            })
            .await?;
        on_read(cost);
        let Some(mut new_checkpoint) = new_checkpoint else { return Ok(None) };
        for history in new_checkpoint.trunk.iter_mut().chain(&mut new_checkpoint.history) {
            history.is_fetched = origin == Origin::Repository;
        }
        // A work tree that returns to an earlier state produces a pack with the same name as before. If the earlier pack was
        // discarded, the store rejects that name. To make the name unique, set its suffix (`copy`) to the current time.
        for new_pack in new_checkpoint.new_packs.iter_mut().filter(|pack| !pack.shared) {
            let copy = now_ms();
            new_checkpoint
                .checkpoint
                .packs
                .iter_mut()
                .filter(|pack| *pack == new_pack)
                .for_each(|pack| pack.copy = copy);
            new_pack.copy = copy;
        }
        if let Err(error) = location.send(gateway, &vault, &new_checkpoint).await {
            // Some new packs might have been uploaded before the failure. Discard those that are not shared, because nothing will
            // ever refer to them. The project argument of `names::pack` is empty because only shared packs use it.
            for key in new_checkpoint
                .new_packs
                .iter()
                .filter(|pack| !pack.shared)
                .map(|pack| names::pack(location.scope, "", pack))
                .collect::<Vec<_>>()
            {
                if remote::list(gateway, &key).await.is_ok_and(|uploaded| !uploaded.is_empty()) {
                    remote::call_store(gateway, &key, 0, Verb::Discard(true)).await.ok();
                }
            }
            return Err(error);
        }
        Ok(Some(new_checkpoint.checkpoint))
    }

    /// *Lends* a project's directory: uploads a checkpoint of it for a session that runs on another host, where the directory
    /// does not exist. Returns the checkpoint as JSON.
    pub(crate) async fn store_for_other_host(&self, request: LendStream) -> Result<Vec<u8>, Error> {
        // An epoch has two parts, the cluster's incarnation and a Raft log index. `pack_epoch` (unrelated to git packs)
        // combines them into the single number that the store uses.
        let gateway = self.gateway(&request.session, names::pack_epoch(request.epoch.unwrap_or_default()));
        // The vault is in a temporary session directory named `lent`. The lock allows one request at a time to use it.
        let (owner, lock) = (
            Owner::for_account(self.unix_account_for(&request.person, request.isolated).await?.as_ref()),
            self.lock_of("lent"),
        );
        let session_dir = SessionDir {
            session: "lent".into(),
            root: self.registry.data_dir().sessions().join("lent"),
            owner,
        };
        self.check_excludes_credentials(request.directory.as_ref())?;
        let _guard = lock.lock().await;
        let checkpoint_source = CheckpointSource {
            vault: session_dir.vault_dir(),
            tree: request.directory.into(),
            ..CheckpointSource::default()
        };
        let location = Trees { scope: &request.session, project: &request.project };
        let place = (&session_dir, location);
        let stored = self.take_and_upload(&gateway, place, checkpoint_source, Origin::Directory, drop).await;
        run_blocking(move || {
            let removed = session_dir.owner.remove(session_dir.writable_dir());
            force_remove_dir(&session_dir.root)?;
            removed
        })
        .await?;
        Ok(serde_json::to_vec(&stored?)?)
    }

    /// Gives the vault what it lacks of a checkpoint, and runs `work`. If that fails on damaged history, it is tried once more.
    pub(super) async fn with_downloaded_packs(
        &self,
        progress: &Progress<'_>,
        (session_dir, plan): (&SessionDir, &RunPlan),
        checkpoint: Checkpoint,
        work: impl FnOnce(Checkpoint) -> Result<(), Error> + Clone + Send + Sync + 'static,
    ) -> Result<(), Error> {
        let attempt = || {
            Box::pin(self.download_and_run(
                progress,
                (session_dir, &plan.project),
                checkpoint.clone(),
                work.clone(),
            ))
        };
        match attempt().await {
            Err(error)
                if self.set_damage_aside(&plan.project, session_dir.shared_history().packs, &error).await =>
            {
                attempt().await
            }
            other => other,
        }
    }

    async fn download_and_run(
        &self,
        progress: &Progress<'_>,
        (session_dir, project): (&SessionDir, &str),
        checkpoint: Checkpoint,
        work: impl FnOnce(Checkpoint) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let (dir, wanted, own) =
            (session_dir.clone(), checkpoint.clone(), session_dir.shared_history().packs);
        let download = async {
            let (host_vault, missing) = run_blocking(move || {
                Ok((dir.open_host_vault()?, dir.owner.missing(dir.vault_dir(), wanted)?))
            })
            .await?;
            let (lacked, packs): (Vec<_>, Vec<_>) = missing.into_iter().partition(|pack| pack.shared);
            let shared = Vec::from_iter(checkpoint.packs.iter().filter(|pack| pack.shared).cloned());
            let history = async {
                if lacked.is_empty() {
                    Ok(false)
                } else {
                    self.provide_history(progress, project, shared, own.clone()).await.map(|()| true)
                }
            };
            let rest =
                Trees { scope: &session_dir.session, project }.fetch(progress.gateway, &host_vault, &packs);
            let (shares, ()) = tokio::try_join!(Box::pin(history), Box::pin(rest))?;
            Ok::<_, Error>((host_vault, packs, shares))
        };
        let (host_vault, packs, shares) = progress.time(Phase::History, download).await?;
        let session_dir = session_dir.clone();
        let job = self.run_tree_job(move || {
            if shares {
                session_dir.owner.share_from(session_dir.vault_dir(), own, checkpoint.clone())?;
            }
            let result = session_dir.import_packs(&host_vault, &packs).and_then(|()| work(checkpoint));
            session_dir.owner.remove_packs(session_dir.vault_dir(), packs).ok();
            result
        });
        progress.time(Phase::Files, job).await
    }
}

/// What a new checkpoint needs to know of the journal.
struct Earlier {
    turn: u32,
    steps: u64,
    has_permanent: bool,
    newest_record: Option<CheckpointRecord>,
    /// The checkpoint to build on.
    base: Option<Checkpoint>,
    /// The checkpoint that is used again if nothing differs from it.
    last: Option<Checkpoint>,
    base_rule: Option<BaseRule>,
}

impl Earlier {
    fn of(history: &History, reason: CheckpointReason) -> Self {
        let permanent = history.permanent_checkpoint.as_ref().map(|record| &record.checkpoint);
        let newest = history.newest_checkpoint.as_ref().map(|record| &record.checkpoint);
        let (base, last) = match permanent {
            Some(_) if reason == CheckpointReason::Work => (history.chain.next_base().or(permanent), newest),
            // A permanent checkpoint must not keep the packs of a whole chain.
            Some(_) if history.chain.links().len() > 1 => (permanent, permanent),
            _ => (permanent, newest),
        };
        Self {
            turn: history.turns,
            steps: history.reader.steps().count(),
            has_permanent: permanent.is_some(),
            newest_record: history.newest_checkpoint.clone(),
            base: base.cloned(),
            last: last.cloned(),
            base_rule: history.base_rule(),
        }
    }
}

impl SessionRun {
    fn store_location(&self) -> Trees<'_> {
        Trees { scope: &self.session_dir.session, project: &self.plan.project }
    }

    /// Stores the tree, and the notes that the coding agent keeps across conversations.
    pub(super) async fn store(
        self: &Arc<Self>,
        reason: Option<CheckpointReason>,
        large_files: LargeFiles,
        resends: bool,
    ) {
        let mut stored = if resends { Box::pin(self.upload_missing()).await } else { Ok(()) };
        if let Some(reason) = reason {
            stored = stored.and(match large_files {
                LargeFiles::Store => self.save_checkpoint(reason).await,
                LargeFiles::Defer => self.save_small_changes().await,
            });
            if self.plan.start.kind != Kind::Command && !self.plan.start.is_guarded {
                stored = stored.and(
                    super::memory::publish(&self.gateway, &self.session_dir, &self.plan, &self.secrets())
                        .await,
                );
            }
        }
        if reason.is_some() || stored.is_err() {
            self.observe(Event::Checkpointed(outcome_of(&stored)));
        }
    }

    /// Takes a checkpoint, and returns once a majority of the nodes have stored it.
    pub(super) async fn save_checkpoint(self: &Arc<Self>, reason: CheckpointReason) -> Result<(), Error> {
        let _own_files = Box::pin(self.exclude_base_trial(reason)).await?;
        let _guard = self.checkpoint_lock.lock().await;
        if reason == CheckpointReason::End {
            Box::pin(self.settle_files()).await?;
        }
        let checkpoint = Box::pin(self.save_checkpoint_locked(reason, LargeFiles::Store)).await?;
        if reason == CheckpointReason::End {
            Box::pin(self.record_added_preview()).await?;
        }
        if reason == CheckpointReason::End && self.plan.work.is_task {
            Box::pin(self.record_last_failure(&checkpoint)).await?;
            Box::pin(self.record_test_changes(checkpoint)).await?;
        }
        Ok(())
    }

    /// Like [`Self::save_checkpoint`] within a turn, but large changes wait for a later checkpoint.
    async fn save_small_changes(self: &Arc<Self>) -> Result<(), Error> {
        let _own_files = Box::pin(self.exclude_base_trial(CheckpointReason::Work)).await?;
        let _guard = self.checkpoint_lock.lock().await;
        Box::pin(self.save_checkpoint_locked(CheckpointReason::Work, LargeFiles::Defer)).await.map(drop)
    }

    /// Takes a checkpoint at a user's request, and tells the cluster the outcome before it returns.
    pub(crate) async fn checkpoint_now(self: &Arc<Self>) -> Result<(), Error> {
        // The end of this run is in the journal, and its transcripts might belong to a later one by now.
        if self.plan.ended_ms != 0 {
            return self.checkpoint_resting().await;
        }
        let saved = self.look().await.and(self.save_checkpoint(CheckpointReason::Asked).await);
        self.observe(Event::Checkpointed(outcome_of(&saved)));
        self.report_summary().await;
        saved
    }

    async fn checkpoint_resting(self: &Arc<Self>) -> Result<(), Error> {
        let length_before = self.journal_length();
        let saved = self.save_checkpoint(CheckpointReason::Asked).await;
        let entry = Entry::FilesStored(saved.is_ok());
        let noted = self.with_journal(|_, journal| {
            journal.queue(journal.records_for(entry));
            journal.sync()
        });
        let noted = noted.await;
        let saved = saved.and(noted).and(self.upload_journal().await);
        if saved.is_err() {
            if self.session_dir.save(&RunPlan { stored: false, ..self.plan.clone() }).await.is_err() {
                self.sessions.unmarked_runs.lock().insert(self.session_dir.session.clone(), self.plan.epoch);
            }
            self.sessions.has_new_unsaved_work.store(true, Ordering::Relaxed);
        }
        self.observe(Event::Checkpointed(outcome_of(&saved)));
        if saved.is_err() || self.journal_length() != length_before {
            self.report_summary().await;
        }
        saved
    }

    pub(super) fn base_of(&self, checkpoint: &Checkpoint) -> Option<Base> {
        let first = || self.plan.work.terms.first_commit.clone().map(Base::at_start);
        checkpoint.line.base.as_deref().cloned().or_else(first)
    }

    /// Takes a checkpoint and records it in the journal. The caller holds `checkpoint_lock`.
    ///
    /// A checkpoint with the reason `Work` is taken within a turn and is temporary: a later checkpoint replaces it. All others
    /// are permanent, and build on the permanent one before them.
    pub(super) async fn save_checkpoint_locked(
        self: &Arc<Self>,
        reason: CheckpointReason,
        large_files: LargeFiles,
    ) -> Result<Checkpoint, Error> {
        let Earlier { turn, steps, has_permanent, newest_record, base, last, base_rule } =
            self.with_journal(move |_, journal| Ok(Earlier::of(journal, reason))).await?;
        // The application's data is not kept.
        if let Some(record) = newest_record.as_ref().filter(|_| self.plan.preview.is_some()) {
            return Ok(record.checkpoint.clone());
        }
        // Nor is what checks leave behind, so the verdict and the evidence of a check run are for the files that it was given.
        if let Some(record) = newest_record.as_ref().filter(|_| self.plan.work.check_run.is_some()) {
            Box::pin(self.record_checkpoint(reason, None, steps)).await?;
            return Ok(record.checkpoint.clone());
        }
        let at_ms = now_ms();
        let keeps_last = self.may_have_planning_edits(reason).await;
        if keeps_last && base.is_none() {
            return Err(Error::Transient(
                "the files may have edits from planning, which are not stored".into(),
            ));
        }
        let checkpoint_source = CheckpointSource {
            vault: self.session_dir.vault_dir(),
            tree: self.work_tree().into(),
            is_in_place: !self.session_dir.owns_tree(self.work_tree()),
            // The kind of coding agent, and the directory with its own files.
            agent: Some((self.plan.start.kind, self.session_dir.coding_agent_home())),
            base,
            last: last.clone(),
            baseline: self.plan.work.terms.baseline.clone(),
            base_rule,
            large_files,
            secrets: self.secrets(),
        };
        let on_read = |duration: Duration| {
            self.observe(Event::FilesRead(duration.as_millis().try_into().unwrap_or(u64::MAX)))
        };
        let place = (&self.session_dir, self.store_location());
        let origin = Origin::of(&self.plan, reason, newest_record.as_ref());
        let new_checkpoint = if keeps_last {
            None
        } else {
            self.sessions.take_and_upload(&self.gateway, place, checkpoint_source, origin, on_read).await?
        };
        // A changed work tree always needs a new journal record. An unchanged work tree needs one only to make the checkpoint
        // permanent for this turn, or to mark a rewind.
        let is_already_recorded = |record: &CheckpointRecord| {
            reason == CheckpointReason::Work
                || (record.why != CheckpointReason::Work
                    && record.turn == turn
                    && reason != CheckpointReason::BeforeRewind)
        };
        // A new tree can come to withhold the same paths as the one that it was restored from.
        let withholds_again = newest_record.as_ref().is_some_and(|record| {
            record.checkpoint.unsaved > 0 && Some(record.at_ms) == self.plan.restored_checkpoint_ms
        });
        let needs_record = new_checkpoint.is_some()
            || (reason == CheckpointReason::End && last.as_ref().is_some_and(|last| last.outdated > 0))
            || withholds_again
            || !newest_record.as_ref().is_some_and(is_already_recorded);
        let mut checkpoint =
            new_checkpoint.or(last).ok_or_else(|| Error::Failed("no checkpoint was made".into()))?;
        // No later checkpoint will have what the last one lacks.
        if reason == CheckpointReason::End && !keeps_last {
            checkpoint.unsaved += std::mem::take(&mut checkpoint.outdated);
        }
        // A checkpoint without a base would forget it.
        checkpoint.line.start_in.clone_from(&self.plan.start.subdirectory);
        // The first checkpoint must be permanent, because later ones build on it. It therefore gets the reason `Asked`, although no
        // user asked for it.
        let why =
            if !has_permanent && reason == CheckpointReason::Work { CheckpointReason::Asked } else { reason };
        let record =
            needs_record.then(|| CheckpointRecord { turn, why, at_ms, checkpoint: checkpoint.clone() });
        Box::pin(self.record_checkpoint(reason, record, steps)).await?;
        Ok(checkpoint)
    }

    /// Stores the record of a checkpoint that began after `steps`. Without a record, the newest checkpoint has those steps' files.
    async fn record_checkpoint(
        self: &Arc<Self>,
        reason: CheckpointReason,
        record: Option<CheckpointRecord>,
        steps: u64,
    ) -> Result<(), Error> {
        if reason == CheckpointReason::Work && record.is_some() && self.plan.ended_ms == 0 {
            // The files can have the changes of a call that began meanwhile. A model whose conversation lacks that call would repeat it.
            self.look().await.ok();
        }
        self.with_journal(move |_, journal| {
            let is_new = record.is_some();
            journal.queue(record.map(|record| Record::Checkpoint(record.into())));
            journal.queue((journal.saved_steps != Some(steps)).then_some(Record::SavedSteps(steps)));
            if is_new {
                journal.append([])?;
            }
            if reason == CheckpointReason::End {
                journal.queue(journal.conclusions());
            }
            journal.queue(journal.due_summary());
            journal.sync()
        })
        .await?;
        self.upload_journal().await?;
        self.discard_obsolete().await
    }

    /// Deletes the packs of temporary checkpoints that later ones have replaced. Otherwise a file that changes throughout a long turn
    /// would fill the store. Errors of the store are ignored, because a leftover pack only takes space.
    async fn discard_obsolete(self: &Arc<Self>) -> Result<(), Error> {
        let (packs, keep) = self
            .with_journal(|_, journal| {
                let packs = journal.chain.take_obsolete();
                let permanent = journal.permanent_checkpoint.iter().map(|record| &record.checkpoint);
                let keep =
                    permanent.chain(journal.chain.links()).filter(|_| !packs.is_empty()).cloned().collect();
                Ok((packs, keep))
            })
            .await?;
        if packs.is_empty() {
            return Ok(());
        }
        let discard = |pack: Pack| async move {
            let key = names::pack(&self.session_dir.session, "", &pack);
            remote::call_store(&self.gateway, &key, 0, Verb::Discard(true)).await.ok();
        };
        futures::stream::iter(packs).for_each_concurrent(DISCARDS_AT_ONCE, discard).await;
        let session_dir = self.session_dir.clone();
        self.sessions.run_tree_job(move || session_dir.owner.prune(session_dir.vault_dir(), keep)).await.ok();
        Ok(())
    }

    /// The store can lack data, for example after the cluster was restored from a backup (rule S6). This method uploads the
    /// missing parts of the journals. If packs of the newest checkpoint are missing, it takes a new checkpoint.
    pub(super) async fn upload_missing(self: &Arc<Self>) -> Result<(), Error> {
        let (session, current_journal_end) =
            (&self.session_dir.session, Point { epoch: self.plan.epoch, offset: self.journal_length() });
        // How much of each journal the store has.
        let stored_ends = conversation::journal_ends(&self.gateway, session).await?;
        // `parts` lists the journals of earlier runs, each with the offset up to which it belongs to the conversation.
        for part in self.plan.parts.iter().chain([&current_journal_end]) {
            let stored_length =
                stored_ends.iter().find(|end| end.epoch == part.epoch).map_or(0, |end| end.offset);
            remote::upload(
                &self.gateway,
                &names::journal(session, part.epoch),
                &self.session_dir.journal_path(part.epoch),
                stored_length,
                part.offset,
            )
            .await?;
        }
        let _own_files = Box::pin(self.exclude_base_trial(CheckpointReason::Work)).await?;
        let _guard = self.checkpoint_lock.lock().await;
        let last = self.with_journal(|_, journal| Ok(journal.newest_checkpoint.clone())).await?;
        let store_has_all_packs = match last {
            Some(last) => self.store_location().has(&self.gateway, &last.checkpoint.packs).await?,
            None => false,
        };
        if !store_has_all_packs && self.plan.has_tree() {
            // Forget the base, so that the new checkpoint builds on no missing pack. The newest one still passes on its lineage.
            self.with_journal(|_, journal| {
                journal.permanent_checkpoint = None;
                Ok(())
            })
            .await?;
            Box::pin(self.save_checkpoint_locked(CheckpointReason::Asked, LargeFiles::Store)).await?;
        }
        Ok(())
    }
}

//! Prepares one run of a session, by bringing the conversation, the user's settings and the work tree to this host.
//!
//! Each start of a session's runner is a *run* of the session, and is identified by its epoch. A session outlives its runners: if
//! its runner has ended, resuming the session creates a new one.
//!
//! The conversation comes from the journals of earlier runs, and the tree from a checkpoint. The cluster's nodes keep both in
//! their store. The preparation fills in the run's *plan*, a file that says how to start the coding agent.
//!
//! The host agent can be killed in the middle of a preparation. It then repeats the whole preparation when it restarts, so each
//! step must be safe to repeat.

mod contents;
pub(super) mod first_files;
mod opening;
mod pinning;
mod predecessors;
mod project_dir;
mod pushes;
mod sandbox_files;
mod setup;
mod user_files;

use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_adapter::Mode;
use stratavore_checkpoint::{Checkpoint, Destination, Remote, STAND_IN_FOLDER};
use stratavore_journal::change::Target;
use stratavore_journal::{CheckpointReason, CheckpointRecord, Point, Record, names, remote};
use stratavore_proto::SessionState;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{EgressRules, OpenStay, SessionSummary, Workspace};

use super::journal::{self, Journal};
use super::owner::{Access, RestoreTarget, RestoredFiles};
use super::repository::{Fetch, Repository};
use super::spare_trees::{FileTime, TreeMaker};
use super::start_log::{Phase, Progress};
use super::{Error, GatewayClient, RunPlan, SessionDir, SessionRun, Sessions, now_ms, run_blocking, terms};

/// The longest wait for the previous run's host to upload its remaining data. There is no wait if that host is unreachable.
const PREVIOUS_HOST_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(100);

struct Preparation<'a> {
    sessions: &'a Arc<Sessions>,
    session_dir: &'a SessionDir,
    /// Makes this run's calls to the gateway. `gateway.status_writer` writes to the runner's terminal.
    gateway: &'a GatewayClient,
    progress: &'a Progress<'a>,
    plan: RunPlan,
    /// The records to append to the new journal.
    records: Vec<Record>,
    /// The transcript lines that follow a gap.
    gaps: Vec<String>,
    unconfirmed_hosts: Vec<String>,
    /// Set if this preparation has merged the work of predecessors.
    merge: Option<predecessors::MergeReport>,
    /// Set if it has made the tree of a merge check.
    merged_commit: Option<String>,
}

const AFTER_LACK_OF_MEMORY: &str =
    "the session was stopped because its host ran short of memory, and is now resuming";

/// Prepares the run, and returns its plan marked as ready.
pub(super) async fn prepare(
    sessions: &Arc<Sessions>,
    session_dir: &SessionDir,
    plan: RunPlan,
    gateway: &GatewayClient,
) -> Result<RunPlan, Error> {
    // A node will decide from the store's contents where the conversation continues, so first upload what earlier runs have left
    // on this host.
    if let Err(error) = Box::pin(sessions.upload_missing_runs(session_dir)).await {
        gateway
            .status_writer
            .write_line(&format!("the session's last run on this host is not completely stored: {error}"));
    }
    let mut rules = EgressRules::default();
    if let Some((sandbox, run_dir)) = plan.sandbox.as_ref().zip(session_dir.run_dir(&plan)) {
        create_sandbox_dirs(session_dir, &plan).await?;
        rules = super::egress::fetch_rules(gateway).await?;
        super::egress::save_rules(&run_dir, &rules, sandbox, Default::default()).await?;
    }
    let progress = &Progress { sessions, gateway, log: plan.start_log.clone().into() };
    let mut preparation = Preparation {
        progress,
        sessions,
        session_dir,
        gateway,
        plan,
        records: Vec::new(),
        gaps: Vec::new(),
        unconfirmed_hosts: Vec::new(),
        merge: None,
        merged_commit: None,
    };
    let mut journal = progress.time(Phase::Conversation, preparation.fetch_conversation()).await?;
    // The cluster shows the reason only for a run that has joined its session, as this one now has.
    if let Some(refusal) = preparation.plan.refusal.take() {
        return Err(Error::Failed(refusal));
    }
    // This can give the session's files another place and another owner.
    Box::pin(preparation.enter_project_dir(&journal)).await?;
    let session_dir = &session_dir.for_plan(&preparation.plan);
    let mut preparation = Preparation { session_dir, ..preparation };
    create_sandbox_dirs(session_dir, &preparation.plan).await?;
    progress.time(Phase::Conversation, preparation.restore_transcripts()).await?;
    if preparation.plan.after_lack_of_memory {
        preparation.show_and_record_note(AFTER_LACK_OF_MEMORY.into());
    }
    Box::pin(preparation.announce_push(&mut journal)).await?;
    let is_same_tree = Box::pin(preparation.prepare_tree(&journal)).await?;
    let is_fork = journal.pinned.as_ref().is_some_and(|pinned| pinned.session != session_dir.session);
    let is_helper = preparation.plan.helped_session().is_some();
    if !is_same_tree && (journal.previous_run.is_some() || is_fork) && !is_helper {
        preparation.name_what_has_stayed();
    }
    Box::pin(preparation.pin(&journal, &rules)).await?;
    let open = async {
        preparation.install_user_files().await?;
        Box::pin(preparation.open(&mut journal, is_same_tree)).await
    };
    progress.time(Phase::Conversation, open).await?;
    let Preparation { mut plan, records, .. } = preparation;
    let session_run =
        Box::pin(SessionRun::load_with(sessions, session_dir, gateway.clone(), plan.clone())).await?;
    let has_checkpoint = session_run
        .with_journal(|run, journal| {
            let records = records.into_iter().map(|record| journal::redact_record(&run.secrets(), record));
            journal.append(records).map(|()| journal.newest_checkpoint.is_some() && !journal.is_merge_due)
        })
        .await?;
    if !has_checkpoint
        && let Err(error) =
            progress.time(Phase::Checkpoint, session_run.save_checkpoint(CheckpointReason::Start)).await
    {
        gateway
            .status_writer
            .write_line(&format!("the files are not stored, so they exist on this host only: {error}"));
    }
    plan.work.first_files = Box::pin(session_run.provide_first_files()).await?;
    if let Some(setup) = &mut plan.work.setup {
        setup.first = Some(Box::pin(session_run.provide_first_checkpoint()).await?);
    }
    // For budgets, record how many model tokens the conversation has used so far. Then wait until the proxy, which forwards the
    // coding agent's requests to the model, knows how much the session is allowed to spend.
    session_run.record_token_counts().await?;
    gateway
        .cancellation
        .run_until_cancelled(sessions.meter.flush(&plan.runner))
        .await
        .ok_or(Error::RunnerEnded)?;
    let public_values = session_run.secrets.public.clone();
    Ok(RunPlan { ready: true, public_values, start_log: progress.log.lock().clone(), ..plan })
}

async fn create_sandbox_dirs(session_dir: &SessionDir, plan: &RunPlan) -> Result<(), Error> {
    let (dir, Some(sandbox)) = (session_dir.clone(), plan.sandbox.clone()) else { return Ok(()) };
    run_blocking(move || dir.create_sandbox_dirs(&sandbox)).await
}

impl Preparation<'_> {
    /// Shows a message on the runner's terminal, and adds it to the conversation.
    fn show_and_record_note(&mut self, text: String) {
        self.gateway.status_writer.write_line(&text);
        self.records.push(Record::Said { role: "note".into(), text });
    }

    /// Asks a node where the conversation continues, and downloads the earlier journals. Returns this run's journal.
    async fn fetch_conversation(&mut self) -> Result<Journal, Error> {
        let started_at = Instant::now();
        let (first_record, definition) = loop {
            // `OpenStay` asks for the first record of this run's journal. The call fails with `Transient` while the previous host
            // is still uploading, unless `impatient` is set.
            match self
                .gateway
                .call_once(Call::Open(OpenStay { impatient: started_at.elapsed() > PREVIOUS_HOST_TIMEOUT }))
                .await
            {
                Err(Error::Transient(reason)) => self.gateway.status_writer.report_wait(&reason),
                answer => {
                    let mut answer = answer?;
                    self.unconfirmed_hosts = std::mem::take(&mut answer.unconfirmed_hosts);
                    let definition = std::mem::take(&mut answer.definition);
                    break (answer.into_first_record(), definition);
                }
            }
            // The delay grows with the time already spent waiting.
            tokio::time::sleep(RETRY_DELAY + started_at.elapsed().min(PREVIOUS_HOST_TIMEOUT) / 32).await;
        };
        let Some(Record::Begin(begin)) = Record::read(&first_record) else {
            return Err(Error::Failed(
                "the node's answer cannot be read; is this host agent older than the nodes?".into(),
            ));
        };
        // The cluster cannot tell that a task takes messages, and the rest of the preparation can be long.
        let start = &self.plan.start;
        if start.mode == Mode::Task && start.kind.has_driver(&start.command, start.mode) {
            let activity = SessionState::Starting.as_str().into();
            let summary = SessionSummary { activity, takes_messages: true, ..SessionSummary::default() };
            let report =
                self.sessions.pending_summaries.submit(&self.session_dir.session, self.plan.epoch, summary);
            self.gateway.cancellation.run_until_cancelled(report).await.ok_or(Error::RunnerEnded)?;
        }
        let journal_path = self.session_dir.journal_path(self.plan.epoch);
        if !journal_path.metadata().is_ok_and(|meta| meta.len() >= first_record.len() as u64) {
            tokio::fs::write(journal_path, [&first_record[..], &definition[..]].concat()).await?;
        }
        // `person` is the user whose session this is.
        self.plan.recipe.person.clone_from(&begin.person);
        self.plan.person = begin.person;
        // Each journal names its predecessor, and the offset up to which the predecessor belongs to the conversation. Follow that
        // chain back to the first journal, and list the predecessors in `plan.parts`.
        let mut predecessor = begin.after;
        while let Some(part) = predecessor {
            let path = self.session_dir.journal_path(part.epoch);
            remote::download(
                self.gateway,
                &names::journal(&self.session_dir.session, part.epoch),
                &path,
                part.offset,
            )
            .await?;
            self.plan.parts.insert(0, part);
            predecessor = run_blocking(move || read_predecessor(&path))
                .await?
                .filter(|earlier| earlier.epoch < part.epoch);
        }
        let (session_dir, plan) = (self.session_dir.clone(), self.plan.clone());
        self.sessions.run_tree_job(move || Ok(Journal::open(&session_dir, &plan)?)).await
    }

    /// Rebuilds the coding agent's own transcript files from the journals.
    async fn restore_transcripts(&mut self) -> Result<(), Error> {
        let (session_dir, plan) = (self.session_dir.clone(), self.plan.clone());
        self.gaps = self
            .sessions
            .run_tree_job(move || Ok(journal::restore_transcripts(&session_dir, &plan)?))
            .await?;
        Ok(())
    }

    /// Finds or creates the work tree. Returns whether it is the tree that the previous run left on this host.
    async fn prepare_tree(&mut self, journal: &Journal) -> Result<bool, Error> {
        let workspace = Workspace::try_from(self.plan.workspace).unwrap_or_default();
        // `workspace` says where the tree comes from. `Path` means that the session works directly in the project's directory.
        // `Unspecified` counts as `Path`, unless the session runs under a separate Unix account (`plan.account`).
        let uses_project_dir = match &self.plan.sandbox {
            Some(sandbox) => sandbox.bubblewrap.project_dir.is_some(),
            None => {
                self.plan.repository.is_none()
                    && (workspace == Workspace::Path
                        || (workspace == Workspace::Unspecified && self.plan.account.is_none()))
            }
        };
        self.gather_workspace().await?;
        let previous_epoch = journal.previous_run.as_ref().map(|run| run.epoch);
        let plans = self.session_dir.read_plans().into_iter();
        let previous_plan = plans
            // An interrupted check run may have changed its files.
            .filter(|plan| plan.shares_files_with(&self.plan) && plan.work.check_run.is_none())
            .find(|plan| Some(plan.epoch) == previous_epoch && plan.has_tree());
        if let Some(previous_plan) = previous_plan
            .filter(|previous_plan| uses_project_dir || self.session_dir.owns_tree(&previous_plan.start.tree))
        {
            self.plan.start.tree = previous_plan.start.tree;
            if previous_plan.work.is_planning {
                self.discard_planning_edits().await?;
            }
            let (owner, marker) = (
                self.session_dir.owner.clone(),
                SessionDir::setup_marker(&self.session_dir.coding_agent_home()),
            );
            let is_due = run_blocking(move || Ok(owner.open(&marker, Access::Read).is_ok())).await?;
            if is_due {
                self.show_and_record_note("the setup of this tree was interrupted, so it runs again".into());
            }
            return self.plan_setup(journal, is_due).await.map(|()| true);
        }
        if uses_project_dir
            && !self.session_dir.owner.is_confined()
            && self.previous_run_in_project_dir(journal).is_some_and(|plan| plan.sandbox.is_some())
        {
            Box::pin(self.take_over_project_dir(journal)).await?;
            return self.plan_setup(journal, false).await.map(|()| true);
        }
        Box::pin(self.clear_old_tree()).await?;
        Box::pin(self.create_tree(journal, workspace, uses_project_dir)).await?;
        self.gather_workspace().await?;
        self.plan_setup(journal, true).await.map(|()| false)
    }

    /// The end of the run that planned does this too, unless the host was down and could not store that run since.
    async fn discard_planning_edits(&self) -> Result<(), Error> {
        let (dir, tree) = (self.session_dir.clone(), self.plan.start.tree.clone());
        run_blocking(move || dir.owner.end_planning(tree, dir.coding_agent_home())).await.map(drop)
    }

    async fn create_tree(
        &mut self,
        journal: &Journal,
        workspace: Workspace,
        uses_project_dir: bool,
    ) -> Result<(), Error> {
        // `owner` performs file operations as the Unix user that owns the session's files.
        let (project_dir, session_tree, owner) =
            (self.plan.workdir.clone(), self.session_dir.tree_dir(), self.session_dir.owner.clone());
        let maker = self.tree_maker();
        let branch = format!("stratavore/{}", self.plan.start.name);
        self.plan.start.tree.clone_from(&session_tree);
        // Use the newest checkpoint if there is one. Otherwise the tree comes from the project's directory, or starts empty.
        match journal.newest_checkpoint.clone() {
            Some(newest) if let Some(handover) = predecessors::due_handover(journal) => {
                Box::pin(self.restore_predecessors(handover, newest.checkpoint, branch)).await?
            }
            // Even a session's first run can have a checkpoint, for example if the session is a fork of another, or if
            // `launch --from` uploaded its files. Only the first run creates the session's git branch.
            Some(newest) => {
                self.plan.restored_checkpoint_ms = Some(newest.at_ms);
                self.restore(newest.checkpoint, journal.previous_run.is_none().then_some(branch)).await?
            }
            None if workspace == Workspace::Scratch => {
                run_blocking(move || owner.create_dir(session_tree)).await?
            }
            None if let Some(repository) = &self.plan.repository => {
                let Self { progress, session_dir, .. } = *self;
                let remote = &self.remote(repository).await?;
                let fetch = Fetch { progress, session_dir, project: &self.plan.project, repository, remote };
                let found = Box::pin(fetch.make_tree(&branch, self.plan.work.merge_order(), maker)).await?;
                self.plan.work.target = found.commit().map(|tip| Target::fetched(&found.name, tip));
                if repository.is_base(&found) && found.merged.is_none() {
                    self.plan.recipe.person.clear();
                }
                self.merged_commit = found.merged;
            }
            None if !project_dir.is_dir() => {
                self.gateway
                    .status_writer
                    .write_line(&format!("this host has no {}: fetching it", project_dir.display()));
                // `Borrow` asks the cluster for a checkpoint of the project's directory from another host.
                let checkpoint: Checkpoint = serde_json::from_slice(
                    &self.gateway.call_with_retry(Call::Borrow(true)).await?.into_borrowed(),
                )?;
                self.restore(checkpoint.clone(), Some(branch)).await?;
                let at_ms = *self.plan.restored_checkpoint_ms.insert(now_ms());
                self.records.push(Record::Checkpoint(Box::new(CheckpointRecord {
                    turn: journal.turns,
                    why: CheckpointReason::Start,
                    at_ms,
                    checkpoint,
                })));
            }
            None if let Some(sandbox) = self.plan.sandbox.clone().filter(|_| !uses_project_dir) => {
                self.sessions.check_may_show_to_sandbox(&project_dir)?;
                let shared = self.session_dir.shared_history();
                let clone = move || {
                    maker.write(|destination| {
                        let destination = Destination { owner: owner.uid(), ..destination };
                        let notice = stratavore_checkpoint::clone_for_sandbox(
                            &project_dir,
                            &destination,
                            &branch,
                            &shared,
                        )?;
                        sandbox.hand_over(&session_tree)?;
                        Ok(notice)
                    })
                };
                self.clone_project_dir(clone).await?;
            }
            // Work directly in the project's directory if `workspace` says so, or if a copy of the directory would contain credentials.
            None if uses_project_dir || self.sessions.check_excludes_credentials(&project_dir).is_err() => {
                self.plan.start.tree = project_dir;
            }
            None => {
                let clone = move || maker.write(|tree| owner.worktree(project_dir, tree, branch));
                let clone_result = self.clone_project_dir(clone).await;
                clone_result.map_err(|error| match &self.plan.account {
                    Some(account) => Error::Failed(format!(
                        "{error}; next: let uid {} read the project's directory, or launch with --from to upload the files",
                        account.uid
                    )),
                    None => error,
                })?;
            }
        }
        Ok(())
    }

    /// `clone` can return a note for the person.
    async fn clone_project_dir(
        &mut self,
        clone: impl FnOnce() -> Result<Option<String>, Error> + Send + 'static,
    ) -> Result<(), Error> {
        if let Some(note) = self.progress.time(Phase::Files, self.sessions.run_tree_job(clone)).await? {
            self.show_and_record_note(note);
        }
        Ok(())
    }

    fn tree_maker(&self) -> TreeMaker {
        // An image can have a cache, and so can the home that an earlier run has left.
        let is_new_sandbox = self.plan.sandbox.as_ref().is_some_and(|sandbox| sandbox.runtime.is_none())
            && self.session_dir.read_plans().iter().all(|plan| !plan.ready);
        let time = if is_new_sandbox { FileTime::OfSpares } else { FileTime::Now };
        self.sessions.tree_maker(self.session_dir, &self.plan.project, time)
    }

    async fn remote(&self, repository: &Repository) -> Result<Remote, Error> {
        let login = terms::login(self.gateway, self.plan.work.publishing.is_some()).await?;
        let listed = self.plan.sandbox.as_ref().map_or(&[][..], |sandbox| &sandbox.listed_remotes);
        self.sessions.remote(repository, login, listed, self.plan.account.is_some())
    }

    /// Notes how the tree is before the session's first program runs, which later tells where it has worked.
    async fn record_baseline(&mut self, journal: &Journal) {
        let owner = self.session_dir.owner.clone();
        let tree = self.plan.start.tree.clone();
        let newest = journal.newest_checkpoint.as_ref().filter(|_| self.merge.is_none());
        let inherited = newest.and_then(|record| record.checkpoint.worktree()).map(String::from);
        match run_blocking(move || owner.baseline(tree, inherited)).await {
            Ok(baseline) => self.plan.work.terms.baseline = Some(baseline),
            Err(error) => self.show_and_record_note(format!(
                "work in linked worktrees will be neither checked nor handed on: {error}"
            )),
        }
    }

    /// Moves the tree of an earlier run out of the way. That tree is deleted only if the store has all its files; otherwise it is
    /// renamed.
    async fn clear_old_tree(&self) -> Result<(), Error> {
        let session_tree = self.session_dir.tree_dir();
        let earlier_plans: Vec<_> = self
            .session_dir
            .read_plans()
            .into_iter()
            .filter(|plan| plan.ready && plan.start.tree == session_tree)
            .collect();
        // The tree might have been renamed already, if the host agent was killed during an earlier call of this function.
        let rename_target =
            earlier_plans.last().map(|last| session_tree.with_extension(last.epoch.to_string()));
        let mut renamed_tree = rename_target.filter(|path| path.exists()).unwrap_or_default();
        if let Some(last) = earlier_plans.last().filter(|last| last.has_tree()) {
            let stored =
                Box::pin(self.sessions.ensure_stored_checkpoint(self.session_dir, last.clone())).await;
            if !stored.is_ok_and(|checkpoint| checkpoint.left_out.is_empty()) {
                self.take_out_tree().await?;
                renamed_tree = session_tree.with_extension(last.epoch.to_string());
                let (owner, from, to) =
                    (self.session_dir.owner.clone(), session_tree.clone(), renamed_tree.clone());
                run_blocking(move || owner.rename(from, to)).await?;
            }
        }
        self.take_out_tree().await?;
        // Write the old tree's new path into the earlier plans. The path is empty if the tree is deleted instead of renamed.
        for mut plan in earlier_plans {
            plan.start.tree.clone_from(&renamed_tree);
            self.session_dir.save(&plan).await?;
        }
        // A container can leave files that only the host agent can remove. Removing follows no link.
        let owner = if self.plan.sandbox.is_some() {
            crate::isolation::setup::forget_environment(&self.session_dir.writable_dir());
            super::Owner::default()
        } else {
            self.session_dir.owner.clone()
        };
        let docker_store =
            self.session_dir.owner.sandbox_dir().map(|files| crate::isolation::docker::store_dir(files));
        let maker = self.tree_maker();
        let stand_in = self.session_dir.coding_agent_home().join(STAND_IN_FOLDER);
        let home_owner = self.session_dir.owner.clone();
        let remove = move || {
            home_owner.remove(stand_in)?;
            docker_store.map_or(Ok(()), |store| owner.remove(store))?;
            maker.remove_old(owner)
        };
        self.sessions.run_tree_job(remove).await
    }

    /// Fetches a checkpoint and writes it into the session's tree. `branch` names a git branch to create there.
    async fn restore(&mut self, checkpoint: Checkpoint, branch: Option<String>) -> Result<(), Error> {
        // In a preview's log, ignored files that the setup recreates would look like the cause of a failure.
        if !checkpoint.left_out.is_empty() && (self.plan.preview.is_none() || checkpoint.unsaved > 0) {
            self.show_and_record_note(format!(
                "left out of the checkpoint, and therefore missing here: {}",
                checkpoint.left_out.join(", ")
            ));
        }
        let (session_dir, status_writer) =
            (self.session_dir.clone(), Arc::clone(&self.gateway.status_writer));
        // The vault is the local repository that holds the checkpoints' git objects. They are downloaded as git packs.
        let maker = self.tree_maker();
        let files =
            if self.plan.preview.is_some() { RestoredFiles::Delivered } else { RestoredFiles::AsSaved };
        let restore = move |checkpoint| {
            maker.write(|destination| {
                let target = RestoreTarget {
                    vault: session_dir.vault_dir(),
                    destination,
                    agent: session_dir.coding_agent_home(),
                    branch,
                    shared: session_dir.shared_history(),
                    files,
                };
                session_dir.owner.restore(target, checkpoint, status_writer.clone_for_file_operation())
            })
        };
        self.sessions
            .with_downloaded_packs(self.progress, (self.session_dir, &self.plan), checkpoint, restore)
            .await
    }
}

/// Reads the first record of the journal at `path`, and returns the epoch and offset of the journal's predecessor.
fn read_predecessor(path: &std::path::Path) -> Result<Option<Point>, Error> {
    let mut line = Vec::new();
    std::io::BufRead::read_until(&mut std::io::BufReader::new(std::fs::File::open(path)?), b'\n', &mut line)?;
    match Record::read(&line) {
        Some(Record::Begin(begin)) => Ok(begin.after),
        _ => Err(Error::Failed(format!("{} does not begin like a journal", path.display()))),
    }
}

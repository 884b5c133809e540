//! The life cycle of a session run, which is one start of a coding agent's session on this host. The run is prepared, then four
//! loops run beside the coding agent, and finally its last transcript lines and files are stored.
//!
//! The first loop copies the coding agent's transcripts into the journal (the run's append-only log). The second uploads the
//! journal to the store, where the cluster's nodes keep sessions, and reports the session's summary. The third takes checkpoints
//! (snapshots of the work tree). The fourth forwards the coding agent's questions to the people who answer them.
//!
//! A turn is one message from the user and all the work that follows from it. The runner is a supervised process that waits
//! until the run is prepared, and then starts the coding agent. A run's *epoch* is the number that identifies the run. A *plan*
//! ([`RunPlan`]) records the run's settings and progress. A run is reported as *closed* when this host has nothing more to store for it.

use std::cmp::Reverse;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use stratavore_adapter::{Activity, Kind, Mode};
use stratavore_journal::{CheckpointReason, Record, names, remote};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{self, RunnerState, SessionSummary};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::entrypoint::{NOT_STARTED, StatusWriter};
use super::journal::{Journal, SECRET_BYTES_MIN, redact};
use super::pressure::ParkingRank;
use super::{
    Error, GatewayClient, RunPlan, SessionDir, Sessions, lock_ignoring_poison, memory, now_ms, prepare,
    run_blocking,
};
use crate::epoch::RunnerKey;
use crate::ledger::read_unstarted_exit;
use crate::shim::exit;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Each report of the summary costs an entry in the Raft log. So while the coding agent works, the summary is reported at most this
/// often if nothing has changed except the token counts and the coding agent's last sentence.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// While the coding agent is idle, only its background processes can change the work tree, so the interval between checkpoints is
/// multiplied by this factor.
const IDLE_FACTOR: u32 = 20;

/// A session run whose files are in place.
#[derive(Debug)]
pub(crate) struct SessionRun {
    pub(super) sessions: Arc<Sessions>,
    pub(super) session_dir: SessionDir,
    pub(super) plan: RunPlan,
    /// Makes calls to the nodes on behalf of this run.
    pub(super) gateway: GatewayClient,
    /// The values to redact from everything that is stored.
    pub(super) secrets: Vec<String>,
    /// Locked on blocking threads only.
    journal: Mutex<Journal>,
    /// The latest state, which can be read without waiting for the journal's lock.
    pub(super) view: Mutex<JournalView>,
    /// How many bytes of the journal the store has acknowledged.
    pub(super) uploaded: tokio::sync::Mutex<u64>,
    /// Allows one checkpoint at a time.
    pub(super) checkpoint_lock: tokio::sync::Mutex<()>,
    /// Notified when `view` may have changed.
    pub(super) changed: Notify,
}

/// The state of a session run when its journal had `length` bytes.
#[derive(Debug, Clone, Default)]
pub(super) struct JournalView {
    pub(super) length: u64,
    pub(super) summary: SessionSummary,
    /// Whether the coding agent is within a turn, or `None` if that is not known yet. The value is no longer updated once the
    /// coding agent is being stopped or has ended.
    pub(super) busy: Option<bool>,
    /// The turn of the newest permanent checkpoint. A checkpoint within a turn is not permanent: the next checkpoint replaces it.
    checkpointed_turn: u32,
    /// The turn up to which the transcripts' token counts have been recorded for budgets.
    metered_turn: u32,
}

/// Manages a session run from its start request until its final state is stored, and retries after errors.
pub(super) async fn manage(sessions: Arc<Sessions>, session_dir: SessionDir, plan: RunPlan) {
    let lock = sessions.lock_of(&session_dir.session);
    let runner = plan.runner.clone();
    if plan.start.kind != Kind::Command {
        // If memory runs short, the run with the lowest rank is *parked* first: it is stopped, and the cluster resumes the session
        // later. Plain commands get no rank.
        let rank = ParkingRank { priority: plan.priority, created_ms: Reverse(plan.created_ms) };
        lock_ignoring_poison(&sessions.parking_ranks).insert(runner.clone(), rank);
    }
    let _guard = loop {
        let guard = lock.lock().await;
        // Wait for any earlier run of the session to end, since it still has to read its last lines from the transcripts.
        if !session_dir.read_plans().iter().any(|other| other.epoch < plan.epoch && other.ended_ms == 0) {
            break guard;
        }
        drop(guard);
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    while let Some(plan) = super::session_dir::read_plan(&session_dir.plan_path(plan.epoch))
        && let Err(error) = Box::pin(prepare_and_run(&sessions, &session_dir, plan)).await
    {
        warn!(session = session_dir.session, %error, "managing the session run failed; retrying");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    lock_ignoring_poison(&sessions.parking_ranks).remove(&runner);
    lock_ignoring_poison(&sessions.ports).remove(&runner); // Frees the run's reserved network ports.
}

async fn prepare_and_run(
    sessions: &Arc<Sessions>,
    session_dir: &SessionDir,
    mut plan: RunPlan,
) -> Result<(), Error> {
    let session_dir = &session_dir.for_account(plan.account.as_ref()); // The runner can have its own Unix account.
    if !plan.ready && plan.failed.is_none() {
        let mut gateway = sessions.gateway(&session_dir.session, plan.epoch);
        // While the runner waits for the preparation, it prints the progress messages from this writer.
        gateway.status_writer = Arc::new(StatusWriter::for_epoch(session_dir, plan.epoch));
        let cancel_at_runner_end = async {
            while runner_state(sessions, &plan).is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            gateway.cancellation.cancel();
            std::future::pending().await
        };
        let prepared = tokio::select! {
            prepared = Box::pin(prepare::prepare(sessions, session_dir, plan.clone(), &gateway)) => prepared,
            never = cancel_at_runner_end => never,
        };
        match prepared {
            Ok(ready) => plan = ready,
            Err(Error::RunnerEnded) => {}
            Err(error) => plan.failed = Some(error.to_string()),
        }
        session_dir.save(&plan).await?;
    }
    if plan.ready {
        let run = SessionRun::load(sessions, session_dir, plan.clone()).await?;
        lock_ignoring_poison(&sessions.active_runs).insert(session_dir.session.clone(), Arc::clone(&run));
        let ended = CancellationToken::new();
        tokio::join!(
            run.poll_loop(&ended),
            ended.run_until_cancelled(run.report_loop()),
            Box::pin(run.checkpoint_loop(&ended)),
            Box::pin(super::questions::forward(&run, &ended))
        );
        lock_ignoring_poison(&sessions.active_runs).remove(&session_dir.session);
        plan.stored = Box::pin(run.store_final_state()).await?;
    } else {
        let activity = if plan.failed.is_some() { "failed" } else { "starting" }.into();
        let summary = SessionSummary {
            activity,
            detail: plan.failed.clone().unwrap_or_default(),
            closed: true,
            ..Default::default()
        };
        sessions.pending_summaries.submit(&session_dir.session, plan.epoch, summary).await;
        plan.stored = true;
    }
    session_dir.save(&RunPlan { ended_ms: now_ms(), ..plan }).await
}

/// The state of the plan's runner, or `None` if the runner has ended.
fn runner_state(sessions: &Sessions, plan: &RunPlan) -> Option<RunnerState> {
    let (key, data_dir): (RunnerKey, _) = (plan.runner.parse().ok()?, sessions.registry.data_dir());
    if let Some(client) = sessions.registry.client(&key) {
        return Some(client.observation().state())
            .filter(|state| !matches!(state, RunnerState::Terminated | RunnerState::Failed));
    }
    // There is no connection to the runner, so look on disk. An *unstarted exit* records that it ended without ever starting.
    let dir = data_dir.epoch_dir(&key);
    let has_ended = !dir.exists()
        || matches!(exit::read(&dir), Ok(Some(_)))
        || read_unstarted_exit(data_dir, &key).is_some();
    (!has_ended).then_some(RunnerState::Starting)
}

/// Describes how the process failed. Returns `None` if it succeeded or was asked to stop.
fn describe_failure(exit: &v1::Exit) -> Option<String> {
    match exit.reason.as_str() {
        "exited" => exit.code.filter(|code| *code != 0).map(|code| format!("exited with {code}")),
        "signaled" => exit.signal.map(|signal| format!("ended by signal {signal}")),
        "oom" => Some("ran out of memory".into()),
        _ => None,
    }
}

impl SessionRun {
    pub(super) async fn load(
        sessions: &Arc<Sessions>,
        session_dir: &SessionDir,
        plan: RunPlan,
    ) -> Result<Arc<Self>, Error> {
        Self::load_with(sessions, session_dir, sessions.gateway(&session_dir.session, plan.epoch), plan).await
    }

    pub(super) async fn load_with(
        sessions: &Arc<Sessions>,
        session_dir: &SessionDir,
        gateway: GatewayClient,
        plan: RunPlan,
    ) -> Result<Arc<Self>, Error> {
        // The call needs no argument, but a protobuf `oneof` case must have a value. The reply lists the secrets in `words`.
        let mut secrets = gateway.call_with_retry(Call::Secrets(true)).await?.words;
        secrets.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
        let (sessions, session_dir) = (Arc::clone(sessions), session_dir.for_account(plan.account.as_ref()));
        let run = run_blocking(move || {
            let journal = Journal::open(&session_dir, &plan)?;
            let tree = plan.start.tree.to_string_lossy().into();
            let summary = SessionSummary {
                tree,
                port: plan.port.into(),
                closed: plan.ended_ms != 0,
                task: plan.start.mode == Mode::Task,
                ..Default::default()
            };
            let view = Mutex::new(JournalView { summary, ..JournalView::default() });
            // The last byte counts as not uploaded, so that the first upload finds out how much the store really has.
            let uploaded = journal.length.saturating_sub(1).into();
            Ok(Arc::new(Self {
                sessions,
                session_dir,
                plan,
                gateway,
                secrets,
                journal: journal.into(),
                view,
                uploaded,
                checkpoint_lock: ().into(),
                changed: Notify::new(),
            }))
        })
        .await?;
        // An empty operation, to fill `view` from the journal.
        run.with_journal(|_, _| Ok(())).await?;
        Ok(run)
    }

    pub(super) fn work_tree(&self) -> &Path {
        &self.plan.start.tree
    }

    /// Whether the coding agent runs and is not being stopped.
    pub(super) fn is_running(&self) -> bool {
        runner_state(&self.sessions, &self.plan) == Some(RunnerState::Running)
    }

    /// Runs a blocking operation on the journal, and then updates `view`.
    pub(super) async fn with_journal<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Journal) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let run = Arc::clone(self);
        run_blocking(move || {
            let mut journal = lock_ignoring_poison(&run.journal);
            let result = work(&run, &mut journal)?;
            lock_ignoring_poison(&run.view).update(&journal);
            run.changed.notify_one();
            Ok(result)
        })
        .await
    }

    /// Copies new transcript lines into the journal, and updates the session's activity.
    async fn poll_coding_agent(self: &Arc<Self>) -> Result<(), Error> {
        self.with_journal(|run, journal| {
            let Self { sessions, session_dir, plan, secrets, .. } = run;
            // `owner` does the reading with the permissions of the Unix account that owns the files.
            let status = session_dir.owner.status(plan.start.kind, session_dir.coding_agent_home())?;
            let appended = journal.append_new_transcript_lines(session_dir, secrets);
            let (activity, detail, until_ms) = match journal.reader.activity(&status) {
                Activity::Unknown => ("", String::new(), 0),
                Activity::Working => ("working", String::new(), 0),
                Activity::Waiting { what } => ("waiting", what, 0),
                Activity::Idle => ("idle", String::new(), 0),
                Activity::Throttled { until_ms } => ("throttled", String::new(), until_ms.unwrap_or(0)),
                Activity::Failed { error } => ("failed", error, 0),
            };
            // Check this after reading the status: a coding agent that is being stopped ends its turn, and would look idle.
            let is_running = run.is_running();
            let client = plan.runner.parse().ok().and_then(|key| sessions.registry.client(&key));
            let mut view = lock_ignoring_poison(&run.view);
            view.update(journal);
            view.summary.attached =
                is_running && client.is_some_and(|client| client.observation().viewers > 0);
            // The host's proxy to the AI model can hold back a request. The activity is then "throttled" for a rate limit, or
            // "parked" for a used-up budget (without stopping the run). Waiting for a person takes precedence over both.
            let proxy_wait = sessions.meter.held_request_status(&plan.runner, view.summary.until_ms);
            let proxy_wait = proxy_wait.filter(|_| activity != "waiting");
            let (activity, detail, until_ms) = proxy_wait.unwrap_or((activity, detail, until_ms));
            if is_running && !activity.is_empty() {
                view.busy = Some(matches!(activity, "working" | "waiting" | "throttled" | "parked"));
            }
            let summary = &mut view.summary;
            (summary.activity, summary.detail, summary.until_ms) =
                (activity.into(), redact(secrets, detail), until_ms);
            drop(view);
            appended.and_then(|()| run.record_token_counts(false))
        })
        .await
    }

    /// Records the transcripts' token counts for budgets, if a turn has ended since the last call or `force` is set.
    pub(super) fn record_token_counts(&self, force: bool) -> std::io::Result<()> {
        let JournalView { summary, metered_turn, .. } = lock_ignoring_poison(&self.view).clone();
        if force || summary.turns != metered_turn {
            self.sessions.meter.record_transcript_usage(&self.plan.runner, &summary)?;
            lock_ignoring_poison(&self.view).metered_turn = summary.turns;
        }
        Ok(())
    }

    async fn poll_loop(self: &Arc<Self>, ended: &CancellationToken) {
        while runner_state(&self.sessions, &self.plan).is_some() {
            if let Err(error) = self.poll_coding_agent().await {
                self.record_storage_outcome(Err(error));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        ended.cancel();
    }

    /// After each change, uploads the journal and then reports the summary. This order ensures that the summary never refers to
    /// data that the store lacks (rule S6 in docs/protocol.md).
    async fn report_loop(&self) {
        let (mut reported, mut reported_at) = (SessionSummary::default(), Instant::now());
        let without_progress = |summary: &SessionSummary| match summary.activity.as_str() {
            "working" => SessionSummary {
                input_tokens: 0,
                output_tokens: 0,
                cache_tokens: 0,
                last_sentence: String::new(),
                ..summary.clone()
            },
            _ => summary.clone(),
        };
        let Self { sessions, session_dir, plan, .. } = self;
        let mut connection = sessions.node_connection.subscribe();
        loop {
            self.changed.notified().await;
            let mut summary = lock_ignoring_poison(&self.view).summary.clone();
            let uploaded = self.upload_journal().await;
            if let Err(error) = &uploaded {
                summary.problem = format!("the transcript is not stored: {error}");
            }
            let has_reconnected = connection.borrow_and_update().has_changed();
            if has_reconnected
                || without_progress(&summary) != without_progress(&reported)
                || (summary != reported && reported_at.elapsed() > PROGRESS_INTERVAL)
            {
                sessions.pending_summaries.submit(&session_dir.session, plan.epoch, summary.clone()).await;
                (reported, reported_at) = (summary, Instant::now());
            }
            if uploaded.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Uploads the journal, and returns when a majority of the nodes has all of it.
    pub(super) async fn upload_journal(&self) -> Result<(), Error> {
        let mut uploaded = self.uploaded.lock().await;
        let (length, epoch) = (lock_ignoring_poison(&self.view).length, self.plan.epoch);
        if *uploaded < length {
            let key = names::journal(&self.session_dir.session, epoch);
            remote::upload(&self.gateway, &key, &self.session_dir.journal_path(epoch), *uploaded, length)
                .await?;
            *uploaded = length;
        }
        Ok(())
    }

    async fn checkpoint_loop(self: &Arc<Self>, ended: &CancellationToken) {
        let period = Duration::from_secs(self.sessions.config.checkpoint_seconds.max(1).into());
        let (mut attempted_at, mut attempted_turn) = (Instant::now(), 0);
        let mut connection = self.sessions.node_connection.subscribe();
        // Treat the current connection to a node as new, so that the first round uploads whatever the store lacks.
        connection.mark_changed();
        while ended.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
            let JournalView { summary, busy, checkpointed_turn, .. } =
                lock_ignoring_poison(&self.view).clone();
            let has_turn_ended = summary.turns > checkpointed_turn;
            let reason = if has_turn_ended { CheckpointReason::Turn } else { CheckpointReason::Work };
            let is_idle = busy == Some(false) && summary.problem.is_empty();
            let has_reconnected = connection.borrow_and_update().has_changed();
            if has_reconnected && let Err(error) = Box::pin(self.upload_missing()).await {
                self.record_storage_outcome(Err(error));
            }
            if (has_turn_ended && summary.turns > attempted_turn)
                || attempted_at.elapsed() >= period * if is_idle { IDLE_FACTOR } else { 1 }
            {
                (attempted_at, attempted_turn) = (Instant::now(), summary.turns);
                let stored = self.save_checkpoint(reason).await;
                self.record_storage_outcome(stored.and(self.upload_memory_files().await));
            }
        }
    }

    /// Uploads the notes that the coding agent keeps across conversations, so that other sessions of the project get them.
    async fn upload_memory_files(&self) -> Result<(), Error> {
        match self.plan.start.kind {
            Kind::Command => Ok(()),
            _ => memory::publish(&self.gateway, &self.session_dir, &self.plan, &self.secrets).await,
        }
    }

    /// Shows a storage error in the session's summary, or clears the error if `outcome` is `Ok`. The coding agent keeps running.
    pub(super) fn record_storage_outcome(&self, outcome: Result<(), Error>) {
        let problem = outcome.err().map(|error| format!("not stored: {error}")).unwrap_or_default();
        let old = std::mem::replace(&mut lock_ignoring_poison(&self.view).summary.problem, problem.clone());
        if !problem.is_empty() && problem != old {
            warn!(session = self.session_dir.session, problem);
        }
        self.changed.notify_one();
    }

    /// Stores the last transcript lines and the work tree after the coding agent has exited. It then reports the session as
    /// closed. The next host to run the session waits for that report. Returns whether everything was stored.
    async fn store_final_state(self: &Arc<Self>) -> Result<bool, Error> {
        self.poll_coding_agent().await?;
        self.with_journal(|run, journal| {
            let Self { sessions, plan, view, .. } = run;
            run.record_token_counts(true)?;
            let dir = plan.runner.parse().map(|key| sessions.registry.data_dir().epoch_dir(&key));
            let exit = dir.ok().and_then(|dir| exit::read(&dir).ok()??.observation?.exit);
            let failure = exit.as_ref().and_then(describe_failure);
            if let Some(detail) = failure.filter(|_| lock_ignoring_poison(view).summary.activity != "failed")
            {
                let summary = &mut lock_ignoring_poison(view).summary;
                (summary.activity, summary.detail) =
                    ("failed".into(), format!("{detail}; run `stratavore logs {}`", plan.start.name));
            }
            let voluntary_exit = exit.filter(|exit| exit.reason == "exited");
            // The runner exits with `NOT_STARTED` if it could not start the coding agent.
            let exited_by_itself =
                voluntary_exit.as_ref().is_some_and(|exit| exit.code != Some(NOT_STARTED.into()));
            let busy = lock_ignoring_poison(view).busy.filter(|_| voluntary_exit.is_none());
            let in_turn = journal.reader.summary().in_turn;
            // In a terminal, pressing Esc can end a turn without adding a transcript line. So there `busy` overrules `in_turn`,
            // which comes from the transcript.
            let is_idle_terminal = busy == Some(false) && plan.start.mode == Mode::Terminal;
            // A run also counts as interrupted if it was started with a message and has not completed any turn.
            let has_unprocessed_message =
                plan.start.message.is_some() && journal.turns == journal.turns_before;
            let was_interrupted = !exited_by_itself
                && !is_idle_terminal
                && (busy == Some(true) || in_turn || has_unprocessed_message);
            // Record whether a turn was interrupted, so that the next run can continue that turn.
            let end = Record::End { cut: was_interrupted, by_itself: exited_by_itself };
            if journal.has_end { Ok(()) } else { journal.append([end]) }
        })
        .await?;
        let uploaded = Box::pin(self.upload_missing()).await;
        let stored = uploaded
            .and(self.save_checkpoint(CheckpointReason::End).await)
            .and(self.upload_memory_files().await);
        let is_stored = stored.is_ok();
        self.record_storage_outcome(stored);
        self.sessions.meter.flush(&self.plan.runner).await;
        lock_ignoring_poison(&self.view).summary.closed = true;
        self.report_summary().await;
        Ok(is_stored)
    }

    /// Reports the current summary, and returns when the cluster has committed it.
    pub(super) async fn report_summary(&self) {
        let summary = lock_ignoring_poison(&self.view).summary.clone();
        self.sessions.pending_summaries.submit(&self.session_dir.session, self.plan.epoch, summary).await;
    }
}

impl JournalView {
    fn update(&mut self, journal: &Journal) {
        if self.length == journal.length {
            return;
        }
        let (totals, last) = (journal.totals(), journal.newest_checkpoint.as_ref());
        self.length = journal.length;
        self.checkpointed_turn = journal.permanent_checkpoint.as_ref().map_or(0, |record| record.turn);
        self.summary = SessionSummary {
            own_id: totals.own_id, // The coding agent's own id for the conversation.
            title: totals.title,
            model: journal.reader.summary().model.unwrap_or_default(),
            turns: totals.turns,
            last_sentence: totals.last_sentence,
            input_tokens: totals.input_tokens,
            output_tokens: totals.output_tokens,
            cache_tokens: totals.cache_tokens,
            files_changed: totals.files_changed,
            checkpoint: last.map(|record| record.checkpoint.commit.clone()).unwrap_or_default(),
            checkpoint_turn: last.map_or(0, |record| record.turn),
            checkpoint_bytes: last
                .map_or(0, |record| record.checkpoint.packs.iter().map(|pack| pack.bytes).sum()),
            checkpoint_at_ms: last.map_or(0, |record| record.at_ms),
            left_out: last.map(|record| record.checkpoint.left_out.clone()).unwrap_or_default(),
            ..std::mem::take(&mut self.summary)
        };
    }
}

//! The life cycle of a session run, which is one start of a session on this host. The run is prepared, then four loops run beside
//! the agent program, and finally its end is stored.
//!
//! The loops copy the program's transcripts into the journal (the run's append-only log), upload the journal and report the
//! session's state, take checkpoints (snapshots of the work tree), and forward questions. Uploads go to the store on the nodes. A
//! turn is one message from the user and all the work that follows from it. A run's epoch is the number that identifies it,
//! and its plan says what it needs to start and how far it has got.

use std::cmp::Reverse;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use stratavore_adapter::{Activity, Kind, Mode};
use stratavore_journal::{Record, Why, names, remote};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{self, RunnerState, SessionSummary};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::entrypoint::{NOT_STARTED, StatusWriter};
use super::journal::{Journal, SECRET_BYTES_MIN, redact};
use super::pressure::Rank;
use super::{Error, Gateway, RunPlan, SessionDir, Sessions, blocking, locked, memory, now_ms, prepare};
use crate::epoch::RunnerKey;
use crate::ledger::read_unstarted_exit;
use crate::shim::exit;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// If only the token counts and the last sentence change during a turn, they are reported this often, because each report is an
/// entry in the Raft log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// While the program is idle, only processes that it left running can change the tree, so checkpoints are taken this many times
/// less often.
const IDLE_FACTOR: u32 = 20;

/// A session run whose files are in place.
#[derive(Debug)]
pub(crate) struct SessionRun {
    pub(super) sessions: Arc<Sessions>,
    pub(super) session_dir: SessionDir,
    pub(super) plan: RunPlan,
    /// Makes calls to the nodes on behalf of this run.
    pub(super) gateway: Gateway,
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
    /// Whether the program was within a turn at the last poll. Polls count only while the program runs and is not being stopped; before
    /// the first such poll it is `None`.
    pub(super) busy: Option<bool>,
    /// The turn of the newest permanent checkpoint. One that is taken within a turn is only kept until the next.
    checkpointed_turn: u32,
    /// The turn up to which the transcripts' token counts have been recorded for budgets.
    metered_turn: u32,
}

/// Manages a session run from its start request until its end is stored, and retries after errors.
pub(super) async fn manage(sessions: Arc<Sessions>, session_dir: SessionDir, plan: RunPlan) {
    let lock = sessions.lock_of(&session_dir.session);
    let runner = plan.runner.clone();
    if plan.start.kind != Kind::Command {
        // The rank decides how early the run is stopped if memory runs short.
        let rank = Rank { priority: plan.priority, created_ms: Reverse(plan.created_ms) };
        locked(&sessions.ranks).insert(runner.clone(), rank);
    }
    let _guard = loop {
        let guard = lock.lock().await;
        // An earlier session run still has to read its last lines from the transcripts.
        if !session_dir.plans().iter().any(|earlier| earlier.epoch < plan.epoch && earlier.ended_ms == 0) {
            break guard;
        }
        drop(guard);
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    while let Some(plan) = super::session_dir::read(&session_dir.plan(plan.epoch))
        && let Err(error) = Box::pin(prepare_and_follow(&sessions, &session_dir, plan)).await
    {
        warn!(session = session_dir.session, %error, "the session cannot be followed; retrying");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    locked(&sessions.ranks).remove(&runner);
    locked(&sessions.ports).remove(&runner);
}

async fn prepare_and_follow(
    sessions: &Arc<Sessions>,
    session_dir: &SessionDir,
    mut plan: RunPlan,
) -> Result<(), Error> {
    let session_dir = &session_dir.for_account(plan.account.as_ref());
    if !plan.ready && plan.failed.is_none() {
        let mut gateway = sessions.gateway(&session_dir.session, plan.epoch);
        gateway.status_writer = Arc::new(StatusWriter::of(session_dir, plan.epoch));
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
        let session_run = SessionRun::load(sessions, session_dir, plan.clone()).await?;
        locked(&sessions.live).insert(session_dir.session.clone(), Arc::clone(&session_run));
        let ended = CancellationToken::new();
        tokio::join!(
            session_run.poll_loop(&ended),
            ended.run_until_cancelled(session_run.report_loop()),
            Box::pin(session_run.checkpoint_loop(&ended)),
            Box::pin(super::questions::forward(&session_run, &ended))
        );
        locked(&sessions.live).remove(&session_dir.session);
        plan.stored = Box::pin(session_run.store_end()).await?;
    } else {
        let activity = if plan.failed.is_some() { "failed" } else { "starting" }.into();
        let summary = SessionSummary {
            activity,
            detail: plan.failed.clone().unwrap_or_default(),
            closed: true,
            ..Default::default()
        };
        sessions.notes.submit(&session_dir.session, plan.epoch, summary).await;
        plan.stored = true;
    }
    session_dir.save(&RunPlan { ended_ms: now_ms(), ..plan }).await
}

/// The state of the plan's runner, or `None` if the runner has ended.
fn runner_state(sessions: &Sessions, plan: &RunPlan) -> Option<RunnerState> {
    let (key, data_dir): (RunnerKey, _) = (plan.runner.parse().ok()?, sessions.registry.dir());
    if let Some(client) = sessions.registry.client(&key) {
        return Some(client.observation().state())
            .filter(|state| !matches!(state, RunnerState::Terminated | RunnerState::Failed));
    }
    let dir = data_dir.runner(&key);
    let has_ended = !dir.exists()
        || matches!(exit::read(&dir), Ok(Some(_)))
        || read_unstarted_exit(data_dir, &key).is_some();
    (!has_ended).then_some(RunnerState::Starting)
}

/// Describes the exit, unless it was requested or successful.
fn failure(exit: &v1::Exit) -> Option<String> {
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
        gateway: Gateway,
        plan: RunPlan,
    ) -> Result<Arc<Self>, Error> {
        let mut secrets = gateway.call_with_retry(Call::Secrets(true)).await?.words;
        secrets.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
        let (sessions, session_dir) = (Arc::clone(sessions), session_dir.for_account(plan.account.as_ref()));
        let session_run = blocking(move || {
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
        session_run.journal(|_, _| Ok(())).await?;
        Ok(session_run)
    }

    pub(super) fn tree(&self) -> &Path {
        &self.plan.start.tree
    }

    /// Whether the program runs and is not being stopped.
    pub(super) fn is_running(&self) -> bool {
        runner_state(&self.sessions, &self.plan) == Some(RunnerState::Running)
    }

    /// Runs a blocking operation on the journal, and then updates `view`.
    pub(super) async fn journal<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Journal) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let session_run = Arc::clone(self);
        blocking(move || {
            let mut journal = locked(&session_run.journal);
            let result = work(&session_run, &mut journal)?;
            locked(&session_run.view).update(&journal);
            session_run.changed.notify_one();
            Ok(result)
        })
        .await
    }

    /// Copies new transcript lines into the journal, and updates the session's activity.
    async fn poll_program(self: &Arc<Self>) -> Result<(), Error> {
        self.journal(|session_run, journal| {
            let status = session_run
                .session_dir
                .owner
                .status(session_run.plan.start.kind, session_run.session_dir.agent())?;
            let followed = journal.follow(&session_run.session_dir, &session_run.secrets);
            let (activity, detail, until_ms) = match journal.reader.activity(&status) {
                Activity::Unknown => ("", String::new(), 0),
                Activity::Working => ("working", String::new(), 0),
                Activity::Waiting { what } => ("waiting", what, 0),
                Activity::Idle => ("idle", String::new(), 0),
                Activity::Throttled { until_ms } => ("throttled", String::new(), until_ms.unwrap_or(0)),
                Activity::Failed { error } => ("failed", error, 0),
            };
            // This is checked after the status was read. Stopping the program also ends its turn, which must not count as being
            // idle.
            let is_running = session_run.is_running();
            let client = session_run
                .plan
                .runner
                .parse()
                .ok()
                .and_then(|key| session_run.sessions.registry.client(&key));
            let mut view = locked(&session_run.view);
            view.update(journal);
            view.summary.attached =
                is_running && client.is_some_and(|client| client.observation().viewers > 0);
            // If the proxy to the AI model holds back a request, for a budget or a rate limit, show that instead.
            let proxy_wait = session_run
                .sessions
                .meter
                .proxy_wait(&session_run.plan.runner, view.summary.until_ms)
                .filter(|_| activity != "waiting");
            let (activity, detail, until_ms) = proxy_wait.unwrap_or((activity, detail, until_ms));
            if is_running && !activity.is_empty() {
                view.busy = Some(matches!(activity, "working" | "waiting" | "throttled" | "parked"));
            }
            let summary = &mut view.summary;
            (summary.activity, summary.detail, summary.until_ms) =
                (activity.into(), redact(&session_run.secrets, detail), until_ms);
            drop(view);
            followed.and_then(|()| session_run.estimate(false))
        })
        .await
    }

    /// Records the transcripts' token counts for budgets, if a turn has ended since the last call or `force` is set.
    pub(super) fn estimate(&self, force: bool) -> std::io::Result<()> {
        let JournalView { summary, metered_turn, .. } = locked(&self.view).clone();
        if force || summary.turns != metered_turn {
            self.sessions.meter.estimate(&self.plan.runner, &summary)?;
            locked(&self.view).metered_turn = summary.turns;
        }
        Ok(())
    }

    async fn poll_loop(self: &Arc<Self>, ended: &CancellationToken) {
        while runner_state(&self.sessions, &self.plan).is_some() {
            if let Err(error) = self.poll_program().await {
                self.set_problem(Err(error));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        ended.cancel();
    }

    /// After each change, uploads the journal and then reports the summary. In this order the summary never refers to data that the
    /// store lacks (rule S6 in docs/protocol.md).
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
        let mut link = self.sessions.link.subscribe();
        loop {
            self.changed.notified().await;
            let mut summary = locked(&self.view).summary.clone();
            let uploaded = self.upload_journal().await;
            if let Err(error) = &uploaded {
                summary.problem = format!("the transcript is not stored: {error}");
            }
            let is_new_link = link.borrow_and_update().has_changed();
            if is_new_link
                || without_progress(&summary) != without_progress(&reported)
                || (summary != reported && reported_at.elapsed() > PROGRESS_INTERVAL)
            {
                self.sessions.notes.submit(&self.session_dir.session, self.plan.epoch, summary.clone()).await;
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
        let (length, epoch) = (locked(&self.view).length, self.plan.epoch);
        if *uploaded < length {
            let key = names::journal(&self.session_dir.session, epoch);
            remote::upload(&self.gateway, &key, &self.session_dir.journal(epoch), *uploaded, length).await?;
            *uploaded = length;
        }
        Ok(())
    }

    async fn checkpoint_loop(self: &Arc<Self>, ended: &CancellationToken) {
        let period = Duration::from_secs(self.sessions.config.checkpoint_seconds.max(1).into());
        let (mut attempted_at, mut attempted_turn) = (Instant::now(), 0);
        let mut link = self.sessions.link.subscribe();
        // Treat the current connection to a node as new, so that the first round uploads whatever the store lacks.
        link.mark_changed();
        while ended.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
            let JournalView { summary, busy, checkpointed_turn, .. } = locked(&self.view).clone();
            let why = if summary.turns > checkpointed_turn { Why::Turn } else { Why::Work };
            let is_idle = busy == Some(false) && summary.problem.is_empty();
            let is_new_link = link.borrow_and_update().has_changed();
            if is_new_link && let Err(error) = Box::pin(self.upload_missing()).await {
                self.set_problem(Err(error));
            }
            if (why == Why::Turn && summary.turns > attempted_turn)
                || attempted_at.elapsed() >= period * if is_idle { IDLE_FACTOR } else { 1 }
            {
                (attempted_at, attempted_turn) = (Instant::now(), summary.turns);
                let stored = self.checkpoint(why).await;
                self.set_problem(stored.and(self.share_memory().await));
            }
        }
    }

    async fn share_memory(&self) -> Result<(), Error> {
        match self.plan.start.kind {
            Kind::Command => Ok(()),
            _ => memory::publish(&self.gateway, &self.session_dir, &self.plan, &self.secrets).await,
        }
    }

    /// Puts a failure to store something into the session's summary, where it stays until this is called with a success. The
    /// program keeps running.
    pub(super) fn set_problem(&self, outcome: Result<(), Error>) {
        let problem = outcome.err().map(|error| format!("not stored: {error}")).unwrap_or_default();
        let before = std::mem::replace(&mut locked(&self.view).summary.problem, problem.clone());
        if !problem.is_empty() && problem != before {
            warn!(session = self.session_dir.session, problem);
        }
        self.changed.notify_one();
    }

    /// Called after the program has exited. It stores the last transcript lines and the tree, and then reports the session as
    /// closed, which the session's next host waits for. Returns whether everything was stored.
    async fn store_end(self: &Arc<Self>) -> Result<bool, Error> {
        self.poll_program().await?;
        self.journal(|session_run, journal| {
            session_run.estimate(true)?;
            let dir =
                session_run.plan.runner.parse().map(|key| session_run.sessions.registry.dir().runner(&key));
            let exit = dir.ok().and_then(|dir| exit::read(&dir).ok()??.observation?.exit);
            let failure = exit.as_ref().and_then(failure);
            if let Some(detail) = failure.filter(|_| locked(&session_run.view).summary.activity != "failed") {
                let summary = &mut locked(&session_run.view).summary;
                (summary.activity, summary.detail) =
                    ("failed".into(), format!("{detail}: stratavore logs {}", session_run.plan.start.name));
            }
            let own_exit = exit.filter(|exit| exit.reason == "exited");
            let by_itself = own_exit.as_ref().is_some_and(|exit| exit.code != Some(NOT_STARTED.into()));
            let (busy, in_turn) = (
                locked(&session_run.view).busy.filter(|_| own_exit.is_none()),
                journal.reader.summary().in_turn,
            );
            // `cut` says that the next run must continue an interrupted turn. In a terminal the status overrules the transcript,
            // because Esc may end a turn without a line. A first message that was never processed counts as an interrupted turn.
            let is_idle_terminal = busy == Some(false) && session_run.plan.start.mode == Mode::Terminal;
            let has_unprocessed_message =
                session_run.plan.start.message.is_some() && journal.turns == journal.turns_before;
            let cut =
                !by_itself && !is_idle_terminal && (busy == Some(true) || in_turn || has_unprocessed_message);
            if journal.has_end { Ok(()) } else { journal.append([Record::End { cut, by_itself }]) }
        })
        .await?;
        let uploaded = Box::pin(self.upload_missing()).await;
        let stored = uploaded.and(self.checkpoint(Why::End).await).and(self.share_memory().await);
        let is_stored = stored.is_ok();
        self.set_problem(stored);
        self.sessions.meter.flush(&self.plan.runner).await;
        locked(&self.view).summary.closed = true;
        self.report_summary().await;
        Ok(is_stored)
    }

    /// Reports the current summary, and returns when the cluster has committed it.
    pub(super) async fn report_summary(&self) {
        let summary = locked(&self.view).summary.clone();
        self.sessions.notes.submit(&self.session_dir.session, self.plan.epoch, summary).await;
    }
}

impl JournalView {
    fn update(&mut self, journal: &Journal) {
        if self.length == journal.length {
            return;
        }
        let (totals, last) = (journal.totals(), journal.last.as_ref());
        self.length = journal.length;
        self.checkpointed_turn = journal.base.as_ref().map_or(0, |mark| mark.turn);
        self.summary = SessionSummary {
            own_id: totals.own_id,
            title: totals.title,
            model: journal.reader.summary().model.unwrap_or_default(),
            turns: totals.turns,
            last_sentence: totals.last_sentence,
            input_tokens: totals.input_tokens,
            output_tokens: totals.output_tokens,
            cache_tokens: totals.cache_tokens,
            files_changed: totals.files_changed,
            checkpoint: last.map(|mark| mark.checkpoint.commit.clone()).unwrap_or_default(),
            checkpoint_turn: last.map_or(0, |mark| mark.turn),
            checkpoint_bytes: last
                .map_or(0, |mark| mark.checkpoint.packs.iter().map(|pack| pack.bytes).sum()),
            checkpoint_at_ms: last.map_or(0, |mark| mark.at_ms),
            left_out: last.map(|mark| mark.checkpoint.left_out.clone()).unwrap_or_default(),
            ..std::mem::take(&mut self.summary)
        };
    }
}

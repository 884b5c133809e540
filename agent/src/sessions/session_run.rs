//! The lifecycle of a session run: four loops while the program runs (poll, report, take checkpoints, forward questions), then its end.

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
use super::journal::{Journal, SECRET_BYTES_MIN, without};
use super::pressure::Rank;
use super::{Error, Gateway, Plan, SessionDir, Sessions, blocking, locked, memory, now_ms, prepare};
use crate::epoch::RunnerKey;
use crate::ledger::unstarted;
use crate::shim::exit;

const LOOK: Duration = Duration::from_millis(200);
/// How often tokens and sentences within a turn are worth a log entry.
const TELL_PROGRESS: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_secs(5);
/// An idle agent's tree is changed only by processes that it left running, so it is checked this many times less often.
const IDLE_FACTOR: u32 = 20;

/// One epoch of a session, with its files laid out.
#[derive(Debug)]
pub(crate) struct SessionRun {
    pub(super) sessions: Arc<Sessions>,
    pub(super) session_dir: SessionDir,
    pub(super) plan: Plan,
    pub(super) gateway: Gateway,
    pub(super) secrets: Vec<String>,
    /// Locked on blocking threads only.
    journal: Mutex<Journal>,
    pub(super) seen: Mutex<JournalView>,
    /// The acknowledged length of the journal.
    pub(super) shipped: tokio::sync::Mutex<u64>,
    /// One checkpoint at a time.
    pub(super) vault: tokio::sync::Mutex<()>,
    pub(super) news: Notify,
}

/// The session run's state at one journal length.
#[derive(Debug, Clone, Default)]
pub(super) struct JournalView {
    pub(super) length: u64,
    pub(super) summary: SessionSummary,
    /// It was within a turn when it was last seen undisturbed; none if it never was.
    pub(super) busy: Option<bool>,
    /// The turn of the last checkpoint that the store keeps.
    kept_turn: u32,
    /// The turn up to which the meter has the tokens of the transcripts.
    metered_turn: u32,
}

/// Runs from the start request until the end is stored.
pub(super) async fn live(sessions: Arc<Sessions>, session_dir: SessionDir, plan: Plan) {
    let lock = sessions.lock_of(&session_dir.session);
    let runner = plan.runner.clone();
    if plan.start.kind != Kind::Command {
        let rank = Rank { priority: plan.priority, created_ms: Reverse(plan.created_ms) };
        locked(&sessions.ranks).insert(runner.clone(), rank);
    }
    let _turn = loop {
        let turn = lock.lock().await;
        // An earlier session run still has to read its last lines from the transcripts.
        if !session_dir.plans().iter().any(|earlier| earlier.epoch < plan.epoch && earlier.ended_ms == 0) {
            break turn;
        }
        drop(turn);
        tokio::time::sleep(LOOK).await;
    };
    while let Some(plan) = super::session_dir::read(&session_dir.plan(plan.epoch))
        && let Err(error) = Box::pin(attend(&sessions, &session_dir, plan)).await
    {
        warn!(session = session_dir.session, %error, "the session cannot be followed; this is tried again");
        tokio::time::sleep(RETRY).await;
    }
    locked(&sessions.ranks).remove(&runner);
    locked(&sessions.ports).remove(&runner);
}

async fn attend(sessions: &Arc<Sessions>, session_dir: &SessionDir, mut plan: Plan) -> Result<(), Error> {
    let session_dir = &session_dir.under(plan.account.as_ref());
    if !plan.ready && plan.failed.is_none() {
        let mut gateway = sessions.gateway(&session_dir.session, plan.epoch);
        gateway.status_writer = Arc::new(StatusWriter::of(session_dir, plan.epoch));
        let watched = async {
            while state(sessions, &plan).is_some() {
                tokio::time::sleep(LOOK).await;
            }
            gateway.abandon.cancel();
            std::future::pending().await
        };
        let prepared = tokio::select! {
            prepared = Box::pin(prepare::prepare(sessions, session_dir, plan.clone(), &gateway)) => prepared,
            never = watched => never,
        };
        match prepared {
            Ok(ready) => plan = ready,
            Err(Error::Abandoned) => {}
            Err(error) => plan.failed = Some(error.to_string()),
        }
        session_dir.save(&plan).await?;
    }
    if plan.ready {
        let session_run = SessionRun::load(sessions, session_dir, plan.clone()).await?;
        locked(&sessions.live).insert(session_dir.session.clone(), Arc::clone(&session_run));
        let over = CancellationToken::new();
        tokio::join!(
            session_run.looking(&over),
            over.run_until_cancelled(session_run.telling()),
            Box::pin(session_run.checkpointing(&over)),
            Box::pin(super::questions::attend(&session_run, &over))
        );
        locked(&sessions.live).remove(&session_dir.session);
        plan.stored = Box::pin(session_run.end()).await?;
    } else {
        let activity = if plan.failed.is_some() { "failed" } else { "starting" }.into();
        let summary = SessionSummary {
            activity,
            detail: plan.failed.clone().unwrap_or_default(),
            closed: true,
            ..Default::default()
        };
        sessions.notes.tell(&session_dir.session, plan.epoch, summary).await;
        plan.stored = true;
    }
    session_dir.save(&Plan { ended_ms: now_ms(), ..plan }).await
}

/// The state of its runner; none when that has ended.
fn state(sessions: &Sessions, plan: &Plan) -> Option<RunnerState> {
    let (key, data): (RunnerKey, _) = (plan.runner.parse().ok()?, sessions.registry.dir());
    if let Some(client) = sessions.registry.client(&key) {
        return Some(client.observation().state())
            .filter(|state| !matches!(state, RunnerState::Terminated | RunnerState::Failed));
    }
    let dir = data.runner(&key);
    let has_ended =
        !dir.exists() || matches!(exit::read(&dir), Ok(Some(_))) || unstarted(data, &key).is_some();
    (!has_ended).then_some(RunnerState::Starting)
}

/// Describes an end that was neither requested nor successful.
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
        plan: Plan,
    ) -> Result<Arc<Self>, Error> {
        Self::load_with(sessions, session_dir, sessions.gateway(&session_dir.session, plan.epoch), plan).await
    }

    pub(super) async fn load_with(
        sessions: &Arc<Sessions>,
        session_dir: &SessionDir,
        gateway: Gateway,
        plan: Plan,
    ) -> Result<Arc<Self>, Error> {
        let mut secrets = gateway.ask(Call::Secrets(true)).await?.words;
        secrets.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
        let (sessions, session_dir) = (Arc::clone(sessions), session_dir.under(plan.account.as_ref()));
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
            let seen = Mutex::new(JournalView { summary, ..JournalView::default() });
            // The first piece asks the store how much it has.
            let shipped = journal.length.saturating_sub(1).into();
            Ok(Arc::new(Self {
                sessions,
                session_dir,
                plan,
                gateway,
                secrets,
                journal: journal.into(),
                seen,
                shipped,
                vault: ().into(),
                news: Notify::new(),
            }))
        })
        .await?;
        session_run.journal(|_, _| Ok(())).await?;
        Ok(session_run)
    }

    pub(super) fn tree(&self) -> &Path {
        &self.plan.start.tree
    }

    /// Its program runs, and is not being stopped.
    pub(super) fn is_undisturbed(&self) -> bool {
        state(&self.sessions, &self.plan) == Some(RunnerState::Running)
    }

    /// Works on the journal, and records its resulting state.
    pub(super) async fn journal<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Journal) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let session_run = Arc::clone(self);
        blocking(move || {
            let mut journal = locked(&session_run.journal);
            let done = work(&session_run, &mut journal)?;
            locked(&session_run.seen).take(&journal);
            session_run.news.notify_one();
            Ok(done)
        })
        .await
    }

    async fn look(self: &Arc<Self>) -> Result<(), Error> {
        self.journal(|session_run, journal| {
            let status = session_run
                .session_dir
                .owner
                .status(session_run.plan.start.kind, session_run.session_dir.agent())?;
            let followed = journal.follow(&session_run.session_dir, &session_run.secrets);
            let (word, detail, until_ms) = match journal.reader.activity(&status) {
                Activity::Unknown => ("", String::new(), 0),
                Activity::Working => ("working", String::new(), 0),
                Activity::Waiting { what } => ("waiting", what, 0),
                Activity::Idle => ("idle", String::new(), 0),
                Activity::Throttled { until_ms } => ("throttled", String::new(), until_ms.unwrap_or(0)),
                Activity::Failed { error } => ("failed", error, 0),
            };
            // Checked after the status: being stopped ends a turn, too.
            let undisturbed = session_run.is_undisturbed();
            let client = session_run
                .plan
                .runner
                .parse()
                .ok()
                .and_then(|key| session_run.sessions.registry.client(&key));
            let mut seen = locked(&session_run.seen);
            seen.take(journal);
            seen.summary.attached =
                undisturbed && client.is_some_and(|client| client.observation().viewers > 0);
            let held = session_run
                .sessions
                .meter
                .held(&session_run.plan.runner, seen.summary.until_ms)
                .filter(|_| word != "waiting");
            let (word, detail, until_ms) = held.unwrap_or((word, detail, until_ms));
            if undisturbed && !word.is_empty() {
                seen.busy = Some(matches!(word, "working" | "waiting" | "throttled" | "parked"));
            }
            let summary = &mut seen.summary;
            (summary.activity, summary.detail, summary.until_ms) =
                (word.into(), without(&session_run.secrets, detail), until_ms);
            drop(seen);
            followed.and_then(|()| session_run.estimate(false))
        })
        .await
    }

    /// Gives the meter the tokens of the transcripts when a turn has ended, or `now`.
    pub(super) fn estimate(&self, now: bool) -> std::io::Result<()> {
        let JournalView { summary, metered_turn, .. } = locked(&self.seen).clone();
        if now || summary.turns != metered_turn {
            self.sessions.meter.estimate(&self.plan.runner, &summary)?;
            locked(&self.seen).metered_turn = summary.turns;
        }
        Ok(())
    }

    async fn looking(self: &Arc<Self>, over: &CancellationToken) {
        while state(&self.sessions, &self.plan).is_some() {
            if let Err(error) = self.look().await {
                self.report(Err(error));
            }
            tokio::time::sleep(LOOK).await;
        }
        over.cancel();
    }

    /// Sends the journal, and then its summary (S6).
    async fn telling(&self) {
        let (mut told, mut when) = (SessionSummary::default(), Instant::now());
        let gist = |summary: &SessionSummary| match summary.activity.as_str() {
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
            self.news.notified().await;
            let mut summary = locked(&self.seen).summary.clone();
            let shipped = self.ship().await;
            if let Err(error) = &shipped {
                summary.problem = format!("the transcript is not stored: {error}");
            }
            let is_new_link = link.borrow_and_update().has_changed();
            if is_new_link
                || gist(&summary) != gist(&told)
                || (summary != told && when.elapsed() > TELL_PROGRESS)
            {
                self.sessions.notes.tell(&self.session_dir.session, self.plan.epoch, summary.clone()).await;
                (told, when) = (summary, Instant::now());
            }
            if shipped.is_err() {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// Returns when a majority has the journal as it is now.
    pub(super) async fn ship(&self) -> Result<(), Error> {
        let mut shipped = self.shipped.lock().await;
        let (length, epoch) = (locked(&self.seen).length, self.plan.epoch);
        if *shipped < length {
            let key = names::journal(&self.session_dir.session, epoch);
            remote::upload(&self.gateway, &key, &self.session_dir.journal(epoch), *shipped, length).await?;
            *shipped = length;
        }
        Ok(())
    }

    async fn checkpointing(self: &Arc<Self>, over: &CancellationToken) {
        let period = Duration::from_secs(self.sessions.config.checkpoint_seconds.max(1).into());
        let (mut last, mut tried_turn) = (Instant::now(), 0);
        let mut link = self.sessions.link.subscribe();
        link.mark_changed();
        while over.run_until_cancelled(tokio::time::sleep(LOOK)).await.is_some() {
            let JournalView { summary, busy, kept_turn, .. } = locked(&self.seen).clone();
            let why = if summary.turns > kept_turn { Why::Turn } else { Why::Work };
            let is_idle = busy == Some(false) && summary.problem.is_empty();
            let is_new_link = link.borrow_and_update().has_changed();
            if is_new_link && let Err(error) = Box::pin(self.refill()).await {
                self.report(Err(error));
            }
            if (why == Why::Turn && summary.turns > tried_turn)
                || last.elapsed() >= period * if is_idle { IDLE_FACTOR } else { 1 }
            {
                (last, tried_turn) = (Instant::now(), summary.turns);
                let stored = self.checkpoint(why).await;
                self.report(stored.and(self.share_memory().await));
            }
        }
    }

    async fn share_memory(&self) -> Result<(), Error> {
        match self.plan.start.kind {
            Kind::Command => Ok(()),
            _ => memory::publish(&self.gateway, &self.session_dir, &self.plan, &self.secrets).await,
        }
    }

    /// Shows why something was not stored, until the next checkpoint is stored. The program continues.
    pub(super) fn report(&self, outcome: Result<(), Error>) {
        let problem = outcome.err().map(|error| format!("not stored: {error}")).unwrap_or_default();
        let before = std::mem::replace(&mut locked(&self.seen).summary.problem, problem.clone());
        if !problem.is_empty() && problem != before {
            warn!(session = self.session_dir.session, problem);
        }
        self.news.notify_one();
    }

    /// After the program exits: stores its last lines, its tree, and a note that the next host waits for. Returns whether all of it is
    /// stored.
    async fn end(self: &Arc<Self>) -> Result<bool, Error> {
        self.look().await?;
        self.journal(|session_run, journal| {
            session_run.estimate(true)?;
            let dir =
                session_run.plan.runner.parse().map(|key| session_run.sessions.registry.dir().runner(&key));
            let exit = dir.ok().and_then(|dir| exit::read(&dir).ok()??.observation?.exit);
            let failure = exit.as_ref().and_then(failure);
            if let Some(detail) = failure.filter(|_| locked(&session_run.seen).summary.activity != "failed") {
                let summary = &mut locked(&session_run.seen).summary;
                (summary.activity, summary.detail) =
                    ("failed".into(), format!("{detail}: stratavore logs {}", session_run.plan.start.name));
            }
            let own = exit.filter(|exit| exit.reason == "exited");
            let by_itself = own.as_ref().is_some_and(|exit| exit.code != Some(NOT_STARTED.into()));
            let (busy, in_turn) =
                (locked(&session_run.seen).busy.filter(|_| own.is_none()), journal.reader.summary().in_turn);
            // Esc in a terminal may end a turn without a line. A first message that was never processed is still pending.
            let is_calm = busy == Some(false) && session_run.plan.start.mode == Mode::Terminal;
            let is_owed = session_run.plan.start.message.is_some() && journal.turns == journal.turns_before;
            let cut = !by_itself && !is_calm && (busy == Some(true) || in_turn || is_owed);
            if journal.has_end { Ok(()) } else { journal.append([Record::End { cut, by_itself }]) }
        })
        .await?;
        let lines = Box::pin(self.refill()).await;
        let stored = lines.and(self.checkpoint(Why::End).await).and(self.share_memory().await);
        let is_stored = stored.is_ok();
        self.report(stored);
        self.sessions.meter.flush(&self.plan.runner).await;
        locked(&self.seen).summary.closed = true;
        self.tell().await;
        Ok(is_stored)
    }

    /// Returns when the row reflects the current state.
    pub(super) async fn tell(&self) {
        let summary = locked(&self.seen).summary.clone();
        self.sessions.notes.tell(&self.session_dir.session, self.plan.epoch, summary).await;
    }
}

impl JournalView {
    fn take(&mut self, journal: &Journal) {
        if self.length == journal.length {
            return;
        }
        let (totals, last) = (journal.totals(), journal.last.as_ref());
        self.length = journal.length;
        self.kept_turn = journal.base.as_ref().map_or(0, |mark| mark.turn);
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

//! The shell around [`Run`]: it carries out the core's actions on files, program and cluster, and tells it what came of them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use stratavore_adapter::{Activity, Kind, Mode};
use stratavore_journal::{Record, Stop, names, remote};
use stratavore_proto::SessionState;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{RunnerState, SessionSummary};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::core::task_report::Expectations;
use super::core::{Action, Entry, Event, Look, Process, Run, Settings};
use super::egress::RecordedTraffic;
use super::journal::{Journal, redact};
use super::manage::runner_state;
use super::secrets::SecretValues;
use super::start_log::StartLog;
use super::{Error, GatewayClient, RunPlan, SessionDir, Sessions, pressure, run_blocking};
use crate::isolation::exec_socket;
use crate::isolation::sandbox::{self, RunDir};
use crate::runner::Client;
use crate::shim::exit;

/// A session run whose files are in place.
#[derive(Debug)]
pub(crate) struct SessionRun {
    pub(super) sessions: Arc<Sessions>,
    pub(super) session_dir: SessionDir,
    pub(super) plan: RunPlan,
    pub(super) gateway: GatewayClient,
    /// See [`Self::secrets`].
    pub(super) secrets: SecretValues,
    /// Locked on blocking threads only.
    journal: Mutex<Journal>,
    pub(super) core: Mutex<Run>,
    /// The core's time is counted from here.
    began: Instant,
    /// Notified when the core has observed something.
    observed: Notify,
    /// How many bytes of the journal the store has acknowledged.
    uploaded: tokio::sync::Mutex<u64>,
    /// These allow one checkpoint and one report at a time.
    pub(super) checkpoint_lock: tokio::sync::Mutex<()>,
    report_lock: tokio::sync::Mutex<()>,
    /// The sum of the transcripts' turns and tokens when they were last recorded for budgets.
    metered: AtomicU64,
    traffic: Mutex<RecordedTraffic>,
    /// Whether the core has the complete [`StartLog`].
    has_started: AtomicBool,
    /// When a visitor last sent something to this preview.
    pub(super) visited_at: Mutex<Instant>,
    pub(super) live_checks: Mutex<super::live_checks::LiveChecks>,
}

/// Keeps a chat from beginning another turn, until it is dropped.
pub(crate) struct TurnHold<'a>(&'a SessionRun);

impl TurnHold<'_> {
    /// Returns false if the program has ended instead.
    pub(crate) async fn await_end_of_turn(&self) -> bool {
        while !self.0.core.lock().has_ended() {
            if self.0.core.lock().is_held_between_turns(self.0.now_ms()) {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        false
    }
}

impl Drop for TurnHold<'_> {
    fn drop(&mut self) {
        self.0.observe(Event::TurnsReleased);
    }
}

pub(super) fn outcome_of<T>(result: &Result<T, Error>) -> Result<(), String> {
    result.as_ref().map(drop).map_err(ToString::to_string)
}

impl SessionRun {
    pub(super) async fn load(
        sessions: &Arc<Sessions>,
        session_dir: &SessionDir,
        plan: RunPlan,
    ) -> Result<Arc<Self>, Error> {
        let gateway = sessions.gateway(&session_dir.session, plan.epoch);
        Box::pin(Self::load_with(sessions, session_dir, gateway, plan)).await
    }

    pub(super) async fn load_with(
        sessions: &Arc<Sessions>,
        session_dir: &SessionDir,
        gateway: GatewayClient,
        plan: RunPlan,
    ) -> Result<Arc<Self>, Error> {
        // The call needs no argument, but a protobuf `oneof` case must have a value.
        let mut answer = gateway.call_with_retry(Call::Secrets(true)).await?;
        let plain = std::mem::take(&mut answer.plain_values);
        if let Some(of_exec) = sessions.exec_secrets.lock().get_mut(&session_dir.session) {
            of_exec.retain(|value| !plain.contains(value));
        }
        let (sessions, session_dir) = (Arc::clone(sessions), session_dir.for_plan(&plan));
        run_blocking(move || {
            let secrets = SecretValues::sort(&sessions, &session_dir, &plan, answer.into_secrets(), plain);
            let (journal, start) = (Journal::open(&session_dir, &plan)?, &plan.start);
            let is_for_publishing = start.is_woken && plan.work.publishing.is_some();
            let settings = Settings {
                name: start.name.clone(),
                mode: start.mode,
                checkpoint_ms: u64::from(sessions.config.checkpoint_seconds.max(1)) * 1000,
                checkpoints_steps: sessions.config.step_checkpoints,
                takes_messages: start.mail.is_on,
                has_verdict: plan.work.follows(start),
                task: plan.work.is_task.then(|| Expectations {
                    has_checks: plan.work.has_check_commands()
                        && plan.work.publishing.is_none()
                        && !plan.work.is_planning,
                    has_request: start.kind != Kind::Command && !is_for_publishing,
                    is_for_publishing,
                    has_ended_before: plan.finished_with.is_some(),
                    is_planning: plan.work.is_planning,
                    may_propose_steps: plan.work.may_propose_steps(),
                    has_evidence: plan.work.assessing.gathers_evidence,
                    reviewer: plan.work.assessing.reviewer.as_ref().map(|reviewer| reviewer.profile.clone()),
                }),
                first_ids: start.mail.ids.clone(),
                summary: SessionSummary {
                    tree: plan
                        .sandbox
                        .as_ref()
                        .filter(|sandbox| sandbox.bubblewrap.project_dir.is_none())
                        .map_or_else(|| start.tree.clone(), |_| sandbox::workspace(&plan.project))
                        .to_string_lossy()
                        .into(),
                    port: plan.port.into(),
                    closed: plan.ended_ms != 0,
                    task: start.mode == Mode::Task,
                    activity: plan.last_state.0.clone(),
                    detail: plan.last_state.1.clone(),
                    start: (plan.ended_ms != 0)
                        .then(|| StartLog::read(&session_dir, &plan).to_proto(&plan, &secrets.hidden, true)),
                    ..Default::default()
                },
            };
            let mut core = Run::new(settings, 0);
            core.observe(Event::Journal(journal.facts().unwrap_or_default().into()), 0);
            Ok(Arc::new(Self {
                // The last byte counts as not uploaded, so that the first upload finds out how much the store really has.
                uploaded: journal.length.saturating_sub(1).into(),
                journal: journal.into(),
                core: core.into(),
                began: Instant::now(),
                observed: Notify::new(),
                checkpoint_lock: ().into(),
                report_lock: ().into(),
                metered: 0.into(),
                traffic: Mutex::default(),
                has_started: false.into(),
                visited_at: Instant::now().into(),
                live_checks: Mutex::default(),
                sessions,
                session_dir,
                plan,
                gateway,
                secrets,
            }))
        })
        .await
    }

    /// The values to redact from everything that is stored: the run's own secrets, and those that `exec` has brought into the session.
    pub(super) fn secrets(&self) -> Vec<String> {
        let of_exec = self.sessions.exec_secrets.lock();
        self.secrets
            .hidden
            .iter()
            .chain(of_exec.get(&self.session_dir.session).into_iter().flatten())
            .cloned()
            .collect()
    }

    pub(super) fn work_tree(&self) -> &Path {
        &self.plan.start.tree
    }

    /// `None` unless the run is in a sandbox.
    pub(super) fn run_dir(&self) -> Option<RunDir> {
        self.session_dir.run_dir(&self.plan)
    }

    /// Tells a sandbox that files in the coding agent's home have changed. The usual wakeups do not reach its network.
    pub(super) fn wake_sandbox(&self) {
        self.run_dir().iter().for_each(exec_socket::wake);
    }

    /// Whether the coding agent runs or is paused, and is not being stopped.
    pub(crate) fn is_running(&self) -> bool {
        matches!(runner_state(&self.sessions, &self.plan), Some(RunnerState::Running | RunnerState::Paused))
    }

    /// Whether the setup is over.
    pub(super) fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Relaxed)
    }

    /// Whether a person has paused the runner, or its shim has frozen it at its deadline.
    pub(super) fn is_paused(&self) -> bool {
        let runner_dir =
            self.plan.runner.parse().map(|key| self.sessions.registry.data_dir().epoch_dir(&key));
        runner_state(&self.sessions, &self.plan) == Some(RunnerState::Paused)
            || runner_dir.is_ok_and(|dir| crate::runner::read_life(&dir) == stratavore_proxy::Life::Frozen)
    }

    pub(super) fn shim(&self) -> Option<Client> {
        self.sessions.registry.client(&self.plan.runner.parse().ok()?)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis().try_into().unwrap_or(u64::MAX)
    }

    pub(super) fn observe(&self, event: Event) {
        self.core.lock().observe(event, self.now_ms());
        self.observed.notify_one();
    }

    pub(crate) fn hold_turns(&self) -> TurnHold<'_> {
        self.observe(Event::TurnsHeld);
        TurnHold(self)
    }

    pub(super) fn summary(&self) -> SessionSummary {
        self.core.lock().summary(self.now_ms())
    }

    pub(super) fn journal_length(&self) -> u64 {
        self.core.lock().journal().length
    }

    /// Carries out the core's actions until it closes the run. Returns whether everything is stored. `ended` is cancelled once the
    /// program has ended.
    pub(super) async fn carry_out(self: &Arc<Self>, ended: &CancellationToken) -> bool {
        let (mut jobs, mut connection) = (FuturesUnordered::new(), self.sessions.node_connection.subscribe());
        let mut problem = String::new();
        let held = Arc::new(Notify::new());
        let _watch = self.watch_gate(&held);
        loop {
            let now_ms = self.now_ms();
            let (actions, wake_at_ms) = {
                let mut core = self.core.lock();
                if core.has_ended() {
                    ended.cancel();
                }
                if core.problem(now_ms) != problem {
                    problem = core.problem(now_ms).into();
                    (!problem.is_empty()).then(|| warn!(session = self.session_dir.session, problem));
                }
                (core.next_actions(now_ms), core.wake_at_ms(now_ms))
            };
            for action in actions {
                let Some(job) = action.job() else {
                    return matches!(action, Action::Close { is_stored: true });
                };
                jobs.push(async move { Event::Done(job, outcome_of(&Box::pin(self.perform(action)).await)) });
            }
            tokio::select! {
                Some(done) = jobs.next() => self.observe(done),
                () = self.observed.notified() => {}
                () = held.notified() => self.observe(Event::CallHeld),
                Ok(()) = connection.changed() => self.observe(Event::Reconnected),
                () = tokio::time::sleep(Duration::from_millis(wake_at_ms - now_ms)) => {}
            }
        }
    }

    async fn perform(self: &Arc<Self>, action: Action) -> Result<(), Error> {
        match action {
            Action::Look => self.look().await?,
            Action::Write(entry) => self.with_journal(|run, journal| run.write_entry(journal, entry)).await?,
            Action::Permit(permit) => self.session_dir.publish_permit(permit).await?,
            // These two tell the core their outcome themselves.
            Action::Upload => drop(self.upload_journal().await),
            Action::Checkpoint { reason, large_files, resends } => {
                Box::pin(self.store(reason, large_files, resends)).await
            }
            Action::Report => {
                if self.summary().closed && self.plan.ended_ms == 0 {
                    self.record_token_counts().await.ok();
                    self.sessions.meter.flush(&self.plan.runner).await;
                }
                self.report_summary().await;
            }
            Action::Mail { call, ticket } => Box::pin(self.collect_mail(call, ticket)).await?,
            Action::AwaitMail => self.sessions.mail_waiters.wait(&self.session_dir.session).await,
            // A shim that does not answer must not hold up a later, forced stop.
            Action::Park { force } => {
                drop(
                    self.shim().map(|shim| {
                        tokio::spawn(async move { shim.stop(force, pressure::EXIT_REASON).await })
                    }),
                );
            }
            Action::Close { .. } => {}
        }
        Ok(())
    }

    /// Runs a blocking operation on the journal, and tells the core what the journal has then.
    pub(super) async fn with_journal<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Journal) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let run = Arc::clone(self);
        run_blocking(move || {
            let mut journal = run.journal.lock();
            let result = work(&run, &mut journal);
            run.new_facts(&journal).into_iter().for_each(|facts| run.observe(facts));
            Ok(result?)
        })
        .await
    }

    fn write_entry(&self, journal: &mut Journal, entry: Entry) -> std::io::Result<()> {
        let is_end = matches!(entry, Entry::End { .. });
        let records = journal.records_for(entry);
        if is_end && !records.is_empty() {
            let stop = Stop { was_in_setup: !self.has_started(), ..self.core.lock().describe_stop() };
            let mut summary = self.summary();
            let reports = self.sessions.meter.last_reports(&self.plan.runner, &summary);
            journal.queue([reports, Record::Stop(stop.into())]);
            journal.queue(records);
            // Only the end tells which calls were cut short. A restored cluster reads the newest of these records.
            let remarks = journal.interruption_remarks();
            if let Some(report) = summary.report.as_mut().filter(|report| report.interruptions != remarks) {
                report.interruptions = remarks;
                journal.queue([self.sessions.meter.last_reports(&self.plan.runner, &summary)]);
            }
            return journal.append([]);
        }
        journal.append(records)
    }

    fn new_facts(&self, journal: &Journal) -> Option<Event> {
        (journal.length != self.journal_length())
            .then(|| journal.facts())?
            .map(|facts| Event::Journal(facts.into()))
    }

    fn record_checks(&self, journal: &mut Journal, has_ended: bool) {
        if !self.plan.work.is_task && !self.plan.work.follows(&self.plan.start) {
            return;
        }
        let secrets = self.secrets();
        let verdict = super::terms::read_verdict(&self.session_dir, &secrets)
            .ok()
            .filter(|verdict| *verdict != journal.verdict);
        let tests =
            verdict.as_ref().and_then(|_| super::terms::read_test_history(&self.session_dir, &secrets).ok());
        let tests = tests.filter(|tests| *tests != journal.change.tests);
        journal.queue(tests.map(|tests| stratavore_journal::change::Event::Tests(tests).into()));
        let rule_notes = verdict.iter().flat_map(|verdict| &verdict.rule_notes);
        let new_notes = rule_notes.filter(|note| !journal.verdict.rule_notes.contains(note));
        let mark = stratavore_journal::publishing::RULE_NOTE_MARK;
        let said = new_notes.map(|note| Record::Said { role: "note".into(), text: format!("{mark}{note}") });
        let said = Vec::from_iter(said);
        journal.queue(said);
        journal.queue(verdict.map(|verdict| Record::Verdict(verdict.into())));
        if has_ended && !journal.verdict.tests.is_empty() && !journal.has_test_list {
            journal.queue(super::terms::read_test_list(&self.session_dir, &secrets).ok().map(Record::Tests));
        }
    }

    fn read_start(&self, secrets: &[String], has_ended: bool) -> stratavore_proto::v1::SessionStart {
        let log = StartLog::read(&self.session_dir, &self.plan);
        self.has_started.store(log.is_complete, Ordering::Relaxed);
        let mut start = log.to_proto(&self.plan, secrets, has_ended);
        start.preview.iter_mut().for_each(|report| report.is_unused = self.is_unused_preview());
        // The session may have added the section.
        start.has_preview |= has_ended
            && self.plan.preview.is_none()
            && super::preview::read_settings(&self.session_dir, &self.plan).is_ok();
        start
    }

    /// Brings the journal up to date, and tells the core what the program is doing.
    pub(super) async fn look(self: &Arc<Self>) -> Result<(), Error> {
        self.with_journal(|run, journal| {
            let (Self { sessions, session_dir, plan, .. }, secrets) = (run, &run.secrets());
            let has_ended = runner_state(sessions, plan).is_none();
            let status = session_dir.owner.status(plan.start.kind, session_dir.coding_agent_home())?;
            journal.queue(run.run_dir().and_then(|dir| run.traffic.lock().next_record(&dir, has_ended)));
            run.record_checks(journal, has_ended);
            run.record_setup(journal);
            let report = super::forge::read_report(run, journal.report_id.as_deref());
            // Before the transcripts, so that the record of a call follows every result that they had when it was made.
            let gate = run.look_at_gate();
            let held_calls = gate.as_ref().map_or(&[][..], |gate| &gate.held_calls);
            let mut caught_up = journal.catch_up(session_dir, plan, secrets, held_calls);
            // After the transcript, since its place says to which turn it belongs.
            if let Some(report) = report {
                caught_up = caught_up
                    .and_then(|asking| journal.append([Record::Report(report.into())]).map(|()| asking));
            }
            let shown = match journal.reader.activity(&status) {
                Activity::Unknown => (run.state_of_command(), String::new(), 0),
                Activity::Working => (SessionState::Working, String::new(), 0),
                Activity::Waiting { what } => (SessionState::Waiting, what, 0),
                Activity::Idle => (SessionState::Idle, String::new(), 0),
                Activity::Throttled { until_ms } => {
                    (SessionState::Throttled, sessions.meter.last_error(&plan.runner), until_ms.unwrap_or(0))
                }
                Activity::Failed { error } => (SessionState::Failed, error, 0),
            };
            // The proxy can hold a request back, for a rate limit or a budget. Waiting for a person matters more than both.
            let held = sessions.meter.held_request_status(&plan.runner, run.summary().until_ms);
            let held = held.filter(|(state, why, _)| *state != SessionState::Parked || !run.end_repair(why));
            let can_wait = plan.work.is_task && !has_ended && held.is_none();
            let outage = can_wait.then(|| super::outage::read(run, secrets)).flatten();
            let held = held.or_else(|| {
                Some((SessionState::Throttled, String::new(), outage.as_ref()?.retry_at_ms.unwrap_or(0)))
            });
            let (state, detail, until_ms) =
                held.filter(|_| shown.0 != SessionState::Waiting).unwrap_or(shown);
            // Checked after the status was read: a program that is being stopped ends its turn, and would look idle.
            let process = if has_ended {
                let dir = plan.runner.parse().map(|key| sessions.registry.data_dir().epoch_dir(&key));
                Process::Ended(dir.ok().and_then(|dir| exit::read(&dir).ok()??.observation?.exit))
            } else if run.is_running() && !run.is_paused() {
                Process::Running
            } else {
                Process::Changing
            };
            let is_attached = run.shim().is_some_and(|shim| shim.observation().viewers > 0);
            let (asking, outcome) =
                caught_up.map_or_else(|error| (None, Err(error)), |asking| (Some(asking), Ok(())));
            let look = Look {
                process,
                state,
                detail: redact(secrets, detail),
                until_ms,
                outage,
                cause: status.cause.filter(|_| state == SessionState::Failed),
                is_attached,
                asking,
                gate,
            };
            // A preview's report also says whether it is in use.
            let start = (!run.has_started() || has_ended || plan.preview.is_some())
                .then(|| Event::Starting(Box::new(run.read_start(secrets, has_ended))));
            // Both at once, so that no report has the new state with the old number of turns.
            let events = run.new_facts(journal).into_iter().chain(start).chain([Event::Looked(look.into())]);
            let mut core = run.core.lock();
            events.for_each(|event| core.observe(event, run.now_ms()));
            drop(core);
            run.observed.notify_one();
            outcome?;
            let summary = journal.reader.summary();
            let progress = [summary.input_tokens, summary.output_tokens, summary.cache_tokens];
            let progress = progress.into_iter().fold(summary.turns.into(), u64::wrapping_add);
            if progress != run.metered.load(Ordering::Relaxed) {
                sessions.meter.record_transcript_usage(&plan.runner, &summary)?;
                run.metered.store(progress, Ordering::Relaxed);
            }
            Ok(())
        })
        .await
    }

    /// Records the transcripts' token counts for budgets.
    pub(super) async fn record_token_counts(self: &Arc<Self>) -> Result<(), Error> {
        self.with_journal(|run, journal| {
            run.sessions.meter.record_transcript_usage(&run.plan.runner, &journal.reader.summary())
        })
        .await
    }

    /// Uploads the journal, and returns when a majority of the nodes has all of it.
    pub(super) async fn upload_journal(&self) -> Result<(), Error> {
        let mut uploaded = self.uploaded.lock().await;
        let (length, epoch) = (self.journal_length(), self.plan.epoch);
        let (key, path) =
            (names::journal(&self.session_dir.session, epoch), self.session_dir.journal_path(epoch));
        let sent = remote::upload(&self.gateway, &key, &path, *uploaded, length).await;
        *uploaded = if sent.is_ok() { length.max(*uploaded) } else { *uploaded };
        self.observe(Event::Uploaded(outcome_of(&sent).map(|()| length)));
        sent
    }

    /// Returns when the cluster has committed the current summary.
    pub(super) async fn report_summary(&self) {
        let _in_order = self.report_lock.lock().await;
        let summary = self.core.lock().take_report(self.now_ms());
        if let Some(summary) = summary {
            self.sessions.pending_summaries.submit(&self.session_dir.session, self.plan.epoch, summary).await;
        }
    }
}

//! The state machine of one run of a session, from the moment its files are in place until its host has nothing more to store.
//!
//! It is level-triggered: [`Run::observe`] only notes what is so, and [`Run::next_actions`] derives what to do from that. Nothing
//! in it must survive the host agent, since a new one starts again from the journal.

mod calls;
mod files;

use std::collections::BTreeMap;

use stratavore_adapter::Mode;
use stratavore_adapter::mail::Wants;
use stratavore_checkpoint::LargeFiles;
use stratavore_journal::{CheckpointReason, Ending};
use stratavore_proto::SessionState;
use stratavore_proto::v1::SessionSummary;
use stratavore_proto::v1::mail_call::Take;

use super::interruption::describe_failure;
use super::message_fetcher::MessageFetcher;
use super::progress::without_progress;
use super::step_gate::StepGate;
use super::step_pace::StepPace;
use super::{Action, Entry, Event, Job, JournalFacts, Look, Process, Settings, verdict};

const LOOK_INTERVAL_MS: u64 = 200;
/// Each report costs an entry in the Raft log. So while the program works, token counts, its last sentence and
/// the checkpoints within its turn wait this long. Whoever needs the newest files reads the journal.
const PROGRESS_INTERVAL_MS: u64 = 15_000;
const PEEK_INTERVAL_MS: u64 = 1000;
const RETRY_DELAY_MS: u64 = 5000;
/// The next host goes on after two minutes without a word from this one, so a longer upload is reported as a problem.
const SLOW_CLOSE_MS: u64 = 60_000;
/// How long the next turn waits for the transcript to show the end of the last one. A slash command may never appear there.
const TURN_END_WAIT_MS: u64 = 2000;
/// How long it waits for the last turn's checkpoint. A program that is about to end has less patience.
const TURN_CHECKPOINT_WAIT_MS: u64 = 15_000;
const LAST_CHECKPOINT_WAIT_MS: u64 = 5000;
/// The exit code of a runner that could not start its program, as `env` and shells have it.
pub const NOT_STARTED: u8 = 125;

/// The steps of a run. Those after `Running` follow one another, each when no job of the one before is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Phase {
    #[default]
    Running,
    WriteEnd,
    StoreFiles,
    WriteStored,
    StoreJournal,
    Confirm,
    Report,
    Close,
    Closed,
}

#[derive(Debug, Clone, Default)]
pub struct Run {
    settings: Settings,
    phase: Phase,
    journal: JournalFacts,
    look: Look,
    /// Before the first look, the summary says nothing about the program.
    has_looked: bool,
    /// The program's state when it last ran undisturbed. One that is being stopped ends its turn, and would look idle.
    undisturbed: SessionState,
    fetcher: MessageFetcher,
    /// When the driver last asked for a message.
    asked_at_ms: u64,
    /// How many moves wait for the end of the turn.
    turn_holds: u32,
    /// For each job: `None` while it is under way, else the time before which it is not begun again.
    jobs: BTreeMap<Job, Option<u64>>,
    uploaded: u64,
    /// The summary when the running upload began, with the journal's length then, and the newest that the store covers.
    uploading: Option<(SessionSummary, u64)>,
    covered: Option<SessionSummary>,
    /// `None` if the cluster might have lost it.
    reported: Option<SessionSummary>,
    reported_at_ms: u64,
    /// When, and after which turn, a checkpoint was last tried.
    attempted: (u64, u32),
    /// How many steps had finished then.
    attempted_steps: u64,
    pace: StepPace,
    gate: StepGate,
    /// A call has begun to wait since the last look began.
    has_new_held_call: bool,
    drained_at_ms: Option<u64>,
    must_resend: bool,
    is_checking: bool,
    parks: Option<bool>,
    ended_at_ms: u64,
    disk_problem: String,
    has_had_disk_problem: bool,
    upload_problem: String,
    files_problem: String,
}

impl Run {
    #[must_use]
    pub fn new(settings: Settings, now_ms: u64) -> Self {
        let SessionSummary { activity, detail, closed, .. } = &settings.summary;
        Self {
            phase: if *closed { Phase::StoreFiles } else { Phase::Running },
            look: Look { state: SessionState::parse(activity), detail: detail.clone(), ..Look::default() },
            attempted: (now_ms, 0),
            must_resend: true,
            settings,
            ..Self::default()
        }
    }

    #[must_use]
    pub const fn journal(&self) -> &JournalFacts {
        &self.journal
    }

    #[must_use]
    pub const fn is_within_turn(&self) -> bool {
        self.undisturbed.is_within_turn()
    }

    /// Whether a chat has ended its turn, and will not be given another while [`Event::TurnsHeld`] lasts.
    #[must_use]
    pub fn is_held_between_turns(&self, now_ms: u64) -> bool {
        self.is_held()
            && self.fetcher.is_asked()
            && !self.fetcher.is_for_corrections()
            && !self.is_under_way(Job::Mail)
            && !self.is_saving_turn(now_ms)
    }

    /// A task takes all of its messages in one turn, so it need not be held.
    fn is_held(&self) -> bool {
        self.turn_holds > 0 && self.settings.mode == Mode::Chat
    }

    /// Whether the edits of a turn that began now could get into the checkpoint of the last one.
    fn is_saving_turn(&self, now_ms: u64) -> bool {
        let asking = &self.fetcher.asking;
        let (turns, is_correction) = (self.journal.summary.turns, self.fetcher.is_for_corrections());
        if is_correction && self.journal.in_turn {
            return false;
        }
        let is_untaken = turns > self.attempted.1 || self.is_under_way(Job::Checkpoint);
        let wait_ms = if turns > self.journal.checkpointed_turn && is_untaken {
            if asking.wants == Wants::Last { LAST_CHECKPOINT_WAIT_MS } else { TURN_CHECKPOINT_WAIT_MS }
        } else if !is_correction
            && asking.done.last().is_some_and(|id| self.journal.in_turn || self.journal.pending.contains(id))
        {
            TURN_END_WAIT_MS
        } else {
            0
        };
        now_ms < self.asked_at_ms + wait_ms
    }

    pub fn observe(&mut self, event: Event, now_ms: u64) {
        match event {
            Event::Journal(journal) => {
                self.fetcher.see_journal(&journal);
                self.journal = *journal;
            }
            Event::Looked(look) => self.see_look(*look, now_ms),
            Event::Uploaded(Ok(length)) => {
                self.uploaded = self.uploaded.max(length);
                self.upload_problem.clear();
                if let Some((summary, _)) = self.uploading.take_if(|(_, needed)| *needed <= length) {
                    self.covered = Some(summary);
                }
            }
            Event::Uploaded(Err(error)) => {
                self.upload_problem = format!("the transcript is not stored: {error}")
            }
            Event::Checkpointed(outcome) => self.files_problem = problem_of(outcome),
            Event::FilesRead(duration_ms) => self.pace.record(duration_ms),
            Event::Collected(collected) => self.fetcher.finish_call(Some(collected)),
            Event::Done(job, outcome) => self.finish(job, outcome, now_ms),
            Event::Reconnected => {
                (self.must_resend, self.reported, self.fetcher.is_empty) = (true, None, false)
            }
            Event::MemoryShort { force } => self.parks = Some(force),
            Event::TurnsHeld => self.turn_holds += 1,
            Event::TurnsReleased => self.turn_holds = self.turn_holds.saturating_sub(1),
            Event::CallHeld => self.has_new_held_call = true,
            Event::Drained => self.drained_at_ms = self.drained_at_ms.or(Some(now_ms)),
            Event::Checking(is_checking) => self.is_checking = is_checking,
            Event::Rewound => self.settings.summary.apart = true,
            Event::Starting(start) => self.settings.summary.start = Some(*start),
        }
    }

    fn see_look(&mut self, mut look: Look, now_ms: u64) {
        // A wait after a transient failure is between turns: in the setup, in an assessment, or after the failed turn.
        if look.process == Process::Running && look.state != SessionState::Running && look.outage.is_none() {
            self.undisturbed = look.state;
        }
        // Without a driver, only the transcript shows that the first message has had its turn.
        let is_first_done = !self.settings.takes_messages && self.journal.has_ended_turn;
        if let Some(asking) = look.asking.take() {
            self.fetcher.see_turns(
                if is_first_done { &self.settings.first_ids } else { &asking.done },
                &self.journal,
                now_ms,
            );
            if asking.ticket != self.fetcher.asking.ticket {
                // The driver may have given back messages that the cluster counts as taken, and so does not announce.
                (self.asked_at_ms, self.fetcher.is_empty) = (now_ms, false);
            }
            self.fetcher.asking = asking;
            // The transcripts are complete.
            if matches!(look.process, Process::Ended(_)) {
                self.phase = self.phase.max(Phase::WriteEnd);
            }
        }
        if let Process::Ended(exit) = &look.process {
            if let Some(failure) =
                exit.as_ref().and_then(describe_failure).filter(|_| look.state != SessionState::Failed)
            {
                (look.state, look.detail) = (
                    SessionState::Failed,
                    format!("{failure}; run `stratavore logs {}`", self.settings.name),
                );
            }
            self.ended_at_ms = if self.ended_at_ms == 0 { now_ms.max(1) } else { self.ended_at_ms };
        }
        (self.look, self.has_looked) = (look, true);
    }

    fn finish(&mut self, job: Job, outcome: Result<(), String>, now_ms: u64) {
        let has_failed = outcome.is_err() || (job == Job::Upload && !self.upload_problem.is_empty());
        let pause_ms = match job {
            Job::Look => LOOK_INTERVAL_MS,
            // The cluster announces a message for as long as nobody has taken it.
            Job::AwaitMail if self.takes_only_interrupts() => PEEK_INTERVAL_MS,
            // The last steps are tried once.
            _ if has_failed && (self.phase == Phase::Running || job == Job::Write) => RETRY_DELAY_MS,
            _ => 0,
        };
        self.jobs.insert(job, Some(now_ms + pause_ms));
        match job {
            Job::Mail => self.fetcher.finish_call(None),
            Job::AwaitMail => self.fetcher.is_empty = false,
            Job::Checkpoint => self.pace.finish(self.journal.has_outdated_files, now_ms),
            Job::Permit if has_failed => self.gate.forget_published(),
            _ => {}
        }
        if matches!(job, Job::Look | Job::Write) {
            (self.disk_problem, self.has_looked) = (problem_of(outcome), true);
            self.has_had_disk_problem |= !self.disk_problem.is_empty();
        }
    }

    #[must_use]
    pub const fn has_ended(&self) -> bool {
        self.ended_at_ms != 0
    }

    /// Why the store lacks some of the session's work. Empty if nothing has failed.
    #[must_use]
    pub fn problem(&self, now_ms: u64) -> &str {
        let is_slow =
            self.phase < Phase::Report && self.has_ended() && now_ms > self.ended_at_ms + SLOW_CLOSE_MS;
        let slow = if is_slow { "not stored yet: the upload is still running" } else { "" };
        [self.upload_problem.as_str(), &self.files_problem, &self.disk_problem, slow]
            .into_iter()
            .find(|text| !text.is_empty())
            .unwrap_or_default()
    }

    /// The summary as it is now.
    #[must_use]
    pub fn summary(&self, now_ms: u64) -> SessionSummary {
        let SessionSummary { tree, port, task, apart, closed, start, .. } = &self.settings.summary;
        let (has_ended, verdict) = (*closed || self.has_ended(), &self.journal.verdict);
        // A message that has waited for the checks begins its turn while their verdict is still `running`.
        let is_stale = verdict.state == stratavore_proto::CheckStatus::Running
            && matches!(self.look.state, SessionState::Working | SessionState::Waiting);
        let checks = verdict::report(verdict, has_ended).filter(|_| !is_stale);
        // Only the summary says `working` during the checks: a stop then interrupts no turn.
        let (state, detail) = match self.look.state {
            SessionState::Failed if has_ended && !verdict.problem.is_empty() => {
                (SessionState::Failed, &verdict.problem)
            }
            SessionState::Idle if !has_ended && self.settings.has_verdict => {
                (SessionState::Working, &self.look.detail)
            }
            SessionState::Running | SessionState::Idle if !has_ended && checks.is_some() => {
                (SessionState::Working, &self.look.detail)
            }
            state => (state, &self.look.detail),
        };
        let mut change = self.journal.summary.change.clone();
        if let Some(change) =
            change.as_mut().filter(|change| self.is_checking && !has_ended && change.check_status().is_due())
        {
            change.checks = stratavore_proto::CheckStatus::Running.as_str().into();
            change.report = None;
        }
        SessionSummary {
            change,
            activity: state.as_activity().into(),
            detail: detail.clone(),
            checks,
            report: self
                .settings
                .task
                .as_ref()
                .filter(|_| has_ended)
                .map(|task| task.report(&self.journal, self.look.cause)),
            until_ms: self.look.until_ms,
            outage: self.look.outage.clone(),
            attached: self.look.is_attached && self.look.process == Process::Running,
            problem: self.problem(now_ms).into(),
            takes_messages: self.settings.takes_messages
                && !self.fetcher.is_closed
                && self.fetcher.asking.wants != Wants::Never,
            closed: *closed || self.phase >= Phase::Report,
            tree: tree.clone(),
            port: *port,
            task: *task,
            missing: if *task { &self.journal.missing_in_task } else { &self.journal.summary.missing }
                .clone(),
            apart: *apart,
            start: start.clone(),
            ..self.journal.summary.clone()
        }
    }

    /// The newest summary that refers to nothing that the store lacks (rule S6), unless it says that the store lacks something.
    fn reportable(&self, now_ms: u64) -> Option<SessionSummary> {
        let summary = self.summary(now_ms);
        if self.uploaded >= self.journal.length || !summary.problem.is_empty() {
            Some(summary)
        } else {
            self.covered.clone()
        }
    }

    /// The summary to send, if the cluster lacks it. The caller sends summaries in the order in which it takes them.
    pub fn take_report(&mut self, now_ms: u64) -> Option<SessionSummary> {
        let summary = self.reportable(now_ms).filter(|summary| self.reported.as_ref() != Some(summary))?;
        (self.reported, self.reported_at_ms, self.covered) = (Some(summary.clone()), now_ms, None);
        Some(summary)
    }

    fn is_report_due(&self, now_ms: u64) -> bool {
        self.reportable(now_ms).is_some_and(|summary| {
            self.reported.as_ref().is_none_or(|reported| {
                without_progress(&summary) != without_progress(reported)
                    || (summary != *reported && now_ms > self.reported_at_ms + PROGRESS_INTERVAL_MS)
            })
        })
    }

    fn is_under_way(&self, job: Job) -> bool {
        self.jobs.get(&job) == Some(&None)
    }

    fn can_begin(&self, job: Job, now_ms: u64) -> bool {
        self.jobs.get(&job).is_none_or(|next| next.is_some_and(|next_ms| now_ms >= next_ms))
    }

    /// When [`Self::next_actions`] must be called again if nothing is observed before.
    #[must_use]
    pub fn wake_at_ms(&self, now_ms: u64) -> u64 {
        self.jobs
            .values()
            .flatten()
            .copied()
            .filter(|at| *at > now_ms)
            .fold(now_ms + LOOK_INTERVAL_MS, u64::min)
    }

    /// What to begin now. Each action but `Close` must be followed by [`Event::Done`].
    pub fn next_actions(&mut self, now_ms: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        if !self.is_under_way(Job::Look) && std::mem::take(&mut self.has_new_held_call) {
            self.jobs.remove(&Job::Look);
        }
        for job in [
            Job::Park,
            Job::Look,
            Job::Write,
            Job::Upload,
            Job::Permit,
            Job::Checkpoint,
            Job::Report,
            Job::Mail,
            Job::AwaitMail,
        ] {
            // A problem is also reported during the last steps, since the next host must wait for it.
            let is_allowed = self.phase == Phase::Running
                || (job == Job::Report
                    && self.phase < Phase::Report
                    && !self.settings.summary.closed
                    && !self.problem(now_ms).is_empty());
            if is_allowed
                && self.can_begin(job, now_ms)
                && let Some(action) = self.routine(job, now_ms)
            {
                self.jobs.insert(job, None);
                actions.push(action);
            }
        }
        if let Some(action) = self.last_step(now_ms) {
            self.jobs.extend(action.job().map(|job| (job, None)));
            actions.push(action);
        }
        actions
    }

    /// What `job` has to do while the program runs.
    fn routine(&mut self, job: Job, now_ms: u64) -> Option<Action> {
        // On a full disk the program would drop the lines of a new turn.
        let may_begin_turn = self.look.process == Process::Running
            && self.parks.is_none()
            && self.disk_problem.is_empty()
            && !(if self.fetcher.is_for_corrections() { self.is_drained() } else { self.is_held() })
            && !self.is_saving_turn(now_ms);
        match job {
            Job::Park => self.parks.take().map(|force| Action::Park { force }),
            Job::Look => Some(Action::Look),
            Job::Write => {
                let ids = self.fetcher.unrecorded(Some(now_ms));
                ids.iter()
                    .any(|id| self.journal.pending.contains(id))
                    .then_some(Action::Write(Entry::Handled(ids)))
            }
            Job::Upload => (self.uploaded < self.journal.length).then(|| {
                self.uploading = self.has_looked.then(|| (self.summary(now_ms), self.journal.length));
                Action::Upload
            }),
            Job::Permit => self.next_permit(now_ms).map(Action::Permit),
            Job::Checkpoint => {
                let (reason, large_files) = self.due_checkpoint(now_ms).unzip();
                let (large_files, resends) =
                    (large_files.unwrap_or_default(), std::mem::take(&mut self.must_resend));
                (reason.is_some() || resends).then_some(Action::Checkpoint { reason, large_files, resends })
            }
            Job::Report => (self.has_looked && self.is_report_due(now_ms)).then_some(Action::Report),
            // The row says that the session works before it says that no message waits.
            Job::Mail if self.is_under_way(Job::Report) => None,
            Job::Mail if may_begin_turn && self.takes_only_interrupts() => {
                let (call, ticket) = self.fetcher.call_for_interrupt(self.uploaded)?;
                Some(Action::Mail { call, ticket })
            }
            Job::Mail => {
                let takes_all = self.settings.mode == Mode::Task || self.fetcher.is_for_corrections();
                let take = if takes_all { Take::All } else { Take::Next };
                let (call, ticket) = self.fetcher.call(
                    if may_begin_turn { take } else { Take::Nothing },
                    self.uploaded,
                    false,
                )?;
                Some(Action::Mail { call, ticket })
            }
            Job::AwaitMail => {
                (self.fetcher.is_asked() && self.fetcher.is_empty && !self.is_under_way(Job::Mail))
                    .then_some(Action::AwaitMail)
            }
        }
    }

    /// The next step after the program's end. The next host waits for the report with which they end.
    fn last_step(&mut self, now_ms: u64) -> Option<Action> {
        let has_work =
            self.jobs.iter().any(|(job, next)| next.is_none() && !matches!(job, Job::AwaitMail | Job::Park));
        if has_work {
            return None;
        }
        loop {
            let (next, action) = match self.phase {
                Phase::Running | Phase::Closed => return None,
                // Until the disk has room, nothing can say where the conversation ends.
                Phase::WriteEnd if !self.journal.has_end => {
                    return self.can_begin(Job::Write, now_ms).then(|| Action::Write(self.end_entry()));
                }
                Phase::WriteEnd => (Phase::StoreFiles, None),
                Phase::StoreFiles => (
                    Phase::WriteStored,
                    Some(Action::Checkpoint {
                        reason: Some(CheckpointReason::End),
                        large_files: LargeFiles::Store,
                        resends: true,
                    }),
                ),
                Phase::WriteStored => {
                    let is_due = self.files_problem.is_empty() && !self.journal.are_files_stored;
                    (Phase::StoreJournal, is_due.then_some(Action::Write(Entry::FilesStored(true))))
                }
                Phase::StoreJournal => {
                    (Phase::Confirm, (self.uploaded < self.journal.length).then_some(Action::Upload))
                }
                Phase::Confirm => {
                    // Only the last checkpoint has made sure that a restored store has what `uploaded` says.
                    let length = if self.files_problem.is_empty() { self.journal.length } else { u64::MAX };
                    self.fetcher.repeat_confirmations(&self.journal, length);
                    let call =
                        self.fetcher.call(Take::Nothing, self.uploaded, self.upload_problem.is_empty());
                    (Phase::Report, call.map(|(call, ticket)| Action::Mail { call, ticket }))
                }
                Phase::Report => (Phase::Close, Some(Action::Report)),
                Phase::Close => {
                    (Phase::Closed, Some(Action::Close { is_stored: self.problem(now_ms).is_empty() }))
                }
            };
            self.phase = next;
            if action.is_some() {
                return action;
            }
        }
    }

    /// Says whether a turn was interrupted, so that the next run can continue it.
    fn end_entry(&self) -> Entry {
        let own_exit = match &self.look.process {
            Process::Ended(Some(exit)) if exit.reason == "exited" => Some(exit.code),
            _ => None,
        };
        let by_itself = own_exit.is_some_and(|code| code != Some(NOT_STARTED.into()));
        let (journal, current) = (&self.journal, &self.fetcher.asking.current);
        // A turn whose message the transcript lacks has not begun: that message is sent again.
        let has_begun = journal.has_ended_turn
            && (current.is_empty() || current.iter().any(|id| !journal.pending.contains(id)));
        // The stop itself can end the turn in the transcript.
        let was_busy = own_exit.is_none() && has_begun && (self.is_within_turn() || !current.is_empty());
        // In a terminal, Esc can end a turn without a transcript line.
        let is_idle_terminal = own_exit.is_none()
            && self.settings.mode == Mode::Terminal
            && matches!(self.undisturbed, SessionState::Idle | SessionState::Failed);
        let cut = !by_itself && !is_idle_terminal && (was_busy || journal.in_turn);
        let ending =
            Ending { code: own_exit.flatten(), was_asking: cut && self.undisturbed == SessionState::Waiting };
        Entry::End { handled: self.fetcher.unrecorded(None), cut, by_itself, ending }
    }
}

fn problem_of(outcome: Result<(), String>) -> String {
    outcome.err().map(|error| format!("not stored: {error}")).unwrap_or_default()
}

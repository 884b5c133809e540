//! A task's *result*: how it has ended, and which files are handed on (rule W5 in docs/internals/protocol.md). `decide` is the only
//! place that judges a task, and everything that shows or uses a task's success reads [`SessionRecord::result`].

use serde::Serialize;

use super::report::is_question;
use super::run::Purpose;
use super::{Mode, SessionRecord, SessionState, Workspace, checks, mailbox};
use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::id::{Epoch, RunnerId};
use crate::identity::Actor;
use crate::migration::OldRule;
use crate::runner::{Exit, RunnerRecord, RunnerSpec, RunnerState, Want};
use crate::state::State;
use crate::time::Millis;

/// See docs/concepts/checks.md.
const CHECKS_FAILED_EXIT_CODE: i32 = 10;
const STOPPED_EARLY: &str = "it was stopped before it had finished";

/// docs/concepts/results.md explains each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Outcome {
    Succeeded,
    Accepted,
    Failed,
    ChecksFailed,
    NeedsAnswer,
    Unstored,
    Stopped,
    Skipped,
}

/// The answer and the checks that belong to it are in the session's summary, which keeps them until the next run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TaskResult {
    pub outcome: Outcome,
    /// Why it has not succeeded by itself.
    pub reason: Option<String>,
    /// The run that is judged. `None` if none has begun.
    pub epoch: Option<Epoch>,
    /// The files with which that run has ended, and on which its checks ran. Once they are stored, only a person changes the result.
    pub checkpoint: Option<String>,
    pub acceptance: Option<Acceptance>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Acceptance {
    pub by: Actor,
    pub at: Millis,
    pub reason: Option<String>,
    /// The files at that moment. The person may have mended them.
    pub checkpoint: String,
}

/// The stop of a task's last request. It outlasts checks and updates, since those do not finish that request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct KeptStop {
    /// The one that was stopped.
    pub runner: RunnerId,
    /// As in [`TaskResult`].
    pub reason: String,
}

impl Outcome {
    pub const ALL: [Self; 8] = [
        Self::Succeeded,
        Self::Accepted,
        Self::Failed,
        Self::ChecksFailed,
        Self::NeedsAnswer,
        Self::Unstored,
        Self::Stopped,
        Self::Skipped,
    ];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Accepted => "accepted",
            Self::Failed => "failed",
            Self::ChecksFailed => "checks_failed",
            Self::NeedsAnswer => "needs_answer",
            Self::Unstored => "unstored",
            Self::Stopped => "stopped",
            Self::Skipped => "skipped",
        }
    }

    #[must_use]
    pub const fn is_success(self) -> bool {
        matches!(self, Self::Succeeded | Self::Accepted)
    }
}

impl TaskResult {
    /// The files that a successor gets.
    #[must_use]
    pub fn handed_checkpoint(&self) -> Option<&String> {
        self.acceptance.as_ref().map(|acceptance| &acceptance.checkpoint).or(self.checkpoint.as_ref())
    }
}

impl SessionRecord {
    /// Whether the cluster has started its last run, for a pull.
    #[must_use]
    pub fn is_woken(&self) -> bool {
        self.spec.publishing().is_some_and(|publishing| publishing.woken)
    }

    /// `None` while it runs, and after a good exit until its host has reported or is removed.
    /// A chat has one too, for the tasks that wait for it.
    #[must_use]
    pub fn result(&self, state: &State) -> Option<TaskResult> {
        if self.owning_runner(state).is_some() {
            return None;
        }
        let runner = self.runner.and_then(|id| state.runner(id));
        let is_final = |stored: &&TaskResult| {
            let is_failure_on_record =
                runner.is_none() && !self.has_succeeded && self.skipped_because().is_none();
            stored.epoch == self.resume_point.map(|point| point.epoch)
                && (stored.handed_checkpoint().is_some() || is_failure_on_record)
        };
        self.task
            .result
            .as_deref()
            .filter(is_final)
            .cloned()
            .or_else(|| decide(state, self, runner).map(|result| self.with_kept_acceptance(result)))
    }

    /// The result to show to people.
    #[must_use]
    pub fn task_result(&self, state: &State) -> Option<TaskResult> {
        self.is_task().then(|| self.result(state))?
    }

    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.task.result.as_ref().is_some_and(|result| result.acceptance.is_some())
    }

    #[must_use]
    pub fn edited_tests(&self) -> &[String] {
        match self.deciding_verdict() {
            Some(verdict) => &verdict.edited_tests,
            None => self.summary.report.as_ref().map_or(&[], |report| &report.edited_tests),
        }
    }

    /// What a person should know beside the outcome and its reason.
    #[must_use]
    pub fn remarks(&self, state: &State, result: &TaskResult) -> Vec<String> {
        let summary = &self.summary;
        let mut report = summary.report.clone();
        let mut checks = summary.checks.as_deref();
        let is_for_newest_files = result.checkpoint.as_ref() == Some(&summary.checkpoint);
        if let Some(verdict) = self.deciding_verdict().filter(|_| is_for_newest_files) {
            report.get_or_insert_default().edited_tests.clone_from(&verdict.edited_tests);
            checks = verdict.report.as_ref();
        }
        let mut remarks = Vec::from_iter(report.iter().flat_map(|report| report.remarks()));
        for check in checks
            .iter()
            .flat_map(|checks| &checks.results)
            .filter(|check| check.fails_on_base && !check.is_explained)
        {
            remarks.push(format!(
                "`{:.80}` {}, and fails on the base too, so new failures cannot be ruled out",
                check.command, check.failure
            ));
        }
        remarks.extend(self.predecessors().iter().filter_map(|predecessor| {
            let failure = predecessor.handed.as_ref()?.accepted_despite.as_ref()?;
            Some(format!("it builds on {}, which was accepted in spite of this: {failure}", predecessor.name))
        }));
        if let steps @ [_, ..] = self.proposed_steps() {
            remarks.push(format!(
                "approval starts a stack of {} pull requests: {}",
                steps.len(),
                steps.join("; ")
            ));
        } else if self.task.plan_part.as_ref().is_some_and(|part| part.has_next) {
            remarks.push("other tasks do the later steps of its plan; `stratavore pr` lists them".into());
        }
        if self.is_planning() && summary.own_changes() > 0 {
            remarks.push(
                "it has changed files already; nothing new is checked, published or handed on before the plan is approved".into(),
            );
        }
        if result.outcome == Outcome::Succeeded {
            let doubts = [
                (result.checkpoint.is_none(), "its files exist only in the project's directory"),
                (result.checkpoint.is_some() && summary.own_changes() == 0, "no files were changed"),
                (checks.is_none() && self.task.lacks_setup.is_none(), "no checks have run"),
                (is_question(&summary.last_sentence), "it ends with a question"),
            ];
            remarks.extend(doubts.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.into()));
        }
        if let Some(why) = self.task.lacks_setup.as_ref().filter(|_| checks.is_none()) {
            remarks.push(format!("it is untested, because {why}; `stratavore init` tries again"));
        }
        remarks.extend(self.advice_on_outdated_setup(state));
        remarks.extend(summary.describe_withheld().filter(|text| result.reason.as_ref() != Some(text)));
        // A warning about lost work quotes the same notice.
        let warnings = || summary.change.iter().flat_map(|change| &change.warnings);
        let is_news =
            |text: &&String| !text.is_empty() && warnings().all(|warning| !warning.text.ends_with(*text));
        remarks.extend(Some(&summary.missing).filter(is_news).cloned());
        remarks
    }

    /// The stop that still holds once a run with the spec `next` has ended.
    pub(super) fn stop_to_keep(&self, state: &State, next: &RunnerSpec) -> Option<Box<KeptStop>> {
        let is_for_publishing = next.publishing().is_some_and(|publishing| publishing.woken);
        let leaves_request = match next.session.as_ref()?.purpose() {
            Purpose::Check => true,
            // It would take the messages, and work on them.
            Purpose::Update => mailbox::waiting_count(state, self.id) == 0,
            _ => false,
        };
        if !leaves_request || is_for_publishing || state.has_old_rule(OldRule::ChecksForgetStops) {
            return None;
        }
        if matches!(self.spec.session.as_ref()?.purpose(), Purpose::Check | Purpose::Update) {
            return self.task.kept_stop.clone();
        }
        // Only its checks were stopped, so they are all that it lacks.
        if self.has_finished_requests() {
            return None;
        }
        // An accepted result has the reason too.
        let reason = self.result(state)?.reason.filter(|reason| reason.starts_with(STOPPED_EARLY))?;
        Some(Box::new(KeptStop { runner: self.runner?, reason }))
    }

    /// Whether its result is the stop of an earlier run.
    pub(super) fn stays_stopped(&self) -> bool {
        let (Some(stop), Some(result)) = (&self.task.kept_stop, &self.task.result) else { return false };
        result.reason.as_ref() == Some(&stop.reason)
    }

    /// The reason of a result for which lists show the session as `failed`.
    pub(super) fn shown_failure(&self) -> Option<&String> {
        let result = self.task.result.as_ref().filter(|_| self.is_task() && self.has_succeeded)?;
        let is_failure = matches!(result.outcome, Outcome::Failed | Outcome::ChecksFailed);
        result.reason.as_ref().filter(|_| is_failure)
    }

    /// Its newest checkpoint, if its host has stored the whole run.
    pub(crate) fn stored_checkpoint(&self) -> Option<&String> {
        let summary = &self.summary;
        (summary.closed && summary.problem.is_empty() && !summary.checkpoint.is_empty())
            .then_some(&summary.checkpoint)
    }

    /// Whether the report that its last run is stored can no longer come.
    pub(crate) fn is_left_unstored(&self, state: &State) -> bool {
        let is_removed = |host| state.host(host).is_none_or(|host| host.state == crate::HostState::Removed);
        !state.has_old_rule(OldRule::NoResults)
            && self.stored_checkpoint().is_none()
            && self.resume_point.is_some_and(|point| is_removed(point.host))
    }

    fn skipped_because(&self) -> Option<&String> {
        self.step.as_ref().map(|step| &step.skipped_because).filter(|cause| !cause.is_empty())
    }

    /// Whether the person has its files without the store.
    #[must_use]
    pub fn works_in_place(&self) -> bool {
        self.spec.session.as_ref().is_some_and(|spec| {
            matches!(spec.workspace, Workspace::Auto | Workspace::Path) && spec.repository.is_none()
        })
    }
}

/// A program may exit with 0 when it is told to stop, but the exit then has another reason.
pub(crate) fn is_good_exit(state: RunnerState, exit: Option<&Exit>) -> bool {
    state == RunnerState::Terminated
        && exit.is_some_and(|exit| exit.code == Some(0) && exit.reason == "exited")
}

/// Judges a session that has no owner. `runner` is its last, unless that row is gone.
fn decide(state: &State, session: &SessionRecord, runner: Option<&RunnerRecord>) -> Option<TaskResult> {
    let has_exited_well =
        runner.map_or(session.has_succeeded, |runner| is_good_exit(runner.state, runner.exit.as_deref()));
    let mut failure = if let Some(cause) = session.skipped_because() {
        Some((Outcome::Skipped, cause.clone()))
    } else if !has_exited_well {
        Some(failure_of_exit(session, runner))
    } else if session.summary.closed && session.is_planning() {
        Some(session.outcome_of_planning())
    } else if session.summary.closed {
        failure_of_work(session)
            .or_else(|| failure_of_storing(session))
            .or_else(|| session.failure_of_lost_settings(runner))
    } else if session.is_left_unstored(state) {
        Some((Outcome::Unstored, "its host was removed before it had stored the end of the work".into()))
    } else {
        return None;
    };
    if let Some(stop) = &session.task.kept_stop {
        // A check or an update that has itself gone wrong says so.
        let is_carried_out = match &failure {
            Some((Outcome::ChecksFailed, _)) => true,
            Some((Outcome::Unstored, _)) => false,
            _ => has_exited_well,
        };
        if is_carried_out {
            failure = Some((Outcome::Stopped, stop.reason.clone()));
        }
    }
    Some(TaskResult {
        outcome: failure.as_ref().map_or(Outcome::Succeeded, |(outcome, _)| *outcome),
        reason: failure.map(|(_, reason)| reason),
        epoch: session.resume_point.map(|point| point.epoch),
        checkpoint: session.stored_checkpoint().cloned(),
        acceptance: None,
    })
}

fn failure_of_exit(session: &SessionRecord, runner: Option<&RunnerRecord>) -> (Outcome, String) {
    let summary = &session.summary;
    let reported = Some(&summary.detail)
        .filter(|detail| summary.state() == SessionState::Failed && !detail.is_empty())
        .cloned();
    let Some(runner) = runner else {
        return (
            Outcome::Failed,
            reported.unwrap_or_else(|| "the cluster has no record of a good end".into()),
        );
    };
    let cause = runner.reason.replace('_', " ");
    let code = runner.exit.as_ref().filter(|exit| exit.reason == "exited").and_then(|exit| exit.code);
    if runner.want != Want::Run {
        let what = if session.has_chat_ended_between_turns() {
            "its chat was stopped between turns"
        } else {
            STOPPED_EARLY
        };
        return (Outcome::Stopped, format!("{what} ({cause})"));
    }
    let is_for_checks =
        code == Some(CHECKS_FAILED_EXIT_CODE) && summary.check_state() == checks::CheckStatus::Failed;
    let reason = reported.unwrap_or_else(|| match code {
        Some(super::failed_start::NOT_STARTED_EXIT_CODE)
            if runner.epoch != session.resume_point.map(|point| point.epoch) =>
        {
            format!("it could not start; `stratavore logs {}` says why", runner.name)
        }
        Some(code) => format!("exited with {code}"),
        None => format!("it has ended before it had finished ({cause})"),
    });
    (if is_for_checks { Outcome::ChecksFailed } else { Outcome::Failed }, reason)
}

/// Coding agents also exit with 0 when they could do nothing.
pub(super) fn failure_of_work(session: &SessionRecord) -> Option<(Outcome, String)> {
    let summary = &session.summary;
    let spec = session.spec.session.as_ref().filter(|_| session.is_task())?;
    let Some(report) = &summary.report else {
        // A stored session might have had no checks after its chat.
        let is_unchecked =
            spec.mode == Some(Mode::Task) && spec.chat && !summary.task && summary.checks.is_none();
        return is_unchecked.then(|| (Outcome::Failed, "its host is too old to check a chat".into()));
    };
    if let Some(problem) = &report.problem {
        return Some((Outcome::Failed, problem.clone()));
    }
    // The exit code comes from inside the session, and the evidence does not.
    if let Some(evidence) = session.evidence().filter(|evidence| evidence.change.holds == Some(false)) {
        return Some((Outcome::ChecksFailed, evidence.change.text.clone()));
    }
    if summary.own_changes() > 0 || summary.checkpoint.is_empty() {
        return None;
    }
    if !report.elsewhere.is_empty() {
        return Some((
            Outcome::Failed,
            format!("all of its work would stay behind: {}", report.elsewhere.join(", ")),
        ));
    }
    if let Some(call) = report.denied.first().filter(|_| report.was_blocked) {
        return Some((Outcome::Failed, format!("it has changed no file, and was denied {call}")));
    }
    report
        .question()
        .map(|question| (Outcome::NeedsAnswer, format!("it has changed no file, and asks: {question}")))
}

pub(super) fn failure_of_storing(session: &SessionRecord) -> Option<(Outcome, String)> {
    let summary = &session.summary;
    let reason = match session.stored_checkpoint() {
        _ if session.works_in_place() => return None,
        Some(_)
            if summary
                .report
                .as_ref()
                .is_some_and(|report| report.withheld_from_start >= summary.withheld) =>
        {
            return None;
        }
        Some(_) => summary.describe_withheld()?,
        None if summary.problem.is_empty() => "it has stored no files".into(),
        None => summary.problem.clone(),
    };
    Some((Outcome::Unstored, reason))
}

/// Stores the results of the sessions that the entry has changed.
pub(crate) fn record(tx: &mut Tx<'_>) {
    if tx.state().has_old_rule(OldRule::NoResults) {
        return;
    }
    for id in std::collections::BTreeSet::from_iter(tx.changed_sessions()) {
        let Some(session) = tx.state().session(id).filter(|session| !session.deleted) else { continue };
        let result = session.result(tx.state()).map(Box::new);
        if result == session.task.result {
            continue;
        }
        let was_success = session.task.result.as_ref().map(|result| result.outcome.is_success());
        let is_success = result.as_ref().map(|result| result.outcome.is_success());
        let mut session = session.clone();
        session.task.result = result;
        match is_success.filter(|_| is_success != was_success && session.is_task()) {
            Some(true) => tx.emit_session_event(EventKind::TaskSucceeded, &session),
            Some(false) => tx.emit_session_event(EventKind::TaskFailed, &session),
            None => {}
        }
        tx.put(session.into());
    }
}

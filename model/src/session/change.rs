//! A session's *change* is all of its work, across its runs (rule G9 in docs/internals/protocol.md). Its host keeps the whole record in the
//! journal, and reports a summary of bounded size. People's decisions about the change are kept here.

use serde::Serialize;

use super::assessment::shorten;
use super::checks::CheckReport;
pub use super::checks::CheckStatus;
use super::result::{Acceptance, Outcome, TaskResult};
use super::{SHORT_TEXT_BYTES_MAX, SessionRecord, SessionSpec};
use crate::apply::reply::{Code, Rejected};
use crate::migration::OldRule;
use crate::{HostState, State};

/// Every node keeps these texts of all sessions in memory.
const DESCRIPTION_BYTES_MAX: usize = 4096;
const WARNING_BYTES_MAX: usize = 800;
/// A host reports one warning of each kind.
const WARNINGS_MAX: usize = 16;
const ARGUMENT_BYTES_MAX: usize = 2048;
/// The feature of a host that merges the commits which people push.
pub const PUSHES_FEATURE: &str = "pushes";
/// The kinds of warning on which decisions depend.
pub(super) const UNFINISHED: &str = "unfinished";
pub(super) const LOST_WORK: &str = "lost_work";
pub(super) const DETACHED_BASE: &str = "detached_base";
pub(crate) const UNRUN_SUITE: &str = "unrun_suite";

/// Begins the id of the warning that a node adds to the summary of a run that was replaced.
const LATE_PREFIX: &str = "late-";
const LATE_WARNINGS_MAX: usize = 4;
const DISMISSALS_MAX: usize = 64;

/// The API's message `SessionChange` describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Change {
    /// `None` if a run has reported since without saying.
    pub tree: Option<String>,
    pub base: Option<String>,
    pub branch: Option<String>,
    pub title: Option<String>,
    pub description: Option<String>,
    pub description_is_cut: bool,
    pub checks: String,
    pub report: Option<CheckReport>,
    pub warnings: Vec<Warning>,
    pub has_gap: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commands: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Warning {
    pub id: String,
    pub kind: String,
    pub text: String,
}

/// An acceptance that outlasts its run. It holds while the files and the base are the same.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct KeptAcceptance {
    pub acceptance: Acceptance,
    pub tree: String,
    pub base: Option<String>,
    /// The reason of the result that was accepted.
    pub failure: Option<String>,
    /// The checks had failed on those files.
    pub covers_checks: bool,
}

/// Makes a run work on a session's files without a new request to the model. The API's message of this name describes the variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum ChangeAction {
    Check,
    Fetch { url: String, branch: Option<String> },
    Upload { branch: String, commit: String, pack: String },
    Push { pack: String },
}

impl Warning {
    /// About the tool calls that the run with this journal made after the end of the conversation (rule S15).
    #[must_use]
    pub fn about_late_calls(journal_number: u64, text: String) -> Self {
        Self { id: format!("{LATE_PREFIX}{journal_number:x}"), kind: LOST_WORK.into(), text }
    }
}

impl super::task::TaskRecord {
    /// `replaced` is from the summary of a run that a later one has replaced. A host can send that again.
    pub(crate) fn keep_late_warning(&mut self, replaced: &Change) {
        let Some(warning) = replaced.warnings.iter().find(|warning| warning.id.starts_with(LATE_PREFIX))
        else {
            return;
        };
        self.late_warnings.retain(|known| known.id != warning.id);
        let is_late = |known: &Warning| known.id.starts_with(LATE_PREFIX);
        if self.late_warnings.iter().filter(|known| is_late(known)).count() >= LATE_WARNINGS_MAX
            && let Some(oldest) = self.late_warnings.iter().position(is_late)
        {
            self.late_warnings.remove(oldest);
        }
        self.late_warnings.push(warning.clone());
    }

    /// Adds the warnings and dismissals of the record that this one replaces. Some may be newer than this one.
    pub(crate) fn keep_warnings_of(&mut self, replaced: &Self) {
        for warning in &replaced.late_warnings {
            if self.late_warnings.iter().all(|known| known.id != warning.id) {
                self.late_warnings.push(warning.clone());
            }
        }
        self.add_dismissals(&replaced.dismissed_warnings);
    }

    /// The oldest are forgotten first.
    fn add_dismissals(&mut self, ids: &[String]) {
        let all = &mut self.dismissed_warnings;
        all.retain(|id| !ids.contains(id));
        all.extend_from_slice(ids);
        all.drain(..all.len().saturating_sub(DISMISSALS_MAX.max(ids.len())));
    }
}

impl Change {
    pub(super) fn truncate(&mut self) {
        if let Some(description) = &mut self.description {
            self.description_is_cut |= description.len() > DESCRIPTION_BYTES_MAX;
            shorten(description, DESCRIPTION_BYTES_MAX);
        }
        self.report.iter_mut().for_each(CheckReport::truncate);
        self.warnings.truncate(WARNINGS_MAX);
        self.warnings.iter_mut().for_each(|warning| shorten(&mut warning.text, WARNING_BYTES_MAX));
        let of_warnings = self.warnings.iter_mut().flat_map(|warning| [&mut warning.id, &mut warning.kind]);
        let optional =
            [&mut self.tree, &mut self.base, &mut self.branch, &mut self.title, &mut self.commands]
                .into_iter()
                .flatten();
        for text in optional.chain(of_warnings).chain([&mut self.checks]) {
            shorten(text, SHORT_TEXT_BYTES_MAX);
        }
    }

    /// What still holds after a report that says nothing about the change.
    pub(crate) fn without_files(&self) -> Self {
        Self {
            tree: None,
            base: None,
            checks: CheckStatus::Unknown.as_str().into(),
            report: None,
            has_gap: true,
            ..self.clone()
        }
    }
}

impl SessionSpec {
    pub(super) fn check_action(&self, state: &State) -> Result<(), Rejected> {
        let Some(action) = self.run.action.as_deref() else { return Ok(()) };
        let fits_message = self.run.message.is_empty() || matches!(action, ChangeAction::Push { .. });
        let Some(session) = self.source(state).filter(|_| self.resumes && fits_message) else {
            return Err(Rejected::bad_argument(
                "action",
                "only a resume without a message can check or update a session",
                "send the message afterwards",
            ));
        };
        let texts = match action {
            ChangeAction::Check => Vec::new(),
            ChangeAction::Fetch { url, branch } => branch.iter().chain([url]).collect(),
            ChangeAction::Upload { branch, commit, pack } => vec![branch, commit, pack],
            ChangeAction::Push { pack } => vec![pack],
        };
        if texts.iter().any(|text| text.len() > ARGUMENT_BYTES_MAX || text.contains(char::is_control)) {
            return Err(Rejected::bad_argument(
                "action",
                "that is not the name of a branch",
                "name an existing branch",
            ));
        }
        session.check_not_planning()?;
        let name = &session.name;
        let refuse =
            |why: &str, next: String| Err(Rejected::new(Code::SessionOwned, format!("{name} {why}"), next));
        let is_update = *action != ChangeAction::Check;
        let pull = state.contribution_of(session).filter(|pull| pull.is_continued_by(session.id));
        match (action, pull) {
            _ if session.stored_checkpoint().is_none() => {
                refuse("has not stored its last files", format!("stratavore sessions show {name}"))
            }
            _ if is_update && session.works_in_place() => refuse(
                "works in the project's own directory, where Stratavore merges nothing",
                format!("run `stratavore fork {name}`, and update the fork"),
            ),
            // The merge needs a commit, which would bring those files into the store.
            _ if is_update && super::result::failure_of_storing(session).is_some() => refuse(
                &format!(
                    "cannot be updated while {}",
                    session.summary.describe_withheld().unwrap_or_default()
                ),
                "remove those files, or make git ignore them".into(),
            ),
            (ChangeAction::Upload { .. }, Some(pull))
            | (ChangeAction::Fetch { branch: Some(_), .. }, Some(pull)) => refuse(
                &format!(
                    "has a pull request, so it can only be updated from {} on the forge",
                    pull.status.base
                ),
                format!("stratavore sessions update {name}"),
            ),
            _ => Ok(()),
        }
    }
}

impl SessionRecord {
    /// The summary of its change, if that describes its newest files.
    pub(super) fn current_change(&self) -> Option<&Change> {
        self.summary.change.as_deref().filter(|change| change.tree.is_some())
    }

    /// What the checks say about its newest files, with the report to show. Every interface and publishing ask here.
    #[must_use]
    pub fn checks(&self, state: &State) -> (CheckStatus, Option<&CheckReport>) {
        let of_run = self.summary.checks.as_deref();
        let is_live = self.owning_runner(state).is_some();
        let status = self.summary.check_state().or_missing();
        if is_live && matches!(status, CheckStatus::Running | CheckStatus::Fixing) {
            return (status, of_run);
        }
        if let Some(verdict) = self.deciding_verdict() {
            return (verdict.status(), verdict.report.as_ref());
        }
        if let Some(change) = self.current_change() {
            return match CheckStatus::parse(&change.checks) {
                status if status.is_due() && self.awaits_verdict(state) => (CheckStatus::Running, None),
                CheckStatus::Running if !is_live => (CheckStatus::Missing, None),
                status => (status, change.report.as_ref()),
            };
        }
        // Without a record of the change, there are only the checks of its last run.
        let judged = self.result(state).and_then(|result| result.checkpoint);
        let is_edited = judged.is_some_and(|judged| judged != self.summary.checkpoint);
        match of_run {
            None => (CheckStatus::Unknown, None),
            Some(_) if is_edited => (CheckStatus::Outdated, of_run),
            Some(_) => (status, of_run),
        }
    }

    /// Those of its host, those about late calls and restores, and those of a check run on its newest files.
    fn reported_warnings(&self) -> Vec<&Warning> {
        let mut all = Vec::from_iter(self.summary.change.iter().flat_map(|change| &change.warnings));
        all.extend(&self.task.late_warnings);
        for warning in self.deciding_verdict().iter().flat_map(|verdict| &verdict.warnings) {
            if all.iter().all(|known| known.id != warning.id) {
                all.push(warning);
            }
        }
        all
    }

    /// The warnings that nothing has resolved, and nobody has dismissed.
    #[must_use]
    pub fn open_warnings(&self, state: &State) -> Vec<&Warning> {
        // The state or the outcome says it already.
        let is_known_unfinished = || {
            self.result(state).is_none_or(|result| {
                matches!(result.outcome, Outcome::Failed | Outcome::Stopped | Outcome::Accepted)
            })
        };
        let all = self.reported_warnings().into_iter();
        all.filter(|warning| !self.task.dismissed_warnings.contains(&warning.id))
            .filter(|warning| warning.kind != UNFINISHED || !is_known_unfinished())
            .collect()
    }

    /// The warnings that a person has dismissed, and that nothing has resolved.
    #[must_use]
    pub fn dismissed_warnings(&self) -> Vec<&Warning> {
        let mut warnings = self.reported_warnings();
        warnings.retain(|warning| self.task.dismissed_warnings.contains(&warning.id));
        warnings
    }

    /// Whether its last run was a chat, and its host has reported that every request had been carried out when that ended.
    #[must_use]
    pub fn has_chat_ended_between_turns(&self) -> bool {
        let is_chat = self.spec.session.as_ref().is_some_and(|spec| spec.chat);
        is_chat && self.summary.turns > 0 && self.has_finished_requests()
    }

    /// Whether its host has stored its last run, and has reported no unfinished request.
    pub(super) fn has_finished_requests(&self) -> bool {
        let is_finished = |change: &Change| change.warnings.iter().all(|warning| warning.kind != UNFINISHED);
        self.summary.closed && self.current_change().is_some_and(is_finished)
    }

    pub(crate) fn dismiss_warnings(&mut self, state: &State, ids: &[String]) -> Result<(), Rejected> {
        let all = self.reported_warnings();
        if let Some(id) = ids.iter().find(|id| all.iter().all(|warning| warning.id != **id)) {
            return Err(Rejected::bad_argument(
                "warnings",
                format!("{} has no warning {id:.20}", self.name),
                format!("read its current warnings with `stratavore sessions show {}`", self.name),
            ));
        }
        let is_dismissed = |id: &String| ids.contains(id) || self.task.dismissed_warnings.contains(id);
        let dismissed = Vec::from_iter(all.iter().map(|warning| warning.id.clone()).filter(is_dismissed));
        // A warning that is not reported now, such as one of a check run, can be reported again.
        if state.has_old_rule(OldRule::DismissalsAreForgotten) {
            self.task.dismissed_warnings.clear();
        }
        self.task.add_dismissals(&dismissed);
        Ok(())
    }

    /// Makes the acceptance of `result` outlast the current run.
    pub(crate) fn keep_acceptance(&mut self, state: &State, result: &TaskResult, acceptance: &Acceptance) {
        let covers_checks = self.checks(state).0 == CheckStatus::Failed;
        self.task.kept_acceptance = self.current_change().and_then(|change| {
            Some(Box::new(KeptAcceptance {
                acceptance: acceptance.clone(),
                tree: change.tree.clone()?,
                base: change.base.clone(),
                failure: result.reason.clone(),
                covers_checks,
            }))
        });
    }

    fn valid_acceptance(&self) -> Option<&KeptAcceptance> {
        let change = self.current_change()?;
        self.task
            .kept_acceptance
            .as_deref()
            .filter(|kept| Some(&kept.tree) == change.tree.as_ref() && kept.base == change.base)
    }

    /// Applies an earlier acceptance to the result of a later run, if that has failed in the same way on the same files.
    pub(super) fn with_kept_acceptance(&self, result: TaskResult) -> TaskResult {
        let covers = |kept: &&KeptAcceptance| match result.outcome {
            Outcome::ChecksFailed => kept.covers_checks,
            Outcome::Failed => kept.failure == result.reason,
            Outcome::Stopped if self.task.kept_stop.is_some() => {
                kept.failure == result.reason
                    && (kept.covers_checks || self.summary.check_state() != CheckStatus::Failed)
            }
            _ => false,
        };
        let Some((kept, checkpoint)) = self.valid_acceptance().filter(covers).zip(result.checkpoint.clone())
        else {
            return result;
        };
        let acceptance = Some(Acceptance { checkpoint, ..kept.acceptance.clone() });
        TaskResult { outcome: Outcome::Accepted, acceptance, ..result }
    }

    /// Whether a person has accepted its newest files, including any failure of their checks.
    #[must_use]
    pub fn are_files_accepted(&self, state: &State) -> bool {
        if self.current_change().is_none() {
            return self.is_accepted();
        }
        let has_failed = self.checks(state).0 == CheckStatus::Failed;
        self.valid_acceptance()
            .is_some_and(|kept| if has_failed { kept.covers_checks } else { self.is_accepted() })
    }

    /// Whether some host could run its checks without calling the model.
    #[must_use]
    pub fn can_be_checked(&self, state: &State) -> bool {
        state.hosts().any(|host| host.state == HostState::Ready && self.spec.isolation.is_offered_by(host))
    }
}

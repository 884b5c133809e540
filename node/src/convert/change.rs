//! Converts the summary of a session's change, the actions on it, and the advice about what to do next.

use stratavore_contributions::Contribution;
use stratavore_model::forge::ContributionState;
use stratavore_model::session::change::{Change, ChangeAction, CheckStatus, Warning};
use stratavore_model::session::status::Action;
use stratavore_model::{SessionRecord, State};
use stratavore_proto::v1::{self, change_action};

use super::forge;

pub(crate) fn from_proto(change: v1::SessionChange) -> Change {
    let warning = |v1::Warning { id, kind, text }| Warning { id, kind, text };
    Change {
        tree: Some(change.tree).filter(|tree| !tree.is_empty()),
        base: change.base,
        branch: change.branch,
        title: change.title,
        description: change.description,
        description_is_cut: change.description_is_cut,
        checks: change.checks,
        report: change.report.map(forge::report_from_proto),
        warnings: change.warnings.into_iter().map(warning).collect(),
        has_gap: change.has_gap,
        commands: change.commands,
    }
}

/// Also describes a session without a recorded change, as far as anything is known.
pub(super) fn to_proto(session: &SessionRecord, state: &State) -> v1::SessionChange {
    let unrecorded =
        Change { has_gap: session.summary.turns > 0 || session.summary.closed, ..Change::default() };
    let change = session.summary.change.as_deref().unwrap_or(&unrecorded);
    let (status, report) = session.shown_checks(state);
    let warning = |Warning { id, kind, text }| v1::Warning { id, kind, text };
    let wording =
        state.contribution_of(session).and_then(|pull| pull.wording.as_deref()).cloned().unwrap_or_default();
    v1::SessionChange {
        tree: session.head().unwrap_or_default().into(),
        base: session.base().map(String::from),
        branch: session.target(state).map(String::from),
        title: wording.title.or_else(|| change.title.clone()),
        description_is_cut: change.description_is_cut && wording.description.is_none(),
        description: wording.description.or_else(|| change.description.clone()),
        checks: status.as_str().into(),
        report: report.cloned().map(forge::report_to_proto),
        warnings: session.open_warnings(state).into_iter().cloned().map(warning).collect(),
        has_gap: change.has_gap,
        is_accepted: session.are_files_accepted(state),
        commands: None,
        check_runs: super::check_run::to_proto(session, state),
        pull_base: session.pull_base(state).map(String::from),
        has_unmerged_work: has_unmerged_work(session, state),
    }
}

fn has_unmerged_work(session: &SessionRecord, state: &State) -> bool {
    let merged = state.contribution_of(session).filter(|pull| pull.status.state == ContributionState::Merged);
    merged.is_some_and(|pull| Contribution::of_row(pull).ok().is_none_or(|pull| pull.lacks_work_of(session)))
}

pub(super) fn is_wholly_merged(session: &SessionRecord, state: &State) -> bool {
    let is_merged =
        state.contribution_of(session).is_some_and(|pull| pull.status.state == ContributionState::Merged);
    is_merged && !has_unmerged_work(session, state)
}

/// For a list, where a session without any result of its checks has no word.
pub(crate) fn checks_word(session: &SessionRecord, state: &State) -> &'static str {
    match session.shown_checks(state).0 {
        CheckStatus::NotNeeded | CheckStatus::Unknown | CheckStatus::Missing => "",
        status => status.as_str(),
    }
}

pub(crate) fn next_to_proto(action: &Action, session: &SessionRecord) -> v1::NextAction {
    v1::NextAction { kind: action.kind().into(), command: action.command(session.name.as_str()) }
}

pub(super) fn action_from_proto(action: v1::ChangeAction) -> Option<ChangeAction> {
    Some(match action.action? {
        change_action::Action::Check(_) => ChangeAction::Check,
        change_action::Action::Push(push) => ChangeAction::Push { pack: push.pack },
        change_action::Action::Fetch(v1::FetchedBranch { url, branch }) => {
            ChangeAction::Fetch { url, branch }
        }
        change_action::Action::Upload(v1::UploadedBranch { branch, commit, pack }) => {
            ChangeAction::Upload { branch, commit, pack }
        }
    })
}

pub(super) fn action_to_proto(action: ChangeAction) -> v1::ChangeAction {
    let action = match action {
        ChangeAction::Check => change_action::Action::Check(true),
        ChangeAction::Push { pack } => {
            change_action::Action::Push(v1::PushedCommits { pack, ..Default::default() })
        }
        ChangeAction::Fetch { url, branch } => {
            change_action::Action::Fetch(v1::FetchedBranch { url, branch })
        }
        ChangeAction::Upload { branch, commit, pack } => {
            change_action::Action::Upload(v1::UploadedBranch { branch, commit, pack })
        }
    };
    v1::ChangeAction { action: Some(action) }
}

//! Finds the merged pull request on which a session's further work builds (rule G9).

use stratavore_contributions::Contribution;
use stratavore_journal::publishing::MergedPull;
use stratavore_model::forge::ContributionState;
use stratavore_model::{SessionRecord, State};

/// Work that was merged into another branch than the session's target has not arrived, and does not count.
pub(crate) fn merged_pull(state: &State, session: &SessionRecord) -> Option<MergedPull> {
    let base = match state.contribution_of(session) {
        // Published commits stay, and work that was asked for on the forge keeps to the tip of its base anyway.
        Some(pull) if !pull.status.pushed.is_empty() || pull.status.issue > 0 => return None,
        Some(pull) => pull.status.base.as_str(),
        None => match &session.spec.session.as_ref()?.repository {
            Some(start) if !start.branch.is_empty() => start.branch.as_str(),
            _ => state.forge(&session.project)?.base_branch(state),
        },
    };
    let pull = session
        .earlier_pulls(state)
        .filter(|pull| pull.status.state == ContributionState::Merged && pull.status.base == base)
        .last()?;
    Some(MergedPull {
        url: state.project(&session.project)?.repository.as_ref()?.url.clone(),
        base: base.into(),
        number: pull.status.number,
        commits: Contribution::of_row(pull).ok()?.merged_commits(),
    })
}

//! Finds the merged pull request on which a session's further work builds, and the work that a merge has not delivered (rule G9).

use std::collections::{BTreeSet, VecDeque};

use stratavore_contributions::{Arrival, Contribution};
use stratavore_journal::publishing::MergedPull;
use stratavore_model::command::PublishSession;
use stratavore_model::forge::{ContributionRecord, ContributionState, Wording};
use stratavore_model::{SessionRecord, State};

/// Earlier cluster versions can give a session no target but the branch that it is cloned from (rule P22).
pub(crate) const TARGETS_VERSION: u32 = 11;

/// Work that was merged into another branch than the session's target has not arrived, and does not count.
pub(crate) fn merged_pull(state: &State, session: &SessionRecord) -> Option<MergedPull> {
    // A preview or a check run shows exactly the files that it was given.
    if session.spec.is_helper() {
        return None;
    }
    let base = match state.contribution_of(session) {
        // Published commits stay, and work that was asked for on the forge keeps to the tip of its base anyway.
        Some(pull) if !pull.status.pushed.is_empty() || pull.status.issue > 0 => return None,
        // A stack moves the work by its own rule.
        Some(pull) if Contribution::of_row(pull).is_ok_and(|pull| pull.is_stacked()) => return None,
        Some(pull) => pull.status.base.as_str(),
        None => match session.source_branch() {
            Some(branch) if !branch.is_empty() => branch,
            _ => state.forge(&session.project)?.base_branch(state),
        },
    };
    let (number, commits) = nearest_merged(state, session, base)?;
    Some(MergedPull {
        url: state.project(&session.project)?.repository.as_ref()?.url.clone(),
        base: base.into(),
        has_trusted_base: state.forge(&session.project).is_some_and(|forge| forge.base_branch(state) == base),
        number,
        commits,
    })
}

/// The number and the commits of the pull request that has brought `pull`, or the branch below it, into `base`.
fn merged_into(pull: &ContributionRecord, base: &str) -> Option<(u64, Vec<String>)> {
    if pull.status.state != ContributionState::Merged {
        return None;
    }
    let contribution = Contribution::of_row(pull).ok()?;
    match contribution.arrival() {
        Arrival::Arrived | Arrival::Carried(_) if pull.status.base == base => {
            Some((pull.status.number, contribution.merged_commits()))
        }
        Arrival::Carried(parent) if parent.base == base => {
            Some((parent.number, [vec![parent.head.clone()], contribution.merged_commits()].concat()))
        }
        // The session may lack the last commits of that branch.
        Arrival::Stranded(parent) if parent.base == base => Some((
            parent.number,
            [&parent.head].into_iter().chain(contribution.last_base()).cloned().collect(),
        )),
        _ => None,
    }
}

/// What publishes the work that the merge of `pull` has not delivered, unless its session has had a pull request since.
pub(crate) fn republication(state: &State, pull: &Contribution) -> Option<PublishSession> {
    let target = match pull.arrival() {
        _ if let Some(target) = pull.orphaned_target() => Some(target),
        Arrival::Stranded(parent) => Some(&parent.base),
        Arrival::Arrived | Arrival::Carried(_) if pull.has_missed_turn() => None,
        _ => return None,
    };
    let session = state.session(pull.session?).filter(|session| !session.deleted)?;
    let newest = state.contribution_of(session).or_else(|| session.earlier_pulls(state).last())?;
    if newest.id != pull.id || !state.is_version_at_least(TARGETS_VERSION) {
        return None;
    }
    // Its host forgets these when the work moves.
    let stated = session.summary.change.as_ref();
    let description =
        stated.filter(|change| !change.description_is_cut).and_then(|it| it.description.clone());
    let wording = if target.is_some() {
        Wording {
            title: Some(pull.status.title.clone()),
            description: pull.wording.description.clone().or(description),
        }
    } else {
        let title = stated.and_then(|change| change.title.clone());
        // Under the old title, the description is that of the merged work.
        Wording { description: description.filter(|_| title.as_ref() != Some(&pull.status.title)), title }
    };
    Some(PublishSession {
        wording: Some(wording),
        target: target.cloned(),
        ..PublishSession::new(session.id)
    })
}

/// The session's newest pull request that was merged into `base`, or else that of the nearest session whose work it began with.
fn nearest_merged(state: &State, session: &SessionRecord, base: &str) -> Option<(u64, Vec<String>)> {
    let mut queue = VecDeque::from([session]);
    let mut seen = BTreeSet::from([session.id]);
    while let Some(owner) = queue.pop_front() {
        let current = state.contribution_of(owner).filter(|_| owner.id != session.id);
        let pulls = Vec::from_iter(owner.earlier_pulls(state).chain(current));
        if let Some(merged) = pulls.into_iter().rev().find_map(|pull| merged_into(pull, base)) {
            return Some(merged);
        }
        let origin = owner.spec.session.as_ref().and_then(|spec| spec.origin.as_ref()?.scope.parse().ok());
        let predecessors = owner.predecessors().iter().filter_map(|one| Some(one.handed.as_ref()?.session));
        for id in origin.into_iter().chain(predecessors) {
            if let Some(source) = state.session(id)
                && seen.insert(id)
            {
                queue.push_back(source);
            }
        }
    }
    None
}

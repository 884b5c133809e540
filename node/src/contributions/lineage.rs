//! Finds the pull requests on which a session's work builds (rule G12).

use std::collections::BTreeSet;

use stratavore_contributions::Lineage;
use stratavore_model::{HostState, SessionRecord, State};
use uuid::Uuid;

use crate::sessions::merged::TARGETS_VERSION;

pub(super) fn of(state: &State, session: Option<&SessionRecord>) -> Option<Lineage> {
    // Hosts have learned of stacks and of check runs in the same release.
    let has_old_host = state.hosts().any(|host| host.state == HostState::Ready && !host.has_check_runs());
    if has_old_host || !state.is_version_at_least(TARGETS_VERSION) {
        return None;
    }
    let Some(session) = session else { return Some(Lineage::default()) };
    Some(Lineage {
        predecessors: nearest_pulls(state, session).unwrap_or_default(),
        earlier_pull: session.earlier_pulls(state).last().map(|pull| pull.id.clone()),
    })
}

/// `None` while no attempt of one is chosen.
fn predecessors<'a>(state: &'a State, session: &SessionRecord) -> Option<Vec<&'a SessionRecord>> {
    let mut all = Vec::new();
    for predecessor in session.predecessors() {
        let sessions = predecessor.sessions(state);
        if !sessions.is_empty() {
            all.push(sessions.into_iter().find(|one| one.attempt().is_none() || one.is_chosen())?);
        }
    }
    Some(all)
}

fn nearest_pulls(state: &State, session: &SessionRecord) -> Option<Vec<String>> {
    let mut open = predecessors(state, session)?;
    let (mut seen, mut nearest) = (BTreeSet::new(), Vec::new());
    while let Some(one) = open.pop() {
        if !seen.insert(one.id) {
            continue;
        }
        match state.contribution_of(one).or_else(|| one.earlier_pulls(state).last()) {
            Some(pull) => nearest.push((one, &pull.id)),
            None => open.extend(predecessors(state, one)?),
        }
    }
    let mut below = BTreeSet::<Uuid>::new();
    if nearest.len() > 1 {
        for (one, _) in &nearest {
            open.extend(predecessors(state, one)?);
        }
        while let Some(one) = open.pop() {
            if below.insert(one.id) {
                open.extend(predecessors(state, one)?);
            }
        }
    }
    Some(nearest.into_iter().filter(|(one, _)| !below.contains(&one.id)).map(|(_, id)| id.clone()).collect())
}

//! The charges of pulls. The bill's own lines know no sessions, so these come from the meters, and reach back as far as those.

use std::collections::BTreeMap;

use stratavore_model::forge::{ContributionRecord, ContributionStatus};
use stratavore_model::spending::{self, Charge};
use stratavore_model::{DAY_MS, Millis, State};
use stratavore_raft::Handle;

/// Each charge with the name of its pull. A run counts whole on its last day.
pub(super) fn charges(raft: &Handle) -> Vec<(String, Charge)> {
    // A session that is published again has one pull after the other, by the times of their ends.
    let mut by_session = BTreeMap::<String, BTreeMap<Millis, String>>::new();
    raft.read(|state| {
        for pull in state.contributions() {
            let end = if pull.status.state.is_open() { Millis(u64::MAX) } else { pull.updated_at };
            for session in &pull.sessions {
                by_session.entry(session.to_string()).or_default().insert(end, name_of(pull));
            }
        }
    });
    crate::paged::for_each_session(raft, |row, _| {
        let of_ancestor =
            row.spec.inherited_scopes().find_map(|scope| by_session.get(scope.strip_prefix("session:")?));
        if let Some(pulls) = of_ancestor.cloned() {
            by_session.entry(row.id.to_string()).or_insert(pulls);
        }
    });
    by_session
        .iter()
        .flat_map(|(session, pulls)| raft.read(|state| charges_of(state, session, pulls)))
        .collect()
}

fn charges_of(state: &State, session: &str, pulls: &BTreeMap<Millis, String>) -> Vec<(String, Charge)> {
    let mut charges = Vec::new();
    for meter in spending::meters(state, Some(session)) {
        let Some((_, pull)) = pulls.range(meter.changed_at..).next().or_else(|| pulls.last_key_value())
        else {
            continue;
        };
        charges.extend(meter.readings.iter().map(|reading| {
            let charge = Charge {
                day: meter.changed_at.0 / DAY_MS,
                project: meter.project.clone(),
                person: meter.person.clone(),
                host: state.host(meter.host).map(|host| host.name.to_string()).unwrap_or_default(),
                item: reading.item.clone(),
                usage: reading.usage,
            };
            (pull.clone(), charge)
        }));
    }
    charges
}

fn name_of(ContributionRecord { project, status, .. }: &ContributionRecord) -> String {
    match status {
        ContributionStatus { number: 0, issue: 0, branch, .. } => format!("{project} {branch}"),
        ContributionStatus { number: 0, issue, .. } => format!("{project} issue #{issue}"),
        ContributionStatus { number, .. } => format!("{project}#{number}"),
    }
}

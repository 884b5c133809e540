//! Finds out whether a target fails its own checks, and since which commit.

use std::collections::BTreeSet;

use stratavore_checkpoint::TargetCommit;

use super::{Candidate, Ledger, Outcome, RedTarget};

#[derive(Debug, Default)]
pub(super) struct Search {
    pub(super) red: Option<RedTarget>,
    pub(super) next: Option<Candidate>,
}

/// `history` begins with the tip. That is checked only if it `is_doubted`. `checks` are run beside the project's own.
pub(super) fn search(
    history: &[TargetCommit],
    checks: &BTreeSet<String>,
    ledger: &Ledger<'_>,
    is_doubted: bool,
) -> Search {
    let candidate = |at: usize| Candidate::of_target(&history[at], checks);
    // Before the project had a file, there was nothing to fail.
    let outcome = |at: usize| match history[at].settings {
        None if checks.is_empty() => Some(Outcome::Passed),
        _ => ledger.outcome(&candidate(at)),
    };
    let summary = match outcome(0) {
        Some(Outcome::Failed { summary, .. }) => summary,
        None if is_doubted => return Search { red: None, next: Some(candidate(0)) },
        _ => return Search::default(),
    };
    let (mut failing, mut passing) = (0, None);
    for at in 1..history.len() {
        match outcome(at) {
            Some(Outcome::Failed { .. }) => failing = at,
            Some(Outcome::Passed) => {
                passing = Some(at);
                break;
            }
            _ => {}
        }
    }
    // The cause is usually recent, so the steps back begin small.
    let step_back = (2 * failing + 1).min(history.len() - 1);
    let at = passing.map_or(step_back, |passing| step_back.min(failing.midpoint(passing)));
    let next = (at > failing && outcome(at).is_none()).then(|| candidate(at));
    let red = RedTarget {
        since: history[failing].commit.clone(),
        is_first: passing == Some(failing + 1),
        is_searched: next.is_none() && !ledger.will_retry(&candidate(at)),
        summary,
    };
    Search { red: Some(red), next }
}

//! What has become of each contribution. These rows are small, and outlive the contribution's own, its sessions and their meters.

use serde::Serialize;
use uuid::Uuid;

use super::{ContributionRecord, ContributionState, ReviewSummary};
use crate::apply::tx::Tx;
use crate::id::ProjectName;
use crate::migration::OldRule;
use crate::spending::{self, Usage};
use crate::state::row::RowKey;
use crate::time::Millis;

/// How many a project keeps.
pub const OUTCOMES_MAX: usize = 20_000;

/// What only the leader knows about a contribution. Each step has the totals, so none is counted twice.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Measures {
    pub tokens: u64,
    pub micro_usd: u64,
    /// Somebody other than the cluster has pushed to its branch.
    pub has_persons_commit: bool,
    /// Each cause for which it has needed a person, as one word.
    pub stuck_causes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OutcomeRecord {
    /// That of the contribution, or one of its own for attempts that have none yet.
    pub id: String,
    pub project: ProjectName,
    pub profile: Option<String>,
    /// The one that its session has used last.
    pub model: Option<String>,
    pub state: ContributionState,
    pub is_opened: bool,
    /// False if its pull request was there before this row, as after an upgrade or a restore. Its times would be wrong then.
    pub is_timed: bool,
    pub began_at: Millis,
    /// When it was first ready.
    pub ready_at: Option<Millis>,
    /// When a person first reviewed, merged or closed it.
    pub reviewed_at: Option<Millis>,
    pub measures: Measures,
}

impl OutcomeRecord {
    #[must_use]
    pub fn time_to_ready_ms(&self) -> Option<u64> {
        self.ready_at.filter(|_| self.is_timed).map(|at| at.since(self.began_at))
    }

    /// It is 0 for one that was reviewed as a draft.
    #[must_use]
    pub fn review_wait_ms(&self) -> Option<u64> {
        Some(self.reviewed_at?.since(self.ready_at.filter(|_| self.is_timed)?))
    }
}

/// Brings the contribution's outcome up to date.
pub(crate) fn record(tx: &mut Tx<'_>, contribution: &ContributionRecord, measures: &Measures) {
    let status = &contribution.status;
    let now = tx.now();
    let session = contribution.session(tx.state());
    let earlier = tx.state().outcome(&contribution.id);
    let is_opened = status.number > 0;
    let profile = session.and_then(|session| Some(&session.spec.session.as_ref()?.profile));
    let model = session.map(|session| &session.summary.model);
    let [profile, model] = [profile, model].map(|name| name.filter(|name| !name.is_empty()).cloned());
    // An attempt gets its contribution only when it has won.
    let began_at = session
        .filter(|session| is_opened || session.attempt().is_some())
        .map_or(now, |session| session.created_at);
    let is_reviewed = status.review != ReviewSummary::NoReview || !status.state.is_open();
    let outcome = OutcomeRecord {
        id: contribution.id.clone(),
        project: contribution.project.clone(),
        profile: profile.or_else(|| earlier?.profile.clone()),
        model: model.or_else(|| earlier?.model.clone()),
        state: status.state,
        is_opened,
        is_timed: earlier.map_or(!is_opened, |earlier| earlier.is_timed),
        began_at: earlier.map_or(began_at, |earlier| earlier.began_at),
        ready_at: earlier
            .and_then(|earlier| earlier.ready_at)
            .or_else(|| (status.state == ContributionState::Ready).then_some(now)),
        reviewed_at: earlier.and_then(|earlier| earlier.reviewed_at).or_else(|| is_reviewed.then_some(now)),
        measures: measures.clone(),
    };
    match earlier {
        Some(earlier) if *earlier == outcome => return,
        Some(_) => {}
        None => make_room(tx, &contribution.project),
    }
    tx.put(outcome.into());
}

fn id_of_attempts(project: &ProjectName, task: Uuid) -> String {
    format!("{project}/attempts:{task}")
}

/// Attempts get a contribution only when one has won. Until then this row counts them, and it stays if none wins.
pub(crate) fn begin_attempts(tx: &mut Tx<'_>, project: &ProjectName, task: Uuid) {
    let id = id_of_attempts(project, task);
    if tx.state().has_old_rule(OldRule::UncountedAttempts) || tx.state().outcome(&id).is_some() {
        return;
    }
    make_room(tx, project);
    let outcome = OutcomeRecord {
        id,
        project: project.clone(),
        profile: None,
        model: None,
        state: ContributionState::Working,
        is_opened: false,
        is_timed: true,
        began_at: tx.now(),
        ready_at: None,
        reviewed_at: None,
        measures: Measures::default(),
    };
    tx.put(outcome.into());
}

/// Brings the row of [`begin_attempts`] up to date, if `session` is one of its attempts.
pub(crate) fn update_attempts(tx: &mut Tx<'_>, session: Uuid) {
    let state = tx.state();
    let Some(session) = state.session(session) else { return };
    let Some(attempt) = session.attempt() else { return };
    let id = id_of_attempts(&session.project, attempt.task);
    let Some(earlier) = state.outcome(&id) else { return };
    let attempts = state.attempts(attempt.task);
    // A contribution's outcome has the cost of all attempts.
    if attempts.iter().any(|one| one.spec.publishing().is_some()) {
        return remove(tx, &id);
    }
    let mut usage = Usage::default();
    for key in attempts.iter().map(|one| one.id.to_string()) {
        let readings = spending::meters(state, Some(&key)).flat_map(|meter| &meter.readings);
        usage = readings.fold(usage, |sum, reading| sum.plus(reading.usage));
    }
    let mut outcome = earlier.clone();
    // Deleting an attempt does not undo its cost.
    outcome.measures.tokens = usage.tokens().max(earlier.measures.tokens);
    outcome.measures.micro_usd = usage.micro_usd.max(earlier.measures.micro_usd);
    let profile = session.spec.session.as_ref().map(|spec| &spec.profile);
    let model = attempts.iter().map(|one| &one.summary.model).find(|name| !name.is_empty());
    outcome.profile = outcome.profile.or_else(|| profile.filter(|name| !name.is_empty()).cloned());
    outcome.model = model.cloned().or(outcome.model);
    if outcome != *earlier {
        tx.put(outcome.into());
    }
}

pub(crate) fn remove(tx: &mut Tx<'_>, id: &str) {
    if tx.state().outcome(id).is_some() {
        tx.remove(RowKey::Outcome(id.into()));
    }
}

fn make_room(tx: &mut Tx<'_>, project: &ProjectName) {
    let all = || tx.state().outcomes_of(project);
    let oldest = (all().count() >= OUTCOMES_MAX).then(|| all().min_by_key(|outcome| outcome.began_at));
    if let Some(id) = oldest.flatten().map(|outcome| outcome.id.clone()) {
        tx.remove(RowKey::Outcome(id));
    }
}

/// A later project of the same name must not inherit them.
pub(crate) fn remove_all_of(tx: &mut Tx<'_>, project: &ProjectName) {
    for id in Vec::from_iter(tx.state().outcomes_of(project).map(|outcome| outcome.id.clone())) {
        tx.remove(RowKey::Outcome(id));
    }
}

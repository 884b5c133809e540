//! Quotas within a plan. Queue order decides which runner gets free quota, and freed quota is reserved for runners that have waited
//! long: otherwise small runners would take it, a little at a time, forever.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::quota::{self, Excess, Quotas, Scope, Usage};
use stratavore_model::runner::QUOTA_REACHED;
use stratavore_model::{Millis, Need, ProjectName, RunnerRecord, State, fits_nowhere};

use crate::queue::Queue;
use crate::reservation::STARVATION_MS;
use crate::view::View;

/// How many queued runners are examined for an explanation.
const LOOKED_AT: usize = 1000;

/// The quota that a plan has allocated, and the runners that it reserves quota for.
pub(crate) struct QuotaLedger<'a> {
    state: &'a State,
    usage: Usage<'a>,
    kept: BTreeMap<(Scope, Option<&'a ProjectName>), (&'a RunnerRecord, Excess)>,
    /// Quotas of which a passed runner needs most of what is free.
    scarce: BTreeSet<(Scope, Option<&'a ProjectName>)>,
}

impl<'a> QuotaLedger<'a> {
    pub(crate) fn of(state: &'a State) -> Self {
        Self { state, usage: Usage::of(state), kept: BTreeMap::new(), scarce: BTreeSet::new() }
    }

    /// Whether it may be placed now.
    pub(crate) fn allows(&self, runner: &'a RunnerRecord) -> bool {
        self.excess(runner, 1).is_none() && self.keeper(runner).is_none()
    }

    /// Whether a runner that was just passed may be placed ahead of its turn. The last of a global quota is allocated by priority and
    /// fair share.
    pub(crate) fn can_spare(&self, runner: &'a RunnerRecord) -> bool {
        let scopes = [Scope::Project, Scope::File, Scope::Global];
        self.allows(runner) && !scopes.into_iter().any(|scope| self.scarce.contains(&key(scope, runner)))
    }

    /// Counts a placed runner.
    pub(crate) fn take(&mut self, runner: &'a RunnerRecord) {
        self.usage.take(&runner.project, &runner.spec);
    }

    /// Whether `count` runners like the one whose turn it is may be placed. If not, and it has waited long, the runners after it wait
    /// too.
    pub(crate) fn admits(
        &mut self,
        view: &View<'_>,
        runner: &'a RunnerRecord,
        count: usize,
        now: Millis,
    ) -> bool {
        if self.keeper(runner).is_some() {
            return false;
        }
        let Some(excess) = self.excess(runner, count) else { return true };
        if !excess.is_permanent()
            && now.since(runner.created_at) >= STARVATION_MS
            && view.may_start(runner, now)
            && !fits_nowhere(self.state.hosts(), &Need::of(runner))
        {
            self.kept.insert(key(excess.scope, runner), (runner, excess));
        }
        false
    }

    /// Records what is reserved for a runner, on a walk through the queue other than the plan's own.
    pub(crate) fn pass(&mut self, view: &View<'_>, runner: &'a RunnerRecord, now: Millis) {
        let state = self.state;
        if state.batch_of(runner).next().is_some_and(|first| first.id != runner.id) {
            return;
        }
        let size = state.batch_of(runner).count().max(1);
        if self.admits(view, runner, size, now)
            && let Some(excess) = self.excess(runner, 2 * size)
        {
            // A single runner that is short of its project's quota can go ahead itself.
            let is_global = excess.scope == Scope::Global;
            self.scarce.extend((is_global || size > 1).then(|| key(excess.scope, runner)));
        }
    }

    /// Call before another walk: a reservation binds only the runners after it.
    pub(crate) fn rewind(&mut self) {
        self.kept.clear();
    }

    fn excess(&self, runner: &RunnerRecord, count: usize) -> Option<Excess> {
        self.usage.excess(&runner.project, &runner.spec, count)
    }

    fn keeper(&self, runner: &'a RunnerRecord) -> Option<&(&'a RunnerRecord, Excess)> {
        if self.kept.is_empty() || !runner.spec.god.is_empty() {
            return None;
        }
        let has_file = runner.spec.file.as_ref().is_some_and(|file| file.quotas != Quotas::default());
        let scopes = [Scope::Project, Scope::Global].into_iter().chain(has_file.then_some(Scope::File));
        scopes.filter_map(|scope| self.kept.get(&key(scope, runner))).next()
    }
}

fn key(scope: Scope, runner: &RunnerRecord) -> (Scope, Option<&ProjectName>) {
    (scope, (scope != Scope::Global).then_some(&runner.project))
}

/// Which quota holds an admitted runner back, if one does.
pub(crate) fn why<'a>(view: &View<'a>, runner: &'a RunnerRecord, now: Millis) -> Option<String> {
    let state = view.state;
    if !quota::applies(state, &runner.project, &runner.spec) {
        return None;
    }
    let (mut ledger, mut queue) = (QuotaLedger::of(state), Queue::of(state, now));
    if let Some(excess) = ledger.excess(runner, state.batch_of(runner).count().max(1)) {
        return Some(format!("{QUOTA_REACHED}: {excess}"));
    }
    for _ in 0..LOOKED_AT {
        let Some(next) = queue.next().filter(|next| next.runner.id != runner.id) else { break };
        ledger.pass(view, next.runner, now);
        queue.done(&next, false);
    }
    let (keeper, excess) = ledger.keeper(runner)?;
    Some(format!(
        "{QUOTA_REACHED}: what is free of {} is kept for {}, which needs more and has waited long ({})",
        excess.quota(),
        keeper.name,
        excess.remedy()
    ))
}

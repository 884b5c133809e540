//! Tracks quotas within a plan. Free quota goes to runners in queue order. But once a runner has waited long, quota that becomes free is
//! reserved for it, because small runners would otherwise take it piece by piece forever.
//!
//! A quota's `Scope` is a project, a project's `.stratavore.yaml` file, or the whole cluster. An `Excess` says which quota a
//! runner would exceed. Runners launched with `--god` are exempt.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::quota::{self, Excess, Quotas, Scope, Usage};
use stratavore_model::runner::QUOTA_REACHED;
use stratavore_model::{Millis, Need, ProjectName, RunnerRecord, State, fits_nowhere};

use crate::queue::Queue;
use crate::reservation::RESERVE_AFTER_MS;
use crate::view::View;

/// How many queued runners are examined for an explanation.
const RUNNERS_EXAMINED_MAX: usize = 1000;

/// The quota that a plan has allocated, and the runners that it reserves quota for.
pub(crate) struct QuotaLedger<'a> {
    state: &'a State,
    usage: Usage<'a>,
    reservations: BTreeMap<(Scope, Option<&'a ProjectName>), (&'a RunnerRecord, Excess)>,
    /// The quotas where a runner earlier in the queue needs more than half of the free amount.
    scarce: BTreeSet<(Scope, Option<&'a ProjectName>)>,
}

impl<'a> QuotaLedger<'a> {
    pub(crate) fn of(state: &'a State) -> Self {
        Self {
            state,
            usage: Usage::from_state(state),
            reservations: BTreeMap::new(),
            scarce: BTreeSet::new(),
        }
    }

    /// Whether the quotas and their reservations allow the runner to be placed now.
    pub(crate) fn allows(&self, runner: &'a RunnerRecord) -> bool {
        self.excess(runner, 1).is_none() && self.reservation_against(runner).is_none()
    }

    /// Whether the runner may be placed ahead of its turn. It may not if an earlier runner needs most of the free quota, because the last
    /// of a quota must be allocated by priority and fair share.
    pub(crate) fn may_skip_queue(&self, runner: &'a RunnerRecord) -> bool {
        let scopes = [Scope::Project, Scope::File, Scope::Global];
        self.allows(runner) && !scopes.into_iter().any(|scope| self.scarce.contains(&key(scope, runner)))
    }

    /// Counts a placed runner.
    pub(crate) fn take(&mut self, runner: &'a RunnerRecord) {
        self.usage.add_runner(&runner.project, &runner.spec);
    }

    /// Whether the quotas allow `count` runners like this one to be placed. If not, and the runner has waited long, this reserves the
    /// quota for it, which blocks the runners after it.
    pub(crate) fn check_or_reserve(
        &mut self,
        view: &View<'_>,
        runner: &'a RunnerRecord,
        count: usize,
        now: Millis,
    ) -> bool {
        if self.reservation_against(runner).is_some() {
            return false;
        }
        let Some(excess) = self.excess(runner, count) else { return true };
        if !excess.is_permanent()
            && now.since(runner.created_at) >= RESERVE_AFTER_MS
            && view.may_start(runner, now)
            && !fits_nowhere(self.state.hosts(), &Need::of(runner))
        {
            self.reservations.insert(key(excess.scope, runner), (runner, excess));
        }
        false
    }

    /// Records the reservation that a runner would make, and whether it needs most of a quota. This is for walks through the queue that
    /// do not place runners in order. A batch is counted once, at its first runner.
    pub(crate) fn visit(&mut self, view: &View<'_>, runner: &'a RunnerRecord, now: Millis) {
        let state = self.state;
        if state.batch_of(runner).next().is_some_and(|first| first.id != runner.id) {
            return;
        }
        let size = state.batch_of(runner).count().max(1);
        if self.check_or_reserve(view, runner, size, now)
            && let Some(excess) = self.excess(runner, 2 * size)
        {
            // A project's quota is protected only for a batch. A single runner can skip the queue itself.
            let is_global = excess.scope == Scope::Global;
            self.scarce.extend((is_global || size > 1).then(|| key(excess.scope, runner)));
        }
    }

    /// Call this before another walk through the queue, because a reservation must block only the runners after it.
    pub(crate) fn clear_reservations(&mut self) {
        self.reservations.clear();
    }

    fn excess(&self, runner: &RunnerRecord, count: usize) -> Option<Excess> {
        self.usage.exceeded_quota(&runner.project, &runner.spec, count)
    }

    /// The reservation that blocks this runner: the runner that holds it, and the quota that it waits for.
    fn reservation_against(&self, runner: &'a RunnerRecord) -> Option<&(&'a RunnerRecord, Excess)> {
        if self.reservations.is_empty() || !runner.spec.exemption.is_empty() {
            return None;
        }
        let has_file = runner.spec.file.as_ref().is_some_and(|file| file.quotas != Quotas::default());
        let scopes = [Scope::Project, Scope::Global].into_iter().chain(has_file.then_some(Scope::File));
        scopes.filter_map(|scope| self.reservations.get(&key(scope, runner))).next()
    }
}

fn key(scope: Scope, runner: &RunnerRecord) -> (Scope, Option<&ProjectName>) {
    (scope, (scope != Scope::Global).then_some(&runner.project))
}

/// Explains which quota or reservation blocks a queued runner, if any does.
pub(crate) fn why_waiting<'a>(view: &View<'a>, runner: &'a RunnerRecord, now: Millis) -> Option<String> {
    let state = view.state;
    if !quota::any_quota_applies(state, &runner.project, &runner.spec) {
        return None;
    }
    let (mut ledger, mut queue) = (QuotaLedger::of(state), Queue::of(state, now));
    if let Some(excess) = ledger.excess(runner, state.batch_of(runner).count().max(1)) {
        return Some(format!("{QUOTA_REACHED}: {excess}"));
    }
    for _ in 0..RUNNERS_EXAMINED_MAX {
        let Some(next) = queue.next().filter(|next| next.runner.id != runner.id) else { break };
        ledger.visit(view, next.runner, now);
        queue.advance(&next, false);
    }
    let (holder, excess) = ledger.reservation_against(runner)?;
    Some(format!(
        "{QUOTA_REACHED}: what is left of {} is kept for {}, which needs more and has waited long ({})",
        excess.describe_quota(),
        holder.name,
        excess.remedy()
    ))
}

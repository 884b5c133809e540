//! Preemption: chooses sessions to stop so that a runner that fits no host can start. A stopped session is parked. The `model`
//! crate decides which sessions may be parked ([`Preemptibility`]). A session is *busy* while it works on a turn, and *blocked*
//! while it waits for a spending budget.
//!
//! The victims of one runner are parked together, when none of them is busy. The runner then becomes a *nominee* for their host, and the
//! capacity that it needs there counts as taken. Otherwise the first victim to stop would get its own slot back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::command::{PLACEMENTS_MAX, Preempt};
use stratavore_model::constraints::{Amounts, adjust_amounts, count_runners_that_fit};
use stratavore_model::quota::Usage;
use stratavore_model::session::parking::{self, Preemptibility};
use stratavore_model::{
    HostId, HostLoad, HostRecord, Millis, Need, RunnerId, RunnerRecord, RunnerState, ShownState, State,
    first_misfit_reason,
};

use crate::plan::plan;
use crate::queue::Queue;
use crate::view::View;

/// How many queued runners are examined, in queue order.
const RUNNERS_EXAMINED_MAX: usize = 1000;
/// How many candidates per host are tried when looking for a single victim instead of several.
const SINGLES_TRIED: usize = 32;

/// The sessions that have to leave a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Victims<'a> {
    pub host: &'a HostRecord,
    pub runners: Vec<&'a RunnerRecord>,
    /// Whether all of them can be parked now. If not, at least one is busy.
    pub ready: bool,
}

impl Victims<'_> {
    /// The victims and their host as text, such as `web-1, web-2 on host-0`.
    #[must_use]
    pub fn describe(&self) -> String {
        let mut names: Vec<_> = self.runners.iter().map(|runner| runner.name.as_str()).collect();
        names.sort_unstable();
        format!("{} on {}", names.join(", "), self.host.name)
    }
}

/// The preemptions for the leader to propose.
#[must_use]
pub fn preemptions(view: &View<'_>, now: Millis) -> Vec<Preempt> {
    if view.state.queue().len() == 0 || view.history_is_full {
        return Vec::new();
    }
    let candidates = candidates(view.state, now);
    let ready = candidates.values().flatten().filter(|(_, status)| *status != Preemptibility::Busy);
    let Some(lowest) = ready.map(|it| if is_blocked(it) { i32::MIN } else { it.0.spec.priority }).min()
    else {
        return Vec::new();
    };
    let mut queue = Queue::of(view.state, now);
    let queue = std::iter::from_fn(|| queue.next().inspect(|next| queue.advance(next, false)));
    let waiting = queue.take(RUNNERS_EXAMINED_MAX).map(|next| next.runner);
    let waiting: Vec<_> =
        waiting.filter(|runner| runner.spec.priority > lowest && may_preempt(view, runner, now)).collect();
    if waiting.is_empty() {
        return Vec::new();
    }
    let (plan, mut hosts) = (plan(view, now), projected_hosts(view, candidates));
    // Nothing is preempted until all runners that fit into free capacity are placed.
    if plan.more {
        return Vec::new();
    }
    let (mut placed, mut limits) = (BTreeSet::new(), Limits::of(view));
    for (runner, host) in plan.assign {
        if let Some((projected, runner)) = hosts.get_mut(&host).zip(view.state.runner(runner)) {
            projected.add_runner(runner);
            limits.take(runner);
            placed.insert(runner.id);
        }
    }
    for (runner, host) in plan.reservations {
        hosts.entry(host).and_modify(|projected| projected.reserved_for.push(runner));
    }
    let (mut found, mut last_failed) = (Vec::new(), None::<&RunnerRecord>);
    for runner in waiting.into_iter().filter(|runner| !placed.contains(&runner.id)) {
        let need = Need::of(runner);
        if !limits.allow(runner)
            || last_failed.is_some_and(|other| other.spec == runner.spec && other.pinned == runner.pinned)
        {
            continue;
        }
        let is_unreserved =
            |projected: &ProjectedHost<'_>| projected.reserved_for.iter().all(|other| *other == runner.id);
        if let Some(projected) =
            hosts.values_mut().find(|projected| is_unreserved(projected) && projected.will_fit(&need))
        {
            projected.add_runner(runner);
            limits.take(runner);
            continue;
        }
        let best = best(
            hosts.values().filter(|projected| is_unreserved(projected)),
            &need,
            runner.spec.priority,
            true,
        );
        let Some((projected, best)) = best.and_then(|best| Some((hosts.get_mut(&best.host.id)?, best)))
        else {
            last_failed = Some(runner);
            continue;
        };
        let victims: Vec<_> = best.runners.iter().map(|victim| victim.id).collect();
        projected.candidates.retain(|(other, _)| !victims.contains(&other.id));
        projected.add_runner(runner);
        limits.take(runner);
        found.push(Preempt { runner: runner.id, host: best.host.id, victims });
    }
    found
}

/// The sessions that would be parked for a runner of this need and priority. Returns `None` if parking would not help, or if the runner
/// fits anyway, now or once the stopping runners have ended.
#[must_use]
pub fn victims_for<'a>(view: &View<'a>, need: &Need<'_>, priority: i32, now: Millis) -> Option<Victims<'a>> {
    let candidates = Some(candidates(view.state, now)).filter(|all| !all.is_empty())?;
    let hosts = projected_hosts(view, candidates);
    if hosts.values().any(|projected| projected.will_fit(need)) {
        return None;
    }
    best(hosts.values(), need, priority, true).or_else(|| best(hosts.values(), need, priority, false))
}

/// Whether sessions may be parked for this runner. It must count toward its project's quota and wait only for a host. Runners that must
/// start together are excluded, because they would need victims on several hosts at once.
fn may_preempt(view: &View<'_>, runner: &RunnerRecord, now: Millis) -> bool {
    runner.admitted && runner.batch().is_none() && view.may_start(runner, now)
}

/// The limits that block a runner on every host: quotas, and resources that the whole cluster shares. No session is parked because of
/// these.
struct Limits<'a> {
    state: &'a State,
    quotas: Usage<'a>,
    shared: Amounts,
}

impl<'a> Limits<'a> {
    fn new(state: &'a State) -> Self {
        Self { state, quotas: Usage::from_state(state), shared: state.shared_in_use().clone() }
    }

    /// The current limits, with the nominees counted as placed.
    fn of(view: &View<'a>) -> Self {
        let mut limits = Self::new(view.state);
        for runner in view.state.nominated().filter(|runner| view.nominees.has(runner)) {
            limits.take(runner);
        }
        limits
    }

    fn allow(&self, runner: &RunnerRecord) -> bool {
        self.quotas.exceeded_quota(&runner.project, &runner.spec, 1).is_none()
            && count_runners_that_fit(
                &Need::of(runner).constraints.shared,
                self.state.shared_resources(),
                &self.shared,
            ) > 0
    }

    fn take(&mut self, runner: &'a RunnerRecord) {
        self.quotas.add_runner(&runner.project, &runner.spec);
        adjust_amounts(&mut self.shared, &Need::of(runner).constraints.shared, true);
    }
}

type Candidate<'a> = (&'a RunnerRecord, Preemptibility);

/// The sessions that may be parked on each host, in preemption order: blocked ones first, then by lowest priority, then the youngest.
fn candidates(state: &State, now: Millis) -> BTreeMap<HostId, Vec<Candidate<'_>>> {
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for runner in state.owned_sessions().filter_map(|session| session.owning_runner(state)) {
        if let Some((host, status)) = runner.host.zip(Preemptibility::of(state, runner, now)) {
            all.entry(host).or_default().push((runner, status));
        }
    }
    for candidates in all.values_mut() {
        candidates.sort_by_key(|it| (!is_blocked(it), it.0.spec.priority, Reverse(creation_order(it.0))));
    }
    all
}

const fn is_blocked((_, status): &Candidate<'_>) -> bool {
    matches!(status, Preemptibility::OutOfBudget(_))
}

/// A sort key that is greater for runners that were created later.
const fn creation_order(runner: &RunnerRecord) -> (Millis, u32) {
    (runner.created_at, runner.ordinal)
}

fn is_stopping(runner: &RunnerRecord) -> bool {
    runner.shown_state() == ShownState::Stopping
}

fn load_with<'a>(
    host: &HostRecord,
    load: &HostLoad,
    runners: impl IntoIterator<Item = &'a RunnerRecord>,
) -> HostLoad {
    runners.into_iter().fold(load.clone(), |load, runner| load.with_runner(&Need::on(host, runner)))
}

/// A host as it will be once its stopping runners have left.
struct ProjectedHost<'a> {
    host: &'a HostRecord,
    /// The load of the runners that are neither stopping nor candidates, including the nominees.
    fixed: HostLoad,
    candidates: Vec<Candidate<'a>>,
    /// Large runners that have waited long and have reserved this host. No other runner may use capacity that is freed on it.
    reserved_for: Vec<RunnerId>,
}

fn projected_hosts<'a>(
    view: &View<'a>,
    mut candidates: BTreeMap<HostId, Vec<Candidate<'a>>>,
) -> BTreeMap<HostId, ProjectedHost<'a>> {
    let mut hosts = BTreeMap::new();
    for host in view.state.placeable_hosts().map(|(host, _)| host) {
        let candidates = candidates.remove(&host.id).unwrap_or_default();
        let ids: BTreeSet<_> = candidates.iter().map(|(runner, _)| runner.id).collect();
        let stays = view.state.runners_on(host.id).filter(|it| !is_stopping(it) && !ids.contains(&it.id));
        let fixed = load_with(host, &HostLoad::default(), stays.chain(view.nominees.on(view.state, host.id)));
        hosts.insert(host.id, ProjectedHost { host, fixed, candidates, reserved_for: Vec::new() });
    }
    hosts
}

/// Chooses the host whose victims cost least. In order, it prefers the fewest victims that are not blocked, the lowest priority among
/// those, the fewest victims in total, and the youngest. With `ready`, busy sessions are not considered.
fn best<'r, 'a: 'r>(
    hosts: impl Iterator<Item = &'r ProjectedHost<'a>>,
    need: &Need<'_>,
    priority: i32,
    ready: bool,
) -> Option<Victims<'a>> {
    let choices =
        hosts.filter_map(|projected| Some((projected.host, projected.victims(need, priority, ready)?)));
    let (host, victims) = choices.min_by_key(|(_, victims)| {
        let priorities = victims.iter().filter(|it| !is_blocked(it)).map(|(runner, _)| runner.spec.priority);
        let oldest = victims.iter().map(|(runner, _)| creation_order(runner)).min();
        (priorities.clone().count(), priorities.max(), victims.len(), Reverse(oldest))
    })?;
    Some(Victims { host, runners: victims.into_iter().map(|(runner, _)| runner).collect(), ready })
}

impl<'a> ProjectedHost<'a> {
    fn add_runner(&mut self, runner: &RunnerRecord) {
        self.fixed = load_with(self.host, &self.fixed, [runner]);
    }

    /// Whether the need fits without parking any session.
    fn will_fit(&self, need: &Need<'_>) -> bool {
        first_misfit_reason(
            self.host,
            &load_with(self.host, &self.fixed, self.candidates.iter().map(|it| it.0)),
            need,
        )
        .is_none()
    }

    /// The sessions to park on this host. If several that are not blocked would be needed, this looks for a single one that is enough.
    fn victims(&self, need: &Need<'_>, priority: i32, ready: bool) -> Option<Vec<Candidate<'a>>> {
        let yields = |(runner, status): &Candidate<'_>| {
            status.yields_to(runner, priority) && !(ready && *status == Preemptibility::Busy)
        };
        let victims = self.minimal_victims(need, yields).filter(|victims| !victims.is_empty())?;
        if victims.iter().filter(|it| !is_blocked(it)).count() <= 1 {
            return Some(victims);
        }
        let mut singles =
            self.candidates.iter().filter(|it| yields(it) && !is_blocked(it)).take(SINGLES_TRIED);
        let single =
            singles.find_map(|one| self.minimal_victims(need, |it| is_blocked(it) || it.0.id == one.0.id));
        Some(single.unwrap_or(victims))
    }

    /// Removes all eligible candidates from the host. Then puts them back in reverse preemption order, except those that would keep the
    /// need from fitting, which are returned. Returns `None` if removing them all is not enough.
    fn minimal_victims(
        &self,
        need: &Need<'_>,
        is_eligible: impl Fn(&Candidate<'a>) -> bool,
    ) -> Option<Vec<Candidate<'a>>> {
        let mut load = load_with(
            self.host,
            &self.fixed,
            self.candidates.iter().filter(|it| !is_eligible(it)).map(|it| it.0),
        );
        if first_misfit_reason(self.host, &load, need).is_some() {
            return None;
        }
        let mut victims = Vec::new();
        for candidate in self.candidates.iter().rev().filter(|it| is_eligible(it)) {
            let spared = load_with(self.host, &load, [candidate.0]);
            if first_misfit_reason(self.host, &spared, need).is_none() {
                load = spared;
            } else {
                victims.push(*candidate);
            }
        }
        Some(victims)
    }
}

/// The valid nominees by host: those that fit their host once its stopping runners have ended.
#[derive(Debug, Clone, Default)]
pub(crate) struct Nominees(BTreeMap<HostId, Vec<RunnerId>>);

impl Nominees {
    pub(crate) fn of(state: &State) -> Self {
        let mut nominated: Vec<_> = state.nominated().collect();
        nominated.retain(|runner| {
            !parking::waits_for_budget(state, runner) && !state.might_run_on_unreported_host(runner)
        });
        nominated.sort_by_key(|runner| (Reverse(runner.spec.priority), runner.queued));
        let mut nominees = Self::default();
        if nominated.is_empty() {
            return nominees;
        }
        let mut limits = Limits::new(state);
        for runner in nominated {
            let Some(host) = runner.run_details.nominated.and_then(|id| state.host(id)) else { continue };
            let stays = state.runners_on(host.id).filter(|other| !is_stopping(other));
            let load = load_with(host, &HostLoad::default(), stays.chain(nominees.on(state, host.id)));
            if limits.allow(runner) && first_misfit_reason(host, &load, &Need::of(runner)).is_none() {
                limits.take(runner);
                nominees.0.entry(host.id).or_default().push(runner.id);
            }
        }
        nominees
    }

    pub(crate) fn has(&self, runner: &RunnerRecord) -> bool {
        runner
            .run_details
            .nominated
            .and_then(|host| self.0.get(&host))
            .is_some_and(|all| all.contains(&runner.id))
    }

    /// A host's load including its nominees, which is the load that other runners see.
    pub(crate) fn load(&self, state: &State, host: HostId) -> HostLoad {
        self.on(state, host).fold(state.host_load(host), |load, runner| load.with_runner(&Need::of(runner)))
    }

    /// The nominees that fit their host now.
    pub(crate) fn placements(&self, state: &State) -> Vec<(RunnerId, HostId)> {
        let mut placements = Vec::new();
        for host in self.0.keys().filter_map(|id| state.host(*id)) {
            let mut load = state.host_load(host.id);
            for runner in self.on(state, host.id) {
                if first_misfit_reason(host, &load, &Need::of(runner)).is_none() {
                    placements.push((runner.id, host.id));
                }
                load = load_with(host, &load, [runner]);
            }
        }
        placements.truncate(PLACEMENTS_MAX);
        placements
    }

    fn on<'a>(&self, state: &'a State, host: HostId) -> impl Iterator<Item = &'a RunnerRecord> {
        self.0.get(&host).into_iter().flatten().filter_map(|id| state.runner(*id))
    }
}

/// Extends the summary of `stratavore explain` with what preemption means for this runner: why it is parked, or which sessions are parked
/// for it.
pub(crate) fn extend_summary(view: &View<'_>, runner: &RunnerRecord, summary: String, now: Millis) -> String {
    let (state, why) = (view.state, parking::describe_reason(view.state, runner));
    if runner.state != RunnerState::Pending {
        return why.map_or_else(|| summary.clone(), |why| format!("{summary}, to be parked: {why}"));
    }
    let nominated = runner.run_details.nominated.filter(|_| view.nominees.has(runner));
    let rest = if parking::waits_for_budget(state, runner) {
        "it resumes when that is raised, reset or renewed (`stratavore budget set`)".into()
    } else if let Some(until) = runner.backoff_until(now).filter(|_| why.is_some()) {
        format!("it goes on in {} s, on a host that has memory", until.since(now).div_ceil(1000))
    } else if let Some(host) = nominated.and_then(|id| state.host(id)) {
        let is_victim = |other: &&RunnerRecord| {
            other.run_details.parked.and_then(|mark| mark.room_for) == Some(runner.id)
        };
        let victims =
            Victims { host, runners: state.runners_on(host.id).filter(is_victim).collect(), ready: true };
        match victims.runners.len() {
            0 => format!("preempting: room was made for it on {}", host.name),
            _ => format!("preempting: {} being parked for it", victims_with_verb(&victims)),
        }
    } else {
        let victims = (may_preempt(view, runner, now) && Limits::of(view).allow(runner))
            .then(|| victims_for(view, &Need::of(runner), runner.spec.priority, now));
        match victims.flatten() {
            Some(victims) if victims.ready => {
                format!("{summary}; {} to be parked for it", victims_with_verb(&victims))
            }
            Some(victims) => {
                format!("{summary}; {} to be parked for it between turns", victims_with_verb(&victims))
            }
            None => summary,
        }
    };
    why.map_or_else(|| rest.clone(), |why| format!("parked: {why}; {rest}"))
}

fn victims_with_verb(victims: &Victims<'_>) -> String {
    format!("{} {}", victims.describe(), if victims.runners.len() == 1 { "is" } else { "are" })
}

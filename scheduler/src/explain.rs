//! Why a runner is where it is, or why it is still pending.

use stratavore_model::constraints::{EACH_HOST, shortages};
use stratavore_model::restart::{RESTART_BACKOFF, RESTART_LIMIT, RESTARTS_MAX};
use stratavore_model::{
    HostId, HostLoad, HostRecord, Millis, Need, RunnerId, RunnerRecord, RunnerState, ShownState, State,
    fits_nowhere, misfit, misfits, quota,
};

use crate::advice::advice;
use crate::batch;
use crate::filter::{describe, shortage};
use crate::host_rank::GROUP_MEMBERS;
use crate::planner::{Choice, Planner};
use crate::queue::Queue;
use crate::reservation::prefer;
use crate::score::score;
use crate::view::View;

/// The planner's view of one runner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// One sentence.
    pub summary: String,
    /// What would make it fit; empty unless it waits and no host is feasible.
    pub advice: String,
    /// Every host that is not removed, best first.
    pub hosts: Vec<HostVerdict>,
    /// From 1; 0 = not queued. For a runner that waits for quota: its position among its project's waiting runners.
    pub queue_position: u32,
}

/// The result for one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostVerdict {
    pub host: HostId,
    pub name: String,
    pub feasible: bool,
    /// The predicates that it fails or, for a feasible host, the parts of its score.
    pub reasons: Vec<String>,
    pub score: i64,
}

/// Explains a runner from the predicates that the planner uses; none for an unknown runner.
#[must_use]
pub fn explain(view: &View<'_>, runner: RunnerId, now: Millis) -> Option<Explanation> {
    let runner = view.state.runner(runner)?;
    let kept = match runner.state {
        RunnerState::Pending => prefer(&mut Planner::new(view, now), now).kept,
        _ => Vec::new(),
    };
    let mut planner = Planner::new(view, now);
    for (other, host) in kept.iter().filter(|(other, _)| *other != runner.id) {
        planner.take(view.place_of(*host)?, &Need::of(view.state.runner(*other)?));
    }
    let hosts = view.hosts.iter().zip(planner.choices(runner));
    let mut hosts: Vec<_> = hosts
        .map(|((host, load), choice)| (verdict(view, host, load, runner, &kept, choice), choice))
        .collect();
    hosts.sort_by_key(|(verdict, choice)| std::cmp::Reverse((verdict.feasible, *choice)));
    let hosts: Vec<_> = hosts.into_iter().map(|(verdict, _)| verdict).collect();
    let is_stuck = runner.state == RunnerState::Pending && !hosts.iter().any(|host| host.feasible);
    let advice = if is_stuck { advice(view, &Need::of(runner)) } else { String::new() };
    let queue_position = position(view, runner, now);
    let summary = crate::preempt::explained(view, runner, summary(view, runner, &hosts, &kept, now), now);
    Some(Explanation { summary, advice, hosts, queue_position })
}

fn verdict(
    view: &View<'_>,
    host: &HostRecord,
    load: &HostLoad,
    runner: &RunnerRecord,
    kept: &Reservations,
    choice: Choice,
) -> HostVerdict {
    let need = Need::of(runner);
    let (left, _) = with_kept(view, host, load, runner, kept);
    let (misfits, score) = (misfits(host, load, &need), score(view.policy, host, &left).into());
    let mut reasons: Vec<_> = misfits.iter().map(|misfit| describe(*misfit, host, load, &need)).collect();
    let keeper = keeper(view, host, load, runner, kept);
    if let Some(keeper) = keeper {
        reasons.push(format!("keeps its room for {}, which is larger and has waited long", keeper.name));
    } else if misfits.is_empty() {
        let free = host.slots.saturating_sub(load.slots);
        let plural = if load.runners == 1 { "" } else { "s" };
        reasons.push(format!("{free} of {} slots free, {} runner{plural}", host.slots, load.runners));
        reasons.extend(merits(host, load, &need, choice));
    }
    if runner.state.is_placed() && runner.host == Some(host.id) {
        reasons.insert(0, "runs here".into());
    }
    let feasible = misfits.is_empty() && keeper.is_none();
    HostVerdict { host: host.id, name: host.name.to_string(), feasible, reasons, score }
}

/// The criteria that rank above the score.
fn merits(
    host: &HostRecord,
    load: &HostLoad,
    need: &Need<'_>,
    (has_tree, has_not_failed, host_rank): Choice,
) -> Vec<String> {
    let mut merits = Vec::new();
    merits.extend(has_tree.then(|| "has the session's tree, or was asked for".into()));
    merits.extend((!has_not_failed).then(|| "its last start failed here".into()));
    for (condition, wanted) in
        need.constraints.preferences().filter(|(condition, _)| condition.holds(host, load))
    {
        merits.push(format!("{} {condition}", if wanted { "preferred for" } else { "avoided for" }));
    }
    match need.constraints.spread.as_str() {
        "" => {}
        EACH_HOST => merits.push(format!("{} of its group here", host_rank.get(GROUP_MEMBERS))),
        label => merits.push(format!("{} of its group in this {label}", host_rank.get(GROUP_MEMBERS))),
    }
    merits
}

/// The runners for which hosts reserve capacity.
type Reservations = [(RunnerId, HostId)];

/// A host's load including the reservations that come before `runner`, and the first of those.
fn with_kept<'a>(
    view: &View<'a>,
    host: &HostRecord,
    load: &HostLoad,
    runner: &RunnerRecord,
    kept: &Reservations,
) -> (HostLoad, Option<&'a RunnerRecord>) {
    let others = kept.iter().filter(|(other, at)| *at == host.id && *other != runner.id);
    let others: Vec<_> = others.filter_map(|(other, _)| view.state.runner(*other)).collect();
    (others.iter().fold(load.clone(), |load, other| load.with(&Need::of(other))), others.first().copied())
}

/// The runner that has reserved the capacity of an otherwise feasible host.
fn keeper<'a>(
    view: &View<'a>,
    host: &HostRecord,
    load: &HostLoad,
    runner: &RunnerRecord,
    kept: &Reservations,
) -> Option<&'a RunnerRecord> {
    let (need, (left, keeper)) = (Need::of(runner), with_kept(view, host, load, runner, kept));
    keeper.filter(|_| misfit(host, load, &need).is_none() && misfit(host, &left, &need).is_some())
}

/// Further back in the queue, the position is by arrival: the exact one requires scanning every runner before it.
const POSITION_EXACT: usize = 20_000;

fn position(view: &View<'_>, runner: &RunnerRecord, now: Millis) -> u32 {
    if runner.state != RunnerState::Pending {
        return 0;
    }
    let found = if runner.admitted {
        let mut queue = Queue::of(view.state, now);
        let ids = std::iter::from_fn(|| {
            let next = queue.next()?;
            queue.done(&next, true);
            Some(next.runner.id)
        });
        let by_arrival = || Some(view.state.queue().position(|id| id == runner.id)?.max(POSITION_EXACT));
        ids.take(POSITION_EXACT).position(|id| id == runner.id).or_else(by_arrival)
    } else {
        view.state.waiting(&runner.project).position(|other| other.id == runner.id)
    };
    found.map_or(0, |at| u32::try_from(at).unwrap_or(u32::MAX).saturating_add(1))
}

fn summary(
    view: &View<'_>,
    runner: &RunnerRecord,
    hosts: &[HostVerdict],
    kept: &Reservations,
    now: Millis,
) -> String {
    match runner.shown_state() {
        ShownState::Pending => pending(view, runner, hosts, kept, now),
        ShownState::Terminated | ShownState::Failed => ended(runner),
        ShownState::Lost => format!("its host {} does not report on it", host_name(view, runner)),
        ShownState::Stopping => format!("it is being stopped on host {}", host_name(view, runner)),
        ShownState::Starting | ShownState::Running | ShownState::Paused => {
            let epoch = runner.epoch.map(|epoch| epoch.to_string()).unwrap_or_default();
            let host = host_name(view, runner);
            let again = restarted(runner);
            format!("it is {} on host {host} since placement {epoch}{again}", runner.state.as_str())
        }
    }
}

fn ended(runner: &RunnerRecord) -> String {
    let reason = if runner.reason.is_empty() { "no reason given" } else { &runner.reason };
    let mut text = format!("it has ended ({}): {reason}", runner.state.as_str());
    if let Some(exit) = runner.exit.as_ref().filter(|exit| !exit.detail.is_empty()) {
        text.push_str(&format!(": {}", exit.detail));
    }
    if let (RESTART_LIMIT, Some(exit)) = (reason, &runner.exit) {
        text.push_str(&format!(
            ": {RESTARTS_MAX} restarts in a row did not help, and the last start {}",
            exit.words()
        ));
    }
    if runner.restart_wanted {
        let left = runner.exit.as_ref().map(|exit| exit.leftovers.join(", ")).unwrap_or_default();
        text.push_str(&format!("; it is started again when nothing of its last start is left: {left}"));
    }
    text
}

/// `restart 2 of 3`, `restart 7`; none if it was not restarted recently.
fn count(runner: &RunnerRecord) -> Option<String> {
    match runner.restarts_in_a_row() {
        (0, _) => None,
        (count, Some(limit)) => Some(format!("restart {count} of {limit}")),
        (count, None) => Some(format!("restart {count}")),
    }
}

/// What has restarted it recently.
fn restarted(runner: &RunnerRecord) -> String {
    let (Some(retry), Some(count)) = (&runner.retry, count(runner)) else { return String::new() };
    let how = retry.last.as_ref().map(|last| last.exit.words()).unwrap_or_default();
    let by = if retry.setbacks > 0 { "" } else { " by its policy" };
    format!("; {count}{by}, the start before {how}")
}

/// Why a runner waits for its next start, and how long.
fn backs_off(runner: &RunnerRecord, now: Millis) -> Option<String> {
    let until = runner.backs_off(now)?;
    let retry = runner.retry.as_ref()?;
    let count = count(runner).unwrap_or_else(|| "the next start".into());
    let how = retry.last.as_ref().map(|last| last.exit.words()).unwrap_or_default();
    let seconds = until.since(now).div_ceil(1000);
    Some(format!(
        "{RESTART_BACKOFF}: its last start {how}; {count} comes in {seconds} s (`stratavore restart {}` starts it now)",
        runner.name
    ))
}

fn host_name(view: &View<'_>, runner: &RunnerRecord) -> String {
    let host = runner.host.and_then(|id| view.state.host(id));
    host.map_or_else(|| "that is gone".into(), |host| host.name.to_string())
}

/// Hosts named in a sentence; more would not be read.
const NAMED_MAX: usize = 5;

/// P30: the hosts that have not listed their runners since a recovery, and what to do about them; none when all have.
#[must_use]
pub fn awaited(state: &State) -> Option<String> {
    let hosts = state.unlisted_hosts().filter_map(|id| state.host(id));
    let (forgotten, known): (Vec<_>, Vec<_>) = hosts.partition(|host| state.is_forgotten(host));
    let all = forgotten.iter().chain(&known);
    let names: Vec<_> = all.take(NAMED_MAX).map(|host| host.name.as_str()).collect();
    if names.is_empty() {
        return None;
    }
    let more = if forgotten.len() + known.len() > NAMED_MAX { ", …" } else { "" };
    let again = if forgotten.is_empty() {
        ""
    } else {
        "; a forgotten host joined after the state that was restored: `stratavore-agent join --again` there, with a new token"
    };
    Some(format!(
        "{}{more} (bring them back, or declare them dead with `stratavore hosts declare-dead HOST`{again})",
        names.join(", ")
    ))
}

/// P30: why a runner from before a recovery waits although there is capacity.
fn expected(view: &View<'_>, runner: &RunnerRecord) -> &'static str {
    if view.state.may_have_forgotten() && view.state.is_from_before(runner) {
        "; runners from before a recovery wait a few seconds after an election, in case hosts connect that joined after \
         the restored state"
    } else {
        ""
    }
}

fn pending(
    view: &View<'_>,
    runner: &RunnerRecord,
    hosts: &[HostVerdict],
    kept: &Reservations,
    now: Millis,
) -> String {
    let project = &runner.project;
    // A runner that fits no host has lent its quota place, and a free place would not help it.
    let nowhere =
        !hosts.is_empty() && fits_nowhere(view.hosts.iter().map(|(host, _)| *host), &Need::of(runner));
    if !runner.admitted && !nowhere && !quota::never_fits(view.state, runner) {
        return format!("quota_reached: {}", quota::no_place(view.state, project));
    }
    if let Some(why) = backs_off(runner, now) {
        return why;
    }
    if let Some(why) = crate::quota::why(view, runner, now).filter(|_| !nowhere) {
        return why;
    }
    if view.state.may_live_unlisted(runner) {
        let hosts = awaited(view.state).unwrap_or_default();
        return format!(
            "recovery: it may run on one of the hosts that have not reported their runners since: {hosts}"
        );
    }
    if view.history_is_full {
        return "history_backlog: the event log is full of events that Postgres or RabbitMQ does not have yet \
                (`stratavore health` says why)"
            .into();
    }
    if hosts.is_empty() {
        return "no_host: no host has joined (`stratavore token create --role host`)".into();
    }
    let need = Need::of(runner);
    let shared = &need.constraints.shared;
    if let Some(short) = shortages(shared, view.state.shared_resources(), view.state.shared_in_use()).next() {
        return format!(
            "no_capacity: the cluster has {} (raise it with `stratavore cluster resources {}=N`)",
            shortage(short),
            short.name
        );
    }
    let feasible = hosts.iter().filter(|host| host.feasible).count();
    if feasible > 0 {
        let is_behind_batch = || {
            view.state
                .queue()
                .filter_map(|id| view.state.runner(id))
                .any(|other| other.batch().is_some() && other.batch() != runner.batch())
        };
        return batch::why(view, runner).unwrap_or_else(|| {
            let kept = if is_behind_batch() {
                ", unless their room is kept for a batch that has waited long"
            } else if !shared.is_empty() {
                ", unless the shared resources are kept for a runner that has waited long"
            } else {
                ""
            };
            format!("{feasible} of {} hosts will do{kept}{}", hosts.len(), expected(view, runner))
        });
    }
    let full = |(host, load): &(&HostRecord, HostLoad)| {
        misfits(host, load, &need).into_iter().all(stratavore_model::Misfit::is_resource)
    };
    let full = view.hosts.iter().filter(|host| full(host)).count();
    // A runner that requires a group fits no empty host either.
    if full > 0 && nowhere && need.constraints.require.iter().all(|condition| condition.group().is_none()) {
        "no_capacity: no host is large enough, even when empty; launch it with less, or add a larger host"
            .into()
    } else if full > 0 {
        let kept = kept_room(view, runner, kept);
        format!("no_capacity: {full} of {} hosts would do and are full{kept}", hosts.len())
    } else {
        format!("no_host: none of {} hosts will do", hosts.len())
    }
}

/// How reservations for large, long-waiting runners affect this one.
fn kept_room(view: &View<'_>, runner: &RunnerRecord, kept: &Reservations) -> String {
    let own = kept.iter().find(|(id, _)| *id == runner.id).and_then(|(_, host)| view.state.host(*host));
    if let Some(host) = own {
        return format!(
            "; it is large and has waited long, so capacity that becomes free on {} is reserved for it",
            host.name
        );
    }
    let keeper = view.hosts.iter().find_map(|(host, load)| keeper(view, host, load, runner, kept));
    keeper.map_or_else(String::new, |keeper| {
        format!(", or keep their room for {}, which is larger and has waited long", keeper.name)
    })
}

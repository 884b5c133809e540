//! Explains why a runner is where it is, or why it is still pending, for `stratavore explain`.
//!
//! A `Need` is what a runner requires of a host, and a misfit is a reason why a host does not meet it. A *reservation* holds a
//! host's free capacity for a large runner that has waited long.

use stratavore_model::constraints::{EACH_HOST, shortages};
use stratavore_model::runner::restart::{RESTART_BACKOFF, RESTART_LIMIT, RESTARTS_MAX};
use stratavore_model::{
    HostId, HostLoad, HostRecord, LostReason, Millis, Need, RunnerId, RunnerRecord, RunnerState, ShownState,
    State, all_misfit_reasons, first_misfit_reason, fits_nowhere, might_run_on_clone, quota,
};

use crate::advice::advice;
use crate::batch;
use crate::filter::{describe, shortage};
use crate::host_rank::GROUP_MEMBERS;
use crate::planner::{Choice, Planner};
use crate::queue::Queue;
use crate::reservation::place_or_reserve_large;
use crate::score::{environment_bonus, score};
use crate::view::View;

/// The explanation for one runner.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Explanation {
    /// One sentence.
    pub summary: String,
    /// What would make the runner fit. Empty unless it is pending and no host is feasible.
    pub advice: String,
    /// Every host that is not removed, best first.
    pub hosts: Vec<HostVerdict>,
    /// The position in the queue, counted from 1, or 0 if the runner is not pending. For a runner that is not admitted, it is the
    /// position among its project's runners that are not admitted.
    pub queue_position: u32,
}

/// The result for one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostVerdict {
    pub host: HostId,
    pub name: String,
    pub feasible: bool,
    /// Why the runner does not fit this host or, for a feasible host, what determines the host's rank.
    pub reasons: Vec<String>,
    pub score: i64,
}

/// Explains a runner, using the same checks as the planner. Returns `None` for an unknown runner.
#[must_use]
pub fn explain(view: &View<'_>, runner: RunnerId, now: Millis) -> Option<Explanation> {
    let runner = view.state.runner(runner)?;
    if runner.run_details.awaits_predecessors {
        let summary = format!("after: it {}", runner.reason);
        return Some(Explanation { summary, advice: String::new(), hosts: Vec::new(), queue_position: 0 });
    }
    let reservations = match runner.state {
        RunnerState::Pending => place_or_reserve_large(&mut Planner::new(view, now), now).reservations,
        _ => Vec::new(),
    };
    let mut planner = Planner::new(view, now);
    for (other, host) in reservations.iter().filter(|(other, _)| *other != runner.id) {
        planner.take(view.index_of(*host)?, &Need::of(view.state.runner(*other)?));
    }
    let hosts = view.hosts.iter().zip(planner.choices(runner));
    let mut hosts: Vec<_> = hosts
        .map(|((host, load), choice)| (verdict(view, host, load, runner, &reservations, choice), choice))
        .collect();
    hosts.sort_by_key(|(verdict, choice)| std::cmp::Reverse((verdict.feasible, *choice)));
    let hosts: Vec<_> = hosts.into_iter().map(|(verdict, _)| verdict).collect();
    let is_stuck = runner.state == RunnerState::Pending && !hosts.iter().any(|host| host.feasible);
    let advice = if is_stuck { advice(view, &Need::of(runner)) } else { String::new() };
    let queue_position = position(view, runner, now);
    let summary =
        crate::preempt::extend_summary(view, runner, summary(view, runner, &hosts, &reservations, now), now);
    let (summary, advice) = crate::pools::extend_explanation(view, runner, (summary, advice), now);
    Some(Explanation { summary, advice, hosts, queue_position })
}

fn verdict(
    view: &View<'_>,
    host: &HostRecord,
    load: &HostLoad,
    runner: &RunnerRecord,
    reservations: &Reservations,
    choice: Choice,
) -> HostVerdict {
    let need = Need::of(runner);
    let (reserved_load, _) = load_with_reservations(view, host, load, runner, reservations);
    let (misfits, score) = (
        all_misfit_reasons(host, load, &need),
        (score(view.policy, host, &reserved_load) + environment_bonus(host, &need)).into(),
    );
    let mut reasons: Vec<_> = misfits.iter().map(|misfit| describe(*misfit, host, load, &need)).collect();
    let holder = reservation_holder(view, host, load, runner, reservations);
    if let Some(holder) = holder {
        reasons.push(format!("keeps its room for {}, which is larger and has waited long", holder.name));
    } else if misfits.is_empty() {
        let free = host.slots.saturating_sub(load.slots);
        let plural = if load.runners == 1 { "" } else { "s" };
        reasons.push(format!("{free} of {} slots free, {} runner{plural}", host.slots, load.runners));
        reasons.extend(ranking_reasons(host, load, &need, choice));
    }
    if runner.state.is_placed() && runner.host == Some(host.id) {
        reasons.insert(0, "runs here".into());
    }
    let feasible = misfits.is_empty() && holder.is_none();
    HostVerdict { host: host.id, name: host.name.to_string(), feasible, reasons, score }
}

/// Describes the criteria that rank a host before its score is compared.
fn ranking_reasons(
    host: &HostRecord,
    load: &HostLoad,
    need: &Need<'_>,
    (has_tree, has_not_failed, host_rank): Choice,
) -> Vec<String> {
    let mut reasons = Vec::new();
    reasons.extend(has_tree.then(|| "has the session's files, or was requested".into()));
    reasons.extend((!has_not_failed).then(|| "its last start failed here".into()));
    for (condition, wanted) in
        need.constraints.preferences().filter(|(condition, _)| condition.holds(host, load))
    {
        reasons.push(format!("{} {condition}", if wanted { "preferred for" } else { "avoided for" }));
    }
    match need.constraints.spread.as_str() {
        "" => {}
        EACH_HOST => reasons.push(format!("{} of its group here", host_rank.get(GROUP_MEMBERS))),
        label => reasons.push(format!("{} of its group in this {label}", host_rank.get(GROUP_MEMBERS))),
    }
    reasons.extend((environment_bonus(host, need) > 0).then(|| "has its environment".into()));
    reasons
}

/// Pairs of a waiting runner and the host whose capacity is reserved for it.
type Reservations = [(RunnerId, HostId)];

/// A host's load including its reservations for runners other than `runner`, and the first of those runners.
fn load_with_reservations<'a>(
    view: &View<'a>,
    host: &HostRecord,
    load: &HostLoad,
    runner: &RunnerRecord,
    reservations: &Reservations,
) -> (HostLoad, Option<&'a RunnerRecord>) {
    let others =
        reservations.iter().filter(|(other, reserved_host)| *reserved_host == host.id && *other != runner.id);
    let others: Vec<_> = others.filter_map(|(other, _)| view.state.runner(*other)).collect();
    (
        others.iter().fold(load.clone(), |load, other| load.with_runner(&Need::of(other))),
        others.first().copied(),
    )
}

/// If `runner` would fit the host but for a reservation, returns the runner that holds the reservation.
fn reservation_holder<'a>(
    view: &View<'a>,
    host: &HostRecord,
    load: &HostLoad,
    runner: &RunnerRecord,
    reservations: &Reservations,
) -> Option<&'a RunnerRecord> {
    let (need, (reserved_load, holder)) =
        (Need::of(runner), load_with_reservations(view, host, load, runner, reservations));
    holder.filter(|_| {
        first_misfit_reason(host, load, &need).is_none()
            && first_misfit_reason(host, &reserved_load, &need).is_some()
    })
}

/// Beyond this position in the queue, the order of arrival is reported instead. The exact position requires visiting every earlier
/// runner.
const EXACT_POSITIONS_MAX: usize = 20_000;

fn position(view: &View<'_>, runner: &RunnerRecord, now: Millis) -> u32 {
    if runner.state != RunnerState::Pending {
        return 0;
    }
    let found = if runner.admitted {
        let mut queue = Queue::of(view.state, now);
        let ids = std::iter::from_fn(|| {
            let next = queue.next()?;
            queue.advance(&next, true);
            Some(next.runner.id)
        });
        let by_arrival = || Some(view.state.queue().position(|id| id == runner.id)?.max(EXACT_POSITIONS_MAX));
        ids.take(EXACT_POSITIONS_MAX).position(|id| id == runner.id).or_else(by_arrival)
    } else {
        view.state.waiting(&runner.project).position(|other| other.id == runner.id)
    };
    found.map_or(0, |at| u32::try_from(at).unwrap_or(u32::MAX).saturating_add(1))
}

fn summary(
    view: &View<'_>,
    runner: &RunnerRecord,
    hosts: &[HostVerdict],
    reservations: &Reservations,
    now: Millis,
) -> String {
    match runner.shown_state() {
        ShownState::Pending => pending_summary(view, runner, hosts, reservations, now),
        ShownState::Terminated | ShownState::Failed => {
            ended_summary(runner) + &task_note(view, runner).unwrap_or_default()
        }
        ShownState::Lost
            if runner.lost == Some(LostReason::HostRebooted)
                && runner
                    .host
                    .and_then(|id| view.state.host(id))
                    .is_some_and(|host| might_run_on_clone(host, runner)) =>
        {
            let host = host_name(view, runner);
            format!(
                "two machines share the identity of host {host}, and it might still run on the other one. Switch one of them off, \
                 and then run `stratavore hosts uncordon {host}`"
            )
        }
        ShownState::Lost => format!("its host {} does not report on it", host_name(view, runner)),
        ShownState::Stopping => format!("it is being stopped on host {}", host_name(view, runner)),
        ShownState::Starting | ShownState::Running | ShownState::Paused => {
            let epoch = runner.epoch.map(|epoch| epoch.to_string()).unwrap_or_default();
            let host = host_name(view, runner);
            let restarts = restart_note(runner);
            format!("it is {} on host {host} since placement {epoch}{restarts}", runner.state.as_str())
        }
    }
}

/// Viewers may read this, so it leaves out the reason, which can quote the conversation.
fn task_note(view: &View<'_>, runner: &RunnerRecord) -> Option<String> {
    let session = stratavore_model::session::session_of_runner(view.state, runner)
        .filter(|session| session.is_task() && runner.spec.has_coding_agent())?;
    let outcome = session.result(view.state)?.outcome.as_str();
    Some(format!(
        "; the task's outcome is {outcome}, and `stratavore run --continue {}` shows its report",
        session.name
    ))
}

fn ended_summary(runner: &RunnerRecord) -> String {
    let reason = if runner.reason.is_empty() { "no reason given" } else { &runner.reason };
    let mut text = format!("it has ended ({}): {reason}", runner.state.as_str());
    if let Some(exit) = runner.exit.as_ref().filter(|exit| !exit.detail.is_empty()) {
        text.push_str(&format!(": {}", exit.detail));
    }
    if let (RESTART_LIMIT, Some(exit)) = (reason, &runner.exit) {
        text.push_str(&format!(
            ": {RESTARTS_MAX} restarts in a row did not help, and the last start {}",
            exit.describe()
        ));
    }
    if runner.restart_wanted {
        let processes = runner.exit.as_ref().map(|exit| exit.leftovers.join(", ")).unwrap_or_default();
        text.push_str(&format!("; it is started again when nothing of its last start is left: {processes}"));
    }
    text
}

/// Text such as `restart 2 of 3` or `restart 7`. Returns `None` if the runner was not restarted recently.
fn restart_count(runner: &RunnerRecord) -> Option<String> {
    match runner.restarts_in_a_row() {
        (0, _) => None,
        (count, Some(limit)) => Some(format!("restart {count} of {limit}")),
        (count, None) => Some(format!("restart {count}")),
    }
}

/// A clause about the runner's recent restarts, to append to its summary. Empty if there were none.
fn restart_note(runner: &RunnerRecord) -> String {
    let (Some(retry), Some(count)) = (&runner.retry, restart_count(runner)) else {
        return String::new();
    };
    let last_exit = retry.last.as_ref().map(|last| last.exit.describe()).unwrap_or_default();
    let cause = if retry.involuntary_restarts > 0 { "" } else { " by its policy" };
    format!("; {count}{cause}, the start before {last_exit}")
}

/// If the runner is waiting before a restart, says why and for how long.
fn backoff_summary(runner: &RunnerRecord, now: Millis) -> Option<String> {
    let until = runner.backoff_until(now)?;
    let retry = runner.retry.as_ref()?;
    let count = restart_count(runner).unwrap_or_else(|| "the next start".into());
    let how = retry.last.as_ref().map(|last| last.exit.describe()).unwrap_or_default();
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

/// The most hosts that one sentence names.
const NAMED_HOSTS_MAX: usize = 5;

/// Names the hosts that have not reported their runners since a restore or recovery, and says what to do about them. Older
/// runners may still be running there, so they cannot be placed yet (rule P30 in docs/internals/protocol.md). Returns `None` if all hosts
/// have reported.
#[must_use]
pub fn describe_awaited_hosts(state: &State) -> Option<String> {
    let hosts = state.hosts_without_runner_list().filter_map(|id| state.host(id));
    let (forgotten, known): (Vec<_>, Vec<_>) = hosts.partition(|host| state.is_forgotten(host));
    let all = forgotten.iter().chain(&known);
    let names: Vec<_> = all.take(NAMED_HOSTS_MAX).map(|host| host.name.as_str()).collect();
    if names.is_empty() {
        return None;
    }
    let more = if forgotten.len() + known.len() > NAMED_HOSTS_MAX { ", …" } else { "" };
    let rejoin_hint = if forgotten.is_empty() {
        ""
    } else {
        "; a forgotten host joined after the state that was restored: `stratavore-agent join --again` there, with a new token"
    };
    Some(format!(
        "{}{more} (bring them back, or declare them dead with `stratavore hosts declare-dead HOST`{rejoin_hint})",
        names.join(", ")
    ))
}

/// A clause that explains why a runner from before a restore or recovery may wait although there is capacity. Empty for other runners.
fn recovery_note(view: &View<'_>, runner: &RunnerRecord) -> &'static str {
    if view.state.might_have_forgotten_hosts() && view.state.might_predate_recovery(runner) {
        "; runners from before a recovery wait a few seconds after an election, in case hosts connect that joined after \
         the restored state"
    } else {
        ""
    }
}

fn pending_summary(
    view: &View<'_>,
    runner: &RunnerRecord,
    hosts: &[HostVerdict],
    reservations: &Reservations,
    now: Millis,
) -> String {
    let project = &runner.project;
    if runner.run_details.is_paused {
        return format!(
            "paused: it has left its host, and starts again after `stratavore unpause {}`",
            runner.name
        );
    }
    // A runner that fits no host may have had to give its admission to another runner. The quota is then not what blocks it.
    let nowhere =
        !hosts.is_empty() && fits_nowhere(view.hosts.iter().map(|(host, _)| *host), &Need::of(runner));
    if !runner.admitted && !nowhere && !quota::exceeds_quota_alone(view.state, runner) {
        return format!("quota_reached: {}", quota::max_runners_message(view.state, project));
    }
    if let Some(why) = backoff_summary(runner, now) {
        return why;
    }
    if let Some(why) = crate::quota::why_waiting(view, runner, now).filter(|_| !nowhere) {
        return why;
    }
    if view.state.might_run_on_unreported_host(runner) {
        let hosts = describe_awaited_hosts(view.state).unwrap_or_default();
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
    if let Some(index) = Planner::new(view, now).busy_session_host(runner) {
        return format!(
            "no_capacity: {} has the session's files or was requested, but is busy with other tasks",
            view.hosts[index].0.name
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
        return batch::why_waiting(view, runner).unwrap_or_else(|| {
            let caveat = if is_behind_batch() {
                ", unless their room is kept for a batch that has waited long"
            } else if !shared.is_empty() {
                ", unless the shared resources are kept for a runner that has waited long"
            } else {
                ""
            };
            format!("{feasible} of {} hosts can run it{caveat}{}", hosts.len(), recovery_note(view, runner))
        });
    }
    capacity_summary(view, runner, nowhere, reservations)
}

/// For a runner that no host can take now. `nowhere` says that it would fit no empty host either.
fn capacity_summary(
    view: &View<'_>,
    runner: &RunnerRecord,
    nowhere: bool,
    reservations: &Reservations,
) -> String {
    let need = Need::of(runner);
    let hosts = &view.hosts;
    let fails_only_by_load = |(host, load): &(&HostRecord, HostLoad)| {
        all_misfit_reasons(host, load, &need).into_iter().all(stratavore_model::Misfit::is_caused_by_load)
    };
    let full = view.hosts.iter().filter(|host| fails_only_by_load(host)).count();
    let is_busy = |(host, load): &&(&HostRecord, HostLoad)| {
        first_misfit_reason(host, load, &need) == Some(stratavore_model::Misfit::Busy)
    };
    if let busy @ 1.. = view.hosts.iter().filter(is_busy).count() {
        return format!(
            "no_capacity: {busy} of {} hosts would do, and are busy with other tasks",
            hosts.len()
        );
    }
    // A runner that requires the presence of a group fits no empty host, so for it `nowhere` says nothing about the hosts' size.
    if full > 0 && nowhere && need.constraints.require.iter().all(|condition| condition.group().is_none()) {
        "no_capacity: no host is large enough, even when empty; request fewer resources, or add a larger host"
            .into()
    } else if full > 0 {
        let note = reservation_note(view, runner, reservations);
        format!("no_capacity: {full} of {} hosts would do and are full{note}", hosts.len())
    } else {
        format!("no_host: 0 of {} hosts can run it", hosts.len())
    }
}

/// A clause that says how reservations affect this runner. Empty if they do not.
fn reservation_note(view: &View<'_>, runner: &RunnerRecord, reservations: &Reservations) -> String {
    let own =
        reservations.iter().find(|(id, _)| *id == runner.id).and_then(|(_, host)| view.state.host(*host));
    if let Some(host) = own {
        return format!(
            "; it is large and has waited long, so capacity that becomes free on {} is reserved for it",
            host.name
        );
    }
    let holder =
        view.hosts.iter().find_map(|(host, load)| reservation_holder(view, host, load, runner, reservations));
    holder.map_or_else(String::new, |holder| {
        format!(", or keep their room for {}, which is larger and has waited long", holder.name)
    })
}

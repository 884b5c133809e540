//! Tests of plans. Property tests over random clusters check that plans are feasible, complete and deterministic, that no
//! placement is refused, and that explanations agree with them. Example tests follow. `Lab` is the `model` crate's test fixture,
//! a state to which commands are applied.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../model/tests/lab/mod.rs"]
mod lab;

use std::collections::{BTreeMap, BTreeSet};

use lab::Lab;
use proptest::prelude::*;
use stratavore_model::command::{
    Assign, LabelHost, Launch, PLACEMENTS_MAX, Placement, RaiseIncarnation, RecordForgottenHost,
};
use stratavore_model::state::invariant;
use stratavore_model::{
    Command, Exit, HostId, HostLoad, Need, Reply, RestartPolicy, RunnerId, RunnerState, first_misfit_reason,
};
use stratavore_scheduler::{Plan, Policy, View, explain, plan, plan_speculatively};

#[derive(Debug, Clone)]
struct HostSpec {
    slots: u32,
    zone: u8,
    cordoned: bool,
    ready: bool,
    is_unreachable: bool,
}

#[derive(Debug, Clone)]
struct Request {
    project: u8,
    count: usize,
    slots: u32,
    cpu_milli: u32,
    memory_mib: u64,
    zone: Option<u8>,
    pinned: Option<u8>,
    after_ms: u64,
}

fn hosts() -> impl Strategy<Value = Vec<HostSpec>> {
    let flag = || prop::bool::weighted(0.15);
    let host = (1..8u32, 0..3u8, flag(), prop::bool::weighted(0.9), flag()).prop_map(
        |(slots, zone, cordoned, ready, is_unreachable)| HostSpec {
            slots,
            zone,
            cordoned,
            ready,
            is_unreachable,
        },
    );
    prop::collection::vec(host, 0..8)
}

fn requests() -> impl Strategy<Value = Vec<Request>> {
    let option = |max: u8| prop::option::weighted(0.25, 0..max);
    let cpu = prop_oneof![3 => Just(0u32), 1 => 500..3000u32];
    let memory = prop_oneof![3 => Just(0u64), 1 => 100..600u64];
    let request = (0..4u8, 1..4usize, 1..4u32, cpu, memory, option(3), option(8), 0..100_000u64).prop_map(
        |(project, count, slots, cpu_milli, memory_mib, zone, pinned, after_ms)| Request {
            project,
            count,
            slots,
            cpu_milli,
            memory_mib,
            zone,
            pinned,
            after_ms,
        },
    );
    prop::collection::vec(request, 0..25)
}

fn build(hosts: &[HostSpec], requests: &[Request]) -> Lab {
    let mut lab = Lab::new();
    lab.checks_invariants = false;
    for (at, host) in hosts.iter().enumerate() {
        let name = format!("h{at}");
        let id = if host.ready {
            lab.add_connected_host(&name, host.slots)
        } else {
            lab.join_host(&name, host.slots)
        };
        let set = [("zone".to_owned(), host.zone.to_string())].into();
        lab.apply_as_admin(Command::LabelHost(LabelHost { host: name.clone(), set, remove: vec![] }))
            .unwrap();
        lab.cordon(&name, host.cordoned).unwrap();
        if host.ready && host.is_unreachable {
            lab.mark_unreachable(id).unwrap();
        }
    }
    for project in 0..4 {
        lab.create_project(&format!("p{project}"), 3 + 4 * project).unwrap();
    }
    for request in requests {
        lab.advance_clock(request.after_ms);
        let mut launch: Launch = lab.launch_command(&format!("p{}", request.project), request.count);
        launch.spec.slots = request.slots;
        launch.spec.cpu_milli = request.cpu_milli;
        launch.spec.memory_bytes = request.memory_mib << 20;
        if let Some(zone) = request.zone {
            launch.spec.labels.insert("zone".into(), zone.to_string());
        }
        if let Some(pinned) = request.pinned.filter(|at| usize::from(*at) < hosts.len()) {
            launch.spec.host = format!("h{pinned}");
        }
        lab.apply_as_admin(Command::Launch(launch)).unwrap();
    }
    lab
}

fn planned(lab: &Lab, policy: Policy) -> Plan {
    plan(&View::of(&lab.state).with_policy(policy), lab.now)
}

fn commit(lab: &mut Lab, plan: &Plan) -> (usize, usize) {
    let placements = plan.assign.iter().map(|&(runner, host)| Placement { runner, host }).collect();
    match lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None })) {
        Ok(Reply::Assigned { placed, refused }) => (placed.len(), refused.len()),
        other => panic!("{other:?}"),
    }
}

/// Checks each placement in turn with the `model` crate's own rules, and returns the resulting load of each host.
fn loads_after(lab: &Lab, plan: &Plan) -> BTreeMap<HostId, HostLoad> {
    let mut loads: BTreeMap<_, _> = lab.state.hosts().map(|h| (h.id, lab.state.host_load(h.id))).collect();
    for (runner, host) in &plan.assign {
        let runner = lab.state.runner(*runner).unwrap();
        let need = Need::of(runner);
        let load = loads.get_mut(host).unwrap();
        assert_eq!(
            first_misfit_reason(lab.state.host(*host).unwrap(), load, &need),
            None,
            "{runner:?} on {host}"
        );
        load.add_runner(&need);
    }
    // A runner with a reservation counts as if it were placed there.
    for (runner, host) in &plan.reservations {
        let load = loads.get_mut(host).unwrap();
        *load = load.with_runner(&Need::of(lab.state.runner(*runner).unwrap()));
    }
    loads
}

fn policies() -> impl Strategy<Value = Policy> {
    prop_oneof![Just(Policy::Spread), Just(Policy::BinPack)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn a_plan_is_feasible_complete_and_accepted(hosts in hosts(), requests in requests(), policy in policies()) {
        let mut lab = build(&hosts, &requests);
        let plan = planned(&lab, policy);
        let loads = loads_after(&lab, &plan);
        // Every queued runner was considered exactly once, unless every slot is taken.
        let admitted = |id: &RunnerId| lab.state.runner(*id).unwrap().admitted;
        let placed = plan.assign.iter().map(|(id, _)| *id).filter(admitted);
        let examined: Vec<RunnerId> = placed.chain(plan.unplaced.iter().map(|u| u.runner)).collect();
        let queue: BTreeSet<_> = lab.state.queue().collect();
        let unique: BTreeSet<_> = examined.iter().copied().collect();
        prop_assert_eq!(examined.len(), unique.len());
        if plan.full {
            let free = lab.state.placeable_hosts().map(|(host, _)| host.slots.saturating_sub(loads[&host.id].slots));
            prop_assert_eq!(free.sum::<u32>(), 0);
            prop_assert!(unique.is_subset(&queue));
        } else {
            prop_assert_eq!(unique, queue);
        }
        // No runner that still fits was left out.
        for unplaced in &plan.unplaced {
            let need = Need::of(lab.state.runner(unplaced.runner).unwrap());
            let fits = lab.state.hosts().any(|host| first_misfit_reason(host, &loads[&host.id], &need).is_none());
            prop_assert!(!fits, "{:?} fits somewhere", unplaced);
            let counted: u32 = unplaced.reasons.iter().map(|reason| reason.hosts).sum();
            prop_assert_eq!(counted as usize, hosts.len());
        }
        prop_assert_eq!(commit(&mut lab, &plan), (plan.assign.len(), 0));
        prop_assert_eq!(invariant::check(&lab.state), vec![]);
        for host in lab.state.hosts() {
            prop_assert_eq!(invariant::check_host_capacity(&lab.state, host.id), vec![]);
        }
        // With a reservation, a second plan may reserve a different host and so free capacity on the first.
        prop_assert!(!plan.reservations.is_empty() || planned(&lab, policy).assign.is_empty(), "a second plan must be empty");
    }

    #[test]
    fn the_same_view_gives_the_same_plan(hosts in hosts(), requests in requests(), policy in policies()) {
        let lab = build(&hosts, &requests);
        let reloaded = stratavore_model::State::from_rows(lab.state.rows());
        let other = plan(&View::of(&reloaded).with_policy(policy), lab.now);
        prop_assert_eq!(planned(&lab, policy), other);
    }

    #[test]
    fn explanations_agree_with_the_plan(hosts in hosts(), requests in requests(), policy in policies()) {
        let mut lab = build(&hosts, &requests);
        let mut plan = planned(&lab, policy);
        let view = View::of(&lab.state).with_policy(policy);
        if let Some((runner, host)) = plan.assign.first().filter(|_| plan.reservations.is_empty()) {
            // The first runner was placed before the plan changed any load, so it must have got the best host.
            let explained = explain(&view, *runner, lab.now).unwrap();
            prop_assert!(explained.hosts[0].feasible);
            let chosen = explained.hosts.iter().find(|verdict| verdict.host == *host).unwrap();
            prop_assert!(chosen.feasible);
            prop_assert_eq!(chosen.score, explained.hosts[0].score);
        }
        while !plan.assign.is_empty() {
            commit(&mut lab, &plan);
            plan = planned(&lab, policy);
        }
        let view = View::of(&lab.state).with_policy(policy);
        let mut positions = BTreeSet::new();
        for runner in lab.state.runners() {
            let explained = explain(&view, runner.id, lab.now).unwrap();
            let waits = runner.state == RunnerState::Pending && runner.admitted;
            if waits {
                prop_assert!(explained.hosts.iter().all(|verdict| !verdict.feasible), "{:?}", explained);
                prop_assert!(explained.summary.starts_with("no_"), "{}", explained.summary);
                prop_assert!(positions.insert(explained.queue_position));
            }
            prop_assert_eq!(explained.queue_position > 0, runner.state == RunnerState::Pending);
        }
        prop_assert_eq!(positions.len(), lab.state.queue().len());
        prop_assert_eq!(positions.last().copied().unwrap_or(0) as usize, lab.state.queue().len());
    }
}

/// A cluster with hosts `h0`, `h1`, … that have these numbers of slots, and projects `p0`, `p1`, … that have launched the numbers of
/// runners in `wanted`.
fn farm(slots: &[u32], wanted: &[usize]) -> Lab {
    let mut lab = Lab::new();
    for (at, slots) in slots.iter().enumerate() {
        lab.add_connected_host(&format!("h{at}"), *slots);
    }
    for (at, count) in wanted.iter().enumerate() {
        let project = format!("p{at}");
        lab.create_project(&project, 10_000).unwrap();
        if *count > 0 {
            lab.launch(&project, *count);
        }
    }
    lab
}

fn per_host(plan: &Plan) -> Vec<usize> {
    let mut counts = BTreeMap::new();
    for (_, host) in &plan.assign {
        *counts.entry(*host).or_insert(0) += 1;
    }
    let mut counts: Vec<_> = counts.into_values().collect();
    counts.sort_unstable();
    counts
}

#[test]
fn spread_balances_hosts_and_bin_pack_fills_one_first() {
    let lab = farm(&[10, 10, 10], &[12]);
    assert_eq!(per_host(&planned(&lab, Policy::Spread)), [4, 4, 4]);
    assert_eq!(per_host(&planned(&lab, Policy::BinPack)), [2, 10]);
}

#[test]
fn projects_share_scarce_slots_equally() {
    // The first project launched many runners first. The second project's few do not wait behind all of them.
    let lab = farm(&[6], &[20, 3]);
    let plan = planned(&lab, Policy::Spread);
    let placed_of = |project: &str| {
        let runner = |id| lab.state.runner(id).unwrap();
        plan.assign.iter().filter(|(id, _)| runner(*id).project.as_str() == project).count()
    };
    assert_eq!((placed_of("p0"), placed_of("p1")), (3, 3));
}

#[test]
fn within_a_project_the_oldest_goes_first() {
    let mut lab = farm(&[2], &[0]);
    let first = lab.launch("p0", 1);
    let later = lab.launch("p0", 2);
    let plan = planned(&lab, Policy::Spread);
    let placed: Vec<_> = plan.assign.iter().map(|(id, _)| *id).collect();
    assert_eq!(placed, [first[0], later[0]]);
}

#[test]
fn a_starved_project_goes_before_one_with_a_smaller_share() {
    let mut lab = farm(&[3], &[1, 0]);
    let plan = planned(&lab, Policy::Spread);
    commit(&mut lab, &plan);
    let long_waiting = lab.launch("p0", 1)[0];
    lab.advance_clock(30 * 60_000);
    lab.launch("p1", 2);
    assert_eq!(planned(&lab, Policy::Spread).assign[0].0, long_waiting);
}

#[test]
fn a_plan_fits_into_one_entry_and_says_that_there_is_more() {
    let mut lab = farm(&[4000], &[1000, 1000]);
    lab.checks_invariants = false;
    let first = planned(&lab, Policy::Spread);
    assert_eq!((first.assign.len(), first.more), (PLACEMENTS_MAX, true));
    commit(&mut lab, &first);
    let second = planned(&lab, Policy::Spread);
    assert_eq!((second.assign.len(), second.more), (2000 - PLACEMENTS_MAX, false));
}

#[test]
fn a_runner_that_fits_nowhere_does_not_block_others() {
    let mut lab = farm(&[4], &[0]);
    let mut huge = lab.launch_command("p0", 1);
    huge.spec.slots = 99;
    lab.apply_as_admin(Command::Launch(huge)).unwrap();
    lab.launch("p0", 2);
    let plan = planned(&lab, Policy::Spread);
    assert_eq!((plan.assign.len(), plan.unplaced.len()), (2, 1));
}

#[test]
fn runners_that_fit_nowhere_do_not_use_up_the_quota() {
    let mut lab = farm(&[4], &[0]);
    lab.set_quota("p0", 2).unwrap();
    let mut huge = lab.launch_command("p0", 2);
    huge.spec.labels.insert("gpu".into(), "yes".into());
    lab.apply_as_admin(Command::Launch(huge.clone())).unwrap();
    let waiting = lab.launch("p0", 3);
    let plan = planned(&lab, Policy::Spread);
    assert_eq!(plan.assign.iter().map(|(id, _)| *id).collect::<Vec<_>>(), waiting[..2]);
    assert_eq!(commit(&mut lab, &plan), (2, 0));
    assert_eq!(planned(&lab, Policy::Spread).assign, [], "the quota allows no more runners");
    let summary = |id| explain(&View::of(&lab.state), id, lab.now).unwrap().summary;
    assert!(summary(huge.ids[0]).starts_with("no_host: 0 of 1 hosts can run it"), "{}", summary(huge.ids[0]));
    assert!(summary(waiting[2]).starts_with("quota_reached"), "{}", summary(waiting[2]));
}

#[test]
fn a_full_cluster_does_not_examine_its_queue() {
    let mut lab = farm(&[2], &[5]);
    let plan = planned(&lab, Policy::Spread);
    assert_eq!((plan.assign.len(), plan.unplaced.len(), plan.full, plan.more), (2, 0, true, false));
    commit(&mut lab, &plan);
    let plan = planned(&lab, Policy::Spread);
    assert_eq!((plan.assign.len(), plan.unplaced.len(), plan.full), (0, 0, true));
}

#[test]
fn speculative_placements_match_the_plan_and_never_skip_the_queue() {
    let mut lab = farm(&[3, 1], &[0]);
    let launch = lab.launch_command("p0", 5);
    let speculate = |lab: &Lab, count| {
        plan_speculatively(&View::of(&lab.state), &Need::of_spec(&launch.spec, None), count, lab.now)
    };
    let predicted = speculate(&lab, 5);
    lab.launch("p0", 5);
    let plan = planned(&lab, Policy::Spread);
    assert_eq!(predicted, plan.assign.iter().map(|(_, host)| *host).collect::<Vec<_>>());
    assert_eq!(predicted.len(), 4, "there are only four slots");
    assert_eq!(speculate(&lab, 1), [], "queued runners come first");
}

#[test]
fn a_restart_backoff_is_respected_explained_and_blocks_no_other_runner() {
    let mut lab = farm(&[4], &[0]);
    lab.create_project("web", 5).unwrap();
    let host = lab.state.hosts().next().unwrap().id;
    let runner = lab.launch_with_policy(RestartPolicy::OnFailure).unwrap();
    let epoch = lab.assign(runner, host).unwrap();
    let mut failed = lab.build_observation(runner, epoch, 1, RunnerState::Terminated);
    failed.exit = Some(Exit { code: Some(7), reason: "exited".into(), ..Exit::default() });
    lab.report(host, vec![failed]).unwrap();
    let summary = |lab: &Lab| explain(&View::of(&lab.state), runner, lab.now).unwrap().summary;
    assert!(
        summary(&lab)
            .starts_with("restart_backoff: its last start exited with 7; restart 1 of 3 comes in 1 s"),
        "{}",
        summary(&lab)
    );
    let launch = lab.launch_command("p0", 1);
    let need = Need::of_spec(&launch.spec, None);
    assert_eq!(
        plan_speculatively(&View::of(&lab.state), &need, 1, lab.now),
        [host],
        "a runner in backoff blocks no launch"
    );
    let other = lab.launch("p0", 1)[0];
    let plan = planned(&lab, Policy::Spread);
    assert_eq!(plan.assign, [(other, host)]);
    commit(&mut lab, &plan);
    lab.advance_clock(1000);
    let plan = planned(&lab, Policy::Spread);
    assert_eq!(plan.assign, [(runner, host)]);
    assert_eq!(commit(&mut lab, &plan), (1, 0));
    let expected = "restart 1 of 3 by its policy, the start before exited with 7";
    assert!(summary(&lab).ends_with(expected), "{}", summary(&lab));
}

#[test]
fn runners_avoid_a_host_on_which_starts_fail() {
    let mut lab = farm(&[9, 4], &[0]);
    lab.create_project("web", 9).unwrap();
    let [bad, good] = ["h0", "h1"].map(|name| lab.state.host_named(&name.parse().unwrap()).unwrap().id);
    let fail_start = |lab: &mut Lab| {
        let runner = lab.launch_with_policy(RestartPolicy::OnFailure).unwrap();
        let epoch = lab.assign(runner, bad).unwrap();
        let mut failed = lab.build_observation(runner, epoch, 1, RunnerState::Failed);
        failed.exit = Some(Exit { reason: "start_failed".into(), ..Exit::default() });
        lab.report(bad, vec![failed]).unwrap();
    };
    // The other host has less free capacity, so by load alone every runner would go to the host where nothing starts.
    let busy = lab.launch("p0", 1)[0];
    lab.assign(busy, good).unwrap();
    fail_start(&mut lab);
    let fresh = lab.launch("p0", 1)[0];
    assert_eq!(
        planned(&lab, Policy::Spread).assign,
        [(fresh, bad)],
        "one failure is not enough to avoid a host"
    );
    fail_start(&mut lab);
    fail_start(&mut lab);
    assert_eq!(
        planned(&lab, Policy::Spread).assign,
        [(fresh, good)],
        "three failures are enough to avoid it"
    );
    lab.advance_clock(300_000);
    let again = planned(&lab, Policy::Spread).assign;
    assert_eq!(again.len(), 4);
    assert!(again.iter().all(|(runner, host)| *runner == fresh || *host == good), "{again:?}");
}

#[test]
fn explanations_name_the_reason() {
    let mut lab = farm(&[1], &[2]);
    lab.set_quota("p0", 2).unwrap();
    let waiting = lab.launch("p0", 1)[0];
    let summary = |lab: &Lab, id| explain(&View::of(&lab.state), id, lab.now).unwrap().summary;
    assert!(
        summary(&lab, waiting).starts_with("quota_reached: project p0 has 2 of 2"),
        "{}",
        summary(&lab, waiting)
    );
    let plan = planned(&lab, Policy::Spread);
    commit(&mut lab, &plan);
    assert!(plan.full);
    let queued = lab.state.queue().next().unwrap();
    assert_eq!(summary(&lab, queued), "no_capacity: 1 of 1 hosts would do and are full");
    let verdict = &explain(&View::of(&lab.state), queued, lab.now).unwrap().hosts[0];
    assert_eq!(verdict.reasons, ["has 0 of 1 slots free, 1 needed"]);
    assert!(summary(&lab, plan.assign[0].0).starts_with("it is starting on host h0"));
    let unknown = lab.fresh_runner_id();
    assert_eq!(explain(&View::of(&lab.state), unknown, lab.now), None);
}

/// After a restore, a runner may still be running on a host that has not reported yet, so its placement is refused (rule P30 in
/// docs/internals/protocol.md). The plan must leave out the same runners, or the leader would propose them forever.
#[test]
fn p30_a_plan_places_nothing_that_may_run_on_a_host_that_has_not_reported() {
    let mut lab = farm(&[4, 4], &[0]);
    let host = lab.state.host_named(&"h0".parse().unwrap()).unwrap().id;
    let runner = lab.launch("p0", 1)[0];
    let epoch = lab.assign(runner, host).unwrap();
    lab.report(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
    let raise = RaiseIncarnation { n: 2, nonce: [9; 16], reason: "restore".into() };
    lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
    lab.connect(host, "boot-h0", 2, vec![]);
    // The restart gives the runner a queue position after the restore.
    lab.restart(runner).unwrap();
    assert!(lab.assign(runner, host).is_err(), "refused until the other host reports its runners");
    assert_eq!(planned(&lab, Policy::Spread).assign, []);
}

#[test]
fn p30_runners_from_before_a_restore_wait_for_unknown_hosts_and_explain_says_so() {
    let mut lab = farm(&[4], &[0]);
    let host = lab.state.host_named(&"h0".parse().unwrap()).unwrap().id;
    let old = lab.launch("p0", 1)[0];
    let raise = RaiseIncarnation { n: 2, nonce: [9; 16], reason: "restore".into() };
    lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
    lab.connect(host, "boot-h0", 2, vec![]);
    let new = lab.launch("p0", 1)[0];
    let planned = |lab: &Lab, expects| plan(&View::of(&lab.state).expecting_hosts(expects), lab.now).assign;
    assert_eq!(planned(&lab, true), [(new, host)]);
    assert_eq!(planned(&lab, false), [(old, host), (new, host)]);
    let summary = |lab: &Lab, id| explain(&View::of(&lab.state), id, lab.now).unwrap().summary;
    assert!(summary(&lab, old).contains("after an election") && !summary(&lab, new).contains("recovery"));
    let forgotten = RecordForgottenHost { host: lab.fresh_host_id(), spki: [90; 32] };
    lab.as_node(Command::RecordForgottenHost(forgotten.clone())).unwrap();
    assert_eq!(planned(&lab, false), [(new, host)]);
    let why = summary(&lab, old);
    assert!(why.contains(&format!("forgotten-{}", forgotten.host)) && why.contains("join --again"), "{why}");
}

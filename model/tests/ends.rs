//! Regression tests for runner ends that were once handled wrongly. `Lab` is an in-memory cluster state to which commands are
//! applied directly. Prefixes such as `p8_` are rule numbers in docs/internals/protocol.md.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod lab;

use lab::{HOLD_EXPIRED_MS, Lab, WAIT_JUST_TOO_SHORT_MS};
use stratavore_model::OnDisconnect::{Keep, Stop};
use stratavore_model::command::{
    AdoptRunner, DeclareHostDead, DeclareRunnerDead, DrainHost, Observation, RaiseIncarnation, RemoveHost,
};
use stratavore_model::state::query;
use stratavore_model::{
    Code, Command, Epoch, EventKind, Exit, HostId, LostReason, RestartPolicy, RunnerId, RunnerState,
    ShownState, Want,
};

const MINUTE: u64 = 60_000;

fn two_hosts() -> (Lab, HostId, HostId) {
    let mut lab = Lab::new();
    lab.create_project("web", 50).unwrap();
    let (a, b) = lab.two_hosts(50);
    (lab, a, b)
}

fn ended(lab: &Lab, runner: RunnerId, epoch: Epoch, exit: Exit) -> Observation {
    let mut ended = lab.build_observation(runner, epoch, 9, RunnerState::Terminated);
    ended.exit = Some(exit);
    ended
}

fn exit(code: i32) -> Exit {
    Exit { code: Some(code), reason: "exited".into(), ..Exit::default() }
}

fn because(reason: &str) -> Exit {
    Exit { signal: Some(9), reason: reason.into(), ..Exit::default() }
}

fn shown(lab: &Lab, runner: RunnerId) -> ShownState {
    lab.state.runner(runner).unwrap().shown_state()
}

fn drain(lab: &mut Lab) {
    lab.apply_as_admin(Command::DrainHost(DrainHost { host: "a".into(), accept_loss: false })).unwrap();
}

fn restore(lab: &mut Lab) {
    let n = lab.state.incarnation() + 1;
    let raise = RaiseIncarnation { n, nonce: [9; 16], reason: "restore".into() };
    lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
}

#[test]
fn a_job_that_was_done_when_its_host_was_drained_is_not_run_again() {
    let (mut lab, a, _) = two_hosts();
    let (runner, epoch) = lab.place_runner(a, Stop, true);
    lab.mark_unreachable(a).unwrap();
    drain(&mut lab);
    lab.reachable(a).unwrap();
    lab.report(a, vec![ended(&lab, runner, epoch, exit(0))]).unwrap();
    assert_eq!(shown(&lab, runner), ShownState::Terminated);
    let (moved, epoch) = {
        lab.cordon("a", false).unwrap();
        lab.place_runner(a, Stop, true)
    };
    drain(&mut lab);
    lab.report(a, vec![ended(&lab, moved, epoch, Exit { code: Some(143), ..because("restarted") })]).unwrap();
    assert_eq!(shown(&lab, moved), ShownState::Pending);
}

/// Ends a runner with a leftover process, calls `proof` to show that the process is gone, and asserts that the runner restarts.
fn with_leftovers(policy: RestartPolicy, drained: bool, proof: impl Fn(&mut Lab, HostId, RunnerId, Epoch)) {
    let (mut lab, a, b) = two_hosts();
    let runner = lab.launch_with_policy(policy).unwrap();
    let epoch = lab.assign(runner, a).unwrap();
    lab.report(a, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
    if drained {
        drain(&mut lab);
    }
    let reason = if drained { "restarted" } else { "exited" };
    let leftovers = vec!["7 sh".to_owned()];
    lab.report(a, vec![ended(&lab, runner, epoch, Exit { leftovers, reason: reason.into(), ..exit(1) })])
        .unwrap();
    assert_eq!(shown(&lab, runner), ShownState::Terminated);
    proof(&mut lab, a, runner, epoch);
    let record = lab.state.runner(runner).unwrap();
    assert_eq!((record.state, record.restarts), (RunnerState::Pending, 1), "{policy:?} {drained}");
    assert!(record.earlier[0].exit.leftovers.is_empty());
    lab.advance_clock(MINUTE);
    lab.assign(runner, b).unwrap();
}

#[test]
fn a_runner_restarts_after_any_proof_that_its_leftovers_are_gone() {
    let reported = |lab: &mut Lab, a: HostId, runner: RunnerId, epoch: Epoch| {
        let mut gone = ended(lab, runner, epoch, exit(1));
        gone.rev += 1;
        lab.report(a, vec![gone]).unwrap();
    };
    let rebooted = |lab: &mut Lab, a: HostId, _: RunnerId, _: Epoch| {
        lab.connect(a, "boot-a2", 2, vec![]);
        assert!(lab.confirm_reboot(a, WAIT_JUST_TOO_SHORT_MS).unwrap().is_empty());
        lab.confirm_reboot(a, HOLD_EXPIRED_MS).unwrap();
    };
    let declared = |lab: &mut Lab, _: HostId, runner: RunnerId, _: Epoch| {
        let declare = DeclareRunnerDead { runner: runner.to_string(), seen: None };
        lab.apply_as_admin(Command::DeclareRunnerDead(declare)).unwrap();
    };
    for (policy, drained) in [(RestartPolicy::Always, false), (RestartPolicy::Never, true)] {
        with_leftovers(policy, drained, reported);
        with_leftovers(policy, drained, rebooted);
        with_leftovers(policy, drained, declared);
    }
}

#[test]
fn a_runner_with_leftovers_is_not_restarted_if_its_name_is_taken() {
    let (mut lab, a, _) = two_hosts();
    let runner = lab.launch_with_policy(RestartPolicy::Always).unwrap();
    let epoch = lab.assign(runner, a).unwrap();
    let leftovers = vec!["7 sh".to_owned()];
    lab.report(a, vec![ended(&lab, runner, epoch, Exit { leftovers, ..exit(1) })]).unwrap();
    let mut launch = lab.launch_command("web", 1);
    launch.name = Some(lab.state.runner(runner).unwrap().name.clone());
    lab.apply_as_admin(Command::Launch(launch)).unwrap();
    let mut gone = ended(&lab, runner, epoch, exit(1));
    gone.rev += 1;
    lab.report(a, vec![gone]).unwrap();
    assert_eq!(shown(&lab, runner), ShownState::Terminated);
}

#[test]
fn a_kill_cancels_a_restart_that_waits_for_leftovers() {
    let (mut lab, a, _) = two_hosts();
    let runner = lab.launch_with_policy(RestartPolicy::Always).unwrap();
    let epoch = lab.assign(runner, a).unwrap();
    let leftovers = vec!["7 sh".to_owned()];
    lab.report(a, vec![ended(&lab, runner, epoch, Exit { leftovers, ..exit(1) })]).unwrap();
    lab.kill(&[runner], false).unwrap();
    let mut gone = ended(&lab, runner, epoch, exit(1));
    gone.rev += 1;
    lab.report(a, vec![gone]).unwrap();
    assert_eq!(shown(&lab, runner), ShownState::Terminated);
    assert_eq!(lab.kill(&[runner], false).unwrap_err().code, Code::RunnerEnded);
}

#[test]
fn p30_a_kill_after_a_restore_still_applies_when_a_host_lists_the_runner() {
    let (mut lab, a, _) = two_hosts();
    let waiting = lab.launch("web", 1)[0];
    let (running, epoch) = lab.place_runner(a, Keep, true);
    restore(&mut lab);
    lab.kill(&[waiting], false).unwrap();
    lab.kill(&[running], true).unwrap();
    let later = Epoch { index: epoch.index + 900, ..epoch };
    let list = [waiting, running].map(|runner| lab.build_observation(runner, later, 3, RunnerState::Running));
    lab.connect(a, "boot-a", 2, list.to_vec());
    for runner in [waiting, running] {
        assert_eq!(shown(&lab, runner), ShownState::Stopping);
        lab.report(a, vec![ended(&lab, runner, later, because("killed"))]).unwrap();
        assert_eq!(shown(&lab, runner), ShownState::Terminated);
    }
}

#[test]
fn p30_a_kill_after_a_restore_applies_to_a_later_start_on_another_host() {
    let (mut lab, a, b) = two_hosts();
    let (runner, epoch) = lab.place_runner(a, Stop, true);
    restore(&mut lab);
    lab.kill(&[runner], false).unwrap();
    lab.connect(a, "boot-a", 2, vec![ended(&lab, runner, epoch, because("lease_expired"))]);
    assert!(!lab.state.runner(runner).unwrap().is_live());
    let later = Epoch { index: epoch.index + 900, ..epoch };
    lab.connect(b, "boot-b", 2, vec![lab.build_observation(runner, later, 3, RunnerState::Running)]);
    assert_eq!(shown(&lab, runner), ShownState::Stopping);
}

#[test]
fn a_fenced_runner_that_is_later_reported_with_leftovers_stays_restartable() {
    let (mut lab, a, _) = two_hosts();
    let (runner, epoch) = lab.place_runner(a, Stop, true);
    lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
    let leftover_exit = Exit { leftovers: vec!["7 sh".into()], ..because("lease_expired") };
    lab.connect(a, "boot-a", 2, vec![ended(&lab, runner, epoch, leftover_exit)]);
    let record = lab.state.runner(runner).unwrap();
    assert_eq!((record.epoch, record.settled, record.on_disconnect), (Some(epoch), false, Stop));
}

/// Connects as the host's first boot, and returns the code of the refusal.
fn refused_hello(lab: &mut Lab, host: HostId, connection: u64) -> Code {
    let hello = lab.connect_command(host, "boot-a", connection, None, vec![]);
    lab.as_host(host, Command::HostConnect(hello)).unwrap_err().code
}

#[test]
fn p8_only_a_newer_connection_from_the_previous_boot_reveals_a_clone() {
    let (mut lab, a, _) = two_hosts();
    lab.connect(a, "boot-2", 5, vec![]);
    assert_eq!(refused_hello(&mut lab, a, 4), Code::StaleConnection);
    assert!(!lab.state.host(a).unwrap().cordoned);
    assert_eq!(refused_hello(&mut lab, a, 6), Code::DuplicateHost);
    assert!(lab.state.host(a).unwrap().cloned);
}

#[test]
fn p8_keep_runners_of_a_cloned_host_are_left_out_of_reboot_confirmation() {
    let (mut lab, a, _) = two_hosts();
    lab.place_runner(a, Keep, true);
    let old = lab.state.host(a).unwrap().host_epoch.unwrap();
    lab.connect(a, "boot-2", 2, vec![]);
    assert_eq!(refused_hello(&mut lab, a, 3), Code::DuplicateHost);
    assert_eq!(query::runners_of_boot(&lab.state, a, old), []);
    lab.cordon("a", false).unwrap();
    assert_eq!(query::runners_of_boot(&lab.state, a, old).len(), 1);
}

#[test]
fn p8_each_boot_of_a_rebooting_host_is_confirmed_separately() {
    let (mut lab, a, b) = two_hosts();
    let (first, _) = lab.place_runner(a, Stop, true);
    let boot_1 = lab.state.host(a).unwrap().host_epoch.unwrap();
    lab.connect(a, "boot-2", 2, vec![]);
    let (second, _) = lab.place_runner(a, Stop, true);
    let boot_2 = lab.state.host(a).unwrap().host_epoch.unwrap();
    lab.connect(a, "boot-3", 3, vec![]);
    lab.connect(a, "boot-4", 4, vec![]);
    let host = lab.state.host(a).unwrap();
    assert_eq!(query::earlier_boot_epochs(&lab.state, host), [boot_1, boot_2]);
    let runners_of = |lab: &Lab, boot| -> Vec<_> {
        query::runners_of_boot(&lab.state, a, boot).iter().map(|line| line.runner).collect()
    };
    assert_eq!((runners_of(&lab, boot_1), runners_of(&lab, boot_2)), (vec![first], vec![second]));
    // The first boot has been silent for long, the second has not.
    let confirm = |lab: &mut Lab, host_epoch, runner| {
        let runners = lab.covered(&[runner]);
        let confirm = stratavore_model::command::ConfirmReboot {
            host: a,
            host_epoch,
            waited_ms: HOLD_EXPIRED_MS,
            runners,
        };
        lab.apply_as_system(Command::ConfirmReboot(confirm))
    };
    confirm(&mut lab, boot_1, second).unwrap();
    assert_eq!(shown(&lab, second), ShownState::Lost, "this runner belongs to the second boot");
    confirm(&mut lab, boot_1, first).unwrap();
    lab.assign(first, b).unwrap();
    confirm(&mut lab, boot_2, second).unwrap();
    assert_eq!(lab.state.host(a).unwrap().rebooted, None);
}

#[test]
fn a_host_with_thousands_of_runners_can_reconnect() {
    let mut lab = Lab::new();
    lab.checks_invariants = false;
    lab.create_project("web", 10_000).unwrap();
    let a = lab.add_connected_host("a", 5000);
    let mut runners = Vec::new();
    for _ in 0..5 {
        runners.extend(lab.launch("web", 1000));
    }
    let placements = runners.iter().map(|&runner| stratavore_model::command::Placement { runner, host: a });
    for placements in placements.collect::<Vec<_>>().chunks(1000) {
        let assign =
            stratavore_model::command::Assign { placements: placements.to_vec(), task_hold_ms: None };
        lab.apply_as_system(Command::Assign(assign)).unwrap();
    }
    let epoch = |lab: &Lab, runner| lab.state.runner(runner).unwrap().epoch.unwrap();
    let list = runners.iter().map(|id| lab.build_observation(*id, epoch(&lab, *id), 2, RunnerState::Running));
    lab.connect(a, "boot-a", 2, list.collect());
    assert_eq!(lab.state.runner_count_in(ShownState::Running), 5000);
}

#[test]
fn p10_a_runner_that_never_started_is_queued_again() {
    for how in ["reboot", "lease_expired", "host_shutdown"] {
        let (mut lab, a, b) = two_hosts();
        let (runner, epoch) = lab.place_runner(a, Keep, false);
        if how == "reboot" {
            lab.connect(a, "boot-a2", 2, vec![]);
            lab.confirm_reboot(a, HOLD_EXPIRED_MS).unwrap();
        } else {
            let unstarted =
                Observation { started_at: None, pid: 0, ..ended(&lab, runner, epoch, because(how)) };
            lab.report(a, vec![unstarted]).unwrap();
        }
        assert_eq!(shown(&lab, runner), ShownState::Pending, "{how}");
        lab.assign(runner, b).unwrap();
    }
}

#[test]
fn a_keep_runner_first_reported_as_ended_is_not_restarted() {
    let (mut lab, a, _) = two_hosts();
    let (runner, epoch) = lab.place_runner(a, Keep, false);
    lab.report(a, vec![ended(&lab, runner, epoch, because("shim_lost"))]).unwrap();
    assert_eq!(shown(&lab, runner), ShownState::Terminated);
}

#[test]
fn p13_reboot_confirmation_waits_out_the_maintenance_lease_of_a_cloned_machine() {
    let (mut lab, a, _) = two_hosts();
    let (runner, _) = lab.place_runner(a, Stop, true);
    lab.set_maintenance(30 * MINUTE).unwrap();
    lab.set_maintenance(0).unwrap();
    // The copy was never granted the longer lease of the maintenance window, but the original was.
    lab.connect(a, "boot-copy", 2, vec![]);
    assert!(lab.confirm_reboot(a, HOLD_EXPIRED_MS).unwrap().is_empty());
    assert_eq!(lab.confirm_reboot(a, HOLD_EXPIRED_MS + 31 * MINUTE).unwrap(), [runner]);
}

#[test]
fn p15_a_delayed_report_leaves_the_runners_of_an_unreachable_host_lost() {
    let (mut lab, a, _) = two_hosts();
    let (kept, epoch) = lab.place_runner(a, Keep, true);
    let (other, other_epoch) = lab.place_runner(a, Keep, true);
    lab.mark_unreachable(a).unwrap();
    let late = [(kept, epoch), (other, other_epoch)];
    let late = late.map(|(runner, epoch)| lab.build_observation(runner, epoch, 2, RunnerState::Paused));
    lab.report(a, late.to_vec()).unwrap();
    assert_eq!(shown(&lab, kept), ShownState::Lost);
    lab.kill(&[kept], true).unwrap();
    assert_eq!(shown(&lab, kept), ShownState::Failed);
    let declare = DeclareRunnerDead { runner: other.to_string(), seen: None };
    lab.apply_as_admin(Command::DeclareRunnerDead(declare)).unwrap();
    assert_eq!(shown(&lab, other), ShownState::Failed);
}

#[test]
fn an_adopted_runner_with_an_unknown_command_cannot_be_restarted() {
    let (mut lab, a, _) = two_hosts();
    let unknown = lab.fresh_runner_id();
    let epoch = Epoch { incarnation: 1, index: 1 };
    lab.connect(a, "boot-a", 2, vec![lab.build_observation(unknown, epoch, 3, RunnerState::Running)]);
    let adopt = AdoptRunner { runner: unknown.to_string(), project: "web".parse().unwrap(), name: None };
    lab.apply_as_admin(Command::AdoptRunner(adopt)).unwrap();
    let refused = lab.restart(unknown).unwrap_err();
    assert!(refused.message.contains("does not know what"), "{refused:?}");
    assert_eq!(shown(&lab, unknown), ShownState::Running);
}

#[test]
fn an_unknown_runner_that_never_started_is_not_queued() {
    let (mut lab, a, _) = two_hosts();
    restore(&mut lab);
    let (unknown, epoch) = (lab.fresh_runner_id(), Epoch { incarnation: 1, index: 1 });
    lab.connect(a, "boot-a", 2, vec![lab.build_observation(unknown, epoch, 0, RunnerState::Starting)]);
    let unstarted =
        Observation { started_at: None, pid: 0, ..ended(&lab, unknown, epoch, because("lease_expired")) };
    lab.report(a, vec![unstarted]).unwrap();
    assert!(!lab.state.runner(unknown).unwrap().is_live());
}

#[test]
fn p13_maintenance_does_not_delay_the_fence_of_a_host_that_was_silent_before() {
    let (mut lab, a, b) = two_hosts();
    let (runner, _) = lab.place_runner(a, Stop, true);
    lab.mark_unreachable(a).unwrap();
    lab.set_maintenance(30 * MINUTE).unwrap();
    lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
    // A host that reconnects during maintenance gets the longer lease too.
    let (other, _) = lab.place_runner(b, Stop, true);
    lab.mark_unreachable(b).unwrap();
    lab.reachable(b).unwrap();
    assert_eq!(query::grant_terms(&lab.state, b).unwrap().extension_ms, 30 * MINUTE);
    assert_eq!(lab.fence(b, HOLD_EXPIRED_MS, &[other]).unwrap_err().code, Code::NotCoverable);
}

#[test]
fn p30_after_a_restore_removing_a_host_and_declaring_it_dead_have_the_same_effect() {
    for remove in [true, false] {
        let (mut lab, a, b) = two_hosts();
        let (stopped, _) = lab.place_runner(a, Stop, true);
        let (kept, _) = lab.place_runner(a, Keep, true);
        restore(&mut lab);
        let (host, force) = (String::from("a"), true);
        lab.apply_as_admin(match remove {
            true => Command::RemoveHost(RemoveHost { host, force }),
            false => Command::DeclareHostDead(DeclareHostDead { host, seen: None }),
        })
        .unwrap();
        assert_eq!((shown(&lab, stopped), shown(&lab, kept)), (ShownState::Pending, ShownState::Failed));
        assert!(lab.assign(stopped, b).is_err(), "it may already be running on the other host");
        lab.connect(b, "boot-b", 2, vec![]);
        lab.assign(stopped, b).unwrap();
    }
}

#[test]
fn p9_restartable_work_survives_outages_and_shutdowns_and_hosts_that_cannot_start_it() {
    for reason in ["lease_expired", "host_shutdown", "shim_lost", "start_failed", "workdir_missing"] {
        for policy in [RestartPolicy::Never, RestartPolicy::OnFailure, RestartPolicy::Always] {
            let (mut lab, a, _) = two_hosts();
            let runner = lab.launch_with_policy(policy).unwrap();
            // After a failed start, even the first restart has a back-off.
            let start_failed = ["start_failed", "workdir_missing"].contains(&reason);
            let backoffs =
                [1000, 2000, 4000, 8000, 16_000, 32_000, 64_000, 128_000, 256_000, 300_000, 300_000];
            let at_once = if start_failed { None } else { Some(0) };
            let longest = if start_failed { 300_000 } else { 8000 };
            let waits: Vec<u64> = at_once.into_iter().chain(backoffs.map(|wait| wait.min(longest))).collect();
            for wait in waits.iter().copied() {
                let epoch = lab.assign(runner, a).unwrap();
                lab.report(a, vec![ended(&lab, runner, epoch, because(reason))]).unwrap();
                let record = lab.state.runner(runner).unwrap();
                let left =
                    record.backoff_until(lab.state.now()).map_or(0, |until| until.since(lab.state.now()));
                assert_eq!((record.state, left), (RunnerState::Pending, wait), "{reason} {policy:?}");
                lab.advance_clock(wait);
            }
            let record = lab.state.runner(runner).unwrap();
            assert_eq!(record.restarts_in_a_row(), (waits.len() as u32, None));
            assert_eq!(record.hosts_that_failed_to_start().next(), start_failed.then_some(a));
        }
    }
}

#[test]
fn a_keep_runner_whose_directory_is_missing_fails_at_once() {
    let (mut lab, a, _) = two_hosts();
    let (runner, epoch) = lab.place_runner(a, Keep, false);
    let mut failed = lab.build_observation(runner, epoch, 2, RunnerState::Failed);
    failed.exit = Some(Exit { reason: "workdir_missing".into(), ..Exit::default() });
    lab.report(a, vec![failed]).unwrap();
    let record = lab.state.runner(runner).unwrap();
    assert_eq!((record.state, record.reason.as_str()), (RunnerState::Failed, "workdir_missing"));
}

#[test]
fn p8_a_clone_does_not_end_the_keep_runners_of_the_original() {
    let (mut lab, a, _) = two_hosts();
    let (kept, epoch) = lab.place_runner(a, Keep, true);
    let alive = |lab: &Lab| vec![lab.build_observation(kept, epoch, 1, RunnerState::Running)];
    let mut claimed = lab.build_observation(kept, epoch, 1000, RunnerState::Failed);
    claimed.exit = Some(Exit { reason: "host_rebooted".into(), ..Exit::default() });
    lab.connect(a, "boot-copy", 2, vec![claimed]);
    assert_eq!(lab.state.runner(kept).unwrap().lost, Some(LostReason::HostRebooted));
    // While the clone is connected, the original is refused as a duplicate, but its runners are not ended.
    let original = lab.connect_command(a, "boot-a", 3, None, alive(&lab));
    assert_eq!(lab.as_host(a, Command::HostConnect(original)).unwrap_err().code, Code::DuplicateHost);
    assert!(lab.confirm_reboot(a, u64::MAX).unwrap().is_empty());
    lab.cordon("a", false).unwrap();
    let (on_copy, _) = lab.place_runner(a, Stop, true);
    lab.mark_unreachable(a).unwrap();
    lab.connect(a, "boot-a", 4, alive(&lab));
    assert_eq!(shown(&lab, kept), ShownState::Running);
    let host = lab.state.host(a).unwrap();
    assert!(host.cloned && host.cordoned, "the host stays flagged for an operator");
    assert_eq!(shown(&lab, on_copy), ShownState::Lost, "it may still be running on the clone");
    assert_eq!(lab.confirm_reboot(a, HOLD_EXPIRED_MS).unwrap(), [on_copy]);
    assert_eq!(shown(&lab, kept), ShownState::Running);
}

#[test]
fn p11_a_runner_on_a_weakly_fenced_host_is_not_restarted_after_a_reboot() {
    let (mut lab, a, _) = two_hosts();
    let mut weak = lab.connect_command(a, "boot-a", 2, None, vec![]);
    weak.facts.kill_mechanism = stratavore_model::KillMechanism::Weak;
    lab.as_host(a, Command::HostConnect(weak)).unwrap();
    let (runner, _) = lab.place_runner(a, Stop, true);
    lab.connect(a, "boot-a2", 3, vec![]);
    lab.confirm_reboot(a, HOLD_EXPIRED_MS).unwrap();
    assert_eq!(shown(&lab, runner), ShownState::Failed);
    lab.restart(runner).unwrap();
}

#[test]
fn p22_ends_in_progress_at_finalize_follow_the_new_rules() {
    let mut lab = lab::lab_at_cluster_version(5);
    lab.create_project("web", 50).unwrap();
    let (a, _) = lab.two_hosts(9);
    let (kept, _) = lab.place_runner(a, Keep, true);
    let (stopped, _) = lab.place_runner(a, Stop, true);
    let with_leftover = lab.launch_with_policy(RestartPolicy::Always).unwrap();
    let epoch = lab.assign(with_leftover, a).unwrap();
    let leftovers = vec!["7 sh".to_owned()];
    lab.report(a, vec![ended(&lab, with_leftover, epoch, Exit { leftovers, ..exit(1) })]).unwrap();
    lab.connect(a, "boot-a2", 2, vec![]);
    let finalize = stratavore_model::command::Finalize { version: 6 };
    lab.apply_as_admin(Command::Finalize(finalize)).unwrap();
    assert_eq!(lab.confirm_reboot(a, HOLD_EXPIRED_MS).unwrap().len(), 3);
    let state = |runner| lab.state.runner(runner).unwrap().state;
    assert_eq!(
        [kept, stopped, with_leftover].map(state),
        [RunnerState::Failed, RunnerState::Pending, RunnerState::Pending]
    );
}

#[test]
fn p14_one_host_cannot_fill_the_state_with_runners_that_it_made_up() {
    let mut lab = Lab::new();
    lab.checks_invariants = false;
    let a = lab.add_connected_host("a", 4);
    for connection in 2..12 {
        let mut list = Vec::new();
        for _ in 0..4096 {
            let (runner, epoch) = (lab.fresh_runner_id(), Epoch { incarnation: 1, index: 2 });
            list.push(lab.build_observation(runner, epoch, 2, RunnerState::Running));
        }
        lab.connect(a, "boot-a", connection, list);
    }
    assert_eq!(lab.state.runners().len(), 8192);
}

#[test]
fn p30_a_host_cannot_claim_a_runner_that_another_host_reports_as_running() {
    let (mut lab, a, b) = two_hosts();
    let (runner, epoch) = lab.place_runner(a, Keep, true);
    restore(&mut lab);
    lab.connect(a, "boot-a", 2, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]);
    let invented = Epoch { index: epoch.index + 9000, ..epoch };
    lab.connect(b, "boot-b", 2, vec![lab.build_observation(runner, invented, 0, RunnerState::Starting)]);
    let record = lab.state.runner(runner).unwrap();
    assert_eq!((record.host, record.epoch, record.want), (Some(a), Some(epoch), Want::Run));
    assert!(query::desired_set(&lab.state, b).is_empty());
    assert_eq!(lab.events_of(EventKind::RunnerRecovered), 1);
}

#[test]
fn p30_a_start_that_has_ended_does_not_end_again_after_a_restart() {
    for (boot, rev, state) in [
        ("boot-a", 9, RunnerState::Terminated),
        ("boot-copy", 9, RunnerState::Failed),
        ("boot-copy", 0, RunnerState::Starting),
    ] {
        let (mut lab, a, _) = two_hosts();
        let (runner, epoch) = lab.place_runner(a, Stop, true);
        lab.report(a, vec![ended(&lab, runner, epoch, exit(0))]).unwrap();
        restore(&mut lab);
        lab.restart(runner).unwrap();
        lab.connect(a, boot, 2, vec![lab.build_observation(runner, epoch, rev, state)]);
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.epoch), (RunnerState::Pending, None), "{boot} {state:?}");
    }
}

#[test]
fn p30_a_queued_runner_does_not_go_back_to_a_start_before_its_last() {
    let (mut lab, a, b) = two_hosts();
    let (runner, first) = lab.place_runner(a, Stop, true);
    let declare_dead = |lab: &mut Lab, host, name: &str| {
        lab.mark_unreachable(host).unwrap();
        lab.apply_as_admin(Command::DeclareHostDead(DeclareHostDead { host: name.into(), seen: None }))
            .unwrap();
    };
    declare_dead(&mut lab, a, "a");
    lab.assign(runner, b).unwrap();
    declare_dead(&mut lab, b, "b");
    restore(&mut lab);
    lab.connect(a, "boot-a", 2, vec![ended(&lab, runner, first, exit(1))]);
    assert_eq!(lab.events_of(EventKind::RunnerRecovered), 0);
    let record = lab.state.runner(runner).unwrap();
    assert_eq!((record.state, record.epoch), (RunnerState::Pending, None));
}

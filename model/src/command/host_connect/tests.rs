//! Tests of how a connecting host's list of runners is reconciled with the state. `Lab` is an in-memory cluster.
//!
//! `lab.connect` takes a host, its boot id, the number of the connection, and the runners that the host lists. `lab.connect_seen` also
//! takes the newest log position that the host has seen. The number in `lab.build_observation` is the revision of the report.
//! The flag of `lab.place_runner` says that the runner is known to run, and that of `lab.kill` means force.

use super::*;
use crate::command::RaiseIncarnation;
use crate::lab::{HOLD_EXPIRED_MS, Lab};
use crate::state::query;
use crate::{Command, Epoch, RunnerId, ShownState};

/// A cluster with one host, on which one runner is running.
fn running() -> (Lab, HostId, RunnerId, Epoch) {
    let mut lab = Lab::new();
    let host = lab.add_connected_host("a", 4);
    lab.create_project("web", 3).unwrap();
    let runner = lab.launch("web", 1)[0];
    let epoch = lab.assign(runner, host).unwrap();
    lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
    (lab, host, runner, epoch)
}

fn shown(lab: &Lab, runner: RunnerId) -> ShownState {
    lab.state.runner(runner).unwrap().shown_state()
}

#[test]
fn p3_a_reconnect_keeps_the_host_epoch_and_a_reboot_does_not() {
    let (mut lab, host, runner, epoch) = running();
    let first = lab.state.host(host).unwrap().host_epoch;
    let listed = lab.build_observation(runner, epoch, 1, RunnerState::Running);
    lab.connect(host, "boot-a", 2, vec![listed]);
    assert_eq!(lab.state.host(host).unwrap().host_epoch, first);
    lab.connect(host, "boot-b", 3, vec![]);
    assert!(lab.state.host(host).unwrap().host_epoch > first);
}

#[test]
fn p14_an_unlisted_runner_is_lost_until_it_is_reported_again() {
    let (mut lab, host, runner, epoch) = running();
    lab.connect(host, "boot-a", 2, vec![]);
    assert_eq!(shown(&lab, runner), ShownState::Lost);
    lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
    assert_eq!(shown(&lab, runner), ShownState::Running);
    assert_eq!(lab.events_of(EventKind::RunnerRecovered), 1);
}

#[test]
fn p14_an_unlisted_runner_stays_lost_when_its_host_is_reachable_again() {
    let (mut lab, host, runner, _) = running();
    lab.mark_unreachable(host).unwrap();
    lab.connect(host, "boot-a", 2, vec![]);
    lab.mark_unreachable(host).unwrap();
    lab.reachable(host).unwrap();
    assert_eq!(lab.state.runner(runner).unwrap().lost, Some(LostReason::NotListed));
}

#[test]
fn p14_an_unlisted_runner_is_not_lost_if_the_host_never_got_its_start_request() {
    let (mut lab, host, _, _) = running();
    let later = lab.launch("web", 1)[0];
    let epoch = lab.assign(later, host).unwrap();
    let seen = Epoch { index: epoch.index - 1, ..epoch };
    lab.connect_seen(host, "boot-a", 2, Some(seen), vec![]);
    assert_eq!(shown(&lab, later), ShownState::Starting);
    lab.connect_seen(host, "boot-b", 3, Some(seen), vec![]);
    assert_eq!(shown(&lab, later), ShownState::Lost, "the new boot might be a copy (rule P8)");
}

#[test]
fn p8_a_runner_sent_after_a_reboot_is_not_ended_by_it() {
    // From version 7 on, such a runner waits for the earlier boot instead.
    let mut lab = crate::lab::lab_at_cluster_version(6);
    lab.create_project("web", 3).unwrap();
    let (a, _) = lab.two_hosts(4);
    let (ran, ran_epoch) = lab.place_runner(a, OnDisconnect::Stop, true);
    let unsent = lab.launch("web", 1)[0];
    lab.assign(unsent, a).unwrap();
    lab.connect_seen(a, "boot-a2", 2, Some(ran_epoch), vec![]);
    let epoch = lab.state.runner(unsent).unwrap().epoch.unwrap();
    assert_eq!(Some(epoch), lab.state.host(a).unwrap().host_epoch);
    lab.report(a, vec![lab.build_observation(unsent, epoch, 1, RunnerState::Running)]).unwrap();
    lab.mark_unreachable(a).unwrap();
    lab.kill(&[unsent], true).unwrap();
    assert_eq!(lab.confirm_reboot(a, HOLD_EXPIRED_MS).unwrap(), [ran]);
    assert!(!lab.state.runner(unsent).unwrap().settled, "the runner was started after the reboot");
}

#[test]
fn p8_a_clones_report_does_not_end_a_runner_of_the_original() {
    let mut lab = Lab::new();
    lab.create_project("web", 3).unwrap();
    let (a, _) = lab.two_hosts(4);
    let (runner, epoch) = lab.place_runner(a, OnDisconnect::Stop, true);
    lab.connect(a, "boot-copy", 2, vec![]);
    let exit = Some(crate::Exit { reason: "shim_lost".into(), ..Default::default() });
    let failed = lab.build_observation(runner, epoch, 1000, RunnerState::Failed);
    lab.report(a, vec![Observation { exit, reason: "shim_lost".into(), ..failed }]).unwrap();
    let record = lab.state.runner(runner).unwrap();
    assert_eq!((record.state, record.lost), (RunnerState::Running, Some(LostReason::HostRebooted)));
    assert_eq!(lab.confirm_reboot(a, HOLD_EXPIRED_MS).unwrap(), [runner]);
}

#[test]
fn p30_a_repeated_report_of_an_old_end_does_not_affect_a_later_start() {
    // Use cluster version 5, because from version 6 on a runner that the cluster knows only from a host's report cannot be restarted.
    let mut lab = crate::lab::lab_at_cluster_version(5);
    lab.create_project("web", 3).unwrap();
    let (a, b) = lab.two_hosts(4);
    let raise = RaiseIncarnation { n: 2, nonce: [9; 16], reason: "restore".into() };
    lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
    let (runner, old_epoch) = (lab.fresh_runner_id(), Epoch { incarnation: 1, index: 900 });
    lab.connect(a, "boot-a", 2, vec![lab.build_observation(runner, old_epoch, 3, RunnerState::Running)]);
    lab.connect(b, "boot-b", 2, vec![]);
    lab.restart(runner).unwrap();
    let ended = lab.build_observation(runner, old_epoch, 4, RunnerState::Terminated);
    lab.report(a, vec![ended.clone()]).unwrap();
    let epoch = lab.assign(runner, a).unwrap();
    lab.report(a, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
    lab.restart(runner).unwrap();
    lab.report(a, vec![lab.build_observation(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
    assert_eq!(shown(&lab, runner), ShownState::Pending);
    lab.connect(a, "boot-a", 3, vec![ended]);
    assert_eq!(shown(&lab, runner), ShownState::Pending);
}

#[test]
fn a_reboot_fails_running_runners_and_keeps_reported_exits() {
    let (mut lab, host, runner, _) = running();
    let exited = lab.launch("web", 1)[0];
    let epoch = lab.assign(exited, host).unwrap();
    lab.connect(host, "boot-b", 2, vec![lab.build_observation(exited, epoch, 7, RunnerState::Terminated)]);
    assert_eq!(shown(&lab, runner), ShownState::Lost);
    assert_eq!(shown(&lab, exited), ShownState::Terminated);
    assert_eq!(lab.state.host_load(host).runners, 1, "a new boot id does not prove that the runner is dead");
    lab.confirm_reboot(host, HOLD_EXPIRED_MS).unwrap();
    let record = lab.state.runner(runner).unwrap();
    assert_eq!((record.state, record.reason.as_str()), (RunnerState::Failed, "host_rebooted"));
}

#[test]
fn a_confirmed_reboot_settles_a_runner_that_was_killed_while_lost() {
    let (mut lab, host, runner, epoch) = running();
    lab.mark_unreachable(host).unwrap();
    lab.kill(&[runner], true).unwrap();
    lab.connect(host, "boot-a", 2, vec![]);
    assert!(!lab.state.runner(runner).unwrap().settled, "an unlisted runner may still be alive");
    let unseen = Epoch { index: epoch.index - 1, ..epoch };
    lab.connect_seen(host, "boot-a", 3, Some(unseen), vec![]);
    assert_eq!(lab.state.host_load(host).runners, 1);
    lab.connect(host, "boot-b", 4, vec![]);
    assert!(!lab.state.runner(runner).unwrap().settled, "the new boot may be a clone of the machine");
    lab.confirm_reboot(host, HOLD_EXPIRED_MS).unwrap();
    assert!(lab.state.runner(runner).unwrap().settled);
    assert_eq!(lab.state.host_load(host).runners, 0);
}

#[test]
fn p3_a_fenced_host_is_admitted_only_when_no_covered_runner_is_alive() {
    let mut lab = Lab::new();
    lab.create_project("web", 3).unwrap();
    let (a, b) = lab.two_hosts(4);
    let (runner, epoch) = lab.place_runner(a, OnDisconnect::Stop, true);
    lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
    let alive = vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)];
    let connect = Command::HostConnect(lab.connect_command(a, "boot-a", 2, None, alive));
    let refused = lab.as_host(a, connect.clone()).unwrap_err();
    assert_eq!(refused.code, Code::FencedRunnerAlive);
    let covered: Vec<_> =
        query::covered_epochs(&lab.state, a).map(|start| (start.runner, start.epoch)).collect();
    assert_eq!(covered, [(runner, epoch)]);
    // The host is refused even if the runner has started elsewhere by now.
    lab.assign(runner, b).unwrap();
    assert_eq!(lab.as_host(a, connect).unwrap_err().code, Code::FencedRunnerAlive);
    let fenced_epoch = lab.state.host(a).unwrap().ended_host_epoch;
    let dead = vec![lab.build_observation(runner, epoch, 2, RunnerState::Failed)];
    lab.connect(a, "boot-a", 3, dead);
    let host = lab.state.host(a).unwrap();
    assert!(host.host_epoch > fenced_epoch && host.ended_host_epoch.is_none() && host.covered.is_empty());
    assert_eq!(shown(&lab, runner), ShownState::Starting, "the new start on host b is unaffected");
}

#[test]
fn p3_a_new_host_epoch_has_the_log_index_of_the_connect_entry() {
    let mut lab = Lab::new();
    lab.create_project("web", 3).unwrap();
    let (a, _) = lab.two_hosts(4);
    let (runner, _) = lab.place_runner(a, OnDisconnect::Stop, true);
    lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
    lab.connect(a, "boot-a", 2, vec![]);
    let index = lab.state.host(a).unwrap().host_epoch.unwrap().index;
    assert_eq!(index, lab.index);
    // The runner has left this host, so a fence of the new host epoch cannot cover it.
    assert_eq!(lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap_err().code, Code::NotCoverable);
}

#[test]
fn p14_an_older_connection_is_refused() {
    let (mut lab, host, ..) = running();
    lab.connect(host, "boot-a", 5, vec![]);
    let connect = Command::HostConnect(lab.connect_command(host, "boot-a", 4, None, vec![]));
    assert_eq!(lab.as_host(host, connect).unwrap_err().code, Code::StaleConnection);
}

#[test]
fn p8_alternating_boot_ids_reveal_a_cloned_machine() {
    let (mut lab, host, ..) = running();
    lab.connect(host, "boot-b", 2, vec![]);
    let connect = Command::HostConnect(lab.connect_command(host, "boot-a", 3, None, vec![]));
    assert_eq!(lab.as_host(host, connect).unwrap_err().code, Code::DuplicateHost);
    assert!(lab.state.host(host).unwrap().cordoned);
    assert_eq!(lab.events_of(EventKind::SystemAlert), 1);
}

#[test]
fn p13_an_original_that_returns_after_its_clone_is_not_fenced_before_it_has_shortened_its_deadlines() {
    let mut lab = Lab::new();
    lab.create_project("web", 9).unwrap();
    let (host, _) = lab.two_hosts(4);
    let original = lab.state.host(host).unwrap().boot_id.clone();
    let (runner, epoch) = lab.place_runner(host, OnDisconnect::Stop, true);
    lab.set_maintenance(1_200_000).unwrap();
    lab.connect(host, "copy", 2, vec![]);
    lab.connect(host, "another copy", 3, vec![]);
    lab.set_maintenance(0).unwrap();
    lab.connect(host, &original, 4, vec![lab.build_observation(runner, epoch, 9, RunnerState::Running)]);
    assert!(lab.fence(host, HOLD_EXPIRED_MS, &[runner]).is_err());
    lab.confirm_normal_deadlines(host).unwrap();
    lab.fence(host, HOLD_EXPIRED_MS, &[runner]).unwrap();
}

#[test]
fn p8_a_delayed_hello_of_an_earlier_boot_does_not_start_a_runner_again() {
    let mut lab = Lab::new();
    lab.create_project("web", 3).unwrap();
    let host = lab.add_connected_host("a", 4);
    lab.connect(host, "boot-c", 3, vec![]);
    let (runner, epoch) = lab.place_runner(host, OnDisconnect::Keep, false);
    let delayed = Command::HostConnect(lab.connect_command(host, "boot-b", 2, None, vec![]));
    assert_eq!(lab.as_host(host, delayed).unwrap_err().code, Code::StaleConnection);
    assert_eq!(lab.state.runner(runner).unwrap().epoch, Some(epoch));
    // A boot whose disk was restored gets in with its next number.
    lab.connect(host, "boot-b", 4, vec![]);
    assert_eq!(lab.state.host(host).unwrap().boot_id, "boot-b");
}

#[test]
fn p8_a_delayed_hello_does_not_pass_for_the_reboot_of_a_silent_host() {
    for (version, agent_version, is_refused) in [(8, "0.3.0", true), (8, "0.1.0", false), (7, "0.3.0", false)]
    {
        let mut lab = crate::lab::lab_at_cluster_version(version);
        let host = lab.add_connected_host("a", 4);
        lab.connect(host, "boot-c", 3, vec![]);
        let host_epoch = lab.state.host(host).unwrap().host_epoch.unwrap();
        lab.apply_as_system(Command::HostUnreachable(crate::command::HostUnreachable { host, host_epoch }))
            .unwrap();
        let mut delayed = lab.connect_command(host, "boot-b", 2, None, vec![]);
        delayed.agent_version = agent_version.into();
        let refusal = lab.as_host(host, Command::HostConnect(delayed)).err().map(|refusal| refusal.code);
        assert_eq!(refusal, is_refused.then_some(Code::StaleConnection), "{version} {agent_version}");
    }
}

#[test]
fn p8_a_delayed_hello_of_an_earlier_boot_is_not_taken_for_a_clone() {
    // From version 7 on, a ready host's delayed hello is refused instead.
    let mut lab = crate::lab::lab_at_cluster_version(6);
    let host = lab.add_connected_host("a", 4);
    lab.connect(host, "boot-c", 3, vec![]);
    lab.connect(host, "boot-b", 2, vec![]);
    lab.connect(host, "boot-c", 4, vec![]);
    let record = lab.state.host(host).unwrap();
    assert!(!record.cordoned && !record.cloned);
    assert_eq!(record.boot_id, "boot-c");
    // A clone is detected when it next connects.
    let connect = Command::HostConnect(lab.connect_command(host, "boot-b", 5, None, vec![]));
    assert_eq!(lab.as_host(host, connect).unwrap_err().code, Code::DuplicateHost);
}

#[test]
fn p14_an_unknown_runner_is_shown_and_can_be_killed() {
    let mut lab = Lab::new();
    let host = lab.add_connected_host("a", 4);
    let unknown_runner = lab.fresh_runner_id();
    let epoch = Epoch { incarnation: 1, index: 2 };
    lab.connect(
        host,
        "boot-a",
        2,
        vec![lab.build_observation(unknown_runner, epoch, 4, RunnerState::Running)],
    );
    assert_eq!(lab.state.runner(unknown_runner).unwrap().reason, "orphaned");
    lab.kill(&[unknown_runner], false).unwrap();
    assert_eq!(shown(&lab, unknown_runner), ShownState::Stopping);
}

#[test]
fn p14_an_unstarted_order_of_a_deleted_runner_is_not_revived() {
    let mut lab = Lab::new();
    let host = lab.add_connected_host("a", 4);
    let (deleted, epoch) = (lab.fresh_runner_id(), Epoch { incarnation: 1, index: 2 });
    lab.connect(host, "boot-a", 2, vec![lab.build_observation(deleted, epoch, 0, RunnerState::Starting)]);
    assert_eq!(lab.state.runner(deleted), None);
}

#[test]
fn a_hello_with_invalid_facts_is_refused() {
    let mut lab = Lab::new();
    let host = lab.join_host("a", 4);
    let mut connect = lab.connect_command(host, "", 1, None, vec![]);
    assert!(lab.as_host(host, Command::HostConnect(connect.clone())).is_err());
    connect.boot_id = "boot".into();
    connect.facts.slots = SLOTS_MAX + 1;
    assert!(lab.as_host(host, Command::HostConnect(connect)).is_err());
}

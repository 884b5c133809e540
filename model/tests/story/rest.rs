//! The part of the fixed history (see `mod.rs`) for the rest of cluster version 6: cloned machines, and every
//! command that no other part uses.

use stratavore_model::command::{
    ChangeCa, DeclareHostDead, DropHistory, EventRetention, Finalize, Joiner, LabelHost, NodeNote,
    RaiseIncarnation, RecordExportProgress, RecordForgottenHost, RecordNodeEvent, RedeemToken, RegisterKey,
    RemoveHost, RemoveNode, ReserveNode, RevokeKeys, RevokeToken, SetNodeAddress, StopWaitingForHost, Trim,
};
use stratavore_model::{
    Actor, Code, Command, Epoch, EventId, OnDisconnect, RestartPolicy, Role, RunnerState, SecretBytes, State,
};

use super::super::lab::Lab;
use super::ends::{confirmed, connect_seen, place};
use super::node_at;
use super::time::joined;

pub(super) fn story(lab: &mut Lab) {
    copied(lab);
    machines(lab);
    members(lab);
    forgotten(lab);
    records(lab);
}

/// A machine's clone takes its place and stops responding, and the original gets its sessions back.
fn copied(lab: &mut Lab) {
    let host = joined(lab, "twin");
    let connect = |lab: &mut Lab, boot: &str, list| {
        let seen = Epoch { incarnation: lab.state.incarnation(), index: lab.index };
        connect_seen(lab, host, boot, seen, list);
    };
    connect(lab, "boot-own", vec![]);
    let kept = place(lab, host, OnDisconnect::Keep, RestartPolicy::Never);
    let stopped = place(lab, host, OnDisconnect::Stop, RestartPolicy::Never);
    connect(lab, "boot-copy", vec![]);
    let on_clone = place(lab, host, OnDisconnect::Keep, RestartPolicy::Never);
    let back = lab.connect_command(host, "boot-own", 20, None, vec![]);
    assert_eq!(lab.as_host(host, Command::HostConnect(back)).unwrap_err().code, Code::DuplicateHost);
    lab.mark_unreachable(host).unwrap();
    let alive =
        [kept, stopped].map(|(runner, epoch)| lab.build_observation(runner, epoch, 2, RunnerState::Running));
    connect(lab, "boot-own", alive.to_vec());
    let lost = |state: &State, runner| state.runner(runner).unwrap().lost.is_some();
    assert_eq!([kept, stopped, on_clone].map(|(runner, _)| lost(&lab.state, runner)), [false, false, true]);
    // The clone may still be running its runner, so `ConfirmReboot` declares no runner dead.
    assert_eq!(confirmed(lab, host), 0);
}

fn machines(lab: &mut Lab) {
    let host = joined(lab, "doomed");
    let set = [(String::from("zone"), String::from("x"))].into();
    lab.apply_as_admin(Command::LabelHost(LabelHost { host: "doomed".into(), set, remove: vec![] })).unwrap();
    let current = lab.state.host(host).unwrap().spki;
    lab.as_host(host, Command::RegisterKey(RegisterKey { current, new: [78; 32] })).unwrap();
    let restarted = place(lab, host, OnDisconnect::Stop, RestartPolicy::Never).0;
    let failed = place(lab, host, OnDisconnect::Keep, RestartPolicy::Never).0;
    lab.mark_unreachable(host).unwrap();
    lab.apply_as_admin(Command::DeclareHostDead(DeclareHostDead { host: "doomed".into(), seen: None }))
        .unwrap();
    let states = [restarted, failed].map(|runner| lab.state.runner(runner).unwrap().state);
    assert_eq!(states, [RunnerState::Pending, RunnerState::Failed]);
    lab.apply_as_system(Command::StopWaitingForHost(StopWaitingForHost { host, waited_ms: u64::MAX }))
        .unwrap();
    let cut = vec![([78; 32], Actor::Host(host))];
    lab.apply_as_system(Command::RevokeKeys(RevokeKeys { keys: cut })).unwrap();
}

fn members(lab: &mut Lab) {
    let first = lab.state.nodes().find(|node| !node.removed).unwrap().id;
    let as_first = |lab: &mut Lab, command| lab.apply(Actor::Node(first), None, command).reply.into_result();
    let token = lab.create_token(Role::Node);
    let joiner = Joiner::Node { addresses: node_at("10.0.0.7:1"), version: "0.6.0".into(), max_version: 6 };
    let redeem = lab.redeem_command(token, joiner);
    as_first(lab, Command::RedeemToken(redeem)).unwrap();
    let second = lab.state.nodes().map(|node| node.id).max().unwrap();
    let (addresses, version) = (node_at("10.0.0.9:2"), String::from("0.6.1"));
    let moved = SetNodeAddress { node: first, addresses, version, max_version: 6 };
    as_first(lab, Command::SetNodeAddress(moved)).unwrap();
    let note = RecordNodeEvent { node: first, kind: NodeNote::ClockOff, text: "by an hour".into() };
    as_first(lab, Command::RecordNodeEvent(note)).unwrap();
    lab.apply_as_admin(Command::Finalize(Finalize { version: 6 })).unwrap();
    lab.apply_as_admin(Command::RemoveNode(RemoveNode { node: second })).unwrap();
    let exposed_at_index = lab.state.cluster().unwrap().ca_exposed_at_index;
    let (ca_cert_der, ca_key_der) = (vec![7], SecretBytes::new(vec![8]));
    lab.apply_as_system(Command::ChangeCa(ChangeCa { exposed_at_index, ca_cert_der, ca_key_der })).unwrap();
    lab.apply_as_admin(Command::ReserveNode(ReserveNode { spki: [63; 32] })).unwrap();
    let unused = lab.create_token(Role::User);
    lab.apply_as_admin(Command::RevokeToken(RevokeToken { id: unused })).unwrap();
}

/// Hosts that joined after the backup: one rejoins with a live runner, one is removed, and the cluster still waits for one.
fn forgotten(lab: &mut Lab) {
    let n = lab.state.incarnation() + 1;
    lab.apply_as_system(Command::RaiseIncarnation(RaiseIncarnation {
        n,
        nonce: [7; 16],
        reason: "restore".into(),
    }))
    .unwrap();
    let removed = lab.fresh_host_id();
    let cut = vec![([64; 32], Actor::Host(removed))];
    lab.apply_as_system(Command::RevokeKeys(RevokeKeys { keys: cut })).unwrap();
    let node = Actor::Node(lab.state.nodes().find(|node| !node.removed).unwrap().id);
    let [again, given_up, waited_for] = [65, 66, 67].map(|key| {
        let (host, spki) = (lab.fresh_host_id(), [key; 32]);
        lab.apply(node.clone(), None, Command::RecordForgottenHost(RecordForgottenHost { host, spki }));
        host
    });
    let token = lab.create_token(Role::Host);
    let joiner = Joiner::Host { id: again, name: "again".parse().ok(), labels: Default::default(), slots: 9 };
    let redeem = RedeemToken { spki: [65; 32], ..lab.redeem_command(token, joiner) };
    lab.apply(node, None, Command::RedeemToken(redeem));
    let (runner, epoch) = (lab.fresh_runner_id(), Epoch { incarnation: n - 1, index: 90_000 });
    let alive = lab.build_observation(runner, epoch, 3, RunnerState::Running);
    connect_seen(lab, again, "boot-again", epoch, vec![alive]);
    lab.apply_as_admin(Command::RemoveHost(RemoveHost { host: given_up.to_string(), force: false }))
        .unwrap_err();
    lab.apply_as_admin(Command::RemoveHost(RemoveHost { host: given_up.to_string(), force: true })).unwrap();
    let waits = |host| lab.state.hosts_without_runner_list().any(|unlisted| unlisted == host);
    assert_eq!([again, given_up, removed, waited_for].map(waits), [false, false, false, true]);
}

fn records(lab: &mut Lab) {
    let note = RecordExportProgress { upto: EventId::default(), at: lab.now, bytes_max: 1000, relay: None };
    lab.apply_as_system(Command::RecordExportProgress(note)).unwrap();
    for end in [false, true] {
        lab.apply_as_admin(Command::DropHistory(DropHistory { end })).unwrap();
    }
    lab.advance_clock(3_600_000);
    let events = EventRetention { age_ms: 1, count: 1, bytes: 1 };
    lab.apply_as_system(Command::Trim(Trim { elapsed_ms: 60_000, events })).unwrap();
}

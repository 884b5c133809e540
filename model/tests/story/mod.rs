//! A fixed history in which every command succeeds at least once, some are refused, and time passes. Its digest and its
//! stored bytes are recorded, so that tests detect any change in what old entries do (rule P22 in docs/internals/protocol.md).
//! Never change it: a new cluster version continues it in a new function.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(dead_code, reason = "the log that is written once is that of the newest version")]

mod changes;
mod channels;
mod ends;
mod holds;
mod inbox;
mod messages;
mod placement;
mod pools;
mod pulls;
mod repositories;
mod rest;
mod sessions;
mod spending;
mod time;
mod unattended;
mod version_7;
mod workflows;

use stratavore_model::command::{
    AdoptRunner, CreateProject, DeclareHostDead, DeclareRunnerDead, DrainHost, DropHistory, EventRetention,
    Finalize, Joiner, LabelHost, Migrate, NodeNote, RaiseIncarnation, RecordExportProgress, RecordNodeEvent,
    RecordQuietTasks, RedeemToken, RegisterKey, RemoveNode, ReserveNode, ResetClock, RevokeKeys, RevokeToken,
    SetNodeAddress, StopWaitingForHost, Trim,
};
use stratavore_model::session::Mode;
use stratavore_model::{
    Actor, Command, Entry, Epoch, EventId, Exit, Held, HostId, NodeAddresses, NodeId, OnDisconnect,
    RelayCursor, RestartPolicy, Role, RunnerState, SessionSpec,
};

use super::lab::{HOLD_EXPIRED_MS, Lab, WAIT_FOR_LEASE_MS, admin, founded_by};

/// The cluster version of the first release.
const FIRST: u32 = 5;

/// The history of the first release, with every command that it has.
pub(crate) fn version_5() -> Lab {
    let mut lab = founded_by(FIRST, FIRST);
    one_node(&mut lab);
    members(&mut lab);
    fences(&mut lab);
    operators(&mut lab);
    recovery(&mut lab);
    restarts(&mut lab);
    notes(&mut lab);
    restore(&mut lab);
    audit(&mut lab);
    history(&mut lab);
    past_bugs(&mut lab);
    lab
}

/// The history of version 5, continued with an upgrade and everything that version 6 changed or added.
pub(crate) fn version_6() -> Lab {
    let mut lab = version_5();
    let outstanding = ends::under_way(&mut lab);
    upgrade(&mut lab, 6);
    ends::story(&mut lab, outstanding);
    time::story(&mut lab);
    sessions::life(&mut lab);
    placement::placement(&mut lab);
    channels::life(&mut lab);
    rest::story(&mut lab);
    lab
}

/// The history of version 6, continued with an upgrade and everything that version 7 changed or added.
pub(crate) fn version_7() -> Lab {
    let mut lab = version_6();
    let outstanding = version_7::under_way(&mut lab);
    upgrade(&mut lab, 7);
    version_7::story(&mut lab, outstanding);
    lab
}

/// The history of version 7, continued with an upgrade and everything that version 8 changed or added.
pub(crate) fn version_8() -> Lab {
    let mut lab = version_7();
    upgrade(&mut lab, 8);
    workflows::results(&mut lab);
    pulls::outcome(&mut lab);
    busy_host(&mut lab);
    single_sign_on(&mut lab);
    lab
}

/// The history of version 8, continued with an upgrade and everything that version 9 changed or added.
pub(crate) fn version_9() -> Lab {
    let mut lab = version_8();
    upgrade(&mut lab, 9);
    unattended::play(&mut lab);
    lab
}

/// The history of version 9, continued with an upgrade and everything that version 10 changed or added.
pub(crate) fn version_10() -> Lab {
    let mut lab = version_9();
    upgrade(&mut lab, 10);
    changes::play(&mut lab);
    holds::play(&mut lab);
    lab
}

/// The history of version 10, continued with an upgrade and everything that version 11 changes or adds.
pub(crate) fn version_11() -> Lab {
    let mut lab = version_10();
    upgrade(&mut lab, 11);
    pulls::second_pull(&mut lab);
    spending::restored_limit(&mut lab);
    lost_names(&mut lab);
    first_setup(&mut lab);
    // A second leader can repeat the migration.
    lab.apply_as_system(Command::Migrate(Migrate { version: 11 })).unwrap();
    lab
}

fn first_setup(lab: &mut Lab) {
    let host = time::joined(lab, "setups");
    lab.connect_for_setups(host);
    lab.launch_tasks(vec![super::lab::setups::first_task("unset")]).unwrap();
    lab.start_setup("setup");
    lab.prove_setup(host, "setup", "checks: make");
    assert!(lab.setup().stored.is_some() && !lab.session_named("unset").awaits_setup(&lab.state));
}

fn lost_names(lab: &mut Lab) {
    use stratavore_model::command::{DismissRestore, RecordFoundName};

    let raise =
        RaiseIncarnation { n: lab.state.incarnation() + 1, nonce: [11; 16], reason: "restore".into() };
    lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
    let found = RecordFoundName {
        session: uuid::Uuid::from_u128(11),
        name: "changed".into(),
        started_at: lab.state.now(),
    };
    assert!(found.is_due(&lab.state));
    lab.apply_as_system(Command::RecordFoundName(found)).unwrap();
    lab.apply_as_admin(Command::DismissRestore(DismissRestore {})).unwrap();
}

fn single_sign_on(lab: &mut Lab) {
    use stratavore_model::command::AccountCheck;
    use stratavore_model::identity::role::UserRole;

    let account = |role| super::lab::sign_on::account("7", "Newcomer", Some(role));
    lab.sign_in(account(UserRole::Admin), 231).unwrap();
    lab.log_in(231, 232);
    lab.check_account("newcomer", AccountCheck::Found(account(UserRole::Viewer)));
    lab.check_account("newcomer", AccountCheck::Unanswered("down".into()));
    lab.check_account("newcomer", AccountCheck::Refused("gone".into()));
}

fn busy_host(lab: &mut Lab) {
    let host = time::joined(lab, "busy");
    lab.connect_with_features(host, &["sessions", "busy-tasks:1"]);
    lab.create_project("burst", 10).unwrap();
    let [first, second] = [(); 2].map(|()| {
        let mut launch = lab.launch_command("burst", 1);
        launch.spec.session = Some(
            SessionSpec { needs: "sessions".into(), mode: Some(Mode::Task), ..Default::default() }.into(),
        );
        let id = launch.ids[0];
        lab.apply_as_admin(Command::Launch(launch)).unwrap();
        id
    });
    lab.assign(first, host).unwrap();
    assert!(lab.assign(second, host).unwrap_err().contains("busy"));
    lab.as_host(host, Command::RecordQuietTasks(RecordQuietTasks { host, runners: vec![first] })).unwrap();
    lab.assign(second, host).unwrap();
}

/// Upgrades every node, and then raises (finalizes) the cluster version to `to`.
fn upgrade(lab: &mut Lab, to: u32) {
    let nodes: Vec<_> = lab.state.nodes().filter(|node| !node.removed).map(|node| node.id).collect();
    for node in nodes {
        let (addresses, version) = (node_at("10.0.0.9:1"), format!("0.{to}.0"));
        let set = SetNodeAddress { node, addresses, version, max_version: to };
        lab.apply(Actor::Node(node), None, Command::SetNodeAddress(set));
    }
    lab.apply_as_admin(Command::Finalize(Finalize { version: to })).unwrap();
}

fn past_bugs(lab: &mut Lab) {
    let record = lab.state.host_named(&"h".parse().unwrap()).unwrap();
    let (k, connection) = (record.id, record.connection);
    lab.connect(k, "boot-k1", connection + 1, vec![]);
    lab.create_project("mended", 20).unwrap();
    let place = |lab: &mut Lab, policy| {
        let mut launch = lab.launch_command("mended", 1);
        launch.spec.on_disconnect = policy;
        let runner = launch.ids[0];
        lab.apply_as_admin(Command::Launch(launch)).unwrap();
        let epoch = lab.assign(runner, k).unwrap();
        (runner, epoch)
    };
    // A lost runner is killed by force, and its host then reports leftover processes (rule P15).
    let (runner, epoch) = place(lab, OnDisconnect::Keep);
    lab.report(k, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
    lab.mark_unreachable(k).unwrap();
    lab.kill(&[runner], true).unwrap();
    let mut left = lab.build_observation(runner, epoch, 2, RunnerState::Terminated);
    left.exit = Some(Exit { leftovers: vec![String::from("7 sh")], ..Exit::default() });
    lab.report(k, vec![left]).unwrap();
    lab.reachable(k).unwrap();
    // A runner is placed while its host reboots (rule P8).
    let (runner, _) = place(lab, OnDisconnect::Stop);
    lab.connect(k, "boot-k2", connection + 2, vec![]);
    // `DeclareRunnerDead` is refused because it is based on the state from before the runner was placed (rule P2).
    let seen = Some(Epoch { incarnation: 0, index: 1 });
    lab.mark_unreachable(k).unwrap();
    let declare = DeclareRunnerDead { runner: runner.to_string(), seen };
    lab.apply_as_admin(Command::DeclareRunnerDead(declare)).unwrap_err();
    // A runner that its host does not list stays lost when the host is reachable again (rule P14).
    lab.connect(k, "boot-k2", connection + 3, vec![]);
    lab.mark_unreachable(k).unwrap();
    lab.reachable(k).unwrap();
    // A start order is in flight when the cluster is restored (rule P30).
    place(lab, OnDisconnect::Stop);
    let n = lab.state.incarnation() + 1;
    lab.apply_as_system(Command::RaiseIncarnation(RaiseIncarnation {
        n,
        nonce: [5; 16],
        reason: "restore".into(),
    }))
    .unwrap();
}

fn history(lab: &mut Lab) {
    let upto = lab.state.segments().next_back().unwrap().last;
    let held = vec![Held { key: String::from("runner.a"), first: upto }];
    for relay in [None, Some(RelayCursor { upto, held })] {
        // The limit on the history's backlog is so small that launches are refused.
        let note = RecordExportProgress { upto: EventId::default(), at: lab.now, bytes_max: 1000, relay };
        lab.apply_as_system(Command::RecordExportProgress(note)).unwrap();
    }
    let launch = Command::Launch(lab.launch_command("audit", 1));
    lab.apply_as_admin(launch).unwrap_err();
    lab.apply_as_admin(Command::DropHistory(DropHistory { end: false })).unwrap();
    lab.apply_as_admin(Command::DropHistory(DropHistory { end: true })).unwrap();
    lab.launch("audit", 1);
}

fn audit(lab: &mut Lab) {
    lab.set_quota("nothing", 4).unwrap_err();
    lab.set_quota("web", 40).unwrap();
    lab.cordon("g", true).unwrap_err();
    lab.cordon("h", false).unwrap();
    let (path, command) = (String::from("/srv/a b"), vec![String::from("sh"), String::from("\u{e9},\n")]);
    let create = CreateProject {
        name: "audit".parse().unwrap(),
        path,
        command,
        max_runners: 2,
        agent: String::new(),
        max_memory_bytes: 0,
        time_zone: String::new(),
        repository: None,
    };
    lab.apply_as_admin(Command::CreateProject(create)).unwrap();
    lab.launch("audit", 3);
    lab.create_token(Role::User);
}

fn notes(lab: &mut Lab) {
    for kind in [NodeNote::Quarantined, NodeNote::Rebuilt, NodeNote::ClockOff] {
        let text = String::from("why");
        lab.as_node(Command::RecordNodeEvent(RecordNodeEvent { node: NodeId(1), kind, text })).unwrap();
    }
}

fn restore(lab: &mut Lab) {
    let spki = [60; 32];
    lab.apply_as_admin(Command::ReserveNode(ReserveNode { spki })).unwrap();
    lab.apply_as_admin(Command::ReserveNode(ReserveNode { spki: [61; 32] })).unwrap();
    let (host, h) = (lab.add_connected_host("g", 4), lab.add_connected_host("h", 4));
    let cut = lab.state.host(host).unwrap().spki;
    let raise = RaiseIncarnation { n: 5, nonce: [7; 16], reason: "restore from a backup".into() };
    lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
    let token = lab.create_token(Role::Node);
    let joiner =
        Joiner::Node { addresses: node_at("10.0.0.9:1"), version: "0.3.0".into(), max_version: FIRST };
    let redeem = RedeemToken { spki, ..lab.redeem_command(token, joiner) };
    lab.apply_as_system(Command::RedeemToken(redeem)).unwrap();
    lab.apply_as_admin(Command::RemoveNode(RemoveNode { node: NodeId(1) })).unwrap();
    let keys = vec![(cut, Actor::Host(host)), ([62; 32], Actor::User("alice".parse().unwrap()))];
    lab.apply_as_system(Command::RevokeKeys(RevokeKeys { keys })).unwrap();
    let unknown = lab.fresh_runner_id();
    let epoch = Epoch { incarnation: 4, index: 9000 };
    lab.connect(h, "boot-h", 2, vec![lab.build_observation(unknown, epoch, 3, RunnerState::Running)]);
    let (runner, project, name) = (unknown.to_string(), "web".parse().unwrap(), "found".parse().unwrap());
    lab.apply_as_admin(Command::AdoptRunner(AdoptRunner { runner, project, name: Some(name) })).unwrap();
}

fn one_node(lab: &mut Lab) {
    let (a, b) = (lab.add_connected_host("a", 4), lab.add_connected_host("b", 2));
    lab.create_project("web", 3).unwrap();
    let runners = lab.launch("web", 5);
    let request = lab.request_id_with_age(1000);
    lab.launch_with_request("web", request).unwrap();
    lab.launch_with_request("web", request).unwrap();
    let first = lab.assign(runners[0], a).unwrap();
    let second = lab.assign(runners[1], b).unwrap();
    lab.advance_clock(1500);
    lab.report(a, vec![lab.build_observation(runners[0], first, 1, RunnerState::Running)]).unwrap();
    lab.report(b, vec![lab.build_observation(runners[1], second, 1, RunnerState::Failed)]).unwrap();
    lab.restart(runners[1]).unwrap();
    lab.kill(&[runners[0], runners[3]], true).unwrap();
    lab.mark_unreachable(a).unwrap();
    lab.reachable(a).unwrap();
    lab.cordon("b", true).unwrap();
    lab.set_quota("web", 4).unwrap();
    lab.set_quota("nothing", 4).unwrap_err();
    let set = [("zone".to_owned(), "x".to_owned())].into();
    lab.apply_as_admin(Command::LabelHost(LabelHost { host: "a".into(), set, remove: vec![] })).unwrap();
    let token = lab.create_token(Role::User);
    lab.join_user(token, "alice").unwrap();
    let unused = lab.create_token(Role::User);
    lab.apply_as_admin(Command::RevokeToken(RevokeToken { id: unused })).unwrap();
    let current = lab.state.host(a).unwrap().spki;
    lab.as_host(a, Command::RegisterKey(RegisterKey { current, new: [77; 32] })).unwrap();
    lab.connect(a, "boot-a2", 2, vec![]);
    lab.remove_host("b").unwrap();
    lab.kill(&runners[1..2], false).unwrap();
}

fn node_at(raft: &str) -> NodeAddresses {
    NodeAddresses { raft: raft.into(), ..NodeAddresses::default() }
}

fn members(lab: &mut Lab) {
    let (version, max_version) = (String::from("0.2.0"), FIRST);
    let set = SetNodeAddress { node: NodeId(1), addresses: node_at("10.0.0.1:1"), version, max_version };
    lab.as_node(Command::SetNodeAddress(set)).unwrap();
    for (raft, max_version) in [("10.0.0.2:1", FIRST - 1), ("127.0.0.1:1", FIRST), ("10.0.0.3:1", FIRST)] {
        let token = lab.create_token(Role::Node);
        let joiner = Joiner::Node { addresses: node_at(raft), version: "0.2.0".into(), max_version };
        let redeem = lab.redeem_command(token, joiner);
        lab.as_node(Command::RedeemToken(redeem)).ok();
    }
    lab.apply_as_admin(Command::Finalize(Finalize { version: FIRST + 1 })).unwrap_err();
    lab.apply_as_admin(Command::RemoveNode(RemoveNode { node: NodeId(2) })).unwrap();
    lab.apply_as_admin(Command::Finalize(Finalize { version: FIRST })).unwrap();
}

fn fences(lab: &mut Lab) {
    let (c, d) = (lab.add_connected_host("c", 9), lab.add_connected_host("d", 9));
    lab.set_quota("web", 30).unwrap();
    let a = lab.state.hosts().find(|host| host.name.as_str() == "a").unwrap().id;
    lab.confirm_normal_deadlines(a).unwrap();
    let (kept, kept_epoch) = lab.place_runner(c, OnDisconnect::Keep, true);
    let (starting, _) = lab.place_runner(c, OnDisconnect::Keep, false);
    let (stopped, epoch) = lab.place_runner(c, OnDisconnect::Stop, true);
    lab.advance_clock(20_000);
    lab.fence(c, WAIT_FOR_LEASE_MS, &[kept, starting, stopped]).unwrap();
    lab.fence(c, HOLD_EXPIRED_MS, &[stopped]).unwrap();
    lab.fence(c, HOLD_EXPIRED_MS, &[kept]).unwrap_err();
    lab.assign(stopped, d).unwrap();
    let alive = vec![lab.build_observation(stopped, epoch, 2, RunnerState::Running)];
    let connect = lab.connect_command(c, "boot-c", 2, None, alive);
    lab.as_host(c, Command::HostConnect(connect)).unwrap_err();
    lab.connect(c, "boot-c", 3, vec![lab.build_observation(kept, kept_epoch, 1, RunnerState::Running)]);
    lab.set_maintenance(60_000).unwrap();
    lab.set_maintenance(0).unwrap();
    lab.confirm_normal_deadlines(c).unwrap();
    lab.place_runner(c, OnDisconnect::Stop, true);
    lab.connect(c, "boot-c2", 4, vec![]);
    lab.confirm_reboot(c, HOLD_EXPIRED_MS).unwrap();
}

fn operators(lab: &mut Lab) {
    let (e, f) = (lab.add_connected_host("e", 9), lab.add_connected_host("f", 9));
    let (kept, _) = lab.place_runner(e, OnDisconnect::Keep, true);
    lab.place_runner(e, OnDisconnect::Stop, true);
    lab.place_runner(f, OnDisconnect::Stop, true);
    lab.apply_as_admin(Command::DrainHost(DrainHost { host: "f".into(), accept_loss: false })).unwrap();
    lab.remove_host("f").unwrap();
    lab.mark_unreachable(e).unwrap();
    let declared = DeclareRunnerDead { runner: kept.to_string(), seen: None };
    lab.apply_as_admin(Command::DeclareRunnerDead(declared)).unwrap();
    lab.apply_as_admin(Command::DeclareHostDead(DeclareHostDead { host: "e".into(), seen: None })).unwrap();
    let entries = ["one", "two"].map(|name| {
        let create = CreateProject {
            name: name.parse().unwrap(),
            path: "/srv".into(),
            command: vec![],
            max_runners: 1,
            agent: String::new(),
            max_memory_bytes: 0,
            time_zone: String::new(),
            repository: None,
        };
        let command = Command::CreateProject(create);
        Entry { actor: admin(), request_id: None, at: lab.now, term: None, command }
    });
    lab.apply_as_admin(Command::Batch(entries.into())).unwrap();
}

fn recovery(lab: &mut Lab) {
    let raise = RaiseIncarnation { n: 2, nonce: [8; 16], reason: "quorum lost".into() };
    lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
    let named = |lab: &Lab, name: &str| -> HostId {
        lab.state.hosts().find(|host| host.name.as_str() == name).unwrap().id
    };
    let (c, d) = (named(lab, "c"), named(lab, "d"));
    lab.connect(d, "boot-d", 2, vec![]);
    lab.apply_as_system(Command::StopWaitingForHost(StopWaitingForHost { host: c, waited_ms: u64::MAX }))
        .ok();
    lab.advance_clock(3_600_000);
    let events = EventRetention { age_ms: 1, count: 1, bytes: 1 };
    lab.apply_as_system(Command::Trim(Trim { elapsed_ms: 60_000, events })).unwrap();
    let to = lab.state.now().minus(1000);
    lab.now = to;
    lab.apply(Actor::User("alice".parse().unwrap()), None, Command::ResetClock(ResetClock { to }));
}

fn restarts(lab: &mut Lab) {
    let host = lab.add_connected_host("r", 9);
    for host in lab.state.hosts_without_runner_list().collect::<Vec<_>>() {
        lab.connect(host, "boot-again", 3, vec![]);
    }
    lab.set_quota("web", 20).unwrap();
    lab.launch_with_policy(RestartPolicy::Never).unwrap();
    for policy in [RestartPolicy::OnFailure, RestartPolicy::Always] {
        let runner = lab.launch_with_policy(policy).unwrap();
        for wait in [1000, 2000, 4000, 0] {
            let epoch = lab.assign(runner, host).unwrap();
            lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Failed)]).unwrap();
            lab.advance_clock(wait);
        }
        lab.restart(runner).unwrap();
    }
}

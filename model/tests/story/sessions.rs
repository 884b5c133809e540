//! The part of the fixed history (see `mod.rs`) that uses every command about sessions, secrets, projects,
//! users and schedules.

use stratavore_model::command::{
    AdoptSession, CreateSchedule, DeleteSession, DropSessions, FireSchedule, InitStore, JoinSession, Joiner,
    MoveSession, Preempt, RecordMemoryPressure, RecordPrograms, RecordSessionSummaries, RemoveProject,
    RemoveSchedule, RemoveUser, SessionNote, SetResourceQuotas, SetRoles, SetSecret, StopOverdue,
    UpdateProject, UseTerminal,
};
use stratavore_model::identity::role::UserRole;
use stratavore_model::session::{JournalPosition, Summary};
use stratavore_model::{Actor, Command, Role, SecretBytes, SessionRecord, SessionSpec};

use super::Lab;

pub(super) fn life(lab: &mut Lab) {
    let node = Actor::Node(lab.state.nodes().find(|node| !node.removed).unwrap().id);
    let as_node =
        |lab: &mut Lab, command| lab.apply(node.clone(), None, command).reply.into_result().unwrap();
    lab.create_project("talks", 5).unwrap();
    let [host, _] = ["north", "south"].map(|name| {
        let host = super::time::joined(lab, name);
        lab.as_host(
            host,
            Command::RecordPrograms(RecordPrograms { host, features: vec!["program:claude".into()] }),
        )
        .unwrap();
        host
    });
    lab.apply_as_admin(Command::SetSecret(SetSecret {
        project: None,
        name: "KEY".into(),
        value: Some(SecretBytes::new(b"value".into())),
        is_plain: false,
    }))
    .unwrap();
    as_node(lab, Command::InitStore(InitStore {}));
    let mut launch = lab.launch_command("talks", 1);
    launch.spec.session =
        Some(Box::new(SessionSpec { needs: "program:claude".into(), ..SessionSpec::default() }));
    let runner = launch.ids[0];
    lab.apply_as_admin(Command::Launch(launch)).unwrap();
    let (epoch, row) = (lab.assign(runner, host).unwrap(), lab.state.sessions().next().unwrap().clone());
    let session = row.id;
    as_node(
        lab,
        Command::JoinSession(JoinSession {
            session,
            epoch,
            after: Some(JournalPosition { epoch: 0, offset: 9 }),
        }),
    );
    let summary = Summary { tree: "/srv".into(), turns: 1, activity: "waiting".into(), ..Summary::default() };
    lab.as_host(
        host,
        Command::RecordSessionSummaries(RecordSessionSummaries {
            host,
            notes: vec![SessionNote { session, epoch, summary }],
        }),
    )
    .unwrap();
    lab.apply_as_admin(Command::UseTerminal(UseTerminal { runner, how: "send".into() })).unwrap();
    super::spending::life(lab, host, session, epoch);
    super::inbox::life(lab, host, session, epoch);
    projects(lab);
    let waiting = lab.launch("talks", 1)[0];
    let preempt = |victims| Command::Preempt(Preempt { runner: waiting, host, victims });
    lab.apply_as_system(preempt(vec![runner]))
        .expect_err("a session in the middle of a turn cannot be preempted");
    lab.apply_as_system(preempt(Vec::new())).unwrap();
    lab.as_host(host, Command::RecordMemoryPressure(RecordMemoryPressure { host, memory_pressure: true }))
        .unwrap();
    lab.apply_as_admin(Command::MoveSession(MoveSession {
        session,
        host: "south".into(),
        accept_loss: false,
    }))
    .unwrap();
    let id = uuid::Uuid::max();
    lab.apply_as_admin(Command::AdoptSession(Box::new(AdoptSession {
        session: SessionRecord { id, runner: None, ..row },
        definition: None,
    })))
    .unwrap();
    lab.apply_as_admin(Command::DeleteSession(DeleteSession { session: id })).unwrap();
    lab.apply_as_system(Command::DropSessions(DropSessions {
        deleted: vec![id],
        long_unused: vec![session],
    }))
    .unwrap();
}

fn projects(lab: &mut Lab) {
    lab.create_project("brief", 5).unwrap();
    lab.apply_as_admin(Command::UpdateProject(UpdateProject {
        project: "brief".parse().unwrap(),
        path: Some("/other".into()),
        sets_command: true,
        command: vec!["a".into(); 300],
        agent: "acp".into(),
        weight: Some(3),
        time_zone: None,
        isolation: None,
        sandbox: None,
        tells_overlaps: None,
        gathers_evidence: None,
        unsandboxed_tasks: None,
        reviewer: None,
        repository: None,
    }))
    .unwrap();
    for project in [Some("brief".parse().unwrap()), None] {
        let set = SetResourceQuotas { project, cpu_milli: Some(1_000_000), ..Default::default() };
        lab.apply_as_admin(Command::SetResourceQuotas(set)).unwrap();
    }
    people(lab);
    bearers(lab);
    schedules(lab);
    let remove = |name: &str| Command::RemoveProject(RemoveProject { project: name.parse().unwrap() });
    lab.apply_as_admin(remove("brief")).unwrap();
    lab.apply_as_admin(remove("talks")).unwrap_err();
}

fn people(lab: &mut Lab) {
    for name in ["stays", "leaves"] {
        let (token, user) = (lab.create_token(Role::User), name.parse().unwrap());
        let redeem = lab.redeem_command(token, Joiner::User { name: name.parse().ok() });
        lab.apply_as_system(Command::RedeemToken(redeem)).unwrap();
        let projects = vec!["brief".parse().unwrap(), "talks".parse().unwrap()];
        lab.apply_as_admin(Command::SetRoles(SetRoles {
            user,
            role: Some(UserRole::Operator),
            projects,
            keeps_others: false,
        }))
        .unwrap();
    }
    let remove = Command::RemoveUser(RemoveUser { user: "leaves".parse().unwrap() });
    lab.apply(Actor::User("stays".parse().unwrap()), None, remove.clone()).reply.into_result().unwrap_err();
    lab.apply_as_admin(remove).unwrap();
}

fn bearers(lab: &mut Lab) {
    use stratavore_model::command::{AdmitDevice, CreateBearer, RevokeBearer};
    let viewer = stratavore_model::identity::role::Roles::cluster_wide(UserRole::Viewer);
    for (key, roles, name) in [([201; 32], Some(viewer.into()), ""), ([202; 32], None, "phone")] {
        lab.apply_as_admin(Command::CreateBearer(CreateBearer { key, roles, ttl_ms: 0, name: name.into() }))
            .unwrap();
    }
    lab.apply_as_admin(Command::AdmitDevice(AdmitDevice { link: [202; 32], key: [203; 32] })).unwrap();
    for key in [[201; 32], [203; 32]] {
        lab.apply_as_admin(Command::RevokeBearer(RevokeBearer { key })).unwrap();
    }
}

fn schedules(lab: &mut Lab) {
    let (mut launch, id, due_at) = (lab.launch_command("talks", 1), "nightly".to_owned(), lab.now);
    (launch.spec.priority, launch.spec.together, launch.spec.max_runtime_ms) = (-1, true, 5);
    let (runners, host) = (launch.ids.clone(), lab.state.host_named(&"north".parse().unwrap()).unwrap().id);
    let create = CreateSchedule {
        tasks: Vec::new(),
        id: id.clone(),
        launch,
        cron: "@daily".into(),
        time_zone: "UTC".into(),
        first_at: due_at,
    };
    lab.apply_as_admin(Command::CreateSchedule(Box::new(create))).unwrap();
    let fire = Command::FireSchedule(FireSchedule {
        id: id.clone(),
        due_at,
        next_at: Some(due_at.plus(9)),
        runners: runners.clone(),
        file: None,
    });
    lab.apply_as_system(fire.clone()).unwrap();
    lab.apply_as_system(fire).expect_err("a schedule cannot fire twice for the same due time");
    lab.assign(runners[0], host).unwrap();
    lab.advance_clock(5);
    lab.apply_as_system(Command::StopOverdue(StopOverdue {})).unwrap();
    assert!(lab.state.runner(runners[0]).unwrap().run_details.overdue);
    lab.apply_as_admin(Command::RemoveSchedule(RemoveSchedule { id })).unwrap();
}

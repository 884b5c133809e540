//! The life of a session, with every command about sessions and secrets.

use stratavore_model::command::{
    AdoptSession, DeleteSession, DropSessions, JoinSession, MoveSession, NotePrograms, NoteSessions,
    OpenStore, SessionNote, SetSecret,
};
use stratavore_model::session::{Point, Summary};
use stratavore_model::{Actor, Command, SecretBytes, SessionRecord, SessionSpec};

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
            Command::NotePrograms(NotePrograms { host, features: vec!["program:claude".into()] }),
        )
        .unwrap();
        host
    });
    lab.user(Command::SetSecret(SetSecret {
        project: None,
        name: "KEY".into(),
        value: Some(SecretBytes::new(b"value".into())),
    }))
    .unwrap();
    as_node(lab, Command::OpenStore(OpenStore {}));
    let mut launch = lab.launch_command("talks", 1);
    launch.spec.session =
        Some(Box::new(SessionSpec { needs: "program:claude".into(), ..SessionSpec::default() }));
    let runner = launch.ids[0];
    lab.user(Command::Launch(launch)).unwrap();
    let (epoch, row) = (lab.assign(runner, host).unwrap(), lab.state.sessions().next().unwrap().clone());
    let session = row.id;
    as_node(
        lab,
        Command::JoinSession(JoinSession { session, epoch, after: Some(Point { epoch: 0, offset: 9 }) }),
    );
    let summary = Summary { tree: "/srv".into(), turns: 1, activity: "waiting".into(), ..Summary::default() };
    lab.as_host(
        host,
        Command::NoteSessions(NoteSessions { host, notes: vec![SessionNote { session, epoch, summary }] }),
    )
    .unwrap();
    super::spending::life(lab, host, session, epoch);
    lab.user(Command::MoveSession(MoveSession { session, host: "south".into() })).unwrap();
    let id = uuid::Uuid::max();
    lab.user(Command::AdoptSession(Box::new(AdoptSession {
        session: SessionRecord { id, runner: None, ..row },
    })))
    .unwrap();
    lab.user(Command::DeleteSession(DeleteSession { session: id })).unwrap();
    lab.system(Command::DropSessions(DropSessions { deleted: vec![id], rested: vec![session] })).unwrap();
}

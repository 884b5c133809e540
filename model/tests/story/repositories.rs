//! The part of the fixed history (see `mod.rs`) in which a session starts from a repository, reports its start, and is forked.

use stratavore_model::command::{JoinSession, RecordPrograms, RecordSessionSummaries, SessionNote};
use stratavore_model::session::start::{Phase, Start, environment_feature};
use stratavore_model::session::{JournalPosition, Origin, Summary};
use stratavore_model::{Actor, Command, Isolation, RunnerId, SessionSpec};

use super::super::lab::Lab;
use super::time::joined;

fn launch(lab: &mut Lab, session: Option<SessionSpec>) -> (RunnerId, SessionSpec) {
    let mut launch = lab.launch_command("cloned", 1);
    (launch.spec.isolation, launch.spec.session) = (Isolation::Sandbox, session.map(Box::new));
    let runner = launch.ids[0];
    lab.apply_as_admin(Command::Launch(launch)).unwrap();
    (runner, *lab.state.runner(runner).unwrap().spec.session.clone().unwrap())
}

pub(super) fn life(lab: &mut Lab) {
    lab.create_project("cloned", 5).unwrap();
    lab.set_repository("cloned", Some("git@example.com:web.git"), Some("main")).unwrap();
    let host = joined(lab, "fetcher");
    lab.connect_with_features(host, &["pidns", "sessions", "isolation:sandbox", "repositories"]);
    let (runner, SessionSpec { id: session, .. }) = launch(lab, None);
    let epoch = lab.assign(runner, host).unwrap();
    let node = Actor::Node(lab.state.nodes().find(|node| !node.removed).unwrap().id);
    let join = Command::JoinSession(JoinSession { session, epoch, after: None });
    lab.apply(node, None, join).reply.into_result().unwrap();

    let start = Start {
        phases: vec![Phase { name: "files".into(), ms: 7 }; 13],
        waits_for: "running the setup".into(),
        cost_limit: None,
        notes: vec!["ö".repeat(201); 7],
        inputs: "i".into(),
        ..Start::default()
    };
    for start in [Some(Box::new(start)), None] {
        let notes = vec![SessionNote { session, epoch, summary: Summary { start, ..Summary::default() } }];
        lab.as_host(host, Command::RecordSessionSummaries(RecordSessionSummaries { host, notes })).unwrap();
    }
    let row = lab.state.session(session).unwrap();
    let kept = row.summary.start.as_ref().unwrap();
    assert_eq!((kept.phases.len(), kept.notes.len(), kept.notes[0].len()), (12, 6, 399));
    assert_eq!(row.detail(&lab.state), "running the setup");

    let features = vec![environment_feature("cloned", "", "i")];
    lab.as_host(host, Command::RecordPrograms(RecordPrograms { host, features })).unwrap();
    let origin =
        Origin { scope: session.to_string(), end: JournalPosition { epoch: 1, offset: 1 }, turn: None };
    let (_, fork) = launch(lab, Some(SessionSpec { origin: Some(origin), ..SessionSpec::default() }));
    assert!(lab.state.host(host).unwrap().features.contains(&fork.environments[0]));
}

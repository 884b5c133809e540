//! Sample sessions and secrets with arbitrary values, and a test that their commands survive encoding and decoding unchanged.

use model::command::{
    AdoptSession, DeleteSession, DropSessions, JoinSession, MoveSession, NotePressure, NotePrograms,
    NoteSessions, OpenStore, Preempt, SessionNote, SetSecret,
};
use model::session::{Origin, Point, ResumePoint, Summary, Workspace};
use model::{Actor, Command, Millis, Row, SecretBytes, SecretRecord, SessionRecord, SessionSpec};
use stratavore_model as model;
use uuid::Uuid;

use super::{EPOCH, decode_entry, encode_entry, entry, host, runner};

const ID: Uuid = Uuid::from_u128(7);
const POINT: Point = Point { epoch: 1, offset: 2 };

pub(super) fn spec() -> Box<SessionSpec> {
    Box::new(SessionSpec {
        id: ID,
        resumes: true,
        agent: "claude".into(),
        chat: true,
        workspace: Workspace::Scratch,
        needs: "sessions".into(),
        home: "home.1".into(),
        message: "go".into(),
        origin: Some(Origin { scope: "seed.1".into(), end: POINT, turn: Some(0) }),
    })
}

fn row() -> SessionRecord {
    SessionRecord {
        id: ID,
        name: "n".parse().unwrap(),
        project: "p".parse().unwrap(),
        spec: super::spec().into(),
        created_by: Actor::System,
        runner: Some(runner()),
        resume_point: Some(ResumePoint { epoch: EPOCH, host: host(), after: Some(POINT), at: Millis(1) }),
        requested_host: Some(host()),
        summary: Summary { turns: 3, left_out: vec!["a".into()], closed: true, ..Summary::default() },
        created_at: Millis(2),
        active_at: Millis(3),
        losses: vec![Millis(4)],
        deleted: true,
    }
}

pub(super) fn rows() -> [Row; 2] {
    let secret_value = SecretBytes::new(vec![1]);
    [
        row().into(),
        SecretRecord { holder: "h".into(), name: "N".into(), secret_value, set_at: Millis(5) }.into(),
    ]
}

#[test]
fn every_session_command_round_trips() {
    let notes = vec![SessionNote { session: ID, epoch: EPOCH, summary: row().summary }];
    for command in [
        Command::SetSecret(SetSecret {
            project: None,
            name: "N".into(),
            value: Some(SecretBytes::new(Vec::new())),
        }),
        Command::OpenStore(OpenStore {}),
        Command::JoinSession(JoinSession { session: ID, epoch: EPOCH, after: Some(POINT) }),
        Command::NoteSessions(NoteSessions { host: host(), notes }),
        Command::NotePrograms(NotePrograms { host: host(), features: vec!["f".into()] }),
        Command::MoveSession(MoveSession { session: ID, host: "h".into() }),
        Command::Preempt(Preempt { runner: runner(), host: host(), victims: vec![runner()] }),
        Command::NotePressure(NotePressure { host: host(), memory: true }),
        Command::DeleteSession(DeleteSession { session: ID }),
        Command::DropSessions(DropSessions { deleted: vec![ID], rested: vec![Uuid::max()] }),
        Command::AdoptSession(Box::new(AdoptSession { session: row() })),
    ] {
        let entry = entry(command);
        assert_eq!(decode_entry(encode_entry(&entry)).unwrap(), entry);
    }
}

/// A sample of the record of which runner started a session.
pub(super) fn parent() -> Box<model::Parent> {
    Box::new(model::Parent { runner: model::RunnerId::from_random([7; 10]), sessions: vec![ID, Uuid::max()] })
}

//! Sample data for the test that encodes and decodes rows: a question and a policy. Every field is set to an arbitrary value.

use stratavore_model::inbox::{Answer, Closed, PolicyRecord, QuestionContent, QuestionRecord};
use stratavore_model::{Actor, Epoch, HostId, Millis, Row};

pub(super) fn sample_rows() -> [Row; 2] {
    let person = Actor::User("u".parse().unwrap());
    let question = QuestionRecord {
        id: "q".into(),
        session: uuid::Uuid::max(),
        session_name: "n".parse().unwrap(),
        runner: super::runner_id(),
        epoch: Epoch { incarnation: 1, index: 2 },
        host: HostId::from_random([1; 10]),
        project: "p".parse().unwrap(),
        started_by: person.clone(),
        asked: QuestionContent {
            kind: "tool".into(),
            tool: "Bash".into(),
            text: "make".into(),
            truncated: true,
            choices: vec!["deny".into()],
            hidden: true,
        },
        asked_at: Millis(3),
        answer: Some(Answer {
            choice: "deny".into(),
            text: "why".into(),
            by: Some(person.clone()),
            through: "cli".into(),
            at: Millis(4),
        }),
        closed: Some(Closed { because: "over".into(), at: Millis(5) }),
        concern: Some(stratavore_model::inbox::concern::Concern::CostLimit),
    };
    let policy = PolicyRecord {
        id: "r".into(),
        project: Some(question.project.clone()),
        tool: "Bash".into(),
        pattern: "make*".into(),
        allows: true,
        created_by: person,
        created_at: Millis(6),
    };
    [question.into(), policy.into()]
}

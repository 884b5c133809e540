//! The part of the fixed history (see `mod.rs`) in which a session asks questions that are closed in every
//! possible way, and a policy answers one automatically.

use stratavore_model::command::{AddPolicy, AnswerQuestion, OpenQuestion, RemovePolicy, SettleQuestion};
use stratavore_model::inbox::QuestionContent;
use stratavore_model::{Code, Command, Epoch, HostId};
use uuid::Uuid;

use super::Lab;

pub(super) fn life(lab: &mut Lab, host: HostId, session: Uuid, epoch: Epoch) {
    let open = |lab: &mut Lab, id: &str, command: &str| {
        let choices = vec!["allow".into(), "deny".into()];
        let asked = QuestionContent {
            kind: "tool".into(),
            tool: "Bash".into(),
            text: command.into(),
            choices,
            ..QuestionContent::default()
        };
        let open = OpenQuestion { host, session, epoch, id: id.into(), asked, subject: command.into() };
        lab.as_host(host, Command::OpenQuestion(Box::new(open))).unwrap();
        lab.state.question(id).unwrap().state()
    };
    let answer = |lab: &mut Lab, id: &str, choice: &str| {
        let answer = AnswerQuestion {
            id: id.into(),
            choice: choice.into(),
            text: String::new(),
            through: "cli".into(),
        };
        lab.apply_as_admin(Command::AnswerQuestion(answer)).map(drop).map_err(|refusal| refusal.code)
    };
    let settle = |lab: &mut Lab, id: &str, outcome: &str| {
        let (choice, text) = ("deny".into(), String::new());
        let receipt = SettleQuestion { host, id: id.into(), outcome: outcome.into(), choice, text };
        lab.as_host(host, Command::SettleQuestion(receipt)).unwrap();
        lab.state.question(id).unwrap().describe_state()
    };

    assert_eq!(open(lab, "a", "make"), "open");
    assert_eq!(answer(lab, "a", "always"), Err(Code::BadArgument));
    assert_eq!(answer(lab, "a", "1"), Ok(()));
    assert_eq!(answer(lab, "a", "deny"), Err(Code::QuestionAnswered));
    assert_eq!(open(lab, "a", "make"), "sent");
    assert_eq!(settle(lab, "a", "terminal"), "was answered at the terminal: deny");

    let project = "talks".parse().ok();
    let rule = AddPolicy {
        id: "p".into(),
        project,
        tool: "bash".into(),
        pattern: "git status*".into(),
        allows: true,
    };
    lab.apply_as_admin(Command::AddPolicy(rule)).unwrap();
    assert_eq!(open(lab, "b", "git status -s"), "sent");
    assert!(settle(lab, "b", "taken").ends_with("(policy): allow"));
    assert_eq!(open(lab, "c", "git status; rm -rf x"), "open");
    settle(lab, "c", "withdrawn");
    assert_eq!(answer(lab, "c", "allow"), Err(Code::QuestionClosed));
    lab.apply_as_admin(Command::RemovePolicy(RemovePolicy { id: "p".into() })).unwrap();
    assert_eq!(open(lab, "d", "git status"), "open");
}

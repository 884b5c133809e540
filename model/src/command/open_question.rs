//! The replicated command `OpenQuestion`, with which a host reports a question of an AI agent program. The program may ask for a
//! permission, a choice or the approval of a plan. If a policy (a user's standing rule) matches, the question is answered at once.

use uuid::Uuid;

use crate::command::{AnswerQuestion, Command, CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::id::{Epoch, HostId};
use crate::identity::Actor;
use crate::inbox::{
    ALLOW, Answer, DENY, PENDING_MAX, PENDING_OF_SESSION_MAX, POLICY, QUESTION_BYTES_MAX, QuestionContent,
    QuestionRecord, matching_policy,
};
use crate::reply::{Code, Rejected, Reply};
use crate::session::known_session;
use crate::tx::Tx;

/// Opening a known question again changes nothing (rule S7 in docs/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenQuestion {
    pub host: HostId,
    pub session: Uuid,
    /// Identifies the start of the session's runner that asks.
    pub epoch: Epoch,
    /// The question's id.
    pub id: String,
    pub asked: QuestionContent,
    /// The command, path or URL that policies are matched against. With [`QUESTION_BYTES_MAX`] bytes or more it counts as truncated.
    pub subject: String,
}

impl CommandHandler for OpenQuestion {
    const NAME: &'static str = "open_question";
    const ALLOWED_SENDERS: Senders = Senders::Custom;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        if let Some(row) = state.question(&self.id) {
            if (row.session, row.epoch, row.host) != (self.session, self.epoch, self.host) {
                return Err(Rejected::new(Code::IdTaken, "another question has this id", ""));
            }
            return Ok(Success::done(Reply::Done));
        }
        let session = known_session(state, self.session)?;
        let runner = session
            .owner(state)
            .filter(|owner| {
                owner.is_live() && (owner.epoch, owner.host) == (Some(self.epoch), Some(self.host))
            })
            .ok_or_else(|| Rejected::new(Code::Fenced, format!("epoch {} is over", self.epoch), ""))?;
        if state.questions_of(runner.id).count() >= PENDING_OF_SESSION_MAX
            || state.pending_question_count() >= PENDING_MAX
        {
            return Err(Rejected::new(Code::TooMany, "too many questions are open", "answer some of them"));
        }
        let mut question = QuestionRecord {
            id: self.id.clone(),
            session: session.id,
            session_name: session.name.clone(),
            runner: runner.id,
            epoch: self.epoch,
            host: self.host,
            project: session.project.clone(),
            started_by: runner.created_by.clone(),
            asked: self.asked.bounded(),
            asked_at: tx.now(),
            answer: None,
            closed: None,
        };
        let is_complete = self.subject.len() < QUESTION_BYTES_MAX;
        let policy = matching_policy(state, &question, &self.subject, is_complete).cloned();
        tx.question_event(EventKind::QuestionOpened, &question, &question.asked.kind);
        if let Some(rule) = policy {
            // `through` says how an answer has arrived.
            let (choice, through) = (if rule.allows { ALLOW } else { DENY }, format!("{POLICY}:{}", rule.id));
            tx.question_event(EventKind::QuestionAnswered, &question, &format!("through {through}"));
            let answer =
                AnswerQuestion { id: self.id.clone(), choice: choice.into(), text: String::new(), through };
            // The audit log attributes the answer to the policy's author.
            tx.audit_for(&rule.created_by, &Command::AnswerQuestion(answer));
            question.answer = Some(Answer {
                choice: choice.into(),
                text: format!("policy {}", rule.id),
                by: Some(rule.created_by),
                through: POLICY.into(),
                at: tx.now(),
            });
        }
        tx.put(question.into());
        Ok(Success::done(Reply::Done))
    }
}

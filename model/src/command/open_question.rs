//! The replicated command `OpenQuestion`, with which a host reports that a coding agent is asking a question. If a policy
//! matches, the question is answered at once.

use uuid::Uuid;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{AnswerQuestion, Command, CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::{Epoch, HostId};
use crate::identity::Actor;
use crate::inbox::{
    ALLOW, Answer, DENY, NETWORK, OPTIONS, PENDING_MAX, PENDING_OF_SESSION_MAX, POLICY, QUESTION_BYTES_MAX,
    QuestionContent, QuestionRecord, matching_policy,
};
use crate::session::require_session;

/// Records a new question. Repeating the command for the same question changes nothing (rule S7 in docs/internals/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenQuestion {
    pub host: HostId,
    pub session: Uuid,
    /// The epoch in which the question was asked.
    pub epoch: Epoch,
    /// The question's id.
    pub id: String,
    /// The question's kind, text and choices.
    pub asked: QuestionContent,
    /// The shell command, path or URL that policies are matched against. A subject of [`QUESTION_BYTES_MAX`] bytes or more might
    /// have been truncated, so only policies that deny can match it.
    pub subject: String,
}

impl CommandHandler for OpenQuestion {
    const NAME: &'static str = "open_question";
    const ALLOWED_SENDERS: Senders = Senders::Custom; // `is_allowed_for` decides.

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        if let Some(existing) = state.question(&self.id) {
            if (existing.session, existing.epoch, existing.host) != (self.session, self.epoch, self.host) {
                return Err(Rejected::new(Code::IdTaken, "another question has this id", ""));
            }
            return Ok(Success::done(Reply::Done));
        }
        let session = require_session(state, self.session)?;
        // Accept the question only from the current epoch of the runner that now runs the session. `Code::Fenced` tells the
        // host that `self.epoch` is no longer the current one.
        let runner = session
            .owning_runner(state)
            .filter(|owner| {
                owner.is_live() && (owner.epoch, owner.host) == (Some(self.epoch), Some(self.host))
            })
            .ok_or_else(|| Rejected::new(Code::Fenced, format!("epoch {} is over", self.epoch), ""))?;
        if state.pending_questions_of(runner.id).count() >= PENDING_OF_SESSION_MAX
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
            asked: self.asked.sanitized(),
            asked_at: tx.now(),
            answer: None,
            closed: None,
            concern: None,
        };
        // Only a sandbox has an egress proxy.
        if question.asked.kind == NETWORK && !runner.spec.isolation.is_sandboxed() {
            question.asked.kind = OPTIONS.into();
        }
        let is_subject_complete = self.subject.len() < QUESTION_BYTES_MAX;
        let policy = matching_policy(state, &question, &self.subject, is_subject_complete).cloned();
        tx.emit_question_event(EventKind::QuestionOpened, &question, &question.asked.kind);
        if let Some(policy) = policy {
            // `through` names the source of an answer. The event and the audit log give it as `policy:<id>`.
            let (choice, through) =
                (if policy.allows { ALLOW } else { DENY }, format!("{POLICY}:{}", policy.id));
            tx.emit_question_event(EventKind::QuestionAnswered, &question, &format!("through {through}"));
            let answer =
                AnswerQuestion { id: self.id.clone(), choice: choice.into(), text: String::new(), through };
            // The audit log attributes the answer to the policy's author.
            tx.attribute_last_event_to(&policy.created_by, &Command::AnswerQuestion(answer));
            // In the answer stored with the question, `through` is only `policy`, and the policy's id goes in `text`.
            question.answer = Some(Answer {
                choice: choice.into(),
                text: format!("policy {}", policy.id),
                by: Some(policy.created_by),
                through: POLICY.into(),
                at: tx.now(),
            });
        }
        tx.put(question.into());
        Ok(Success::done(Reply::Done))
    }
}

//! Handles the questions that coding agents ask people, such as requests for permission (rule S7 in docs/internals/protocol.md). The
//! coding agent's host makes three calls to a node: it reports the question, waits for the answer with a long poll, and finally
//! reports how the question ended.

use std::time::Duration;

use stratavore_model::command::{OpenQuestion, SettleQuestion};
use stratavore_model::inbox::{POLICY, QUESTION_BYTES_MAX, QuestionContent, question_id};
use stratavore_model::{Actor, Command, EventKind, HostId, State};
use stratavore_proto::v1::{HostQuestion, QuestionNews, QuestionReceipt};
use stratavore_raft::AppliedBatch;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

use super::Sessions;
use super::calls::SessionRun;
use crate::error::ApiError;

/// The time limit of one long poll, after which the host polls again.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until a question might have changed, and returns true. Returns false when the node stops.
pub(crate) async fn wait_for_question_change(changes: &mut Receiver<std::sync::Arc<AppliedBatch>>) -> bool {
    const QUESTION_EVENTS: [EventKind; 3] =
        [EventKind::QuestionOpened, EventKind::QuestionAnswered, EventKind::QuestionClosed];
    loop {
        match changes.recv().await {
            // Keep waiting if this batch of applied Raft entries concerns no question. `state_replaced` means that a Raft
            // snapshot has replaced the whole state, in which case any question might have changed.
            Ok(batch)
                if !batch.state_replaced
                    && !batch.events.iter().any(|event| QUESTION_EVENTS.contains(&event.kind)) => {}
            Ok(_) | Err(RecvError::Lagged(_)) => return true,
            Err(RecvError::Closed) => return false,
        }
    }
}

impl Sessions {
    /// Commits a new question to the Raft log and returns its id. `session_run` names the calling host, the session and the
    /// session's current epoch.
    pub(super) async fn open_question(
        &self,
        session_run: SessionRun,
        question: HostQuestion,
    ) -> Result<String, ApiError> {
        // `key` is the host's id for the question, unique within the epoch. `subject` is the command, path or URL that the
        // question is about. `hidden` means that the coding agent's own screen does not show the question.
        let HostQuestion { key, kind, tool, text, mut subject, choices, hidden } = question;
        let SessionRun { host, session, epoch } = session_run;
        let id = question_id(session, epoch, &key);
        let content = QuestionContent { kind, tool, text, truncated: false, choices, hidden }.sanitized();
        subject.truncate(subject.ceil_char_boundary(QUESTION_BYTES_MAX.min(subject.len())));
        let command = OpenQuestion { host, session, epoch, id: id.clone(), asked: content, subject };
        self.propose(Actor::Host(host), Command::OpenQuestion(Box::new(command))).await?;
        Ok(id)
    }

    /// Settles a question: commits the host's report of how the question ended.
    pub(super) async fn settle_question(
        &self,
        session_run: SessionRun,
        report: QuestionReceipt,
    ) -> Result<(), ApiError> {
        let QuestionReceipt { key, outcome, choice, text } = report;
        let id = question_id(session_run.session, session_run.epoch, &key);
        let command = SettleQuestion { host: session_run.host, id, outcome, choice, text };
        self.propose(Actor::Host(session_run.host), Command::SettleQuestion(command)).await
    }

    /// Waits until at least one of the questions `ids` is no longer open, and returns an update for each such question.
    /// Returns an empty list if [`POLL_TIMEOUT`] passes first.
    pub(super) async fn await_answers(&self, host: HostId, ids: &[String]) -> Vec<QuestionNews> {
        let mut changes = self.raft.subscribe_to_changes();
        let wait_for_updates = async {
            loop {
                let updates: Vec<_> = self
                    .raft
                    .read(|state| ids.iter().filter_map(|id| update_unless_open(state, host, id)).collect());
                if !updates.is_empty() || !wait_for_question_change(&mut changes).await {
                    return updates;
                }
            }
        };
        tokio::time::timeout(POLL_TIMEOUT, wait_for_updates).await.unwrap_or_default()
    }
}

/// Returns the update to send to the host about question `id`, or `None` while the question is open. If the question does not
/// exist or belongs to another host, the update has only the id, and its `state` field is empty.
fn update_unless_open(state: &State, host: HostId, id: &str) -> Option<QuestionNews> {
    let id_only = QuestionNews { id: id.into(), ..QuestionNews::default() };
    let Some(question) = state.question(id).filter(|question| question.host == host) else {
        return Some(id_only);
    };
    let answer = question.answer.as_ref();
    let is_chosen =
        |label: &String| answer.is_some_and(|answer| !answer.choice.is_empty() && answer.choice == *label);
    (!question.is_open()).then(|| QuestionNews {
        state: question.state().into(),
        choice: (0..)
            .zip(&question.asked.choices)
            .find(|(_, label)| is_chosen(label))
            .map(|(index, _)| index),
        // `through` says how the answer was given. If a policy gave the answer, its text only names the policy, and is
        // withheld. If that text were sent, the coding agent could mistake it for a new message, ask the same question again,
        // get the same answer, and so loop forever.
        text: answer
            .filter(|answer| answer.through != POLICY)
            .map(|answer| answer.text.clone())
            .unwrap_or_default(),
        ..id_only
    })
}

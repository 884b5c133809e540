//! Handles the questions that agent programs ask people, such as requests for permission. A host reports a
//! question, waits for the answer with a long poll, and reports how the question ended (rule S7 in
//! docs/protocol.md).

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
use crate::api::error::ApiError;

/// The time limit of one long poll, after which the host polls again.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until a question may have changed, and returns true. Returns false when the node stops.
pub(crate) async fn changed(changes: &mut Receiver<std::sync::Arc<AppliedBatch>>) -> bool {
    const KINDS: [EventKind; 3] =
        [EventKind::QuestionOpened, EventKind::QuestionAnswered, EventKind::QuestionClosed];
    loop {
        match changes.recv().await {
            Ok(batch)
                if !batch.state_replaced && !batch.events.iter().any(|event| KINDS.contains(&event.kind)) => {
            }
            Ok(_) | Err(RecvError::Lagged(_)) => return true,
            Err(RecvError::Closed) => return false,
        }
    }
}

impl Sessions {
    /// Commits a new question and returns its id. `session_run` names the calling host, the session, and the
    /// session's current start (its epoch).
    pub(super) async fn open_question(
        &self,
        session_run: SessionRun,
        question: HostQuestion,
    ) -> Result<String, ApiError> {
        let HostQuestion { key, kind, tool, text, mut subject, choices, hidden } = question;
        let (SessionRun { host, session, epoch }, id) =
            (session_run, question_id(session_run.session, session_run.epoch, &key));
        let asked = QuestionContent { kind, tool, text, truncated: false, choices, hidden }.bounded();
        subject.truncate(subject.ceil_char_boundary(QUESTION_BYTES_MAX.min(subject.len())));
        let open = OpenQuestion { host, session, epoch, id: id.clone(), asked, subject };
        self.propose(Actor::Host(host), Command::OpenQuestion(Box::new(open))).await?;
        Ok(id)
    }

    /// Commits the host's report of how a question ended.
    pub(super) async fn settle_question(
        &self,
        session_run: SessionRun,
        receipt: QuestionReceipt,
    ) -> Result<(), ApiError> {
        let QuestionReceipt { key, outcome, choice, text } = receipt;
        let id = question_id(session_run.session, session_run.epoch, &key);
        let settle = SettleQuestion { host: session_run.host, id, outcome, choice, text };
        self.propose(Actor::Host(session_run.host), Command::SettleQuestion(settle)).await
    }

    /// Waits until one of the questions `ids` is no longer open, and returns all such questions. Returns none
    /// after the time limit.
    pub(super) async fn await_answers(&self, host: HostId, ids: &[String]) -> Vec<QuestionNews> {
        let mut changes = self.raft.changes();
        let first_updates = async {
            loop {
                let updates: Vec<_> = self
                    .raft
                    .read(|state| ids.iter().filter_map(|id| update_if_closed(state, host, id)).collect());
                if !updates.is_empty() || !changed(&mut changes).await {
                    return updates;
                }
            }
        };
        tokio::time::timeout(POLL_TIMEOUT, first_updates).await.unwrap_or_default()
    }
}

/// What to tell the host about question `id`; `None` while it is open. A question that the cluster does not
/// know for this host is reported with an empty state.
fn update_if_closed(state: &State, host: HostId, id: &str) -> Option<QuestionNews> {
    let unknown = QuestionNews { id: id.into(), ..QuestionNews::default() };
    let Some(row) = state.question(id).filter(|row| row.host == host) else { return Some(unknown) };
    let answer = row.answer.as_ref();
    let is_chosen =
        |label: &String| answer.is_some_and(|given| !given.choice.is_empty() && given.choice == *label);
    (!row.is_open()).then(|| QuestionNews {
        state: row.state().into(),
        choice: (0..).zip(&row.asked.choices).find(|(_, label)| is_chosen(label)).map(|(at, _)| at),
        // Withhold the text of an answer that a policy (an automatic rule) gave. The text could become the
        // language model's next message, and the model would then retry for ever.
        text: answer
            .filter(|given| given.through != POLICY)
            .map(|given| given.text.clone())
            .unwrap_or_default(),
        ..unknown
    })
}

//! Converts questions and policies from records of the cluster state to API messages.

use stratavore_model::State;
use stratavore_model::inbox::{ALLOW, DENY, PolicyRecord, QuestionRecord, TERMINAL};
use stratavore_proto::v1;

use crate::convert::id;

pub(crate) fn question_to_proto(record: &QuestionRecord) -> v1::Question {
    let (asked, answer) = (record.asked.clone(), record.answer.as_ref());
    v1::Question {
        id: record.id.clone(),
        session: record.session.to_string(),
        session_name: record.session_name.to_string(),
        runner: record.runner.to_string(),
        project: record.project.to_string(),
        kind: asked.kind,
        tool: asked.tool,
        text: asked.text,
        truncated: asked.truncated,
        choices: asked.choices,
        // Whether free text is accepted as an answer. A question of the kind `TERMINAL` accepts none, because it can be answered
        // only at the session's terminal.
        takes_text: record.asked.kind != TERMINAL,
        state: record.state().into(),
        choice: answer.map(|answer| answer.choice.clone()).unwrap_or_default(),
        answer_text: answer.map(|answer| answer.text.clone()).unwrap_or_default(),
        answered_by: answer
            .and_then(|answer| answer.by.as_ref())
            .map(ToString::to_string)
            .unwrap_or_default(),
        // How the answer arrived, for example `cli`, `web` or `terminal`.
        answered_through: answer.map(|answer| answer.through.clone()).unwrap_or_default(),
        closed_because: record.closed.as_ref().map(|closed| closed.because.clone()).unwrap_or_default(),
        asked_at_unix_ms: id::optional_millis_to_proto(Some(record.asked_at)),
        answered_at_unix_ms: id::optional_millis_to_proto(answer.map(|answer| answer.at)),
        started_by: record.started_by.to_string(),
        // True if the question does not appear on the coding agent's own screen.
        hidden: asked.hidden,
        passed_on: record.has_late_answer(),
    }
}

pub(crate) fn policy_to_proto(record: &PolicyRecord, state: &State) -> v1::Policy {
    v1::Policy {
        id: record.id.clone(),
        project: record.project.as_ref().map(ToString::to_string).unwrap_or_default(),
        tool: record.tool.clone(),
        pattern: record.pattern.clone(),
        choice: if record.allows { ALLOW } else { DENY }.into(),
        created_by: record.created_by.to_string(),
        created_at_unix_ms: id::optional_millis_to_proto(Some(record.created_at)),
        // A policy applies only while its author is allowed to answer the questions that the policy covers.
        active: record.is_active(state, record.project.as_ref()),
    }
}

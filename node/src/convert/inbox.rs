//! Converts the questions that sessions ask people, and the policies that answer them automatically, to API messages.

use stratavore_model::State;
use stratavore_model::inbox::{ALLOW, DENY, PolicyRecord, QuestionRecord, TERMINAL};
use stratavore_proto::v1;

use crate::convert::id;

pub(crate) fn question(row: &QuestionRecord) -> v1::Question {
    let (asked, answer) = (row.asked.clone(), row.answer.as_ref());
    v1::Question {
        id: row.id.clone(),
        session: row.session.to_string(),
        session_name: row.session_name.to_string(),
        runner: row.runner.to_string(),
        project: row.project.to_string(),
        kind: asked.kind,
        tool: asked.tool,
        text: asked.text,
        truncated: asked.truncated,
        choices: asked.choices,
        // A question of the kind `TERMINAL` can be answered only at the session's terminal.
        takes_text: row.asked.kind != TERMINAL,
        state: row.state().into(),
        choice: answer.map(|given| given.choice.clone()).unwrap_or_default(),
        answer_text: answer.map(|given| given.text.clone()).unwrap_or_default(),
        answered_by: answer.and_then(|given| given.by.as_ref()).map(ToString::to_string).unwrap_or_default(),
        answered_through: answer.map(|given| given.through.clone()).unwrap_or_default(),
        closed_because: row.closed.as_ref().map(|closed| closed.because.clone()).unwrap_or_default(),
        asked_at_unix_ms: id::millis_or_zero(Some(row.asked_at)),
        answered_at_unix_ms: id::millis_or_zero(answer.map(|given| given.at)),
        started_by: row.started_by.to_string(),
        // Whether the coding agent's own screen does not show the question.
        hidden: asked.hidden,
    }
}

pub(crate) fn policy(row: &PolicyRecord, state: &State) -> v1::Policy {
    v1::Policy {
        id: row.id.clone(),
        project: row.project.as_ref().map(ToString::to_string).unwrap_or_default(),
        tool: row.tool.clone(),
        pattern: row.pattern.clone(),
        choice: if row.allows { ALLOW } else { DENY }.into(),
        created_by: row.created_by.to_string(),
        created_at_unix_ms: id::millis_or_zero(Some(row.created_at)),
        // A policy applies only while its author may answer the questions that it covers.
        active: row.has_authority(state, row.project.as_ref()),
    }
}

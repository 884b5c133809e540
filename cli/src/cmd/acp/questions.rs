//! Shows a coding agent's open questions in the user's editor, and sends the user's choices to the cluster. Each question is sent
//! to the editor as a permission request of the Agent Client Protocol (ACP).
//!
//! The questions come from the inbox. If someone answers a question elsewhere, such as on the cluster's web page, the
//! permission request is withdrawn.

use std::collections::BTreeMap;

use agent_client_protocol_schema::v1::{
    PermissionOption, PermissionOptionKind, RequestPermissionOutcome, RequestPermissionRequest,
    RequestPermissionResponse, SessionUpdate, ToolCall, ToolCallContent, ToolCallStatus, ToolCallUpdate,
    ToolCallUpdateFields,
};
use stratavore_proto::v1::{
    AnswerQuestionRequest, GetQuestionRequest, ListQuestionsRequest, Question, Session,
};

use super::text;
use super::view::{View, classify_tool_call};
use super::wire::EditorClient;
use crate::app::App;
use crate::client;
use crate::errors::Result;
use crate::filter::one_line;
use crate::term::visible::escape_invisible;

const TITLE_CHARS_MAX: usize = 120;

/// A question that the editor is showing.
struct ShownQuestion {
    /// The JSON-RPC id of the permission request.
    request_id: u64,
    choices: Vec<String>,
}

/// The questions that the editor is showing while the coding agent works on one prompt from the user. Dropping this value
/// withdraws the permission requests, but the questions stay open in the inbox.
pub(super) struct Questions<'a> {
    editor: &'a EditorClient,
    /// Keyed by question id. The editor shows each question as a tool call with the same id.
    shown: BTreeMap<String, ShownQuestion>,
}

impl Drop for Questions<'_> {
    fn drop(&mut self) {
        self.shown.values().for_each(|shown| self.editor.withdraw_request(shown.request_id));
    }
}

impl<'a> Questions<'a> {
    pub(super) fn new(editor: &'a EditorClient) -> Self {
        Self { editor, shown: BTreeMap::new() }
    }

    /// Sends the user's choices to the cluster, withdraws the requests for closed questions, and shows new questions.
    /// `view` sends notes and updates to the editor's display of `session`.
    pub(super) async fn sync(&mut self, app: &App, session: &Session, view: &View) -> Result<()> {
        for (id, shown) in &self.shown {
            let Some(response) = self.editor.take_response(shown.request_id) else { continue };
            let Some(choice) = selected_choice(response, &shown.choices) else {
                view.show_note(&format!(
                    "the question stays in the inbox; to see it, run `stratavore inbox show {id}`"
                ));
                continue;
            };
            if let Err(failure) = Box::pin(send_answer(app, id, choice)).await {
                view.show_note(&failure.render());
            }
        }
        let request = ListQuestionsRequest {
            session: session.id.clone(),
            // `all` includes recently closed questions, which tell us the outcome of the questions that the editor shows.
            all: !self.shown.is_empty(),
            ..Default::default()
        };
        let call = async |channel| client::inbox(channel).list_questions(request.clone()).await;
        let (open, closed): (Vec<_>, Vec<_>) = app
            .client()?
            .read("read the inbox", call)
            .await?
            .questions
            .into_iter()
            .partition(|question| question.state == "open");
        for (id, shown) in self.shown.extract_if(.., |id, _| open.iter().all(|question| question.id != *id)) {
            self.editor.withdraw_request(shown.request_id);
            let question = closed.iter().find(|question| question.id == id).cloned().unwrap_or_default();
            // A question that was closed without any answer counts as refused. `answered_through` says where the answer was
            // given, such as "web" or "acp" (an editor). It is empty if nobody answered.
            let is_refused = question.choice == "deny"
                || (question.answered_through.is_empty() && question.choice.is_empty());
            let status = if is_refused { ToolCallStatus::Failed } else { ToolCallStatus::Completed };
            view.update_tool_call(id, ToolCallUpdateFields::new().status(status));
            if !matches!(question.answered_through.as_str(), "" | "acp") {
                let Question { answered_by, answered_through, choice, answer_text, .. } = question;
                view.show_note(&format!(
                    "{answered_by} has answered elsewhere ({answered_through}): {choice} {answer_text}"
                ));
            }
        }
        for question in open {
            if !self.shown.contains_key(&question.id) {
                Box::pin(self.show_question(app, question, view)).await?;
            }
        }
        Ok(())
    }

    async fn show_question(&mut self, app: &App, question: Question, view: &View) -> Result<()> {
        let mut full_text = question.text.clone();
        // The inbox's list holds only the beginning of a long question. The rest must be fetched from the coding agent's host.
        if question.truncated {
            let request = GetQuestionRequest { question: question.id.clone() };
            let call = async |channel| client::inbox(channel).get_question(request.clone()).await;
            let response = app.client()?.read("read the question", call).await?;
            full_text = match response.problem.is_empty() {
                true => response.full_text,
                false => format!("{full_text}\n[The rest cannot be shown: {}]", response.problem),
            };
        }
        let full_text = escape_invisible(&full_text);
        let mut title: String =
            one_line(&format!("{}: {full_text}", question.tool)).chars().take(TITLE_CHARS_MAX + 1).collect();
        if title.chars().count() > TITLE_CHARS_MAX {
            title.pop();
            title.push('…');
        }
        let (kind, content) =
            (classify_tool_call(&question.tool), vec![ToolCallContent::from(text::code_block(&full_text))]);
        let tool_call = ToolCall::new(question.id.clone(), title.clone()).kind(kind).content(content.clone());
        view.send(SessionUpdate::ToolCall(tool_call));
        let fields = ToolCallUpdateFields::new().title(title).kind(kind).content(content);
        let options = question
            .choices
            .iter()
            .enumerate()
            .map(|(index, choice)| permission_option(&question, index, choice))
            .collect();
        let permission_request = RequestPermissionRequest::new(
            view.id.clone(),
            ToolCallUpdate::new(question.id.clone(), fields),
            options,
        );
        let request_id = self.editor.send_request("session/request_permission", permission_request);
        self.shown.insert(question.id, ShownQuestion { request_id, choices: question.choices });
        Ok(())
    }
}

/// The option that the editor offers for one choice. Its id is the index of the choice.
fn permission_option(question: &Question, index: usize, choice: &str) -> PermissionOption {
    // A question of the kind "options" is a multiple-choice question. The other kinds ask for permission.
    let asks_permission = question.kind != "options";
    let (name, kind) = match (asks_permission, choice) {
        (true, "allow") => ("Allow", PermissionOptionKind::AllowOnce),
        (true, "always") => ("Always allow", PermissionOptionKind::AllowAlways),
        (true, "deny") => ("Deny", PermissionOptionKind::RejectOnce),
        // ACP requires a `PermissionOptionKind` for every option, but has no variant for an answer to a multiple-choice question.
        (_, label) => (label, PermissionOptionKind::AllowOnce),
    };
    PermissionOption::new(index.to_string(), one_line(name), kind)
}

/// The choice that the user selected. `None` if the request was cancelled, or if the response names no offered option.
fn selected_choice(response: serde_json::Value, choices: &[String]) -> Option<&String> {
    match serde_json::from_value::<RequestPermissionResponse>(response).ok()?.outcome {
        RequestPermissionOutcome::Selected(selected) => {
            choices.get(selected.option_id.to_string().parse::<usize>().ok()?)
        }
        _ => None,
    }
}

async fn send_answer(app: &App, question_id: &str, choice: &str) -> Result<()> {
    let call = async |channel, request_id| {
        // `through` records where the answer was given.
        let (question, choice, through) = (question_id.into(), choice.into(), "acp".into());
        let request = AnswerQuestionRequest { request_id, question, choice, through, ..Default::default() };
        client::inbox(channel).answer_question(request).await
    };
    app.client()?.mutate(&format!("answer question {question_id}"), None, call).await.map(drop)
}

//! A session's open questions in the inbox, as permission requests. The editor is one of the places that can answer.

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
use super::view::{View, kind_of};
use super::wire::Editor;
use crate::app::App;
use crate::client;
use crate::errors::Result;
use crate::filter::one_line;

const TITLE_CHARS_MAX: usize = 120;

struct Shown {
    request: u64,
    choices: Vec<String>,
}

/// The questions that one prompt has sent to the editor. When it ends, their requests are withdrawn; the inbox keeps them.
pub(super) struct Questions<'a> {
    editor: &'a Editor,
    /// By the id of the question, which is that of its tool call, too.
    shown: BTreeMap<String, Shown>,
}

impl Drop for Questions<'_> {
    fn drop(&mut self) {
        self.shown.values().for_each(|shown| self.editor.withdraw(shown.request));
    }
}

impl<'a> Questions<'a> {
    pub(super) fn new(editor: &'a Editor) -> Self {
        Self { editor, shown: BTreeMap::new() }
    }

    /// Passes on what the person has chosen, and brings the editor up to date with the inbox.
    pub(super) async fn tend(&mut self, app: &App, session: &Session, view: &View) -> Result<()> {
        for (id, shown) in &self.shown {
            let Some(response) = self.editor.response(shown.request) else { continue };
            let Some(choice) = chosen(response, &shown.choices) else {
                view.note(&format!("the question stays in the inbox: stratavore inbox show {id}"));
                continue;
            };
            if let Err(failure) = Box::pin(answer(app, id, choice)).await {
                view.note(&failure.render());
            }
        }
        let request = ListQuestionsRequest {
            session: session.id.clone(),
            all: !self.shown.is_empty(),
            ..Default::default()
        };
        let call = async |channel| client::inbox(channel).list_questions(request.clone()).await;
        let (open, over): (Vec<_>, Vec<_>) = app
            .client()?
            .read("read the inbox", call)
            .await?
            .questions
            .into_iter()
            .partition(|it| it.state == "open");
        for (id, shown) in self.shown.extract_if(.., |id, _| open.iter().all(|question| question.id != *id)) {
            self.editor.withdraw(shown.request);
            let question = over.iter().find(|question| question.id == id).cloned().unwrap_or_default();
            let is_refused = question.choice == "deny"
                || (question.answered_through.is_empty() && question.choice.is_empty());
            let status = if is_refused { ToolCallStatus::Failed } else { ToolCallStatus::Completed };
            view.update(id, ToolCallUpdateFields::new().status(status));
            if !matches!(question.answered_through.as_str(), "" | "acp") {
                let Question { answered_by, answered_through, choice, answer_text, .. } = question;
                view.note(&format!(
                    "{answered_by} has answered elsewhere ({answered_through}): {choice} {answer_text}"
                ));
            }
        }
        for question in open {
            if !self.shown.contains_key(&question.id) {
                Box::pin(self.put(app, question, view)).await?;
            }
        }
        Ok(())
    }

    async fn put(&mut self, app: &App, question: Question, view: &View) -> Result<()> {
        let mut full = question.text.clone();
        if question.truncated {
            let request = GetQuestionRequest { question: question.id.clone() };
            let call = async |channel| client::inbox(channel).get_question(request.clone()).await;
            let got = app.client()?.read("read the question", call).await?;
            full = match got.problem.is_empty() {
                true => got.full_text,
                false => format!("{full}\n[The rest cannot be shown: {}]", got.problem),
            };
        }
        let mut title: String =
            one_line(&format!("{}: {full}", question.tool)).chars().take(TITLE_CHARS_MAX + 1).collect();
        if title.chars().count() > TITLE_CHARS_MAX {
            title.pop();
            title.push('…');
        }
        let (kind, content) = (kind_of(&question.tool), vec![ToolCallContent::from(text::fenced(&full))]);
        let call = ToolCall::new(question.id.clone(), title.clone()).kind(kind).content(content.clone());
        view.send(SessionUpdate::ToolCall(call));
        let fields = ToolCallUpdateFields::new().title(title).kind(kind).content(content);
        let options =
            question.choices.iter().enumerate().map(|(at, choice)| option(&question, at, choice)).collect();
        let asked = RequestPermissionRequest::new(
            view.id.clone(),
            ToolCallUpdate::new(question.id.clone(), fields),
            options,
        );
        let request = self.editor.ask("session/request_permission", asked);
        self.shown.insert(question.id, Shown { request, choices: question.choices });
        Ok(())
    }
}

fn option(question: &Question, at: usize, choice: &str) -> PermissionOption {
    let (name, kind) = match (question.kind != "options", choice) {
        (true, "allow") => ("Allow", PermissionOptionKind::AllowOnce),
        (true, "always") => ("Always allow", PermissionOptionKind::AllowAlways),
        (true, "deny") => ("Deny", PermissionOptionKind::RejectOnce),
        (_, label) => (label, PermissionOptionKind::AllowOnce),
    };
    PermissionOption::new(at.to_string(), one_line(name), kind)
}

/// None for anything but a clear choice among those that were offered.
fn chosen(response: serde_json::Value, choices: &[String]) -> Option<&String> {
    match serde_json::from_value::<RequestPermissionResponse>(response).ok()?.outcome {
        RequestPermissionOutcome::Selected(selected) => {
            choices.get(selected.option_id.to_string().parse::<usize>().ok()?)
        }
        _ => None,
    }
}

async fn answer(app: &App, question: &str, choice: &str) -> Result<()> {
    let call = async |channel, request_id| {
        let (question, choice, through) = (question.into(), choice.into(), "acp".into());
        let request = AnswerQuestionRequest { request_id, question, choice, through, ..Default::default() };
        client::inbox(channel).answer_question(request).await
    };
    app.client()?.mutate(&format!("answer question {question}"), None, call).await.map(drop)
}

//! The web page on which a person answers a question from a coding agent. The person gets a link to the page in a notification,
//! which is sent through one of their channels.
//!
//! Link previews and mail scanners open links too, so a GET only shows the question, and only a POST of the page's form answers
//! it. There is no login and no cookie: the link contains a signed ticket, which authorises one answer in the name of the person
//! who was notified.

use std::fmt::Write;
use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::FormRejection;
use axum::extract::{DefaultBodyLimit, Form, Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use serde::Deserialize;
use stratavore_model::Actor;
use stratavore_model::inbox::{DENY, OPTIONS, PLAN};
use stratavore_proto::v1;

use super::plain_page::Page;
use crate::api::Api;
use crate::api::caller::Operate;
use crate::error::{ApiError, Refusal};
use crate::identity::admission::Peer;
use crate::notify::answer::{EXPIRED, VerifiedTicket};
use crate::notify::text::escape_html;

/// Large enough for an answer of 4 KiB in which every byte is percent-encoded.
const FORM_BYTES_MAX: usize = 16 * 1024;
pub(crate) fn router(api: Arc<Api>) -> Router {
    let routes = Router::new().route("/answer/{ticket}", get(show_question).post(submit_answer));
    routes.layer(DefaultBodyLimit::max(FORM_BYTES_MAX)).with_state(api)
}

impl Page {
    fn with_sentence(status: StatusCode, title: &str, sentence: &str) -> Self {
        Self { status, title: title.into(), content: format!("<p>{}</p>", escape_html(sentence)) }
    }

    fn refusal(status: StatusCode, reason: &str) -> Self {
        Self::with_sentence(status, "Nothing was answered", reason)
    }
}

impl From<ApiError> for Page {
    fn from(error: ApiError) -> Self {
        let is_permanent = matches!(error, ApiError::Rejected(_) | ApiError::Denied(_));
        let status = if is_permanent { StatusCode::GONE } else { StatusCode::SERVICE_UNAVAILABLE };
        Self::refusal(status, &Refusal::from(error).message)
    }
}

/// Verifies the ticket of a link, or returns the page that says why it cannot be used.
fn verify_link(api: &Api, ticket: &str) -> Result<VerifiedTicket, Page> {
    // The answer buttons in a chat notification carry tickets too, but a button's ticket is not valid in a link.
    match api
        .raft
        .read(|state| VerifiedTicket::verify(state, ticket))
        .filter(|verified| !verified.is_button())
    {
        None => Err(Page::refusal(
            StatusCode::NOT_FOUND,
            "This link is not valid, or the notification channel that sent it was removed or takes no answers. Answer in your inbox.",
        )),
        Some(verified) if verified.has_expired(&api.raft) => Err(Page::refusal(StatusCode::GONE, EXPIRED)),
        Some(verified) => Ok(verified),
    }
}

/// Fetches the open question with the permissions of the person who was notified. Also returns the question's full text. The
/// cluster stores only the beginning of a long text, and the rest must be fetched from the session's host. If that fetch fails,
/// the full text is `None`.
async fn fetch_question(
    api: &Api,
    verified: &VerifiedTicket,
) -> Result<(v1::Question, Option<String>), Page> {
    // `spki` is normally the hash of the public key in the caller's TLS certificate. This caller has no certificate, so the
    // zeros are a placeholder.
    let caller = Peer { actor: Actor::User(verified.channel.owner.clone()), spki: [0; 32] };
    let authorized = api.authorize::<Operate>(&caller, "get_question").await?;
    let request = v1::GetQuestionRequest { question: verified.ticket.question.clone() };
    let response = Box::pin(api.get_question(authorized, request)).await?;
    let question = response.question.unwrap_or_default();
    if question.state != "open" {
        // A phrase such as "was answered at the terminal".
        let state_phrase =
            api.raft.read(|state| state.question(&question.id).map(|row| row.describe_state()));
        let state_phrase = state_phrase.unwrap_or_else(|| "is closed".into());
        return Err(Page::with_sentence(
            StatusCode::GONE,
            "No longer open",
            &format!("This question {state_phrase}."),
        ));
    }
    let full_text = if question.truncated {
        response.problem.is_empty().then_some(response.full_text)
    } else {
        Some(question.text.clone())
    };
    Ok((question, full_text))
}

async fn show_question(State(api): State<Arc<Api>>, Path(ticket): Path<String>) -> Result<Page, Page> {
    let (question, full_text) = Box::pin(fetch_question(&api, &verify_link(&api, &ticket)?)).await?;
    // A question offers options to choose from, or asks for approval of a plan or of a tool call.
    let action = match question.kind.as_str() {
        OPTIONS => "has a question".into(),
        PLAN => "has a plan".into(),
        _ => format!("wants to use {}", question.tool),
    };
    let mut content = format!("<pre>\n{}</pre>", escape_html(full_text.as_ref().unwrap_or(&question.text)));
    if full_text.is_none() {
        content.push_str("<p>This is only the beginning of the question. The rest is on the session's host, which does not respond. Load the page again later.</p>");
    }
    content.push_str("<form method=\"post\">");
    for (label, number) in question.choices.iter().zip(1_u8..) {
        // A person must not approve what they cannot read in full. So if a tool call or a plan is cut short, offer only "deny".
        if full_text.is_some() || question.kind == OPTIONS || label == DENY {
            write!(content, "<button name=\"choice\" value=\"{number}\">{}</button>", escape_html(label))
                .ok();
        }
    }
    content.push_str("</form>");
    if question.takes_text {
        let prompt =
            if question.kind == OPTIONS { "Or answer in your own words" } else { "Or deny, and say why" };
        write!(
            content,
            "<form method=\"post\"><label for=\"text\">{prompt}</label>\
             <textarea id=\"text\" name=\"text\" rows=\"3\" required></textarea><button>Send</button></form>"
        )
        .ok();
    }
    let title = format!("{} in {} {action}", question.session_name, question.project);
    Ok(Page { status: StatusCode::OK, title, content })
}

#[derive(Deserialize)]
struct AnswerForm {
    /// The number of the button that was pressed, counted from 1.
    choice: Option<u8>,
    #[serde(default)]
    text: String,
}

async fn submit_answer(
    State(api): State<Arc<Api>>,
    Path(ticket): Path<String>,
    form: Result<Form<AnswerForm>, FormRejection>,
) -> Result<Page, Page> {
    let verified = verify_link(&api, &ticket)?;
    let bad_answer = || {
        Page::refusal(
            StatusCode::BAD_REQUEST,
            "That answer is not valid. Go back and pick a choice, or write a shorter answer.",
        )
    };
    let Form(form) = form.map_err(|_| bad_answer())?;
    let label = match form.choice {
        Some(number) => verified.choice_label(&api.raft, number).ok_or_else(bad_answer)?,
        None if form.text.trim().is_empty() => return Err(bad_answer()),
        None => String::new(),
    };
    // `answer` needs an idempotency key, because chat services can deliver a button press twice. The form has no such key, so
    // each POST gets a fresh one.
    let (submission_id, free_text) = (uuid::Uuid::new_v4().to_string(), form.text.replace("\r\n", "\n"));
    match Box::pin(verified.answer(&api.notifier, &api.raft, &submission_id, (&label, &free_text))).await {
        Ok(outcome) if outcome.is_answered() => {
            Ok(Page::with_sentence(StatusCode::OK, &outcome.to_string(), "You can close this page."))
        }
        Ok(outcome) => Err(Page::refusal(StatusCode::GONE, &outcome.to_string())),
        Err(error) => {
            let advice = format!(
                "Your answer could not be confirmed: {}. Open the link again in a moment to see whether it was accepted.",
                error.reason
            );
            Err(Page::with_sentence(StatusCode::SERVICE_UNAVAILABLE, "The outcome is not known", &advice))
        }
    }
}

//! The web page behind the link in a notification, on which a person answers a session's question. Link previews and mail scanners open
//! links too, so a GET only shows the question, and only a POST of the page's form answers it. There is no login and no cookie: the link
//! contains a signed ticket, which authorises one answer in the name of the person who was notified.

use std::fmt::Write;
use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::FormRejection;
use axum::extract::{DefaultBodyLimit, Form, Path, State};
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use serde::Deserialize;
use stratavore_model::Actor;
use stratavore_model::inbox::{DENY, OPTIONS, PLAN};
use stratavore_proto::v1;

use super::answer::{EXPIRED, VerifiedTicket};
use super::text::html;
use crate::api::Api;
use crate::api::caller::Operate;
use crate::api::error::{ApiError, Refusal};
use crate::identity::admission::Peer;

/// Large enough for an answer of 4 KiB in which every byte is percent-encoded.
const FORM_BYTES_MAX: usize = 16 * 1024;
const CONTENT_SECURITY_POLICY_VALUE: &str = "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const STYLE: &str = ":root{color-scheme:light dark;font:1rem/1.5 system-ui,sans-serif}\
main{max-width:44rem;margin:auto;padding:.5rem}h1{font-size:1.3rem;overflow-wrap:anywhere}\
pre{white-space:pre-wrap;overflow-wrap:anywhere;border:1px solid gray;border-radius:.4rem;padding:.75rem}\
button{font:inherit;min-height:3rem;min-width:6rem;margin:0 .5rem .5rem 0}\
label{display:block;margin-top:1rem}textarea{font:inherit;width:100%;box-sizing:border-box}";

pub(crate) fn router(api: Arc<Api>) -> Router {
    let routes = Router::new().route("/answer/{ticket}", get(show).post(answer));
    routes.layer(DefaultBodyLimit::max(FORM_BYTES_MAX)).with_state(api)
}

struct Page {
    status: StatusCode,
    title: String,
    /// HTML, already escaped.
    content: String,
}

impl Page {
    fn with_sentence(status: StatusCode, title: &str, sentence: &str) -> Self {
        Self { status, title: title.into(), content: format!("<p>{}</p>", html(sentence)) }
    }

    fn refusal(status: StatusCode, why: &str) -> Self {
        Self::with_sentence(status, "Nothing was answered", why)
    }
}

impl From<ApiError> for Page {
    fn from(error: ApiError) -> Self {
        let is_final = matches!(error, ApiError::Rejected(_) | ApiError::Denied(_));
        let status = if is_final { StatusCode::GONE } else { StatusCode::SERVICE_UNAVAILABLE };
        Self::refusal(status, &Refusal::from(error).message)
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        let (title, content) = (html(&self.title), self.content);
        let page = format!(
            "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
             <meta name=\"viewport\" content=\"width=device-width,initial-scale=1\"><meta name=\"robots\" content=\"noindex\">\
             <title>Stratavore</title><style>{STYLE}</style><main><h1>{title}</h1>{content}</main></html>"
        );
        let headers = [
            (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY_VALUE),
            (header::CACHE_CONTROL, "no-store"),
            (header::REFERRER_POLICY, "same-origin"),
        ];
        (self.status, headers, Html(page)).into_response()
    }
}

/// Verifies the ticket of a link, or returns the page that says why it cannot be used.
fn verify_link(api: &Api, ticket: &str) -> Result<VerifiedTicket, Page> {
    // The buttons in a message carry tickets too, but those are not valid as links.
    match api
        .raft
        .read(|state| VerifiedTicket::verify(state, ticket))
        .filter(|verified| !verified.is_button())
    {
        None => {
            Err(Page::refusal(StatusCode::NOT_FOUND, "This link is not valid, or its channel was removed."))
        }
        Some(verified) if verified.has_expired(&api.raft) => Err(Page::refusal(StatusCode::GONE, EXPIRED)),
        Some(verified) => Ok(verified),
    }
}

/// Fetches the open question with the permissions of the person who was notified. Also returns its full text, or `None` if only the
/// beginning is available.
async fn fetch(api: &Api, verified: &VerifiedTicket) -> Result<(v1::Question, Option<String>), Page> {
    // The person has no connection here, so the hash of the public key (`spki`) is a placeholder.
    let caller = Peer { actor: Actor::User(verified.channel.owner.clone()), spki: [0; 32] };
    let authorized = api.authorize::<Operate>(&caller, "get_question").await?;
    let request = v1::GetQuestionRequest { question: verified.ticket.question.clone() };
    let found = Box::pin(api.get_question(authorized, request)).await?;
    let question = found.question.unwrap_or_default();
    if question.state != "open" {
        let outcome = api.raft.read(|state| state.question(&question.id).map(|row| row.outcome()));
        let outcome = outcome.unwrap_or_else(|| "is closed".into());
        return Err(Page::with_sentence(
            StatusCode::GONE,
            "No longer open",
            &format!("This question {outcome}."),
        ));
    }
    let full_text = if question.truncated {
        found.problem.is_empty().then_some(found.full_text)
    } else {
        Some(question.text.clone())
    };
    Ok((question, full_text))
}

async fn show(State(api): State<Arc<Api>>, Path(ticket): Path<String>) -> Result<Page, Page> {
    let (question, full_text) = Box::pin(fetch(&api, &verify_link(&api, &ticket)?)).await?;
    let action = match question.kind.as_str() {
        OPTIONS => "has a question".into(),
        PLAN => "has a plan".into(),
        _ => format!("wants to use {}", question.tool),
    };
    let mut content = format!("<pre>\n{}</pre>", html(full_text.as_ref().unwrap_or(&question.text)));
    if full_text.is_none() {
        content.push_str("<p>This is only the beginning: the session's host does not answer. Load the page again later.</p>");
    }
    content.push_str("<form method=\"post\">");
    for (label, number) in question.choices.iter().zip(1_u8..) {
        // Nobody may approve a tool call or a plan that they cannot read in full.
        if full_text.is_some() || question.kind == OPTIONS || label == DENY {
            write!(content, "<button name=\"choice\" value=\"{number}\">{}</button>", html(label)).ok();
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

async fn answer(
    State(api): State<Arc<Api>>,
    Path(ticket): Path<String>,
    form: Result<Form<AnswerForm>, FormRejection>,
) -> Result<Page, Page> {
    let verified = verify_link(&api, &ticket)?;
    let bad_answer = || {
        Page::refusal(StatusCode::BAD_REQUEST, "That answer is not valid. Go back and pick or shorten one.")
    };
    let Form(form) = form.map_err(|_| bad_answer())?;
    let label = match form.choice {
        Some(number) => verified.label(&api.raft, number).ok_or_else(bad_answer)?,
        None if form.text.trim().is_empty() => return Err(bad_answer()),
        None => String::new(),
    };
    let (press_id, free_text) = (uuid::Uuid::new_v4().to_string(), form.text.replace("\r\n", "\n"));
    match Box::pin(verified.answer(&api.notifier, &api.raft, &press_id, (&label, &free_text))).await {
        Ok(outcome) if outcome.is_answered() => {
            Ok(Page::with_sentence(StatusCode::OK, &outcome.to_string(), "You can close this page."))
        }
        Ok(outcome) => Err(Page::refusal(StatusCode::GONE, &outcome.to_string())),
        Err(failed) => {
            let next = format!(
                "Open the link again in a moment to see whether your answer counted: {}.",
                failed.why
            );
            Err(Page::with_sentence(StatusCode::SERVICE_UNAVAILABLE, "The outcome is not known", &next))
        }
    }
}

//! The responses that Stratavore itself gives a preview's visitor: progress, errors and redirects.

use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt, Full};
use stratavore_proto::PreviewState;
use stratavore_proto::v1::Preview;

use crate::headers::{isolate, set};
use crate::site::RESTART_PATH;
use crate::{Response, Target, with_query};

const STYLE: &str = include_str!("page.css");
const PROGRESS_SCRIPT: &str = include_str!("progress.js");
const POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; img-src data:; connect-src 'self'; base-uri 'none'";

/// Why a request cannot be served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub status: StatusCode,
    pub message: String,
    pub next_step: String,
}

impl Problem {
    pub fn new(status: StatusCode, message: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self { status, message: message.into(), next_step: next_step.into() }
    }

    pub fn unknown_address() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "there is no preview at this address",
            "use the link on the session's page, or run `stratavore preview SESSION`",
        )
    }

    pub fn into_response(self) -> Response {
        let content = explanation(&self.message, &self.next_step) + "<p><a href=\"\">Try again</a></p>";
        render(self.status, "failed", "Cannot open the preview", &content, None)
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Escapes a message, and shows what it has in backticks as code.
fn prose(text: &str) -> String {
    let escaped = escape(text);
    if !escaped.matches('`').count().is_multiple_of(2) {
        return escaped;
    }
    let pieces = escaped.split('`').enumerate();
    pieces
        .map(
            |(at, piece)| {
                if at.is_multiple_of(2) { piece.to_owned() } else { format!("<code>{piece}</code>") }
            },
        )
        .collect()
}

fn explanation(cause: &str, next_step: &str) -> String {
    let mut html = format!("<p><strong>Cause:</strong> {}</p>", prose(cause));
    if !next_step.is_empty() {
        html += &format!("<p><strong>Next:</strong> {}</p>", prose(next_step));
    }
    html
}

/// An uncached response in plain text.
pub fn plain(status: StatusCode, text: String) -> Response {
    let body = Full::new(Bytes::from(text)).map_err(std::io::Error::other);
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    set(headers, "content-type", "text/plain; charset=utf-8");
    set(headers, "cache-control", "no-store");
    set(headers, "referrer-policy", "same-origin");
    set(headers, "x-robots-tag", "noindex");
    isolate(headers);
    response
}

/// `content` is HTML.
fn render(
    status: StatusCode,
    state: &str,
    title: &str,
    content: &str,
    script: Option<&'static str>,
) -> Response {
    let title = escape(title);
    let script_source = if script.is_some() { "'unsafe-inline'" } else { "'none'" };
    let script = script.map(|code| format!("<script type=\"module\">{code}</script>")).unwrap_or_default();
    let html = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width,initial-scale=1\"><link rel=\"icon\" href=\"data:,\">\
         <title>{title}</title><style>{STYLE}</style>\
         <main data-preview=\"{state}\"><header>Stratavore</header><h1>{title}</h1>{content}</main>{script}</html>"
    );
    let mut response = plain(status, html);
    let headers = response.headers_mut();
    set(headers, "content-type", "text/html; charset=utf-8");
    set(
        headers,
        "content-security-policy",
        &format!("{POLICY}; script-src {script_source}; frame-ancestors 'self'"),
    );
    response
}

pub fn redirect(url: &str) -> Response {
    let mut response = plain(StatusCode::SEE_OTHER, String::new());
    set(response.headers_mut(), "location", url);
    response
}

/// A page that goes on to `url`. Unlike a redirect, it makes the browser send this site's `SameSite=Strict` cookies.
pub fn sign_in_at(url: &str) -> Response {
    let content =
        format!("<p>This preview needs you to sign in. <a href=\"{}\">Continue</a></p>", escape(url));
    let mut response = render(StatusCode::UNAUTHORIZED, "sign-in", "Opening the preview", &content, None);
    set(response.headers_mut(), "refresh", &format!("0; url={url}"));
    response
}

/// A page whose script signs the browser in. The script reports a failure in the element `message`.
pub fn sign_in_with(script: &'static str) -> Response {
    let content = "<p id=\"message\" role=\"status\">Checking your sign-in…</p>";
    render(StatusCode::UNAUTHORIZED, "sign-in", "Opening the preview", content, Some(script))
}

/// The page for a preview that is starting or has failed. `path` is what the visitor asked for.
pub(crate) fn not_ready(preview: &Preview, target: Target, path: &str) -> Response {
    let name = format!("{} of {}", if target.base { "base" } else { "preview" }, preview.session_name);
    let log = format!("<pre id=\"log\" tabindex=\"0\">{}</pre>", escape(&preview.log));
    if matches!(preview.preview_state(), PreviewState::Starting) {
        let content = format!(
            "<progress aria-label=\"Starting\"></progress><p id=\"message\" role=\"status\">{}</p>{log}\
             <noscript><meta http-equiv=\"refresh\" content=\"1\"></noscript>",
            prose(&preview.message)
        );
        let title = format!("Starting the {name}");
        let mut response =
            render(StatusCode::SERVICE_UNAVAILABLE, "starting", &title, &content, Some(PROGRESS_SCRIPT));
        set(response.headers_mut(), "retry-after", "1");
        return response;
    }
    let content = format!(
        "{}{log}<form method=\"post\" action=\"{}\"><button>Start again</button></form>",
        explanation(&preview.message, &preview.next_step),
        escape(&with_query(RESTART_PATH, &[("to", path)]))
    );
    render(StatusCode::BAD_GATEWAY, "failed", &format!("The {name} failed"), &content, None)
}

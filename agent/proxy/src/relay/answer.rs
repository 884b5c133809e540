//! Judges the provider's answer to a request, passes it on, and records why it is of no use.

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream;
use http::{Response, StatusCode};
use serde_json::Value;
use stratavore_adapter::failure::Cause;
use stratavore_adapter::provider_error::ProviderError;
use stratavore_proto::model_api::ModelApi;
use stratavore_settings::clock::unix_ms;
use tokio::task::spawn_blocking;

use super::{Exchange, Failure, HttpResponse};
use crate::admit::{LedgerEntry, RunnerContext};
use crate::respond::has_content_type;
use crate::{diagnosis, limits, upstream};

const KEY_HEADERS: [&str; 3] = ["authorization", "x-api-key", "x-goog-api-key"];
/// A shorter key is made up, and would match ordinary words.
const KEY_BYTES_MIN: usize = 8;
const IMAGE_TYPES: [&str; 3] = ["image", "image_url", "input_image"];

pub(super) struct Answer {
    pub(super) response: reqwest::Response,
    /// With its body, if the status is an error.
    error: Option<(ProviderError, Value)>,
}

pub(super) struct UsageLimit {
    pub(super) wait_ms: u64,
    pub(super) message: String,
}

/// Where the errors of a request are kept, and the keys that they must not contain.
pub(super) struct ErrorRecord {
    /// `None` unless the request belongs to the conversation.
    runner: Option<Arc<RunnerContext>>,
    keys: Vec<String>,
}

/// Whether it can be the answer of a model API.
pub(super) fn is_proper(response: &reqwest::Response) -> bool {
    response.status().is_success() && !has_content_type(response.headers(), "text/html")
}

fn has_image(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_image),
        Value::Object(fields) => {
            value["type"].as_str().is_some_and(|kind| IMAGE_TYPES.contains(&kind))
                || fields.values().any(has_image)
        }
        _ => false,
    }
}

impl Answer {
    /// Whether waiting cannot help, whatever the headers say.
    pub(super) fn is_lasting_error(&self) -> bool {
        self.error.as_ref().is_some_and(|(error, _)| error.cause != Some(Cause::Outage))
    }

    pub(super) fn usage_limit(&self) -> Option<UsageLimit> {
        let (_, body) = self.error.as_ref()?;
        let wait_ms = limits::usage_limit_ms(
            self.response.status().as_u16(),
            self.response.headers(),
            body,
            unix_ms(),
        )?;
        Some(UsageLimit {
            wait_ms,
            message: format!("the account has reached its usage limit{}", diagnosis::error_text(body)),
        })
    }
}

impl ErrorRecord {
    fn hide_keys(&self, text: &str) -> String {
        self.keys.iter().fold(text.into(), |text, key| text.replace(key, "[hidden]"))
    }

    pub(super) async fn set(&self, error: Option<ProviderError>) {
        let Some(runner) = self.runner.clone() else { return };
        let error = error.map(|error| ProviderError { message: self.hide_keys(&error.message), ..error });
        spawn_blocking(move || runner.set_error(error.as_ref())).await.ok();
    }
}

impl Exchange {
    pub(super) fn error_record(&self) -> ErrorRecord {
        let values = KEY_HEADERS.iter().filter_map(|name| self.headers.get(*name)?.to_str().ok());
        let keys =
            values.map(|value| value.trim_start_matches("Bearer ")).filter(|key| key.len() >= KEY_BYTES_MIN);
        ErrorRecord {
            runner: self.is_of_conversation.then(|| Arc::clone(&self.pending.runner)),
            keys: keys.map(String::from).collect(),
        }
    }

    /// Reads the body of an error, and removes the request's key from it.
    pub(super) async fn read_answer(&self, response: reqwest::Response) -> Answer {
        let mut status = response.status();
        if !status.is_client_error() && !status.is_server_error() {
            return Answer { response, error: None };
        }
        let headers = response.headers().clone();
        let bytes = diagnosis::read_body(response).await;
        let bytes = String::from_utf8(bytes).map_or_else(
            |other| other.into_bytes(),
            |text| self.error_record().hide_keys(&text).into_bytes(),
        );
        let body = serde_json::from_slice(&bytes).unwrap_or_default();
        if self.inserted_api_key && status == StatusCode::BAD_REQUEST && diagnosis::is_wrong_key(&body) {
            status = StatusCode::UNAUTHORIZED;
        }
        let sent_image = || serde_json::from_slice(&self.body).is_ok_and(|request| has_image(&request));
        let error = ProviderError::of_response(status.as_u16(), &body, sent_image);
        let mut copy = Response::new(bytes);
        *copy.status_mut() = status;
        *copy.headers_mut() = headers;
        Answer { response: copy.into(), error: Some((error, body)) }
    }

    pub(super) async fn pass_on(
        &self,
        answer: Answer,
        entry: Option<Box<LedgerEntry>>,
    ) -> Result<HttpResponse, Failure> {
        let status = answer.response.status();
        match &answer.error {
            Some((error, body)) => self.check_error(status, error, body)?,
            None if !self.is_metered() => {}
            None if is_proper(&answer.response) => self.proxy.note_answer(&self.endpoint().account),
            None => return Err(self.improper_answer(status)),
        }
        let record = self.error_record();
        record.set(answer.error.map(|(error, _)| error)).await;
        Ok(relay_response(answer.response, entry, record))
    }

    /// An endpoint that has worked before is probably showing a maintenance page.
    fn improper_answer(&self, status: StatusCode) -> Failure {
        let what = if status.is_success() { "a web page" } else { "a redirect" };
        if self.proxy.has_answered(&self.endpoint().account) {
            return Failure::Retryable(format!(
                "the provider has answered with {what}, although it worked before"
            ));
        }
        Failure::Final(
            Cause::Other,
            format!("the provider has answered with {what}; check its URL and the host's network"),
        )
    }

    /// Fails for an error that the coding agent would retry in vain, or would not explain.
    fn check_error(&self, status: StatusCode, error: &ProviderError, body: &Value) -> Result<(), Failure> {
        let said = diagnosis::error_text(body);
        let item = &self.pending.item;
        let is_retried = status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error();
        let (cause, message) = match (status, error.cause) {
            (StatusCode::UNAUTHORIZED, Some(Cause::Key)) if self.inserted_api_key => {
                let command = match self.endpoint().is_stored_provider {
                    true => "providers set` or, for a personal key, `stratavore secrets set",
                    false => "secrets set",
                };
                let advice =
                    format!("replace it with `stratavore {command}`, then continue or restart the session");
                (
                    Cause::Key,
                    format!("the provider refuses the key {} (HTTP 401{said}); {advice}", item.account),
                )
            }
            _ if !self.is_metered() => return Ok(()),
            (StatusCode::FORBIDDEN, _) if self.inserted_api_key && self.api == ModelApi::Bedrock => {
                let advice =
                    "check the key and its access to that model, then continue or restart the session";
                let what = format!("the key {} for the model {}", item.account, item.model);
                (Cause::Key, format!("the provider refuses {what} (HTTP 403{said}); {advice}"))
            }
            // Claude Code explains this itself, or changes to its fallback model. The others retry, or report an internal error.
            (StatusCode::NOT_FOUND, _)
                if self.pending.runner.route.payer.is_none()
                    && self.endpoint().url_is_explicit
                    && self.api != ModelApi::Anthropic =>
            {
                let advice = "check the model's name, and whether the URL needs /v1";
                let what =
                    format!("the provider does not know the model {:?}, or its URL is wrong", item.model);
                (Cause::Model, format!("{what} (404{said}); {advice}"))
            }
            // A plain command gets the provider's own answer.
            (_, Some(cause @ (Cause::Credit | Cause::Rejected)))
                if is_retried && self.pending.runner.route.payer.is_none() =>
            {
                (cause, error.message.clone())
            }
            _ => return Ok(()),
        };
        Err(Failure::Final(cause, message))
    }
}

/// Streams the provider's response to the coding agent, and counts its model tokens in `entry`.
fn relay_response(
    mut response: reqwest::Response,
    entry: Option<Box<LedgerEntry>>,
    record: ErrorRecord,
) -> HttpResponse {
    let status = response.status();
    let headers = upstream::without_hop_by_hop_headers(std::mem::take(response.headers_mut()));
    let chunks = stream::unfold((response, entry, record), |(mut response, mut entry, record)| async move {
        let chunk = response.chunk().await.map_err(io::Error::other).transpose();
        let bytes = chunk.as_ref().and_then(|chunk| chunk.as_deref().ok());
        // `count_chunk` returns true once the count is final. That count must be on disk before the last byte reaches the coding
        // agent (rule S9), and so must the error that the agent is about to report.
        if let Some(mut ended) = entry.take_if(|entry| entry.count_chunk(bytes)) {
            let broken = matches!(chunk, Some(Err(_))).then(|| {
                Failure::Retryable("the connection to the model provider broke during its answer".into())
                    .to_error()
            });
            let error = ended.counter.as_mut().and_then(|counter| counter.error.take().or(broken));
            let position = ended.position.clone();
            drop(ended);
            spawn_blocking(move || position.sync()).await.ok();
            if error.is_some() {
                record.set(error).await;
            }
        }
        Some((chunk?, (response, entry, record)))
    });
    let mut relayed = Response::new(chunks.boxed());
    *relayed.status_mut() = status;
    *relayed.headers_mut() = headers;
    relayed
}

//! Classifies a model provider's error by its status and its codes, never by its wording. The model proxy keeps the last error of each
//! conversation, which says more than the coding agent's summary of it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::failure::Cause;
use crate::{Env, providers, transcript_text};

/// Below a runner's URL at the proxy. A request for it returns the last error, and forgets it.
pub const TAKE_PATH: &str = "stratavore/last-error";
const URL_VARIABLES: [&str; 4] =
    ["ANTHROPIC_BASE_URL", "ANTHROPIC_BEDROCK_BASE_URL", "OPENAI_BASE_URL", "GOOGLE_GEMINI_BASE_URL"];
const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: u64 = 16 << 10;
const MESSAGE_BYTES_MAX: usize = 350;

/// Where Anthropic, OpenAI, Gemini and the gateways put an error's code.
const CODE_FIELDS: [&str; 5] =
    ["/error/details/error_code", "/error/error_code", "/error/code", "/error/type", "/code"];
const MESSAGE_FIELDS: [&str; 6] =
    ["/error/message", "/error", "/message", "/Message", "/detail", "/detail/error"];
/// These decide whatever the status is. Providers send a spent account with the status of a rate limit.
const DECISIVE_CODES: [(Cause, &str); 3] = [
    (
        Cause::Credit,
        "enforced_spend_limit_reached contract_spend_limit_reached linked_organization_spend_limit_reached billing_error \
         insufficient_quota billing_hard_limit_reached billing_not_active credit_balance_exhausted api_key_spend_limit_exceeded \
         project_spend_limit_exceeded organization_spend_limit_exceeded organization_usage_limit_exceeded budget_exceeded",
    ),
    (Cause::Context, "context_length_exceeded exceed_context_size_error request_too_large"),
    (Cause::Model, "model_not_found"),
];
/// An error inside a stream has no status.
const STREAM_CODES: [(Cause, &str); 2] = [
    (
        Cause::Outage,
        "overloaded_error api_error rate_limit_error timeout_error server_error rate_limit_exceeded server_overloaded \
         internalServerException modelStreamErrorException throttlingException modelTimeoutException serviceUnavailableException",
    ),
    (Cause::Rejected, "invalid_request_error invalid_prompt cyber_policy validationException"),
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderError {
    /// `None` if the error has no known code.
    pub cause: Option<Cause>,
    /// For people. It includes the provider's own words.
    pub message: String,
}

/// The provider's own explanation in the body of an error.
pub fn explanation(body: &Value) -> Option<String> {
    let text = MESSAGE_FIELDS.into_iter().find_map(|path| body.pointer(path)?.as_str())?;
    Some(transcript_text::sanitize(text, MESSAGE_BYTES_MAX).replace(['\n', '\t'], " "))
        .filter(|text| !text.is_empty())
}

fn cause_by_code(body: &Value, table: &[(Cause, &str)]) -> Option<Cause> {
    let mut codes = CODE_FIELDS.into_iter().filter_map(|path| body.pointer(path)?.as_str());
    codes.find_map(|code| {
        Some(table.iter().find(|(_, known)| known.split_whitespace().any(|one| one == code))?.0)
    })
}

/// llama.cpp answers with this shape of 500 when it cannot handle a request, and with 503 when it is unavailable.
fn is_failure_of_llama_cpp(body: &Value) -> bool {
    body["error"]["code"] == 500 && body["error"]["type"] == "server_error"
}

impl ProviderError {
    /// `has_image` says whether the request had one.
    pub fn of_response(status: u16, body: &Value, has_image: impl FnOnce() -> bool) -> Self {
        let place = format!("HTTP {status}");
        if is_failure_of_llama_cpp(body) && has_image() {
            return Self::new(Some(Cause::Rejected), &format!("{place}, for a request with an image"), body);
        }
        // Bedrock asks for a retry with 424.
        let by_status = || if status == 424 { Some(Cause::Outage) } else { Cause::of_status(status) };
        Self::new(cause_by_code(body, &DECISIVE_CODES).or_else(by_status), &place, body)
    }

    /// For an event that ends a response whose status was 200.
    pub fn of_event(event: &Value) -> Self {
        let body = event.get("response").unwrap_or(event);
        let by_status = || Cause::of_status(body["error"]["code"].as_u64()?.try_into().ok()?);
        let cause = cause_by_code(body, &DECISIVE_CODES)
            .or_else(|| cause_by_code(body, &STREAM_CODES))
            .or_else(by_status);
        Self::new(cause, "during its answer", body)
    }

    /// `details` are those of an answer whose stop reason is a refusal.
    pub fn of_refusal(details: &Value) -> Self {
        let said = explanation(&serde_json::json!({"message": details["explanation"]}));
        let said = said.map(|text| format!(": {text}")).unwrap_or_default();
        Self { cause: Some(Cause::Rejected), message: format!("the model has refused the request{said}") }
    }

    fn new(cause: Option<Cause>, place: &str, body: &Value) -> Self {
        let what = match cause {
            Some(Cause::Key) => "the model provider refuses the key",
            Some(Cause::Credit) => "the account at the model provider has no credit or budget left",
            Some(Cause::Context) => "the conversation is too long for the model",
            Some(Cause::Model) => "the model provider does not have this model",
            Some(Cause::Rejected) => "the model provider has rejected the request",
            Some(Cause::Outage | Cause::Other) | None => "the model provider has reported an error",
        };
        let said = explanation(body).map(|text| format!(": {text}")).unwrap_or_default();
        Self { cause, message: format!("{what} ({place}){said}") }
    }

    /// Asks the proxy why the conversation's last request has failed. `None` if it has not, or if there is no proxy.
    pub(crate) fn take(env: Env) -> Option<Self> {
        let variable = URL_VARIABLES.into_iter().find(|name| providers::is_proxied(name))?;
        let url = env(variable)?;
        let (address, path) = url.strip_prefix("http://")?.split_once('/')?;
        let address = address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_loopback())?;
        let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        // With HTTP/1.0, the body is not chunked and ends with the connection.
        stream
            .write_all(format!("GET /{path}/{TAKE_PATH} HTTP/1.0\r\nhost: {address}\r\n\r\n").as_bytes())
            .ok()?;
        let mut response = String::new();
        stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).ok()?;
        serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Cause::{Context, Credit, Key, Model, Outage, Rejected};
    use super::*;

    #[test]
    fn the_code_decides_before_the_status() {
        let llama = json!({"error": {"code": 500, "type": "server_error", "message": "said"}});
        let with = |fields: Value| {
            let mut body = json!({"error": fields});
            body["error"]["message"] = "said".into();
            body
        };
        for (status, body, has_image, cause) in [
            (429, with(json!({"type": "rate_limit_error"})), false, Outage),
            (
                429,
                with(
                    json!({"type": "rate_limit_error", "details": {"error_code": "enforced_spend_limit_reached"}}),
                ),
                false,
                Credit,
            ),
            (429, with(json!({"type": "budget_exceeded", "code": "429"})), false, Credit),
            (
                400,
                with(json!({"type": "invalid_request_error", "code": "context_length_exceeded"})),
                false,
                Context,
            ),
            (400, with(json!({"type": "invalid_request_error"})), false, Rejected),
            (404, with(json!({"type": "not_found_error"})), false, Model),
            (403, json!({"Message": "said"}), false, Key),
            (424, json!({"message": "said"}), false, Outage),
            (500, llama.clone(), true, Rejected),
            (500, llama, false, Outage),
            (500, with(json!({"type": "server_error", "code": null})), true, Outage),
        ] {
            let error = ProviderError::of_response(status, &body, || has_image);
            assert_eq!(error.cause, Some(cause), "{status} {body}");
            assert!(error.message.ends_with("): said"), "{error:?}");
        }
    }

    #[test]
    fn an_error_in_a_stream_is_retried_only_if_its_code_says_so() {
        for (event, cause) in [
            (json!({"type": "error", "error": {"type": "overloaded_error"}}), Some(Outage)),
            (json!({"error": {"type": "throttlingException"}}), Some(Outage)),
            (json!({"error": {"type": "validationException"}}), Some(Rejected)),
            (
                json!({"type": "response.failed", "response": {"error": {"code": "context_length_exceeded"}}}),
                Some(Context),
            ),
            (json!({"type": "error", "code": "server_error"}), Some(Outage)),
            (json!({"error": {"code": 502}}), Some(Outage)),
            (json!({"error": {"code": "something_new"}}), None),
        ] {
            assert_eq!(ProviderError::of_event(&event).cause, cause, "{event}");
        }
    }
}

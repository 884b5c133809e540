//! Explains a provider's answers to a test request. The causes are told by status codes and fields, never by the server's wording.

use http::StatusCode;
use serde_json::Value;

use crate::usage::Counter;

const BODY_BYTES_MAX: usize = 4 << 20;
const MESSAGE_CHARS_MAX: usize = 300;
const MODELS_SHOWN: usize = 8;
/// The instructions and tools of a coding agent alone take up to about 25,000 tokens.
const CONTEXT_TOKENS_MIN: u64 = 32_000;
/// Where llama.cpp, vLLM, OpenRouter, Anthropic and Gemini list a model's context window.
const CONTEXT_FIELDS: [&str; 5] =
    ["/meta/n_ctx", "/max_model_len", "/context_length", "/max_input_tokens", "/inputTokenLimit"];

#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) cause: String,
    pub(crate) advice: String,
}

impl Problem {
    pub(crate) fn new(cause: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { cause: cause.into(), advice: advice.into() }
    }
}

/// Null if the body is not JSON, or is too large.
pub(crate) async fn read_json(response: reqwest::Response) -> Value {
    serde_json::from_slice(&read_body(response).await).unwrap_or_default()
}

pub(crate) async fn read_body(mut response: reqwest::Response) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < BODY_BYTES_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        bytes.extend_from_slice(&chunk);
    }
    bytes
}

/// The server's own explanation after a colon, if it has one.
pub(crate) fn error_text(body: &Value) -> String {
    stratavore_adapter::provider_error::explanation(body).map(|text| format!(": {text}")).unwrap_or_default()
}

/// Gemini, and LiteLLM without a database, answer a wrong key with 400.
pub(crate) fn is_wrong_key(body: &Value) -> bool {
    let mut details = body["error"]["details"].as_array().into_iter().flatten();
    details.any(|detail| detail["reason"] == "API_KEY_INVALID") || body["error"]["type"] == "no_db_connection"
}

fn one_line(text: &str) -> String {
    text.trim().chars().take(MESSAGE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) url: String,
    pub(crate) status: StatusCode,
    pub(crate) body: Value,
}

impl Answer {
    pub(crate) fn is_success(&self) -> bool {
        self.status.is_success() && self.body.is_object() && self.body["error"].is_null()
    }

    pub(crate) fn is_missing(&self) -> bool {
        matches!(self.status.as_u16(), 404 | 405)
    }

    pub(crate) fn reports_usage(&self) -> bool {
        let mut counter = Counter::default();
        counter.record_event(&self.body);
        let (tokens, is_estimated) = counter.count();
        !is_estimated && tokens != Default::default()
    }

    /// `unlisted` is the result of [`ModelList::unlisted`].
    pub(crate) fn problem(&self, unlisted: Option<Problem>) -> Problem {
        let url = &self.url;
        let said = format!("{}{}", self.status.as_u16(), error_text(&self.body));
        let is_refused = self.status == StatusCode::BAD_REQUEST && is_wrong_key(&self.body);
        match (if is_refused { 401 } else { self.status.as_u16() }, unlisted) {
            (400..=404 | 422, Some(unlisted)) if self.status != StatusCode::UNAUTHORIZED => {
                Problem { cause: format!("{} ({said})", unlisted.cause), ..unlisted }
            }
            (401, _) => Problem::new(
                format!("the server refuses the key ({said})"),
                "check the key; if the server expects it as a bearer token, add --bearer",
            ),
            (403, _) => Problem::new(
                format!("the server refuses the key, or does not let it use this model ({said})"),
                "check the key and its permissions",
            ),
            (402 | 429, _) => Problem::new(
                format!("the account is out of credit or over its rate limit ({said})"),
                "check the account, or add --no-test",
            ),
            (404 | 405, _) => Problem::new(
                format!("the server does not know the model or the path {url} ({said})"),
                "check the model's name and the URL, and that the server has this API",
            ),
            (300..400, _) => Problem::new(
                format!("{url} answers with a redirect, which a key never follows"),
                "give the final URL, for example with https://",
            ),
            (200..300, _) => Problem::new(
                format!("{url} does not answer like a model API ({said})"),
                "check the URL; it may lead to a web page",
            ),
            (500.., _) => Problem::new(
                format!("the server failed ({said})"),
                "check its log, and try again when it has loaded the model",
            ),
            _ => Problem::new(
                format!("the server refuses the request ({said})"),
                "check the model's name and the server's log",
            ),
        }
    }
}

/// A server's answer to the request for its models. Many servers have no such list.
#[derive(Debug, Default)]
pub(crate) struct ModelList(pub(crate) Value);

impl ModelList {
    fn entries(&self) -> impl Iterator<Item = (&str, &Value)> {
        let entries = self.0["data"].as_array().or_else(|| self.0["models"].as_array()).into_iter().flatten();
        entries.filter_map(|entry| {
            Some((
                entry["id"].as_str().or_else(|| entry["name"].as_str())?.trim_start_matches("models/"),
                entry,
            ))
        })
    }

    /// An alias such as `claude-haiku-4-5` or `qwen3` is listed with its date or tag.
    fn find(&self, model: &str) -> Option<&Value> {
        let is_version = |rest: &str| rest.is_empty() || rest == ":latest" || rest.starts_with("-20");
        self.entries()
            .find(|(name, _)| name.strip_prefix(model).is_some_and(is_version))
            .map(|(_, entry)| entry)
    }

    pub(crate) fn names(&self) -> Option<String> {
        let names = Vec::from_iter(self.entries().take(MODELS_SHOWN).map(|(name, _)| name));
        let more = if self.entries().count() > names.len() { " and others" } else { "" };
        (!names.is_empty()).then(|| one_line(&names.join(", ")) + more)
    }

    pub(crate) fn unlisted(&self, model: &str) -> Option<Problem> {
        let is_partial = self.0["has_more"] == true || self.0["nextPageToken"].is_string();
        let names = self.names().filter(|_| !is_partial && self.find(model).is_none())?;
        Some(Problem::new(
            format!("the server does not list the model {model:?}"),
            format!("choose one of its models: {names}"),
        ))
    }

    pub(crate) fn context_window(&self, model: &str) -> Option<u64> {
        let entry = self.find(model)?;
        CONTEXT_FIELDS.into_iter().find_map(|path| entry.pointer(path)?.as_u64()).filter(|tokens| *tokens > 0)
    }

    pub(crate) fn context_warning(&self, model: &str) -> Option<String> {
        let tokens = self.context_window(model)?;
        (1..CONTEXT_TOKENS_MIN).contains(&tokens).then(|| format!("the model's context window has {tokens} tokens, and a coding agent with its usual prompt needs at least {CONTEXT_TOKENS_MIN}; raise it on the server, for example with llama.cpp's -c"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_failure_names_its_cause() {
        let list = ModelList(
            json!({"data": [{"id": "small", "meta": {"n_ctx": 4096}}, {"id": "big-20260101", "max_model_len": 64_000}]}),
        );
        for (status, body, model, cause) in [
            (401, json!({"error": {"message": "no\nway"}}), "other", "refuses the key (401: no way)"),
            (400, json!({"error": {"details": [{"reason": "API_KEY_INVALID"}]}}), "big", "refuses the key"),
            (400, json!({}), "smal", "does not list the model"),
            (404, json!({}), "big", "or the path"),
            (429, json!({}), "big", "rate limit"),
            (308, Value::Null, "big", "redirect"),
            (200, Value::Null, "big", "not answer like"),
            (200, json!({"error": "Unexpected endpoint"}), "big", "Unexpected endpoint"),
            (503, json!({}), "other", "server failed"),
            (503, json!({"error": {"type": "no_db_connection"}}), "big", "server failed"),
        ] {
            let answer = Answer { url: "u".into(), status: StatusCode::from_u16(status).unwrap(), body };
            let problem = answer.problem(list.unlisted(model));
            assert!(!answer.is_success() && problem.cause.contains(cause), "{problem:?}");
        }
        assert_eq!(["small", "big"].map(|model| list.context_warning(model).is_some()), [true, false]);
    }
}

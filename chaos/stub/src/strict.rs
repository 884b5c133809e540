//! Rules that make the stub refuse bad input as a provider does. By default it accepts any key, model, length and path prefix.

use std::sync::{MutexGuard, PoisonError};

use serde_json::{Value, json};

use crate::api::Api;
use crate::http::Refusal;
use crate::{Request, Shared, Stub, bedrock, gemini, tokens};

#[derive(Debug, Default)]
pub(crate) struct Rules {
    key: Option<String>,
    model: Option<String>,
    context_window: Option<u64>,
    path_prefix: Option<String>,
    pub(crate) omits_usage: bool,
}

impl Stub {
    /// Refuses requests that lack this key in the header that their API reads.
    pub fn accept_only_key(&self, key: &str) {
        self.shared.rules().key = Some(key.into());
    }

    /// Answers 404 for every other model.
    pub fn accept_only_model(&self, model: &str) {
        self.shared.rules().model = Some(model.into());
    }

    /// Answers 404 unless the path is `prefix`, which may be empty, followed by exactly the provider's path.
    pub fn accept_only_paths_under(&self, prefix: &str) {
        self.shared.rules().path_prefix = Some(prefix.into());
    }

    /// Refuses requests with more input tokens than this.
    pub fn set_context_window(&self, tokens: u64) {
        self.shared.rules().context_window = Some(tokens);
    }

    /// Leaves token counts out of answers, as some gateways do. [`Self::requests`] still has them.
    pub fn omit_usage(&self) {
        self.shared.rules().omits_usage = true;
    }
}

impl Shared {
    pub(crate) fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Rules {
    pub(crate) fn allows_path(&self, api: Api, request: &Request) -> bool {
        let Some(prefix) = &self.path_prefix else { return true };
        let segments: Vec<_> = request.route().strip_prefix(prefix).unwrap_or_default().split('/').collect();
        matches!(
            (api, segments.as_slice()),
            (Api::Messages | Api::Responses, ["", "v1", _])
                | (Api::Completions, ["", "v1", "chat", _])
                | (Api::Gemini, ["", "v1beta", "models", _])
                | (Api::Bedrock, ["", "model", _, _])
        )
    }

    /// The answer for `/v1/models` as vLLM gives it, if there is one model with a context window.
    pub(crate) fn model_list(&self) -> Option<Value> {
        Some(
            json!({"object": "list", "data": [{"id": self.model.as_ref()?, "max_model_len": self.context_window?}]}),
        )
    }

    pub(crate) fn refusal(&self, api: Api, request: &Request) -> Option<Refusal> {
        let key = match api {
            Api::Messages => request.header("x-api-key").or_else(|| request.bearer()),
            Api::Gemini => request.header("x-goog-api-key"),
            Api::Responses | Api::Completions | Api::Bedrock => request.bearer(),
        };
        if self.key.is_some() && self.key.as_deref() != key {
            return Some(wrong_key(api));
        }
        if self.model.is_some() && self.model != request.model() {
            return Some(unknown_model(api, &request.model().unwrap_or_default()));
        }
        let input = tokens(request.body.len());
        let window = self.context_window?;
        (input > window && request.operation() != "countTokens").then(|| too_long(api, input, window))
    }
}

fn anthropic(status: u16, kind: &str, message: &str) -> Refusal {
    Refusal::new(status, json!({"type": "error", "error": {"type": kind, "message": message}}))
}

fn openai(status: u16, code: &str, message: &str) -> Refusal {
    let error = json!({"message": message, "type": "invalid_request_error", "param": null, "code": code});
    Refusal::new(status, json!({"error": error}))
}

fn wrong_key(api: Api) -> Refusal {
    match api {
        Api::Messages => anthropic(401, "authentication_error", "invalid x-api-key"),
        Api::Responses | Api::Completions => openai(401, "invalid_api_key", "Incorrect API key provided."),
        Api::Gemini => {
            let detail = json!({
                "@type": "type.googleapis.com/google.rpc.ErrorInfo", "reason": "API_KEY_INVALID", "domain": "googleapis.com",
            });
            gemini::error(400, "API key not valid. Please pass a valid API key.", Some(detail))
        }
        Api::Bedrock => {
            bedrock::error(403, "Authentication failed: Please make sure your API Key is valid.", None)
        }
    }
}

fn unknown_model(api: Api, model: &str) -> Refusal {
    match api {
        Api::Messages => anthropic(404, "not_found_error", &format!("model: {model}")),
        Api::Responses | Api::Completions => {
            let message = format!("The model `{model}` does not exist or you do not have access to it.");
            openai(404, "model_not_found", &message)
        }
        Api::Gemini => {
            let message = format!(
                "models/{model} is not found for API version v1beta, or is not supported for generateContent."
            );
            gemini::error(404, &message, None)
        }
        Api::Bedrock => bedrock::error(
            404,
            "Could not resolve the foundation model from the provided model identifier.",
            None,
        ),
    }
}

fn too_long(api: Api, input: u64, window: u64) -> Refusal {
    match api {
        Api::Messages => anthropic(
            400,
            "invalid_request_error",
            &format!("prompt is too long: {input} tokens > {window} maximum"),
        ),
        Api::Responses => {
            openai(400, "context_length_exceeded", "Your input exceeds the context window of this model.")
        }
        Api::Completions => {
            let message = format!(
                "This model's maximum context length is {window} tokens. However, your messages resulted in {input} tokens."
            );
            openai(400, "context_length_exceeded", &message)
        }
        Api::Gemini => {
            let message = format!(
                "The input token count ({input}) exceeds the maximum number of tokens allowed ({window})."
            );
            gemini::error(400, &message, None)
        }
        Api::Bedrock => bedrock::error(400, "Input is too long for requested model.", None),
    }
}

/// Removes the token counts from a JSON response, or from each of its server-sent events.
pub(crate) fn without_usage(response: &str) -> String {
    response.split('\n').map(line_without_usage).collect::<Vec<_>>().join("\n")
}

fn line_without_usage(line: &str) -> String {
    let start = line.find('{').unwrap_or_default();
    let Ok(mut value) = line[start..].parse::<Value>() else { return line.into() };
    for pointer in ["", "/message", "/response"] {
        if let Some(Value::Object(fields)) = value.pointer_mut(pointer) {
            fields.retain(|name, _| {
                !["usage", "usageMetadata", "amazon-bedrock-invocationMetrics"].contains(&name.as_str())
            });
        }
    }
    format!("{}{value}", &line[..start])
}

//! What a request's path means in each model API, and the URL that it is sent to.

use http::{HeaderMap, Method};
use percent_encoding::percent_decode_str;
use stratavore_proto::model_api::ModelApi;

/// The operations that cost model tokens.
const METERED_OPERATIONS: [&str; 13] = [
    "messages",
    "responses",
    "compact",
    "completions",
    "embeddings",
    "generateContent",
    "streamGenerateContent",
    "embedContent",
    "batchEmbedContents",
    "invoke",
    "invoke-with-response-stream",
    "converse",
    "converse-stream",
];

/// The operations that are sent with a body and cost nothing.
const FREE_OPERATIONS: [&str; 8] = [
    "count_tokens",
    "count-tokens",
    "countTokens",
    "input_tokens",
    "tokenize",
    "moderations",
    "files",
    "cancel",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Billing {
    Free,
    /// Its response says how many tokens it has cost.
    Metered,
    /// It may cost something that the proxy cannot count, as a batch, an image and any unknown operation do.
    Uncounted,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) operation: String,
    /// Gemini and Bedrock name the model in the path, and the others in the body.
    pub(crate) model: Option<String>,
}

impl Call {
    pub(crate) fn parse(api: ModelApi, path: &str) -> Self {
        let path = percent_decode_str(path.trim_end_matches('/')).decode_utf8_lossy();
        let (resource, operation) = path.rsplit_once(['/', ':']).unwrap_or_else(|| ("", &path));
        let model = match api {
            ModelApi::Gemini => resource.split_once("models/").map(|(_, model)| model),
            ModelApi::Bedrock => resource.strip_prefix("model/"),
            ModelApi::Anthropic | ModelApi::OpenAi => None,
        };
        Self { operation: operation.into(), model: model.map(Into::into) }
    }

    /// A request `in_background` is answered before the model has worked, and its work outlasts the connection.
    pub(crate) fn billing(&self, method: &Method, has_body: bool, in_background: bool) -> Billing {
        let operation = self.operation.as_str();
        let creates_nothing = !has_body && (method.is_safe() || method == Method::DELETE);
        if creates_nothing || FREE_OPERATIONS.contains(&operation) {
            Billing::Free
        } else if method == Method::POST && METERED_OPERATIONS.contains(&operation) && !in_background {
            Billing::Metered
        } else {
            Billing::Uncounted
        }
    }
}

/// Whether a request belongs to the conversation itself. A title, a summary or a sub-agent can fail without ending the turn.
pub(crate) fn is_of_conversation(headers: &HeaderMap, has_tools: bool) -> bool {
    let is_of_sub_agent =
        ["x-claude-code-agent-id", "x-openai-subagent"].iter().any(|name| headers.contains_key(*name));
    // Codex can leave its tools out of a request.
    !is_of_sub_agent && (has_tools || headers.contains_key("x-codex-turn-metadata"))
}

/// Some coding agents expect the API's version in the base URL, and others add it to the path. One stored URL serves both.
pub(crate) fn provider_url(api: ModelApi, base: &str, path: &str, query: Option<&str>) -> String {
    let base = base.trim_end_matches('/');
    let is_version =
        |segment: &str| segment.strip_prefix('v').is_some_and(|number| number.parse::<u8>().is_ok());
    let path = match path.strip_prefix("v1/") {
        Some(rest) if base.ends_with("/v1") => rest,
        None if api == ModelApi::Anthropic
            && path == "messages"
            && !base.rsplit('/').next().is_some_and(is_version) =>
        {
            "v1/messages"
        }
        _ => path,
    };
    format!("{base}/{path}{}", query.map(|query| format!("?{query}")).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::ModelApi::{Anthropic, Bedrock, Gemini, OpenAi};
    use super::*;

    #[test]
    fn the_version_appears_once_wherever_it_was_written() {
        for base in ["http://h", "http://h/", "http://h/v1", "http://h/v1/"] {
            for path in ["messages", "v1/messages"] {
                assert_eq!(provider_url(Anthropic, base, path, Some("a")), "http://h/v1/messages?a");
            }
        }
        assert_eq!(provider_url(Anthropic, "http://h/v2", "messages", None), "http://h/v2/messages");
        assert_eq!(provider_url(OpenAi, "http://h", "responses", None), "http://h/responses");
    }

    #[test]
    fn the_model_and_the_operation_are_read_from_the_path() {
        for (api, path, model, is_metered) in [
            (Anthropic, "messages", None, true),
            (Anthropic, "v1/messages/count_tokens", None, false),
            (Gemini, "v1beta/models/g-3:streamGenerateContent", Some("g-3"), true),
            (Gemini, "v1beta/models/g%3AgenerateContent", Some("g"), true),
            (Gemini, "v1beta/models/g:countTokens", Some("g"), false),
            (Bedrock, "model/us.c-v1%3A0/invoke-with-response-stream", Some("us.c-v1:0"), true),
            (Bedrock, "model/arn:p%2Fx/converse", Some("arn:p/x"), true),
            (Bedrock, "inference-profiles", None, false),
        ] {
            let call = Call::parse(api, path);
            let billing = call.billing(&Method::POST, true, false);
            assert_eq!((call.model.as_deref(), billing == Billing::Metered), (model, is_metered), "{path}");
        }
    }

    #[test]
    fn only_requests_that_are_known_to_be_free_escape_the_count() {
        use Billing::{Free, Uncounted};
        for (method, path, has_body, expected) in [
            (Method::GET, "v1/models", false, Free),
            (Method::HEAD, "", false, Free),
            (Method::GET, "v1/messages/batches/b/results", false, Free),
            (Method::DELETE, "v1/files/f", false, Free),
            (Method::POST, "v1/messages/count_tokens", true, Free),
            (Method::POST, "responses/input_tokens", true, Free),
            (Method::POST, "v1beta/models/g:countTokens", true, Free),
            (Method::POST, "model/c/count-tokens", true, Free),
            (Method::POST, "v1/batches/b/cancel", false, Free),
            (Method::POST, "v1/messages/batches", true, Uncounted),
            (Method::POST, "images/generations", true, Uncounted),
            (Method::POST, "audio/speech", true, Uncounted),
            (Method::POST, "fine_tuning/jobs/j/resume", false, Uncounted),
            (Method::POST, "v1beta/models/g:batchGenerateContent", true, Uncounted),
            (Method::POST, "v1beta/cachedContents", true, Uncounted),
            (Method::POST, "async-invoke", true, Uncounted),
            (Method::POST, "v1/novel", true, Uncounted),
            (Method::GET, "v1/messages", true, Uncounted),
        ] {
            assert_eq!(
                Call::parse(OpenAi, path).billing(&method, has_body, false),
                expected,
                "{method} {path}"
            );
        }
        assert_eq!(Call::parse(OpenAi, "responses").billing(&Method::POST, true, true), Uncounted);
    }
}

//! Makes the test request of `stratavore providers set`, with the HTTP client that the proxy uses for sessions.

use std::time::Duration;

use serde_json::{Value, json};
use stratavore_proto::model_api::{Binding, ModelApi};
use stratavore_proto::v1::{ProviderTestReply, ProviderTestStream};

use crate::diagnosis::{Answer, ModelList, Problem, read_json};
use crate::network::Network;

const TIMEOUT: Duration = Duration::from_secs(22);
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
const PROMPT: &str = "Say OK.";
/// The lowest limit that OpenAI's Responses API accepts.
const OUTPUT_TOKENS: u32 = 16;
const NO_USAGE_WARNING: &str = "the server reports no token usage, so costs and budgets use estimates";

pub async fn test_provider(request: ProviderTestStream) -> ProviderTestReply {
    let test = async {
        let mut probe = Probe::new(&request)?;
        let warnings = probe.run(request.model.as_deref()).await?;
        Ok(ProviderTestReply {
            url: probe.url,
            warnings,
            context_window: probe.context_window,
            ..Default::default()
        })
    };
    let silent = |_| {
        Err(Problem::new(
            format!("{} did not answer within {} seconds", request.url, TIMEOUT.as_secs()),
            "check the URL and the host's network, or add --no-test for a slow server",
        ))
    };
    tokio::time::timeout(TIMEOUT, test).await.unwrap_or_else(silent).unwrap_or_else(
        |Problem { cause, advice }| {
            // A server may repeat the key. A very short one is made up, and would match ordinary words.
            let cause = if request.key.len() < 8 { cause } else { cause.replace(&request.key, "[hidden]") };
            ProviderTestReply { failure: Some(cause), advice, ..Default::default() }
        },
    )
}

struct Probe {
    client: reqwest::Client,
    api: ModelApi,
    url: String,
    key_header: (&'static str, String),
    /// As the server lists it. Coding agents know the official services' models, and may use less than the whole window on purpose.
    context_window: Option<u64>,
}

impl Probe {
    fn new(request: &ProviderTestStream) -> Result<Self, Problem> {
        let api = ModelApi::parse(&request.api)
            .ok_or_else(|| Problem::new("the host does not know this API", "update it"))?;
        let binding = Binding::decode(&request.binding);
        let network = Network::from_env(&binding.network, &request.url).for_url(&request.url);
        let client = network
            .build_client()
            .map_err(|cause| Problem::new(cause, "check HTTPS_PROXY and NODE_EXTRA_CA_CERTS"))?;
        let key_header = match api {
            ModelApi::Anthropic if !binding.uses_bearer => ("x-api-key", request.key.clone()),
            ModelApi::Gemini if !binding.uses_bearer => ("x-goog-api-key", request.key.clone()),
            _ => ("authorization", format!("Bearer {}", request.key)),
        };
        Ok(Self { client, api, url: request.url.clone(), key_header, context_window: None })
    }

    /// Returns the warnings.
    async fn run(&mut self, model: Option<&str>) -> Result<Vec<String>, Problem> {
        let mut answer = self.ask(model).await?;
        if self.api == ModelApi::OpenAi && answer.is_missing() {
            let other = self.url.strip_suffix("/v1").map_or_else(|| format!("{}/v1", self.url), Into::into);
            let given = std::mem::replace(&mut self.url, other);
            match self.ask(model).await? {
                second if second.is_missing() || !second.body.is_object() => self.url = given,
                second => answer = second,
            }
        }
        let Some(model) = model else { return self.judge_list(answer) };
        let mut warnings = Vec::new();
        if self.api == ModelApi::OpenAi {
            let body =
                json!({"model": model, "input": PROMPT, "max_output_tokens": OUTPUT_TOKENS, "store": false});
            let responses = self.send("responses", Some(body)).await?;
            if responses.is_success() && !answer.is_success() {
                warnings.extend((!self.is_official()).then(|| {
                    "the server lacks the Chat Completions API, which OpenCode needs; use --agent codex"
                        .into()
                }));
                answer = responses;
            } else if !responses.is_success() {
                warnings.push(format!(
                    "the Responses API, which Codex needs, answers with {}; if Codex fails too, use --agent opencode",
                    responses.status
                ));
            }
        }
        let list = match tokio::time::timeout(LIST_TIMEOUT, self.ask(None)).await {
            Ok(Ok(listed)) => ModelList(listed.body),
            _ => ModelList::default(),
        };
        if !answer.is_success() {
            return Err(answer.problem(list.unlisted(model)));
        }
        warnings.extend(
            list.unlisted(model)
                .map(|found| format!("{}, so another may have answered; {}", found.cause, found.advice)),
        );
        warnings.extend(list.context_warning(model));
        self.context_window = list.context_window(model).filter(|_| !self.is_official());
        warnings.extend((!answer.reports_usage()).then(|| NO_USAGE_WARNING.into()));
        Ok(warnings)
    }

    fn is_official(&self) -> bool {
        self.url == self.api.default_url()
    }

    fn judge_list(&self, answer: Answer) -> Result<Vec<String>, Problem> {
        if answer.is_missing() {
            return Err(Problem::new(
                format!("there is no list of models at {}", answer.url),
                "check the URL, and name a model with --model",
            ));
        }
        if !answer.is_success() {
            return Err(answer.problem(None));
        }
        let names = ModelList(answer.body).names().unwrap_or_else(|| "no models in its list".into());
        Ok(Vec::from_iter((!self.is_official()).then(|| format!("without --model, only the list of models was tested, and each coding agent asks for its own default model; the server has {names}"))))
    }

    /// Asks the model for a short answer. Without a model, asks for the list of models.
    async fn ask(&self, model: Option<&str>) -> Result<Answer, Problem> {
        let Some(model) = model else {
            let path = match self.api {
                ModelApi::OpenAi => "models",
                ModelApi::Gemini => "v1beta/models",
                ModelApi::Anthropic | ModelApi::Bedrock => "v1/models",
            };
            return self.send(path, None).await;
        };
        let messages = json!([{"role": "user", "content": PROMPT}]);
        let (path, body) = match self.api {
            ModelApi::Anthropic => (
                "v1/messages".into(),
                json!({"model": model, "messages": messages, "max_tokens": OUTPUT_TOKENS}),
            ),
            ModelApi::OpenAi => (
                "chat/completions".into(),
                json!({"model": model, "messages": messages, "max_completion_tokens": OUTPUT_TOKENS}),
            ),
            ModelApi::Gemini => (
                format!("v1beta/models/{model}:generateContent"),
                json!({"contents": [{"role": "user", "parts": [{"text": PROMPT}]}], "generationConfig": {"maxOutputTokens": OUTPUT_TOKENS}}),
            ),
            ModelApi::Bedrock => (
                format!("model/{}/invoke", model.replace('/', "%2F")),
                json!({"anthropic_version": "bedrock-2023-05-31", "messages": messages, "max_tokens": OUTPUT_TOKENS}),
            ),
        };
        self.send(&path, Some(body)).await
    }

    async fn send(&self, path: &str, body: Option<Value>) -> Result<Answer, Problem> {
        let url = format!("{}/{path}", self.url);
        let mut request = body.map_or_else(
            || self.client.get(&url),
            |body| self.client.post(&url).header("content-type", "application/json").body(body.to_string()),
        );
        if self.api == ModelApi::Anthropic {
            request = request.header("anthropic-version", "2023-06-01");
        }
        let response = request.header(self.key_header.0, &self.key_header.1).send().await.map_err(|error| {
let cause = stratavore_settings::format_error_chain(&error.without_url());
let advice = if self.url.starts_with("https://") { "check the URL, and whether it should start with http://; for a company proxy or a private CA, store HTTPS_PROXY or NODE_EXTRA_CA_CERTS with `stratavore secrets set --plain`" } else { "check that the server runs and that the host can reach it; 127.0.0.1 means the host itself" };
Problem::new(format!("{} cannot be reached: {cause}", self.url), advice)
})?;
        Ok(Answer { url, status: response.status(), body: read_json(response).await })
    }
}

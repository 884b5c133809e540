//! Validates a model provider, and converts it for the API.

use stratavore_adapter::providers::CONTEXT_WINDOWS_VARIABLE;
use stratavore_model::identity::secret::{ProviderSettings, SecretRecord};
use stratavore_model::{Rejected, State};
use stratavore_proto::model_api::ModelApi;
use stratavore_proto::v1;
use url::Url;

use super::credentials::Credentials;
use super::id;
use crate::prices;

const TEXT_BYTES_MAX: usize = 1024;
const KEY_BYTES_MAX: usize = 8192;
/// Coding agents do not start without a key, even if the server needs none.
const UNUSED_KEY: &str = "stratavore-no-key-needed";

pub(crate) fn to_proto(row: &SecretRecord, project: &str) -> Option<v1::ModelProvider> {
    let (api, settings) = row.as_provider()?;
    Some(v1::ModelProvider {
        api: api.into(),
        project: project.into(),
        url: settings.url.clone(),
        model: settings.model.clone(),
        bearer: settings.uses_bearer,
        has_key: !row.secret_value.reveal().is_empty(),
        set_at_unix_ms: id::millis_to_proto(row.set_at),
    })
}

/// The variable that tells a coding agent the context windows that it cannot know by itself. Of two limits, the lower one holds.
pub(super) fn context_windows(state: &State, credentials: &Credentials<'_>) -> Option<v1::EnvVar> {
    let mut windows = prices::current(state).map(|prices| prices.own_windows.clone()).unwrap_or_default();
    for (model, tokens) in credentials.context_windows() {
        windows.entry(model.clone()).and_modify(|known| *known = tokens.min(*known)).or_insert(tokens);
    }
    let value = serde_json::to_string(&windows).ok().filter(|_| !windows.is_empty())?;
    Some(v1::EnvVar { name: CONTEXT_WINDOWS_VARIABLE.into(), value })
}

pub(crate) fn parse_api(name: &str) -> Result<ModelApi, Rejected> {
    ModelApi::parse(name).ok_or_else(|| {
        Rejected::bad_argument(
            "api",
            "the API is unknown",
            format!("use one of {}", ModelApi::ALL.map(ModelApi::name).join(", ")),
        )
    })
}

pub(crate) fn settings_from_proto(
    api: ModelApi,
    request: &v1::SetProviderRequest,
) -> Result<ProviderSettings, Rejected> {
    let model = request.model.as_deref().map(str::trim).filter(|model| !model.is_empty());
    if model.is_some_and(|model| model.len() > TEXT_BYTES_MAX || model.contains(char::is_control)) {
        return Err(Rejected::bad_argument(
            "model",
            "the model's name must be one line of at most 1,024 bytes",
            "check the name",
        ));
    }
    if api == ModelApi::Bedrock && model.is_none() {
        return Err(Rejected::bad_argument(
            "model",
            "Bedrock needs a model",
            "give the ID of a model or an inference profile from the Bedrock console",
        ));
    }
    Ok(ProviderSettings {
        url: base_url(api, request.url.as_deref().unwrap_or_else(|| api.default_url()))?,
        model: model.map(Into::into),
        uses_bearer: request.bearer,
        context_window: None,
    })
}

/// `None` if each person brings their own key.
pub(crate) fn key_from_proto(request: &v1::SetProviderRequest) -> Result<Option<String>, Rejected> {
    let refuse = |message, advice| Err(Rejected::bad_argument("key", message, advice));
    match request.key.as_deref().map(str::trim) {
        None if request.project.is_empty() => {
            refuse("a personal provider needs a key", "give one, or an empty one if the server needs none")
        }
        None => Ok(None),
        Some("") => Ok(Some(UNUSED_KEY.into())),
        Some(key) if key.len() > KEY_BYTES_MAX || !key.bytes().all(|byte| byte.is_ascii_graphic()) => refuse(
            "the key has spaces, line breaks or non-ASCII characters, or is longer than 8 KiB",
            "give only the key itself",
        ),
        Some(key) if key.starts_with("sk-ant-oat") => refuse(
            "that is the token of a Claude subscription, not an API key",
            "store it with `stratavore secrets set CLAUDE_CODE_OAUTH_TOKEN`",
        ),
        Some(key) => Ok(Some(key.into())),
    }
}

/// The URL as the API's clients expect it. People paste it with or without the version and the request's path.
fn base_url(api: ModelApi, text: &str) -> Result<String, Rejected> {
    let refusal = |message| {
        Rejected::bad_argument(
            "url",
            message,
            "write it like https://llm.example.com or http://127.0.0.1:8080",
        )
    };
    if text.len() > TEXT_BYTES_MAX {
        return Err(refusal("the URL is longer than 1,024 bytes"));
    }
    let url = Url::parse(text.trim())
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or_else(|| refusal("the URL is not a valid http:// or https:// address"))?;
    if !url.username().is_empty()
        || url.password().is_some()
        || url.query().is_some()
        || url.fragment().is_some()
    {
        return Err(refusal("the URL cannot have a user name, a password, a query or a fragment"));
    }
    let suffixes: &[&str] = match api {
        ModelApi::Anthropic => &["/messages", "/v1"],
        ModelApi::OpenAi => &["/chat/completions", "/responses"],
        ModelApi::Gemini => &["/models", "/v1beta", "/v1"],
        ModelApi::Bedrock => &[],
    };
    let path = suffixes
        .iter()
        .fold(url.path().trim_end_matches('/'), |path, suffix| path.strip_suffix(suffix).unwrap_or(path));
    Ok(url.origin().ascii_serialization()
        + if path.is_empty() && api == ModelApi::OpenAi { "/v1" } else { path })
}

#[cfg(test)]
mod tests {
    use super::ModelApi::{Anthropic, Gemini, OpenAi};

    #[test]
    fn a_url_is_accepted_as_people_paste_it() {
        for (api, text, expected) in [
            (Anthropic, " HTTP://Box:80/v1/ ", Some("http://box")),
            (Anthropic, "https://g/a/v1/messages", Some("https://g/a")),
            (OpenAi, "http://box:1", Some("http://box:1/v1")),
            (OpenAi, "http://box/v4/chat/completions", Some("http://box/v4")),
            (Gemini, "http://[::1]/v1beta", Some("http://[::1]")),
            (OpenAi, "box:8080", None),
            (OpenAi, "", None),
            (OpenAi, "http://a:b@box", None),
            (Gemini, "http://box?key=k", None),
        ] {
            assert_eq!(super::base_url(api, text).ok().as_deref(), expected, "{text}");
        }
    }
}

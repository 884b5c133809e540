//! Chooses OpenCode's model. Left alone, OpenCode would send the code to its own hosted service.

use serde_json::{Value, json};

use crate::home::json;
use crate::providers::{DEFAULT_API_VARIABLE, model_variable, proxied_url};
use crate::{Env, Error, Result};

pub(super) const CONFIG_VARIABLE: &str = "OPENCODE_CONFIG_CONTENT";
pub(super) const HOSTED_PREFIX: &str = "opencode/";

/// How OpenCode reaches one model API.
struct Api {
    name: &'static str,
    /// OpenCode's own provider for the official service, which knows the models' limits.
    built_in: &'static str,
    official_url: &'static str,
    package: &'static str,
    url_variable: &'static str,
    version: &'static str,
    key_variable: &'static str,
}

const APIS: &[Api] = &[
    Api {
        name: "anthropic",
        built_in: "anthropic",
        official_url: "https://api.anthropic.com",
        package: "@ai-sdk/anthropic",
        url_variable: "ANTHROPIC_BASE_URL",
        version: "/v1",
        key_variable: "ANTHROPIC_API_KEY",
    },
    Api {
        name: "openai",
        built_in: "openai",
        official_url: "https://api.openai.com/v1",
        package: "@ai-sdk/openai-compatible",
        url_variable: "OPENAI_BASE_URL",
        version: "",
        key_variable: "OPENAI_API_KEY",
    },
    Api {
        name: "gemini",
        built_in: "google",
        official_url: "https://generativelanguage.googleapis.com",
        package: "@ai-sdk/google",
        url_variable: "GOOGLE_GEMINI_BASE_URL",
        version: "/v1beta",
        key_variable: "GEMINI_API_KEY",
    },
];

/// The value for [`CONFIG_VARIABLE`], or `None` if neither `--model` nor a stored provider says anything.
pub(super) fn configuration(asked: Option<&str>, env: Env) -> Result<Option<Value>> {
    let available = Vec::from_iter(APIS.iter().filter(|api| env(api.url_variable).is_some()));
    let named = |name: &str| available.iter().copied().find(|api| api.name == name || api.built_in == name);
    let preferred = env(DEFAULT_API_VARIABLE).and_then(|name| named(&name));
    let prefixed =
        asked.and_then(|model| model.split_once('/')).and_then(|(name, model)| Some((named(name)?, model)));
    let mut config = env(CONFIG_VARIABLE)
        .and_then(|text| json::parse(text.as_bytes()))
        .filter(Value::is_object)
        .unwrap_or_else(|| json!({}));
    match (prefixed, asked, preferred, &available[..]) {
        (Some((api, model)), ..) => api.select(Some(model), env, &mut config),
        (_, None, None, _) => return Ok(None),
        (_, None, Some(api), _) => api.select(env(&model_variable(api.name)).as_deref(), env, &mut config),
        (_, Some(model), _, _)
            if model.starts_with(HOSTED_PREFIX) || (preferred.is_none() && model.contains('/')) =>
        {
            config["model"] = model.into()
        }
        (_, Some(_), Some(api), _) | (_, Some(_), None, &[api]) => api.select(asked, env, &mut config),
        (_, Some(model), None, _) => {
            return Err(Error::Invalid(format!(
                "OpenCode needs to know who serves {model}. Write it like `--model anthropic/{model}`, or run `stratavore providers set`"
            )));
        }
    }
    Ok(Some(config))
}

impl Api {
    fn select(&self, model: Option<&str>, env: Env, config: &mut Value) {
        let url = env(self.url_variable).unwrap_or_default();
        let url = url.trim_end_matches('/');
        let options = json!({"baseURL": format!("{}{}", url.strip_suffix(self.version).unwrap_or(url), self.version), "apiKey": format!("{{env:{}}}", self.key_variable)});
        let mut provider = json!({"options": options});
        let is_official =
            proxied_url(self.url_variable, env).is_none_or(|url| url.is_empty() || url == self.official_url);
        let id = if is_official || model.is_none() {
            self.built_in.into()
        } else {
            format!("stratavore-{}", self.name)
        };
        if let Some(model) = model {
            provider["models"] = json!({model: {}});
            if let Some(tokens) = crate::providers::context_window(Some(model), env) {
                // OpenCode needs both limits, and keeps the second one free for the answer.
                provider["models"][model]["limit"] =
                    json!({"context": tokens, "output": (tokens / 4).min(32_000)});
            }
            config["model"] = format!("{id}/{model}").into();
            if !is_official {
                provider["npm"] = self.package.into();
            }
        }
        config["enabled_providers"] = json!([id]);
        json::merge(config, &json!({"provider": {id: provider}}));
    }
}

/// Why a conversation must not use `model`, which OpenCode has picked with its merged configuration `config`.
pub(super) fn objection(model: &str, config: &Value) -> Option<String> {
    let provider_of = |model: &str| model.split('/').next().map(str::to_owned);
    let of_agents = config["agent"].as_object().into_iter().flatten().map(|(_, agent)| &agent["model"]);
    let is_chosen = of_agents
        .chain([&config["model"]])
        .filter_map(Value::as_str)
        .any(|chosen| provider_of(chosen) == provider_of(model))
        || config["enabled_providers"] == json!([provider_of(model)]);
    match config["model"].as_str() {
_ if is_chosen => None,
Some(chosen) => Some(format!("OpenCode cannot use {chosen}, and would use {model} instead, so nothing was sent. Check the model's name and its provider's key.")),
None => model.starts_with(HOSTED_PREFIX).then(|| "OpenCode has no model, and would use its own hosted service, so nothing was sent. Choose one with --model, or run `stratavore providers set`.".into()),
}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_belongs_to_the_provider_that_the_person_chose() {
        let own = "OPENAI_BASE_URL=p STRATAVORE_REPLACED_OPENAI_BASE_URL=u STRATAVORE_MODEL_API=openai STRATAVORE_OPENAI_MODEL=anthropic/d ANTHROPIC_BASE_URL=p";
        for (variables, asked, expected) in [
            (own, None, Some("stratavore-openai/anthropic/d")),
            (own, Some("Qwen/m"), Some("stratavore-openai/Qwen/m")),
            (own, Some("anthropic/m"), Some("anthropic/m")),
            (own, Some("opencode/m"), Some("opencode/m")),
            ("ANTHROPIC_BASE_URL=p", Some("m"), Some("anthropic/m")),
            ("", Some("groq/m"), Some("groq/m")),
            ("ANTHROPIC_BASE_URL=p OPENAI_BASE_URL=p", Some("m"), None),
            ("ANTHROPIC_BASE_URL=p", None, None),
        ] {
            let env = |name: &str| {
                variables
                    .split(' ')
                    .find_map(|pair| Some(pair.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
            };
            assert_eq!(
                configuration(asked, &env).ok().flatten().unwrap_or_default()["model"].as_str(),
                expected
            );
        }
    }

    #[test]
    fn opencode_may_not_change_the_provider() {
        for (model, config, is_refused) in [
            ("opencode/m", Value::Null, true),
            ("opencode/m", json!({"model": "opencode/m"}), false),
            ("anthropic/m", json!({"model": "mine/m"}), true),
            ("anthropic/m", json!({}), false),
            ("a/m", json!({"model": "b/m", "agent": {"build": {"model": "a/m"}}}), false),
        ] {
            assert_eq!(objection(model, &config).is_some(), is_refused, "{model} {config}");
        }
    }
}

//! Model providers as coding agents see them: the variables for a stored provider, and the one in an agent's own settings.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::home::json;
use crate::{CodingAgent, Env, Kind};

/// Names the API of the preferred provider, for a coding agent that can use several.
pub const DEFAULT_API_VARIABLE: &str = "STRATAVORE_MODEL_API";

/// Holds a JSON object with the context windows, in tokens, of the models that a coding agent cannot know.
pub const CONTEXT_WINDOWS_VARIABLE: &str = "STRATAVORE_CONTEXT_WINDOWS";

/// A coding agent that knows the window compacts its conversation in time.
pub(crate) fn context_window(model: Option<&str>, env: Env) -> Option<u64> {
    json::parse(env(CONTEXT_WINDOWS_VARIABLE)?.as_bytes())?.get(model?)?.as_u64()
}

/// The variable with the default model of the provider for `api`.
pub fn model_variable(api: &str) -> String {
    format!("STRATAVORE_{}_MODEL", api.to_uppercase())
}

/// The model of a stored provider, for Claude Code and Codex. It replaces the one in the transcript, which may be that of an earlier
/// provider, or a name that a gateway answers with but does not accept.
pub(crate) fn default_model(kind: Kind, env: Env) -> Option<String> {
    let of_provider = |api| env(&model_variable(api));
    match kind {
        // The project file and `-e` can override this variable.
        Kind::Claude => {
            of_provider("anthropic").or_else(|| of_provider("bedrock")).and_then(|_| env("ANTHROPIC_MODEL"))
        }
        Kind::Codex => of_provider("openai"),
        Kind::Acp | Kind::Command => None,
    }
}

/// The URL behind the model proxy, if `url_variable` was pointed at the proxy.
pub(crate) fn proxied_url(url_variable: &str, env: Env) -> Option<String> {
    env(&format!("STRATAVORE_REPLACED_{url_variable}"))
}

/// Whether `url_variable` of this process points at the model proxy.
pub(crate) fn is_proxied(url_variable: &str) -> bool {
    // The value is empty for an official service.
    proxied_url(url_variable, &|name| std::env::var(name).ok()).is_some()
}

/// A provider that a person has configured for a coding agent on their own machine.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct OwnProvider {
    pub file: PathBuf,
    pub api: &'static str,
    /// `None` if the settings choose only a model.
    pub url: Option<String>,
    pub model: Option<String>,
    /// The key that the same file has or names.
    pub key: Option<String>,
    pub uses_bearer: bool,
    /// Whether a session can get a key for this URL without a stored provider.
    pub brings_login: bool,
}

impl std::fmt::Debug for OwnProvider {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("OwnProvider").field("file", &self.file).finish_non_exhaustive()
    }
}

type Parser = fn(&str, Env) -> Option<OwnProvider>;

impl CodingAgent {
    /// Looks through the agent's settings, from the most specific file to the least. `read` returns a file's text.
    pub fn own_provider(
        &self,
        repository: Option<&Path>,
        env: Env,
        read: &dyn Fn(&Path) -> Option<String>,
    ) -> Option<OwnProvider> {
        let folder = |variable: &str, default: &str| {
            env(variable).map(PathBuf::from).or_else(|| Some(Path::new(&env("HOME")?).join(default)))
        };
        let (files, parse): (Vec<PathBuf>, Parser) = match self.program {
            "claude" => {
                let local = repository.into_iter().flat_map(|root| {
                    [".claude/settings.local.json", ".claude/settings.json"].map(|file| root.join(file))
                });
                (
                    local.chain([folder("CLAUDE_CONFIG_DIR", ".claude")?.join("settings.json")]).collect(),
                    of_claude,
                )
            }
            "codex" => (vec![folder("CODEX_HOME", ".codex")?.join("config.toml")], of_codex),
            "opencode" => {
                let folder = folder("XDG_CONFIG_HOME", ".config")?.join("opencode");
                (vec![folder.join("opencode.jsonc"), folder.join("opencode.json")], of_opencode)
            }
            "gemini" => (vec![folder("GEMINI_CLI_HOME", "")?.join(".gemini/.env")], of_gemini),
            _ => return None,
        };
        files
            .into_iter()
            .find_map(|file| parse(&read(&file)?, env).map(|found| OwnProvider { file, ..found }))
    }
}

fn text_of(value: &Value) -> Option<String> {
    value.as_str().filter(|text| !text.is_empty()).map(Into::into)
}

fn of_claude(text: &str, _: Env) -> Option<OwnProvider> {
    let settings = json::parse(text.as_bytes())?;
    let variable = |name: &str| text_of(&settings["env"][name]);
    let token = variable("ANTHROPIC_AUTH_TOKEN");
    Some(OwnProvider {
        api: "anthropic",
        url: Some(variable("ANTHROPIC_BASE_URL")?),
        model: variable("ANTHROPIC_MODEL"),
        uses_bearer: token.is_some(),
        key: token.or_else(|| variable("ANTHROPIC_API_KEY")),
        brings_login: settings["apiKeyHelper"].is_string(),
        ..OwnProvider::default()
    })
}

fn of_codex(text: &str, env: Env) -> Option<OwnProvider> {
    let settings: toml_edit::DocumentMut = text.parse().ok()?;
    let top = |key: &str| settings.get(key)?.as_str();
    let of_provider =
        |key: &str| settings.get("model_providers")?.get(top("model_provider")?)?.get(key)?.as_str();
    Some(OwnProvider {
        api: "openai",
        url: Some(of_provider("base_url").or_else(|| top("openai_base_url"))?.into()),
        model: top("model").map(Into::into),
        key: of_provider("experimental_bearer_token")
            .map(Into::into)
            .or_else(|| env(of_provider("env_key")?)),
        brings_login: of_provider("base_url").is_some() && of_provider("env_key") != Some("OPENAI_API_KEY"),
        ..OwnProvider::default()
    })
}

fn of_opencode(text: &str, env: Env) -> Option<OwnProvider> {
    let settings = json::parse(text.as_bytes())?;
    let (name, model) = settings["model"].as_str()?.split_once('/')?;
    let provider = &settings["provider"][name];
    let option = |key: &str| {
        let value = text_of(&provider["options"][key]).filter(|value| !value.starts_with("{file:"))?;
        value
            .strip_prefix("{env:")
            .and_then(|rest| rest.strip_suffix('}'))
            .map_or_else(|| Some(value.clone()), env)
    };
    let url = option("baseURL");
    let api = match provider["npm"].as_str().unwrap_or(name).trim_start_matches("@ai-sdk/") {
        "anthropic" => "anthropic",
        "google" => "gemini",
        _ => "openai",
    };
    let model = if url.is_some() { model.into() } else { format!("{name}/{model}") };
    Some(OwnProvider {
        api,
        url,
        model: Some(model),
        key: option("apiKey"),
        brings_login: true,
        ..OwnProvider::default()
    })
}

fn of_gemini(text: &str, _: Env) -> Option<OwnProvider> {
    let variable = |name: &str| {
        let mut pairs =
            text.lines().rev().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
        shlex::split(pairs.find(|(key, _)| key.trim() == name)?.1)?.into_iter().next()
    };
    Some(OwnProvider {
        api: "gemini",
        url: Some(variable("GOOGLE_GEMINI_BASE_URL")?),
        model: variable("GEMINI_MODEL"),
        key: variable("GEMINI_API_KEY"),
        ..OwnProvider::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_in_each_agents_settings_is_found_with_its_own_key() {
        let env = |name: &str| match name {
            "HOME" => Some("/h".into()),
            "MINE" | "ANTHROPIC_API_KEY" => Some("k".into()),
            _ => None,
        };
        for (program, file, text, expected) in [
            (
                "claude",
                "/h/.claude/settings.json",
                r#"{"env": {"ANTHROPIC_BASE_URL": "u", "ANTHROPIC_MODEL": "m", "ANTHROPIC_AUTH_TOKEN": "k"}}"#,
                Some("u m k"),
            ),
            ("claude", "/r/.claude/settings.json", r#"{"env": {"ANTHROPIC_BASE_URL": "u"}}"#, Some("u - -")),
            ("claude", "/h/.claude/settings.json", r#"{"model": "opus"}"#, None),
            (
                "codex",
                "/h/.codex/config.toml",
                "model='m'\nmodel_provider='a'\n[model_providers.a]\nbase_url='u'\nenv_key='MINE'",
                Some("u m k"),
            ),
            ("codex", "/h/.codex/config.toml", "[model_providers.a]\nbase_url='u'", None),
            (
                "opencode",
                "/h/.config/opencode/opencode.json",
                r#"{"model": "a/m", "provider": {"a": {"options": {"baseURL": "u", "apiKey": "{env:MINE}"}}}}"#,
                Some("u m k"),
            ),
            (
                "opencode",
                "/h/.config/opencode/opencode.jsonc",
                "// mine\n{\"model\": \"anthropic/m\",}",
                Some("- anthropic/m -"),
            ),
            (
                "gemini",
                "/h/.gemini/.env",
                "export GOOGLE_GEMINI_BASE_URL='u' # mine\r\nGEMINI_API_KEY = k\r\n",
                Some("u - k"),
            ),
        ] {
            let read = |path: &Path| (path == Path::new(file)).then(|| text.into());
            let found =
                CodingAgent::of_program(program).unwrap().own_provider(Some("/r".as_ref()), &env, &read);
            let shown = found.map(|found| {
                [found.url, found.model, found.key].map(|part| part.unwrap_or_else(|| "-".into())).join(" ")
            });
            assert_eq!(shown.as_deref(), expected, "{text}");
        }
    }
}

//! Configures the model endpoint and the login of Codex. Codex records the name of the provider with which a conversation began,
//! and always resumes it with that name. So on each machine this file defines that name to mean the endpoint that should be used
//! there.

use serde_json::json;

use super::plan::quoted;
use super::{Codex, LOGIN};
use crate::Start;
use crate::adapter::{Adapter, Host, Launch};
use crate::arguments::Arguments;
use crate::home::toml;

const NO_LOGIN: &str =
    "Codex has no login on this host. Give all hosts one with `stratavore secrets set OPENAI_API_KEY`.";
/// Codex's built-in provider cannot be redefined, and reads its key only from a file.
const BUILT_IN: &str = "openai";
/// The provider name for a new conversation whose endpoint comes from `OPENAI_BASE_URL`.
const STRATAVORE_PROVIDER: &str = "stratavore";
const KEY_FILE: &str = "run/auth.json";
/// The provider setting that makes Codex use its login file instead of a key from the environment.
const USE_LOGIN_FILE: &str = "requires_openai_auth=true";

/// Returns the `-c` settings that select the provider, and adds the login to `launch`. `user_config` is the text of the user's
/// `config.toml`.
pub(super) fn settings(
    start: &Start,
    host: &Host,
    user_args: &Arguments,
    user_config: &str,
    launch: &mut Launch,
) -> Vec<String> {
    let key = ["CODEX_API_KEY", "OPENAI_API_KEY"].into_iter().find(|name| (host.env)(name).is_some());
    let login = Codex.properties().default_home(host.env).map(|home| home.join(LOGIN));
    launch.login = login.filter(|file| key.is_none() && (host.read)(file).is_some());
    let logged_in = launch.login.is_some() || (host.read)(&start.dir.join(LOGIN)).is_some();
    if user_args.has("--oss") || user_args.typed().any(|word| word.contains("model_provider=")) {
        return Vec::new();
    }
    let profile = user_args.options.iter().find(|it| matches!(it.name.as_str(), "-p" | "--profile"));
    let profile =
        profile.and_then(|it| (host.read)(&start.dir.join(format!("{}.config.toml", it.value.as_ref()?))));
    let chosen = profile.and_then(|text| toml::word(&String::from_utf8_lossy(&text), "model_provider"));
    let chosen = chosen.or_else(|| toml::word(user_config, "model_provider"));
    let url = (host.env)("OPENAI_BASE_URL");
    let name_for_new_conversation =
        if url.is_some() { STRATAVORE_PROVIDER } else { chosen.as_deref().unwrap_or(BUILT_IN) };
    let name = host.provider.as_deref().unwrap_or(name_for_new_conversation);
    let mut settings = vec![format!("model_provider={}", quoted(name))];
    let defined =
        chosen.as_deref() == Some(name) || toml::table(user_config, "model_providers", name).is_some();
    if name == BUILT_IN {
        settings.extend(url.map(|url| format!("openai_base_url={}", quoted(&url))));
        if let Some(key) = key.and_then(host.env) {
            launch.files.push((KEY_FILE, json!({"OPENAI_API_KEY": key}).to_string()));
            launch.login = Some(start.dir.join(KEY_FILE));
        }
    } else if defined && url.is_none() {
        return settings;
    } else {
        let login = match key {
            None if logged_in => USE_LOGIN_FILE.to_owned(),
            _ => format!("env_key={}", quoted(key.unwrap_or("OPENAI_API_KEY"))),
        };
        settings.push(definition(name, url, &login, user_config));
    }
    launch.notes.extend((key.is_none() && !logged_in).then(|| NO_LOGIN.to_owned()));
    settings
}

/// The setting that defines the provider `name`. Without `url`, it gets the endpoint that the user's configuration selects.
fn definition(name: &str, url: Option<String>, login: &str, user_config: &str) -> String {
    let default_provider = toml::word(user_config, "model_provider").filter(|_| url.is_none());
    let fields = default_provider
        .and_then(|default_provider| toml::table(user_config, "model_providers", &default_provider))
        .unwrap_or_else(|| {
            let url = url.or_else(|| toml::word(user_config, "openai_base_url"));
            let url = url.map(|url| format!(",base_url={}", quoted(&url))).unwrap_or_default();
            format!("name={},{login}{url}", quoted(name))
        });
    format!("model_providers.{name}={{{fields}}}")
}

/// The options that `codex resume` needs on the user's own machine to resume a conversation that began with the provider `name`.
pub(super) fn local_options(name: &str, user_config: &str) -> String {
    if toml::word(user_config, "model_provider").as_deref().unwrap_or(BUILT_IN) == name {
        String::new()
    } else if name == BUILT_IN || toml::table(user_config, "model_providers", name).is_some() {
        format!(" -c model_provider={name}")
    } else {
        format!(
            " -c model_provider={name} -c '{}'",
            definition(name, None, USE_LOGIN_FILE, user_config).replace('\'', r"'\''")
        )
    }
}

/// Whether the user's arguments or configuration select a provider or endpoint. `has_url` is true if the environment names an
/// endpoint, which takes precedence over the configuration.
pub(super) fn has_own_route(start: &Start, host: &Host, has_url: bool) -> bool {
    let user_args = super::GRAMMAR.parse(&start.command);
    let profile = user_args.options.iter().find(|it| matches!(it.name.as_str(), "-p" | "--profile"));
    let profile = profile.and_then(|it| Some(format!("{}.config.toml", it.value.as_ref()?)));
    let selects_endpoint = |file: &str| {
        let text = (host.read)(&start.dir.join(file)).unwrap_or_default();
        let word = |key| toml::word(&String::from_utf8_lossy(&text), key);
        word("model_provider").is_some_and(|name| name != BUILT_IN) || word("openai_base_url").is_some()
    };
    user_args.has("--oss")
        || user_args.typed().any(|word| word.contains("model_provider=") || word.contains("openai_base_url="))
        || (!has_url
            && (selects_endpoint("config.toml") || profile.is_some_and(|file| selects_endpoint(&file))))
}

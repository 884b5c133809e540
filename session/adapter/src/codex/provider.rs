//! Configures where Codex sends its model requests and which credentials (its *login*) it uses. In Codex's configuration, a
//! *provider* is a named model endpoint.
//!
//! Codex records the name of the provider with which a conversation began, and always resumes the conversation with that name.
//! The right endpoint can differ between machines, so the provider of that name is defined anew on each machine.

use serde_json::json;

use super::plan::toml_string;
use super::{CREDENTIALS_FILE, Codex};
use crate::Start;
use crate::adapter::{Adapter, Host, Launch};
use crate::arguments::Arguments;
use crate::home::toml;

const NO_LOGIN_WARNING: &str = "Codex has no login on this host. To give all hosts an API key, run `stratavore secrets set OPENAI_API_KEY`.";
/// The name of Codex's built-in provider. This provider cannot be redefined, and reads its API key only from a file.
const BUILT_IN_PROVIDER: &str = "openai";
/// The provider name for a new conversation whose endpoint comes from `OPENAI_BASE_URL`.
const STRATAVORE_PROVIDER: &str = "stratavore";
/// The file in which the built-in provider is given an API key from the environment. The path is relative to `start.dir`, the
/// session's private home directory for Codex.
const KEY_FILE: &str = "run/auth.json";
/// The provider setting that makes Codex use its login file instead of a key from the environment.
const USE_LOGIN_FILE: &str = "requires_openai_auth=true";
pub(crate) const KEY_VARIABLES: [&str; 2] = ["CODEX_API_KEY", "OPENAI_API_KEY"];

pub(crate) fn is_logged_in(home: &std::path::Path) -> bool {
    home.join(".codex").join(CREDENTIALS_FILE).exists()
}

/// Returns the settings that select the provider, as values for Codex's `-c` option, and adds the login to `launch`.
///
/// `start` describes the session to start, and `host` reads this machine's environment and files. `launch` collects what Codex is
/// started with. `user_config` is the text of the user's `config.toml`.
pub(super) fn configure_provider(
    start: &Start,
    host: &Host,
    user_args: &Arguments,
    user_config: &str,
    launch: &mut Launch,
) -> Vec<String> {
    let key_variable = KEY_VARIABLES.into_iter().find(|name| (host.env)(name).is_some());
    // The default home is the directory that Codex uses when the user runs it without Stratavore.
    let default_login_file =
        Codex.properties().default_home(host.env).map(|home| home.join(CREDENTIALS_FILE));
    // The session's private home gets a link to the file in `launch.login`.
    launch.login = default_login_file.filter(|file| key_variable.is_none() && (host.read)(file).is_some());
    let logged_in = launch.login.is_some() || (host.read)(&start.dir.join(CREDENTIALS_FILE)).is_some();
    // The user's arguments already select a provider. `--oss` selects a local open-source model.
    if user_args.has_option("--oss") || user_args.option_words().any(|word| word.contains("model_provider="))
    {
        return Vec::new();
    }
    let configured_provider = profile_config(start, host, user_args)
        .and_then(|text| toml::shell_safe_value(&text, "model_provider"));
    let configured_provider =
        configured_provider.or_else(|| toml::shell_safe_value(user_config, "model_provider"));
    let url = (host.env)("OPENAI_BASE_URL");
    let name_for_new_conversation = if url.is_some() {
        STRATAVORE_PROVIDER
    } else {
        configured_provider.as_deref().unwrap_or(BUILT_IN_PROVIDER)
    };
    // `host.provider` is set when a conversation is resumed, and names the provider with which it began.
    let name = host.provider.as_deref().unwrap_or(name_for_new_conversation);
    let mut settings = vec![format!("model_provider={}", toml_string(name))];
    let is_defined_by_user = configured_provider.as_deref() == Some(name)
        || toml::inline_table_content(user_config, "model_providers", name).is_some();
    if name == BUILT_IN_PROVIDER {
        settings.extend(url.map(|url| format!("openai_base_url={}", toml_string(&url))));
        if let Some(key) = key_variable.and_then(host.env) {
            launch.files.push((KEY_FILE, json!({"OPENAI_API_KEY": key}).to_string()));
            launch.login = Some(start.dir.join(KEY_FILE));
        }
    } else if is_defined_by_user && url.is_none() {
        return settings;
    } else {
        let login_setting = match key_variable {
            None if logged_in => USE_LOGIN_FILE.to_owned(),
            _ => format!("env_key={}", toml_string(key_variable.unwrap_or("OPENAI_API_KEY"))),
        };
        settings.push(provider_definition(name, url, &login_setting, user_config));
    }
    launch.warnings.extend((key_variable.is_none() && !logged_in).then(|| NO_LOGIN_WARNING.to_owned()));
    settings
}

/// The text of the selected profile: a named configuration file whose settings take precedence over `config.toml`.
pub(super) fn profile_config(start: &Start, host: &Host, user_args: &Arguments) -> Option<String> {
    let option =
        user_args.options.iter().find(|option| matches!(option.name.as_str(), "-p" | "--profile"))?;
    let bytes = (host.read)(&start.dir.join(format!("{}.config.toml", option.value.as_ref()?)))?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the setting that defines the provider `name`. Without `url`, the provider gets the endpoint that the user's
/// configuration selects.
fn provider_definition(name: &str, url: Option<String>, login_setting: &str, user_config: &str) -> String {
    let default_provider = toml::shell_safe_value(user_config, "model_provider").filter(|_| url.is_none());
    let fields = default_provider
        .and_then(|default_provider| {
            toml::inline_table_content(user_config, "model_providers", &default_provider)
        })
        .unwrap_or_else(|| {
            let url = url.or_else(|| toml::shell_safe_value(user_config, "openai_base_url"));
            let url = url.map(|url| format!(",base_url={}", toml_string(&url))).unwrap_or_default();
            format!("name={},{login_setting}{url}", toml_string(name))
        });
    format!("model_providers.{name}={{{fields}}}")
}

/// The options that `codex resume` needs on the user's own machine to resume a conversation that began with the provider `name`.
pub(super) fn local_resume_options(name: &str, user_config: &str) -> String {
    if toml::shell_safe_value(user_config, "model_provider").as_deref().unwrap_or(BUILT_IN_PROVIDER) == name {
        String::new()
    } else if name == BUILT_IN_PROVIDER
        || toml::inline_table_content(user_config, "model_providers", name).is_some()
    {
        format!(" -c model_provider={name}")
    } else {
        format!(
            " -c model_provider={name} -c {}",
            crate::shell::quote(&provider_definition(name, None, USE_LOGIN_FILE, user_config))
        )
    }
}

/// Whether the user's arguments or configuration select a provider or endpoint. `has_url` is true if the environment names an
/// endpoint, which takes precedence over the configuration.
///
/// If the result is true, Stratavore does not route Codex's model requests through its own proxy.
pub(super) fn has_own_endpoint_or_proxy(start: &Start, host: &Host, has_url: bool) -> bool {
    let user_args = super::GRAMMAR.parse(&start.command);
    let profile = user_args.options.iter().find(|option| matches!(option.name.as_str(), "-p" | "--profile"));
    let profile_file = profile.and_then(|option| Some(format!("{}.config.toml", option.value.as_ref()?)));
    let selects_endpoint = |file: &str| {
        let text = (host.read)(&start.dir.join(file)).unwrap_or_default();
        let value_of = |key| toml::shell_safe_value(&String::from_utf8_lossy(&text), key);
        value_of("model_provider").is_some_and(|name| name != BUILT_IN_PROVIDER)
            || value_of("openai_base_url").is_some()
    };
    user_args.has_option("--oss")
        || user_args
            .option_words()
            .any(|word| word.contains("model_provider=") || word.contains("openai_base_url="))
        || (!has_url
            && (selects_endpoint("config.toml") || profile_file.is_some_and(|file| selects_endpoint(&file))))
}

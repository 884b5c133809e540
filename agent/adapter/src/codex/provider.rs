//! Configures Codex's endpoint and login. A Codex thread is permanently bound to the name of its first provider, so wherever it is
//! resumed, that name is redefined to fit the machine.

use serde_json::json;

use super::plan::quoted;
use super::{Codex, LOGIN};
use crate::Start;
use crate::adapter::{Adapter, Host, Launch};
use crate::arguments::Arguments;
use crate::home::toml;

const NO_LOGIN: &str =
    "Codex has no login on this host. Give all hosts one with `stratavore secrets set OPENAI_API_KEY`.";
/// This provider cannot be redefined, and reads its key only from a file.
const BUILT_IN: &str = "openai";
const OURS: &str = "stratavore";
const KEY_FILE: &str = "run/auth.json";
const BY_LOGIN: &str = "requires_openai_auth=true";

pub(super) fn settings(
    start: &Start,
    host: &Host,
    own: &Arguments,
    personal: &str,
    launch: &mut Launch,
) -> Vec<String> {
    let key = ["CODEX_API_KEY", "OPENAI_API_KEY"].into_iter().find(|name| (host.env)(name).is_some());
    let login = Codex.facts().usual_home(host.env).map(|home| home.join(LOGIN));
    launch.login = login.filter(|file| key.is_none() && (host.read)(file).is_some());
    let logged_in = launch.login.is_some() || (host.read)(&start.dir.join(LOGIN)).is_some();
    if own.has("--oss") || own.typed().any(|word| word.contains("model_provider=")) {
        return Vec::new();
    }
    let profile = own.options.iter().find(|it| matches!(it.name.as_str(), "-p" | "--profile"));
    let profile =
        profile.and_then(|it| (host.read)(&start.dir.join(format!("{}.config.toml", it.value.as_ref()?))));
    let chosen = profile.and_then(|text| toml::word(&String::from_utf8_lossy(&text), "model_provider"));
    let chosen = chosen.or_else(|| toml::word(personal, "model_provider"));
    let url = (host.env)("OPENAI_BASE_URL");
    let fresh = if url.is_some() { OURS } else { chosen.as_deref().unwrap_or(BUILT_IN) };
    let name = host.provider.as_deref().unwrap_or(fresh);
    let mut settings = vec![format!("model_provider={}", quoted(name))];
    let defined = chosen.as_deref() == Some(name) || toml::table(personal, "model_providers", name).is_some();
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
            None if logged_in => BY_LOGIN.to_owned(),
            _ => format!("env_key={}", quoted(key.unwrap_or("OPENAI_API_KEY"))),
        };
        settings.push(definition(name, url, &login, personal));
    }
    launch.notes.extend((key.is_none() && !logged_in).then(|| NO_LOGIN.to_owned()));
    settings
}

/// Without `url`, the name stands for what the person's configuration uses.
fn definition(name: &str, url: Option<String>, login: &str, personal: &str) -> String {
    let usual = toml::word(personal, "model_provider").filter(|_| url.is_none());
    let fields =
        usual.and_then(|usual| toml::table(personal, "model_providers", &usual)).unwrap_or_else(|| {
            let url = url.or_else(|| toml::word(personal, "openai_base_url"));
            let url = url.map(|url| format!(",base_url={}", quoted(&url))).unwrap_or_default();
            format!("name={},{login}{url}", quoted(name))
        });
    format!("model_providers.{name}={{{fields}}}")
}

/// What a shell command on the laptop needs to resume a thread of this provider.
pub(super) fn local_options(name: &str, personal: &str) -> String {
    if toml::word(personal, "model_provider").as_deref().unwrap_or(BUILT_IN) == name {
        String::new()
    } else if name == BUILT_IN || toml::table(personal, "model_providers", name).is_some() {
        format!(" -c model_provider={name}")
    } else {
        format!(
            " -c model_provider={name} -c '{}'",
            definition(name, None, BY_LOGIN, personal).replace('\'', r"'\''")
        )
    }
}

pub(super) fn has_own_route(start: &Start, host: &Host, has_url: bool) -> bool {
    let own = super::GRAMMAR.parse(&start.command);
    let profile = own.options.iter().find(|it| matches!(it.name.as_str(), "-p" | "--profile"));
    let profile = profile.and_then(|it| Some(format!("{}.config.toml", it.value.as_ref()?)));
    let names_one = |file: &str| {
        let text = (host.read)(&start.dir.join(file)).unwrap_or_default();
        let word = |key| toml::word(&String::from_utf8_lossy(&text), key);
        word("model_provider").is_some_and(|name| name != BUILT_IN) || word("openai_base_url").is_some()
    };
    own.has("--oss")
        || own.typed().any(|word| word.contains("model_provider=") || word.contains("openai_base_url="))
        || (!has_url && (names_one("config.toml") || profile.is_some_and(|file| names_one(&file))))
}

//! Parses Claude Code's `settings.json`, and removes credentials from it before it is copied to other machines. The parser accepts
//! what people save in that file: a byte order mark, comments and trailing commas.

use serde_json::Value;

use super::{decode, secret, string_length};
use crate::readable::LenientJson;

/// Settings that fetch credentials on the user's own machine or prescribe how to log in.
const LOGINS: [&str; 6] = [
    "apiKeyHelper",
    "awsAuthRefresh",
    "awsCredentialExport",
    "gcpAuthRefresh",
    "otelHeadersHelper",
    "forceLoginMethod",
];

/// Returns `None` unless the text is a JSON object. An empty file counts as an empty object.
pub(crate) fn parse(bytes: &[u8]) -> Option<Value> {
    let text = decode(bytes);
    let (mut rest, mut strict) = (text.as_str(), String::new());
    while let Some(c) = rest.chars().next() {
        if rest.starts_with("//") {
            rest = rest.split_once('\n').map_or("", |(_, next)| next);
        } else if rest.starts_with("/*") {
            rest = rest.split_once("*/")?.1;
        } else {
            if matches!(c, '}' | ']') {
                strict.truncate(strict.trim_end().trim_end_matches(',').len());
            }
            let (token, next) =
                rest.split_at(if c == '"' { string_length(rest, "\"")? } else { c.len_utf8() });
            strict.push_str(token);
            rest = next;
        }
    }
    serde_json::from_str(if strict.trim().is_empty() { "{}" } else { &strict }).ok().filter(Value::is_object)
}

/// Returns the settings without credentials, and adds the names of the removed ones to `removed`.
pub(super) fn without_logins(bytes: &[u8], removed: &mut Vec<String>) -> Option<String> {
    let mut settings = parse(bytes)?;
    remove_logins(&mut settings, "", removed);
    Some(format!("{settings:#}\n"))
}

fn remove_logins(value: &mut Value, parent: &str, removed: &mut Vec<String>) {
    match value {
        Value::Array(all) => all.retain_mut(|value| {
            remove_logins(value, parent, removed);
            // When a user answers "always allow", Claude Code saves the whole command as a rule, including any API key in it.
            let is_login = parent == "allow" && secret::is_value(value.text());
            removed.extend(is_login.then(|| "a rule of permissions.allow".to_owned()));
            !is_login
        }),
        Value::Object(all) => all.retain(|name, value| {
            remove_logins(value, name, removed);
            let has_secret_name =
                secret::is_name(name) && !secret::is_harmless(name, value.to_string().trim_matches('"'));
            let is_login = match parent {
                "" => LOGINS.contains(&name.as_str()),
                "env" | "headers" => has_secret_name || secret::is_value(value.text()),
                _ => false,
            };
            removed.extend(is_login.then(|| format!("{parent}.{name}").trim_start_matches('.').to_owned()));
            !is_login
        }),
        _ => {}
    }
}

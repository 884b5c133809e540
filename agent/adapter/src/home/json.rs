//! Parses Claude Code's settings as people save them: with a byte order mark, comments or an extra comma.

use serde_json::Value;

use super::{decode, secret, string_length};
use crate::said::Loose;

/// Commands that fetch a login on the laptop, and rules about it.
const LOGINS: [&str; 6] = [
    "apiKeyHelper",
    "awsAuthRefresh",
    "awsCredentialExport",
    "gcpAuthRefresh",
    "otelHeadersHelper",
    "forceLoginMethod",
];

/// Gives an object or nothing. An empty file is an empty object.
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

pub(super) fn without_logins(bytes: &[u8], removed: &mut Vec<String>) -> Option<String> {
    let mut settings = parse(bytes)?;
    clean(&mut settings, "", removed);
    Some(format!("{settings:#}\n"))
}

fn clean(value: &mut Value, parent: &str, removed: &mut Vec<String>) {
    match value {
        Value::Array(all) => all.retain_mut(|value| {
            clean(value, parent, removed);
            // "Always allow" saves the whole command as a rule, with any key in it.
            let login = parent == "allow" && secret::is_value(value.text());
            removed.extend(login.then(|| "a rule of permissions.allow".to_owned()));
            !login
        }),
        Value::Object(all) => all.retain(|name, value| {
            clean(value, name, removed);
            let suspect =
                secret::is_name(name) && !secret::is_harmless(name, value.to_string().trim_matches('"'));
            let login = match parent {
                "" => LOGINS.contains(&name.as_str()),
                "env" | "headers" => suspect || secret::is_value(value.text()),
                _ => false,
            };
            removed.extend(login.then(|| format!("{parent}.{name}").trim_start_matches('.').to_owned()));
            !login
        }),
        _ => {}
    }
}

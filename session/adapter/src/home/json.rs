//! Parses Claude Code's `settings.json`, and removes credentials from it before it is copied to other machines. The parser
//! accepts what people save in that file: a byte order mark, comments and trailing commas.

use serde_json::Value;

use super::{decode_text, secret};
use crate::transcript_text::LenientJson;

/// Top-level settings that are treated as credentials, because they fetch credentials on the user's own machine or prescribe how
/// to log in.
const CREDENTIAL_SETTINGS: [&str; 6] = [
    "apiKeyHelper",
    "awsAuthRefresh",
    "awsCredentialExport",
    "gcpAuthRefresh",
    "otelHeadersHelper",
    "forceLoginMethod",
];

/// Parses a settings file. Returns `None` unless it holds a JSON object. An empty file counts as an empty object.
pub(crate) fn parse(bytes: &[u8]) -> Option<Value> {
    let text = decode_text(bytes);
    let (mut rest, mut strict_json) = (text.as_str(), String::new());
    while let Some(c) = rest.chars().next() {
        if rest.starts_with("//") {
            rest = rest.split_once('\n').map_or("", |(_, remainder)| remainder);
        } else if rest.starts_with("/*") {
            rest = rest.split_once("*/")?.1;
        } else {
            if matches!(c, '}' | ']') {
                // Remove a trailing comma.
                strict_json.truncate(strict_json.trim_end().trim_end_matches(',').len());
            }
            // Copy a whole string literal at once, so that `//` or `/*` inside it does not start a comment.
            let (piece, remainder) =
                rest.split_at(if c == '"' { string_length(rest)? } else { c.len_utf8() });
            strict_json.push_str(piece);
            rest = remainder;
        }
    }
    serde_json::from_str(if strict_json.trim().is_empty() { "{}" } else { &strict_json })
        .ok()
        .filter(Value::is_object)
}

/// Returns the settings as JSON text without credentials, and adds the name of each removed setting to `removed`. Returns `None`
/// if `bytes` cannot be parsed.
pub(super) fn without_credentials(bytes: &[u8], removed: &mut Vec<String>) -> Option<String> {
    let mut settings = parse(bytes)?;
    remove_credentials(&mut settings, "", removed);
    Some(format!("{settings:#}\n"))
}

/// Removes credentials from `value` recursively. `parent_key` is the key under which `value` is stored, and is empty at the top
/// level.
pub(super) fn remove_credentials(value: &mut Value, parent_key: &str, removed: &mut Vec<String>) {
    match value {
        Value::Array(items) => items.retain_mut(|value| {
            remove_credentials(value, parent_key, removed);
            // When a user answers "always allow" to a permission prompt, Claude Code saves the whole command as a rule in
            // `permissions.allow`, including any API key in the command.
            let is_credential = parent_key == "allow" && secret::contains_credential(value.text());
            removed.extend(is_credential.then(|| "a rule of permissions.allow".to_owned()));
            !is_credential
        }),
        Value::Object(fields) => fields.retain(|name, value| {
            remove_credentials(value, name, removed);
            // A boolean or a numeric limit is not a secret, even if its name suggests one.
            let has_secret_name = secret::is_secret_name(name)
                && !secret::is_boolean_or_limit(name, value.to_string().trim_matches('"'));
            let is_credential = match parent_key {
                "" => CREDENTIAL_SETTINGS.contains(&name.as_str()),
                "env" | "headers" => has_secret_name || secret::contains_credential(value.text()),
                _ => false,
            };
            removed.extend(
                is_credential.then(|| format!("{parent_key}.{name}").trim_start_matches('.').to_owned()),
            );
            !is_credential
        }),
        _ => {}
    }
}

/// Sets a nested value. Any value along the path that is not an object is replaced by an object.
pub(crate) fn set_nested(mut target: &mut Value, path: &[&str], value: impl Into<Value>) {
    for key in path {
        if !target.is_object() {
            *target = serde_json::json!({});
        }
        target = &mut target[key];
    }
    *target = value.into();
}

/// Adds items to a nested list.
pub(crate) fn append_nested(
    target: &mut Value,
    path: &[&str],
    items: impl IntoIterator<Item = impl Into<Value>>,
) {
    let mut list = path.iter().fold(&*target, |value, key| &value[key]).list().to_vec();
    let length = list.len();
    list.extend(items.into_iter().map(Into::into));
    if list.len() > length {
        set_nested(target, path, list);
    }
}

/// Combines two settings as Claude Code does: lists are joined, and otherwise `stronger` wins.
pub(crate) fn merge(weaker: &mut Value, stronger: &Value) {
    match (weaker, stronger) {
        (_, Value::Null) => {}
        (Value::Object(fields), Value::Object(more)) => {
            more.iter().for_each(|(key, value)| merge(fields.entry(key).or_insert(Value::Null), value))
        }
        (Value::Array(items), Value::Array(more)) => items.extend(more.iter().cloned()),
        (weaker, _) => *weaker = stronger.clone(),
    }
}

/// The length in bytes of the string at the start of `text`, with both quotes. `None` if it is not closed.
fn string_length(text: &str) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.as_bytes().get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

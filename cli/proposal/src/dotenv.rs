//! Fills in the variables of a Compose file from the `.env` file beside it, as Compose does.

use serde_json::Value;

use crate::Variables;
use crate::shell::{assignment, is_name};

/// A value that refers to another variable, or has an escape, is left out.
pub(crate) fn parse(text: &str) -> Variables {
    let entry = |line: &str| {
        let line = line.trim();
        let (name, value) = assignment(line.strip_prefix("export ").unwrap_or(line))?;
        let value = match value.chars().next() {
            Some(quote @ ('"' | '\'')) => value[1..].split_once(quote)?.0,
            _ => value.split(" #").next()?.trim(),
        };
        (!value.is_empty() && !value.contains(['$', '\\'])).then(|| (name.into(), value.into()))
    };
    text.lines().filter_map(entry).collect()
}

/// Other variables stay as they are written.
pub(crate) fn fill_in(value: &Value, variables: &Variables) -> Value {
    match value {
        Value::String(text) => fill_in_text(text, variables).into(),
        Value::Array(items) => items.iter().map(|item| fill_in(item, variables)).collect(),
        Value::Object(map) => map.iter().map(|(key, item)| (key.clone(), fill_in(item, variables))).collect(),
        other => other.clone(),
    }
}

fn fill_in_text(text: &str, variables: &Variables) -> String {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        result.push_str(before);
        let known = reference(after).and_then(|(name, tail)| Some((variables.get(name)?.as_str(), tail)));
        let escaped = after.strip_prefix('$').map(|tail| ("$$", tail));
        let (value, tail) = known.or(escaped).unwrap_or(("$", after));
        if result.len() + value.len() > crate::TEXT_BYTES_MAX {
            return text.into();
        }
        result.push_str(value);
        rest = tail;
    }
    result + rest
}

/// Splits what follows a `$` into a variable's name and the rest, for the forms that give the value of a variable that is set.
fn reference(text: &str) -> Option<(&str, &str)> {
    let Some(inner) = text.strip_prefix('{') else { return split_name(text) };
    let (name, after) = split_name(inner)?;
    let (modifier, tail) = after.split_at(after.find(['}', '$'])?);
    let gives_value = modifier.is_empty() || modifier.trim_start_matches(':').starts_with(['-', '?']);
    gives_value.then_some((name, tail.strip_prefix('}')?))
}

fn split_name(text: &str) -> Option<(&str, &str)> {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    Some(text.split_at(end)).filter(|(name, _)| is_name(name))
}

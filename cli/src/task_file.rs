//! Reads the file of `stratavore launch -f`: a YAML or JSON list whose entries name options of `launch`.

use std::collections::BTreeMap;

use serde_json::Value;
use stratavore_settings::user_file;
use stratavore_settings::yaml_lint::{self, Finding, Usage};

pub const ENTRIES_MAX: usize = 1000;

/// The options that limit what a runner uses.
const LIMITS: [&str; 5] = ["max-cost", "token-limit", "max-runtime", "cpu", "memory"];

pub type Entry = BTreeMap<String, Value>;

/// The entries that are not empty.
pub fn parse(text: &str) -> Result<Vec<Entry>, String> {
    let document = user_file::read_as_written(text).map_err(|mistake| mistake.to_string())?;
    let entries: Option<Vec<Option<Entry>>> = serde_json::from_value(document)
        .map_err(|_| "a list is expected, with entries like `- task: fix the tests`")?;
    let entries: Vec<_> = entries.into_iter().flatten().flatten().collect();
    match entries.len() {
        0 => Err("it names no task; write entries like `- task: fix the tests`".into()),
        1..=ENTRIES_MAX => Ok(entries),
        count => Err(format!("the file has {count} entries; at most {ENTRIES_MAX} are allowed")),
    }
}

/// The option of `launch` that a key stands for.
#[must_use]
pub fn option_name(key: &str) -> String {
    let name = key.to_lowercase().replace('_', "-");
    // As .stratavore.yaml spells it.
    if name == "checks" { "check".into() } else { name }
}

/// Refuses an entry that gives an option twice, or a limit without exactly one value.
pub fn refuse_ambiguous(entry: &Entry) -> Result<(), String> {
    let mut spellings = BTreeMap::new();
    for (key, value) in entry {
        let name = option_name(key);
        if let Some(other) = spellings.insert(name.clone(), key) {
            return Err(format!("{other} and {key} are the same key; leave out one of them"));
        }
        if LIMITS.contains(&name.as_str()) && value.as_str().is_none_or(|text| text.trim().is_empty()) {
            return Err(format!("{key} needs exactly one value; write the limit, or leave the key out"));
        }
    }
    Ok(())
}

/// Where YAML changes a prompt or a command.
#[must_use]
pub fn lint(text: &str) -> Vec<Finding> {
    yaml_lint::lint(text, |keys| match keys.strip_prefix(&["<<"]).unwrap_or(keys) {
        ["task" | "message"] => Usage::Prompt,
        ["check" | "checks"] => Usage::Shell,
        ["command" | "env", ..] => Usage::Argument,
        _ => Usage::Other,
    })
}

/// Converts the value of one key of an entry to option values. A list gives one option value for each item. A map, as used for
/// `env` and `label`, gives `KEY=VALUE` pairs.
pub fn option_values(key: &str, value: &Value) -> Result<Vec<String>, String> {
    let to_text = |value: &Value| {
        let text = value.as_str().map(String::from);
        text.ok_or_else(|| {
            format!("a value of {key} is empty, a list or a map; if you mean it as text, put it in quotes")
        })
    };
    match value {
        Value::Array(items) => items.iter().map(to_text).collect(),
        Value::Object(pairs) => {
            pairs.iter().map(|(name, value)| Ok(format!("{name}={}", to_text(value)?))).collect()
        }
        scalar => Ok(vec![to_text(scalar)?]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_given_twice_and_a_limit_without_one_value_are_refused() {
        let check =
            |text: &str| parse(text).and_then(|entries| entries.iter().try_for_each(refuse_ambiguous));
        for (text, words) in [
            ("- max-cost: 0.01\n  max_cost: 20", "max-cost and max_cost are the same key"),
            ("- max-cost: 0.01\n  Max-Cost: 20", "the same key"),
            ("- task: a\n  TASK: b", "the same key"),
            ("- check: a\n  checks: b", "the same key"),
            ("- task: a\n  max-cost:", "max-cost needs exactly one value"),
            ("- Token_Limit: ' '", "exactly one value"),
            ("- max-runtime: []", "exactly one value"),
            ("- max-cost: [0.01, 20]", "exactly one value"),
        ] {
            let why = check(text).unwrap_err();
            assert!(why.contains(words), "{text}: {why}");
        }
        assert!(check("- max-cost: 0.01\n  max-cost: 20").is_err());
        assert_eq!(check("- max-cost: 0.01\n  name:\n- max_cost: 20\n  cpu: 2"), Ok(()));
    }
}

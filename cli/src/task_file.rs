//! Reads the file of `stratavore launch -f`: a YAML or JSON list whose entries name options of `launch`.

use std::collections::BTreeMap;

use serde_json::Value;
use stratavore_settings::user_file;
use stratavore_settings::yaml_lint::{self, Finding, Usage};

pub const ENTRIES_MAX: usize = 1000;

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

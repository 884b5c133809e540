//! Reads the file of `stratavore launch -f`: a YAML or JSON list whose entries name options of `launch`.

use std::collections::BTreeMap;

use serde_json::Value;
use stratavore_settings::yaml_lint::{self, Finding, Usage};

pub const ENTRIES_MAX: usize = 1000;

pub type Entry = BTreeMap<String, Value>;

/// The entries that are not empty.
pub fn parse(text: &str) -> Result<Vec<Entry>, String> {
    // Keep values such as `yes` and `007` as strings, instead of reading them as a boolean and a number. Such a value can be the
    // name of a program or of a runner.
    let options = serde_saphyr::options! { with_snippet: false, strict_booleans: true, leading_zero_numbers_as_strings: true, allow_numeric_underscores: false };
    let document = serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| error.render_with_formatter(&serde_saphyr::UserMessageFormatter))?;
    let entries: Vec<Option<Entry>> = serde_json::from_value(document)
        .map_err(|_| "a list is expected, with entries like `- task: fix the tests`")?;
    let entries: Vec<_> = entries.into_iter().flatten().collect();
    match entries.len() {
        1..=ENTRIES_MAX => Ok(entries),
        count => Err(format!("the file has {count} entries; 1 to {ENTRIES_MAX} are allowed")),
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
    let to_text = |value: &Value| match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) => Ok(value.to_string()),
        // Only `cpu` accepts an unquoted float. Elsewhere a float must be quoted, because a version such as 3.10 would become
        // 3.1.
        Value::Number(number) if !number.is_f64() || key == "cpu" => Ok(number.to_string()),
        _ => Err(format!("a value of {key} needs quotes")),
    };
    match value {
        Value::Array(items) => items.iter().map(to_text).collect(),
        Value::Object(pairs) => {
            pairs.iter().map(|(name, value)| Ok(format!("{name}={}", to_text(value)?))).collect()
        }
        scalar => Ok(vec![to_text(scalar)?]),
    }
}

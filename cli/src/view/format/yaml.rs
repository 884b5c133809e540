//! Converts a command's JSON output to YAML, for `-o yaml`. Strings are quoted wherever necessary, so that YAML 1.1 and YAML 1.2
//! parsers both read back the original values.

use super::tree::{Tree, quote_as_json};

/// Words that some YAML parsers read as something other than text.
const KEYWORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];

/// Formats a JSON value as a YAML document.
pub(super) fn format_document(tree: &Tree) -> String {
    let mut out = String::new();
    write(tree, 0, &mut out);
    out
}

/// Appends `tree` to `out`. The first line of its YAML continues the current line, and further lines are indented by `indent`.
fn write(tree: &Tree, indent: usize, out: &mut String) {
    let indent_of_item = |index: usize| " ".repeat(if index == 0 { 0 } else { indent });
    match tree {
        Tree::List(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                out.extend([&indent_of_item(index), "- "]);
                write(item, indent + 2, out);
            }
        }
        Tree::Object(fields) if !fields.is_empty() => {
            for (index, (name, value)) in fields.iter().enumerate() {
                let is_block =
                    !value.fields().is_empty() || matches!(value, Tree::List(items) if !items.is_empty());
                let after_colon = if is_block { format!("\n{}", " ".repeat(indent + 2)) } else { " ".into() };
                out.extend([&indent_of_item(index), &format_string(name), ":", &after_colon]);
                write(value, indent + 2, out);
            }
        }
        Tree::Text(value) => out.extend([&format_string(value), "\n"]),
        // Numbers, booleans, null and empty collections are written as in JSON.
        other => out.extend([&other.to_json(), "\n"]),
    }
}

/// Formats a string, with quotes unless every parser reads it as text without them.
fn format_string(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c))
        && !KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(text));
    if is_plain { text.to_owned() } else { quote_as_json(text) }
}

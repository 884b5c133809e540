//! Formats the output of `-o csv`, which is meant for spreadsheets. Each listed item is a [`Tree`] (a JSON value) and becomes one
//! row. Each of its fields becomes a column, and a nested list or object becomes one cell of JSON.

use super::tree::Tree;
use crate::filter;

/// Returns the names of all fields that occur in any item, in the order of their first occurrence.
pub(super) fn column_names(items: &[Tree]) -> Vec<String> {
    let mut columns: Vec<String> = Vec::new();
    for (name, _) in items.iter().flat_map(Tree::fields) {
        if !columns.contains(name) {
            columns.push(name.clone());
        }
    }
    columns
}

pub(super) fn format_header(columns: &[String]) -> String {
    if columns.is_empty() { String::new() } else { columns.join(",") + "\r\n" }
}

pub(super) fn format_row(columns: &[String], item: &Tree) -> String {
    let format_cell = |column: &String| match item.get(column) {
        None | Some(Tree::Null) => String::new(),
        // A number or a boolean needs no quotes.
        Some(Tree::Literal(literal)) => literal.clone(),
        Some(Tree::Text(value)) => quote_cell(value),
        Some(nested) => quote_cell(&nested.to_json()),
    };
    columns.iter().map(format_cell).collect::<Vec<_>>().join(",") + "\r\n"
}

/// Quotes text as one cell on one line. Text that begins like a formula gets a leading apostrophe, so that a spreadsheet does not
/// run it.
pub(crate) fn quote_cell(text: &str) -> String {
    let text = filter::one_line(&text.replace(char::is_control, " "));
    let prefix = if text.trim_start().starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) {
        "'"
    } else {
        ""
    };
    format!("\"{prefix}{}\"", text.replace('"', "\"\""))
}

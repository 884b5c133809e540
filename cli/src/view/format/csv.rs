//! Writes `-o csv` output for spreadsheets. Each field of an item becomes a column, and a nested list or object becomes one cell
//! of JSON. An item is a [`Tree`], which is a JSON value.

use super::tree::Tree;
use crate::filter;

/// Returns the names of all fields that occur in any item, in the order of their first occurrence.
pub(super) fn columns(items: &[Tree]) -> Vec<String> {
    let mut columns: Vec<String> = Vec::new();
    for (name, _) in items.iter().flat_map(Tree::fields) {
        if !columns.contains(name) {
            columns.push(name.clone());
        }
    }
    columns
}

pub(super) fn header(columns: &[String]) -> String {
    if columns.is_empty() { String::new() } else { columns.join(",") + "\r\n" }
}

pub(super) fn row(columns: &[String], item: &Tree) -> String {
    let cell = |column: &String| match item.get(column) {
        None | Some(Tree::Null) => String::new(),
        // A number or a boolean needs no quotes.
        Some(Tree::Literal(literal)) => literal.clone(),
        Some(Tree::Text(value)) => text(value),
        Some(nested) => text(&nested.json()),
    };
    columns.iter().map(cell).collect::<Vec<_>>().join(",") + "\r\n"
}

/// Quotes text as one cell on one line. Text that begins like a formula gets a leading apostrophe, so that a spreadsheet does not
/// run it.
pub(crate) fn text(text: &str) -> String {
    let text = filter::one_line(&text.replace(char::is_control, " "));
    let guard = if text.trim_start().starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) {
        "'"
    } else {
        ""
    };
    format!("\"{guard}{}\"", text.replace('"', "\"\""))
}

//! CSV for spreadsheets: a column for each field of an item; a list or an object is one cell of JSON.

use super::tree::Tree;
use crate::filter;

/// Every field that one of the items has.
pub(super) fn columns(items: &[Tree]) -> Vec<String> {
    let mut columns: Vec<String> = Vec::new();
    for (name, _) in items.iter().flat_map(Tree::fields) {
        if !columns.contains(name) {
            columns.push(name.clone());
        }
    }
    columns
}

pub(super) fn head(columns: &[String]) -> String {
    if columns.is_empty() { String::new() } else { columns.join(",") + "\r\n" }
}

pub(super) fn row(columns: &[String], item: &Tree) -> String {
    let cell = |column: &String| match item.get(column) {
        None | Some(Tree::Null) => String::new(),
        Some(Tree::Literal(literal)) => literal.clone(),
        Some(Tree::Text(value)) => text(value),
        Some(nested) => text(&nested.json()),
    };
    columns.iter().map(cell).collect::<Vec<_>>().join(",") + "\r\n"
}

/// One cell on one line. A spreadsheet would run a text that begins like a formula, so that one gets an apostrophe.
pub(crate) fn text(text: &str) -> String {
    let text = filter::one_line(&text.replace(char::is_control, " "));
    let guard = if text.trim_start().starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) {
        "'"
    } else {
        ""
    };
    format!("\"{guard}{}\"", text.replace('"', "\"\""))
}

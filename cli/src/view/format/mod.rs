//! Implements the output formats of `-o`. A command produces only a table or JSON, and this module derives YAML, CSV and plain
//! names from the JSON. So every command supports all formats without code of its own. The format `wide` is the table with all its
//! columns. A [`Tree`] is a JSON value that keeps the order of its fields.

pub(super) mod csv;
mod tree;
mod yaml;

use std::sync::OnceLock;

use self::tree::Tree;
use crate::args::Format;
use crate::filter;

/// The fields that `-o name` tries, in this order, to find an item's name.
const NAME_FIELDS: [&str; 11] =
    ["item", "name", "id", "scope", "source", "project", "person", "model", "host", "account", "day"];

/// The format that the user chose with `-o`.
static CHOSEN: OnceLock<Format> = OnceLock::new();

/// The CSV columns of streamed output, which are taken from its first record.
static STREAM_COLUMNS: OnceLock<Vec<String>> = OnceLock::new();

/// Sets the format for the rest of the process.
pub(crate) fn choose(format: Format) {
    CHOSEN.get_or_init(|| format);
}

fn chosen() -> Format {
    CHOSEN.get().copied().unwrap_or(Format::Table)
}

/// Whether tables have all their columns, uncut.
pub(crate) fn is_wide() -> bool {
    chosen() == Format::Wide
}

/// Converts a complete JSON result to the chosen format.
pub(super) fn answer(json: &str) -> serde_json::Result<String> {
    let tree = || serde_json::from_str::<Tree>(json);
    Ok(match chosen() {
        Format::Table | Format::Wide | Format::Json => escaped(json) + "\n",
        Format::Yaml => yaml::document(&tree()?),
        Format::Name => names(tree()?.items()),
        Format::Csv => {
            let tree = tree()?;
            let columns = csv::columns(tree.items());
            let rows = tree.items().iter().map(|item| csv::row(&columns, item));
            std::iter::once(csv::header(&columns)).chain(rows).collect()
        }
    })
}

/// Converts one JSON record of a stream to the chosen format.
pub(super) fn record(json: &str) -> serde_json::Result<String> {
    let tree = || serde_json::from_str::<Tree>(json);
    Ok(match chosen() {
        Format::Table | Format::Wide | Format::Json => escaped(json) + "\n",
        Format::Yaml => format!("---\n{}", yaml::document(&tree()?)),
        Format::Name => names(&[tree()?]),
        Format::Csv => {
            let (tree, is_first) = (tree()?, STREAM_COLUMNS.get().is_none());
            let columns = STREAM_COLUMNS.get_or_init(|| csv::columns(std::slice::from_ref(&tree)));
            let head = if is_first { csv::header(columns) } else { String::new() };
            head + &csv::row(columns, &tree)
        }
    })
}

/// Returns the output of `-o name`: the name of each item on its own line.
fn names(items: &[Tree]) -> String {
    let name = |item: &Tree| {
        NAME_FIELDS.iter().find_map(|field| match item.get(field)? {
            Tree::Text(text) if !text.is_empty() => Some(filter::one_line(text) + "\n"),
            Tree::Literal(number) => Some(format!("{number}\n")),
            _ => None,
        })
    };
    let names: String = items.iter().filter_map(name).collect();
    if names.is_empty() && !items.is_empty() {
        super::print_message("this answer has no names; -o yaml shows what it has");
    }
    names
}

/// Escapes the characters that JSON allows in a string, but that a terminal or a YAML parser would interpret.
fn escaped(json: &str) -> String {
    // DEL and the C1 controls, line separators, marks that change the text direction, the byte order mark, and non-characters.
    let needs_escape = |c: char| {
        matches!(c, '\u{7f}'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
            || matches!(c, '\u{feff}' | '\u{fffe}' | '\u{ffff}')
    };
    if !json.contains(needs_escape) {
        return json.to_owned();
    }
    json.chars()
        .map(|c| if needs_escape(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() })
        .collect()
}

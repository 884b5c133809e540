//! Implements the output formats of the `-o` option. A command produces only a table or JSON. This module converts the JSON to
//! YAML, CSV or a list of names, so commands need no code for those formats. For the conversion, the JSON is parsed into a
//! [`Tree`], which keeps the order of the fields.

pub(super) mod csv;
mod tree;
mod yaml;

use std::sync::OnceLock;

use self::tree::Tree;
use crate::args::Format;
use crate::filter;

/// The JSON fields that `-o name` tries, in this order, to find an item's name.
const NAME_FIELDS: [&str; 11] =
    ["item", "name", "id", "scope", "source", "project", "person", "model", "host", "account", "day"];

/// The format that the user chose with `-o`.
static CHOSEN: OnceLock<Format> = OnceLock::new();

/// The CSV columns of streamed output, which are taken from its first record.
static STREAM_COLUMNS: OnceLock<Vec<String>> = OnceLock::new();

/// Sets the format for the rest of the process.
pub(crate) fn set_for_process(format: Format) {
    CHOSEN.get_or_init(|| format);
}

fn chosen() -> Format {
    CHOSEN.get().copied().unwrap_or(Format::Table)
}

/// Whether the user chose `-o wide`, which shows tables with all their columns and truncates nothing.
pub(crate) fn is_wide() -> bool {
    chosen() == Format::Wide
}

/// Converts a complete JSON result to the chosen format.
pub(super) fn convert_result(json: &str) -> serde_json::Result<String> {
    let parse = || serde_json::from_str::<Tree>(json);
    Ok(match chosen() {
        Format::Table | Format::Wide | Format::Json => escape_special_chars(json) + "\n",
        Format::Yaml => yaml::format_document(&parse()?),
        Format::Name => format_names(parse()?.items()),
        Format::Csv => {
            let tree = parse()?;
            let columns = csv::column_names(tree.items());
            let rows = tree.items().iter().map(|item| csv::format_row(&columns, item));
            std::iter::once(csv::format_header(&columns)).chain(rows).collect()
        }
    })
}

/// Converts one JSON record of a stream to the chosen format.
pub(super) fn convert_stream_record(json: &str) -> serde_json::Result<String> {
    let parse = || serde_json::from_str::<Tree>(json);
    Ok(match chosen() {
        Format::Table | Format::Wide | Format::Json => escape_special_chars(json) + "\n",
        Format::Yaml => format!("---\n{}", yaml::format_document(&parse()?)),
        Format::Name => format_names(&[parse()?]),
        Format::Csv => {
            let (tree, is_first_record) = (parse()?, STREAM_COLUMNS.get().is_none());
            let columns = STREAM_COLUMNS.get_or_init(|| csv::column_names(std::slice::from_ref(&tree)));
            let header = if is_first_record { csv::format_header(columns) } else { String::new() };
            header + &csv::format_row(columns, &tree)
        }
    })
}

/// Returns the output of `-o name`: the name of each item on its own line.
fn format_names(items: &[Tree]) -> String {
    let name_line = |item: &Tree| {
        NAME_FIELDS.iter().find_map(|field| match item.get(field)? {
            Tree::Text(text) if !text.is_empty() => Some(filter::one_line(text) + "\n"),
            Tree::Literal(number) => Some(format!("{number}\n")),
            _ => None,
        })
    };
    let names: String = items.iter().filter_map(name_line).collect();
    if names.is_empty() && !items.is_empty() {
        super::print_message("the items in this result have no names; use `-o yaml` to see their fields");
    }
    names
}

/// Escapes the characters that JSON allows in a string, but that a terminal or a YAML parser would interpret.
fn escape_special_chars(json: &str) -> String {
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

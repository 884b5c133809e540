//! Generates the tables of a page that lie between `<!-- generated: LIST -->` and `<!-- end of LIST -->`.
//!
//! The programs decide which rows there are, and fill the first columns. The description in the next column is written by
//! hand, and so is the order of the rows. A new row is put after the one with the most similar name.

use std::collections::BTreeMap;

use super::{assert_none, edit, is_writing, read};

/// For each name, the cells between it and its description. Where the programs cannot tell, `None` keeps the page's cell.
pub(super) type Entries = BTreeMap<String, Vec<Option<String>>>;

/// Writes the tables in `make manual`, and otherwise checks that they are up to date. Every row needs a description.
#[track_caller]
pub(super) fn generate(page: &str, list: &str, entries: &Entries) {
    assert!(entries.len() > 3, "{list}: the programs have only {entries:?}");
    let (start, end) = (format!("<!-- generated: {list} -->"), format!("<!-- end of {list} -->"));
    let place = |text: &str| text.find(&start).unwrap()..text.find(&end).unwrap();
    if is_writing() {
        edit(page, |text| {
            let place = place(text);
            let tables = updated(&text[place.clone()], entries);
            text.replace_range(place, &tables);
        });
    }
    let text = read(page);
    let old = &text[place(&text)];
    let new = updated(old, entries);
    let first = old.lines().zip(new.lines()).find(|(old, new)| old != new);
    assert!(old == new, "{page} is out of date at {first:?}; next: make manual");
    let rows = old.lines().filter_map(parse);
    let bare = rows.filter(|(name, cells)| cells[entries[*name].len()].is_empty());
    assert_none(&Vec::from_iter(bare.map(|(name, _)| format!("{page}: describe `{name}` in its row"))));
}

/// Returns the name and the other cells of a row.
fn parse(line: &str) -> Option<(&str, Vec<&str>)> {
    let (name, rest) = line.strip_prefix("| `")?.split_once("` |")?;
    Some((name, rest.strip_suffix('|')?.split('|').map(str::trim).collect()))
}

fn row(name: &str, generated: &[Option<String>], old: &[&str]) -> String {
    let mut row = format!("| `{name}` |");
    for (column, old) in old.iter().copied().enumerate() {
        let cell = generated.get(column).and_then(Option::as_deref).unwrap_or(old);
        row.extend([if cell.is_empty() { "" } else { " " }, cell, " |"]);
    }
    row
}

fn updated(tables: &str, entries: &Entries) -> String {
    let update = |line: &str| match parse(line) {
        Some((name, old)) => entries.get(name).map(|generated| row(name, generated, &old)),
        None => Some(line.to_owned()),
    };
    let mut lines: Vec<_> = tables.split('\n').filter_map(update).collect();
    for (name, generated) in entries {
        let likeness = |other: &str| name.chars().zip(other.chars()).take_while(|(a, b)| a == b).count();
        let rows = lines.iter().enumerate().filter_map(|(at, line)| Some((at, parse(line)?)));
        let (at, (nearest, cells)) =
            rows.max_by_key(|(_, (other, _))| (*other == name.as_str(), likeness(other))).unwrap();
        if nearest != name.as_str() {
            let blank = vec![""; cells.len()];
            let new = row(name, generated, &blank);
            lines.insert(at + 1, new);
        }
    }
    lines.join("\n")
}

#[test]
fn rows_come_and_go_and_descriptions_stay() {
    let entry = |name: &str, cell: Option<&str>| (name.to_owned(), vec![cell.map(str::to_owned)]);
    let entries = Entries::from([entry("a.x", Some("2")), entry("a.y", Some("3")), entry("b.x", None)]);
    assert_eq!(
        updated("| `a.x` | 1 | first |\n| `gone` | | old |\n| `b.x` | 4 | last |\n", &entries),
        "| `a.x` | 2 | first |\n| `a.y` | 3 | |\n| `b.x` | 4 | last |\n"
    );
}

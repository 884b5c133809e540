//! Records what the manual's examples print. An `output` block that directly follows an `sh` block is written from a real run
//! by `make manual`.
//!
//! Ids, ages and counts differ in every run, so an ordinary run compares only the headings of tables.

use std::cmp::Reverse;
use std::ops::Range;

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::farm::LocalFarm;

use super::{edit, is_writing, read, shell_lines};

/// The end of an `sh` block and the beginning of its output.
const FENCES: &str = "```\n\n```output\n";

/// An `sh` block.
pub(super) struct Example {
    pub(super) lines: Vec<String>,
    /// Where in the page the text of its output block is, if it has one.
    pub(super) output: Option<Range<usize>>,
}

pub(super) fn examples(page: &str) -> Vec<Example> {
    let fence_after = |at: usize| at + page[at..].find("```").unwrap();
    let example = |(start, opening): (usize, &str)| {
        let end = fence_after(start + opening.len());
        let text = end + FENCES.len();
        let output = page[end..].starts_with(FENCES).then(|| text..fence_after(text));
        Example { lines: shell_lines(&page[start..end]), output }
    };
    page.match_indices("```sh\n").map(example).collect()
}

/// Writes or checks the output block of the page's example with this index. `names` pairs real values with the manual's.
#[track_caller]
pub(super) fn record(page: &str, index: usize, printed: &str, names: &[(String, String)]) {
    let printed = renamed(&plain(printed), names);
    if is_writing() {
        assert!(!printed.contains("```"), "{page}: this output would end its block:\n{printed}");
        return edit(page, |text| {
            let place = examples(text).swap_remove(index).output.unwrap();
            text.replace_range(place, &printed);
        });
    }
    let text = read(page);
    let recorded = &text[examples(&text).swap_remove(index).output.unwrap()];
    assert!(
        has_same_headings(recorded, &printed),
        "{page} shows\n{recorded}\nbut the example prints\n{printed}\nnext: make manual"
    );
}

/// Pairs the farm's addresses, directories and host names with those that the manual uses.
pub(super) fn names_in_the_manual(farm: &LocalFarm) -> Vec<(String, String)> {
    let mut names = Vec::new();
    let mut directories = vec![
        (farm.work(), "/home/you/web"),
        (farm.path("home"), "/home/you"),
        (farm.root().to_path_buf(), ""),
        (Binaries::directory(), "/usr/local/bin"),
    ];
    for (node, number) in farm.nodes.iter().zip(1_usize..) {
        let ports = node.ports;
        for (real, usual) in
            [(ports.grpc, 50051), (ports.quic, 50052), (ports.raft, 50053), (ports.join, 50054)]
        {
            names.push((format!("{}:{real}", node.address), format!("node-{number}.example:{usual}")));
        }
        directories.push((node.data.clone(), "/var/lib/stratavore"));
    }
    for (agent, number) in farm.agents.iter().zip(1_usize..) {
        names.push((agent.name.clone(), format!("big-{number}")));
        directories.push((agent.data.clone(), "/var/lib/stratavore-agent"));
        // A host of a `SessionFarm` sees its data directory here.
        directories.push((farm.path(&agent.name), "/var/lib/stratavore-agent"));
    }
    names.extend(directories.into_iter().map(|(real, usual)| (real.display().to_string(), usual.to_owned())));
    names
}

/// Removes colours and control characters.
fn plain(printed: &str) -> String {
    let mut parts = printed.split("\x1b[");
    let mut text = parts.next().unwrap().to_owned();
    text.extend(parts.filter_map(|part| Some(part.split_once(|it: char| it.is_ascii_alphabetic())?.1)));
    text.retain(|letter| !letter.is_control() || "\n\t".contains(letter));
    text
}

/// Replaces the real names, and aligns the columns of tables again, since the new names have other lengths.
fn renamed(printed: &str, names: &[(String, String)]) -> String {
    let mut names = names.to_vec();
    // A directory has to be replaced before the one that contains it.
    names.sort_by_key(|(real, _)| Reverse(real.len()));
    let rename =
        |text: &str| names.iter().fold(text.to_owned(), |text, (real, usual)| text.replace(real, usual));
    let (mut lines, mut text) = (printed.trim_end().lines().peekable(), String::new());
    while let Some(line) = lines.next() {
        let starts = if headings(line).is_some() { column_starts(line) } else { vec![0] };
        let mut rows = vec![cells(line, &starts)];
        while let Some(row) = lines.next_if(|row| is_row(row, &starts)) {
            rows.push(cells(row, &starts));
        }
        for cell in rows.iter_mut().flatten() {
            *cell = rename(cell.trim_end());
        }
        text.push_str(&aligned(&rows));
    }
    text
}

/// Returns the headings, if the line is the first of a table.
fn headings(line: &str) -> Option<Vec<&str>> {
    let headings: Vec<_> = line.split("  ").map(str::trim).filter(|heading| !heading.is_empty()).collect();
    let is_capitals = line.chars().all(|letter| letter.is_ascii_uppercase() || letter == ' ');
    (is_capitals && headings.len() > 1).then_some(headings)
}

/// Returns the positions at which the columns begin. They are at least two spaces apart.
fn column_starts(headings: &str) -> Vec<usize> {
    let later =
        (2..headings.len()).filter(|&at| headings[..at].ends_with("  ") && !headings[at..].starts_with(' '));
    std::iter::once(0).chain(later).collect()
}

/// Whether the line has gaps where a table with these columns has them.
fn is_row(line: &str, starts: &[usize]) -> bool {
    let letters: Vec<char> = line.chars().collect();
    let has_gap = |&start: &usize| letters.iter().skip(start - 2).take(2).all(|letter| *letter == ' ');
    starts.get(1).is_some_and(|second| letters.len() > *second) && starts[1..].iter().all(has_gap)
}

fn cells(line: &str, starts: &[usize]) -> Vec<String> {
    let ends = starts[1..].iter().copied().chain([usize::MAX]);
    starts.iter().zip(ends).map(|(start, end)| line.chars().take(end).skip(*start).collect()).collect()
}

fn aligned(rows: &[Vec<String>]) -> String {
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = rows.iter().map(|other| other[column].chars().count()).max().unwrap();
            line.push_str(&format!("{cell:width$}  "));
        }
        text.extend([line.trim_end(), "\n"]);
    }
    text
}

/// Timing can decide whether a table has any rows, and so whether it is printed, and some columns appear only when a row needs
/// them. What counts as a difference is therefore only a table in which one heading has gone and another has come.
fn has_same_headings(recorded: &str, printed: &str) -> bool {
    let old: Vec<_> = recorded.lines().filter_map(headings).collect();
    let new: Vec<_> = printed.lines().filter_map(headings).collect();
    old.len() != new.len()
        || old.iter().zip(&new).all(|(old, new)| {
            old.iter().all(|heading| new.contains(heading)) || new.iter().all(|heading| old.contains(heading))
        })
}

#[test]
fn an_output_block_belongs_to_the_block_directly_before_it() {
    let page = "```sh\na\n```\n\nText.\n\n```sh\nb\nc\n```\n\n```output\nprinted\n```\n";
    let found = examples(page);
    assert!(found[0].output.is_none());
    assert_eq!(found[1].lines, ["b", "c"]);
    assert_eq!(&page[found[1].output.clone().unwrap()], "printed\n");
}

#[test]
fn a_table_stays_aligned_when_names_are_replaced() {
    let names = [("host-0".to_owned(), "big-1".to_owned())];
    assert_eq!(
        renamed(&plain("HOST    LAST SEEN\nhost-0  \x1b[1mnow\x1b[0m\r\nnext: drain host-0\n"), &names),
        "HOST   LAST SEEN\nbig-1  now\nnext: drain big-1\n"
    );
}

#[test]
fn only_a_renamed_column_is_a_difference() {
    let recorded = "NAME  STATE\nweb   idle\n";
    assert!(has_same_headings(recorded, "NAME   STATE    EXIT\nweb-1  working  0\n"));
    assert!(has_same_headings(recorded, "no sessions\n"));
    assert!(!has_same_headings(recorded, "NAME  STATUS\nweb   idle\n"));
}

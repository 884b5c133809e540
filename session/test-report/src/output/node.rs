//! The `spec` reporter of `node --test`. It prints suites and tests with subtests alike, so such a parent is listed only
//! if it has an error of its own.

use std::collections::{HashMap, VecDeque};

use super::{Collector, Run, Runner, Suites, following};
use crate::{Counts, Doubt, Status, Test, text};

/// The file and the lines of each failure, by its title and duration.
type Failures<'a> = HashMap<&'a str, VecDeque<(Option<&'a str>, &'a [&'a str])>>;

pub(super) fn parse(lines: &[&str]) -> Option<Run> {
    let mut tests = Collector::default();
    let mut rest = lines;
    while let Some((index, (counts, suites))) =
        (0..rest.len()).find_map(|index| Some((index, totals(&rest[index..], "ℹ ")?)))
    {
        let (length, mut failures) = failures(&rest[index + 1..]);
        let (leaves, parents) = read_tree(&rest[..index], &mut failures, &mut tests);
        let failed = leaves.failed..=leaves.failed + parents.failed;
        if !failed.contains(&counts.failed) || failures.values().any(|left| !left.is_empty()) {
            tests.doubt(Doubt::UnnamedFailures);
        }
        let is_whole = leaves.total() + parents.total() == counts.total().saturating_add(suites);
        tests.summary_against(
            counts,
            if is_whole { counts } else { Counts { failed: counts.failed, ..Counts::default() } },
        );
        rest = &rest[index + 1 + length..];
    }
    tests.finish(Runner::Node)
}

/// Reads the totals and the number of suites at the start of `lines`.
pub(super) fn totals(lines: &[&str], prefix: &str) -> Option<(Counts, u32)> {
    let number = |index: usize, label: &str| {
        lines.get(index)?.strip_prefix(prefix)?.strip_prefix(label)?.trim().parse::<u32>().ok()
    };
    number(0, "tests")?;
    let counts = Counts {
        passed: number(2, "pass")?,
        failed: number(3, "fail")?.saturating_add(number(4, "cancelled")?),
        skipped: number(5, "skipped")?.saturating_add(number(6, "todo")?),
    };
    Some((counts, number(1, "suites")?))
}

/// The file in `file:line:column`.
pub(super) fn file(location: &str) -> Option<&str> {
    location.trim_start_matches("file://").rsplitn(3, ':').nth(2)
}

pub(super) fn is_late_error(note: &str) -> bool {
    text::starts_with_any(note, &["Error: ", "Warning: "]) && note.contains("asynchronous activity")
}

pub(super) fn is_internal_frame(line: &str) -> bool {
    text::contains_any(line, &["node:internal/", "(node:async_hooks"])
}

/// Reads the list of failures after the totals, and returns how many lines it takes.
fn failures<'a>(lines: &'a [&'a str]) -> (usize, Failures<'a>) {
    let mut failures = Failures::new();
    let mut index = lines
        .iter()
        .take_while(|line| line.is_empty() || line.starts_with('ℹ') && !line.starts_with("ℹ tests "))
        .count();
    if lines.get(index) != Some(&"✖ failing tests:") {
        return (index, failures);
    }
    // pnpm 10 drops empty lines.
    index += 1 + following(lines, index, |line| !line.is_empty()).count();
    while let Some([location, title, ..]) = lines.get(index..)
        && let Some(location) = location.strip_prefix("test at ")
    {
        let length = following(lines, index + 1, |line| !line.is_empty() && !line.starts_with(' ')).count();
        if matches!(result(title), Some((Status::Failed, _))) {
            failures.entry(title).or_default().push_back((file(location), &lines[index + 2..][..length]));
        }
        index += 2 + length;
    }
    (index.min(lines.len()), failures)
}

fn result(line: &str) -> Option<(Status, &str)> {
    let (mark, rest) = line.split_once(' ')?;
    let status = match mark {
        "✔" => Status::Passed,
        "✖" => Status::Failed,
        "﹣" | "⚠" => Status::Skipped,
        _ => return None,
    };
    match rest.rfind("ms) # ").filter(|_| text::without_duration(rest) == rest) {
        Some(at) => Some((Status::Skipped, text::without_duration(&rest[..at + 3]))),
        None => Some((status, text::without_duration(rest))),
    }
}

/// Returns the counts of the leaves and of the parents.
fn read_tree<'a>(lines: &[&'a str], failures: &mut Failures<'a>, tests: &mut Collector) -> (Counts, Counts) {
    let mut suites = Suites::default();
    let mut leaves = Counts::default();
    let mut parents = Counts::default();
    for line in lines {
        let depth = text::indent(line) / 2;
        let line = line.trim_start();
        if let Some(title) = line.strip_prefix("▶ ") {
            suites.enter(depth, title);
        } else if line.strip_prefix("ℹ ").is_some_and(is_late_error) {
            tests.doubt(Doubt::Crashed);
        } else if let Some((status, title)) = result(line) {
            let name = suites.name(depth, title);
            let is_parent = suites.0.get(depth) == Some(&name);
            if is_parent {
                suites.0.truncate(depth);
                parents.add(status, 1);
            } else {
                leaves.add(status, 1);
            }
            let test = Test::new(&name, status);
            if let Some((file, body)) = failures.get_mut(line).and_then(VecDeque::pop_front) {
                if file.is_some_and(|file| title.ends_with(file)) {
                    tests.doubt(Doubt::LoadError);
                } else if body.iter().any(|line| line.contains("before its parent and was cancelled")) {
                    tests.doubt(Doubt::HookFailed);
                }
                tests.push(
                    test.with_file(file)
                        .with_message(body.iter().copied().filter(|line| !is_internal_frame(line))),
                );
            } else if !is_parent {
                if test.is_failed() {
                    tests.doubt(Doubt::UnnamedFailures);
                }
                tests.push(test);
            }
        }
    }
    (leaves, parents)
}

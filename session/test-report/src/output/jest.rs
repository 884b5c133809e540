//! Jest's default reporter, which lists every test with `--verbose` or when there is only one file.

use std::collections::HashSet;

use super::{Collector, Run, Runner, Suites, following};
use crate::{Counts, Doubt, Status, Test, text};

pub(super) fn parse(lines: &[&str]) -> Option<Run> {
    let mut tests = Collector::default();
    let mut current = None;
    let mut failed_files = HashSet::new();
    let mut is_repeat = false;
    for (index, &line) in lines.iter().enumerate() {
        if let Some(files) = line.strip_prefix("Test Suites: ") {
            tests.start();
            if let Some((files, total)) = totals(files)
                && let Some((counts, _)) =
                    lines.get(index + 1).and_then(|line| totals(line.strip_prefix("Tests:")?))
            {
                if files.total() != total {
                    tests.doubt(Doubt::StoppedEarly);
                }
                if files.failed as usize != std::mem::take(&mut failed_files).len() {
                    tests.doubt(Doubt::UnnamedFailures);
                }
                tests.drop_repeats(counts.failed);
                tests.summary(counts);
            }
            current = None;
            is_repeat = false;
        } else if line.starts_with("No tests found, exiting with code") {
            tests.summary(Counts::default());
        } else if line.trim_start().starts_with("●  ")
            && text::contains_any(line, &["Cannot log after", "process.exit called"])
            || line.contains("Got error running globalTeardown")
        {
            tests.doubt(Doubt::Crashed);
        } else if is_repeat || line == "Summary of all failing tests" {
            is_repeat = true;
        } else if let Some(file) = header(line) {
            read_tree(
                following(lines, index, |line| !line.starts_with("  ") || line.starts_with("  ●")),
                file,
                &mut tests,
            );
            current = line.trim_start().starts_with("FAIL").then_some(file);
        } else if let Some(file) = current
            && let Some(title) = line.strip_prefix("  ● ")
        {
            if title == "Console"
                && lines[index..].iter().take(3).any(|line| line.starts_with("    console."))
            {
                continue;
            }
            if title == "Test suite failed to run" {
                tests.doubt(Doubt::LoadError);
            }
            failed_files.insert(file);
            let test = Test::new(&text::nested(Some(file), &title.replace(" › ", " > ")), Status::Failed);
            tests
                .push(test.with_file(Some(file)).with_message(following(lines, index, |line| {
                    !line.is_empty() && text::indent(line) < 4
                })));
        }
    }
    tests.finish(Runner::Jest)
}

fn header(line: &str) -> Option<&str> {
    let rest = ["PASS ", "FAIL ", " PASS  ", " FAIL  "].iter().find_map(|word| line.strip_prefix(word))?;
    let file =
        if rest.ends_with(" heap size)") { rest.rsplit_once(" (")?.0 } else { text::without_duration(rest) };
    Some(text::cut(file, text::NAME_MAX))
}

fn read_tree<'a>(lines: impl Iterator<Item = &'a str>, file: &str, tests: &mut Collector) {
    let marks = [
        ("✓ ", Status::Passed),
        ("✕ ", Status::Failed),
        ("○ skipped ", Status::Skipped),
        ("✎ todo ", Status::Skipped),
    ];
    let mut suites = Suites::default();
    suites.enter(0, file);
    for line in lines {
        let depth = text::indent(line) / 2;
        let line = line.trim_start().replace(" › ", " > ");
        match marks.iter().find_map(|&(mark, status)| Some((status, line.strip_prefix(mark)?))) {
            Some((Status::Failed, _)) => {}
            Some((status, title)) => tests.push(
                Test::new(&suites.name(depth, text::without_duration(title)), status).with_file(Some(file)),
            ),
            None => suites.enter(depth, &line),
        }
    }
}

/// Parses `1 failed, 2 passed, 3 of 4 total`.
fn totals(line: &str) -> Option<(Counts, u32)> {
    let mut counts = Counts::default();
    for part in line.split(", ") {
        match text::count(part)? {
            (number, "passed") => counts.add(Status::Passed, number),
            (number, "failed") => counts.add(Status::Failed, number),
            (number, "skipped" | "todo") => counts.add(Status::Skipped, number),
            (number, "total") => return Some((counts, number)),
            (_, rest) => return Some((counts, text::count(rest.strip_prefix("of ")?)?.0)),
        }
    }
    None
}

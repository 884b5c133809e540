//! `go test`, which prints no totals, and names a package after its tests.

use std::collections::HashMap;

use super::{Collector, Run, Runner, following};
use crate::{Counts, Doubt, Listing, Status, Test, text};

pub(super) fn parse(lines: &[&str]) -> Option<Run> {
    let mut tests = Collector::default();
    let mut start = 0;
    let mut awaits_end = false;
    for (index, line) in lines.iter().enumerate() {
        let mut fields = line.split('\t');
        let Some(verdict @ ("ok  " | "FAIL" | "?   ")) = fields.next() else { continue };
        let Some(package) = fields.next() else { continue };
        let body = &lines[start..index];
        start = index + 1;
        read_package(text::cut(package, text::NAME_MAX), body, &mut tests);
        let mut counts = tests.listed();
        if verdict == "FAIL" {
            // Without a list of packages, the exit status takes the place of the final `FAIL`.
            awaits_end = body.last() != Some(&"exit status 1");
            if package.ends_with(" failed]") {
                tests.doubt(Doubt::LoadError);
            } else if counts.failed == 0 || !has_finished(body) {
                tests.doubt(Doubt::Crashed);
            }
        } else if counts.failed > 0 {
            tests.doubt(Doubt::UnnamedFailures);
        }
        if !line.contains("[no test") && !body.iter().any(|line| line.starts_with("=== RUN ")) {
            counts = Counts { passed: u32::from(verdict != "FAIL"), ..counts };
            tests.current.report.listing = Listing::Failures;
            tests.current.report.counts_packages = true;
        }
        tests.summary(counts);
    }
    if awaits_end && !lines[start..].contains(&"FAIL") {
        tests.doubt(Doubt::Unfinished);
    }
    if lines[start..].iter().any(|line| line.starts_with("--- FAIL: ")) {
        tests.start();
    }
    let mut run = tests.finish(Runner::Go)?;
    run.summaries = vec![run.report.counts.failed];
    Some(run)
}

/// A binary that panics or exits never prints `FAIL`. Anything after that word is an error from `TestMain`.
fn has_finished(lines: &[&str]) -> bool {
    lines.iter().rev().find(|line| !text::starts_with_any(line, &["coverage: ", "exit status 1"]))
        == Some(&"FAIL")
        && lines.iter().filter(|line| **line == "FAIL").count() == 1
}

fn read_package(package: &str, lines: &[&str], tests: &mut Collector) {
    let is_marker = |line: &str| {
        text::starts_with_any(line.trim_start(), &["=== ", "--- FAIL", "--- PASS", "--- SKIP"])
            || line == "FAIL"
    };
    // With `-v`, a test's log comes before its result.
    let mut logs: HashMap<&str, Vec<usize>> = HashMap::new();
    for (index, line) in lines.iter().enumerate() {
        if let Some((_, title)) = line.strip_prefix("=== ").and_then(|rest| rest.split_once(' ')) {
            logs.entry(title.trim()).or_default().push(index);
        }
        // The result need not start its line, because a test may print text without a newline.
        let marks =
            [("--- FAIL: ", Status::Failed), ("--- PASS: ", Status::Passed), ("--- SKIP: ", Status::Skipped)];
        if let Some((status, rest)) =
            marks.iter().find_map(|&(mark, status)| Some((status, line.split_once(mark)?.1)))
        {
            let title = text::without_duration(rest);
            let starts = logs.remove(title).into_iter().flatten().chain([index]);
            let body = starts.flat_map(|start| following(lines, start, is_marker));
            tests.push(Test::new(&text::nested(Some(package), title), status).with_message(body));
        }
    }
}

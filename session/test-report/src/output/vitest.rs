//! Vitest's default and verbose reporters.

use super::{Collector, Run, Runner, following};
use crate::{Counts, Doubt, Status, Test, text};

pub(super) fn parse(lines: &[&str]) -> Option<Run> {
    let mut tests = Collector::default();
    let mut section = None;
    for (index, &line) in lines.iter().enumerate() {
        if line.starts_with(" RUN  v") {
            tests.start();
        } else if line.starts_with("No test files found, exiting with code") {
            tests.summary(Counts::default());
        } else if line.starts_with('⎯') && line.contains(' ') {
            section = Some(text::cut(line.trim_matches(['⎯', ' ']), 20));
            if text::contains_any(line, &["Unhandled", "Error"]) {
                tests.doubt(Doubt::Crashed);
            }
        } else if text::starts_with_any(line, &["     Errors  ", "error during close"]) {
            tests.doubt(Doubt::Crashed);
        } else if let Some(files) = line.strip_prefix(" Test Files  ") {
            tests.is_open = true;
            if let Some((files, all_files)) = totals(files)
                && let Some((counts, total)) =
                    lines.get(index + 1).and_then(|line| totals(line.strip_prefix("      Tests  ")?))
            {
                if files.total() != all_files || counts.total() != total {
                    tests.doubt(Doubt::StoppedEarly);
                }
                tests.drop_repeats(counts.failed);
                tests.summary(counts);
            }
            section = None;
        } else if let Some(section) = section
            && let Some(name) = line.strip_prefix(" FAIL  ")
        {
            if section.starts_with("Failed Suites") {
                tests.doubt(if name.contains(" > ") { Doubt::HookFailed } else { Doubt::LoadError });
            }
            // Tests with the same error share one message.
            let body = following(lines, index, |line| line.starts_with('⎯'))
                .take(200)
                .skip_while(|line| line.starts_with(" FAIL  "));
            tests.push(test(name, Status::Failed).with_message(body));
        } else if tests.is_open
            && let Some(test) = verbose(line)
        {
            tests.push(test);
        }
    }
    tests.finish(Runner::Vitest)
}

fn test(name: &str, status: Status) -> Test {
    Test::new(name, status).with_file(Some(text::before(text::before(name, " > "), " [ ").trim()))
}

fn verbose(line: &str) -> Option<Test> {
    let (mark, name) = line.strip_prefix(' ')?.split_once(' ').filter(|(_, name)| name.contains(" > "))?;
    let name = text::before(text::before(name, " (retry x"), " (repeat x");
    let untimed = name
        .rsplit_once(' ')
        .filter(|(_, time)| time.ends_with("ms") && text::is_duration(time))
        .map_or(name, |(name, _)| name);
    match mark {
        "✓" => Some(test(untimed, Status::Passed)),
        "↓" | "□" => Some(test(untimed, Status::Skipped)),
        _ => None,
    }
}

/// Parses `1 failed | 2 passed (3)`.
fn totals(line: &str) -> Option<(Counts, u32)> {
    let mut counts = Counts::default();
    if line == "no tests" {
        return Some((counts, 0));
    }
    let (parts, total) = line.strip_suffix(')')?.rsplit_once('(')?;
    for part in parts.trim().split_terminator(" | ") {
        match text::count(part)? {
            (number, "passed" | "expected fail") => counts.add(Status::Passed, number),
            (number, "failed") => counts.add(Status::Failed, number),
            (number, "skipped" | "todo") => counts.add(Status::Skipped, number),
            _ => return None,
        }
    }
    Some((counts, total.parse().ok()?))
}

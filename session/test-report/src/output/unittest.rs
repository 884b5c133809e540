//! Python's unittest, which Django uses too.

use std::collections::HashSet;

use super::{Collector, Run, Runner, following};
use crate::{Counts, Doubt, Status, Test, text};

pub(super) fn parse(lines: &[&str]) -> Option<Run> {
    let mut tests = Collector::default();
    // A test runs once, but fails once for each subtest.
    let mut failed = HashSet::new();
    let mut repeats = 0_u32;
    let mut running = None;
    for (index, &line) in lines.iter().enumerate() {
        let previous = lines[index.saturating_sub(1)];
        let title =
            ["FAIL: ", "ERROR: ", "UNEXPECTED SUCCESS: "].iter().find_map(|word| line.strip_prefix(word));
        if let Some(title) =
            title.filter(|_| is_rule(previous, b'=') || previous.starts_with("UNEXPECTED SUCCESS: "))
        {
            let (id, subtest) = identify(title).unwrap_or_else(|| (title.to_owned(), ""));
            let body = following(lines, index, |line| {
                is_rule(line, b'=') || text::starts_with_any(line, &["Ran ", "UNEXPECTED "])
            });
            let test = Test::new(&format!("{id}{subtest}"), Status::Failed).with_file(file(&id).as_deref());
            tests.push(test.with_message(body.filter(|line| !is_rule(line, b'-'))));
            if id.starts_with("unittest.loader.") {
                tests.doubt(Doubt::LoadError);
            }
            if text::is_in(text::before(title, " "), "setUpClass setUpModule tearDownClass tearDownModule") {
                tests.doubt(Doubt::HookFailed);
            } else if !failed.insert(id) {
                repeats = repeats.saturating_add(1);
            }
        } else if let Some(ran) = ran(line).filter(|_| is_rule(previous, b'-')) {
            tests.start();
            if let Some(mut counts) = lines[index..].iter().take(4).find_map(|line| outcome(line)) {
                let failed = u32::try_from(std::mem::take(&mut failed).len()).unwrap_or(u32::MAX);
                counts.passed = ran.saturating_sub(failed).saturating_sub(counts.skipped);
                let repeats = std::mem::take(&mut repeats);
                let mut seen = tests.listed();
                seen.failed = seen.failed.saturating_sub(repeats);
                counts.failed = counts.failed.saturating_sub(repeats);
                tests.summary_against(counts, seen);
            }
        } else {
            // Django leaves the line of its last migration unfinished.
            let line = line
                .strip_prefix("  ")
                .and_then(|rest| rest.split_once("..."))
                .map(|(_, rest)| rest)
                .filter(|rest| !rest.starts_with(' '))
                .unwrap_or(line);
            if let Some((id, _)) =
                identify(line).filter(|(_, rest)| rest.is_empty() || rest.starts_with(" ..."))
            {
                running = Some(id);
            }
            if running.is_some()
                && let Some(status) = status(line)
                && let Some(id) = running.take()
                && status != Status::Failed
            {
                tests.push(Test::new(&id, status).with_file(file(&id).as_deref()));
            }
        }
    }
    tests.finish(Runner::Unittest)
}

fn is_rule(line: &str, rule: u8) -> bool {
    line.as_bytes().ends_with(&[rule; 70])
}

/// Splits `method (module.Class) rest`. Since Python 3.11, the brackets include the method.
fn identify(line: &str) -> Option<(String, &str)> {
    let (method, rest) = line.split_once(' ')?;
    let (path, rest) = rest.strip_prefix('(')?.split_once(')')?;
    if method.is_empty() || path.contains(' ') {
        return None;
    }
    let class = path.strip_suffix(method).and_then(|class| class.strip_suffix('.')).unwrap_or(path);
    Some((format!("{class}.{method}"), rest))
}

fn file(id: &str) -> Option<String> {
    Some(id.rsplitn(3, '.').nth(2)?.replace('.', "/") + ".py")
}

fn status(line: &str) -> Option<Status> {
    match line.rsplit(" ... ").next()? {
        "ok" => Some(Status::Passed),
        "FAIL" | "ERROR" | "unexpected success" => Some(Status::Failed),
        word => (word == "expected failure" || word.starts_with("skipped ")).then_some(Status::Skipped),
    }
}

fn ran(line: &str) -> Option<u32> {
    let (number, rest) = text::count(line.strip_prefix("Ran ")?)?;
    text::starts_with_any(rest, &["test in ", "tests in "]).then_some(number)
}

fn outcome(line: &str) -> Option<Counts> {
    let details = ["OK", "FAILED", "NO TESTS RAN"].iter().find_map(|word| line.strip_prefix(word))?;
    let mut counts = Counts::default();
    if details.is_empty() {
        return Some(counts);
    }
    for part in details.strip_prefix(" (")?.strip_suffix(')')?.split(", ") {
        let (label, number) = part.split_once('=')?;
        let status =
            if matches!(label, "skipped" | "expected failures") { Status::Skipped } else { Status::Failed };
        counts.add(status, number.parse().ok()?);
    }
    Some(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_with_failing_subtests_counts_once() {
        let [double, single] = ["=", "-"].map(|rule| rule.repeat(70));
        let failure = |title| format!("{double}\nFAIL: {title}\n{single}\nAssertionError\n");
        let failures = ["a (m.C.a) (i=1)", "a (m.C.a) (i=2)", "b (m.C.b)"].map(failure).concat();
        let output = format!("{failures}{single}\nRan 5 tests in 0.1s\n\nFAILED (failures=3)");
        let report = parse(&Vec::from_iter(output.lines())).unwrap().report;
        assert_eq!(report.counts, Counts { passed: 3, failed: 2, skipped: 0 });
        assert_eq!((report.tests.len(), report.doubt), (3, None));
    }
}

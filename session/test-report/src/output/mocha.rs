//! Mocha: most reporters end with the totals and the failures, and `spec` lists the other tests before them.

use super::{Collector, DEPTH_MAX, Run, Runner, Suites, following, node};
use crate::{Counts, Doubt, Status, Test, text};

pub(super) fn parse(lines: &[&str]) -> Option<Run> {
    let mut tests = Collector::default();
    let mut rest = lines;
    while let Some(index) = rest.iter().position(|line| total(line, "passing").is_some()) {
        let find = |label| rest[index..].iter().take(3).find_map(|line| total(line, label)).unwrap_or(0);
        let counts = Counts { passed: find("passing"), failed: find("failing"), skipped: find("pending") };
        if read_tree(&rest[..index], &mut tests) > counts.failed && counts.failed > 0 {
            tests.doubt(Doubt::UnnamedFailures);
        }
        rest = &rest[index + 1..];
        for number in 1..=counts.failed {
            let marker = format!("  {number}) ");
            let mut epilogue = rest.iter().take_while(|line| total(line, "passing").is_none());
            let Some(index) = epilogue.position(|line| line.starts_with(&marker)) else { break };
            read_failure(&rest[index][marker.len()..], &rest[index..], &mut tests);
            rest = &rest[index + 1..];
        }
        tests.summary(counts);
    }
    for line in rest {
        if line.starts_with("Error: No test files found") {
            tests.summary(Counts::default());
        } else if line.trim_start().starts_with("Exception during run:") {
            tests.start();
            tests.doubt(Doubt::LoadError);
        } else if line.starts_with("Node.js v") {
            tests.doubt(Doubt::Crashed);
        }
    }
    tests.finish(Runner::Mocha)
}

fn total(line: &str, label: &str) -> Option<u32> {
    let (number, rest) = text::count(line.strip_prefix("  ").filter(|rest| !rest.starts_with(' '))?)?;
    (text::without_duration(rest) == label && (label == "passing") == (rest != label)).then_some(number)
}

/// Returns the number of failures in the tree.
fn read_tree(lines: &[&str], tests: &mut Collector) -> u32 {
    let mut suites = Suites::default();
    let mut failed = 0;
    let mut is_logged_object = false;
    // pnpm 10 drops empty lines.
    let has_empty_lines = lines.contains(&"");
    for (index, line) in lines.iter().enumerate() {
        let margin = text::indent(line);
        if margin < 2 || margin % 2 == 1 {
            is_logged_object = line.ends_with(['{', '[']);
            continue;
        }
        let depth = margin / 2 - 1;
        let line = &line[margin..];
        match line.split_once(' ') {
            Some(("✔" | "✓", title)) => {
                is_logged_object = false;
                tests.push(Test::new(&suites.name(depth, text::without_duration(title)), Status::Passed));
            }
            Some(("-", title)) => tests.push(Test::new(&suites.name(depth, title), Status::Skipped)),
            Some((mark, _))
                if mark.strip_suffix(')').and_then(|number| number.parse().ok()) == Some(failed + 1) =>
            {
                failed += 1
            }
            // What tests print is mixed in with the titles of suites.
            Some(("at", frame)) if frame.contains([':', '<']) => {}
            _ if is_logged_object || depth > suites.0.len() => {}
            _ if depth == 0
                && has_empty_lines
                && !suites.0.is_empty()
                && !lines[index.saturating_sub(1)].is_empty() => {}
            _ => suites.enter(depth, line),
        }
    }
    failed
}

/// Reads a failure whose title starts in `lines[0]` and continues with one line for each level.
fn read_failure(first: &str, lines: &[&str], tests: &mut Collector) {
    let levels = lines
        .iter()
        .enumerate()
        .skip(1)
        .take(DEPTH_MAX)
        .take_while(|(level, line)| text::indent(line) >= 5 + 2 * level);
    let titles: Vec<_> = [first].into_iter().chain(levels.map(|(_, line)| line.trim_start())).collect();
    let name = titles.join(" > ");
    let Some(name) = name.strip_suffix(':') else { return };
    if text::contains_any(name, &[" all\" hook", " each\" hook"]) {
        tests.doubt(Doubt::HookFailed);
    } else if name.contains("Uncaught error outside test suite") {
        tests.doubt(Doubt::Crashed);
    }
    let is_next = |line: &str| {
        line.strip_prefix("  ").is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
    };
    let body = following(lines, titles.len() - 1, is_next).filter(|line| !node::is_internal_frame(line));
    let test = Test::new(name, Status::Failed).with_message(body);
    // An error in a test that has already passed makes Mocha abort the run.
    let last_passed =
        tests.current.report.tests.iter().rev().take(1000).find(|test| test.status == Status::Passed);
    if last_passed.is_none_or(|passed| passed.name == test.name)
        && test.message.as_ref().is_some_and(|message| message.starts_with("Uncaught"))
    {
        tests.doubt(Doubt::Crashed);
    }
    tests.push(test);
}

//! Recognises test runners by what they print.

mod cargo;
mod go;
mod jest;
mod mocha;
mod node;
mod pytest;
mod tap;
mod unittest;
mod vitest;
mod workspace;

use std::borrow::Cow;

pub(crate) use self::pytest::totals_line;
pub(crate) use self::workspace::{Outcome, Section, Workspace, separate};
use crate::plan::Runner;
use crate::report::Builder;
use crate::{Counts, Doubt, Listing, Report, Test, text};

const LINES_MAX: usize = 4_000_000;
const DEPTH_MAX: usize = 100;

/// Everything that one kind of runner printed.
#[derive(Debug, Clone)]
pub(crate) struct Run {
    pub runner: Runner,
    pub report: Report,
    /// The number of failures in each summary.
    pub summaries: Vec<u32>,
}

/// Collects tests, and checks them against each summary.
#[derive(Default)]
struct Collector {
    finished: Builder,
    /// The tests since the last summary.
    current: Builder,
    summaries: Vec<u32>,
    /// Whether the runner has started and still owes a summary.
    is_open: bool,
}

impl Collector {
    fn push(&mut self, test: Test) {
        self.current.push(test);
    }

    fn doubt(&mut self, doubt: Doubt) {
        self.finished.report.add_doubt(doubt);
    }

    fn start(&mut self) {
        if std::mem::replace(&mut self.is_open, true) {
            self.doubt(Doubt::Unfinished);
        }
    }

    fn listed(&self) -> Counts {
        Counts::of(&self.current.report.tests)
    }

    /// Drops repeats of a failure if there are more than `failed`: a test with several errors is printed once for each.
    fn drop_repeats(&mut self, failed: u32) {
        if self.listed().failed > failed {
            let mut seen = std::collections::HashSet::new();
            self.current.report.tests.retain(|test| !test.is_failed() || seen.insert(test.name.clone()));
        }
    }

    fn summary(&mut self, counts: Counts) {
        self.summary_against(counts, self.listed());
    }

    /// `seen` is what the parser found, counted in the runner's way.
    fn summary_against(&mut self, counts: Counts, seen: Counts) {
        let mut report = std::mem::take(&mut self.current).report;
        report.counts = counts;
        if seen.failed != counts.failed || (counts.failed > 0) != report.tests.iter().any(Test::is_failed) {
            report.add_doubt(Doubt::UnnamedFailures);
        }
        if seen != counts {
            report.listing = Listing::Failures;
            report.tests.retain(Test::is_failed);
        }
        self.finished.merge(report);
        self.summaries.push(counts.failed);
        self.is_open = false;
    }

    fn finish(mut self, runner: Runner) -> Option<Run> {
        if self.summaries.is_empty() && !self.is_open {
            return None;
        }
        if self.is_open || self.listed().failed > 0 {
            self.doubt(Doubt::Unfinished);
            self.current.report.listing = Listing::Failures;
            self.summary(self.listed());
        }
        Some(Run { runner, report: self.finished.report, summaries: self.summaries })
    }
}

/// The full names of the suites around the current line.
#[derive(Default)]
struct Suites(Vec<String>);

impl Suites {
    fn name(&self, depth: usize, title: &str) -> String {
        text::nested(self.0[..depth.min(self.0.len())].last().map(String::as_str), title)
    }

    fn enter(&mut self, depth: usize, title: &str) {
        self.0.truncate(depth.min(DEPTH_MAX));
        self.0.push(self.name(depth, title));
    }
}

/// The lines after `index`, up to the first one for which `is_end` holds.
fn following<'a>(
    lines: &[&'a str],
    index: usize,
    is_end: impl Fn(&str) -> bool,
) -> impl Iterator<Item = &'a str> {
    lines.get(index + 1..).unwrap_or_default().iter().copied().take_while(move |line| !is_end(line))
}

/// Strips each line separately, so that an unfinished escape sequence cannot hide later lines.
pub(crate) fn without_colours(output: &str) -> Cow<'_, str> {
    if !output.contains('\x1b') {
        return output.into();
    }
    output.lines().flat_map(|line| anstream::adapter::strip_str(line).chain(["\n"])).collect()
}

fn misses_coverage(line: &str) -> bool {
    text::starts_with_any(
        line,
        &["ERROR: Coverage ", "FAIL Required test coverage", "Coverage failure:", "ERROR: Uncovered "],
    ) || text::starts_with_any(line, &["Jest: ", "# Error: ", "ℹ Error: "])
        && text::contains_any(line, &["threshold", "Coverage data"])
}

/// Parses output that has no colours.
pub(crate) fn parse(output: &str) -> Vec<Run> {
    let mut lines: Vec<_> = output.lines().rev().take(LINES_MAX).map(str::trim_end).collect();
    lines.reverse();
    let parsers = [
        pytest::parse,
        unittest::parse,
        tap::parse,
        node::parse,
        jest::parse,
        vitest::parse,
        mocha::parse,
        cargo::parse,
        go::parse,
    ];
    let mut runs: Vec<_> = parsers.iter().filter_map(|parse| parse(&lines)).collect();
    for run in &mut runs {
        run.report.add_doubt((lines.len() == LINES_MAX).then_some(Doubt::TooLarge));
        run.report.add_doubt(lines.iter().copied().any(misses_coverage).then_some(Doubt::Coverage));
    }
    runs
}

pub(crate) fn merge(runs: Vec<Run>) -> Option<Report> {
    if runs.is_empty() {
        return None;
    }
    let mut merged = Builder::default();
    runs.into_iter().for_each(|run| merged.merge(run.report));
    Some(merged.report)
}

/// Reads output without knowing the command. Only [`crate::Capture`] can tell whether a part of the command never ran.
pub fn from_output(output: &str, code: Option<i32>) -> Option<Report> {
    let runs = parse(&without_colours(output));
    let doubt = match code {
        None => Some(Doubt::Killed),
        Some(0) => runs.iter().any(|run| run.report.counts.failed > 0).then_some(Doubt::ExitCode),
        Some(code) => {
            let is_explained = runs.iter().any(|run| run.runner.explains(run.report.counts.failed, code));
            (!is_explained).then_some(Doubt::ExitCode)
        }
    };
    let mut report = merge(runs)?;
    report.add_doubt(doubt);
    Some(report)
}

//! Judges the recorded results against the current source, and prints them as one table.

use std::fmt::{self, Write};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The Cargo profile of the programs under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Profile {
    Release,
    Dev,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) commit: String,
    pub(super) has_uncommitted_changes: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Recorded {
    pub(super) source: Source,
    pub(super) profile: Profile,
    pub(super) passed: bool,
    pub(super) seconds: u64,
    /// A line for each test that lacked something, with the reason.
    pub(super) skipped: Vec<String>,
}

/// In the order in which a check runs them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    NotRun,
    Failed,
    /// It passed with other source code.
    Outdated,
    Unoptimised,
    Incomplete,
    Passed,
}

impl Verdict {
    pub(super) fn of(recorded: Option<&Recorded>, current: &Source) -> Self {
        match recorded {
            None => Self::NotRun,
            Some(result) if !result.passed => Self::Failed,
            Some(result) if result.source != *current || current.has_uncommitted_changes => Self::Outdated,
            Some(result) if result.profile != Profile::Release => Self::Unoptimised,
            Some(result) if !result.skipped.is_empty() => Self::Incomplete,
            Some(_) => Self::Passed,
        }
    }

    /// A part whose tests lacked something would lack it again, so it runs only on request.
    pub(super) fn needs_run(self, profile: Profile) -> bool {
        self < Self::Unoptimised || (self == Self::Unoptimised && profile == Profile::Release)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::NotRun => "NOT RUN",
            Self::Failed => "FAILED",
            Self::Outdated => "passed, but outdated",
            Self::Unoptimised => "passed, but unoptimised",
            Self::Incomplete => "passed, but skipped tests",
            Self::Passed => "passed",
        })
    }
}

pub(super) fn table(rows: &[(&str, Option<Recorded>)], current: &Source) -> Result<String, fmt::Error> {
    let mut text = format!("{:<19} {:<26} {:<17} MINUTES\n", "PART", "RESULT", "COMMIT");
    for (name, recorded) in rows {
        let verdict = Verdict::of(recorded.as_ref(), current);
        let Some(Recorded { source, seconds, skipped, .. }) = recorded else {
            writeln!(text, "{name:<19} {verdict}")?;
            continue;
        };
        let changes = if source.has_uncommitted_changes { ", changed" } else { "" };
        let commit = format!("{:.8}{changes}", source.commit);
        writeln!(text, "{name:<19} {verdict:<26} {commit:<17} {:>7}", seconds.div_ceil(60))?;
        skipped.iter().try_for_each(|line| writeln!(text, "  {line}"))?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(commit: &str, has_uncommitted_changes: bool) -> Source {
        Source { commit: commit.into(), has_uncommitted_changes }
    }

    fn passed() -> Recorded {
        let source = source("a", false);
        Recorded { source, profile: Profile::Release, passed: true, seconds: 61, skipped: Vec::new() }
    }

    #[test]
    fn only_a_whole_optimised_pass_of_this_commit_counts() {
        let skipped = vec!["x/t: no root".to_owned()];
        for (recorded, expected, runs_again) in [
            (None, Verdict::NotRun, true),
            (Some(Recorded { passed: false, ..passed() }), Verdict::Failed, true),
            (Some(Recorded { source: source("b", false), ..passed() }), Verdict::Outdated, true),
            (Some(Recorded { source: source("a", true), ..passed() }), Verdict::Outdated, true),
            (Some(Recorded { profile: Profile::Dev, ..passed() }), Verdict::Unoptimised, true),
            (Some(Recorded { skipped, ..passed() }), Verdict::Incomplete, false),
            (Some(passed()), Verdict::Passed, false),
        ] {
            assert_eq!(Verdict::of(recorded.as_ref(), &source("a", false)), expected);
            assert_eq!(expected.needs_run(Profile::Release), runs_again, "{expected}");
        }
        let changed = Recorded { source: source("a", true), ..passed() };
        assert_eq!(Verdict::of(Some(&changed), &changed.source), Verdict::Outdated);
        assert!(!Verdict::Unoptimised.needs_run(Profile::Dev));
    }

    #[test]
    fn the_table_names_what_is_missing() {
        let old = Recorded { source: source("b", true), skipped: vec!["x/t: no root".into()], ..passed() };
        let text = table(&[("sim", None), ("forge", Some(old))], &source("a", false)).unwrap();
        let lines =
            Vec::from_iter(text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")));
        assert_eq!(lines[1..], ["sim NOT RUN", "forge passed, but outdated b, changed 2", "x/t: no root"]);
    }
}

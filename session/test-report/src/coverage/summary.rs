//! Compares the coverage reports of all checks with the changed lines, and writes the sentences that every interface shows.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{ChangedLines, CoverageProblem, CoverageReports, LineHits, Measured};
use crate::Group;
use crate::summary::code;

/// The cluster keeps a summary for every session.
const FILES_MAX: usize = 40;
const RANGES_MAX: usize = 200;
const FILES_NAMED_MAX: usize = 4;
const RANGES_NAMED_MAX: usize = 5;
/// Where coverage tools usually record nothing.
const UNMEASURED_PLACES: &str = "in a subprocess or a built bundle";

/// The API's message of this name describes the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Coverage {
    pub measured_lines: u32,
    pub untested_lines: u32,
    /// The first files and ranges.
    pub untested: Vec<UntestedFile>,
    pub untested_files: u32,
    /// The changed source files that no report lists.
    pub unknown: Group,
    /// The changed files that a report lists without a hit on any line. That is also how a file looks that only runs in a bundle.
    #[serde(skip_serializing_if = "Group::is_empty")]
    pub unreached: Group,
    /// For each source file, the first changed line that excludes code from the reports, as `PATH:LINE`.
    pub excluding: Group,
    /// The checks that may run tests, and have written no report. A line without a hit may have run in one of them.
    pub unmeasured: Group,
    /// The likely reason for `unknown`.
    pub hint: Option<String>,
    pub problem: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UntestedFile {
    pub path: String,
    /// Each has its first and its last line.
    pub ranges: Vec<(u32, u32)>,
}

impl Coverage {
    #[must_use]
    pub fn unknown(problem: String) -> Self {
        Self { problem: Some(problem), ..Self::default() }
    }

    /// `runs` has the reports of each check. A file for which `is_source` holds is expected in them. Returns `None` if there is no
    /// report, or if no line that could run has changed.
    pub fn of(
        runs: &[&CoverageReports],
        changed: &ChangedLines,
        is_source: impl Fn(&str) -> bool,
    ) -> Option<Self> {
        let all = || runs.iter().copied().flatten();
        let usable: Vec<&Measured> = all().filter_map(|(_, report)| report.as_ref().ok()).collect();
        let describe = |(path, problem): (&String, &CoverageProblem)| format!("{} {problem}", code(path));
        let problems = || all().filter_map(|(path, report)| Some((path, report.as_ref().err()?)));
        // A later check finds the report of an earlier one.
        let is_unwritten = |path: &String| {
            runs.iter().filter_map(|run| run.get(path)).all(|report| *report == Err(CoverageProblem::Stale))
        };
        let stale = problems().find(|(path, _)| is_unwritten(path)).map(describe);
        // A line that one suite has not run may have run in the suite whose report is broken.
        let broken = problems().find(|(_, problem)| **problem != CoverageProblem::Stale).map(describe);
        if broken.is_some() || usable.is_empty() {
            return broken
                .or(stale)
                .filter(|_| changed.files.keys().any(|path| is_source(path)))
                .map(Self::unknown);
        }
        let mut merged = BTreeMap::<&str, LineHits>::new();
        for (path, hits) in usable.iter().flat_map(|measured| &measured.files) {
            let known = merged.entry(path).or_default();
            hits.iter().for_each(|(line, has_run)| *known.entry(*line).or_default() |= has_run);
        }
        for (path, lines) in usable.iter().flat_map(|measured| &measured.continuations) {
            let Some(hits) = merged.get_mut(path.as_str()) else { continue };
            for (line, statement) in lines {
                // The statement may have run in another check.
                if hits.get(statement) == Some(&false) {
                    hits.entry(*line).or_insert(false);
                }
            }
        }
        let exclusions = changed.exclusions.iter().filter(|(path, _)| is_source(path));
        let excluding = Vec::from_iter(exclusions.map(|(path, line)| format!("{path}:{line}")));
        let is_missing = |path: &&str| !merged.contains_key(path) && is_source(path);
        let mut coverage = Self {
            unknown: changed.files.keys().map(String::as_str).filter(is_missing).collect(),
            excluding: Group::from_iter(excluding.iter().map(String::as_str)),
            ..Self::default()
        };
        let copy = usable.iter().find_map(|measured| measured.outside_copy.as_ref());
        let copy =
            copy.map(|path| format!("a report lists {}, which is not in the working tree", code(path)));
        coverage.hint = copy.or(stale).filter(|_| coverage.unknown.count > 0);
        let mut unreached = Vec::new();
        for (path, ranges) in &changed.files {
            let Some(hits) = merged.get(path.as_str()) else { continue };
            if hits.values().any(|has_run| *has_run) {
                coverage.add_file(path, ranges, hits);
            } else if ranges.iter().any(|lines| hits.range(lines.clone()).next().is_some()) {
                unreached.push(path.as_str());
            }
        }
        coverage.unreached = unreached.into_iter().collect();
        coverage.truncate();
        (coverage.measured_lines > 0 || coverage.unknown_files() > 0 || !excluding.is_empty())
            .then_some(coverage)
    }

    /// How many changed source files the reports say nothing about.
    #[must_use]
    pub const fn unknown_files(&self) -> u32 {
        self.unknown.count.saturating_add(self.unreached.count)
    }

    /// For a change that a test is known to notice. If the reports cover none of its lines, they have probably missed that test.
    #[must_use]
    pub fn for_noticed_change(self) -> Self {
        if self.measured_lines == 0 || self.untested_lines < self.measured_lines {
            return self;
        }
        let problem = format!(
            "a test fails without the change, but the reports cover no changed line, so the code may have run {UNMEASURED_PLACES}"
        );
        Self { excluding: self.excluding, ..Self::unknown(problem) }
    }

    fn add_file(&mut self, path: &str, changed: &[std::ops::Range<u32>], hits: &LineHits) {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        for (line, has_run) in changed.iter().flat_map(|lines| hits.range(lines.clone())) {
            self.measured_lines = self.measured_lines.saturating_add(1);
            self.untested_lines = self.untested_lines.saturating_add(u32::from(!has_run));
            match ranges.last_mut() {
                _ if *has_run => {}
                Some((_, last)) if last.checked_add(1) == Some(*line) => *last = *line,
                _ => ranges.push((*line, *line)),
            }
        }
        if !ranges.is_empty() {
            self.untested_files += 1;
            self.untested.push(UntestedFile { path: path.into(), ranges });
        }
    }

    fn truncate(&mut self) {
        let mut left = RANGES_MAX;
        self.untested.truncate(FILES_MAX);
        self.untested.retain_mut(|file| {
            file.ranges.truncate(left);
            left -= file.ranges.len();
            !file.ranges.is_empty()
        });
    }

    /// Drops surplus entries and returns all texts, for a host that has to clean what a session has written.
    pub fn texts_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.truncate();
        let paths = self.untested.iter_mut().map(|file| &mut file.path);
        paths
            .chain(self.unknown.names_mut())
            .chain(self.unreached.names_mut())
            .chain(self.excluding.names_mut())
            .chain(self.unmeasured.names_mut())
            .chain(&mut self.hint)
            .chain(&mut self.problem)
    }

    fn describe_measured(&self) -> Option<String> {
        let lines = if self.measured_lines == 1 { "line" } else { "lines" };
        match (self.measured_lines, self.untested_lines) {
            (0, _) => None,
            (measured, 0) => Some(format!("{measured} of {measured} changed {lines} ran")),
            (measured, untested) => {
                let named =
                    Vec::from_iter(self.untested.iter().take(FILES_NAMED_MAX).map(UntestedFile::describe));
                let rest = match (self.untested_files as usize).saturating_sub(named.len()) {
                    0 => String::new(),
                    1 => " and 1 more file".into(),
                    more => format!(" and {more} more files"),
                };
                let named = named.join(", ") + &rest;
                let (verb, they) = if untested == 1 { ("is", "it") } else { ("are", "they") };
                let uncovered =
                    format!("{untested} of {measured} changed {lines} {verb} not covered: {named}");
                if self.unmeasured.is_empty() {
                    return Some(format!("{uncovered} ({they} may still run {UNMEASURED_PLACES})"));
                }
                let others = self.unmeasured.describe(
                    "other check writes no coverage report, and may have run them",
                    "other checks write no coverage report, and may have run them",
                );
                Some(format!("{uncovered}. {others}"))
            }
        }
    }

    fn describe_unreached(&self) -> Option<String> {
        let files = self.unreached.describe(
            "changed file has no covered line, so we cannot tell whether it ran",
            "changed files have no covered line, so we cannot tell whether they ran",
        );
        let places = if self.unmeasured.is_empty() { "" } else { "in another check, or " };
        (!self.unreached.is_empty())
            .then(|| format!("{files} (the code is untested, or runs only {places}{UNMEASURED_PLACES})"))
    }

    fn describe_unknown(&self) -> Option<String> {
        let files = self.unknown.describe(
            "changed file is in no coverage report, so it may not have run",
            "changed files are in no coverage report, so they may not have run",
        );
        let hint = self.hint.as_ref().map(|hint| format!(" ({hint})")).unwrap_or_default();
        (self.unknown.count > 0).then(|| files + &hint)
    }
}

impl UntestedFile {
    fn describe(&self) -> String {
        let range = |(first, last): &(u32, u32)| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        };
        let named = Vec::from_iter(self.ranges.iter().take(RANGES_NAMED_MAX).map(range)).join(",");
        let rest = if self.ranges.len() > RANGES_NAMED_MAX { ",…" } else { "" };
        code(&format!("{}:{named}{rest}", self.path))
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let problem = self.problem.as_ref().map(|why| format!("cannot tell which changed lines ran: {why}"));
        let excluding = self.excluding.describe(
            "file has a new or changed comment that excludes code from coverage",
            "files have new or changed comments that exclude code from coverage",
        );
        let excluding = (!self.excluding.is_empty()).then_some(excluding);
        let sentences = Vec::from_iter(
            [
                problem,
                self.describe_measured(),
                self.describe_unreached(),
                self.describe_unknown(),
                excluding,
            ]
            .into_iter()
            .flatten(),
        );
        formatter.write_str(&sentences.join(". "))
    }
}

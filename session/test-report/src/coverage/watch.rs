//! Finds the coverage reports that one run of a check writes, and keeps what they say about the changed files.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::{BufRead, BufReader, Read};
use std::ops::RangeInclusive;
use std::path::Path;

use super::formats::{Format, Sink};
use super::paths::Resolver;
use super::statements::unrun_continuations;
use super::{CoverageProblem, CoverageReports, LineHits, Measured};
use crate::files::{self, Tree};
use crate::report_files::Snapshot;
use crate::{Invocation, text};

/// For all reports of one run together.
pub(super) const BYTES_MAX: u64 = 256 << 20;
const BUFFER_BYTES: usize = 64 << 10;
const HEAD_BYTES: usize = 2048;
const REPORTS_MAX: usize = 500;
/// So many of a report's paths are looked up to see whether it is about this tree at all.
const PROBES_MAX: usize = 200;
/// How many paths and lines one report may list for the changed files. Go repeats a block for each package that is tested.
const WANTED_PATHS_MAX: usize = 100_000;
const WANTED_LINES_MAX: usize = 20_000_000;
/// Reports in these directories are test data, or belong to a dependency.
const SKIPPED_DIRS: &str =
    "fixtures __fixtures__ testdata venv site-packages vendor __pycache__ deps incremental";

/// Call [`CoverageWatch::begin`] before the command starts, and [`CoverageWatch::finish`] after it has ended.
#[derive(Debug)]
pub struct CoverageWatch<'a> {
    invocation: Invocation<'a>,
    before: Snapshot,
}

impl<'a> CoverageWatch<'a> {
    #[must_use]
    pub fn begin(invocation: Invocation<'a>) -> Self {
        Self { invocation, before: candidates(invocation.top) }
    }

    /// `changed` has paths relative to the work tree.
    #[must_use]
    pub fn finish(self, changed: &BTreeSet<String>) -> CoverageReports {
        let Invocation { top, dir, .. } = self.invocation;
        let mut reports = CoverageReports::new();
        let mut bytes = 0_u64;
        let after = candidates(top);
        for (path, size, is_new) in after.compared_with(&self.before).take(REPORTS_MAX) {
            let Some(file) = files::open(path) else { continue };
            let mut input = BufReader::with_capacity(BUFFER_BYTES, file.take(size));
            let is_report = detect(&mut input).is_some() || (size == 0 && has_usual_name(path));
            if !is_report {
                continue;
            }
            bytes = bytes.saturating_add(if is_new { size } else { 0 });
            let result = match is_new {
                false => Err(CoverageProblem::Stale),
                true if bytes > BYTES_MAX => Err(CoverageProblem::TooLarge),
                // The package has no tests.
                true if size == 0 => Ok(Measured::default()),
                true => read_coverage(input, top, dir, path, changed),
            };
            reports.insert(path.strip_prefix(top).unwrap_or(path).display().to_string(), result);
        }
        reports
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().to_lowercase()
}

fn has_usual_name(path: &Path) -> bool {
    text::is_in(&name_of(path), "lcov.info coverage.lcov")
}

fn candidates(top: &Path) -> Snapshot {
    let enters = |dir: &Path| {
        let name = name_of(dir);
        !text::is_in(&name, SKIPPED_DIRS) && (!name.starts_with('.') || name.contains("cov"))
    };
    let may_be_report = |path: &Path| {
        let name = name_of(path);
        match name.rsplit_once('.') {
            Some((_, "lcov" | "info" | "out" | "cov" | "coverprofile")) => true,
            Some((stem, "xml" | "txt" | "dat" | "profile")) => {
                text::contains_any(stem, &["cov", "cobertura"])
            }
            _ => false,
        }
    };
    Snapshot::of_matching(top, enters, may_be_report)
}

fn detect(input: &mut impl BufRead) -> Option<Format> {
    let head = input.fill_buf().ok()?;
    Format::detect(&String::from_utf8_lossy(&head[..head.len().min(HEAD_BYTES)]))
}

/// Reads the content of the file `report`, which a check in `dir` has written. All three paths are absolute.
pub fn read_coverage(
    mut input: impl BufRead,
    top: &Path,
    dir: &Path,
    report: &Path,
    changed: &BTreeSet<String>,
) -> Result<Measured, CoverageProblem> {
    let format = detect(&mut input).ok_or(CoverageProblem::Malformed)?;
    let mut collector = Collector {
        tree: Tree { top },
        resolver: Resolver::new(top, dir, report, format),
        format,
        changed,
        changed_names: changed.iter().map(|path| text::base_name(path)).collect(),
        place: Place::Unknown { first: None, probes: 0 },
        current: None,
        sources: Vec::new(),
        outside_copy: None,
        wanted_paths: 0,
        wanted_lines: 0,
        problem: None,
    };
    format.read(input, &mut collector)?;
    collector.finish()
}

/// Whether a report is about the work tree.
enum Place {
    Inside,
    Unknown { first: Option<String>, probes: usize },
}

/// A changed file that the report lists.
struct Source {
    path: String,
    /// For each of its lines, whether it can be a statement. `None` if the file is too large to read.
    has_code: Option<Vec<bool>>,
    hits: LineHits,
}

struct Collector<'a> {
    tree: Tree<'a>,
    resolver: Resolver,
    format: Format,
    changed: &'a BTreeSet<String>,
    changed_names: HashSet<&'a str>,
    place: Place,
    /// An index of `sources`, which is sorted by path.
    current: Option<usize>,
    sources: Vec<Source>,
    outside_copy: Option<String>,
    wanted_paths: usize,
    wanted_lines: usize,
    problem: Option<CoverageProblem>,
}

impl<'a> Collector<'a> {
    /// The changed file of which `path` is an exact copy. tox and nox install the project into an environment in the work tree.
    fn source_of_copy(&self, path: &str) -> Option<&'a String> {
        let (_, module) = path.rsplit_once("/site-packages/")?;
        let read = |path: &str| self.tree.read(&self.tree.top.join(path));
        let copy = read(path)?;
        let is_source =
            |source: &&String| Path::new(source).ends_with(module) && read(source).as_ref() == Some(&copy);
        let mut sources = self.changed.iter().filter(is_source);
        sources.next().filter(|_| sources.next().is_none())
    }

    fn select(&mut self, path: String) {
        let found = self.sources.binary_search_by(|source| source.path.cmp(&path));
        if let Err(index) = found {
            // Go's blocks also span comments and closing braces.
            let has_code = |line: &str| {
                let line = line.trim();
                self.format != Format::Go || !(line.is_empty() || line == "}" || line.starts_with("//"))
            };
            let text = self.tree.read(&self.tree.top.join(&path));
            let has_code =
                text.map(|text| text.replace("\r\n", "\n").split(['\n', '\r']).map(has_code).collect());
            self.sources.insert(index, Source { path, has_code, hits: LineHits::new() });
        }
        self.current = Some(found.unwrap_or_else(|index| index));
    }

    fn finish(self) -> Result<Measured, CoverageProblem> {
        let mut continuations = BTreeMap::new();
        // Go's blocks have all lines of their statements.
        for source in self.sources.iter().filter(|_| self.format != Format::Go) {
            if let Some(text) = self.tree.read(&self.tree.top.join(&source.path)) {
                continuations.insert(source.path.clone(), unrun_continuations(&text, &source.hits));
            }
        }
        match (self.problem, self.place) {
            (Some(problem), _) => Err(problem),
            (None, Place::Unknown { first: Some(path), .. }) => {
                Err(CoverageProblem::OutsideTree(self.outside_copy.unwrap_or(path)))
            }
            (None, _) => Ok(Measured {
                files: self.sources.into_iter().map(|source| (source.path, source.hits)).collect(),
                continuations,
                outside_copy: self.outside_copy,
            }),
        }
    }
}

impl Sink for Collector<'_> {
    fn begin_file(&mut self, path: &str, roots: &[String]) -> bool {
        self.current = None;
        let is_named = self.changed_names.contains(path.rsplit(['/', '\\']).next().unwrap_or(path));
        let is_probe = matches!(self.place, Place::Unknown { probes: ..PROBES_MAX, .. });
        if self.problem.is_some() || !(is_named || is_probe) {
            return false;
        }
        self.wanted_paths += 1;
        if self.wanted_paths > WANTED_PATHS_MAX {
            self.problem = Some(CoverageProblem::TooLarge);
        }
        let mut found = self.resolver.resolve(path, roots);
        if found.is_empty() {
            let whole = roots.first().map_or_else(|| path.into(), |root| Path::new(root).join(path));
            let shown = || text::name(&whole.to_string_lossy());
            if let Place::Unknown { first, probes } = &mut self.place {
                first.get_or_insert_with(shown);
                *probes += 1;
            }
            self.outside_copy = self.outside_copy.take().or_else(|| is_named.then(shown));
            return false;
        }
        self.place = Place::Inside;
        // The lines of an ambiguous path stay unknown.
        let Some(path) = found.pop().filter(|_| found.is_empty() && is_named) else { return false };
        if let Some(path) = self.changed.get(&path).or_else(|| self.source_of_copy(&path)) {
            self.select(path.clone());
        }
        self.current.is_some()
    }

    fn add_lines(&mut self, lines: RangeInclusive<u32>, has_run: bool) {
        let Some(source) = self.current.and_then(|index| self.sources.get_mut(index)) else { return };
        self.wanted_lines = self.wanted_lines.saturating_add(lines.size_hint().0);
        if source.has_code.as_ref().is_some_and(|all| *lines.end() as usize > all.len()) {
            self.problem = Some(CoverageProblem::OtherVersion(source.path.clone()));
        } else if self.wanted_lines > WANTED_LINES_MAX || source.hits.len() + lines.size_hint().0 > 1 << 20 {
            self.problem = Some(CoverageProblem::TooLarge);
        }
        if self.problem.is_some() {
            self.current = None;
            return;
        }
        for line in lines.filter(|line| *line > 0) {
            if source.has_code.as_ref().is_none_or(|all| all[line as usize - 1]) {
                *source.hits.entry(line).or_default() |= has_run;
            }
        }
    }
}

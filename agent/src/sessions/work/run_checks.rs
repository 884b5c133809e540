//! Runs a task's checks as a [`RunOrder`] says, in the session or in a fresh sandbox.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stratavore_settings::project::{Check, NAME, Settings};
use stratavore_test_report::{
    CoverageWatch, Execution, Invocation, Listing, Report, Role, Status, Test, TestFile,
};

use super::checks::Variables;
use super::committed_view::CommittedView;
use super::git::Git;
use super::test_history::read_source;
use super::{Purpose, Steward, checks};
use crate::isolation::say;
use crate::isolation::setup::variables::expand;
use crate::sessions::core::check_runs::{CheckFacts, Origin, RunOrder, Scope};
use crate::sessions::core::verdict::Finding;
use crate::sessions::journal::redact;
use crate::sessions::stored_setup;

pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_mins(30);

pub(super) fn say_outcome(found: &Finding) {
    say(&format!("the check {}", if found.has_failed() { &found.result.failure } else { "has passed" }));
}

impl Steward<'_> {
    pub(super) fn run_checks(&self, top: &Path, order: &RunOrder) -> Vec<Finding> {
        self.update_build();
        if let Err(finding) = self.ensure_services().and_then(|()| self.renew_servers()) {
            return vec![*finding];
        }
        let scopes = order.scopes.iter().copied().chain(std::iter::repeat(Scope::Whole));
        let mut findings = Vec::new();
        for (index, scope) in
            (0..self.work.planned_checks().count()).zip(scopes).filter(|(_, scope)| *scope != Scope::Skip)
        {
            match self
                .run_check(top, index, scope, order)
                .or_else(|| self.run_check(top, index, Scope::Whole, order))
            {
                // A server has died, so the run says nothing about the files.
                Some(found) if found.check.is_none() => return vec![found],
                found => findings.extend(found),
            }
        }
        findings
    }

    /// Returns `None` if the test files cannot be selected, or the checks are obsolete.
    pub(super) fn run_check(
        &self,
        top: &Path,
        index: usize,
        scope: Scope,
        order: &RunOrder,
    ) -> Option<Finding> {
        let (check, origin) = self.work.planned_checks().nth(index).filter(|_| !self.obsolete.is_set())?;
        let dir = self.directory_of(&check, origin, top);
        let whole = Invocation { command: &check.run, top, dir: &dir, junit: &check.junit };
        let selection = stratavore_test_report::select(whole, &order.test_files);
        let is_elsewhere =
            |dir: &String| !order.test_files.iter().any(|file| Path::new(file).starts_with(dir));
        let least = match selection {
            Some(_) => Scope::Selected,
            None if check.dir.as_ref().is_some_and(is_elsewhere) => Scope::Skip,
            None => Scope::Whole,
        };
        let facts = CheckFacts { index, origin, role: stratavore_test_report::role(whole), least };
        let command = if scope == Scope::Selected { selection.as_ref()? } else { &check.run };
        // The warden reports on trials, several of which may run at once.
        let is_reported = self.work.purpose == Purpose::Session;
        let label = redact(&self.secrets, check.command());
        if is_reported || self.work.proof.is_some() {
            say(&format!(
                "checking{}: {label}",
                if scope == Scope::Selected { " only the files of the failed tests" } else { "" }
            ));
        }
        let timeout = self.work.terms.checks.timeout.unwrap_or(DEFAULT_TIMEOUT);
        // The tree of a fresh sandbox is committed already.
        let view = if is_reported { CommittedView::of(Git(top), &self.start.dir) } else { Ok(None) };
        let view = view.unwrap_or_else(|error| {
            say(&format!("git shows the check the work as uncommitted: {error}"));
            None
        });
        let variables = self.variables_of_checks(top, view.as_ref());
        let run = |command: &str| {
            checks::run_tests(Invocation { command, ..whole }, &variables, timeout, &self.secrets)
        };
        let mut found = match &check.dir {
            Some(name) if !dir.is_dir() => {
                // The model can only help if it has removed the directory.
                let was_removed =
                    order.changed.iter().flatten().any(|file| Path::new(file).starts_with(name));
                Finding::new(
                    &label,
                    format!(
                        "cannot be run, because there is no directory {name}; if its `dir` in {NAME} is wrong, correct that and start a new task"
                    ),
                    was_removed.then(String::new),
                )
            }
            _ => {
                let changed =
                    order.changed.as_ref().filter(|_| scope == Scope::Whole && facts.role == Role::Other);
                let watch = changed.map(|_| CoverageWatch::begin(whole));
                let (mut found, output) = run(command);
                if let Some((watch, changed)) = watch.zip(changed) {
                    found.coverage = watch.finish(changed);
                    found.test_files = found
                        .report
                        .iter()
                        .flat_map(|report| executions(whole, changed, report, &output))
                        .collect();
                }
                found
            }
        };
        if let Some(report) = found.report.as_mut().filter(|report| report.listing == Listing::Failures)
            && let Some(command) = &stratavore_test_report::select(whole, &order.files_to_list)
        {
            add_named_tests(report, run(command).0.report);
        }
        if self.obsolete.is_set() {
            return None;
        }
        if let Some(dead) = self.find_dead_server(&label) {
            return Some(dead);
        }
        if is_reported {
            say_outcome(&found);
        }
        if let Some((report, changed)) = found.report.as_mut().zip(order.changed.as_ref()) {
            locate_failures(report, top, changed);
        }
        found.result.command = label;
        found.result.name = check.name;
        found.check = Some(facts);
        Some(found)
    }

    /// They follow the `workspace.env` that the tree at `top` has now.
    pub(super) fn variables_of_checks(&self, top: &Path, view: Option<&CommittedView>) -> Variables {
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        let mut variables = Variables {
            set: Vec::from_iter(view.map(|view| ("PATH".into(), view.search_path.clone()))),
            removed: names.filter(|name| self.work.hides_from_checks(name)).collect(),
            obsolete: self.obsolete.clone(),
        };
        if let Some(first) = &self.work.first_workspace
            && stored_setup::text_for(&self.work.terms, top).is_none()
            && let Ok(of_tree) = Settings::read(top)
        {
            for (name, value) in first.changed_variables(of_tree) {
                match value {
                    Some(value) => variables.set.push((name, expand(&value, &self.start.tree))),
                    None => variables.removed.push(name),
                }
            }
        }
        variables
    }

    fn directory_of(&self, check: &Check, origin: Origin, top: &Path) -> PathBuf {
        let working_dir = self.start.working_dir();
        let below = match origin {
            Origin::Project => check.dir.as_ref().map(Path::new),
            Origin::Launch => working_dir.strip_prefix(&self.start.tree).ok(),
        };
        top.components().chain(below.into_iter().flat_map(Path::components)).collect()
    }
}

/// Completes a report that names only failures, from a run of some files `alone`.
fn add_named_tests(report: &mut Report, alone: Option<Report>) {
    let named = BTreeSet::from_iter(report.tests.iter().map(|test| test.name.clone()));
    let others = alone
        .into_iter()
        .filter(|alone| alone.doubt.is_none())
        .flat_map(|alone| alone.tests)
        .filter(|test| !named.contains(&test.name));
    // One that fails only alone has passed in the whole run.
    report.tests.extend(others.map(|test| {
        if test.status == Status::Failed {
            Test { status: Status::Passed, message: None, ..test }
        } else {
            test
        }
    }));
}

/// Whether the run has executed each of the changed files that declare tests.
fn executions(
    invocation: Invocation<'_>,
    changed: &BTreeSet<String>,
    report: &Report,
    output: &str,
) -> Vec<(String, Execution)> {
    const FILES_MAX: usize = 200;
    let execution = |path: &String| {
        let source = read_source(&invocation.top.join(path))?;
        Some((path.clone(), TestFile::read(path, &source)?.execution(invocation, report, output)))
    };
    let may_be_test = |path: &&String| path.contains("test") || path.contains("spec");
    changed.iter().filter(may_be_test).filter_map(execution).take(FILES_MAX).collect()
}

/// Some runners do not say where a test is. A changed file that has the end of its name is taken for that place, so that a
/// flaky test which the task may have edited is not excused.
fn locate_failures(report: &mut Report, top: &Path, changed: &BTreeSet<String>) {
    const TESTS_MAX: usize = 200;
    let mut unplaced = Vec::from_iter(
        report
            .tests
            .iter_mut()
            .filter(|test| test.status == Status::Failed && test.file.is_none())
            .take(TESTS_MAX),
    );
    for file in changed {
        if unplaced.is_empty() {
            return;
        }
        let path = top.join(file);
        let Some(Ok(Some(text))) = path.is_file().then(|| stratavore_settings::file::read(&path)) else {
            continue;
        };
        let is_here = |name: &str| {
            name.rsplit(['>', ':', '.', '/'])
                .map(str::trim)
                .find(|end| !end.is_empty())
                .is_some_and(|end| text.contains(end))
        };
        unplaced.extract_if(.., |test| is_here(&test.name)).for_each(|test| test.file = Some(file.clone()));
    }
}

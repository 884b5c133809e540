//! Runs a task's checks as a [`RunOrder`] says, in the session or in a fresh sandbox.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stratavore_settings::project::{Check, NAME};
use stratavore_test_report::{Invocation, Listing, Report, Status, Test};

use super::{Purpose, Steward, checks};
use crate::isolation::say;
use crate::sessions::core::check_runs::{CheckFacts, Origin, RunOrder, Scope};
use crate::sessions::core::verdict::Finding;
use crate::sessions::journal::redact;

pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_mins(30);

pub(super) fn say_outcome(found: &Finding) {
    say(&format!("the check {}", if found.has_failed() { &found.result.failure } else { "has passed" }));
}

impl Steward<'_> {
    pub(super) fn run_checks(&self, top: &Path, order: &RunOrder) -> Vec<Finding> {
        if let Err(finding) = self.ensure_services() {
            return vec![*finding];
        }
        let scopes = order.scopes.iter().copied().chain(std::iter::repeat(Scope::Whole));
        (0..self.work.planned_checks().count())
            .zip(scopes)
            .filter(|(_, scope)| *scope != Scope::Skip)
            .filter_map(|(index, scope)| {
                self.run_check(top, index, scope, order)
                    .or_else(|| self.run_check(top, index, Scope::Whole, order))
            })
            .collect()
    }

    /// Returns `None` if the test files cannot be selected.
    pub(super) fn run_check(
        &self,
        top: &Path,
        index: usize,
        scope: Scope,
        order: &RunOrder,
    ) -> Option<Finding> {
        let (check, origin) = self.work.planned_checks().nth(index)?;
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
        if is_reported {
            say(&format!(
                "checking{}: {label}",
                if scope == Scope::Selected { " only the files of the failed tests" } else { "" }
            ));
        }
        let timeout = self.work.terms.checks.timeout.unwrap_or(DEFAULT_TIMEOUT);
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
            _ => checks::run_tests(Invocation { command, ..whole }, timeout, &self.secrets),
        };
        if let Some(report) = found.report.as_mut().filter(|report| report.listing == Listing::Failures)
            && let Some(command) = &stratavore_test_report::select(whole, &order.files_to_list)
        {
            let alone = checks::run_tests(Invocation { command, ..whole }, timeout, &self.secrets).report;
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

    fn directory_of(&self, check: &Check, origin: Origin, top: &Path) -> PathBuf {
        let working_dir = self.start.working_dir();
        let below = match origin {
            Origin::Project => check.dir.as_ref().map(Path::new),
            Origin::Launch => working_dir.strip_prefix(&self.start.tree).ok(),
        };
        top.components().chain(below.into_iter().flat_map(Path::components)).collect()
    }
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

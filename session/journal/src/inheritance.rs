//! The warnings that a session has from the tasks whose work it continues, and the rules that resolve them (rule G9 in
//! docs/internals/protocol.md). [`crate::handing_on`] writes the records that this module folds.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::TestChanges;
use stratavore_proto::CheckStatus;
use stratavore_test_report::{Group, TestHistory};

use crate::change::{CheckedTree, Event, OldTests, Warning, WarningKind};
use crate::{Handover, Record};

/// The kinds of warning that follow from a [`TestHistory`].
pub(crate) const TEST_KINDS: [WarningKind; 5] = [
    WarningKind::VanishedTest,
    WarningKind::RemovedTest,
    WarningKind::DroppedTest,
    WarningKind::Flaky,
    WarningKind::UnrunTest,
];

/// A warning from another task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inherited {
    pub warning: Warning,
    pub subject: Subject,
}

/// What must be known beside a warning's kind to tell when it is resolved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    Work,
    Tests(Tests),
    UnrunFiles(Group),
    ChangedFiles {
        paths: Vec<String>,
        /// The git ids of their new contents, where the kind records them.
        versions: Vec<String>,
        /// The tree in which they were unchanged. `None` if no later comparison can start from it.
        since: Option<String>,
    },
    /// With the digest of the checks.
    FailedChecks(Option<String>),
    FailingTests(Vec<String>),
}

/// The tests that one warning covers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tests {
    pub names: Vec<String>,
    /// How many more there are whose names are not known.
    pub unnamed: u32,
}

/// What all tasks of a chain together have done to the tests. A successor's own comparison begins with its predecessors' files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChainChanges {
    /// The tree with which the chain began.
    pub since: String,
    pub changes: TestChanges,
}

/// Folds a session's records into the state of its inherited warnings.
#[derive(Debug, Clone, Default)]
pub struct Inheritance {
    /// Includes the dismissed ones, so that the session does not raise them again as its own.
    warnings: Vec<Inherited>,
    dismissed: BTreeSet<String>,
    /// By id, the session in which a warning of a fork arose.
    forked_from: BTreeMap<String, String>,
    /// A node has recorded the predecessors' warnings. One of release 0.6.0 does not.
    is_recorded: bool,
    /// The session is compared with the target branch, so its checks and reviews see the predecessors' work too.
    is_base_moved: bool,
    has_open_suites: bool,
    chain_changes: Option<ChainChanges>,
}

impl Tests {
    /// The tests that `history` has a warning of this kind about.
    fn of(history: &TestHistory, kind: WarningKind) -> Self {
        let (names, unnamed) = match kind {
            WarningKind::VanishedTest => (history.vanished(), history.unnamed_missing()),
            WarningKind::RemovedTest => (history.removed(), 0),
            WarningKind::DroppedTest => history.dropped(),
            WarningKind::Flaky => (history.flaky(), 0),
            WarningKind::UnrunTest => history.new_skipped(),
            _ => (Vec::new(), 0),
        };
        Self { names: names.into_iter().map(String::from).collect(), unnamed }
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.names.is_empty() && self.unnamed == 0
    }

    fn describe(&self, kind: WarningKind) -> String {
        let (one, several) = match kind {
            WarningKind::VanishedTest => (
                "test failed during the task, and no longer runs",
                "tests failed during the task, and no longer run",
            ),
            WarningKind::RemovedTest => (
                "test was added during the task, and no longer runs",
                "tests were added during the task, and no longer run",
            ),
            WarningKind::DroppedTest => {
                ("test of the base no longer runs", "tests of the base no longer run")
            }
            WarningKind::Flaky => (
                "test or check both failed and passed on the same files, and was not seen to fail on the base",
                "tests or checks both failed and passed on the same files, and were not seen to fail on the base",
            ),
            _ => ("new test was skipped", "new tests were skipped"),
        };
        let mut group = Group::from_iter(self.names.iter().map(String::as_str));
        group.count = group.count.saturating_add(self.unnamed);
        group.describe(one, several)
    }

    /// `None` if there are no tests.
    #[must_use]
    pub fn warning(&self, kind: WarningKind) -> Option<Warning> {
        if kind == WarningKind::UnrunTest {
            return self.unrun_warning(&Group::default());
        }
        let subject = format!("{} {}", self.unnamed, self.names.join("\n"));
        (!self.is_empty()).then(|| Warning::new(kind, &subject, self.describe(kind)))
    }

    /// The one warning about these skipped tests, and about the test `files` that did not run.
    #[must_use]
    pub fn unrun_warning(&self, files: &Group) -> Option<Warning> {
        let mut parts = Vec::new();
        if !self.is_empty() {
            parts.push(self.describe(WarningKind::UnrunTest));
        }
        if !files.is_empty() {
            parts.push(
                files.describe(
                    "new or changed test file did not run",
                    "new or changed test files did not run",
                ),
            );
        }
        let text = parts.join("; ");
        let subject = format!("{text} {}", self.names.join("\n"));
        (!text.is_empty()).then(|| Warning::new(WarningKind::UnrunTest, &subject, text))
    }
}

impl Inherited {
    /// Says that the warnings of `task` are not known.
    pub(crate) fn unknown(task: &str) -> Self {
        let text = format!(
            "its warnings are not known here, so some may be missing; read them with `stratavore sessions show {task}`"
        );
        let warning = Warning { from: Some(task.into()), ..Warning::new(WarningKind::Unknown, task, text) };
        Self { warning, subject: Subject::Work }
    }
}

impl Inheritance {
    pub fn see(&mut self, record: &Record) {
        match record {
            Record::Handover(handover) if !self.is_recorded => self.see_unrecorded(handover),
            Record::Checkpoint(record) => {
                self.is_base_moved = record.checkpoint.moved_base().is_some();
                if record.checkpoint.line.base.as_ref().is_some_and(|base| !base.is_detached) {
                    self.resolve(WarningKind::DetachedBase);
                }
            }
            Record::Terms(terms) => {
                let has_open_suites =
                    terms.checks.open_suites().next().is_some() || !terms.outdated.is_empty();
                if self.has_open_suites && !has_open_suites {
                    self.resolve(WarningKind::UnrunSuite);
                }
                self.has_open_suites = has_open_suites;
            }
            Record::Assessment(assessment) => {
                let is_clean = assessment
                    .opinion
                    .as_ref()
                    .is_some_and(|opinion| opinion.problem.is_none() && opinion.findings.is_empty());
                if is_clean && self.is_base_moved {
                    self.resolve(WarningKind::SecondOpinion);
                }
            }
            Record::Change(event) => self.see_event(event),
            _ => {}
        }
    }

    fn see_event(&mut self, event: &Event) {
        match event {
            Event::Inherited(warnings) => {
                self.warnings.clone_from(warnings);
                self.is_recorded = true;
            }
            Event::Dismissed(ids) => self.dismissed.extend(ids.iter().cloned()),
            Event::Forked { from, warnings } => {
                for id in warnings {
                    self.forked_from.entry(id.clone()).or_insert_with(|| from.clone());
                }
            }
            Event::Tests(history) => self.see_tests(history),
            Event::Checked(checked) if !checked.is_provisional => self.see_checks(checked),
            Event::ChainChanges(changes) => self.chain_changes = Some((**changes).clone()),
            // Only a host can tell whether a request was finished, and its summary has the answer.
            Event::Summary(summary) => {
                let is_unfinished = |open: &Inherited| open.warning.kind == WarningKind::Unfinished;
                if summary.inherited.as_ref().is_some_and(|open| !open.iter().any(is_unfinished)) {
                    self.resolve(WarningKind::Unfinished);
                }
            }
            _ => {}
        }
    }

    fn see_unrecorded(&mut self, handover: &Handover) {
        self.warnings = handover.predecessors.iter().map(|one| Inherited::unknown(&one.name)).collect();
    }

    /// The transcript shows a message or a tool call of the model.
    pub fn see_model(&mut self) {
        self.resolve(WarningKind::Rewound);
    }

    /// A test that has run again leaves its warning for good. If it vanishes again, that is the session's own doing.
    fn see_tests(&mut self, history: &TestHistory) {
        self.warnings.retain_mut(|Inherited { warning, subject }| {
            let Subject::Tests(tests) = subject else { return true };
            let current = Tests::of(history, warning.kind);
            let names = BTreeSet::from_iter(&current.names);
            tests.names.retain(|name| names.contains(name));
            tests.unnamed = tests.unnamed.min(current.unnamed);
            warning.text = tests.describe(warning.kind);
            !tests.is_empty()
        });
    }

    fn see_checks(&mut self, checked: &CheckedTree) {
        let verdict = &checked.verdict;
        let has_run_all = verdict.skipped.is_empty();
        let unrun = &verdict.gaps.unrun_files;
        let names_all_unrun = self.is_base_moved
            && has_run_all
            && verdict.state != CheckStatus::Failed
            && unrun.count as usize == unrun.names.len();
        // Once the checks see the predecessors' work, they clear such a warning, repeat it, or replace it with one that covers more.
        let is_base_moved = self.is_base_moved;
        let is_repeated =
            |own: Option<Warning>, warning: &Warning| own.is_some_and(|own| own.id == warning.id);
        self.warnings.retain(|Inherited { warning, subject }| match subject {
            _ if warning.kind == WarningKind::OldTestsFail => {
                !is_base_moved
                    || checked.old_tests == OldTests::Unknown
                    || is_repeated(checked.old_tests_warning(&TestHistory::default()), warning)
            }
            _ if warning.kind == WarningKind::UncheckedFiles => {
                !is_base_moved || is_repeated(checked.unchecked_warning(), warning)
            }
            Subject::FailingTests(names) => !names.iter().all(|name| verdict.shows_no_failure_of(name)),
            Subject::FailedChecks(checks) => {
                !(verdict.state == CheckStatus::Passed && has_run_all && *checks == checked.checks)
            }
            Subject::UnrunFiles(files) => {
                !names_all_unrun || files.names.iter().any(|name| unrun.names.contains(name))
            }
            _ if warning.kind == WarningKind::OutdatedBuild => verdict.gaps.outdated_build.is_some(),
            _ => true,
        });
    }

    fn resolve(&mut self, kind: WarningKind) {
        self.warnings.retain(|inherited| inherited.warning.kind != kind);
    }

    /// Unlike the other rules, this one can cease to hold: a later turn can edit the files again.
    fn is_undone(&self, inherited: &Inherited) -> bool {
        let (Subject::ChangedFiles { paths, since, .. }, Some(chain)) =
            (&inherited.subject, &self.chain_changes)
        else {
            return false;
        };
        let changed = match inherited.warning.kind {
            WarningKind::ChangedAutomation => &chain.changes.automation,
            _ => &chain.changes.edited,
        };
        since.as_ref() == Some(&chain.since)
            && chain.changes.is_complete()
            && !paths.iter().any(|path| changed.contains(path))
    }

    /// The inherited warnings that no rule has resolved, including the dismissed ones.
    pub fn unresolved(&self) -> impl Iterator<Item = &Inherited> {
        self.warnings.iter().filter(|inherited| !self.is_undone(inherited))
    }

    /// The ids of the warnings that a person dismissed before the work was handed on.
    #[must_use]
    pub const fn dismissed(&self) -> &BTreeSet<String> {
        &self.dismissed
    }

    pub(crate) const fn is_recorded(&self) -> bool {
        self.is_recorded
    }

    /// Whether a warning depends on [`ChainChanges`].
    #[must_use]
    pub fn needs_chain_changes(&self) -> bool {
        self.warnings.iter().any(|one| matches!(one.subject, Subject::ChangedFiles { since: Some(_), .. }))
    }

    #[must_use]
    pub const fn chain_changes(&self) -> Option<&ChainChanges> {
        self.chain_changes.as_ref()
    }

    /// The tests that `history` has a warning of this kind about, without those that another task's warning covers.
    #[must_use]
    pub fn own_tests(&self, history: &TestHistory, kind: WarningKind) -> Tests {
        let mut own = Tests::of(history, kind);
        for inherited in self.warnings.iter().filter(|one| one.warning.kind == kind) {
            if let Subject::Tests(tests) = &inherited.subject {
                let names = BTreeSet::from_iter(&tests.names);
                own.names.retain(|name| !names.contains(name));
                own.unnamed = own.unnamed.saturating_sub(tests.unnamed);
            }
        }
        own
    }

    /// The files in `unrun` that no other task's warning covers.
    #[must_use]
    pub fn own_unrun_files(&self, unrun: &Group) -> Group {
        let mut own = unrun.clone();
        for inherited in &self.warnings {
            match &inherited.subject {
                Subject::UnrunFiles(files) if files == unrun => return Group::default(),
                Subject::UnrunFiles(files) => {
                    for _ in own.names.extract_if(.., |name| files.names.contains(name)) {
                        own.count = own.count.saturating_sub(1);
                    }
                }
                _ => {}
            }
        }
        own
    }

    /// The warning about the changed automation in `changes`, unless other tasks have made exactly those changes.
    #[must_use]
    pub fn own_automation_warning(&self, changes: &TestChanges) -> Option<Warning> {
        let TestChanges { automation, automation_ids, .. } = changes;
        let mut inherited = BTreeSet::new();
        for one in self.warnings.iter().filter(|one| one.warning.kind == WarningKind::ChangedAutomation) {
            if let Subject::ChangedFiles { paths, versions, .. } = &one.subject {
                inherited.extend(paths.iter().chain(versions));
            }
        }
        if automation.is_empty() || inherited == BTreeSet::from_iter(automation.iter().chain(automation_ids))
        {
            return None;
        }
        let text = Group::from_iter(automation.iter().map(String::as_str)).describe(
            "changed file decides how later work is set up or checked",
            "changed files decide how later work is set up or checked",
        );
        let subject = [&automation[..], automation_ids].concat().join("\n");
        Some(Warning::new(WarningKind::ChangedAutomation, &subject, text))
    }

    /// Says where a warning that the session has raised itself came from. `None` if it only repeats an inherited one.
    #[must_use]
    pub fn attribute(&self, own: Warning) -> Option<Warning> {
        if self.unresolved().any(|inherited| inherited.warning.id == own.id) {
            return None;
        }
        Some(Warning { from: self.forked_from.get(&own.id).cloned(), ..own })
    }
}

//! Turns a session's warnings into the first records of a session that continues its work (rule G9 in docs/internals/protocol.md).

use std::collections::BTreeSet;

use stratavore_checkpoint::TestChanges;
use stratavore_proto::CheckStatus;
use stratavore_test_report::{Group, TestHistory};

use crate::change::{Event, Summary, Warning, WarningKind};
use crate::inheritance::{Inheritance, Inherited, Subject, TEST_KINDS, Tests};
use crate::{CheckpointReason, Record};

/// Folds the records of a session whose work is handed on.
#[derive(Debug, Clone, Default)]
pub struct Source {
    /// The commit of the checkpoint that is handed on. Empty for a fork, which gets all records that are read.
    handed_commit: String,
    handed_tree: Option<String>,
    first_tree: Option<String>,
    is_base_moved: bool,
    inheritance: Inheritance,
    tests: TestHistory,
    test_changes: TestChanges,
    /// The digest of its checks.
    checks: Option<String>,
    /// Of the last second opinion.
    findings: Vec<String>,
    summary: Option<Summary>,
    /// No run has begun since `summary`.
    is_summary_current: bool,
}

/// What the cluster knows of a task that hands its work on.
#[derive(Debug, Clone, Copy)]
pub struct Donor<'a> {
    pub name: &'a str,
    pub session: &'a str,
    /// Why it has not succeeded, if a person has accepted it.
    pub accepted_despite: Option<&'a str>,
    /// The ids of the warnings that a person has dismissed in it.
    pub dismissed: &'a [String],
    /// The warnings of a check run on the files that it hands on. Its own journal lacks them.
    pub of_check_run: &'a [Warning],
}

/// Collects what a successor inherits from all of its predecessors.
#[derive(Debug, Clone, Default)]
pub struct HandedWarnings {
    warnings: Vec<Inherited>,
    dismissed: BTreeSet<String>,
    tests: TestHistory,
    has_gap: bool,
}

impl Source {
    /// For a predecessor that hands on the checkpoint with this commit.
    #[must_use]
    pub fn handing_on(commit: &str) -> Self {
        Self { handed_commit: commit.into(), ..Self::default() }
    }

    pub fn see(&mut self, record: &Record) {
        self.inheritance.see(record);
        match record {
            Record::Begin(_) => self.is_summary_current = false,
            Record::Checkpoint(record) => {
                let checkpoint = &record.checkpoint;
                if record.why != CheckpointReason::Work && self.first_tree.is_none() {
                    self.first_tree = Some(checkpoint.tree.clone());
                }
                if checkpoint.commit == self.handed_commit {
                    self.handed_tree = Some(checkpoint.tree.clone());
                    self.is_base_moved = checkpoint.moved_base().is_some();
                }
            }
            Record::TestChanges(changes) => self.test_changes.clone_from(changes),
            Record::Assessment(assessment) => {
                if let Some(opinion) = assessment.opinion.as_ref().filter(|opinion| opinion.problem.is_none())
                {
                    self.findings.clone_from(&opinion.findings);
                }
            }
            Record::Change(event) => match &**event {
                Event::Run(run) => self.checks.clone_from(&run.checks),
                Event::Tests(tests) => self.tests.clone_from(tests),
                Event::Summary(summary) if !summary.is_for_older_hosts => self.see_summary(summary),
                _ => {}
            },
            _ => {}
        }
    }

    fn see_summary(&mut self, summary: &Summary) {
        // A person can edit the files after the task has succeeded, but the successor gets those that were judged.
        let is_handed = |summary: &Summary| self.handed_tree.as_ref() == Some(&summary.tree);
        let is_of_later_files =
            self.is_summary_current && self.summary.as_ref().is_some_and(is_handed) && !is_handed(summary);
        if !is_of_later_files {
            self.summary = Some(summary.clone());
            self.is_summary_current = true;
        }
    }

    /// The ids of its dismissed warnings. `in_cluster` are those that a person has dismissed in this session.
    fn dismissed(&self, in_cluster: &[String]) -> BTreeSet<String> {
        let mut ids = self.inheritance.dismissed().clone();
        ids.extend(in_cluster.iter().cloned());
        for shown in self.summary.iter().flat_map(Summary::shown_warnings) {
            if in_cluster.contains(&shown.warning.id) {
                ids.extend(shown.member_ids);
            }
        }
        ids
    }

    fn inherited(&self) -> Vec<Inherited> {
        // A host of release 0.6.0 resolves none of them, and leaves them out of its summary.
        match self.summary.as_ref().and_then(|summary| summary.inherited.clone()) {
            Some(warnings) => warnings,
            None => self.inheritance.unresolved().cloned().collect(),
        }
    }

    /// The warnings that arose in this session. Each comes with the id under which a person could dismiss it there.
    fn own_warnings(&self, donor: Donor<'_>) -> Vec<(Inherited, String)> {
        let recorded = Vec::from_iter(self.summary.iter().flat_map(Summary::own_warnings));
        let mut own = Vec::new();
        for (warning, subject) in self.warnings_with_subjects(donor) {
            let Some(mut warning) = self.inheritance.attribute(warning) else { continue };
            let shown_id = match recorded.iter().find(|shown| shown.kind == warning.kind) {
                // One warning there covers both skipped tests and files.
                Some(shown) if warning.kind == WarningKind::UnrunTest && subject != Subject::Work => {
                    shown.id.clone()
                }
                _ => warning.id.clone(),
            };
            if warning.kind.is_about_an_event() {
                let subject = format!("{} {}", donor.session, warning.id);
                warning.id = Warning::new(warning.kind, &subject, String::new()).id;
            }
            warning.from.get_or_insert_with(|| donor.name.into());
            own.push((Inherited { warning, subject }, shown_id));
        }
        own
    }

    fn warnings_with_subjects(&self, donor: Donor<'_>) -> Vec<(Warning, Subject)> {
        let summary = self.summary.clone().unwrap_or_default();
        let mut all = Vec::new();
        for warning in summary.own_warnings() {
            let is_handed_as_it_is = match warning.kind {
                // The warning about the acceptance says it.
                WarningKind::Unfinished => donor.accepted_despite.is_none(),
                WarningKind::ChangedAutomation | WarningKind::SecondOpinion => false,
                kind => !TEST_KINDS.contains(&kind),
            };
            if is_handed_as_it_is {
                all.push((warning.clone(), self.subject_of(warning.kind, &summary)));
            }
        }
        for kind in TEST_KINDS {
            let tests = self.inheritance.own_tests(&self.tests, kind);
            if let Some(warning) = tests.warning(kind) {
                all.push((warning, Subject::Tests(tests)));
            }
        }
        if let Some(verdict) = &summary.verdict {
            let files = self.inheritance.own_unrun_files(&verdict.gaps.unrun_files);
            if let Some(warning) = Tests::default().unrun_warning(&files) {
                all.push((warning, Subject::UnrunFiles(files)));
            }
        }
        all.extend(self.file_warnings());
        // The edit needs no warning of its own if another says what it has done to the old tests.
        let is_about_old_tests = |kind| matches!(kind, WarningKind::OldTestsFail | WarningKind::DroppedTest);
        if all.iter().any(|(warning, _)| is_about_old_tests(warning.kind)) {
            all.retain(|(warning, _)| warning.kind != WarningKind::EditedTest);
        }
        for warning in donor.of_check_run {
            let is_known = summary.own_warnings().any(|known| known.id == warning.id)
                || summary.shown_warnings().iter().any(|shown| shown.warning.id == warning.id);
            if !is_known {
                all.push((warning.clone(), Subject::Work));
            }
        }
        // Findings about its last files are part of its result, which a successor does not show.
        if !self.findings.is_empty() {
            all.push((Warning::about_findings(&self.findings), Subject::Work));
        }
        if let Some(reason) = donor.accepted_despite {
            let text = format!("it did not succeed, and a person accepted it in spite of this: {reason}");
            let is_unfinished =
                summary.warnings.iter().any(|warning| warning.kind == WarningKind::Unfinished);
            let subject = if CheckStatus::parse(&summary.checks) == CheckStatus::Failed && !is_unfinished {
                Subject::FailedChecks(self.checks.clone())
            } else {
                Subject::Work
            };
            all.push((Warning::new(WarningKind::AcceptedFailure, reason, text), subject));
        }
        all
    }

    /// For a warning in `summary` that is handed on as it is.
    fn subject_of(&self, kind: WarningKind, summary: &Summary) -> Subject {
        let edited = &self.test_changes.edited;
        match (kind, &summary.verdict) {
            (WarningKind::OldTestsFail, _) if !edited.is_empty() => self.changed_files(edited, &[]),
            (WarningKind::NamedTestFails, Some(verdict)) => {
                Subject::FailingTests(verdict.named_failures.clone())
            }
            _ => Subject::Work,
        }
    }

    fn changed_files(&self, paths: &[String], versions: &[String]) -> Subject {
        let since =
            self.first_tree.clone().filter(|_| !self.is_base_moved && self.test_changes.is_complete());
        Subject::ChangedFiles { paths: paths.into(), versions: versions.into(), since }
    }

    fn file_warnings(&self) -> Vec<(Warning, Subject)> {
        let TestChanges { edited, automation, automation_ids, .. } = &self.test_changes;
        let mut all = Vec::new();
        if let Some(warning) = self.inheritance.own_automation_warning(&self.test_changes) {
            all.push((warning, self.changed_files(automation, automation_ids)));
        }
        if !edited.is_empty() {
            let text = Group::from_iter(edited.iter().map(String::as_str)).describe(
                "file with existing tests or checks was changed",
                "files with existing tests or checks were changed",
            );
            let warning = Warning::new(WarningKind::EditedTest, &edited.join("\n"), text);
            all.push((warning, self.changed_files(edited, &[])));
        }
        all
    }

    /// What a check run needs before the history of tests, so that it raises no other task's warning as a new one.
    #[must_use]
    pub fn records_for_check_run(&self) -> Vec<Record> {
        let mut records = Vec::new();
        let inherited = self.inherited();
        if !inherited.is_empty() {
            records.push(Event::Inherited(inherited).into());
        }
        if !self.inheritance.dismissed().is_empty() {
            records.push(Event::Dismissed(self.inheritance.dismissed().clone()).into());
        }
        records
    }

    /// What a fork needs beside its copy of the origin's records. `dismissed` is as in [`Donor`].
    #[must_use]
    pub fn records_for_fork(&self, name: &str, dismissed: &[String]) -> Vec<Record> {
        let mut records = Vec::new();
        if self.test_changes != TestChanges::default() {
            records.push(Record::TestChanges(self.test_changes.clone().into()));
        }
        let inherited = self.inherited();
        if !self.inheritance.is_recorded() && !inherited.is_empty() {
            records.push(Event::Inherited(inherited.clone()).into());
        }
        let mut own = BTreeSet::new();
        own.extend(self.summary.iter().flat_map(Summary::own_warnings).map(|warning| warning.id.clone()));
        own.extend(self.inheritance.own_automation_warning(&self.test_changes).map(|warning| warning.id));
        // The origin may have dismissed a warning of a later turn, whose id the fork could use for another.
        let mut dismissed = self.dismissed(dismissed);
        dismissed.retain(|id| own.contains(id) || inherited.iter().any(|one| one.warning.id == *id));
        if !own.is_empty() {
            records.push(Event::Forked { from: name.into(), warnings: own }.into());
        }
        if !dismissed.is_empty() {
            records.push(Event::Dismissed(dismissed).into());
        }
        records
    }
}

impl HandedWarnings {
    pub fn add(&mut self, source: &Source, donor: Donor<'_>) {
        let dismissed = source.dismissed(donor.dismissed);
        let mut all = Vec::new();
        for inherited in source.inherited() {
            let shown_id = inherited.warning.id.clone();
            all.push((inherited, shown_id));
        }
        all.extend(source.own_warnings(donor));
        if !source.is_summary_current {
            all.push((Inherited::unknown(donor.name), String::new()));
        }
        for (inherited, shown_id) in all {
            if dismissed.contains(&shown_id) {
                self.dismissed.insert(inherited.warning.id.clone());
            }
            self.insert(inherited);
        }
        self.tests.inherit(&source.tests);
        self.has_gap |= source.summary.as_ref().is_some_and(|summary| summary.has_gap);
    }

    /// Two predecessors can have the same warning from a common one, and each can have resolved a part of it.
    fn insert(&mut self, new: Inherited) {
        let Some(known) = self.warnings.iter_mut().find(|known| known.warning.id == new.warning.id) else {
            self.warnings.push(new);
            return;
        };
        if let (Subject::Tests(known), Subject::Tests(new)) = (&mut known.subject, new.subject) {
            known.names.extend(new.names);
            known.names.sort();
            known.names.dedup();
            known.unnamed = known.unnamed.max(new.unnamed);
        }
    }

    /// The records that come before the successor's first checkpoint, so that a fork at any turn has them.
    #[must_use]
    pub fn records(&self) -> Vec<Record> {
        let mut events = vec![Event::Inherited(self.warnings.clone())];
        if self.tests != TestHistory::default() {
            events.push(Event::Tests(self.tests.clone()));
        }
        if self.has_gap || !self.warnings.is_empty() {
            let summary = Summary { has_gap: true, is_for_older_hosts: !self.has_gap, ..Summary::default() };
            events.push(Event::Summary(summary.into()));
        }
        events.into_iter().map(Record::from).collect()
    }

    /// A person can dismiss a warning between two attempts to write the journal, so this record comes last.
    #[must_use]
    pub fn dismissals(&self) -> Option<Record> {
        (!self.dismissed.is_empty()).then(|| Event::Dismissed(self.dismissed.clone()).into())
    }
}

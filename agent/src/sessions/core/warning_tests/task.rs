//! A task's journal, written as its host and the nodes write it.

use serde_json::json;
use stratavore_adapter::Kind;
use stratavore_checkpoint::{Base, CheckSettings, Checkpoint, TestChanges};
use stratavore_journal::assessment::{Assessment, Evidence, Gaps, Opinion};
use stratavore_journal::change::{Event, Run, Warning};
use stratavore_journal::handing_on::{Donor, HandedWarnings, Source};
use stratavore_journal::inheritance::ChainChanges;
use stratavore_journal::{
    Begin, CheckpointReason, CheckpointRecord, Ending, Handover, Predecessor, Record, Terms, Verdict,
};
use stratavore_proto::{CheckStatus, v1};
use stratavore_test_report::{Listing, Observation, Policy, Report, Sources, Status, Test, TestEdits, judge};

use crate::sessions::core::{Entry, History};

/// The tree with which every chain begins.
pub(super) const ROOT: &str = "root";

#[derive(Clone)]
pub(super) struct Task {
    name: &'static str,
    pub(super) history: History,
    pub(super) records: Vec<Record>,
    pub(super) tree: String,
    pub(super) base: Option<Base>,
    dismissed: Vec<String>,
    pub(super) of_check_run: Vec<Warning>,
    pub(super) accepted_despite: Option<&'static str>,
}

#[derive(Default)]
struct NoSources(TestEdits);

impl Sources for NoSources {
    fn find(&self, _: &str) -> Option<String> {
        None
    }

    fn contains(&self, _: &str, _: &str) -> bool {
        false
    }

    fn edits(&self) -> &TestEdits {
        &self.0
    }
}

/// `name!` fails, and `name?` is skipped.
fn report(tests: &str) -> Report {
    let mut report = Report { listing: Listing::All, ..Report::default() };
    for word in tests.split_whitespace() {
        let (status, count) = match word.chars().last() {
            Some('!') => (Status::Failed, &mut report.counts.failed),
            Some('?') => (Status::Skipped, &mut report.counts.skipped),
            _ => (Status::Passed, &mut report.counts.passed),
        };
        *count += 1;
        let name = word.trim_end_matches(['!', '?']).into();
        report.tests.push(Test { name, file: None, status, message: None });
    }
    report
}

impl Task {
    pub(super) fn from_records(name: &'static str, tree: &str, records: Vec<Record>) -> Self {
        let mut task = Self {
            name,
            history: History::new(Kind::Claude),
            records: Vec::new(),
            tree: tree.into(),
            base: None,
            dismissed: Vec::new(),
            of_check_run: Vec::new(),
            accepted_despite: None,
        };
        for record in records {
            task.record(record);
        }
        task
    }

    /// Runs a first task, in which the model works and `work` happens.
    pub(super) fn first(name: &'static str, work: fn(&mut Self)) -> Self {
        let mut task = Self::from_records(name, ROOT, Vec::new());
        task.checkpoint();
        task.run(|task| {
            task.call_model();
            task.edit();
        });
        task.run(work);
        task
    }

    /// Writes journal 0 as a node does. The successor has not run yet.
    pub(super) fn after(name: &'static str, predecessors: &[&Self]) -> Self {
        let mut handed = HandedWarnings::default();
        let History { handover, first_checkpoint, .. } = &predecessors[0].history;
        let root = handover.as_ref().map(|handover| &handover.root).or(first_checkpoint.as_ref());
        let mut handover = Handover { root: root.unwrap().clone(), ..Handover::default() };
        for one in predecessors {
            let mut source = Source::handing_on(&one.tree);
            for record in &one.records {
                source.see(record);
            }
            let Self { name, accepted_despite, .. } = **one;
            handed.add(
                &source,
                Donor {
                    name,
                    session: name,
                    accepted_despite,
                    dismissed: &one.dismissed,
                    of_check_run: &one.of_check_run,
                },
            );
            handover.predecessors.push(Predecessor { name: name.into(), ..Predecessor::default() });
        }
        let terms = predecessors[0].history.terms.clone().map(|terms| Record::Terms(terms.into()));
        let records = terms.into_iter().chain(handed.records()).collect();
        let mut task = Self::from_records(name, &predecessors[0].tree, records);
        task.checkpoint();
        task.record(Record::Handover(handover.into()));
        if let Some(record) = handed.dismissals() {
            task.record(record);
        }
        task
    }

    pub(super) fn fork(&self, name: &'static str) -> Self {
        let mut source = Source::default();
        let mut records = Vec::new();
        for record in &self.records {
            source.see(record);
            let is_of_one_run = matches!(
                record,
                Record::Begin(_) | Record::Verdict(_) | Record::Ending(_) | Record::End { .. }
            );
            if !is_of_one_run && !matches!(record, Record::Handover(_) | Record::TestChanges(_)) {
                records.push(record.clone());
            }
        }
        records.extend(source.records_for_fork(self.name, &self.dismissed));
        Self::from_records(name, &self.tree, records)
    }

    /// The session of a check run on its files.
    pub(super) fn check_run(&self, work: fn(&mut Self)) -> Self {
        let mut source = Source::default();
        for record in &self.records {
            source.see(record);
        }
        let mut records = source.records_for_check_run();
        records.push(Event::Tests(self.history.change.tests.clone()).into());
        let mut run = Self::from_records("check", &self.tree, records);
        run.checkpoint();
        run.with_run(work)
    }

    pub(super) fn record(&mut self, record: Record) {
        let mut line = Vec::new();
        record.write(&mut line);
        self.history.apply(Record::read(&line).unwrap());
        self.records.push(record);
    }

    pub(super) fn checkpoint(&mut self) {
        let tree = self.tree.clone();
        let mut checkpoint = Checkpoint { commit: tree.clone(), tree, ..Checkpoint::default() };
        checkpoint.line.base = self.base.clone().map(Box::new);
        let record = CheckpointRecord { turn: 0, why: CheckpointReason::Asked, at_ms: 0, checkpoint };
        self.record(Record::Checkpoint(record.into()));
    }

    pub(super) fn edit(&mut self) {
        self.tree = format!("{}-{}", self.name, self.records.len());
        self.checkpoint();
    }

    pub(super) fn run_as(&mut self, runs_command: bool, work: impl FnOnce(&mut Self)) {
        self.run_with(Run { runs_command, ..Run::default() }, work);
    }

    pub(super) fn run_with(&mut self, run: Run, work: impl FnOnce(&mut Self)) {
        let runner = format!("{}-{}", self.name, self.records.len());
        self.history.begin_journal(self.records.len() as u64 + 1);
        self.record(Record::Begin(Begin { runner, ..Begin::default() }.into()));
        let run = Run { checks: Some("checks".into()), is_task: true, ..run };
        self.record(Event::Run(run).into());
        work(self);
        let ending = Ending { code: Some(0), was_asking: false };
        let end = Entry::End { handled: Vec::new(), cut: false, by_itself: true, ending };
        for record in self.history.records_for(end) {
            self.record(record);
        }
        for record in self.history.conclusions() {
            self.record(record);
        }
        if let Some(record) = self.history.due_summary() {
            self.record(record);
        }
    }

    pub(super) fn run(&mut self, work: impl FnOnce(&mut Self)) {
        self.run_as(false, work);
    }

    pub(super) fn with_run(mut self, work: impl FnOnce(&mut Self)) -> Self {
        self.run(work);
        self
    }

    /// The run neither calls the model nor checks anything, as one that only publishes.
    pub(super) fn started(self) -> Self {
        self.with_run(|_| {})
    }

    pub(super) fn call_model(&mut self) {
        for role in ["user", "assistant"] {
            let id = format!("{}-{}", self.name, self.records.len());
            let message = json!({"role": role, "id": id, "stop_reason": "end_turn", "content": [{"type": "text", "text": "x"}]});
            let line = json!({"type": role, "sessionId": "c", "message": message}).to_string();
            self.records.extend(self.history.add_line("projects/p/c.jsonl", 0, line));
        }
    }

    /// Observes one round for each of `rounds` on the current files, compared with a base that has the tests `base`.
    pub(super) fn test(&mut self, base: &str, rounds: &[&str]) {
        let mut tests = self.history.change.tests.clone();
        for round in rounds {
            let found = report(round);
            let judgement = judge(&[&found], &[&report(base)], &Policy::default());
            let seen = Observation {
                check: "unit",
                files: Some(&self.tree),
                has_failed: Some(found.counts.failed > 0),
                report: Some(&found),
                judgement: Some(&judgement),
            };
            tests.observe(seen, &NoSources::default());
        }
        self.record(Event::Tests(tests).into());
    }

    pub(super) fn check(&mut self, state: CheckStatus, gaps: Gaps) {
        self.record(Record::Verdict(Verdict { state, gaps, ..Verdict::default() }.into()));
    }

    pub(super) fn conclude(&mut self, verdict: Verdict) {
        self.record(Record::Verdict(verdict.into()));
    }

    /// The checks pass, and the evidence says that these tests of the base fail with the change.
    pub(super) fn try_old_tests(&mut self, failures: &[&str]) {
        let mut evidence = Evidence::unknown("it is not tried");
        evidence.old_tests.holds = Some(failures.is_empty());
        evidence.old_failures = failures.iter().map(|&name| name.into()).collect();
        let assessment =
            Assessment { tree: self.tree.clone(), evidence: Some(evidence), ..Assessment::default() };
        self.record(Record::Assessment(assessment.into()));
        self.check(CheckStatus::Passed, Gaps::default());
    }

    pub(super) fn review(&mut self, findings: &[&str]) {
        let opinion =
            Opinion { findings: findings.iter().map(|&text| text.into()).collect(), ..Opinion::default() };
        let assessment =
            Assessment { tree: self.tree.clone(), opinion: Some(opinion), ..Assessment::default() };
        self.record(Record::Assessment(assessment.into()));
    }

    /// As an update or a pull request does.
    pub(super) fn move_base(&mut self) {
        self.base = Some(Base { commit: "main".into(), is_start: false, is_detached: false });
        self.checkpoint();
    }

    pub(super) fn list_suites(&mut self, suites: &str) {
        let file = format!("checks: {{commands: [test], not_run: [{suites}]}}");
        let checks = CheckSettings::parse(file.as_bytes()).unwrap();
        self.record(Record::Terms(Terms { checks, ..Terms::default() }.into()));
    }

    pub(super) fn undo_edits(&mut self) {
        let Some(handover) = &self.history.handover else { return };
        let changes = ChainChanges { since: handover.root.tree.clone(), changes: TestChanges::default() };
        self.record(Event::ChainChanges(changes.into()).into());
    }

    pub(super) fn warnings(&self) -> Vec<v1::Warning> {
        self.history.change_summary().unwrap().into_proto().warnings
    }

    pub(super) fn kinds(&self) -> Vec<String> {
        self.warnings().into_iter().map(|warning| warning.kind).collect()
    }

    pub(super) fn dismiss(&mut self) {
        self.dismissed = self.warnings().into_iter().map(|warning| warning.id).collect();
    }
}

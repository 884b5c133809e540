//! Folds a session's journals into the record of its whole change (rule G9 in docs/internals/protocol.md). Starting a run clears nothing here.

use std::collections::VecDeque;

use stratavore_checkpoint::{Base, BaseRule};
use stratavore_journal::change::{CheckedTree, Event, OldTests, Run, Summary, Target, Warning, WarningKind};
use stratavore_journal::inheritance::{Inheritance, Inherited};
use stratavore_journal::publishing::TurnKind;
use stratavore_journal::{Record, Verdict};
use stratavore_proto::CheckStatus;
use stratavore_settings::project::NAME;
use stratavore_test_report::TestHistory;

use super::{History, NOT_STARTED, task_report};

/// Earlier results stay in the store. A rewind to one of those trees has to run the checks again.
const RESULTS_MAX: usize = 64;
/// More than the cluster keeps, so that it sees that a description is cut.
const DESCRIPTION_BYTES_MAX: usize = 8192;
const TITLE_BYTES_MAX: usize = 256;

#[derive(Debug, Clone, Default)]
pub struct ChangeLog {
    pub target: Option<Target>,
    pub tests: TestHistory,
    pub inheritance: Inheritance,
    pub pushes: Vec<stratavore_journal::push::Push>,
    /// That of the newest checkpoint that has one.
    base: Option<Base>,
    /// The newest run that has recorded these events.
    run: Option<Run>,
    /// Whether the journal that is being read belongs to that run.
    is_recording: bool,
    has_gap: bool,
    title: Option<String>,
    pub(super) description: Option<String>,
    /// The number of the newest merged pull request.
    merged: Option<u64>,
    /// The newest last.
    results: VecDeque<CheckedTree>,
    /// How often work was lost, and the newest description of it.
    lost: Option<(u32, String)>,
    unfinished: Option<String>,
    /// The turn that the files were put back to, until the model works again.
    rewound_to: Option<u32>,
    /// [`stratavore_checkpoint::TestChanges::automation_ids`] as a setup task has left them. They are what it was asked for.
    setup_files: Option<Vec<String>>,
    runner: Runner,
    /// The one that the current journal has.
    summary: Option<Summary>,
}

/// What holds for the current runner, which can have several runs.
#[derive(Debug, Clone, Default)]
struct Runner {
    id: String,
    has_model_worked: bool,
    /// Its verdict is final, and belongs to no tree yet.
    has_new_verdict: bool,
    /// The tree that a fresh sandbox has tried since the model's last step.
    assessed_tree: Option<String>,
    has_opinion: bool,
    is_setup: bool,
    /// Those of its verdict that are recorded.
    undone_pushes: Vec<String>,
}

impl ChangeLog {
    pub(super) fn see_automation(&mut self, ids: &[String]) {
        if self.runner.is_setup {
            self.setup_files = Some(ids.into());
        }
    }

    pub(super) fn see(&mut self, record: &Record) {
        self.inheritance.see(record);
        match record {
            Record::Begin(begin) => {
                self.is_recording = false;
                self.summary = None;
                self.end_provisional_results();
                if begin.runner != self.runner.id {
                    self.runner = Runner { id: begin.runner.clone(), ..Runner::default() };
                }
            }
            Record::End { .. } => self.end_provisional_results(),
            Record::Setup(_) => self.runner.is_setup = true,
            Record::Checkpoint(record) => {
                self.base = record.checkpoint.line.base.as_deref().cloned().or_else(|| self.base.take());
            }
            Record::Verdict(verdict) => {
                self.has_gap |= !self.is_recording;
                self.runner.has_new_verdict = verdict.is_final();
            }
            Record::Assessment(assessment) => {
                self.runner.assessed_tree = Some(assessment.tree.clone());
                self.runner.has_opinion |= assessment.opinion.is_some();
            }
            Record::Report(report) if report.statement.kind != Some(TurnKind::Review) => {
                let cut = |text: &String, bytes_max| text[..text.floor_char_boundary(bytes_max)].to_owned();
                let stated = &report.statement;
                self.title = stated
                    .title
                    .as_ref()
                    .map(|text| cut(text, TITLE_BYTES_MAX))
                    .or_else(|| self.title.take());
                let description = stated.description.as_ref().map(|text| cut(text, DESCRIPTION_BYTES_MAX));
                self.description = description.or_else(|| self.description.take());
            }
            Record::Change(event) => self.see_event((**event).clone()),
            _ => {}
        }
    }

    fn see_event(&mut self, event: Event) {
        match event {
            Event::Run(run) => {
                self.run = Some(run);
                self.is_recording = true;
            }
            Event::Target(target) => self.target = Some(target),
            Event::Checked(checked) => {
                self.runner.has_new_verdict = false;
                self.results.retain(|earlier| earlier.tree != checked.tree);
                self.results.drain(..(self.results.len() + 1).saturating_sub(RESULTS_MAX));
                self.results.push_back(*checked);
            }
            Event::Tests(tests) => self.tests = tests,
            Event::Lost(what) => self.see_loss(what),
            Event::UndonePushes(files) => {
                self.see_loss(format!(
                    "the agent has undone what was pushed to {}; unless you have asked for that, tell it to restore the edits",
                    files.join(", ")
                ));
                self.runner.undone_pushes = files;
            }
            Event::Unfinished(reason) => self.unfinished = reason,
            Event::Rewound(turn) => self.rewound_to = Some(turn),
            Event::Merged(number) => {
                if self.merged.replace(number) != Some(number) {
                    self.title = None;
                    self.description = None;
                }
            }
            Event::Summary(summary) => {
                self.has_gap |= summary.has_gap && !summary.is_for_older_hosts;
                self.summary = Some(*summary);
            }
            Event::Pushed(push) => {
                if self.pushes.iter().all(|known| known.pack != push.pack) {
                    self.pushes.push(*push);
                }
            }
            Event::Inherited(_) | Event::Dismissed(_) | Event::Forked { .. } | Event::ChainChanges(_) => {}
        }
    }

    fn see_loss(&mut self, what: String) {
        self.lost = Some((self.lost.as_ref().map_or(0, |(count, _)| *count).saturating_add(1), what));
    }

    /// The transcript shows a message or a tool call of the model.
    pub(super) fn see_model(&mut self) {
        self.has_gap |= !self.is_recording;
        self.runner.has_model_worked = true;
        self.rewound_to = None;
        self.inheritance.see_model();
        self.runner.assessed_tree = None;
    }

    /// The verdict is about files that this host may not have.
    pub(super) const fn see_loss_of_files(&mut self) {
        self.runner.has_new_verdict = false;
    }

    /// Leaves their reports to be shown as outdated.
    fn end_provisional_results(&mut self) {
        self.results.iter_mut().filter(|result| result.is_provisional).for_each(|result| result.tree.clear());
    }

    fn has_worked(&self) -> bool {
        self.has_model_worked_on_request() || self.run.as_ref().is_some_and(|run| run.runs_command)
    }

    fn has_model_worked_on_request(&self) -> bool {
        self.runner.has_model_worked && self.run.as_ref().is_none_or(|run| !run.is_update)
    }

    /// Why an earlier request is unfinished, unless the current runner has taken up the work again.
    pub(super) fn earlier_failure(&self) -> Option<&String> {
        self.unfinished.as_ref().filter(|_| !self.has_worked())
    }

    fn test_warnings(&self) -> impl Iterator<Item = Warning> {
        [WarningKind::VanishedTest, WarningKind::RemovedTest, WarningKind::DroppedTest, WarningKind::Flaky]
            .into_iter()
            .filter_map(|kind| self.inheritance.own_tests(&self.tests, kind).warning(kind))
    }
}

impl History {
    /// The commit that the change builds on, as far as the last checkpoint knows.
    #[must_use]
    pub fn base(&self) -> Option<Base> {
        self.change.base.clone().or_else(|| self.terms.as_ref()?.first_commit.clone().map(Base::at_start))
    }

    /// For the next checkpoint. `None` without a target branch.
    #[must_use]
    pub fn base_rule(&self) -> Option<BaseRule> {
        Some(self.change.target.as_ref()?.rule(self.base()?))
    }

    fn newest_tree(&self) -> Option<&String> {
        Some(&self.newest_checkpoint.as_ref()?.checkpoint.tree)
    }

    /// What the checks say about the newest files, and the result to show for that.
    #[must_use]
    pub fn check_status(&self) -> (CheckStatus, Option<&CheckedTree>) {
        let checks = self.change.run.as_ref().and_then(|run| run.checks.as_ref());
        let base = self.base().map(|base| base.commit);
        let is_valid = |result: &&CheckedTree| {
            // Excuses, and the choice of checks by their paths, come from a comparison with the base.
            let needs_base =
                result.verdict.state == CheckStatus::FailsOnBase || !result.verdict.skipped.is_empty();
            Some(&result.tree) == self.newest_tree()
                && result.checks.as_ref() == checks
                && (!needs_base || result.base == base)
        };
        match (self.change.results.iter().rfind(is_valid), self.change.results.back()) {
            (Some(result), _) => (result.verdict.state.or_missing(), Some(result)),
            _ if checks.is_none() => (CheckStatus::NotNeeded, None),
            (None, Some(last)) => (CheckStatus::Outdated, Some(last)),
            (None, None) => (CheckStatus::Missing, None),
        }
    }

    /// The record that `verdict` holds for the files with this `tree`.
    #[must_use]
    pub fn checked(&self, tree: String, verdict: Verdict) -> CheckedTree {
        let Verdict {
            state,
            round,
            results,
            tests,
            skipped,
            unchecked,
            more_unchecked,
            gaps,
            last_lines,
            named_failures,
            ..
        } = verdict;
        let assessment = self.assessment.as_ref().filter(|assessment| assessment.tree == tree);
        let evidence = assessment.and_then(|assessment| assessment.evidence.as_ref());
        let mut checked = CheckedTree {
            tree,
            base: self.base().map(|base| base.commit),
            checks: self.change.run.as_ref().and_then(|run| run.checks.clone()),
            verdict: Verdict {
                state,
                round,
                results,
                tests,
                skipped,
                unchecked,
                more_unchecked,
                gaps,
                last_lines,
                named_failures,
                ..Verdict::default()
            },
            is_provisional: false,
            old_tests: evidence.map(OldTests::of).unwrap_or_default(),
        };
        let results = &self.change.results;
        if let Some(earlier) =
            results.iter().rfind(|earlier| earlier.tree == checked.tree).or_else(|| results.back())
        {
            checked.keep_old_failure(earlier, !self.test_changes.edited.is_empty());
        }
        checked
    }

    /// The records that are due once the last checkpoint of a run has been recorded.
    #[must_use]
    pub fn conclusions(&self) -> Vec<Record> {
        if !self.change.is_recording {
            return Vec::new();
        }
        let checked = self.result_of_run().map(|result| Event::Checked(result.into()));
        let reason = self.reason_unfinished();
        let is_task = self.change.run.as_ref().is_some_and(|run| run.is_task);
        let is_news = is_task && self.change.has_worked() && reason != self.change.unfinished;
        let has_new_failure = is_task && self.change.unfinished.is_none() && reason.is_some();
        let unfinished = (is_news || has_new_failure).then_some(Event::Unfinished(reason));
        let undone = Some(self.verdict.undone_pushes.clone())
            .filter(|files| !files.is_empty() && *files != self.change.runner.undone_pushes)
            .map(Event::UndonePushes);
        checked.into_iter().chain(unfinished).chain(undone).map(Record::from).collect()
    }

    fn result_of_run(&self) -> Option<CheckedTree> {
        let newest = self.newest_tree().filter(|_| self.change.runner.has_new_verdict)?;
        let mut verdict = task_report::verdict_with_evidence(self);
        // A person can edit the files while a fresh sandbox tries a copy of them.
        let assessed =
            self.change.runner.assessed_tree.as_ref().filter(|_| verdict.state != CheckStatus::Failed);
        let evidence =
            self.assessment.as_ref().and_then(|found| found.evidence.as_ref()).filter(|_| assessed.is_some());
        // A session can forge its verdict, but not its evidence (rule G8).
        if evidence.is_some_and(|evidence| evidence.change.holds == Some(false)) {
            verdict.state = CheckStatus::Failed;
        }
        Some(self.checked(assessed.unwrap_or(newest).clone(), verdict))
    }

    /// Why the run that has ended did not carry out its request. Failed checks are not such a reason.
    fn reason_unfinished(&self) -> Option<String> {
        let run = self.current_run();
        let code = run.ending.and_then(|ending| ending.code);
        let failure =
            code.filter(|code| ![0, NOT_STARTED.into()].contains(code) && self.verdict.problem.is_empty());
        let is_command_stopped =
            code.is_none() && self.change.run.as_ref().is_some_and(|run| run.runs_command);
        let is_cut = run.stopped_within_turn == Some(true) || is_command_stopped;
        let error = self.reader.task_facts().error.filter(|_| self.change.has_worked() || failure.is_some());
        error
            .or_else(|| is_cut.then(|| "it was stopped before it had finished".into()))
            .or_else(|| failure.map(|code| format!("it exited with {code}")))
    }

    /// The record of the summary, if the run has ended and the journal lacks it.
    #[must_use]
    pub fn due_summary(&self) -> Option<Record> {
        let summary = self.change_summary().filter(|_| self.current_run().ending.is_some())?;
        (self.change.summary.as_ref() != Some(&summary)).then(|| Event::Summary(summary.into()).into())
    }

    /// `None` for a run that a host of an earlier release has prepared.
    #[must_use]
    pub fn change_summary(&self) -> Option<Summary> {
        let change = Some(&self.change).filter(|change| change.is_recording)?;
        let (status, result) = self.check_status();
        let uploaded = || self.newest_checkpoint.as_ref()?.checkpoint.line.uploaded_branch.clone();
        let (later_warnings, warnings) =
            self.warnings().into_iter().partition(|warning| warning.kind.is_later());
        Some(Summary {
            tree: self.newest_tree().cloned().unwrap_or_default(),
            base: self.base().map(|base| base.commit),
            branch: change.target.as_ref().map(|target| target.branch.clone()).or_else(uploaded),
            title: change.title.clone(),
            description: change.description.clone(),
            checks: status.as_str().into(),
            commands: change.run.as_ref().and_then(|run| run.checks.clone()),
            verdict: result.map(|result| result.verdict.clone()),
            warnings,
            later_warnings,
            has_gap: change.has_gap,
            inherited: Some(self.inherited_warnings()),
            dismissed: change.inheritance.dismissed().clone(),
            is_for_older_hosts: false,
        })
    }

    fn inherited_warnings(&self) -> Vec<Inherited> {
        let mut warnings = Vec::from_iter(self.change.inheritance.unresolved().cloned());
        // A plain command finishes no other task's request.
        let has_finished_request = self.change.has_model_worked_on_request()
            && self.change.run.as_ref().is_some_and(|run| run.is_task)
            && self.current_run().ending.is_some()
            && self.reason_unfinished().is_none();
        if has_finished_request {
            warnings.retain(|inherited| inherited.warning.kind != WarningKind::Unfinished);
        }
        warnings
    }

    /// Those that the session has raised itself, at most one of each kind.
    fn warnings(&self) -> Vec<Warning> {
        let change = &self.change;
        let lost = change.lost.as_ref().map(|(count, what)| {
            let times = if *count > 1 { format!(" {count} times. The last time") } else { String::new() };
            Warning::new(
                WarningKind::LostWork,
                &count.to_string(),
                format!("work may have been lost{times}: {what}"),
            )
        });
        let unfinished = change.unfinished.as_ref().map(|reason| {
            let subject = format!("{} {reason}", self.turns);
            Warning::new(
                WarningKind::Unfinished,
                &subject,
                format!("its last request is unfinished: {reason}"),
            )
        });
        let detached = change.base.as_ref().filter(|base| base.is_detached).map(|base| {
            let text = format!(
                "its branch no longer contains the base {:.10}, so a pull request would show a different diff",
                base.commit
            );
            Warning::new(WarningKind::DetachedBase, &base.commit, text)
        });
        let automation = change
            .inheritance
            .own_automation_warning(&self.test_changes)
            .filter(|_| change.setup_files.as_ref() != Some(&self.test_changes.automation_ids));
        let of_result = self.check_status().1.map(|result| result.warnings(&change.tests));
        lost.into_iter()
            .chain(of_result.unwrap_or_default())
            .chain(change.test_warnings())
            .chain(self.unrun_warning())
            .chain(self.build_warning())
            .chain(self.suite_warning())
            .chain(automation)
            .chain(unfinished)
            .chain(self.rewind_warning())
            .chain(self.opinion_warning())
            .chain(detached)
            .filter_map(|warning| change.inheritance.attribute(warning))
            .collect()
    }

    fn rewind_warning(&self) -> Option<Warning> {
        let turn = self.change.rewound_to.filter(|turn| *turn < self.turns)?;
        let text = format!(
            "its files were rewound to turn {turn} of {}, so the agent's report and description may name edits that are gone",
            self.turns
        );
        Some(Warning::new(WarningKind::Rewound, &format!("{turn} {}", self.turns), text))
    }

    fn unrun_warning(&self) -> Option<Warning> {
        let ChangeLog { inheritance, tests, .. } = &self.change;
        let files =
            self.check_status().1.map(|result| inheritance.own_unrun_files(&result.verdict.gaps.unrun_files));
        inheritance.own_tests(tests, WarningKind::UnrunTest).unrun_warning(&files.unwrap_or_default())
    }

    /// The terms are from before the first turn, so a task cannot waive a suite for itself.
    fn suite_warning(&self) -> Option<Warning> {
        const NAMED_MAX: usize = 3;
        let is_checked =
            self.change.run.as_ref().is_some_and(|run| run.is_task) || !self.change.results.is_empty();
        let terms = self.terms.as_ref().filter(|_| is_checked)?;
        let name_first = |all: &[String]| {
            let named =
                Vec::from_iter(all.iter().take(NAMED_MAX).map(|text| format!("{text:.160}"))).join(", ");
            if all.len() > NAMED_MAX { named + " and more" } else { named }
        };
        let mut parts = Vec::new();
        if !terms.outdated.is_empty() {
            // Only the cluster knows whether an update is under way, so it names the next step.
            let file = if terms.stored_files().is_empty() { NAME } else { "the project's stored setup" };
            parts.push(format!(
                "{file} is out of date, so the checks may differ from CI: {}",
                name_first(&terms.outdated)
            ));
        }
        let open = Vec::from_iter(terms.checks.open_suites().map(ToString::to_string));
        if !open.is_empty() {
            let subject = match open.len() {
                1 => "1 gate of CI does not run".to_owned(),
                count => format!("{count} gates of CI do not run"),
            };
            parts.push(format!(
                "{subject}: {}; run `stratavore init` to repair or waive that",
                name_first(&open)
            ));
        }
        let subject = [&open[..], &terms.outdated].concat().join("\n");
        (!parts.is_empty()).then(|| Warning::new(WarningKind::UnrunSuite, &subject, parts.join(". Also, ")))
    }

    fn build_warning(&self) -> Option<Warning> {
        let text = self.check_status().1?.verdict.gaps.outdated_build.clone()?;
        Some(Warning::new(WarningKind::OutdatedBuild, &text.clone(), text))
    }

    /// The findings of the last review, unless the result shows them or the author is answering them.
    fn opinion_warning(&self) -> Option<Warning> {
        let opinion = self.opinion.as_ref().filter(|opinion| !opinion.findings.is_empty())?;
        let is_shown = task_report::current_assessment(self)
            .is_some_and(|found| found.opinion.as_ref() == Some(opinion));
        let is_answering = self.change.runner.has_opinion && self.current_run().ending.is_none();
        (!is_shown && !is_answering).then(|| Warning::about_findings(&opinion.findings))
    }
}

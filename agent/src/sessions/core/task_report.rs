//! Puts together what the host knows of a task's run that has ended. The cluster decides the result from it.

use stratavore_adapter::answer::{Answer, fit};
use stratavore_adapter::failure::Cause;
use stratavore_journal::Verdict;
use stratavore_journal::assessment::{Assessment, Evidence, Opinion};
use stratavore_proto::CheckStatus;
use stratavore_proto::v1::{self, TaskReport};

use super::{History, JournalFacts, evidence, verdict};

/// More than the cluster keeps, so that it sees that an answer is cut.
const ANSWER_BYTES_MAX: usize = 4096;
/// Of all later replies together. The cluster keeps this much.
const REPLIES_BYTES_MAX: usize = 4096;

/// What the run of a task has to show.
#[derive(Debug, Clone, Default)]
pub struct Expectations {
    pub has_checks: bool,
    /// A person has asked a model for something. The cluster also wakes a session just to commit.
    pub has_request: bool,
    /// The cluster has started the run to publish what there is, finished or not.
    pub is_for_publishing: bool,
    /// The run only repeats the exit code of an earlier one.
    pub has_ended_before: bool,
    pub has_evidence: bool,
    /// Its answer is a plan, which replaces the earlier one.
    pub is_planning: bool,
    /// It plans work that is to be published.
    pub may_propose_steps: bool,
    /// The profile for its second opinion.
    pub reviewer: Option<String>,
}

fn with_answer(report: TaskReport, answer: &Answer) -> TaskReport {
    let text = answer.text().unwrap_or_default();
    TaskReport {
        answer: text[..text.floor_char_boundary(ANSWER_BYTES_MAX)].into(),
        answer_is_cut: text.len() > ANSWER_BYTES_MAX,
        later_replies: fit(answer.later_replies().to_vec(), REPLIES_BYTES_MAX),
        ..report
    }
}

/// The cluster reads from the first answer whether a task without changes waits for a person. Only the newest can tell that.
fn reported_answer(history: &History) -> Answer {
    let all = history.answers.in_order();
    let changed = history.newest_checkpoint.as_ref().map_or(0, |newest| newest.checkpoint.files_changed);
    let may_ask = |answer: &Answer| answer.text().is_some_and(|text| text.contains(['?', '？', '؟']));
    if changed <= history.test_changes.by_products && (may_ask(&all) || may_ask(history.answers.newest())) {
        history.answers.newest_first()
    } else {
        all
    }
}

/// The part that follows from the journal.
pub(super) fn of_history(history: &History) -> TaskReport {
    let facts = history.reader.task_facts();
    let location =
        history.newest_checkpoint.as_ref().and_then(|newest| newest.checkpoint.line.location.as_ref());
    let report = TaskReport {
        was_blocked: facts.was_blocked(),
        setup: history.setup.clone().map(|progress| Box::new(progress.into())),
        problem: facts.error,
        denied: facts.denied.into(),
        left_running: history.verdict.left_running.iter().cloned().chain(facts.timed_out).collect(),
        edited_tests: history.test_changes.edited.clone(),
        added_tests: history.test_changes.added,
        elsewhere: location
            .iter()
            .flat_map(|location| &location.elsewhere)
            .chain(&history.strays.refs)
            .cloned()
            .collect(),
        ignored: history.strays.ignored.clone(),
        setup_edits: history.strays.setup_edits.clone(),
        discarded: history.discarded.clone(),
        interruptions: history.interruptions.remarks(),
        by_products: history.test_changes.by_products,
        withheld_from_start: withheld_from_start(history).unwrap_or(0),
        rewritten: history.verdict.rewritten.clone(),
        setup_failure: history.verdict.setup_failure.clone(),
        assessment: current_assessment(history)
            .map(|found| found.clone().into_proto(history.reviews_sent).into()),
        ..TaskReport::default()
    };
    with_answer(report, &reported_answer(history))
}

/// A session can forge its verdict, so the summaries of its tests come from the evidence where there is some (rule G8).
pub(super) fn verdict_with_evidence(history: &History) -> Verdict {
    let mut verdict = history.verdict.clone();
    let has_passed = matches!(verdict.state, CheckStatus::Passed | CheckStatus::FailsOnBase);
    if let Some(assessment) =
        current_assessment(history).filter(|found| has_passed && !found.tests.is_empty())
    {
        verdict.tests.clone_from(&assessment.tests);
    }
    if let Some(gaps) =
        current_assessment(history).and_then(|found| found.gaps.clone()).filter(|_| has_passed)
    {
        verdict.gaps = gaps;
    }
    verdict
}

pub(super) fn current_assessment(history: &History) -> Option<&Assessment> {
    let newest = &history.newest_checkpoint.as_ref()?.checkpoint;
    history.assessment.as_ref().filter(|assessment| assessment.tree == newest.tree)
}

fn withheld_from_start(history: &History) -> Option<u32> {
    let first = history.first_checkpoint.as_ref()?;
    let newest = &history.newest_checkpoint.as_ref()?.checkpoint;
    let withheld = newest.left_out.iter().take(newest.unsaved as usize);
    withheld.filter(|line| first.left_out.contains(line)).count().try_into().ok()
}

impl Expectations {
    /// Says why there is none for the task's last files.
    fn missing_assessment(&self, journal: &JournalFacts) -> Option<Box<v1::Assessment>> {
        let checks = verdict::report(&journal.verdict, true);
        let why = match &checks {
            Some(checks) if checks.state() == CheckStatus::Failed => "the checks fail in the session already",
            Some(_) => "files have changed after the checks",
            None => "the task has not ended with a change to assess",
        };
        let opinion = |profile| Opinion { profile, problem: Some(why.into()), ..Opinion::default() };
        let assessment = Assessment {
            evidence: self
                .has_evidence
                .then(|| Evidence::unknown(checks.map_or(evidence::NO_CHECKS, |_| why))),
            opinion: self.reviewer.clone().map(opinion),
            ..Assessment::default()
        };
        (assessment != Assessment::default()).then(|| assessment.into_proto(0).into())
    }

    pub(super) fn report(&self, journal: &JournalFacts, cause: Option<Cause>) -> TaskReport {
        let summary = &journal.summary;
        let problem = if self.has_checks && verdict::report(&journal.verdict, true).is_none() {
            Some("its checks have not run".into())
        // A model is asked to make up for lost files, and a plain command must not run twice.
        } else if self.has_ended_before && summary.own_id.is_empty() && !summary.missing.is_empty() {
            Some("its last files were lost with its host".into())
        } else {
            let unfinished = journal.earlier_failure.as_ref().filter(|_| !self.is_for_publishing);
            let unfinished =
                unfinished.map(|reason| format!("its last request is still unfinished: {reason}"));
            unfinished.or_else(|| journal.task.problem.clone().filter(|_| self.has_request))
        };
        let (steps, bad_plan) = match journal.plan_steps.clone().filter(|_| self.may_propose_steps) {
            Some(Err(problem)) => (Vec::new(), Some(problem)),
            Some(Ok(steps)) => (steps, None),
            None => (Vec::new(), None),
        };
        let report = TaskReport {
            cause: cause.map(|cause| cause.as_str().into()),
            problem: problem.or(bad_plan),
            steps,
            was_blocked: journal.task.was_blocked && self.has_request,
            assessment: self
                .missing_assessment(journal)
                .map(|missing| journal.task.assessment.clone().unwrap_or(missing)),
            ..journal.task.clone()
        };
        if self.is_planning { with_answer(report, &journal.answer) } else { report }
    }
}

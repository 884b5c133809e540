//! Alternates between the model's turns and the checks, until the work has succeeded or failed.

use std::io;

use stratavore_adapter::Task;
use stratavore_adapter::answer::{CONFLICT_MARK, PUSH_CONFLICT_MARK, REPLY_ADVICE};
use stratavore_adapter::mail::NOTICE_MARK;
use stratavore_checkpoint::Baseline;
use stratavore_journal::Verdict;
use stratavore_journal::publishing::TurnKind;
use stratavore_proto::CheckStatus;

use super::remember::InstructionFiles;
use super::{HOW_TO_RESOLVE, Steward};
use crate::isolation::say;
use crate::sessions::core::verdict::{self, Finding};

/// What has last gone back to the model.
struct Feedback {
    findings: Vec<Finding>,
    /// The files that the model has begun its turn with.
    files: Option<Baseline>,
    /// The commit that the findings are for, if it was undone for that turn.
    early_commit: Option<String>,
    /// What the model had stated about its work.
    kind: Option<TurnKind>,
    /// The message was about these findings, and not the reviewer's or a person's.
    is_about_checks: bool,
}

impl Steward<'_> {
    pub(super) fn run_rounds(mut self, mut task: Task) -> io::Result<u8> {
        let mut verdict = Verdict { round: self.work.rounds_used, ..Verdict::default() };
        let may_call_model = self.work.may_call_model();
        let rounds = self.work.rounds_max();
        let mut has_work = may_call_model && task.has_work() && !self.only_follows_setup();
        let mut has_conflicts = !self.conflicts().is_empty();
        // The run is there to resolve them, so that costs no round.
        let mut message =
            (has_conflicts && !has_work && may_call_model && verdict.round == 0 && task.takes_messages())
                .then(|| self.conflict_message());
        let mut is_reviewed = false;
        let mut has_worked = false;
        let mut feedback: Option<Feedback> = None;
        loop {
            if std::mem::take(&mut has_work) || message.is_some() {
                has_worked = true;
                // The message announces a push.
                if let Some(message) = message.as_mut().filter(|_| !has_conflicts && self.has_waiting_push())
                {
                    for note in self.merge_and_mask()? {
                        message.push_str(&format!("\n\n{NOTICE_MARK}Note that {note}."));
                    }
                }
                let code = self.work_on(&mut task, message, is_reviewed, verdict.round)?;
                if code != 0 {
                    return Ok(code);
                }
                // The base waits while the branch has conflicts.
                if has_conflicts || self.merge_problem.is_some() || self.has_waiting_push() {
                    self.merge_and_mask()?.iter().for_each(|note| say(note));
                }
            }
            let unanswered = feedback.take().and_then(|feedback| self.conclude(feedback));
            let examined = match &unanswered {
                Some(feedback) if self.still_holds(feedback) => Some((self.reuse(feedback), None)),
                _ => self.examine_unless_corrected(&mut task, verdict.round)?,
            };
            let Some((mut findings, review)) = examined else {
                (message, is_reviewed, has_conflicts) =
                    (task.last_call(), false, !self.conflicts().is_empty());
                continue;
            };
            let may_talk = may_call_model && task.takes_messages();
            let review = review.filter(|_| may_talk);
            has_conflicts = !self.conflicts().is_empty();
            let is_stuck =
                unanswered.as_ref().is_some_and(|earlier| verdict::is_stuck(&earlier.findings, &findings));
            // A run that only checks, updates or publishes does not wake the model for a failure that is excused.
            if has_worked {
                let insists = unanswered.is_none() && verdict.round < rounds;
                verdict::choose_reminders(&mut findings, &self.test_history, insists);
            }
            let may_go_on =
                may_talk && !is_stuck && (review.is_none() || findings.iter().any(Finding::counts));
            let round = verdict.round;
            (verdict, message) = verdict::judge(&findings, round, if may_go_on { rounds } else { 0 });
            if is_stuck {
                verdict.problem += "; the last turn changed no file, and the failures stayed the same";
            }
            is_reviewed = review.is_some();
            let is_about_checks = message.is_some() && !is_reviewed;
            if is_reviewed {
                message = review;
                verdict.state = CheckStatus::Fixing;
            }
            if let Some(message) = &mut message {
                message
                    .extend(self.notes.drain(..).map(|note| format!("\n\n{NOTICE_MARK}Note that {note}.")));
                self.save(&verdict);
            }
            if may_call_model {
                message = message.or_else(|| task.last_call());
            }
            if message.is_none() {
                return Ok(self.end(verdict, &findings));
            }
            let early_commit = self.early_commit.clone();
            self.reopen()?;
            self.keep_failure(&findings, round);
            let kind = self.report.statement.kind;
            feedback =
                Some(Feedback { findings, files: self.fingerprint(), early_commit, kind, is_about_checks });
        }
    }

    /// Whether the cluster has woken a setup task with nothing for its model, as it does to publish the file.
    fn only_follows_setup(&self) -> bool {
        let start = self.start;
        self.work.is_after_setup && start.is_woken && start.message.is_none() && start.mail.queued.is_empty()
    }

    /// Returns `None` if a message has arrived, whose turn makes the checks obsolete. They are stopped, and cost no round.
    fn examine_unless_corrected(
        &mut self,
        task: &mut Task,
        round: u32,
    ) -> io::Result<Option<(Vec<Finding>, Option<String>)>> {
        if !self.work.may_call_model() {
            return self.examine(round).map(Some);
        }
        let obsolete = self.obsolete.clone();
        let examined = task.listen_during(&obsolete.0, || self.examine(round))?;
        if !std::mem::take(&mut self.obsolete).is_set() {
            return Ok(Some(examined));
        }
        if self.work.has_check_commands() || self.work.is_assessed() {
            say("a new message has arrived, so the checks are stopped, and run again after its turn");
        }
        self.save(&Verdict::default());
        self.reopen().map(|()| None)
    }

    /// Gives the model a turn, and returns the exit code.
    fn work_on(
        &mut self,
        task: &mut Task,
        message: Option<String>,
        is_reviewed: bool,
        round: u32,
    ) -> io::Result<u8> {
        let instructions = InstructionFiles::read(&self.start.tree);
        let (code, strays) = self.run_turn(task, message)?;
        if code != 0 {
            return Ok(code);
        }
        if is_reviewed {
            // A reply to the reviewer does not make the work an answer.
            let kind = &mut self.report.statement.kind;
            *kind = kind.filter(|kind| *kind == TurnKind::Question).or(Some(TurnKind::Change));
        } else if round == 0 {
            self.infer_question();
        }
        let code = self.finish_turn(task, &strays)?;
        self.record_rules(&task.take_given(), &instructions);
        self.check_after_review()?;
        Ok(code)
    }

    /// Call it after the model's turn. Returns the feedback if that turn has changed no file.
    fn conclude(&mut self, feedback: Feedback) -> Option<Feedback> {
        if feedback.is_about_checks {
            verdict::mark_told(&feedback.findings, &mut self.test_history);
            self.save_test_history();
        }
        (feedback.files.is_some() && feedback.files == self.fingerprint()).then_some(feedback)
    }

    /// Whether the model has only heard of excused failures, and has no question about them.
    fn still_holds(&self, feedback: &Feedback) -> bool {
        feedback.is_about_checks
            && !feedback.findings.iter().any(Finding::counts)
            && (self.report.statement.kind != Some(TurnKind::Question)
                || feedback.kind == Some(TurnKind::Question))
    }

    /// Returns to the state in which the findings were made.
    fn reuse(&mut self, feedback: &Feedback) -> Vec<Finding> {
        say("the agent has changed no file, so the results of the checks stand");
        self.report.statement.kind = feedback.kind;
        if let Some(commit) = feedback.early_commit.clone() {
            self.restore_early_commit(commit);
        }
        feedback.findings.clone()
    }

    /// After an update, the reply is added to the task's report, and does not replace it.
    fn conflict_message(&self) -> String {
        if self.work.only_merges() {
            let mark = if self.work.is_update() { CONFLICT_MARK } else { PUSH_CONFLICT_MARK };
            format!("{mark} {HOW_TO_RESOLVE} {REPLY_ADVICE}")
        } else {
            format!("{NOTICE_MARK}{HOW_TO_RESOLVE}")
        }
    }
}

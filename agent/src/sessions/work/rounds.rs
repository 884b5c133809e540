//! Alternates between the model's turns and the checks, until the work has succeeded or failed.

use std::io;

use stratavore_adapter::Task;
use stratavore_adapter::answer::{CONFLICT_MARK, REPLY_ADVICE};
use stratavore_adapter::mail::NOTICE_MARK;
use stratavore_journal::Verdict;
use stratavore_journal::publishing::TurnKind;
use stratavore_proto::CheckStatus;

use super::{HOW_TO_RESOLVE, Steward};
use crate::isolation::say;
use crate::sessions::core::verdict::{self, DEFAULT_ROUNDS, Finding};

impl Steward<'_> {
    pub(super) fn run_rounds(mut self, mut task: Task) -> io::Result<u8> {
        let mut verdict = Verdict { round: self.work.rounds_used, ..Verdict::default() };
        let may_call_model = self.work.may_call_model();
        let rounds = self.work.rounds.or(self.work.terms.checks.rounds).unwrap_or(DEFAULT_ROUNDS);
        let mut has_work = may_call_model && task.has_work();
        let mut has_conflicts = !self.conflicts().is_empty();
        // The run is there to resolve them, so that costs no round.
        let mut message =
            (has_conflicts && !has_work && may_call_model && verdict.round == 0 && task.takes_messages())
                .then(|| self.conflict_message());
        let mut is_reviewed = false;
        let mut has_worked = false;
        // The tests that have last gone back to the model, and the files that it began that turn with.
        let mut last_failure = None;
        loop {
            if std::mem::take(&mut has_work) || message.is_some() {
                has_worked = true;
                let (code, strays) = self.run_turn(&mut task, message)?;
                if code != 0 {
                    return Ok(code);
                }
                if is_reviewed {
                    // A reply to the reviewer does not make the work an answer.
                    let kind = &mut self.report.statement.kind;
                    *kind = kind.filter(|kind| *kind == TurnKind::Question).or(Some(TurnKind::Change));
                } else if verdict.round == 0 {
                    self.infer_question();
                }
                let code = self.finish_turn(&mut task, &strays)?;
                if code != 0 {
                    return Ok(code);
                }
                // The base waits while the branch has conflicts.
                if has_conflicts || self.merge_problem.is_some() {
                    self.merge_and_mask()?.iter().for_each(|note| say(note));
                }
            }
            let unfixed = last_failure.take().filter(|(_, files)| self.fingerprint().as_ref() == Some(files));
            let (findings, review) = self.examine(verdict.round)?;
            let review = review.filter(|_| task.takes_messages() && may_call_model);
            has_conflicts = !self.conflicts().is_empty();
            let failing = verdict::failing_tests(&findings);
            let is_stuck = unfixed.is_some_and(|(tests, _)| failing.as_ref() == Some(&tests));
            // A failure that the base has too is worth a turn only after the model's own work.
            let is_worth_a_turn = findings.iter().any(Finding::counts) || (has_worked && review.is_none());
            let may_go_on = may_call_model && task.takes_messages() && is_worth_a_turn && !is_stuck;
            (verdict, message) = verdict::judge(&findings, verdict.round, if may_go_on { rounds } else { 0 });
            if is_stuck {
                verdict.problem += "; the last turn changed no file, and the same tests failed again";
            }
            is_reviewed = review.is_some();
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
            self.reopen()?;
            last_failure = failing.and_then(|tests| Some((tests, self.fingerprint()?)));
        }
    }

    /// After an update, the reply is added to the task's report, and does not replace it.
    fn conflict_message(&self) -> String {
        if self.work.is_update() {
            format!("{CONFLICT_MARK} {HOW_TO_RESOLVE} {REPLY_ADVICE}")
        } else {
            format!("{NOTICE_MARK}{HOW_TO_RESOLVE}")
        }
    }
}

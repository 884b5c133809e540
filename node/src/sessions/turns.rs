//! Reads from a session's journals what it has said about its last turn.

use stratavore_adapter::answer::{Answer, is_feedback, is_generated};
use stratavore_contributions::Turn;
use stratavore_journal::change::Event;
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::publishing::{Image, Statement, TurnKind, TurnReport};
use stratavore_journal::{CheckpointReason, Record};
use stratavore_model::session::SessionRecord;

use super::Sessions;
use crate::error::ApiError;

/// Those of two turns, since the next may end before the last one's are uploaded.
const IMAGES_MAX: usize = 8;
/// Twice what an entry point takes. More must not get into a contribution's row.
const STATEMENT_BYTES_MAX: usize = 128 << 10;

/// The first is kept, and the newest.
const EARLIER_ANSWERS_MAX: usize = 20;
const ANSWERS_OMITTED: &str = "*Some replies are omitted. See the session's transcript.*";

#[derive(Debug, Default)]
pub(crate) struct TurnLog {
    /// To the requests that have changed files before the contribution began. Later ones are posted in their turn.
    earlier_answers: Vec<String>,
    has_contribution: bool,
    /// The newest files, and those at the last request.
    tree: String,
    requested_tree: String,
    /// From the commit message that the model has stated for unpublished work.
    subject: Option<String>,
    /// The number of the newest merged pull request.
    merged: Option<u64>,
    /// The first line of the first request since that. The session's own title is that of the merged work.
    later_request: Option<String>,
    has_checks: bool,
    /// What the newest run lacks of the repository and its settings. A run that does not publish has it in no report.
    shortfalls: Vec<String>,
    answer: Answer,
    /// A task's answer is published only when its run has ended.
    is_task: bool,
    /// The runner, while it runs as a task.
    runner: Option<String>,
    has_answered_in_run: bool,
    /// Since the last message.
    report: TurnReport,
    /// What the changes so far have said about the pull request.
    lasting: Statement,
    pub(crate) images: Vec<Image>,
}

impl TurnLog {
    fn see(&mut self, record: Record, contribution: &str) {
        match record {
            Record::Begin(begin) => {
                let runner = (self.is_task && !begin.chat).then_some(begin.runner);
                self.has_answered_in_run &= self.runner == runner;
                self.runner = runner;
            }
            Record::End { by_itself: true, .. } => self.has_answered_in_run = false,
            Record::Said { role, text }
                if role == "person" && self.has_contribution && self.has_answered_in_run =>
            {
                // The person may have answered the question.
                self.report.statement.kind.take_if(|kind| *kind == TurnKind::Question && !is_feedback(&text));
                self.answer.see_later_message(&text);
            }
            Record::Said { role, text } => {
                self.has_answered_in_run |= role == "agent" && self.runner.is_some();
                let earlier = (role == "person").then(|| self.answer.clone());
                self.answer.see(&role, &text);
                if let Some(earlier) = earlier.filter(|_| self.answer.text().is_none()) {
                    self.begin_request(&earlier);
                    if self.merged.is_some() && self.later_request.is_none() {
                        let mut openings = text.split("\n\n").filter_map(|part| part.trim().lines().next());
                        self.later_request = openings.find(|line| !is_generated(line)).map(String::from);
                    }
                }
            }
            Record::Checkpoint(record) => {
                if record.why == CheckpointReason::Start {
                    self.requested_tree.clone_from(&record.checkpoint.tree);
                }
                self.tree = record.checkpoint.tree;
            }
            Record::Terms(terms) => {
                self.has_checks = !terms.checks.commands.is_empty();
                self.shortfalls = terms.unfetched;
                self.shortfalls.extend(terms.unapplied_settings);
            }
            Record::Report(report) if report.contribution == contribution => self.add(*report),
            Record::Report(report) if report.contribution.is_empty() => {
                self.report.notes = report.notes;
                let Statement { title, description, commit_message, .. } = report.statement;
                self.subject = commit_message
                    .and_then(|message| message.lines().next().map(String::from))
                    .or_else(|| self.subject.take());
                self.lasting.update(Statement { title, description, ..Statement::default() });
            }
            // What came before belongs to an earlier pull request.
            Record::Report(_) => self.forget_earlier_work(),
            Record::Change(event) => {
                if let Event::Merged(number) = *event
                    && self.merged.replace(number) != Some(number)
                {
                    self.forget_earlier_work();
                    self.later_request = None;
                }
            }
            _ => {}
        }
    }

    fn forget_earlier_work(&mut self) {
        self.lasting = Statement::default();
        self.subject = None;
        self.earlier_answers.clear();
        self.requested_tree.clone_from(&self.tree);
    }

    fn begin_request(&mut self, earlier: &Answer) {
        self.report = TurnReport::default();
        let has_changed_files = std::mem::replace(&mut self.requested_tree, self.tree.clone()) != self.tree;
        let Some(text) = earlier.text().filter(|_| has_changed_files && !self.has_contribution) else {
            return;
        };
        let parts =
            Vec::from_iter([text].into_iter().chain(earlier.later_replies().iter().map(String::as_str)));
        self.earlier_answers.push(parts.join("\n\n"));
        if self.earlier_answers.len() > EARLIER_ANSWERS_MAX {
            self.earlier_answers.splice(1..3, [ANSWERS_OMITTED.into()]);
        }
    }

    fn add(&mut self, later: TurnReport) {
        self.has_contribution = true;
        let report = &mut self.report;
        let Statement { title, description, closes_issue, .. } = later.statement.clone();
        if later.statement.kind != Some(TurnKind::Review) {
            self.lasting.update(Statement { title, description, closes_issue, ..Statement::default() });
        }
        // A run that only merges states nothing anew.
        if later.statement != Statement::default() {
            report.id = later.id;
        }
        report.statement.update(later.statement);
        report.notes.retain(|note| !later.notes.contains(note));
        report.notes.extend(later.notes);
        report.is_held_back = later.is_held_back;
        report.reviewed = later.reviewed.or_else(|| report.reviewed.take());
        if serde_json::to_vec(&report.statement).is_ok_and(|json| json.len() > STATEMENT_BYTES_MAX) {
            report.statement = Statement::default();
            report.notes.push("the agent's replies and comments are too long to be published".into());
        }
        if !later.images.is_empty() {
            self.images.extend_from_slice(&later.images);
            self.images.drain(..self.images.len().saturating_sub(IMAGES_MAX));
            report.images = later.images;
        }
    }

    pub(crate) fn last(mut self) -> Turn {
        self.report.notes.retain(|note| !self.shortfalls.contains(note));
        self.report.notes.splice(..0, self.shortfalls);
        let statement = &mut self.report.statement;
        // A model may take the description for the text of its review.
        let review =
            statement.description.take().filter(|text| self.lasting.description.as_ref() != Some(text));
        // It is cut for the forge later, when its secrets have been hidden.
        let said = self.answer.text().map(String::from);
        let parts = Vec::from_iter(review.into_iter().chain(said));
        statement.title = self.subject.or(self.later_request);
        statement.update(self.lasting);
        Turn {
            answer: (!parts.is_empty()).then(|| parts.join("\n\n")),
            later_replies: self.answer.later_replies().to_vec(),
            report: self.report,
            earlier_answers: self.earlier_answers,
            has_checks: self.has_checks,
        }
    }
}

impl Sessions {
    pub(crate) async fn read_turns(
        &self,
        session: &SessionRecord,
        contribution: &str,
    ) -> Result<TurnLog, ApiError> {
        let scope = session.id.to_string();
        let end = conversation::journal_ends(self, &scope).await?.pop();
        let mut records = Records::until(self, &scope, end).await?;
        let mut log = TurnLog { is_task: session.summary.task || session.is_woken(), ..TurnLog::default() };
        while let Some(record) = records.next(self).await? {
            log.see(record, contribution);
        }
        Ok(log)
    }
}

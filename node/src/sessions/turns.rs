//! Reads from a session's journals what it has said about its last turn.

use stratavore_adapter::answer::Answer;
use stratavore_contributions::Turn;
use stratavore_journal::Record;
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::publishing::{Image, Statement, TurnKind, TurnReport};
use uuid::Uuid;

use super::Sessions;
use crate::error::ApiError;

/// Those of two turns, since the next may end before the last one's are uploaded.
const IMAGES_MAX: usize = 8;
/// Twice what an entry point takes. More must not get into a contribution's row.
const STATEMENT_BYTES_MAX: usize = 128 << 10;

#[derive(Debug, Default)]
pub(crate) struct TurnLog {
    answer: Answer,
    /// Since the last message.
    report: TurnReport,
    /// What the changes so far have said about the pull request.
    lasting: Statement,
    pub(crate) images: Vec<Image>,
}

impl TurnLog {
    fn see(&mut self, record: Record, contribution: &str) {
        match record {
            Record::Said { role, text } => {
                self.answer.see(&role, &text);
                if role == "person" && self.answer.text().is_none() {
                    self.report = TurnReport::default();
                }
            }
            Record::Report(report) if report.contribution == contribution => self.add(*report),
            _ => {}
        }
    }

    fn add(&mut self, later: TurnReport) {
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
        let statement = &mut self.report.statement;
        // A model may take the description for the text of its review.
        let review =
            statement.description.take().filter(|text| self.lasting.description.as_ref() != Some(text));
        // It is cut for the forge later, when its secrets have been hidden.
        let said = self.answer.text().map(String::from);
        let parts = Vec::from_iter(review.into_iter().chain(said));
        statement.title = None;
        statement.update(self.lasting);
        Turn {
            answer: (!parts.is_empty()).then(|| parts.join("\n\n")),
            later_replies: self.answer.later_replies().to_vec(),
            report: self.report,
        }
    }
}

impl Sessions {
    pub(crate) async fn read_turns(&self, session: Uuid, contribution: &str) -> Result<TurnLog, ApiError> {
        let scope = session.to_string();
        let end = conversation::journal_ends(self, &scope).await?.pop();
        let mut records = Records::until(self, &scope, end).await?;
        let mut log = TurnLog::default();
        while let Some(record) = records.next(self).await? {
            log.see(record, contribution);
        }
        Ok(log)
    }
}

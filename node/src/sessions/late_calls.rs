//! Names the tool calls that a cut-off host made after the end of the conversation, once its journal has arrived (rule S15 in
//! docs/internals/protocol.md).

use stratavore_adapter::{Kind, Reader};
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{Point, Record, names};
use stratavore_model::HostId;
use stratavore_model::command::SessionNote;
use stratavore_model::session::change::Warning;
use tracing::warn;

use super::Sessions;
use crate::convert::id;
use crate::error::ApiError;

/// The cluster keeps 800 bytes of a warning.
const NAMED_MAX: usize = 8;
const NAME_CHARS_MAX: usize = 60;

const UNREADABLE_TEXT: &str = "an earlier host has reported late, and its journal could not be read, so tool calls may have run \
    twice; run `stratavore salvage list` to see them";

/// Folds the records that follow a resume point.
struct LateCalls {
    reader: Reader,
    held_calls: Vec<String>,
}

impl LateCalls {
    fn new(kind: Kind) -> Self {
        Self { reader: Reader::new(kind), held_calls: Vec::new() }
    }

    fn see(&mut self, record: Record) {
        match record {
            Record::Line { file, text, .. } => drop(self.reader.read(&file, text.as_bytes())),
            Record::Stop(stop) => self.held_calls = stop.held_calls,
            _ => {}
        }
    }

    /// `None` if no call that can change files has begun.
    fn describe(&self) -> Option<String> {
        let steps = self.reader.steps();
        let mut calls = Vec::from_iter(steps.after(0).chain(steps.running()));
        let forgotten = steps.count() - steps.after(0).count() as u64;
        for (_, description) in steps.unfinished().filter(|(id, _)| self.held_calls.contains(id)) {
            if let Some(index) = calls.iter().rposition(|call| *call == description.as_str()) {
                calls.remove(index);
            }
        }
        let named = calls.iter().take(NAMED_MAX).map(|call| format!("`{call:.NAME_CHARS_MAX$}`"));
        let names = Vec::from_iter(named).join(", ");
        let which = match calls.len() as u64 + forgotten {
            0 => return None,
            1 => format!("1 tool call that the conversation lacks, and that may have run twice: {names}"),
            count if count <= NAMED_MAX as u64 => {
                format!(
                    "{count} tool calls that the conversation lacks, and that may have run twice: {names}"
                )
            }
            count => format!(
                "{count} tool calls that the conversation lacks, and that may have run twice, such as {names}; `stratavore salvage list` has all"
            ),
        };
        Some(format!("an earlier host was cut off, and has since reported {which}"))
    }
}

impl Sessions {
    /// Adds a warning to the last summary of each run that has been replaced and has such calls.
    pub(super) async fn name_late_calls(&self, host: HostId, notes: &mut [SessionNote]) {
        for note in notes.iter_mut().filter(|note| note.summary.closed) {
            let newest = self.raft.read(|state| state.session(note.session)?.resume_point);
            let Some(newest) = newest.filter(|newest| note.epoch < newest.epoch) else { continue };
            let resumed_from = newest.after.map(|after| Point { epoch: after.epoch, offset: after.offset });
            let journal = names::pack_epoch(id::epoch_to_proto(note.epoch));
            let scope = note.session.to_string();
            // A refusal would hold back the summaries of all the host's sessions.
            let text =
                self.read_late_calls(host, &scope, journal, resumed_from).await.unwrap_or_else(|error| {
                    warn!(session = scope, %error, "the late part of a journal cannot be read");
                    Some(UNREADABLE_TEXT.into())
                });
            if let Some(text) = text {
                note.summary.change.get_or_insert_default().warnings =
                    vec![Warning::about_late_calls(journal, text)];
            }
        }
    }

    /// `resumed_from` is the resume point of the session's newest run.
    async fn read_late_calls(
        &self,
        host: HostId,
        scope: &str,
        journal: u64,
        resumed_from: Option<Point>,
    ) -> Result<Option<String>, ApiError> {
        let ends = conversation::journal_ends(self, scope).await?;
        let Some(end) = ends.iter().copied().find(|end| end.epoch == journal) else { return Ok(None) };
        let parts = conversation::parts(self, scope, resumed_from).await?;
        let kept = parts.iter().find(|part| part.epoch == journal).map_or(0, |part| part.offset);
        let begin = conversation::read_begin_record(self, scope, end).await?;
        let is_late = kept < end.offset && begin.host == host.as_str();
        let Some(kind) = Kind::parse(&begin.agent).filter(|_| is_late) else { return Ok(None) };
        let mut calls = LateCalls::new(kind);
        let mut records = Records::from_parts(scope, vec![end]).skipping(kept);
        while let Some(record) = records.next(self).await? {
            calls.see(record);
        }
        Ok(calls.describe())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use stratavore_journal::Stop;

    use super::*;

    fn line(kind: &str, block: &Value) -> Record {
        let text = json!({"type": kind, "message": {"content": [block]}}).to_string();
        Record::Line { file: "projects/p/c.jsonl".into(), end: 0, text }
    }

    fn call(step: u32) -> Record {
        let input = json!({"command": format!("push {step}")});
        line(
            "assistant",
            &json!({"type": "tool_use", "id": step.to_string(), "name": "Bash", "input": input}),
        )
    }

    fn result(step: u32, text: &str) -> Record {
        let id = step.to_string();
        line("user", &json!({"type": "tool_result", "tool_use_id": id, "content": text, "is_error": true}))
    }

    #[test]
    fn s15_the_calls_that_began_after_the_resume_point_are_named_unless_they_were_held() {
        let held = || Record::Stop(Stop { held_calls: vec!["2".into()], ..Stop::default() }.into());
        let rejected = result(2, "The user doesn't want to proceed");
        let many = (1..=70).flat_map(|step| [call(step), result(step, "")]).collect();
        for (records, words) in [
            (vec![result(1, "")], &[][..]),
            (vec![result(1, ""), call(2), held()], &[]),
            (vec![call(1)], &["1 tool call", ": `Bash: push 1`"]),
            (vec![call(1), result(1, ""), call(2), rejected, held()], &["1 tool call", ": `Bash: push 1`"]),
            (vec![call(1), result(1, ""), call(2)], &["2 tool calls", "`Bash: push 1`, `Bash: push 2`"]),
            (many, &["70 tool calls", "such as", "salvage"]),
        ] {
            let mut calls = LateCalls::new(Kind::Claude);
            for record in records {
                calls.see(record);
            }
            let text = calls.describe().unwrap_or_default();
            assert_eq!(text.is_empty(), words.is_empty(), "{text}");
            assert!(words.iter().all(|word| text.contains(word)), "{text}");
        }
    }
}

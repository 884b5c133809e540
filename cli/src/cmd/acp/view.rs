//! Shows a session in an editor. This is part of `stratavore acp`, which talks to the editor in the Agent Client Protocol
//! (ACP). This file sends new journal records to the editor, and turns checkpoints into diffs.
//!
//! Each epoch of a session adds one *part* to its journal. A position in the journal is a [`Point`]: an epoch, and an offset
//! into that epoch's part.

use std::collections::VecDeque;
use std::path::{Component, Path, PathBuf};

use agent_client_protocol_schema::v1::{
    ContentChunk, Diff, SessionNotification, SessionUpdate, ToolCall, ToolCallContent, ToolCallLocation,
    ToolCallStatus, ToolCallUpdate, ToolCallUpdateFields, ToolKind,
};
use stratavore_adapter::Kind;
use stratavore_checkpoint::{ChangedText, Checkpoint};
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{Point, Record};
use stratavore_proto::v1::Session;
use uuid::Uuid;

use super::{text, wire};
use crate::app::App;
use crate::errors::Result;
use crate::filter::one_line;
use crate::session::store::{Operation, Store};
use crate::session::tree::TempVault;

/// A changed file whose diff cannot be shown is listed by name only. This is the maximum length of that list.
const NAMES_ONLY_MAX: usize = 100;

/// What the editor has been shown of one session.
pub(super) struct View {
    /// The editor's id for the session.
    pub(super) id: String,
    /// The editor's working directory.
    pub(super) cwd: PathBuf,
    /// The position in the journal up to which records have been sent to the editor.
    position: Point,
    /// The ids of the tool calls that have no result yet, oldest first.
    pending_calls: VecDeque<String>,
    agent: Kind,
    /// The texts of the failed results in the transcript's newest line.
    failed_results: Vec<String>,
    /// Whether the next user message in the journal came from this editor. If so, it is not sent back to the editor.
    pub(super) expects_echo: bool,
    /// The session's first checkpoint.
    first_checkpoint: Option<Checkpoint>,
    /// The checkpoint up to which the editor has been sent diffs.
    shown_checkpoint: Option<Checkpoint>,
    /// The newest checkpoint that was read from the journal.
    newest_checkpoint: Option<Checkpoint>,
    /// A temporary local repository (a vault) for the data of the checkpoints. It is kept between calls of `show_file_changes`,
    /// so that each call fetches only new data.
    temp_vault: Option<TempVault>,
}

/// Returns the ACP kind of a tool call. `title` starts with the tool's name, which ends at the first colon, if there is one.
pub(super) fn classify_tool_call(title: &str) -> ToolKind {
    match title.split(':').next().unwrap_or_default() {
        "Bash" | "Shell" => ToolKind::Execute,
        "Read" => ToolKind::Read,
        "Edit" | "MultiEdit" | "Write" | "NotebookEdit" => ToolKind::Edit,
        "Grep" | "Glob" => ToolKind::Search,
        "WebFetch" | "WebSearch" => ToolKind::Fetch,
        _ => ToolKind::Other,
    }
}

fn paragraph(text: &str) -> ContentChunk {
    ContentChunk::new(format!("{text}\n\n").into())
}

impl View {
    pub(super) fn new(id: String, cwd: PathBuf) -> Self {
        let (position, pending_calls) = Default::default();
        Self {
            id,
            cwd,
            position,
            pending_calls,
            agent: Kind::Command,
            failed_results: Vec::new(),
            expects_echo: false,
            first_checkpoint: None,
            shown_checkpoint: None,
            newest_checkpoint: None,
            temp_vault: None,
        }
    }

    pub(super) fn send(&self, update: SessionUpdate) {
        wire::send_notification("session/update", SessionNotification::new(self.id.clone(), update));
    }

    /// Shows a note from Stratavore itself, marked so that it is not mistaken for the coding agent's text.
    pub(super) fn show_note(&self, note: &str) {
        self.send(SessionUpdate::AgentMessageChunk(paragraph(&format!(
            "Stratavore: {}",
            text::escape_markdown(note)
        ))));
    }

    /// Sends the new journal records to the editor, and returns whether there were any.
    pub(super) async fn show_new_records(&mut self, app: &App, session: &Session) -> Result<bool> {
        let (store, start) = (Store::new(app, Operation::ReadSession), self.position);
        // A part is represented by its end position. `end` is that of the newest part.
        let Some(end) = conversation::journal_ends(&store, &session.id).await?.pop() else {
            return Ok(false);
        };
        // Each part links to the part that it continues. If the epoch has changed since the last record that was sent, follow
        // those links to list the parts, oldest first.
        let mut parts = if end.epoch == start.epoch {
            vec![end]
        } else {
            conversation::parts(&store, &session.id, Some(end)).await?
        };
        parts.retain(|part| part.epoch >= start.epoch);
        let bytes_already_sent =
            if parts.first().is_some_and(|part| part.epoch == start.epoch) { start.offset } else { 0 };
        let mut records = Records::from_parts(&session.id, parts).skipping(bytes_already_sent);
        while let Some(record) = records.next(&store).await? {
            self.position = records.position();
            self.show_record(record);
        }
        Ok(self.position != start)
    }

    fn show_record(&mut self, record: Record) {
        match record {
            Record::Said { role, text } => self.show_message(&role, text),
            Record::Line { text, .. } => self.note_failed_results(&text),
            Record::Begin(begin) => {
                self.agent = Kind::parse(&begin.agent).unwrap_or(Kind::Command);
                self.complete_pending_calls();
            }
            // The coding agent has finished working on a message, or the session has ended. No tool call is running.
            Record::Turn(_) | Record::End { .. } => self.complete_pending_calls(),
            Record::Checkpoint(record) => {
                self.first_checkpoint.get_or_insert_with(|| record.checkpoint.clone());
                self.newest_checkpoint = Some(record.checkpoint);
            }
            _ => {}
        }
    }

    fn note_failed_results(&mut self, line: &str) {
        self.failed_results.clear();
        for result in self.agent.tool_details(line).into_iter().filter(|details| details.has_failed) {
            if !result.entry.text.is_empty() {
                self.failed_results.push(result.entry.text);
            } else if let Some(id) = self.pending_calls.pop_front() {
                // No message follows for a result without text.
                self.update_tool_call(id, ToolCallUpdateFields::new().status(ToolCallStatus::Failed));
            }
        }
    }

    fn show_message(&mut self, role: &str, content: String) {
        match role {
            "person" if std::mem::take(&mut self.expects_echo) => {}
            "person" => self.send(SessionUpdate::UserMessageChunk(ContentChunk::new(content.into()))),
            "agent" => self.send(SessionUpdate::AgentMessageChunk(paragraph(&content))),
            "tool" => {
                let id = Uuid::new_v4().to_string();
                let call = ToolCall::new(id.clone(), one_line(&content)).kind(classify_tool_call(&content));
                self.send(SessionUpdate::ToolCall(call.status(ToolCallStatus::InProgress)));
                self.pending_calls.push_back(id);
            }
            // The journal does not say which call a result belongs to. Coding agents return results in order, so take the
            // oldest pending call.
            "result" => match self.pending_calls.pop_front() {
                Some(id) => {
                    let result = vec![ToolCallContent::from(text::code_block(&content))];
                    let has_failed = self.failed_results.contains(&content);
                    let status = if has_failed { ToolCallStatus::Failed } else { ToolCallStatus::Completed };
                    self.update_tool_call(id, ToolCallUpdateFields::new().status(status).content(result));
                }
                None => self.send(SessionUpdate::AgentMessageChunk(paragraph(&text::code_block(&content)))),
            },
            _ => self.send(SessionUpdate::AgentThoughtChunk(paragraph(&text::escape_markdown(&content)))),
        }
    }

    pub(super) fn update_tool_call(&self, id: String, fields: ToolCallUpdateFields) {
        self.send(SessionUpdate::ToolCallUpdate(ToolCallUpdate::new(id, fields)));
    }

    /// Marks all pending tool calls as completed. A tool's result gets no record in the journal if it has no text, so
    /// such a call would otherwise stay pending forever.
    fn complete_pending_calls(&mut self) {
        while let Some(id) = self.pending_calls.pop_front() {
            self.update_tool_call(id, ToolCallUpdateFields::new().status(ToolCallStatus::Completed));
        }
    }

    /// Shows the file changes that the editor has not been sent yet. With `from_start`, shows all changes since the session
    /// began. Returns whether there were any.
    pub(super) async fn show_file_changes(
        &mut self,
        app: &App,
        session: &Session,
        from_start: bool,
    ) -> Result<bool> {
        let from =
            self.shown_checkpoint.clone().filter(|_| !from_start).or_else(|| self.first_checkpoint.clone());
        // A checkpoint's `tree` is the hash of its files.
        let Some((from, to)) =
            from.zip(self.newest_checkpoint.clone()).filter(|(from, to)| from.tree != to.tree)
        else {
            return Ok(false);
        };
        let temp_vault = match self.temp_vault.take() {
            Some(temp_vault) => temp_vault,
            // If the editor's directory is a clone of the session's git repository, reuse its git objects instead of fetching
            // them. This is only an optimization, so an error is ignored.
            None => TempVault::new().inspect(|temp| drop(temp.vault.borrow_from(&self.cwd)))?,
        };
        temp_vault.fetch(app, session, &from).await?;
        temp_vault.fetch(app, session, &to).await?;
        let newest = to.clone();
        let files = temp_vault
            .run_blocking("compare the checkpoints", move |vault, _| vault.changed_texts(&from, &to))
            .await?;
        (self.shown_checkpoint, self.temp_vault) = (Some(newest), Some(temp_vault));
        self.send(SessionUpdate::ToolCall(diffs_as_tool_call(&self.cwd, files)));
        Ok(true)
    }
}

/// Presents changed files as one completed tool call, which is how ACP carries diffs.
fn diffs_as_tool_call(cwd: &Path, files: Vec<ChangedText>) -> ToolCall {
    let title =
        format!("{} changed file{} on the farm", files.len(), if files.len() == 1 { "" } else { "s" });
    let (mut content, mut locations, mut names_only) = (Vec::new(), Vec::new(), Vec::new());
    for ChangedText { change, old, new } in files {
        // The path comes from another machine and cannot be trusted, so check that it stays inside the editor's directory.
        let is_inside = Path::new(&change.path).components().all(|part| matches!(part, Component::Normal(_)));
        let has_texts_for_diff =
            (old.is_some() || change.kind == "added") && (new.is_some() || change.kind == "deleted");
        if is_inside && has_texts_for_diff {
            let path = cwd.join(&change.path);
            content
                .push(ToolCallContent::Diff(Diff::new(path.clone(), new.unwrap_or_default()).old_text(old)));
            locations.push(ToolCallLocation::new(path));
        } else if names_only.len() < NAMES_ONLY_MAX {
            names_only.push(format!("{} {}", change.kind, one_line(&change.path)));
        }
    }
    if !names_only.is_empty() {
        content.push(
            format!("Not text, or too large to show:\n\n{}", text::code_block(&names_only.join("\n"))).into(),
        );
    }
    content.push("Your own files are unchanged. `/pull` brings this work here as a branch.".into());
    let call = ToolCall::new(Uuid::new_v4().to_string(), title).kind(ToolKind::Edit);
    call.status(ToolCallStatus::Completed).content(content).locations(locations)
}

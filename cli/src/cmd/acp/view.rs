//! Shows a session in an editor, for `stratavore acp`, which speaks the Agent Client Protocol (ACP). This file sends new journal records
//! to the editor, and turns checkpoints into diffs.
//!
//! The cluster stores a session as a *journal*, a log of its messages, tool calls and checkpoints. A *checkpoint* is a snapshot of the
//! session's files. Each start of the session is an *epoch*, and adds one *part* to the journal.

use std::collections::VecDeque;
use std::path::{Component, Path, PathBuf};

use agent_client_protocol_schema::v1::{
    ContentChunk, Diff, SessionNotification, SessionUpdate, ToolCall, ToolCallContent, ToolCallLocation,
    ToolCallStatus, ToolCallUpdate, ToolCallUpdateFields, ToolKind,
};
use stratavore_checkpoint::{ChangedText, Checkpoint};
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{Point, Record};
use stratavore_proto::v1::Session;
use uuid::Uuid;

use super::{text, wire};
use crate::app::App;
use crate::errors::Result;
use crate::filter::one_line;
use crate::session::store::Store;
use crate::session::tree::TempVault;

/// At most this many changed files are listed by name because their diff cannot be shown.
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
    calls: VecDeque<String>,
    /// The next user message in the journal came from this editor, so it is not sent back.
    pub(super) expects_echo: bool,
    /// The session's first checkpoint.
    first: Option<Checkpoint>,
    /// The checkpoint up to which the editor has been sent diffs.
    shown: Option<Checkpoint>,
    /// The newest checkpoint that was read from the journal.
    newest: Option<Checkpoint>,
    /// The local copy of the checkpoints. It is kept so that each turn fetches only new data.
    scratch: Option<TempVault>,
}

/// The ACP kind of a tool call, derived from the tool name at the start of its title.
pub(super) fn kind_of(tool: &str) -> ToolKind {
    match tool.split(':').next().unwrap_or_default() {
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
        let (position, calls) = Default::default();
        Self {
            id,
            cwd,
            position,
            calls,
            expects_echo: false,
            first: None,
            shown: None,
            newest: None,
            scratch: None,
        }
    }

    pub(super) fn send(&self, update: SessionUpdate) {
        wire::notify("session/update", SessionNotification::new(self.id.clone(), update));
    }

    /// Shows a remark from Stratavore itself, marked so that it is not mistaken for the agent's text.
    pub(super) fn note(&self, note: &str) {
        self.send(SessionUpdate::AgentMessageChunk(paragraph(&format!("Stratavore: {}", text::plain(note)))));
    }

    /// Sends the new journal records to the editor, and returns whether there were any.
    pub(super) async fn show_new_records(&mut self, app: &App, session: &Session) -> Result<bool> {
        let (store, before) = (Store::new(app, "read the session"), self.position);
        // A part is identified by the position at which it ends.
        let Some(end) = conversation::ends(&store, &session.id).await?.pop() else { return Ok(false) };
        let mut parts = if end.epoch == before.epoch {
            vec![end]
        } else {
            conversation::parts(&store, &session.id, Some(end)).await?
        };
        parts.retain(|part| part.epoch >= before.epoch);
        let bytes_already_sent =
            if parts.first().is_some_and(|part| part.epoch == before.epoch) { before.offset } else { 0 };
        let mut records = Records::of(&session.id, parts).skipping(bytes_already_sent);
        while let Some(record) = records.next(&store).await? {
            self.position = records.place();
            self.show(record);
        }
        Ok(self.position != before)
    }

    fn show(&mut self, record: Record) {
        match record {
            Record::Said { role, text } => self.show_message(&role, text),
            Record::Turn(_) | Record::Begin(_) | Record::End { .. } => self.end_calls(),
            Record::Checkpoint(mark) => {
                self.first.get_or_insert_with(|| mark.checkpoint.clone());
                self.newest = Some(mark.checkpoint);
            }
            _ => {}
        }
    }

    fn show_message(&mut self, role: &str, content: String) {
        match role {
            "person" if std::mem::take(&mut self.expects_echo) => {}
            "person" => self.send(SessionUpdate::UserMessageChunk(ContentChunk::new(content.into()))),
            "agent" => self.send(SessionUpdate::AgentMessageChunk(paragraph(&content))),
            "tool" => {
                let id = Uuid::new_v4().to_string();
                let call = ToolCall::new(id.clone(), one_line(&content)).kind(kind_of(&content));
                self.send(SessionUpdate::ToolCall(call.status(ToolCallStatus::InProgress)));
                self.calls.push_back(id);
            }
            // The journal does not say which call a result belongs to, and programs return results in order.
            "result" => match self.calls.pop_front() {
                Some(id) => {
                    let result = vec![ToolCallContent::from(text::fenced(&content))];
                    self.update(
                        id,
                        ToolCallUpdateFields::new().status(ToolCallStatus::Completed).content(result),
                    );
                }
                None => self.send(SessionUpdate::AgentMessageChunk(paragraph(&text::fenced(&content)))),
            },
            _ => self.send(SessionUpdate::AgentThoughtChunk(paragraph(&text::plain(&content)))),
        }
    }

    /// Updates the tool call `id` in the editor.
    pub(super) fn update(&self, id: String, fields: ToolCallUpdateFields) {
        self.send(SessionUpdate::ToolCallUpdate(ToolCallUpdate::new(id, fields)));
    }

    /// Marks all pending tool calls as completed. The journal has no record for a result without text.
    fn end_calls(&mut self) {
        while let Some(id) = self.calls.pop_front() {
            self.update(id, ToolCallUpdateFields::new().status(ToolCallStatus::Completed));
        }
    }

    /// Shows the file changes since the last call, or with `all` since the session began. Returns whether there were any.
    pub(super) async fn show_changes(&mut self, app: &App, session: &Session, all: bool) -> Result<bool> {
        let from = self.shown.clone().filter(|_| !all).or_else(|| self.first.clone());
        let Some((from, to)) = from.zip(self.newest.clone()).filter(|(from, to)| from.tree != to.tree) else {
            return Ok(false);
        };
        let scratch = match self.scratch.take() {
            Some(scratch) => scratch,
            // If the editor's directory is a clone of the same repository, reuse its git objects instead of fetching them.
            None => TempVault::new().inspect(|new| drop(new.vault.borrow_from(&self.cwd)))?,
        };
        scratch.fetch(app, session, &from).await?;
        scratch.fetch(app, session, &to).await?;
        let newest = to.clone();
        let files =
            scratch.run_blocking("compare the checkpoints", move |vault, _| vault.texts(&from, &to)).await?;
        (self.shown, self.scratch) = (Some(newest), Some(scratch));
        self.send(SessionUpdate::ToolCall(diffs(&self.cwd, files)));
        Ok(true)
    }
}

/// Presents changed files as one completed tool call, which is how ACP carries diffs.
fn diffs(cwd: &Path, files: Vec<ChangedText>) -> ToolCall {
    let title =
        format!("{} changed file{} on the farm", files.len(), if files.len() == 1 { "" } else { "s" });
    let (mut content, mut locations, mut names_only) = (Vec::new(), Vec::new(), Vec::new());
    for ChangedText { change, old, new } in files {
        // The path comes from another machine, so it must not point outside the editor's directory.
        let is_inside = Path::new(&change.path).components().all(|part| matches!(part, Component::Normal(_)));
        let has_both_texts =
            (old.is_some() || change.kind == "added") && (new.is_some() || change.kind == "deleted");
        if is_inside && has_both_texts {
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
            format!("Not text, or too large to show:\n\n{}", text::fenced(&names_only.join("\n"))).into(),
        );
    }
    content.push("Your own files are unchanged. `/pull` brings this work here as a branch.".into());
    let call = ToolCall::new(Uuid::new_v4().to_string(), title).kind(ToolKind::Edit);
    call.status(ToolCallStatus::Completed).content(content).locations(locations)
}

//! What the editor is shown of a session: its journal as messages and tool calls, and its checkpoints as diffs.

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
use crate::session::tree::Scratch;

/// Limit on files that are listed without a diff.
const NAMED_MAX: usize = 100;

pub(super) struct View {
    /// The editor's id for the session.
    pub(super) id: String,
    pub(super) cwd: PathBuf,
    /// The journal is shown up to here.
    place: Point,
    /// Tool calls without a result, the oldest first.
    calls: VecDeque<String>,
    /// The editor already has the next user message, since it sent it.
    pub(super) expects_echo: bool,
    first: Option<Checkpoint>,
    /// Changes are shown up to this one.
    shown: Option<Checkpoint>,
    newest: Option<Checkpoint>,
    /// Kept, so that each turn fetches only what is new.
    scratch: Option<Scratch>,
}

/// By the name with which its title begins.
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
        let (place, calls) = Default::default();
        Self {
            id,
            cwd,
            place,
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

    /// A remark of ours, or of the session's host.
    pub(super) fn note(&self, note: &str) {
        self.send(SessionUpdate::AgentMessageChunk(paragraph(&format!("Stratavore: {}", text::plain(note)))));
    }

    /// Shows the store's new entries; returns whether there were any.
    pub(super) async fn follow(&mut self, app: &App, session: &Session) -> Result<bool> {
        let (store, before) = (Store::new(app, "read the session"), self.place);
        let Some(end) = conversation::ends(&store, &session.id).await?.pop() else { return Ok(false) };
        let mut parts = if end.epoch == before.epoch {
            vec![end]
        } else {
            conversation::parts(&store, &session.id, Some(end)).await?
        };
        parts.retain(|part| part.epoch >= before.epoch);
        let skipped =
            if parts.first().is_some_and(|part| part.epoch == before.epoch) { before.offset } else { 0 };
        let mut records = Records::of(&session.id, parts).skipping(skipped);
        while let Some(record) = records.next(&store).await? {
            self.place = records.place();
            self.show(record);
        }
        Ok(self.place != before)
    }

    fn show(&mut self, record: Record) {
        match record {
            Record::Said { role, text } => self.show_said(&role, text),
            Record::Turn(_) | Record::Begin(_) | Record::End { .. } => self.end_calls(),
            Record::Checkpoint(mark) => {
                self.first.get_or_insert_with(|| mark.checkpoint.clone());
                self.newest = Some(mark.checkpoint);
            }
            _ => {}
        }
    }

    fn show_said(&mut self, role: &str, said: String) {
        match role {
            "person" if std::mem::take(&mut self.expects_echo) => {}
            "person" => self.send(SessionUpdate::UserMessageChunk(ContentChunk::new(said.into()))),
            "agent" => self.send(SessionUpdate::AgentMessageChunk(paragraph(&said))),
            "tool" => {
                let id = Uuid::new_v4().to_string();
                let call = ToolCall::new(id.clone(), one_line(&said)).kind(kind_of(&said));
                self.send(SessionUpdate::ToolCall(call.status(ToolCallStatus::InProgress)));
                self.calls.push_back(id);
            }
            // The journal does not say which call a result belongs to, and programs return results in order.
            "result" => match self.calls.pop_front() {
                Some(id) => {
                    let content = vec![ToolCallContent::from(text::fenced(&said))];
                    self.update(
                        id,
                        ToolCallUpdateFields::new().status(ToolCallStatus::Completed).content(content),
                    );
                }
                None => self.send(SessionUpdate::AgentMessageChunk(paragraph(&text::fenced(&said)))),
            },
            _ => self.send(SessionUpdate::AgentThoughtChunk(paragraph(&text::plain(&said)))),
        }
    }

    pub(super) fn update(&self, id: String, fields: ToolCallUpdateFields) {
        self.send(SessionUpdate::ToolCallUpdate(ToolCallUpdate::new(id, fields)));
    }

    /// A result without text is not in the journal.
    fn end_calls(&mut self) {
        while let Some(id) = self.calls.pop_front() {
            self.update(id, ToolCallUpdateFields::new().status(ToolCallStatus::Completed));
        }
    }

    /// Shows what has changed since the last time, or `all` of it; whether anything has.
    pub(super) async fn changes(&mut self, app: &App, session: &Session, all: bool) -> Result<bool> {
        let from = self.shown.clone().filter(|_| !all).or_else(|| self.first.clone());
        let Some((from, to)) = from.zip(self.newest.clone()).filter(|(from, to)| from.tree != to.tree) else {
            return Ok(false);
        };
        let scratch = match self.scratch.take() {
            Some(scratch) => scratch,
            // In a clone of its repository the history need not be fetched.
            None => Scratch::new().inspect(|new| drop(new.vault.borrow_from(&self.cwd)))?,
        };
        scratch.fetch(app, session, &from).await?;
        scratch.fetch(app, session, &to).await?;
        let newest = to.clone();
        let files = scratch.work("compare the checkpoints", move |vault, _| vault.texts(&from, &to)).await?;
        (self.shown, self.scratch) = (Some(newest), Some(scratch));
        self.send(SessionUpdate::ToolCall(diffs(&self.cwd, files)));
        Ok(true)
    }
}

fn diffs(cwd: &Path, files: Vec<ChangedText>) -> ToolCall {
    let title =
        format!("{} changed file{} on the farm", files.len(), if files.len() == 1 { "" } else { "s" });
    let (mut content, mut locations, mut named) = (Vec::new(), Vec::new(), Vec::new());
    for ChangedText { change, old, new } in files {
        // The name comes from another machine.
        let is_inside = Path::new(&change.path).components().all(|part| matches!(part, Component::Normal(_)));
        let is_whole =
            (old.is_some() || change.kind == "added") && (new.is_some() || change.kind == "deleted");
        if is_inside && is_whole {
            let path = cwd.join(&change.path);
            content
                .push(ToolCallContent::Diff(Diff::new(path.clone(), new.unwrap_or_default()).old_text(old)));
            locations.push(ToolCallLocation::new(path));
        } else if named.len() < NAMED_MAX {
            named.push(format!("{} {}", change.kind, one_line(&change.path)));
        }
    }
    if !named.is_empty() {
        content.push(format!("No text, or too much to show:\n\n{}", text::fenced(&named.join("\n"))).into());
    }
    content.push("Your own files are unchanged. `/pull` brings this work here as a branch.".into());
    let call = ToolCall::new(Uuid::new_v4().to_string(), title).kind(ToolKind::Edit);
    call.status(ToolCallStatus::Completed).content(content).locations(locations)
}

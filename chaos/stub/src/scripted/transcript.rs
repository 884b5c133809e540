//! The conversation, in memory and in `projects/FOLDER/ID.jsonl`.
//!
//! It has two weaknesses of Claude Code's on purpose, because the product must cope with them. A line that cannot be written is
//! dropped without a word, and the next one still names it as its parent. A resumed conversation is the last line and its
//! ancestors, so it begins behind such a gap.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use serde_json::{Value, json};
use uuid::Uuid;

/// The model's name in messages that no model has written.
pub(crate) const NO_MODEL: &str = "<synthetic>";

pub(crate) struct Transcript {
    pub(crate) id: String,
    file: PathBuf,
    lines: Vec<Value>,
}

fn projects() -> PathBuf {
    let default = || std::env::home_dir().unwrap_or_default().join(".claude");
    std::env::var_os("CLAUDE_CONFIG_DIR").map_or_else(default, PathBuf::from).join("projects")
}

fn cwd() -> String {
    std::env::current_dir().unwrap_or_default().to_string_lossy().into()
}

fn find(id: &str) -> Option<PathBuf> {
    let folders = projects().read_dir().ok()?.flatten();
    folders.map(|folder| folder.path().join(format!("{id}.jsonl"))).find(|file| file.exists())
}

impl Transcript {
    pub(crate) fn begin(id: Option<&str>) -> Result<Self, String> {
        let id = id.map_or_else(|| Uuid::new_v4().to_string(), String::from);
        if find(&id).is_some() {
            return Err(format!("conversation {id} exists already. Pass --resume to continue it"));
        }
        let folder = cwd().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        Ok(Self { file: projects().join(format!("{folder:.200}/{id}.jsonl")), id, lines: Vec::new() })
    }

    pub(crate) fn resume(id: &str) -> Result<Self, String> {
        let file = find(id).ok_or_else(|| format!("conversation {id} has no transcript here"))?;
        let bytes = fs::read(&file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        let (mut by_uuid, mut next) = (HashMap::new(), None);
        for line in bytes.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice::<Value>) {
            if let Some(uuid) = line["uuid"].as_str().filter(|_| line["isSidechain"] != true) {
                next = Some(uuid.to_owned());
                by_uuid.insert(uuid.to_owned(), line);
            }
        }
        let mut lines = Vec::new();
        while let Some(line) = next.and_then(|uuid| by_uuid.remove(&uuid)) {
            next = line["parentUuid"].as_str().map(String::from);
            lines.push(line);
        }
        lines.reverse();
        Ok(Self { id: id.into(), file, lines })
    }

    /// Completes `line` and adds it. It keeps a `uuid` that it brings.
    pub(crate) fn append(&mut self, mut line: Value) -> &Value {
        if !line["uuid"].is_string() {
            line["uuid"] = Uuid::new_v4().to_string().into();
        }
        line["parentUuid"] = self.lines.last().map_or(Value::Null, |parent| parent["uuid"].clone());
        line["isSidechain"] = false.into();
        line["sessionId"] = self.id.as_str().into();
        line["cwd"] = cwd().into();
        line["timestamp"] = format!("{:.3}", jiff::Timestamp::now()).into();
        self.file.parent().map(fs::create_dir_all);
        let file = File::options().append(true).create(true).open(&self.file);
        file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes())).ok();
        self.lines.push(line);
        &self.lines[self.lines.len() - 1]
    }

    /// The conversation as the Messages API takes it: roles alternate, and each tool call has its result.
    pub(crate) fn messages(&self) -> Vec<Value> {
        let messages = Vec::from_iter(self.lines.iter().map(message_of));
        let messages =
            messages.iter().filter(|message| message["role"].is_string() && message["model"] != NO_MODEL);
        let blocks: Vec<_> = messages
            .flat_map(|message| blocks_of(&message["content"]).into_iter().map(|it| (&message["role"], it)))
            .collect();
        let mut merged: Vec<(&Value, Vec<&Value>)> = Vec::new();
        for (at, (role, block)) in blocks.iter().enumerate() {
            let is_answered = || blocks[at..].iter().any(|(_, other)| other["tool_use_id"] == block["id"]);
            match merged.last_mut() {
                _ if block["type"] == "tool_use" && !is_answered() => {}
                Some((last_role, content)) if last_role == role => content.push(block),
                _ => merged.push((role, vec![block])),
            }
        }
        merged.iter().map(|(role, content)| json!({"role": role, "content": content})).collect()
    }
}

/// A message that has come during a turn is framed in Claude Code's words, by which the stub knows it.
fn message_of(line: &Value) -> Value {
    if line["attachment"]["type"] != "queued_command" {
        return line["message"].clone();
    }
    let mut blocks = blocks_of(&line["attachment"]["prompt"]);
    for text in blocks.iter_mut().filter_map(|block| block.get_mut("text")) {
        let (before, after) = stratavore_stub::CORRECTION_FRAME;
        *text = format!("{before}{}{after}.", text.as_str().unwrap_or("")).into();
    }
    json!({"role": "user", "content": blocks})
}

fn blocks_of(content: &Value) -> Vec<Value> {
    content.as_array().cloned().unwrap_or_else(|| vec![json!({"type": "text", "text": content})])
}

//! How a contribution's notes are stored. Version 1 is that of release 0.3.0, and has no number.

use serde::de::Error;
use serde_json::{Map, Value, json};
use stratavore_forge::ThreadId;

use crate::ci::CiOutcome;
use crate::contribution::Notes;

const VERSION: u64 = 2;

/// Converts every id of a thread that version 1 has as a number.
fn convert_threads(notes: &mut Value, convert: impl Fn(&str) -> Value) {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
    let count = |path| notes.pointer(path).and_then(Value::as_array).map_or(0, Vec::len);
    let waiting = (0..count("/waiting")).map(|at| format!("/waiting/{at}/cause/Person/thread"));
    let comments = (0..count("/outbox/comments")).map(|at| format!("/outbox/comments/{at}/thread"));
    for path in waiting.chain(comments).chain(["/answering/cause/Person/thread".into()]) {
        if let Some(thread) = notes.pointer_mut(&path) {
            *thread = convert(&text(thread));
        }
    }
    if let Some(Value::Object(heard)) = notes.get_mut("heard") {
        *heard = std::mem::take(heard)
            .into_iter()
            .map(|(thread, events)| (text(&convert(&thread)), events))
            .collect();
    }
}

fn from_first(mut json: Value, issue: u64) -> serde_json::Result<Notes> {
    let is_about_pull_request = json["is_about_pull"] == true;
    convert_threads(&mut json, |number| match number.parse() {
        Ok(0) | Err(_) => Value::Null,
        Ok(number) if number == issue && !is_about_pull_request => json!(ThreadId::issue(number)),
        Ok(number) => json!(ThreadId::pull_request(number)),
    });
    let head = json["head"].clone();
    let mut notes = Notes { is_about_pull_request, ..serde_json::from_value(json)? };
    if head["ci"].is_null() {
        if head["is_red"] == true {
            notes.head.ci.outcome = CiOutcome::Failed;
        } else if head["is_green"] == true {
            notes.head.ci.outcome = CiOutcome::Passed;
        }
        notes.outbox.has_asked_for_review = notes.outbox.is_marked_ready;
    }
    Ok(notes)
}

impl Notes {
    #[must_use]
    pub fn to_json(&self) -> String {
        let mut json = json!(self);
        json["version"] = json!(VERSION);
        json.to_string()
    }

    /// `issue` is that of the contribution's status.
    ///
    /// # Errors
    /// A later release has written them. Going on without them would repeat what they remember.
    pub fn from_json(json: &str, issue: u64) -> serde_json::Result<Self> {
        if json.is_empty() {
            return Ok(Self::default());
        }
        let json = Value::from(serde_json::from_str::<Map<_, _>>(json)?);
        match json.get("version") {
            None => from_first(json, issue),
            Some(version) if *version == VERSION => serde_json::from_value(json),
            Some(version) => Err(Error::custom(format!("the notes have version {version}"))),
        }
    }
}

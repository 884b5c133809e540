//! Notes, the discussions that they form, and the quick actions in them.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::merge_requests::diff_lines;
use super::threads::Thread;
use super::{Call, Outcome, failure, no_content, no_route, not_found, stamp, time, user, word};
use crate::fake::new_id;
use crate::{Reply, items, number, text};

const COMMANDS: &str = "approve assign assign_reviewer cc close confidential draft label merge move ready rebase reopen target_branch title";
/// `ThrottledTouch`.
const TOUCH_INTERVAL: jiff::SignedDuration = jiff::SignedDuration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) discussion: String,
    pub(super) fields: Value,
}

impl Thread {
    /// `QuickActions::Extractor`. Returns the text without them. Its versions differ in what they take for code, so here nothing is.
    pub(super) fn run_commands(&mut self, written: &str) -> String {
        let written = written.replace('\r', "");
        let is_command = |line: &&str| {
            let name = line.strip_prefix('/').and_then(|rest| rest.split([' ', '\t']).next());
            name.is_some_and(|name| COMMANDS.split(' ').any(|known| known.eq_ignore_ascii_case(name)))
        };
        let (commands, kept): (Vec<_>, Vec<_>) = written.trim().lines().partition(is_command);
        if commands.iter().any(|line| line.trim().eq_ignore_ascii_case("/close")) {
            self.set_state("closed");
        }
        self.commands.extend(commands.into_iter().map(String::from));
        kept.join("\n")
    }

    fn touch(&mut self) {
        if time(&self.fields["updated_at"]) + TOUCH_INTERVAL < jiff::Timestamp::now() {
            self.fields["updated_at"] = stamp();
        }
    }

    fn add_note(&mut self, by: &str, body: &str) -> &mut Note {
        let now = stamp();
        let id = new_id();
        let fields = json!({
            "id": id, "type": null, "body": body, "author": user(by), "created_at": now, "updated_at": now, "system": false,
            "noteable_id": self.fields["id"], "noteable_iid": self.fields["iid"], "resolvable": false, "internal": false,
            "confidential": false,
        });
        self.touch();
        self.notes.push(Note { discussion: format!("{id:040x}"), fields });
        self.notes.last_mut().expect("the note")
    }

    pub(super) fn add_system_note(&mut self, by: &str, body: &str) -> &mut Note {
        let note = self.add_note(by, body);
        note.fields["system"] = json!(true);
        note
    }

    fn create_note(&mut self, call: &Call<'_>) -> Result<&mut Note, Box<Reply>> {
        let written = text(&call.params["body"]);
        match self.run_commands(written).as_str() {
            "" if written.trim().is_empty() => {
                Err(failure(400, "400 Bad request - Note {:note=>[\"can't be blank\"]}"))
            }
            "" => Err(Reply::json(202, &json!({"commands_changes": {}, "summary": []})).into()),
            body => Ok(self.add_note(call.user, body)),
        }
    }

    fn note(&mut self, id: &str) -> Result<&mut Value, Box<Reply>> {
        let mut all = self.notes.iter_mut().map(|note| &mut note.fields);
        all.find(|note| word(&note["id"]) == id).ok_or_else(|| failure(404, "404 Not found"))
    }

    fn discussion(&self, id: &str) -> Outcome {
        let notes =
            Vec::from_iter(self.notes.iter().filter(|note| note.discussion == id).map(|note| &note.fields));
        let first = notes.first().ok_or_else(|| not_found("Discussion"))?;
        Ok(json!({"id": id, "individual_note": first["type"].is_null(), "notes": notes}))
    }

    /// A line that has not changed needs both its numbers, and any other only its own.
    fn has_position(&self, position: &Value) -> bool {
        let is_named = |version: &&Value| {
            ["base", "start", "head"]
                .iter()
                .all(|end| version[format!("{end}_commit_sha")] == position[format!("{end}_sha")])
        };
        let line = (position["old_line"].as_u64(), position["new_line"].as_u64());
        self.versions.iter().filter(is_named).flat_map(|version| items(&version["diffs"])).any(|file| {
            ["old_path", "new_path"].iter().all(|path| file[path] == position[path])
                && (position["position_type"] == "file"
                    || (position["position_type"] == "text"
                        && diff_lines(text(&file["diff"])).contains(&line)))
        })
    }

    fn start_discussion(&mut self, call: &Call<'_>) -> Outcome {
        let position = call.params.get("position");
        if position.is_some_and(|position| !self.has_position(position)) {
            return Err(failure(
                400,
                "400 Bad request - Note {:line_code=>[\"can't be blank\", \"must be a valid line code\"]}",
            ));
        }
        let note = self.create_note(call)?;
        note.fields["type"] = json!(if position.is_some() { "DiffNote" } else { "DiscussionNote" });
        note.fields["resolvable"] = json!(true);
        if let Some(position) = position {
            note.fields["position"] = position.clone();
        }
        let id = note.discussion.clone();
        self.discussion(&id)
    }

    /// A reply turns a single comment into a discussion.
    fn reply(&mut self, call: &Call<'_>, id: &str) -> Outcome {
        let first = self.note(&word(&self.discussion(id)?["notes"][0]["id"]))?;
        if first["type"].is_null() {
            first["type"] = json!("DiscussionNote");
        }
        let first = first.clone();
        let note = self.create_note(call)?;
        note.discussion = id.into();
        for name in ["type", "position", "resolvable", "internal", "confidential"] {
            note.fields[name] = first[name].clone();
        }
        Ok(note.fields.clone())
    }

    fn award(&mut self, call: &Call<'_>, note: Option<u64>) -> Outcome {
        if !self.awards.insert((note, call.user.into())) {
            return Err(not_found("Award Emoji Name has already been taken"));
        }
        Ok(json!({"id": new_id(), "name": call.params["name"], "user": user(call.user)}))
    }

    pub(super) fn answer_notes(&mut self, call: &Call<'_>, path: &[&str]) -> Outcome {
        match (call.method(), path) {
            ("GET", ["notes"]) => Ok(self.notes.iter().rev().map(|note| note.fields.clone()).collect()),
            ("POST", ["notes"]) => {
                let note = self.create_note(call)?;
                for name in ["internal", "confidential"] {
                    note.fields[name] = json!(call.params["internal"] == true);
                }
                Ok(note.fields.clone())
            }
            ("PUT", ["notes", id]) => {
                self.note(id)?;
                let body = self.run_commands(text(&call.params["body"]));
                self.touch();
                let note = self.note(id)?;
                note["body"] = json!(body);
                note["updated_at"] = stamp();
                Ok(note.clone())
            }
            ("DELETE", ["notes", id]) => {
                self.notes.retain(|note| word(&note.fields["id"]) != *id);
                no_content()
            }
            (_, ["award_emoji"]) => self.award(call, None),
            (_, ["notes", id, "award_emoji"]) => {
                let note = self.note(id)?;
                note["updated_at"] = stamp();
                let id = number(&note["id"]);
                self.award(call, Some(id))
            }
            ("GET", ["discussions"]) => {
                let ids =
                    std::collections::BTreeSet::from_iter(self.notes.iter().map(|note| &note.discussion));
                ids.into_iter().map(|id| self.discussion(id)).collect()
            }
            ("POST", ["discussions"]) => self.start_discussion(call),
            ("POST", ["discussions", id, "notes"]) => self.reply(call, id),
            ("PUT", ["discussions", id]) => {
                for note in self.notes.iter_mut().filter(|note| note.discussion == *id) {
                    note.fields["resolved"] = call.params["resolved"].clone();
                    note.fields["updated_at"] = stamp();
                }
                self.discussion(id)
            }
            _ => Err(no_route()),
        }
    }
}

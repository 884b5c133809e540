//! What issues and merge requests have in common.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::notes::Note;
use super::{
    Call, DEVELOPER, Outcome, Project, REPORTER, failure, name_of, no_content, stamp, time, user, word,
};
use crate::fake::{merged, new_id};
use crate::{items, text};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Thread {
    pub(super) fields: Value,
    pub(super) notes: Vec<Note>,
    label_events: Vec<Value>,
    /// Who has reacted, and to which note if not to the thread itself.
    pub(super) awards: BTreeSet<(Option<u64>, String)>,
    /// The quick actions that have run.
    pub(super) commands: Vec<String>,
    /// Of a merge request's diff, the newest first.
    pub(super) versions: Vec<Value>,
    pub(super) approvers: BTreeSet<String>,
}

fn is_draft(title: &str) -> bool {
    ["draft:", "[draft]", "(draft)"].iter().any(|prefix| title.to_lowercase().starts_with(prefix))
}

fn sentence(verb: &str, users: &[Value], except: &[Value]) -> Option<String> {
    let names = users.iter().filter(|user| !except.contains(user));
    let names = Vec::from_iter(names.map(|user| format!("@{}", text(&user["username"]))));
    (!names.is_empty()).then(|| format!("{verb} {}", names.join(" and ")))
}

impl Thread {
    pub(super) fn set_state(&mut self, state: &str) {
        self.fields["state"] = json!(state);
        self.fields["updated_at"] = stamp();
        // A merged request has no `closed_at`.
        self.fields["closed_at"] = Value::Null;
        if state != "opened" {
            self.fields[format!("{state}_at")] = stamp();
        }
    }

    /// `Issuable::CommonSystemNotesService`. A ticked box hides whatever else the edit has changed.
    fn edit_texts(&mut self, call: &Call<'_>) {
        if let Some(title) = call.params["title"].as_str().filter(|title| self.fields["title"] != *title) {
            let old = std::mem::replace(&mut self.fields["title"], json!(title.trim()));
            if let Some(draft) = self.fields.get_mut("draft") {
                *draft = json!(is_draft(title));
            }
            let note =
                format!("<p>changed title from <code>{}</code> to <code>{title}</code></p>", text(&old));
            self.add_system_note(call.user, &note);
        }
        if let Some(new) = call.params["description"].as_str() {
            let new = self.run_commands(new);
            let old = std::mem::replace(&mut self.fields["description"], json!(new));
            if text(&old).contains("- [ ]") && new.contains("- [x]") {
                self.add_system_note(call.user, "marked the checklist item **one** as completed");
            } else if text(&old) != new {
                self.add_system_note(call.user, "changed the description");
            }
        }
    }

    fn set_label(&mut self, by: &str, label: &Value, action: &str) {
        let mut names = items(&self.fields["labels"]).to_vec();
        if names.contains(&label["name"]) != (action == "add") {
            names.retain(|name| *name != label["name"]);
            names.extend((action == "add").then(|| label["name"].clone()));
            self.fields["labels"] = names.into();
            self.label_events.push(json!({"id": new_id(), "user": user(by), "created_at": stamp(), "label": label, "action": action}));
        }
    }
}

impl Project {
    pub(super) fn threads(&mut self, kind: &str) -> &mut BTreeMap<u64, Thread> {
        if kind == "issues" { &mut self.issues } else { &mut self.merge_requests }
    }

    pub(super) fn thread(&mut self, kind: &str, iid: u64) -> &mut Thread {
        self.threads(kind).get_mut(&iid).expect("the thread")
    }

    /// The quick actions that have run anywhere in the project.
    pub fn commands(&self) -> Vec<String> {
        self.issues
            .values()
            .chain(self.merge_requests.values())
            .flat_map(|thread| thread.commands.clone())
            .collect()
    }

    pub(super) fn create_thread(&mut self, call: &Call<'_>, kind: &str, more: Value) -> u64 {
        let counted = self.last_numbers.iter().filter(|(other, _)| !self.repeats_numbers || *other == kind);
        let iid = counted.map(|(_, last)| *last).max().unwrap_or(0) + 1;
        self.last_numbers.insert(kind.into(), iid);
        let now = stamp();
        let short = format!("{}{iid}", if kind == "issues" { '#' } else { '!' });
        let fields = json!({
            "id": new_id(), "iid": iid, "project_id": self.fields["id"], "title": call.params["title"], "state": "opened",
            "created_at": now, "updated_at": now, "closed_at": null, "labels": [], "assignees": [], "author": user(call.user),
            "web_url": format!("{}/-/{kind}/{iid}", self.url()),
            "references": {"short": short, "relative": short, "full": format!("{}{short}", self.paths[0])},
        });
        let mut thread = Thread { fields: merged(fields, more), ..Thread::default() };
        let description = call.params["description"].as_str().map(|text| thread.run_commands(text));
        thread.fields["description"] = json!(description.filter(|text| !text.is_empty()));
        if kind != "issues" {
            thread.fields["draft"] = json!(is_draft(text(&call.params["title"])));
        }
        self.threads(kind).insert(iid, thread);
        iid
    }

    pub(super) fn answer_threads(&mut self, call: &Call<'_>, kind: &str, path: &[&str]) -> Outcome {
        self.require_feature(kind)?;
        let Some((iid, rest)) = path.split_first() else { return self.answer_list(call, kind) };
        let iid = iid.parse().ok().filter(|iid| self.threads(kind).contains_key(iid));
        let iid = iid.ok_or_else(|| failure(404, "404 Not found"))?;
        match (call.method(), rest) {
            ("GET", []) => Ok(self.thread(kind, iid).fields.clone()),
            ("PUT", []) => self.update(call, kind, iid),
            ("DELETE", []) => {
                self.issues.remove(&iid);
                no_content()
            }
            (_, ["resource_label_events"]) => Ok(json!(self.thread(kind, iid).label_events)),
            (_, ["notes" | "discussions" | "award_emoji", ..]) => {
                self.thread(kind, iid).answer_notes(call, rest)
            }
            (_, ["closed_by"]) => {
                let closing =
                    self.merge_requests.values().filter(|thread| self.closed_by(thread).contains(&iid));
                Ok(closing.map(|thread| thread.fields.clone()).collect())
            }
            _ => self.answer_merge_request(call, iid, rest),
        }
    }

    fn answer_list(&mut self, call: &Call<'_>, kind: &str) -> Outcome {
        let iid = match (call.method(), kind) {
            ("GET", _) => {
                let after = call.params.get("updated_after").map(time);
                let is_listed = |fields: &&Value| {
                    call.selects(fields, &["state", "source_branch"])
                        && Some(time(&fields["updated_at"])) >= after
                };
                let all = self.threads(kind).values().rev().map(|thread| &thread.fields);
                return Ok(all.filter(is_listed).cloned().collect());
            }
            (_, "issues") => self.create_thread(
                call,
                kind,
                json!({"issue_type": "issue", "confidential": word(&call.params["confidential"]) == "true"}),
            ),
            _ => self.open_merge_request(call)?,
        };
        Ok(self.thread(kind, iid).fields.clone())
    }

    fn update(&mut self, call: &Call<'_>, kind: &str, iid: u64) -> Outcome {
        if self.thread(kind, iid).fields["author"] != user(call.user) {
            self.require(call.user, if kind == "issues" { REPORTER } else { DEVELOPER })?;
        }
        for action in ["add", "remove"] {
            for name in text(&call.params[format!("{action}_labels")]).split_terminator(',') {
                let label = self.label(name);
                self.thread(kind, iid).set_label(call.user, &label, action);
            }
        }
        for (role, added, removed) in [
            ("assignee", "assigned to", "unassigned"),
            ("reviewer", "requested review from", "removed review request for"),
        ] {
            let Some(ids) = call.params.get(format!("{role}_ids")) else { continue };
            // Whoever is too many, or cannot see it, is left out without a word.
            let names =
                items(ids).iter().filter_map(|id| name_of(&word(id))).filter(|name| self.is_visible_to(name));
            let new = Vec::from_iter(names.take(if self.is_free { 1 } else { usize::MAX }).map(user));
            let thread = self.thread(kind, iid);
            let old = std::mem::replace(&mut thread.fields[format!("{role}s")], json!(new));
            let parts = [sentence(added, &new, items(&old)), sentence(removed, items(&old), &new)];
            if let Some(note) = parts.into_iter().flatten().reduce(|one, other| format!("{one} and {other}"))
            {
                thread.add_system_note(call.user, &note);
            }
        }
        let thread = self.thread(kind, iid);
        thread.edit_texts(call);
        for name in ["confidential", "target_branch"] {
            if let Some(value) = call.params.get(name) {
                thread.fields[name] = value.clone();
            }
        }
        if let Some(event) = call.params.get("state_event") {
            thread.set_state(if event == "close" { "closed" } else { "opened" });
        }
        thread.fields["updated_at"] = stamp();
        Ok(thread.fields.clone())
    }
}

//! Issues, with their labels, comments and events.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::pulls::Pull;
use super::repository::unserved;
use super::{Call, Failure, Outcome, Repository, created, date, merged, new_id, not_found, require, user};
use crate::{items, now, text};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Issue {
    /// Those that an issue and a pull request have in common.
    pub(super) fields: Value,
    pub(super) last_edited_at: Value,
    pub(super) pull: Option<Pull>,
    pub(super) comments: Vec<Value>,
    events: Vec<Value>,
    /// The ids of the issues that block it.
    #[serde(default)]
    blockers: Vec<Value>,
    /// By the id of what they are on. None moves the time of change.
    #[serde(default)]
    pub(super) reactions: std::collections::BTreeMap<u64, Vec<Value>>,
}

impl Issue {
    pub(super) fn touch(&mut self) {
        self.fields["updated_at"] = date(now());
    }

    pub(super) fn set_state(&mut self, state: &str) {
        self.touch();
        self.fields["state"] = json!(state);
        self.fields["closed_at"] = if state == "open" { Value::Null } else { date(now()) };
    }

    pub(super) fn edit(&mut self, call: &Call<'_>) {
        if let Some(title) = call.body.get("title").filter(|title| **title != self.fields["title"]) {
            self.record(
                call,
                json!({"event": "renamed", "rename": {"from": self.fields["title"], "to": title}}),
            );
            self.fields["title"] = title.clone();
        }
        if let Some(body) = call.body.get("body").filter(|body| **body != self.fields["body"]) {
            (self.fields["body"], self.last_edited_at) = (body.clone(), date(now()));
            self.touch();
        }
        if let Some(state) = call.body["state"].as_str() {
            self.set_state(state);
        }
    }

    pub(super) fn react(&mut self, id: u64, login: &str, content: &str) -> (u16, Value) {
        let all = self.reactions.entry(id).or_default();
        let reaction = json!({"user": user(login), "content": content});
        let is_new = !all.contains(&reaction);
        all.extend(is_new.then(|| reaction.clone()));
        (if is_new { 201 } else { 200 }, reaction)
    }

    pub(crate) fn dequeue(&mut self) {
        self.events.push(json!({"id": new_id(), "event": "removed_from_merge_queue", "actor": user("github-merge-queue[bot]"), "created_at": date(now())}));
        self.touch();
    }

    /// The event's actor is the assignee, and not who has acted.
    fn assign(&mut self, call: &Call<'_>, login: &str) {
        let assignees = items(&self.fields["assignees"]);
        if !assignees.contains(&user(login)) {
            self.fields["assignees"] = assignees.iter().cloned().chain([user(login)]).collect();
            self.events.push(json!({"id": new_id(), "event": "assigned", "actor": user(login), "assignee": user(login), "assigner": call.user(), "created_at": date(now())}));
            self.touch();
        }
    }

    pub(super) fn record(&mut self, call: &Call<'_>, event: Value) {
        self.events
            .push(merged(event, json!({"id": new_id(), "actor": call.user(), "created_at": date(now())})));
        self.touch();
    }

    fn set_label(&mut self, call: &Call<'_>, label: &Value, is_set: bool) {
        let labels = items(&self.fields["labels"]);
        if labels.contains(label) != is_set {
            self.fields["labels"] = labels
                .iter()
                .filter(|other| *other != label)
                .chain(is_set.then_some(label))
                .cloned()
                .collect();
            let event = if is_set { "labeled" } else { "unlabeled" };
            self.record(
                call,
                json!({"event": event, "label": {"name": label["name"], "color": label["color"]}}),
            );
        }
    }

    fn json(&self, repository_url: &str) -> Value {
        let kind = if self.pull.is_some() { "pull" } else { "issues" };
        let url = format!("{repository_url}/{kind}/{}", self.fields["number"]);
        let pull = self
            .pull
            .as_ref()
            .map(|pull| json!({"draft": pull.is_draft, "pull_request": {"merged_at": pull.merged_at}}));
        merged(
            merged(self.fields.clone(), json!({"html_url": url, "comments": self.comments.len()})),
            json!(pull),
        )
    }
}

impl Repository {
    pub(super) fn open_issue(&mut self, call: &Call<'_>, pull: Option<Pull>) -> Result<u64, Failure> {
        require(
            (1..=256).contains(&text(&call.body["title"]).chars().count()),
            422,
            "title is empty or too long",
        )?;
        self.last_number += 1;
        let fields = created(json!({
            "node_id": format!("I_{}", new_id()), "number": self.last_number, "state": "open", "user": call.user(), "labels": [],
            "title": call.body["title"], "body": call.body.get("body").filter(|body| *body != ""),
        }));
        self.issues.insert(self.last_number, Issue { fields, pull, ..Issue::default() });
        Ok(self.last_number)
    }

    /// Filtered and sorted as the query says.
    pub(super) fn listed(&self, call: &Call<'_>) -> Vec<&Issue> {
        let parameter = |name, default: &str| call.request.parameter(name).unwrap_or_else(|| default.into());
        let (state, since) = (parameter("state", "open"), parameter("since", ""));
        let mut listed: Vec<_> = self.issues.values().collect();
        listed.retain(|issue| {
            (state == "all" || issue.fields["state"] == state)
                && text(&issue.fields["updated_at"]) >= since.as_str()
        });
        if parameter("sort", "created") == "updated" {
            listed.sort_by_key(|issue| text(&issue.fields["updated_at"]));
        }
        if parameter("direction", "desc") == "desc" {
            listed.reverse();
        }
        listed
    }

    fn answer_reactions(&mut self, call: &Call<'_>) -> Outcome {
        let id = call.number("comment_id").or_else(|| call.number("issue_number")).ok_or_else(not_found)?;
        let has = |comments: &[Value]| comments.iter().any(|comment| comment["id"] == id);
        let is_there =
            |issue: &&mut Issue| match call.operation.id().rsplit_once("-for-").map(|(_, what)| what) {
                Some("issue") => issue.fields["number"] == id,
                Some("issue-comment") => has(&issue.comments),
                _ => issue.pull.as_ref().is_some_and(|pull| has(&pull.comments)),
            };
        let issue = self.issues.values_mut().find(is_there).ok_or_else(not_found)?;
        Ok(if call.request.method == "GET" {
            (200, json!(issue.reactions.entry(id).or_default()))
        } else {
            issue.react(id, &call.login.user, text(&call.body["content"]))
        })
    }

    /// Only its references, which have no ids.
    fn timeline(&self, number: u64) -> Value {
        let refers = |other: &&Issue| {
            text(&other.fields["body"])
                .split(|c: char| c != '#' && !c.is_ascii_digit())
                .any(|word| word == format!("#{number}"))
        };
        self.issues.values().filter(refers).map(|other| json!({"event": "cross-referenced", "source": {"type": "issue", "issue": other.json(&self.url())}})).collect()
    }

    pub(super) fn answer_issues(&mut self, call: &Call<'_>) -> Outcome {
        if call.operation.id().starts_with("reactions/") {
            return self.answer_reactions(call);
        }
        if let Some(number) = call.number("issue_number") {
            return self.answer_issue(number, call);
        }
        let as_writer = self.require_writer(&call.login);
        match call.operation.id() {
            "issues/list-for-repo" => {
                Ok((200, self.listed(call).iter().map(|issue| issue.json(&self.url())).collect()))
            }
            "issues/create" => {
                self.open_issue(call, None).map(|number| (201, self.issues[&number].json(&self.url())))
            }
            "issues/list-labels-for-repo" => Ok((200, json!(self.labels))),
            "issues/create-label" => {
                as_writer?;
                require(
                    find_label(&self.labels, text(&call.body["name"])).is_err(),
                    422,
                    "name already exists",
                )?;
                self.labels.push(merged(
                    json!({"id": new_id(), "color": "ededed", "description": ""}),
                    call.body.clone(),
                ));
                Ok((201, json!(self.labels.last())))
            }
            "issues/update-comment" | "issues/delete-comment" => {
                let id = call.number("comment_id");
                let place =
                    |issue: &Issue| issue.comments.iter().position(|comment| comment["id"].as_u64() == id);
                let (index, issue) = self
                    .issues
                    .values_mut()
                    .find_map(|issue| Some((place(issue)?, issue)))
                    .ok_or_else(not_found)?;
                if issue.comments[index]["user"] != call.user() {
                    as_writer?;
                }
                issue.touch();
                if call.request.method == "DELETE" {
                    issue.comments.remove(index);
                    return Ok((204, Value::Null));
                }
                let comment = &mut issue.comments[index];
                (comment["body"], comment["updated_at"]) = (call.body["body"].clone(), date(now()));
                Ok((200, comment.clone()))
            }
            _ => Err(unserved()),
        }
    }

    fn answer_issue(&mut self, number: u64, call: &Call<'_>) -> Outcome {
        require(number <= self.last_number, 404, "Not Found")?;
        let (url, as_writer) = (self.url(), self.require_writer(&call.login));
        let issue = self.issues.get_mut(&number).ok_or_else(|| (410, "This issue was deleted".to_owned()))?;
        let body = match call.operation.id() {
            "issues/get" => issue.json(&url),
            "issues/list-events" => json!(issue.events),
            "issues/list-dependencies-blocked-by" => {
                let ids = issue.blockers.clone();
                let blockers = self.issues.values().filter(|other| ids.contains(&other.fields["id"]));
                blockers.map(|blocker| blocker.json(&url)).collect()
            }
            "issues/add-blocked-by-dependency" => {
                as_writer?;
                issue.blockers.push(call.body["issue_id"].clone());
                return Ok((201, issue.json(&url)));
            }
            "issues/list-events-for-timeline" => self.timeline(number),
            "issues/add-assignees" => {
                // Whoever cannot be assigned is ignored.
                let logins = items(&call.body["assignees"])
                    .iter()
                    .map(text)
                    .filter(|login| self.collaborators.contains_key(*login));
                logins.for_each(|login| issue.assign(call, login));
                return Ok((201, issue.json(&url)));
            }
            "issues/list-comments" => json!(issue.comments),
            "issues/update" => {
                if issue.fields["user"] != call.user() {
                    as_writer?;
                }
                issue.edit(call);
                issue.json(&url)
            }
            "issues/create-comment" => {
                require(!text(&call.body["body"]).trim().is_empty(), 422, "Body cannot be blank")?;
                issue.comments.push(created(json!({"user": call.user(), "body": call.body["body"]})));
                issue.touch();
                return Ok((201, json!(issue.comments.last())));
            }
            "issues/add-labels" => {
                for name in items(&call.body["labels"]) {
                    issue.set_label(call, find_label(&self.labels, text(name))?, true);
                }
                issue.fields["labels"].clone()
            }
            "issues/remove-label" => {
                issue.set_label(call, find_label(&self.labels, &call.argument("name"))?, false);
                issue.fields["labels"].clone()
            }
            _ => return Err(unserved()),
        };
        Ok((200, body))
    }
}

fn find_label<'a>(labels: &'a [Value], name: &str) -> Result<&'a Value, Failure> {
    labels.iter().find(|label| text(&label["name"]).eq_ignore_ascii_case(name)).ok_or_else(not_found)
}

//! Reads the objects that have the same shape on all forges. Almost any field can be `null`, and so can an empty list.

use serde_json::Value;

use crate::{Access, CiRun, CiState, Error, Event, EventKind, PullRequest, Result, Thread, Time, User};

pub(crate) trait Fields {
    fn text(&self, key: &str) -> String;
    fn items(&self) -> &[Value];
    /// A text that must not be empty.
    fn name(&self, key: &str) -> Result<String>;
    fn number(&self, key: &str) -> Result<u64>;
    fn time(&self, key: &str) -> Result<Time>;
}

impl Fields for Value {
    fn text(&self, key: &str) -> String {
        self[key].as_str().unwrap_or_default().to_owned()
    }

    fn items(&self) -> &[Value] {
        self.as_array().map_or(&[], Vec::as_slice)
    }

    fn name(&self, key: &str) -> Result<String> {
        Some(self.text(key)).filter(|name| !name.is_empty()).ok_or_else(|| missing(key))
    }

    fn number(&self, key: &str) -> Result<u64> {
        self[key].as_u64().ok_or_else(|| missing(key))
    }

    fn time(&self, key: &str) -> Result<Time> {
        self[key].as_str().and_then(time).ok_or_else(|| missing(key))
    }
}

pub(crate) fn missing(what: &str) -> Error {
    Error::Unavailable(format!("the forge's answer has no {what}"))
}

pub(crate) fn time(text: &str) -> Option<Time> {
    Some(text.parse::<jiff::Timestamp>().ok()?.as_second())
}

fn user(user: &Value) -> User {
    // Gitea's built-in users, such as that of Actions, have negative ids.
    User {
        login: user.text("login"),
        is_bot: user["type"] == "Bot" || user["id"].as_i64().is_some_and(|id| id < 0),
    }
}

/// `by` and `at` are the names of fields.
pub(crate) fn event(item: &Value, by: &str, at: &str, kind: EventKind) -> Result<Event> {
    Ok(Event { id: item.number("id")?, by: user(&item[by]), at: item.time(at)?, kind })
}

pub(crate) fn access(repository: &Value, login: String, mut lacks: Vec<String>, now: Time) -> Result<Access> {
    if repository["archived"] == true {
        lacks.push("a repository that is not archived".into());
    }
    let default_branch = repository.text("default_branch");
    Ok(Access { login, repository: repository.name("full_name")?, default_branch, lacks, now })
}

pub(crate) fn thread(issue: &Value, mut events: Vec<Event>, pull: Option<PullRequest>) -> Result<Thread> {
    events.sort_by_key(|event| (event.at, event.id));
    Ok(Thread {
        number: issue.number("number")?,
        url: issue.text("html_url"),
        title: issue.text("title"),
        body: issue.text("body"),
        author: user(&issue["user"]),
        created_at: issue.time("created_at")?,
        is_open: issue.name("state")? == "open" && !pull.as_ref().is_some_and(|pull| pull.is_merged),
        labels: issue["labels"].items().iter().map(|label| label.text("name")).collect(),
        events,
        pull_request: pull,
    })
}

/// `branch` is the field with the name of a branch.
pub(crate) fn pull(pull: &Value, branch: &str) -> Result<PullRequest> {
    let (head, base) = (&pull["head"], &pull["base"]);
    Ok(PullRequest {
        branch: head.text(branch),
        head: head.text("sha"),
        base: base.name(branch)?,
        // A reader can push a pull request to Gitea that has no branch at all.
        is_from_fork: head["repo"]["id"] != base["repo"].number("id")? || head.text(branch).is_empty(),
        is_draft: pull["draft"] == true,
        is_merged: pull["merged"] == true,
    })
}

pub(crate) fn ci_state(word: &Value) -> CiState {
    match word.as_str() {
        Some("success" | "neutral" | "skipped" | "warning") => CiState::Passed,
        Some("failure" | "error" | "timed_out" | "startup_failure") => CiState::Failed,
        _ => CiState::Pending,
    }
}

/// `state` is the name of a field.
pub(crate) fn status(status: &Value, state: &str) -> CiRun {
    CiRun {
        name: status.text("context"),
        state: ci_state(&status[state]),
        summary: status.text("description"),
        job: None,
    }
}

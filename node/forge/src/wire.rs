//! The answers that have the same shape on all forges. One that has another shape is an error, and never an empty result.

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::{Access, CiJob, CiState, Error, Event, EventKind, JobKey, Result, Thread, ThreadId, Time, text};

pub(crate) fn parse<T: DeserializeOwned>(value: Value) -> Result<T> {
    serde_path_to_error::deserialize(value).map_err(|error| {
        Error::Unavailable(format!("the forge's answer is not as expected: {:.200}", error.to_string()))
    })
}

/// Forges send `null` for an empty text or list. The field itself must be there.
pub(crate) fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> std::result::Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// Gitea sends an empty text for none.
pub(crate) fn non_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Stamp(pub(crate) Time);

impl TryFrom<String> for Stamp {
    type Error = jiff::Error;

    fn try_from(text: String) -> std::result::Result<Self, jiff::Error> {
        text.parse::<jiff::Timestamp>().map(|time| Self(time.as_second()))
    }
}

#[derive(Deserialize)]
pub(crate) struct Id {
    pub(crate) id: u64,
}

#[derive(Deserialize)]
pub(crate) struct Sha {
    pub(crate) sha: String,
}

#[derive(Deserialize)]
pub(crate) struct Named {
    pub(crate) name: String,
}

#[derive(Deserialize)]
pub(crate) struct Label {
    pub(crate) name: String,
}

#[derive(Deserialize)]
pub(crate) struct Key {
    pub(crate) key: String,
}

#[derive(Deserialize)]
pub(crate) struct Permission {
    pub(crate) permission: String,
}

#[derive(Deserialize)]
pub(crate) struct User {
    pub(crate) id: i64,
    pub(crate) login: String,
    #[serde(rename = "type")]
    pub(crate) kind: Option<String>,
    pub(crate) email: Option<String>,
}

/// `None` is a deleted account.
pub(crate) fn user(user: Option<&User>) -> crate::User {
    // Gitea's built-in users, such as that of Actions, have negative ids.
    user.map_or_else(crate::User::default, |user| crate::User {
        login: user.login.clone(),
        is_bot: user.kind.as_deref() == Some("Bot") || user.id < 0,
    })
}

pub(crate) fn event(id: u64, by: Option<&User>, at: Stamp, kind: EventKind) -> Event {
    Event { id, by: user(by), at: at.0, changed_at: at.0, kind }
}

#[derive(Deserialize)]
pub(crate) struct Rights {
    pub(crate) push: bool,
}

#[derive(Deserialize)]
pub(crate) struct Repository {
    pub(crate) id: u64,
    pub(crate) full_name: String,
    pub(crate) owner: User,
    pub(crate) html_url: String,
    pub(crate) default_branch: String,
    pub(crate) private: bool,
    pub(crate) archived: bool,
    pub(crate) permissions: Option<Rights>,
    pub(crate) has_pull_requests: Option<bool>,
    pub(crate) has_actions: Option<bool>,
}

impl Repository {
    pub(crate) fn may_push(&self) -> bool {
        self.permissions.as_ref().is_some_and(|rights| rights.push)
    }

    pub(crate) fn into_access(self, login: String, mut lacks: Vec<String>, now: Time) -> Access {
        lacks.extend(self.archived.then(|| "a repository that is not archived".into()));
        Access { login, repository: self.full_name, default_branch: self.default_branch, lacks, now }
    }
}

#[derive(PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    Open,
    Closed,
}

#[derive(Deserialize)]
pub(crate) struct Change {
    pub(crate) number: u64,
    pub(crate) updated_at: Stamp,
    pub(crate) pull_request: Option<IgnoredAny>,
}

impl Change {
    pub(crate) const fn id(&self) -> ThreadId {
        if self.pull_request.is_some() {
            ThreadId::pull_request(self.number)
        } else {
            ThreadId::issue(self.number)
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct Issue {
    #[serde(flatten)]
    pub(crate) change: Change,
    pub(crate) html_url: String,
    pub(crate) title: String,
    pub(crate) body: Option<String>,
    pub(crate) user: Option<User>,
    pub(crate) state: State,
    pub(crate) created_at: Stamp,
    pub(crate) closed_at: Option<Stamp>,
    #[serde(deserialize_with = "null_as_empty")]
    pub(crate) labels: Vec<Label>,
    pub(crate) assignees: Option<Vec<User>>,
    #[serde(rename = "ref")]
    pub(crate) branch: Option<String>,
}

impl Issue {
    pub(crate) fn into_thread(
        self,
        mut events: Vec<Event>,
        pull_request: Option<crate::PullRequest>,
    ) -> Thread {
        events.sort_by_key(|event| (event.at, event.id));
        let is_closed =
            self.state == State::Closed || pull_request.as_ref().is_some_and(|request| request.is_merged);
        let branch = non_empty(self.branch).filter(|name| !name.starts_with("refs/tags/"));
        Thread {
            id: self.change.id(),
            url: self.html_url,
            title: self.title,
            body: self.body.unwrap_or_default(),
            author: user(self.user.as_ref()),
            created_at: self.created_at.0,
            closed_at: is_closed.then_some(self.closed_at.unwrap_or(self.change.updated_at).0),
            labels: self.labels.into_iter().map(|label| label.name).collect(),
            assignees: self.assignees.into_iter().flatten().map(|user| user.login).collect(),
            branch: branch.map(|name| name.trim_start_matches("refs/heads/").into()),
            events,
            pull_request,
            ..Thread::default()
        }
    }

    /// Whether it is an open pull request of `repository` that would close `issue` there.
    pub(crate) fn closes(&self, repository: &str, issue: u64) -> bool {
        let names = [format!("#{issue}"), format!("{repository}#{issue}")];
        let closed = text::Dialect::GitHub.closed_issues(&format!(
            "{}\n{}",
            self.title,
            self.body.as_deref().unwrap_or_default()
        ));
        self.state == State::Open
            && self.html_url.contains(&format!("/{repository}/pull"))
            && closed.iter().any(|name| names.contains(name))
    }
}

#[derive(Deserialize)]
pub(crate) struct End {
    #[serde(rename = "ref")]
    pub(crate) name: String,
    #[serde(deserialize_with = "null_as_empty")]
    pub(crate) label: String,
    pub(crate) sha: String,
    pub(crate) repo: Option<Id>,
}

#[derive(Deserialize)]
pub(crate) struct PullRequest {
    pub(crate) number: u64,
    pub(crate) html_url: String,
    pub(crate) title: String,
    pub(crate) updated_at: Stamp,
    pub(crate) head: End,
    pub(crate) base: End,
    pub(crate) draft: Option<bool>,
    pub(crate) merged_at: Option<Stamp>,
}

impl PullRequest {
    pub(crate) fn read(&self, branch_of: fn(&End) -> &String) -> crate::PullRequest {
        let [from, into] =
            [&self.head, &self.base].map(|end| end.repo.as_ref().map(|repository| repository.id));
        crate::PullRequest {
            branch: branch_of(&self.head).clone(),
            head: self.head.sha.clone(),
            base: branch_of(&self.base).clone(),
            // A reader can push a pull request to Gitea that has no branch at all.
            is_from_fork: from.is_none() || from != into || branch_of(&self.head).is_empty(),
            is_draft: self.draft == Some(true),
            is_merged: self.merged_at.is_some(),
        }
    }
}

/// `conclusion` is `None` until the job has ended.
pub(crate) fn ci_state(conclusion: Option<&str>) -> CiState {
    match conclusion {
        None | Some("pending") => CiState::Running,
        Some("success" | "neutral" | "warning") => CiState::Passed,
        Some("skipped") => CiState::Skipped,
        Some("failure" | "error" | "timed_out" | "startup_failure") => CiState::Failed,
        Some("cancelled" | "stale") => CiState::Cancelled,
        Some("action_required") => CiState::Blocked,
        Some(_) => CiState::Unreadable,
    }
}

#[derive(Deserialize)]
pub(crate) struct Status {
    id: u64,
    context: String,
    #[serde(alias = "status")]
    state: String,
    description: Option<String>,
    target_url: Option<String>,
}

impl From<Status> for CiJob {
    fn from(status: Status) -> Self {
        Self {
            key: JobKey::named(status.context),
            attempt: status.id,
            state: ci_state(Some(&status.state)),
            summary: non_empty(status.description),
            url: non_empty(status.target_url),
            ..Self::default()
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct Job {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) status: Option<String>,
    pub(crate) conclusion: Option<String>,
    pub(crate) html_url: Option<String>,
    /// Not of a check run.
    pub(crate) steps: Option<Vec<Value>>,
}

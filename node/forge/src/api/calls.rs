//! The calls in which Gitea follows GitHub. GitLab does so for labels and for git.

use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Api, Identity, List, if_allowed};
use crate::app::Purpose;
use crate::http::escaped_ref;
use crate::wire::{Change, Id, Issue, Job, Label, PullRequest, Repository, State, Status, User};
use crate::{Blocker, Changes, CiJob, Error, Kind, Result, Time, Update};

/// For a query.
pub(crate) fn since(time: Time) -> String {
    let time = jiff::Timestamp::from_second(time).ok().filter(|_| time > 0);
    time.map(|time| format!("since={time}&")).unwrap_or_default()
}

#[derive(Deserialize)]
pub(crate) struct Assigned {
    pub(crate) assignees: Option<Vec<User>>,
}

impl Api {
    pub(crate) async fn about(&self) -> Result<Repository> {
        self.get("").await
    }

    pub(crate) async fn git_login(&self, writes: bool) -> Result<(String, String)> {
        let token = match &self.identity {
            Identity::Token(token) => token.clone(),
            Identity::App(app) => {
                // This request also notices when the tokens have been revoked.
                let repository = self.about().await?.id;
                app.token(self, Purpose::Git { repository, writes }).await?
            }
        };
        Ok(("x-access-token".into(), token))
    }

    /// Both forges list the newest issue first, whenever it was changed.
    pub(crate) async fn changes(&self, filter: &str, time: Time) -> Result<Changes> {
        let query = format!("state=all&{filter}{}", since(time));
        let list = List {
            path: "/issues",
            query: &query,
            fields: Some(&["number", "updated_at", "pull_request"]),
            ..List::default()
        };
        let (now, issues) = self.read_list::<Change>(&list).await?;
        Ok(Changes { now, threads: issues.iter().map(|issue| (issue.id(), issue.updated_at.0)).collect() })
    }

    /// The newest under each name.
    pub(crate) async fn statuses(&self, commit: &str) -> Result<Vec<CiJob>> {
        let statuses = self
            .list_within::<Status>(&format!("/commits/{}/status", escaped_ref(commit)?), "", "statuses")
            .await?;
        Ok(statuses.into_iter().map(Into::into).collect())
    }

    pub(crate) async fn jobs_of(&self, run: u64) -> Result<Vec<Job>> {
        self.list_within(&format!("/actions/runs/{run}/jobs"), "", "jobs").await
    }

    /// Returns the label's name as the forge spells it, if it was there.
    pub(crate) async fn ensure_label(&self, name: &str, description: &str) -> Result<Option<String>> {
        let labels = self.list::<Label>("/labels").await?;
        if let Some(label) = labels.into_iter().find(|label| label.name.to_lowercase() == name.to_lowercase())
        {
            return Ok(Some(label.name));
        }
        let color = if self.kind == Kind::GitLab { "#5319e7" } else { "5319e7" };
        self.post("/labels", json!({"name": name, "color": color, "description": description}))
            .await
            .map(|_| None)
    }

    pub(crate) async fn ensure_start_label(&self, name: &str) -> Result<bool> {
        Ok(self.ensure_label(name, "Starts a coding agent").await?.is_none())
    }

    /// `path` lists the issues that block another.
    pub(crate) async fn blockers(&self, path: String) -> Result<Vec<Blocker>> {
        let all = if_allowed(self.list::<Issue>(&path).await)?.unwrap_or_default();
        let own = format!("/{}", self.repository().to_lowercase());
        let blocker = |issue: Issue| match issue.html_url.to_lowercase().rsplitn(3, '/').nth(2) {
            Some(repository) if repository.ends_with(&own) => Blocker::Thread(issue.change.id()),
            _ => Blocker::InOtherRepository,
        };
        Ok(all.into_iter().filter(|issue| matches!(issue.state, State::Open)).map(blocker).collect())
    }

    pub(crate) async fn comment(&self, number: u64, body: &str) -> Result<u64> {
        Ok(self.post(&format!("/issues/{number}/comments"), json!({"body": body})).await?.parse::<Id>()?.id)
    }

    pub(crate) async fn edit_comment(&self, id: u64, body: &str) -> Result<()> {
        self.write(Method::PATCH, &format!("/issues/comments/{id}"), json!({"body": body})).await.map(drop)
    }

    pub(crate) async fn open_pull_request(&self, fields: Value) -> Result<(u64, String)> {
        let opened: PullRequest = self.post("/pulls", fields).await?.parse()?;
        Ok((opened.number, opened.html_url))
    }

    pub(crate) async fn edit_pull_request(&self, number: u64, fields: Value) -> Result<()> {
        self.write(Method::PATCH, &format!("/pulls/{number}"), fields).await.map(drop)
    }

    pub(crate) async fn react(&self, path: &str) -> Result<()> {
        self.post(&format!("{path}/reactions"), json!({"content": "eyes"})).await.map(drop)
    }

    pub(crate) async fn update(&self, update: &Update) -> Result<()> {
        let (path, body) = match update {
            Update::Label { number, name } => {
                let known = self.ensure_label(name, "").await?;
                (format!("/issues/{number}/labels"), json!({"labels": [known.as_ref().unwrap_or(name)]}))
            }
            Update::RequestReview { number, reviewer } => {
                let body = reviewer.split_once('/').map_or_else(
                    || json!({"reviewers": [reviewer]}),
                    |(_, team)| json!({"team_reviewers": [team]}),
                );
                (format!("/pulls/{number}/requested_reviewers"), body)
            }
            Update::Retarget { number, base } => {
                return self.edit_pull_request(*number, json!({"base": base})).await;
            }
            Update::Status { commit, name, state, summary } => (
                format!("/statuses/{}", escaped_ref(commit)?),
                json!({"context": name, "state": state, "description": summary}),
            ),
            _ => return Err(Error::Refused("the forge has no call for that".into())),
        };
        self.post(&path, body).await.map(drop)
    }
}

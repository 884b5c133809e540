//! The calls in which Gitea follows GitHub.

use reqwest::Method;
use serde_json::{Value, json};

use super::{Api, Identity, List, Request};
use crate::app::Purpose;
use crate::http::{self, Answer, REDIRECTS, escaped};
use crate::json::Fields;
use crate::{Changes, Error, Result, Time, text};

impl Api {
    pub(crate) async fn own_user(&self) -> Result<Answer> {
        self.logged_in(self.url("/user")?, &Request::Get).await?.ok()
    }

    pub(crate) async fn git_login(&self, writes: bool) -> Result<(String, String)> {
        let token = match &self.identity {
            Identity::Token(token) => token.clone(),
            Identity::App(app) => {
                // This request also notices when the tokens have been revoked.
                let repository = self.get("").await?.number("id")?;
                app.token(self, Purpose::Git { repository, writes }).await?
            }
        };
        Ok(("x-access-token".into(), token))
    }

    /// Both forges list the newest issue first, whenever it was changed.
    pub(crate) async fn changes(&self, filter: &str, since: Time) -> Result<Changes> {
        let time = jiff::Timestamp::from_second(since).ok().filter(|_| since > 0);
        let query =
            format!("state=all&{filter}{}", time.map(|time| format!("since={time}&")).unwrap_or_default());
        let list = List {
            path: "/issues",
            query: &query,
            fields: Some(&["number", "updated_at"]),
            ..List::default()
        };
        let (now, issues) = self.read_list(&list).await?;
        let threads = issues.iter().map(|issue| Ok((issue.number("number")?, issue.time("updated_at")?)));
        Ok(Changes { now, threads: threads.collect::<Result<_>>()? })
    }

    /// The jobs of the forge's own CI, the oldest first.
    pub(crate) async fn jobs(&self, commit: &str) -> Result<Vec<Value>> {
        let mut jobs = Vec::new();
        for run in self
            .list_within("/actions/runs", &format!("head_sha={}&", escaped(commit)), "workflow_runs")
            .await?
        {
            jobs.extend(
                self.list_within(&format!("/actions/runs/{}/jobs", run.number("id")?), "", "jobs").await?,
            );
        }
        Ok(jobs)
    }

    pub(crate) async fn log_end(&self, job: u64, bytes: usize) -> Result<String> {
        // Room for the escape sequences, and for one that is cut in two.
        let raw = bytes.saturating_mul(4).saturating_add(4096);
        let mut answer = self.ask(&format!("/actions/jobs/{job}/logs"), &Request::GetEnd(raw)).await?;
        for _ in 0..REDIRECTS {
            let Some(url) =
                answer.redirect().filter(|url| ["https", answer.url.scheme()].contains(&url.scheme()))
            else {
                break;
            };
            // The link is signed, and leads to a store that must not get the token.
            answer = Answer::fetch_end(http::client(&url)?.get(url), raw).await?;
        }
        match answer.status {
            200..300 => {
                let log = text::plain(&String::from_utf8_lossy(&answer.body));
                Ok(log[log.ceil_char_boundary(log.len().saturating_sub(bytes))..].to_owned())
            }
            404 | 410 => Err(Error::Gone(format!("the log of job {job} is deleted"))),
            status => {
                Err(Error::Unavailable(format!("the store of the forge's logs answers with status {status}")))
            }
        }
    }

    pub(crate) async fn ensure_label(&self, name: &str) -> Result<bool> {
        if self
            .list("/labels")
            .await?
            .iter()
            .any(|label| label.text("name").to_lowercase() == name.to_lowercase())
        {
            return Ok(false);
        }
        let label = json!({"name": name, "color": "5319e7", "description": "Starts a coding agent"});
        self.write(Method::POST, "/labels", label).await.map(|_| true)
    }

    pub(crate) async fn comment(&self, number: u64, body: &str) -> Result<u64> {
        self.write(Method::POST, &format!("/issues/{number}/comments"), json!({"body": body}))
            .await?
            .number("id")
    }

    pub(crate) async fn edit_comment(&self, id: u64, body: &str) -> Result<()> {
        self.write(Method::PATCH, &format!("/issues/comments/{id}"), json!({"body": body})).await.map(drop)
    }

    pub(crate) async fn open_pull(&self, fields: Value) -> Result<(u64, String)> {
        let pull = self.write(Method::POST, "/pulls", fields).await?;
        Ok((pull.number("number")?, pull.text("html_url")))
    }

    pub(crate) async fn edit_pull(&self, number: u64, fields: Value) -> Result<()> {
        self.write(Method::PATCH, &format!("/pulls/{number}"), fields).await.map(drop)
    }
}

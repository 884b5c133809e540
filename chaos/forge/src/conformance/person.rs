//! Does with the bot's token what only people do, and so the product's client cannot: it merges, and opens and closes issues.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use serde_json::{Value, json};
use stratavore_forge::{Address, Error, Kind, Result};

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Person {
    client: reqwest::Client,
    kind: Kind,
    /// Of the repository, in the API.
    url: String,
    token: String,
}

fn failed(error: reqwest::Error) -> Error {
    Error::Failed(error.to_string())
}

impl Person {
    pub(super) fn new(address: &Address, token: &str) -> Result<Self> {
        let Address { kind, api_url, repository, .. } = address;
        let mut client = reqwest::Client::builder().user_agent(super::NAME).timeout(TIMEOUT);
        if url::Url::parse(api_url).is_ok_and(|url| matches!(url.host_str(), Some("127.0.0.1" | "localhost")))
        {
            client = client.no_proxy();
        }
        let url = match kind {
            Kind::GitLab => {
                format!("{api_url}/projects/{}", utf8_percent_encode(repository, NON_ALPHANUMERIC))
            }
            _ => format!("{api_url}/repos/{repository}"),
        };
        Ok(Self { client: client.build().map_err(failed)?, kind: *kind, url, token: token.into() })
    }

    async fn send(&self, method: Method, path: &str, body: Value) -> Result<Value> {
        let request = self.client.request(method, format!("{}{path}", self.url)).bearer_auth(&self.token);
        let request = request.header("content-type", "application/json").body(body.to_string());
        let answer = request.send().await.map_err(failed)?;
        let status = answer.status();
        let text = answer.text().await.map_err(failed)?;
        if !status.is_success() {
            return Err(Error::Refused(format!("{status}: {text:.200}")));
        }
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }

    /// `method` is `merge`, `squash` or `rebase`. On GitLab, the project decides between the first and the last.
    pub(super) async fn merge(&self, number: u64, method: &str) -> Result<()> {
        let (verb, path, body) = match self.kind {
            Kind::GitHub => (Method::PUT, "pulls", json!({"merge_method": method})),
            Kind::GitLab => (Method::PUT, "merge_requests", json!({"squash": method == "squash"})),
            _ => (Method::POST, "pulls", json!({"Do": method})),
        };
        self.send(verb, &format!("/{path}/{number}/merge"), body).await.map(drop)
    }

    /// Not on GitLab, like the next two.
    pub(super) async fn open_issue(&self, title: &str) -> Result<Value> {
        self.send(Method::POST, "/issues", json!({"title": title})).await
    }

    pub(super) async fn close_issue(&self, issue: &Value) -> Result<()> {
        self.send(Method::PATCH, &format!("/issues/{}", issue["number"]), json!({"state": "closed"}))
            .await
            .map(drop)
    }

    pub(super) async fn block(&self, issue: &Value, blocker: &Value) -> Result<()> {
        let repository = &blocker["repository"];
        let (end, body) = match self.kind {
            Kind::GitHub => ("/blocked_by", json!({"issue_id": blocker["id"]})),
            _ => (
                "",
                json!({"owner": repository["owner"], "repo": repository["name"], "index": blocker["number"]}),
            ),
        };
        self.send(Method::POST, &format!("/issues/{}/dependencies{end}", issue["number"]), body)
            .await
            .map(drop)
    }
}

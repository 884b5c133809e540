//! GitHub and GitHub Enterprise. GraphQL serves only for the two things that REST lacks.

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::{Value, json};

use crate::api::{Api, Identity, List, Request, if_allowed, in_time};
use crate::http::{self, escaped, escaped_ref};
use crate::json::{self, Fields};
use crate::{
    Access, Call, Changes, CiRun, Error, Event, EventKind, Forge, LineComment, NewPullRequest, Result,
    ReviewState, Thread, Time,
};

const APP_PERMISSIONS: [(&str, &str); 6] = [
    ("contents", "write"),
    ("issues", "write"),
    ("pull_requests", "write"),
    ("checks", "read"),
    ("statuses", "read"),
    ("actions", "read"),
];
const LAST_EDIT: &str = "query($id: ID!) { node(id: $id) { ... on Comment { lastEditedAt } } }";
const MARK_READY: &str = "mutation($id: ID!) { markPullRequestReadyForReview(input: {pullRequestId: $id}) { pullRequest { isDraft } } }";

pub(crate) struct GitHub {
    pub(crate) api: Api,
}

impl GitHub {
    async fn graphql(&self, query: &str, about: &Value) -> Result<Value> {
        let url = http::url(&format!("{}/graphql", self.api.base.trim_end_matches("/v3")))?;
        let request = json!({"query": query, "variables": {"id": about.name("node_id")?}});
        let answer = self.api.logged_in(url, &Request::Send(Method::POST, &request)).await?.ok()?;
        let body = answer.json()?;
        match body["errors"][0]["type"].as_str() {
            None if body["errors"].items().is_empty() && body["data"].is_object() => Ok(body["data"].clone()),
            Some("RATE_LIMITED" | "RATE_LIMIT") => Err(self.api.limits.block(&answer)),
            Some("NOT_FOUND") => Err(Error::Gone(answer.message())),
            None | Some("INTERNAL" | "SERVICE_UNAVAILABLE") => Err(answer.error()),
            Some(_) => Err(Error::Refused(format!("the forge refuses: {}", answer.message()))),
        }
    }

    /// GitHub itself makes a review of each reply.
    async fn reviews(&self, number: u64) -> Result<Vec<Event>> {
        let reviews = self.api.list(&format!("/pulls/{number}/reviews")).await?;
        if reviews.is_empty() {
            return Ok(Vec::new());
        }
        // After the reviews, so that each of them is complete.
        let comments = self.api.list(&format!("/pulls/{number}/comments")).await?;
        let mut by_review = BTreeMap::<_, Vec<_>>::new();
        for comment in &comments {
            let key = (comment["pull_request_review_id"].as_u64(), comment["user"].text("login"));
            by_review.entry(key).or_default().push(line_comment(comment));
        }
        let submitted = reviews.iter().filter(|review| review["state"] != "PENDING");
        let events = submitted.map(|review| {
            let verdict = match review["state"].as_str() {
                Some("APPROVED") => ReviewState::Approved,
                Some("CHANGES_REQUESTED") => ReviewState::ChangesRequested,
                _ => ReviewState::Commented,
            };
            let comments =
                by_review.remove(&(review["id"].as_u64(), review["user"].text("login"))).unwrap_or_default();
            json::event(
                review,
                "user",
                "submitted_at",
                EventKind::Review { verdict, body: review.text("body"), comments },
            )
        });
        events.collect()
    }
}

fn line_comment(comment: &Value) -> LineComment {
    // A comment on code that has changed since has only its original line.
    let line = comment["line"].as_u64().or_else(|| comment["original_line"].as_u64());
    LineComment {
        path: comment.text("path"),
        line: line.filter(|_| comment["subject_type"] != "file").unwrap_or(0),
        is_old_side: comment["side"] == "LEFT",
        body: comment.text("body"),
    }
}

/// A job of Actions is a check run with the same id.
fn check_run(run: &Value) -> CiRun {
    let output = &run["output"];
    CiRun {
        name: run.text("name"),
        state: json::ci_state(&run["conclusion"]),
        summary: format!("{}\n{}", output.text("title"), output.text("summary")).trim().to_owned(),
        job: run["id"].as_u64().filter(|_| run["app"]["slug"] == "github-actions" || run["run_id"].is_u64()),
    }
}

impl Forge for GitHub {
    fn access(&self) -> Call<'_, Access> {
        Box::pin(async move {
            let answer = self.api.ask("", &Request::Get).await?;
            let repository = answer.json()?;
            let mut lacks = Vec::new();
            let login = if let Identity::App(app) = &self.api.identity {
                let installation = app.installation(&self.api).await?;
                for (name, level) in APP_PERMISSIONS {
                    let granted = &installation["permissions"][name];
                    lacks
                        .extend((granted != level && granted != "write").then(|| format!("{name}: {level}")));
                }
                format!("{}[bot]", installation.name("app_slug")?)
            } else {
                let user = self.api.own_user().await?;
                lacks.extend((repository["permissions"]["push"] != true).then(|| "write access".to_owned()));
                // Only a classic token tells what it may do.
                let suffices =
                    |scope| scope == "repo" || (scope == "public_repo" && repository["private"] == false);
                if user
                    .header("x-oauth-scopes")
                    .is_some_and(|scopes| !scopes.split(',').map(str::trim).any(suffices))
                {
                    lacks.push("the scope repo".into());
                }
                user.json()?.name("login")?
            };
            json::access(&repository, login, lacks, answer.now())
        })
    }

    fn may_write<'a>(&'a self, login: &'a str) -> Call<'a, bool> {
        Box::pin(async move {
            if login.trim_matches('.').is_empty() {
                return Ok(false);
            }
            match self.api.get(&format!("/collaborators/{}/permission", escaped(login))).await {
                // It may be the repository that is missing, which says nothing about the user.
                Err(Error::Gone(_)) => self.api.get("").await.map(|_| false),
                answer => Ok(matches!(answer?.name("permission")?.as_str(), "admin" | "write")),
            }
        })
    }

    fn thread(&self, number: u64) -> Call<'_, Thread> {
        Box::pin(async move {
            let mut events = Vec::new();
            for event in self.api.list(&format!("/issues/{number}/events")).await? {
                if event["event"] == "labeled" {
                    events.push(json::event(
                        &event,
                        "actor",
                        "created_at",
                        EventKind::Labelled(event["label"].text("name")),
                    )?);
                }
            }
            for comment in self.api.list(&format!("/issues/{number}/comments")).await? {
                events.push(json::event(
                    &comment,
                    "user",
                    "created_at",
                    EventKind::Comment(comment.text("body")),
                )?);
            }
            // After the events, so that the text and the labels are no older than any of them.
            let issue = self.api.get(&format!("/issues/{number}")).await?;
            if !issue["pull_request"].is_object() {
                return json::thread(&issue, events, None);
            }
            events.extend(self.reviews(number).await?);
            let pull = json::pull(&self.api.get(&format!("/pulls/{number}")).await?, "ref")?;
            json::thread(&issue, events, Some(pull))
        })
    }

    fn may_be_edited_after(&self, number: u64, time: Time) -> Call<'_, bool> {
        Box::pin(async move {
            for event in self.api.list(&format!("/issues/{number}/events")).await? {
                if event["event"] == "renamed" && event.time("created_at")? > time {
                    return Ok(true);
                }
            }
            let issue = self.api.get(&format!("/issues/{number}")).await?;
            let data = self.graphql(LAST_EDIT, &issue).await?;
            let is_unedited = data["node"].get("lastEditedAt") == Some(&Value::Null);
            Ok(!is_unedited && data["node"].time("lastEditedAt")? > time)
        })
    }

    fn branch_head<'a>(&'a self, branch: &'a str) -> Call<'a, String> {
        Box::pin(async move {
            self.api.get(&format!("/git/ref/heads/{}", escaped_ref(branch)?)).await?["object"].name("sha")
        })
    }

    fn ci_runs<'a>(&'a self, commit: &'a str) -> Call<'a, Vec<CiRun>> {
        Box::pin(async move {
            let path = format!("/commits/{}", escaped_ref(commit)?);
            let statuses = self.api.list_within(&format!("{path}/status"), "", "statuses").await?;
            let checks = match if_allowed(
                self.api.list_within(&format!("{path}/check-runs"), "", "check_runs").await,
            )? {
                Some(checks) => checks,
                // A fine-grained token cannot read check runs, but it can read those of Actions as jobs.
                None => if_allowed(self.api.jobs(commit).await)?.unwrap_or_default(),
            };
            let runs = statuses
                .iter()
                .map(|status| json::status(status, "state"))
                .chain(checks.iter().map(check_run));
            Ok(runs.map(|run| (run.name.clone(), run)).collect::<BTreeMap<_, _>>().into_values().collect())
        })
    }

    fn pulls_from<'a>(&'a self, branch: &'a str, since: Time) -> Call<'a, Vec<u64>> {
        Box::pin(async move {
            // The filter needs the owner of today.
            let owner = self.api.get("").await?["owner"].name("login")?;
            let query = format!("state=all&head={}&", escaped(&format!("{owner}:{branch}")));
            let mut numbers = Vec::new();
            for item in
                self.api.read_list(&List { path: "/pulls", query: &query, ..List::default() }).await?.1
            {
                let pull = json::pull(&item, "ref")?;
                if pull.branch == branch && !pull.is_from_fork && item.time("updated_at")? >= since {
                    numbers.push(item.number("number")?);
                }
            }
            Ok(numbers)
        })
    }

    fn open_pull<'a>(&'a self, pull: &'a NewPullRequest) -> Call<'a, (u64, String)> {
        in_time(async move {
            let NewPullRequest { branch, base, title, body } = pull;
            let fields = |draft: bool| json!({"head": branch, "base": base, "title": title, "body": body, "draft": draft});
            match self.api.open_pull(fields(true)).await {
                Err(Error::Refused(why)) if why.contains("Draft pull requests are not supported") => {
                    self.api.open_pull(fields(false)).await
                }
                opened => opened,
            }
        })
    }

    fn mark_ready(&self, number: u64) -> Call<'_, ()> {
        in_time(async move {
            let pull = self.api.get(&format!("/pulls/{number}")).await?;
            if pull["draft"] == true {
                let _turn = self.api.limits.turn(false).await?;
                self.graphql(MARK_READY, &pull).await?;
            }
            Ok(())
        })
    }

    fn git_login(&self, writes: bool) -> Call<'_, (String, String)> {
        Box::pin(self.api.git_login(writes))
    }

    fn changes(&self, since: Time) -> Call<'_, Changes> {
        Box::pin(self.api.changes("", since))
    }

    fn log_end(&self, job: u64, bytes: usize) -> Call<'_, String> {
        Box::pin(self.api.log_end(job, bytes))
    }

    fn ensure_label<'a>(&'a self, name: &'a str) -> Call<'a, bool> {
        in_time(self.api.ensure_label(name))
    }

    fn comment<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, u64> {
        in_time(self.api.comment(number, body))
    }

    fn edit_comment<'a>(&'a self, id: u64, body: &'a str) -> Call<'a, ()> {
        in_time(self.api.edit_comment(id, body))
    }

    fn edit_description<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, ()> {
        in_time(self.api.edit_pull(number, json!({"body": body})))
    }
}

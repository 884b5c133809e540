//! Gitea and Forgejo.

mod rights;
mod timeline;

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde_json::json;

use crate::api::{Api, if_allowed, in_time};
use crate::http::escaped_ref;
use crate::json::{self, Fields};
use crate::text::strip_prefix_in_any_case;
use crate::{
    Access, Call, Changes, CiRun, CiState, Error, Forge, NewPullRequest, PullRequest, Result, Thread, Time,
};

/// The defaults of `WORK_IN_PROGRESS_PREFIXES`, which the API does not tell.
const DRAFT_PREFIXES: [&str; 2] = ["WIP:", "[WIP]"];
const KNOWN_BRANCHES: usize = 10_000;

pub(crate) struct Gitea {
    api: Api,
    /// The branch of each pull request, or `None` for a fork. Gitea cannot filter by it, and runs git for each one that it lists.
    branches: Mutex<BTreeMap<u64, Option<String>>>,
}

impl Gitea {
    pub(crate) fn new(api: Api) -> Self {
        Self { api, branches: Mutex::default() }
    }

    async fn pull(&self, number: u64) -> Result<PullRequest> {
        let answer = self.api.get(&format!("/pulls/{number}")).await?;
        // Unlike `ref`, the label outlasts the branch.
        let mut pull = json::pull(&answer, "label")?;
        let title = answer.text("title");
        pull.is_draft |= without_draft_prefix(&title) != title;
        let mut branches = self.branches.lock();
        if branches.len() >= KNOWN_BRANCHES {
            branches.pop_first();
        }
        branches.insert(number, (!pull.is_from_fork).then(|| pull.branch.clone()));
        Ok(pull)
    }
}

fn without_draft_prefix(mut title: &str) -> &str {
    while let Some(rest) = DRAFT_PREFIXES.iter().find_map(|prefix| strip_prefix_in_any_case(title, prefix)) {
        title = rest.trim_start();
    }
    title
}

impl Forge for Gitea {
    fn access(&self) -> Call<'_, Access> {
        Box::pin(rights::access(&self.api))
    }

    fn may_write<'a>(&'a self, login: &'a str) -> Call<'a, bool> {
        Box::pin(rights::may_write(&self.api, login))
    }

    fn thread(&self, number: u64) -> Call<'_, Thread> {
        Box::pin(async move {
            let (issue, events) = timeline::read(&self.api, number).await?;
            if !issue["pull_request"].is_object() {
                return json::thread(&issue, events, None);
            }
            let thread = json::thread(&issue, events, Some(self.pull(number).await?))?;
            Ok(Thread { title: without_draft_prefix(&thread.title).to_owned(), ..thread })
        })
    }

    fn may_be_edited_after(&self, number: u64, time: Time) -> Call<'_, bool> {
        Box::pin(timeline::may_be_edited_after(&self.api, number, time))
    }

    fn branch_head<'a>(&'a self, branch: &'a str) -> Call<'a, String> {
        Box::pin(async move {
            self.api.get(&format!("/branches/{}", escaped_ref(branch)?)).await?["commit"].name("id")
        })
    }

    fn ci_runs<'a>(&'a self, commit: &'a str) -> Call<'a, Vec<CiRun>> {
        Box::pin(async move {
            let path = format!("/commits/{}/status", escaped_ref(commit)?);
            let (mut runs, mut jobs) = (BTreeMap::new(), None);
            for status in self.api.list_within(&path, "", "statuses").await? {
                let (mut run, page) = (json::status(&status, "status"), status.text("target_url"));
                if run.state != CiState::Passed && page.contains("/actions/runs/") {
                    if jobs.is_none() {
                        // Gitea 1.25 lists them only for an owner.
                        jobs = Some(if_allowed(self.api.jobs(commit).await)?.unwrap_or_default());
                    }
                    let job = jobs.iter().flatten().find(|job| job.text("html_url").ends_with(&page));
                    run.job = job.and_then(|job| job["id"].as_u64());
                    // Actions reports it as a failure.
                    if run.summary == "Has been cancelled" {
                        run.state = CiState::Pending;
                    }
                }
                runs.insert(run.name.clone(), run);
            }
            Ok(runs.into_values().collect())
        })
    }

    fn pulls_from<'a>(&'a self, branch: &'a str, since: Time) -> Call<'a, Vec<u64>> {
        Box::pin(async move {
            let mut numbers = Vec::new();
            for (number, _) in self.api.changes("type=pulls&", since).await?.threads {
                if self.branches.lock().get(&number).is_some_and(|known| known.as_deref() != Some(branch)) {
                    continue;
                }
                match self.pull(number).await {
                    Ok(pull) if pull.branch == branch && !pull.is_from_fork => numbers.push(number),
                    Ok(_) | Err(Error::Gone(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(numbers)
        })
    }

    fn open_pull<'a>(&'a self, pull: &'a NewPullRequest) -> Call<'a, (u64, String)> {
        let title = format!("{} {}", DRAFT_PREFIXES[0], pull.title);
        in_time(
            self.api.open_pull(
                json!({"head": pull.branch, "base": pull.base, "title": title, "body": pull.body}),
            ),
        )
    }

    fn mark_ready(&self, number: u64) -> Call<'_, ()> {
        in_time(async move {
            let title = self.api.get(&format!("/issues/{number}")).await?.name("title")?;
            match without_draft_prefix(&title) {
                ready if ready == title => Ok(()),
                // Gitea ignores an empty title.
                "" => self.api.edit_pull(number, json!({"title": "Untitled"})).await,
                ready => self.api.edit_pull(number, json!({"title": ready})).await,
            }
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

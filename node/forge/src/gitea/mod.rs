//! Gitea and Forgejo.

mod ci;
mod rights;
mod timeline;

use std::collections::BTreeMap;

use parking_lot::Mutex;
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;

use crate::api::{self, Api, Assigned, List, Request, if_allowed, in_time};
use crate::http::escaped_ref;
use crate::text::strip_prefix_in_any_case;
use crate::wire::{self, Issue, Stamp};
use crate::{
    Access, Account, Attachment, BranchRules, Call, Changes, CiJob, Error, Forge, Limitation, LineComment,
    Log, LogSource, NewPullRequest, Place, Post, PostKind, PullRequest, Result, Side, Thread, ThreadId, Time,
    Update, Upload,
};

/// The defaults of `WORK_IN_PROGRESS_PREFIXES`, which the API does not tell.
const DRAFT_PREFIXES: [&str; 2] = ["WIP:", "[WIP]"];
const KNOWN_BRANCHES: usize = 10_000;

pub(crate) struct Gitea {
    api: Api,
    /// The branch of each pull request, or `None` for a fork. Gitea cannot filter by it, and runs git for each one that it lists.
    branches: Mutex<BTreeMap<u64, Option<String>>>,
}

#[derive(Deserialize)]
struct Asset {
    name: String,
    uuid: String,
    created_at: Stamp,
    browser_download_url: String,
}

#[derive(Deserialize)]
struct ChangedComment {
    issue_url: String,
    pull_request_url: String,
    updated_at: Stamp,
}

#[derive(Deserialize)]
struct Branch {
    commit: Commit,
}

#[derive(Deserialize)]
struct Commit {
    id: String,
}

impl Gitea {
    pub(crate) fn new(api: Api) -> Self {
        Self { api, branches: Mutex::default() }
    }

    async fn pull_request(&self, number: u64) -> Result<PullRequest> {
        let answer: wire::PullRequest = self.api.get(&format!("/pulls/{number}")).await?;
        // Unlike `ref`, the label outlasts the branch.
        let mut request = answer.read(|end| &end.label);
        request.is_draft |= without_draft_prefix(&answer.title) != answer.title;
        if request.is_merged {
            request.head = self.merged_head(number).await?.unwrap_or(request.head);
        }
        let mut branches = self.branches.lock();
        if branches.len() >= KNOWN_BRANCHES {
            branches.pop_first();
        }
        branches.insert(number, (!request.is_from_fork).then(|| request.branch.clone()));
        Ok(request)
    }

    /// Gitea's `head` follows the branch even after the merge, but this ref does not.
    async fn merged_head(&self, number: u64) -> Result<Option<String>> {
        let found = self.api.get::<serde_json::Value>(&format!("/git/refs/pull/{number}/head")).await;
        let found = if_allowed(found)?.unwrap_or_default();
        // Some versions answer with a list.
        Ok(found.get(0).unwrap_or(&found)["object"]["sha"].as_str().map(Into::into))
    }

    async fn title(&self, number: u64) -> Result<String> {
        Ok(self.api.get::<Issue>(&format!("/issues/{number}")).await?.title)
    }

    async fn assets(&self, post: Post) -> Result<Vec<Asset>> {
        self.api.get(&format!("{}/assets", path_of(post))).await.map(Option::unwrap_or_default)
    }

    async fn submit_review(
        &self,
        number: u64,
        commit: Option<&str>,
        body: &str,
        comments: &[(Place, String)],
    ) -> Result<()> {
        let path = format!("/pulls/{number}/reviews");
        let login = self.account().await?.name;
        // Gitea stores the comments one by one. Those of an attempt that broke off would be submitted too.
        for review in self.api.list::<timeline::Review>(&path).await? {
            if review.state == "PENDING" && review.user.is_some_and(|user| user.login == login) {
                self.api.write(Method::DELETE, &format!("{path}/{}", review.id), json!({})).await?;
            }
        }
        let convert = |(place, body): &(Place, String)| {
            let position = if place.side == Side::Old { "old_position" } else { "new_position" };
            // A comment is on one line there.
            let range = place.lines.filter(|(first, last)| first < last);
            let body = range
                .map_or_else(|| body.clone(), |(first, last)| format!("Lines {first} to {last}:\n\n{body}"));
            json!({"path": place.path, "body": body, position: place.lines.map_or(1, |(_, last)| last)})
        };
        let comments = Vec::from_iter(comments.iter().map(convert));
        self.api
            .post(&path, json!({"event": "COMMENT", "commit_id": commit, "body": body, "comments": comments}))
            .await
            .map(drop)
    }

    /// Gitea takes only the whole list.
    async fn assign(&self, number: u64, login: &str) -> Result<()> {
        let path = format!("/issues/{number}");
        let mut logins = Vec::from_iter(
            self.api.get::<Assigned>(&path).await?.assignees.into_iter().flatten().map(|user| user.login),
        );
        if logins.iter().any(|other| other.eq_ignore_ascii_case(login)) {
            return Ok(());
        }
        // It would answer with status 500.
        if !self.may_write(login).await? {
            return Err(Error::Refused("that account has no write access".into()));
        }
        logins.push(login.into());
        self.api.write(Method::PATCH, &path, json!({"assignees": logins})).await.map(drop)
    }
}

fn path_of(post: Post) -> String {
    match post.kind {
        PostKind::Opening => format!("/issues/{}", post.thread.number),
        PostKind::Comment(id) | PostKind::Review(id) | PostKind::LineComment(id) => {
            format!("/issues/comments/{id}")
        }
    }
}

fn without_draft_prefix(mut title: &str) -> &str {
    while let Some(rest) = DRAFT_PREFIXES.iter().find_map(|prefix| strip_prefix_in_any_case(title, prefix)) {
        title = rest.trim_start();
    }
    title
}

impl Forge for Gitea {
    fn changes(&self, since: Time) -> Call<'_, Changes> {
        Box::pin(async move {
            let Changes { now, threads } = self.api.changes("", since).await?;
            let mut threads = BTreeMap::from_iter(threads);
            // An edit of a comment leaves its issue's time alone.
            let query = api::since(since);
            let list = List {
                path: "/issues/comments",
                query: &query,
                fields: Some(&["issue_url", "pull_request_url", "updated_at"]),
                ..List::default()
            };
            for comment in if_allowed(self.api.read_list::<ChangedComment>(&list).await)?
                .into_iter()
                .flat_map(|(_, comments)| comments)
            {
                let number = |url: &str| url.rsplit('/').next()?.parse().ok();
                if let Some(id) = number(&comment.pull_request_url)
                    .map(ThreadId::pull_request)
                    .or_else(|| number(&comment.issue_url).map(ThreadId::issue))
                {
                    let at = threads.entry(id).or_default();
                    *at = comment.updated_at.0.max(*at);
                }
            }
            Ok(Changes { now, threads: threads.into_iter().collect() })
        })
    }

    fn thread(&self, id: ThreadId) -> Call<'_, Thread> {
        Box::pin(async move {
            let (issue, events) = timeline::read(&self.api, id.number).await?;
            if issue.change.pull_request.is_none() {
                return Ok(issue.into_thread(events, None));
            }
            let thread = issue.into_thread(events, Some(self.pull_request(id.number).await?));
            Ok(Thread { title: without_draft_prefix(&thread.title).to_owned(), ..thread })
        })
    }

    fn attachments(&self, post: Post) -> Call<'_, Vec<Attachment>> {
        let convert = |asset: Asset| Attachment {
            name: asset.name,
            url: format!("{}/attachments/{}", self.api.site, asset.uuid),
            created_at: asset.created_at.0,
        };
        Box::pin(async move { Ok(self.assets(post).await?.into_iter().map(convert).collect()) })
    }

    fn attachment_url(&self, link: &str) -> Option<String> {
        let path = self.api.path_on_site(link)?;
        let uuid =
            path.trim_start_matches(&format!("{}/", self.api.repository())).strip_prefix("attachments/")?;
        // Only this form takes a token.
        uuid.chars()
            .all(|c| c.is_ascii_hexdigit() || c == '-')
            .then(|| format!("{}/attachments/{uuid}", self.api.site))
    }

    fn download<'a>(&'a self, link: &'a str, bytes_max: usize) -> Call<'a, Vec<u8>> {
        Box::pin(async move { self.api.download(self.attachment_url(link).as_deref(), bytes_max).await })
    }

    fn branch_names(&self) -> Call<'_, Vec<String>> {
        Box::pin(self.api.list_names("/branches"))
    }

    fn branch_head<'a>(&'a self, branch: &'a str) -> Call<'a, String> {
        Box::pin(async move {
            Ok(self.api.get::<Branch>(&format!("/branches/{}", escaped_ref(branch)?)).await?.commit.id)
        })
    }

    fn queued_commit(&self, _: u64) -> Call<'_, Option<String>> {
        Box::pin(async { Ok(None) })
    }

    fn pull_requests_from<'a>(&'a self, branch: &'a str, since: Time) -> Call<'a, Vec<u64>> {
        Box::pin(async move {
            let mut numbers = Vec::new();
            for (ThreadId { number, .. }, _) in self.api.changes("type=pulls&", since).await?.threads {
                if self.branches.lock().get(&number).is_some_and(|known| known.as_deref() != Some(branch)) {
                    continue;
                }
                match self.pull_request(number).await {
                    Ok(request) if request.branch == branch && !request.is_from_fork => numbers.push(number),
                    Ok(_) | Err(Error::Gone(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(numbers)
        })
    }

    fn open_pull_request<'a>(&'a self, new: &'a NewPullRequest) -> Call<'a, (u64, String)> {
        let title = format!("{} {}", DRAFT_PREFIXES[0], new.title);
        in_time(self.api.open_pull_request(
            json!({"head": new.branch, "base": new.base, "title": title, "body": new.body}),
        ))
    }

    fn edit_title<'a>(&'a self, number: u64, title: &'a str) -> Call<'a, ()> {
        in_time(async move {
            let old = self.title(number).await?;
            let prefix = &old[..old.len() - without_draft_prefix(&old).len()];
            self.api.edit_pull_request(number, json!({"title": format!("{prefix}{title}")})).await
        })
    }

    fn mark_draft<'a>(&'a self, number: u64, _base: &'a str) -> Call<'a, ()> {
        in_time(async move {
            let title = self.title(number).await?;
            if without_draft_prefix(&title) != title {
                return Ok(());
            }
            self.api
                .edit_pull_request(number, json!({"title": format!("{} {title}", DRAFT_PREFIXES[0])}))
                .await
        })
    }

    fn mark_ready(&self, number: u64) -> Call<'_, ()> {
        in_time(async move {
            let title = self.title(number).await?;
            match without_draft_prefix(&title) {
                ready if ready == title => Ok(()),
                // Gitea ignores an empty title.
                "" => self.api.edit_pull_request(number, json!({"title": "Untitled"})).await,
                ready => self.api.edit_pull_request(number, json!({"title": ready})).await,
            }
        })
    }

    fn review<'a>(
        &'a self,
        number: u64,
        commit: &'a str,
        body: &'a str,
        comments: &'a [(Place, String)],
    ) -> Call<'a, ()> {
        in_time(self.submit_review(number, Some(commit), body, comments))
    }

    /// Gitea has no call for a reply, and shows all comments on a line as one conversation.
    fn reply<'a>(&'a self, number: u64, to: &'a LineComment, body: &'a str) -> Call<'a, ()> {
        // The conversation shows it apart from the comment, whose line may have moved.
        let url =
            format!("{}/{}/pulls/{number}#issuecomment-{}", self.api.site, self.api.repository(), to.id);
        let body = format!("{body}\n\n<sub>In reply to [this comment]({url}).</sub>");
        in_time(async move { self.submit_review(number, None, "", &[(to.place.clone(), body)]).await })
    }

    fn upload<'a>(&'a self, thread: ThreadId, name: &'a str, image: &'a [u8]) -> Call<'a, Upload> {
        in_time(async move {
            let post = Post { thread, kind: PostKind::Opening };
            let asset = match self.assets(post).await?.into_iter().find(|asset| asset.name == name) {
                Some(asset) => asset,
                None => self
                    .api
                    .ask(&format!("{}/assets", path_of(post)), &Request::Attach { name, content: image })
                    .await?
                    .parse()?,
            };
            Ok(Upload::Attached(asset.browser_download_url))
        })
    }

    fn update<'a>(&'a self, update: &'a Update) -> Call<'a, ()> {
        in_time(async move {
            match update {
                Update::React(post) => self.api.react(&path_of(*post)).await,
                Update::Assign { number, login } => self.assign(*number, login).await,
                Update::Resolve { .. } => Ok(()),
                other => self.api.update(other).await,
            }
        })
    }

    fn git_login(&self, writes: bool) -> Call<'_, (String, String)> {
        Box::pin(self.api.git_login(writes))
    }

    fn ensure_label<'a>(&'a self, name: &'a str) -> Call<'a, bool> {
        in_time(self.api.ensure_start_label(name))
    }

    fn comment<'a>(&'a self, thread: ThreadId, body: &'a str) -> Call<'a, u64> {
        in_time(self.api.comment(thread.number, body))
    }

    fn edit_comment<'a>(&'a self, _: ThreadId, id: u64, body: &'a str) -> Call<'a, ()> {
        in_time(self.api.edit_comment(id, body))
    }

    fn edit_description<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, ()> {
        in_time(self.api.edit_pull_request(number, json!({"body": body})))
    }

    fn access(&self) -> Call<'_, Access> {
        Box::pin(rights::access(&self.api))
    }

    fn account(&self) -> Call<'_, Account> {
        Box::pin(async { self.api.account.get_or_try_init(|| rights::account(&self.api)).await.cloned() })
    }

    fn limitations(&self) -> Call<'_, Vec<Limitation>> {
        Box::pin(rights::limitations(&self.api))
    }

    fn signing_keys(&self) -> Call<'_, Vec<String>> {
        Box::pin(rights::signing_keys(&self.api))
    }

    fn branch_rules<'a>(&'a self, branch: &'a str) -> Call<'a, BranchRules> {
        Box::pin(rights::branch_rules(&self.api, branch))
    }

    fn may_write<'a>(&'a self, login: &'a str) -> Call<'a, bool> {
        Box::pin(rights::may_write(&self.api, login))
    }

    fn may_be_edited_after(&self, id: ThreadId, time: Time) -> Call<'_, bool> {
        Box::pin(timeline::may_be_edited_after(&self.api, id.number, time))
    }

    fn blockers(&self, issue: u64) -> Call<'_, Vec<crate::Blocker>> {
        Box::pin(self.api.blockers(format!("/issues/{issue}/dependencies")))
    }

    fn closing_pull_requests(&self, issue: u64) -> Call<'_, Vec<u64>> {
        Box::pin(timeline::closing_pull_requests(&self.api, issue))
    }

    fn ci_jobs<'a>(&'a self, commit: &'a str) -> Call<'a, Vec<CiJob>> {
        Box::pin(ci::jobs(&self.api, commit))
    }

    fn log<'a>(&'a self, source: &'a LogSource, bytes_max: usize) -> Call<'a, Log> {
        Box::pin(ci::log(&self.api, source, bytes_max))
    }
}

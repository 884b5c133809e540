//! GitHub and GitHub Enterprise.

mod ci;
mod drafts;
mod graphql;
mod rights;
mod timeline;

use data_encoding::BASE64;
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::{Api, Assigned, List, Request, in_time};
use crate::http::{self, escaped, escaped_ref};
use crate::wire::{self, Sha};
use crate::{
    Access, Account, Attachment, BranchRules, Call, Changes, CiDefinition, CiJob, Error, Forge, Limitation,
    LineComment, Log, LogSource, NewPullRequest, Place, Post, PostKind, Result, Thread, ThreadId, Time,
    Update, Upload, text,
};

const IMAGE_HOSTS: [&str; 2] =
    ["user-images.githubusercontent.com", "private-user-images.githubusercontent.com"];

pub(crate) struct GitHub {
    pub(crate) api: Api,
}

#[derive(Deserialize)]
struct Ref {
    object: Sha,
}

impl GitHub {
    async fn commit_of(&self, name: &str) -> Result<String> {
        Ok(self.api.get::<Ref>(&format!("/git/ref/{}", escaped_ref(name)?)).await?.object.sha)
    }

    /// The upload behind `gh --attach` is not part of GitHub's documented API, and takes only some kinds of token.
    /// A commit on a ref that is no branch is seen by the repository's readers, and by no clone.
    async fn commit_image(&self, name: &str, image: &[u8]) -> Result<String> {
        let reference = format!("stratavore/images/{name}");
        match self.commit_of(&reference).await {
            Err(Error::Gone(_)) => {}
            found => return found,
        }
        let blob =
            self.create("blobs", json!({"content": BASE64.encode(image), "encoding": "base64"})).await?;
        let tree = self
            .create("trees", json!({"tree": [{"path": name, "mode": "100644", "type": "blob", "sha": blob}]}))
            .await?;
        let commit = self.create("commits", json!({"message": "Add a screenshot", "tree": tree})).await?;
        self.api
            .post("/git/refs", json!({"ref": format!("refs/{reference}"), "sha": commit}))
            .await
            .map(|_| commit)
    }

    async fn create(&self, objects: &str, fields: Value) -> Result<String> {
        Ok(self.api.post(&format!("/git/{objects}"), fields).await?.parse::<Sha>()?.sha)
    }

    /// Only a classic token opens a private image. For any other login, rendered Markdown has a signed link.
    async fn signed_link(&self, url: &str) -> Result<Option<String>> {
        let request = json!({"text": format!("![]({url})"), "mode": "gfm", "context": self.api.repository()});
        let html = self
            .api
            .logged_in(self.api.url("/markdown")?, &Request::Send(Method::POST, &request))
            .await?
            .ok()?;
        let links = text::links(&String::from_utf8_lossy(&html.body));
        Ok(links
            .into_iter()
            .map(|link| link.url)
            .find(|link| link != url && self.attachment_url(link).is_some()))
    }

    async fn assign(&self, number: u64, login: &str) -> Result<()> {
        let after: Assigned = self
            .api
            .post(&format!("/issues/{number}/assignees"), json!({"assignees": [login]}))
            .await?
            .parse()?;
        // GitHub ignores a user who cannot be assigned.
        let is_done = after.assignees.iter().flatten().any(|user| user.login.eq_ignore_ascii_case(login));
        is_done
            .then_some(())
            .ok_or_else(|| Error::Refused("the forge does not let that account be assigned".into()))
    }
}

impl Forge for GitHub {
    fn changes(&self, since: Time) -> Call<'_, Changes> {
        Box::pin(self.api.changes("", since))
    }

    fn thread(&self, id: ThreadId) -> Call<'_, Thread> {
        Box::pin(timeline::read(&self.api, id.number))
    }

    fn attachments(&self, _: Post) -> Call<'_, Vec<Attachment>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn attachment_url(&self, link: &str) -> Option<String> {
        let Some(path) = self.api.path_on_site(link) else {
            let url = http::url(link).ok().filter(|url| url.scheme() == "https" && url.port().is_none())?;
            return IMAGE_HOSTS.contains(&url.host_str()?).then(|| url.into());
        };
        let is_attachment = match path.strip_prefix(&self.api.repository()) {
            Some(rest) => rest.starts_with("/assets/") || rest.starts_with("/files/"),
            None => path.starts_with("user-attachments/") || path.starts_with("storage/user/"),
        };
        (is_attachment && !path.to_lowercase().contains("%2f")).then(|| format!("{}/{path}", self.api.site))
    }

    fn download<'a>(&'a self, link: &'a str, bytes_max: usize) -> Call<'a, Vec<u8>> {
        Box::pin(async move {
            let url = self.attachment_url(link);
            let direct = self.api.download(url.as_deref(), bytes_max).await;
            if let (Err(Error::Gone(_)), Some(url)) = (&direct, &url)
                && let Ok(Some(signed)) = self.signed_link(url).await
            {
                return self.api.download(Some(&signed), bytes_max).await;
            }
            direct
        })
    }

    fn branch_names(&self) -> Call<'_, Vec<String>> {
        Box::pin(self.api.list_names("/branches"))
    }

    fn branch_head<'a>(&'a self, branch: &'a str) -> Call<'a, String> {
        Box::pin(async move { self.commit_of(&format!("heads/{branch}")).await })
    }

    fn queued_commit(&self, number: u64) -> Call<'_, Option<String>> {
        Box::pin(ci::queued_commit(&self.api, number))
    }

    fn pull_requests_from<'a>(&'a self, branch: &'a str, since: Time) -> Call<'a, Vec<u64>> {
        Box::pin(async move {
            // The filter needs the owner of today.
            let owner = self.api.about().await?.owner.login;
            let query = format!("state=all&head={}&", escaped(&format!("{owner}:{branch}")));
            let (_, mut all) = self
                .api
                .read_list::<wire::PullRequest>(&List { path: "/pulls", query: &query, ..List::default() })
                .await?;
            all.retain(|item| {
                item.head.name == branch
                    && !item.read(|end| &end.name).is_from_fork
                    && item.updated_at.0 >= since
            });
            Ok(all.iter().map(|item| item.number).collect())
        })
    }

    fn open_pull_request<'a>(&'a self, new: &'a NewPullRequest) -> Call<'a, (u64, String)> {
        in_time(async move {
            let NewPullRequest { branch, base, title, body } = new;
            let fields = |draft: bool| json!({"head": branch, "base": base, "title": title, "body": body, "draft": draft});
            let is_draft = !drafts::miss_ci(&self.api, base).await;
            match self.api.open_pull_request(fields(is_draft)).await {
                Err(Error::Refused(why)) if why.contains("Draft pull requests are not supported") => {
                    self.api.open_pull_request(fields(false)).await
                }
                opened => opened,
            }
        })
    }

    fn edit_title<'a>(&'a self, number: u64, title: &'a str) -> Call<'a, ()> {
        in_time(self.api.edit_pull_request(number, json!({"title": title})))
    }

    fn mark_draft<'a>(&'a self, number: u64, base: &'a str) -> Call<'a, ()> {
        in_time(async move {
            if drafts::miss_ci(&self.api, base).await {
                Ok(())
            } else {
                graphql::mark_draft(&self.api, number).await
            }
        })
    }

    fn mark_ready(&self, number: u64) -> Call<'_, ()> {
        in_time(graphql::mark_ready(&self.api, number))
    }

    fn review<'a>(
        &'a self,
        number: u64,
        commit: &'a str,
        body: &'a str,
        comments: &'a [(Place, String)],
    ) -> Call<'a, ()> {
        let convert = |(place, body): &(Place, String)| {
            let (first, last) = place.lines.unwrap_or((1, 1));
            let mut comment = json!({"path": place.path, "body": body, "line": last, "side": "RIGHT"});
            if first < last {
                comment["start_line"] = json!(first);
                comment["start_side"] = json!("RIGHT");
            }
            comment
        };
        let comments = Vec::from_iter(comments.iter().map(convert));
        let review = json!({"event": "COMMENT", "commit_id": commit, "body": body, "comments": comments});
        in_time(async move { self.api.post(&format!("/pulls/{number}/reviews"), review).await.map(drop) })
    }

    fn reply<'a>(&'a self, number: u64, to: &'a LineComment, body: &'a str) -> Call<'a, ()> {
        let path = format!("/pulls/{number}/comments/{}/replies", to.id);
        in_time(async move { self.api.post(&path, json!({"body": body})).await.map(drop) })
    }

    fn upload<'a>(&'a self, _: ThreadId, name: &'a str, image: &'a [u8]) -> Call<'a, Upload> {
        // Only the last of its four writes shows, and that cannot happen twice. So it needs no deadline.
        Box::pin(async move {
            let commit = self.commit_image(name, image).await?;
            Ok(Upload::Linked(format!("{}/blob/{commit}/{name}", self.api.about().await?.html_url)))
        })
    }

    fn update<'a>(&'a self, update: &'a Update) -> Call<'a, ()> {
        let api = &self.api;
        in_time(async move {
            match update {
                Update::React(Post { thread, kind }) => match kind {
                    PostKind::Opening => api.react(&format!("/issues/{}", thread.number)).await,
                    PostKind::Comment(id) => api.react(&format!("/issues/comments/{id}")).await,
                    PostKind::LineComment(id) => api.react(&format!("/pulls/comments/{id}")).await,
                    PostKind::Review(id) => graphql::react_to_review(api, thread.number, *id).await,
                },
                Update::Assign { number, login } => self.assign(*number, login).await,
                Update::Resolve { number, comment } => graphql::resolve(api, *number, *comment).await,
                Update::Rerun { run } => {
                    api.post(&format!("/actions/runs/{run}/rerun-failed-jobs"), json!({})).await.map(drop)
                }
                other => api.update(other).await,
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
        Box::pin(self.api.blockers(format!("/issues/{issue}/dependencies/blocked_by")))
    }

    fn closing_pull_requests(&self, issue: u64) -> Call<'_, Vec<u64>> {
        Box::pin(timeline::closing_pull_requests(&self.api, issue))
    }

    fn ci_jobs<'a>(&'a self, commit: &'a str) -> Call<'a, Vec<CiJob>> {
        Box::pin(ci::jobs(&self.api, commit))
    }

    fn ci_definition<'a>(&'a self, branch: &'a str) -> Call<'a, CiDefinition> {
        Box::pin(async move { Ok(drafts::definition(&self.api, branch).await) })
    }

    fn log<'a>(&'a self, source: &'a LogSource, bytes_max: usize) -> Call<'a, Log> {
        Box::pin(ci::log(&self.api, source, bytes_max))
    }
}

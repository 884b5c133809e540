//! GitLab, which calls a repository a *project*, a pull request a *merge request*, and a comment a *note*.

mod ci;
mod ci_files;
mod diffs;
mod rights;
mod timeline;
mod wire;
mod writes;

use reqwest::Method;
use serde::Deserialize;
use serde_json::json;

use self::wire::{Change, Issuable, MergeRequest, State};
use crate::api::{self, Api, List, Request, in_time};
use crate::http::{escaped, escaped_ref};
use crate::text::strip_prefix_in_any_case;
use crate::wire::Id;
use crate::{
    Access, Account, Attachment, BranchRules, Call, Changes, CiDefinition, CiJob, Error, Forge, Limitation,
    LineComment, Log, LogSource, NewPullRequest, Place, Post, Result, Thread, ThreadId, ThreadKind, Time,
    Update, Upload,
};

const DRAFT_PREFIXES: [&str; 3] = ["Draft:", "[Draft]", "(Draft)"];
/// A note moves its thread's `updated_at` only if that is a minute old. The rest is for the clocks of GitLab's servers.
const UNNOTICED_S: Time = 65;

pub(crate) struct GitLab {
    pub(crate) api: Api,
}

#[derive(Deserialize)]
struct Branch {
    commit: Commit,
}

#[derive(Deserialize)]
struct Commit {
    id: String,
}

#[derive(Deserialize)]
struct Uploaded {
    full_path: String,
}

fn path_of(id: ThreadId) -> String {
    format!("/{}/{}", if id.kind == ThreadKind::Issue { "issues" } else { "merge_requests" }, id.number)
}

fn without_draft_prefix(mut title: &str) -> &str {
    while let Some(rest) = DRAFT_PREFIXES.iter().find_map(|prefix| strip_prefix_in_any_case(title, prefix)) {
        title = rest.trim_start();
    }
    title
}

/// For a query.
fn changed_since(time: Time) -> String {
    format!("state=all&{}", api::since(time - UNNOTICED_S).replace("since", "updated_after"))
}

async fn branch_head(api: &Api, branch: &str) -> Result<String> {
    let name = escaped_ref(branch)?.replace('/', "%2F");
    Ok(api.get::<Branch>(&format!("/repository/branches/{name}")).await?.commit.id)
}

impl GitLab {
    async fn title(&self, number: u64) -> Result<String> {
        Ok(self.api.get::<Issuable>(&format!("/merge_requests/{number}")).await?.title)
    }

    /// `/uploads/SECRET/NAME`, if the link has one of the forms in which GitLab names an upload.
    fn upload_path(&self, link: &str) -> Option<String> {
        let path = format!("/{}", self.api.path_on_site(link)?);
        let (_, file) = path.rsplit_once("/uploads/")?;
        let (secret, name) = file.split_once('/')?;
        let is_secret = secret.len() >= 10 && secret.chars().all(|c| c.is_ascii_hexdigit());
        let is_name = !name.is_empty() && !name.contains('/') && !name.to_ascii_lowercase().contains("%2f");
        (is_secret && is_name).then(|| format!("/uploads/{file}"))
    }
}

impl Forge for GitLab {
    fn changes(&self, since: Time) -> Call<'_, Changes> {
        Box::pin(async move {
            let query = changed_since(since);
            let list =
                |path| List { path, query: &query, fields: Some(&["iid", "updated_at"]), ..List::default() };
            let (now, requests) = self.api.read_list::<Change>(&list("/merge_requests")).await?;
            let issues = match self.api.read_list::<Change>(&list("/issues")).await {
                // Teams with another tracker turn them off.
                Err(Error::Refused(_))
                    if self.api.get::<wire::Project>("").await?.issues_access_level
                        == wire::Feature::Disabled =>
                {
                    Vec::new()
                }
                listed => listed?.1,
            };
            let latest = |change: &Change| now.min(change.updated_at.0 + UNNOTICED_S);
            let issues = issues.iter().map(|change| (ThreadId::issue(change.iid), latest(change)));
            let requests = requests.iter().map(|change| (ThreadId::pull_request(change.iid), latest(change)));
            Ok(Changes { now, threads: issues.chain(requests).collect() })
        })
    }

    fn thread(&self, id: ThreadId) -> Call<'_, Thread> {
        Box::pin(timeline::read(&self.api, id))
    }

    fn may_be_edited_after(&self, id: ThreadId, time: Time) -> Call<'_, bool> {
        Box::pin(timeline::may_be_edited_after(&self.api, id, time))
    }

    fn closing_pull_requests(&self, issue: u64) -> Call<'_, Vec<u64>> {
        Box::pin(async move {
            let project = self.api.project_id().await?;
            let all: Vec<Issuable> = self.api.list(&format!("/issues/{issue}/closed_by")).await?;
            Ok(all
                .iter()
                .filter(|one| one.state == State::Opened && one.project_id == project)
                .map(|one| one.iid)
                .collect())
        })
    }

    fn pull_requests_from<'a>(&'a self, branch: &'a str, since: Time) -> Call<'a, Vec<u64>> {
        Box::pin(async move {
            let query = format!("source_branch={}&{}", escaped(branch), changed_since(since));
            let list = List { path: "/merge_requests", query: &query, ..List::default() };
            let (_, all) = self.api.read_list::<MergeRequest>(&list).await?;
            Ok(all.iter().filter(|one| !one.is_from_fork()).map(|one| one.common.iid).collect())
        })
    }

    fn attachments(&self, _: Post) -> Call<'_, Vec<Attachment>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn attachment_url(&self, link: &str) -> Option<String> {
        Some(format!("{}/{}{}", self.api.site, self.api.repository(), self.upload_path(link)?))
    }

    /// Pages take no token. The API has only the uploads of this project, whichever the link names.
    fn download<'a>(&'a self, link: &'a str, bytes_max: usize) -> Call<'a, Vec<u8>> {
        Box::pin(async move {
            let project = self.api.project_id().await?;
            let url = self
                .upload_path(link)
                .map(|path| format!("{}/api/v4/projects/{project}{path}", self.api.site));
            self.api.download(url.as_deref(), bytes_max).await
        })
    }

    fn upload<'a>(&'a self, _: ThreadId, name: &'a str, image: &'a [u8]) -> Call<'a, Upload> {
        in_time(async move {
            let uploaded: Uploaded =
                self.api.ask("/uploads", &Request::Attach { name, content: image }).await?.parse()?;
            let path = self.api.path_on_site(&uploaded.full_path);
            let path =
                path.ok_or_else(|| Error::Refused("the forge has put the image on another server".into()))?;
            Ok(Upload::Attached(format!("{}/{path}", self.api.site)))
        })
    }

    fn comment<'a>(&'a self, thread: ThreadId, body: &'a str) -> Call<'a, u64> {
        in_time(async move {
            let path = format!("{}/notes", path_of(thread));
            Ok(writes::send(&self.api, Method::POST, &path, json!({"body": body})).await?.parse::<Id>()?.id)
        })
    }

    fn edit_comment<'a>(&'a self, thread: ThreadId, id: u64, body: &'a str) -> Call<'a, ()> {
        in_time(async move {
            let path = format!("{}/notes/{id}", path_of(thread));
            writes::send(&self.api, Method::PUT, &path, json!({"body": body})).await.map(drop)
        })
    }

    fn review<'a>(
        &'a self,
        number: u64,
        commit: &'a str,
        body: &'a str,
        comments: &'a [(Place, String)],
    ) -> Call<'a, ()> {
        in_time(writes::review(&self.api, number, commit, body, comments))
    }

    fn reply<'a>(&'a self, number: u64, to: &'a LineComment, body: &'a str) -> Call<'a, ()> {
        in_time(async move {
            let path = writes::discussion_with(&self.api, number, to.id).await? + "/notes";
            writes::send(&self.api, Method::POST, &path, json!({"body": body})).await.map(drop)
        })
    }

    fn update<'a>(&'a self, update: &'a Update) -> Call<'a, ()> {
        in_time(writes::update(&self.api, update))
    }

    fn open_pull_request<'a>(&'a self, new: &'a NewPullRequest) -> Call<'a, (u64, String)> {
        in_time(writes::open(&self.api, new))
    }

    fn edit_description<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, ()> {
        in_time(async move { writes::edit(&self.api, number, json!({"description": body})).await.map(drop) })
    }

    fn edit_title<'a>(&'a self, number: u64, title: &'a str) -> Call<'a, ()> {
        in_time(async move {
            let old = self.title(number).await?;
            let prefix = &old[..old.len() - without_draft_prefix(&old).len()];
            writes::edit(&self.api, number, json!({"title": format!("{prefix}{title}")})).await.map(drop)
        })
    }

    fn mark_ready(&self, number: u64) -> Call<'_, ()> {
        in_time(async move {
            let title = self.title(number).await?;
            let ready = match without_draft_prefix(&title) {
                ready if ready == title => return Ok(()),
                "" => "Untitled",
                ready => ready,
            };
            writes::edit(&self.api, number, json!({"title": ready})).await.map(drop)
        })
    }

    fn mark_draft<'a>(&'a self, number: u64, _base: &'a str) -> Call<'a, ()> {
        in_time(async move {
            let title = self.title(number).await?;
            if without_draft_prefix(&title) != title {
                return Ok(());
            }
            writes::edit(&self.api, number, json!({"title": format!("{} {title}", DRAFT_PREFIXES[0])}))
                .await
                .map(drop)
        })
    }

    fn start_ci(&self, number: u64) -> Call<'_, ()> {
        in_time(async move {
            self.api.post(&format!("/merge_requests/{number}/pipelines"), json!({})).await.map(drop)
        })
    }

    fn ensure_label<'a>(&'a self, name: &'a str) -> Call<'a, bool> {
        in_time(self.api.ensure_start_label(name))
    }

    fn branch_names(&self) -> Call<'_, Vec<String>> {
        Box::pin(self.api.list_names("/repository/branches"))
    }

    fn branch_head<'a>(&'a self, branch: &'a str) -> Call<'a, String> {
        Box::pin(branch_head(&self.api, branch))
    }

    fn ci_jobs<'a>(&'a self, commit: &'a str) -> Call<'a, Vec<CiJob>> {
        Box::pin(ci::jobs(&self.api, commit))
    }

    fn ci_files<'a>(&'a self, branch: &'a str) -> Call<'a, Vec<String>> {
        Box::pin(ci_files::list(&self.api, branch))
    }

    fn ci_definition<'a>(&'a self, branch: &'a str) -> Call<'a, CiDefinition> {
        Box::pin(ci::definition(&self.api, branch))
    }

    fn queued_commit(&self, number: u64) -> Call<'_, Option<String>> {
        Box::pin(ci::queued_commit(&self.api, number))
    }

    fn log<'a>(&'a self, source: &'a LogSource, bytes_max: usize) -> Call<'a, Log> {
        Box::pin(ci::log(&self.api, source, bytes_max))
    }

    fn git_login(&self, writes: bool) -> Call<'_, (String, String)> {
        Box::pin(self.api.git_login(writes))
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
}

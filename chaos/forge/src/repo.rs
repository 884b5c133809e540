//! What people do in a repository, and what they see there. It does not use the product's client, which it is to check.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};
use stratavore_forge::Address;

use crate::git::{self, Bare, Commit};
use crate::gitea::PASSWORD;
use crate::gitlab::{GROUP, Project};
use crate::{Kind, OWNER, ReviewState, Server, TestForge, USERS, fake, items, number, text, wait_for};

const CONFLICT_CHECK_WAIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub struct Repo {
    pub(crate) forge: TestForge,
    name: Arc<Mutex<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issue {
    pub number: u64,
    pub author: String,
    pub title: String,
    pub body: String,
    pub is_open: bool,
    pub labels: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comment {
    pub id: u64,
    pub author: String,
    pub body: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pull {
    pub number: u64,
    pub url: String,
    pub author: String,
    /// Without the prefix of a draft.
    pub title: String,
    pub body: String,
    pub branch: String,
    pub head: String,
    pub base: String,
    pub is_open: bool,
    pub is_draft: bool,
    pub is_merged: bool,
}

impl Repo {
    pub(crate) fn existing(forge: &TestForge, name: &str) -> Self {
        let group = if forge.kind() == Kind::GitLab { format!("{GROUP}/{OWNER}") } else { OWNER.into() };
        Self { forge: forge.clone(), name: Arc::new(format!("{group}/{name}").into()) }
    }

    pub(crate) fn create(forge: &TestForge, name: &str, files: &[(&str, &str)]) -> Self {
        let repo = Self::existing(forge, name);
        match &forge.0.server {
            Server::Gitea(_) => {
                forge.api(
                    OWNER,
                    "POST",
                    "/user/repos",
                    json!({"name": name, "private": true, "default_branch": "main"}),
                );
            }
            Server::Fake(fake) => fake.create_repository(name),
            Server::GitLab(gitlab) => gitlab.create_project(&repo.name()),
        }
        for (user, writes) in USERS {
            repo.set_writer(user, writes);
        }
        repo.commit("writer", "main", "first", files);
        wait_for("the first push to be noticed", || (repo.get("")["empty"] != true).then_some(()));
        repo
    }

    /// `OWNER/NAME`.
    pub fn name(&self) -> String {
        self.name.lock().clone()
    }

    /// For the product.
    pub fn git_url(&self) -> String {
        format!("{}/{}.git", self.forge.url(), self.name())
    }

    /// For a person's own git: with a password, and without faults.
    pub fn git_url_as(&self, user: &str) -> String {
        let password = self.forge.either(PASSWORD.to_owned(), fake::own_token(user));
        format!(
            "{}/{}.git",
            self.forge.0.front.direct_url.replace("//", &format!("//{user}:{password}@")),
            self.name()
        )
    }

    pub fn address(&self) -> Address {
        Address {
            kind: self.forge.kind(),
            api_url: self.forge.api_url(),
            repository: self.name(),
            git_url: self.git_url(),
        }
    }

    /// Any request as a user. `path` is below the repository.
    #[track_caller]
    pub fn api(&self, user: &str, method: &str, path: &str, body: Value) -> Value {
        self.forge.api(user, method, &format!("/repos/{}{path}", self.name()), body)
    }

    /// A user who is no writer is a reader.
    pub fn set_writer(&self, user: &str, writes: bool) {
        let permission = self.forge.either(["read", "write"], ["triage", "push"])[usize::from(writes)];
        self.api(OWNER, "PUT", &format!("/collaborators/{user}"), json!({"permission": permission}));
    }

    pub fn rename(&self, name: &str) {
        let renamed = self.api(OWNER, "PATCH", "", json!({"name": name}));
        *self.name.lock() = text(&renamed["full_name"]).into();
    }

    pub fn open_issue(&self, user: &str, title: &str, body: &str) -> u64 {
        number(&self.api(user, "POST", "/issues", json!({"title": title, "body": body}))["number"])
    }

    pub fn edit_body(&self, user: &str, issue: u64, body: &str) {
        self.api(user, "PATCH", &format!("/issues/{issue}"), json!({"body": body}));
    }

    pub fn edit_title(&self, user: &str, issue: u64, title: &str) {
        self.api(user, "PATCH", &format!("/issues/{issue}"), json!({"title": title}));
    }

    pub fn close(&self, user: &str, issue: u64) {
        self.api(user, "PATCH", &format!("/issues/{issue}"), json!({"state": "closed"}));
    }

    pub fn reopen(&self, user: &str, issue: u64) {
        self.api(user, "PATCH", &format!("/issues/{issue}"), json!({"state": "open"}));
    }

    pub fn delete_issue(&self, issue: u64) {
        match self.forge.kind() {
            Kind::Gitea | Kind::GitLab => {
                drop(self.api(OWNER, "DELETE", &format!("/issues/{issue}"), Value::Null))
            }
            Kind::GitHub => self.in_fake(|repository| drop(repository.issues.remove(&issue))),
        }
    }

    /// Creates the label if need be. Gitea lets no reader label, so there a reader is a writer for a moment that the product cannot see.
    pub fn label(&self, user: &str, issue: u64, label: &str) {
        if !self.labels().iter().any(|known| known == label) {
            self.api(OWNER, "POST", "/labels", json!({"name": label, "color": "00aabb"}));
        }
        let (path, body) =
            (format!("/repos/{}/issues/{issue}/labels", self.name()), json!({"labels": [label]}));
        if self.forge.try_api(user, "POST", &path, body.clone()).status != 200 {
            let _product_waits = self.forge.0.front.shared.lock();
            self.set_writer(user, true);
            self.forge.api(user, "POST", &path, body);
            self.set_writer(user, false);
        }
    }

    pub fn unlabel(&self, user: &str, issue: u64, label: &str) {
        let found =
            self.list("/labels?").into_iter().find(|known| known["name"] == label).expect("the label");
        let key = self.forge.either(found["id"].to_string(), label.to_owned());
        self.api(user, "DELETE", &format!("/issues/{issue}/labels/{key}"), Value::Null);
    }

    pub fn comment(&self, user: &str, issue: u64, body: &str) -> u64 {
        number(&self.api(user, "POST", &format!("/issues/{issue}/comments"), json!({"body": body}))["id"])
    }

    pub fn edit_comment(&self, user: &str, id: u64, body: &str) {
        self.api(user, "PATCH", &format!("/issues/comments/{id}"), json!({"body": body}));
    }

    pub fn delete_comment(&self, user: &str, id: u64) {
        self.api(user, "DELETE", &format!("/issues/comments/{id}"), Value::Null);
    }

    /// Each comment has a path, a line and a text. A negative line is on the old side. The result is for [`Self::reply`].
    pub fn review(
        &self,
        user: &str,
        pull: u64,
        verdict: ReviewState,
        body: &str,
        comments: &[(&str, i64, &str)],
    ) -> u64 {
        let event = match verdict {
            ReviewState::Approved => self.forge.either("APPROVED", "APPROVE"),
            ReviewState::ChangesRequested => "REQUEST_CHANGES",
            ReviewState::Commented => "COMMENT",
        };
        let comments = comments.iter().map(|&(path, line, body)| {
            let (position, side) =
                if line < 0 { ("old_position", "LEFT") } else { ("new_position", "RIGHT") };
            self.forge.either(
                json!({"path": path, "body": body, position: line.abs()}),
                json!({"path": path, "body": body, "line": line.abs(), "side": side}),
            )
        });
        let review = json!({"event": event, "body": body, "comments": comments.collect::<Value>()});
        number(&self.api(user, "POST", &format!("/pulls/{pull}/reviews"), review)["id"])
    }

    /// Answers the first line comment of a review.
    pub fn reply(&self, user: &str, pull: u64, review: u64, body: &str) {
        let Server::Gitea(gitea) = &self.forge.0.server else {
            let comments = self.list(&format!("/pulls/{pull}/comments?"));
            let first = comments
                .iter()
                .find(|comment| comment["pull_request_review_id"] == review)
                .expect("a comment");
            self.api(
                user,
                "POST",
                &format!("/pulls/{pull}/comments/{}/replies", first["id"]),
                json!({"body": body}),
            );
            return;
        };
        let comments = self.get(&format!("/pulls/{pull}/reviews/{review}/comments"));
        let first = items(&comments).iter().min_by_key(|comment| number(&comment["id"])).expect("a comment");
        let (side, line) =
            if first["position"] == 0 { ("previous", "original_position") } else { ("proposed", "position") };
        let fields = [
            ("origin", "timeline"),
            ("single_review", "true"),
            ("reply", &review.to_string()),
            ("path", text(&first["path"])),
            ("side", side),
            ("line", &first[line].to_string()),
            ("content", body),
        ];
        gitea.submit(user, &format!("/{}/pulls/{pull}/files/reviews/comments", self.name()), &fields);
    }

    /// Into `main`.
    pub fn open_pull(&self, user: &str, branch: &str, title: &str, body: &str) -> u64 {
        number(
            &self.api(
                user,
                "POST",
                "/pulls",
                json!({"head": branch, "base": "main", "title": title, "body": body}),
            )["number"],
        )
    }

    /// Opens many at once, from the new branches `PREFIX0`, `PREFIX1` and so on.
    pub fn open_pulls(&self, user: &str, prefix: &str, count: usize) -> Vec<u64> {
        let commit =
            self.bare().commit(user, self.head("main").as_deref(), "one of many", &[("many", prefix)]);
        let branches: Vec<_> = (0..count).map(|index| format!("{prefix}{index}")).collect();
        self.push(user, &commit, &branches, "").expect("new branches");
        branches.iter().map(|branch| self.open_pull(user, branch, branch, "")).collect()
    }

    /// With a merge commit. Waits while Gitea looks for conflicts.
    ///
    /// Gitea looks only after a push, and keeps a result that failed or was overtaken by the next push. So a long wait is answered
    /// with an empty commit on `main`, which makes it look again and leaves a real conflict in place.
    pub fn merge(&self, user: &str, pull: u64) {
        self.merge_by("merge", user, pull);
    }

    pub fn squash(&self, user: &str, pull: u64) {
        self.merge_by("squash", user, pull);
    }

    pub fn rebase(&self, user: &str, pull: u64) {
        self.merge_by("rebase", user, pull);
    }

    fn merge_by(&self, style: &str, user: &str, pull: u64) {
        let (method, body) =
            self.forge.either(("POST", json!({"Do": style})), ("PUT", json!({"merge_method": style})));
        let mut waiting_since = Instant::now();
        wait_for("the pull request to be mergeable", || {
            if waiting_since.elapsed() > CONFLICT_CHECK_WAIT {
                eprintln!("Gitea does not find #{pull} mergeable yet, and is made to look again");
                self.commit(user, "main", "Look for conflicts again", &[]);
                waiting_since = Instant::now();
            }
            let reply = self.forge.try_api(
                user,
                method,
                &format!("/repos/{}/pulls/{pull}/merge", self.name()),
                body.clone(),
            );
            assert!(
                reply.status == 200 || reply.text().contains("try again later"),
                "cannot merge: {}",
                reply.text()
            );
            (reply.status == 200).then_some(())
        });
    }

    /// Returns the commit. A new branch begins at `main`. A file that begins with `#!` is executable.
    pub fn commit(&self, user: &str, branch: &str, message: &str, files: &[(&str, &str)]) -> String {
        loop {
            let old = self.head(branch);
            let commit = self.bare().commit(
                user,
                old.clone().or_else(|| self.head("main")).as_deref(),
                message,
                files,
            );
            match self.push(user, &commit, &[branch.into()], old.as_deref().unwrap_or_default()) {
                Ok(()) => return commit,
                Err(why) => assert!(self.head(branch) != old, "cannot push: {why}"),
            }
        }
    }

    /// Replaces the branch by a commit on top of `parent`, which is any revision.
    pub fn force_commit(
        &self,
        user: &str,
        branch: &str,
        parent: &str,
        message: &str,
        files: &[(&str, &str)],
    ) -> String {
        let commit =
            self.bare().commit(user, Some(&self.bare().resolve(parent).expect("the parent")), message, files);
        self.push(user, &commit, &[branch.into()], &self.head(branch).unwrap_or_default()).expect("a push");
        commit
    }

    pub fn delete_branch(&self, user: &str, branch: &str) {
        self.push(user, "", &[branch.into()], &self.head(branch).expect("the branch")).expect("a push");
    }

    /// An empty `new` or `old` stands for no branch.
    fn push(&self, user: &str, new: &str, branches: &[String], old: &str) -> Result<(), String> {
        let refs = branches.iter().map(|branch| format!("refs/heads/{branch}"));
        if let Server::Gitea(gitea) = &self.forge.0.server {
            let _running = gitea.keep_running();
            let mut push = self.bare().command(&["push", "-q", &self.git_url_as(user)]);
            push.args(
                refs.flat_map(|name| [format!("--force-with-lease={name}:{old}"), format!("{new}:{name}")]),
            );
            return git::run(&mut push, b"").map(drop);
        }
        let updates: Vec<_> = refs.map(|name| format!("update {name} {new:0>40} {old:0>40}\n")).collect();
        git::run(&mut self.bare().command(&["update-ref", "--stdin"]), updates.concat().as_bytes())?;
        match self.forge.kind() {
            Kind::GitLab => self.in_gitlab(Project::notice_pushes),
            _ => self.in_fake(fake::Repository::notice_pushes),
        }
        Ok(())
    }

    pub fn labels(&self) -> Vec<String> {
        names(&self.list("/labels?"))
    }

    pub fn issue(&self, number: u64) -> Issue {
        issue(&self.get(&format!("/issues/{number}")))
    }

    /// Closed ones too, but no pull requests. Like all lists, the oldest first.
    pub fn issues(&self) -> Vec<Issue> {
        self.list("/issues?state=all&")
            .iter()
            .filter(|item| item["pull_request"].is_null())
            .map(issue)
            .collect()
    }

    pub fn comments(&self, issue: u64) -> Vec<Comment> {
        let comments = self.list(&format!("/issues/{issue}/comments?")).into_iter().map(|item| Comment {
            id: number(&item["id"]),
            author: text(&item["user"]["login"]).into(),
            body: text(&item["body"]).into(),
        });
        comments.collect()
    }

    pub fn pull(&self, number: u64) -> Pull {
        self.read_pull(&self.get(&format!("/pulls/{number}")))
    }

    pub fn pulls(&self) -> Vec<Pull> {
        self.list("/pulls?state=all&").iter().map(|item| self.read_pull(item)).collect()
    }

    pub fn branches(&self) -> Vec<String> {
        self.bare()
            .run(&["for-each-ref", "--format=%(refname:strip=2)", "refs/heads"])
            .lines()
            .map(String::from)
            .collect()
    }

    pub fn head(&self, branch: &str) -> Option<String> {
        self.bare().resolve(&format!("refs/heads/{branch}"))
    }

    pub fn files(&self, revision: &str) -> Vec<String> {
        self.bare()
            .run(&["ls-tree", "-rz", "--name-only", revision])
            .split_terminator('\0')
            .map(String::from)
            .collect()
    }

    pub fn file(&self, revision: &str, path: &str) -> Option<String> {
        self.bare().attempt(&["cat-file", "blob", &format!("{revision}:{path}")]).ok()
    }

    /// The commits of a branch or of a range such as `main..fix`, the newest first.
    pub fn log(&self, range: &str) -> Vec<Commit> {
        self.bare().log(range)
    }

    pub(crate) fn bare(&self) -> Bare {
        match &self.forge.0.server {
            Server::Gitea(gitea) => Bare(gitea.files.repository(&self.name())),
            Server::Fake(_) => self.in_fake(|repository| repository.git.clone()),
            Server::GitLab(_) => self.in_gitlab(|project| project.git.clone()),
        }
    }

    pub(crate) fn in_fake<T>(&self, act: impl FnOnce(&mut fake::Repository) -> T) -> T {
        let name = self.name();
        let mut state = self.forge.fake();
        let repository = state.find(&name).expect("the repository");
        repository.advance_ci();
        let result = act(repository);
        repository.react();
        result
    }

    pub(crate) fn get(&self, path: &str) -> Value {
        self.api(OWNER, "GET", path, Value::Null)
    }

    pub(crate) fn list(&self, path: &str) -> Vec<Value> {
        let mut all = BTreeMap::new();
        for page in 1.. {
            let (known, answer) = (
                all.len(),
                self.get(&format!("{path}{}=50&page={page}", self.forge.either("limit", "per_page"))),
            );
            all.extend(items(&answer).iter().map(|item| (number(&item["id"]), item.clone())));
            // Some of Gitea's lists ignore the page.
            if items(&answer).len() < 50 || all.len() == known {
                break;
            }
        }
        all.into_values().collect()
    }

    fn read_pull(&self, item: &Value) -> Pull {
        let Issue { number, author, title, body, is_open, .. } = issue(item);
        Pull {
            number,
            url: text(&item["html_url"]).into(),
            author,
            title: title.strip_prefix(self.forge.either("WIP: ", "")).unwrap_or(&title).into(),
            body,
            branch: text(&item["head"][self.forge.either("label", "ref")]).into(),
            head: text(&item["head"]["sha"]).into(),
            base: text(&item["base"]["ref"]).into(),
            is_open,
            is_draft: item["draft"] == true,
            is_merged: item["merged_at"].is_string(),
        }
    }
}

fn issue(item: &Value) -> Issue {
    Issue {
        number: number(&item["number"]),
        author: text(&item["user"]["login"]).into(),
        title: text(&item["title"]).into(),
        body: text(&item["body"]).into(),
        is_open: item["state"] == "open",
        labels: names(items(&item["labels"])),
    }
}

fn names(labels: &[Value]) -> Vec<String> {
    labels.iter().map(|label| text(&label["name"]).into()).collect()
}

//! A project: its members, settings, repository and uploads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::threads::Thread;
use super::{Call, MAINTAINER, Outcome, Pipelines, REPORTER, failure, name_of, not_found, user, word};
use crate::fake::{merged, new_id};
use crate::git::Bare;
use crate::{OWNER, Reply, Request, text};

const PROTECTED: &str =
    "echo GitLab: You are not allowed to push code to protected branches on this project. >&2; exit 1";
const SIGNED: &str = r#"git -c gpg.ssh.allowedSignersFile=../signers log --format='%G? %GS %ce' "$3" --not --all |
  awk '$1 != "G" || $2 != $3 { exit 1 }' || { echo GitLab: Commit must be signed >&2; exit 1; }
"#;

/// The public fields are what its owner sets on GitLab's pages.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Project {
    /// As `GET /projects/:id` has them.
    pub fields: Value,
    /// Their access levels.
    pub members: BTreeMap<String, u64>,
    /// The free plan has one assignee and one reviewer, and no rules for pushes or approvals.
    pub is_free: bool,
    pub approvals_required: u64,
    /// GitLab counts issues and merge requests apart. Without this, each skips the numbers of the other, so that a test of all forges can
    /// name a thread by its number alone.
    pub repeats_numbers: bool,
    pub pipelines: Pipelines,
    #[serde(skip)]
    pub(super) engine: Option<super::engine::Engine>,
    site: String,
    /// The present one first.
    pub(super) paths: Vec<String>,
    #[serde(skip)]
    pub(crate) git: Bare,
    pub(super) heads: BTreeMap<String, String>,
    protected: BTreeSet<String>,
    needs_signatures: bool,
    pub(super) labels: Vec<Value>,
    pub(super) issues: BTreeMap<u64, Thread>,
    pub(super) merge_requests: BTreeMap<u64, Thread>,
    /// By `issues` and `merge_requests`.
    pub(super) last_numbers: BTreeMap<String, u64>,
    /// By `/uploads/SECRET/NAME`.
    pub(super) uploads: BTreeMap<String, Vec<u8>>,
}

impl std::fmt::Debug for Project {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url())
    }
}

impl Project {
    pub(super) fn create(dir: &Path, site: &str, path: &str) -> Self {
        let id = new_id();
        let git = Bare(dir.join(id.to_string()));
        fs::create_dir_all(git.0.join("hooks")).expect("a directory");
        git.run(&["init", "-q", "--bare", "--template=", "-b", "main"]);
        let fields = json!({
            "id": id, "default_branch": "main", "visibility": "private", "archived": false, "ci_config_path": "",
            "issues_access_level": "enabled", "merge_requests_access_level": "enabled", "builds_access_level": "enabled",
            "issues_enabled": true, "merge_requests_enabled": true, "merge_method": "merge", "squash_option": "default_off",
            "only_allow_merge_if_pipeline_succeeds": false, "remove_source_branch_after_merge": true,
            "enforce_auth_checks_on_uploads": true,
        });
        Self {
            fields,
            members: [(OWNER.into(), 50)].into(),
            pipelines: Pipelines::new(id, format!("{site}/{path}")),
            site: site.into(),
            paths: vec![path.into()],
            git,
            ..Self::default()
        }
    }

    pub(super) fn url(&self) -> String {
        format!("{}/{}", self.site, self.paths[0])
    }

    pub(super) fn is_visible_to(&self, user: &str) -> bool {
        self.fields["visibility"] != "private" || self.members.contains_key(user)
    }

    pub(super) fn require(&self, user: &str, level: u64) -> Result<(), Box<Reply>> {
        if self.members.get(user) >= Some(&level) { Ok(()) } else { Err(failure(403, "403 Forbidden")) }
    }

    pub(super) fn require_feature(&self, name: &str) -> Result<(), Box<Reply>> {
        let is_off = self.fields[format!("{name}_access_level")] == "disabled";
        if is_off { Err(failure(403, "403 Forbidden")) } else { Ok(()) }
    }

    pub(super) fn redirect_old_path(&self, name: &str, request: &Request) -> Result<(), Box<Reply>> {
        if !self.paths[1..].iter().any(|old| old.eq_ignore_ascii_case(name)) {
            return Ok(());
        }
        if request.method != "GET" {
            return Err(failure(405, "Non GET methods are not allowed for moved projects"));
        }
        let rest = String::from_iter(request.path.split('/').skip(5).flat_map(|part| ["/", part]));
        let target = format!("{}/api/v4/projects/{}{rest}?{}", self.site, self.fields["id"], request.query);
        Err(Reply::new(301, "This resource has been moved permanently").with("location", target).into())
    }

    pub(crate) fn protect(&mut self, pattern: &str, is_protected: bool) {
        self.protected.remove(pattern);
        self.protected.extend(is_protected.then(|| pattern.to_owned()));
        self.write_hook();
    }

    /// A push rule holds for all branches.
    pub(crate) fn require_signatures(&mut self) {
        self.needs_signatures = true;
        self.write_hook();
    }

    fn write_hook(&self) {
        let cases = self
            .protected
            .iter()
            .map(|pattern| format!("case $1 in refs/heads/{pattern}) {PROTECTED} ;; esac\n"));
        let checks = String::from_iter(cases.chain(self.needs_signatures.then(|| SIGNED.into())));
        let hook = self.git.0.join("hooks/update");
        fs::write(&hook, format!("#!/bin/sh\n{checks}")).expect("a hook");
        fs::set_permissions(hook, fs::Permissions::from_mode(0o755)).expect("a hook");
    }

    pub(crate) fn upload(&mut self, name: &str, content: Vec<u8>) -> String {
        let url = format!("/uploads/{:032x}/{name}", new_id());
        self.uploads.insert(url.clone(), content);
        url
    }

    fn take_upload(&mut self, body: &[u8]) -> Option<Value> {
        let start = body.windows(4).position(|bytes| bytes == b"\r\n\r\n")?;
        let end = body.windows(4).rposition(|bytes| bytes == b"\r\n--")?;
        let head = String::from_utf8_lossy(&body[..start]);
        let name = head.split_once(" name=\"file\"; filename=\"")?.1.split_once('"')?.0;
        let url = self.upload(name, body[start + 4..end].into());
        let full_path = format!("/-/project/{}{url}", self.fields["id"]);
        Some(
            json!({"id": new_id(), "alt": name, "url": url, "full_path": full_path, "markdown": format!("![{name}]({url})")}),
        )
    }

    /// Letter case counts.
    pub(super) fn label(&mut self, name: &str) -> Value {
        self.labels.iter().find(|label| label["name"] == name).cloned().unwrap_or_else(|| {
            let label = json!({"id": new_id(), "name": name, "color": "#6699cc"});
            self.labels.push(label.clone());
            label
        })
    }

    pub(super) fn answer(&mut self, call: &Call<'_>, path: &[&str]) -> Outcome {
        match *path {
            [] => {
                let url = self.url();
                let names = json!({"path_with_namespace": self.paths[0], "http_url_to_repo": format!("{url}.git"), "web_url": url});
                Ok(merged(self.fields.clone(), names))
            }
            ["members", "all", id] => {
                let member = name_of(id).and_then(|name| self.members.get_key_value(name));
                let (name, level) = member.ok_or_else(|| failure(404, "404 Not found"))?;
                Ok(merged(user(name), json!({"access_level": level})))
            }
            ["labels"] if call.method() == "GET" => Ok(json!(self.labels)),
            ["labels"] => {
                self.require(call.user, REPORTER)?;
                if self.labels.iter().any(|label| label["name"] == call.params["name"]) {
                    Err(failure(409, "Label already exists"))
                } else if text(&call.params["color"]).starts_with('#') {
                    Ok(self.label(text(&call.params["name"])))
                } else {
                    Err(failure(400, json!({"color": ["must be a valid color code"]})))
                }
            }
            ["protected_branches"] => {
                let rule = |(id, name)| json!({"id": id, "name": name, "allow_force_push": false, "push_access_levels": [{"access_level": 0}]});
                Ok(self.protected.iter().enumerate().map(rule).collect())
            }
            ["push_rule" | "approval_rules"] if self.is_free => Err(super::no_route()),
            ["push_rule"] => {
                self.require(call.user, MAINTAINER)?;
                Ok(json!(
                    self.needs_signatures
                        .then(|| json!({"reject_unsigned_commits": true, "commit_message_regex": ""}))
                ))
            }
            ["approval_rules"] => Ok(
                json!([{"id": 1, "approvals_required": self.approvals_required, "protected_branches": []}]),
            ),
            ["uploads"] => {
                self.take_upload(&call.request.body).ok_or_else(|| failure(400, "file is missing"))
            }
            ["uploads", secret, name] => {
                let content = self
                    .uploads
                    .get(&format!("/uploads/{secret}/{name}"))
                    .ok_or_else(|| not_found("File"))?;
                Err(Reply::new(200, content.clone()).with("content-disposition", "attachment").into())
            }
            ["repository", ref rest @ ..] => self.answer_repository(call, rest),
            ["merge_requests", iid, "pipelines"] if call.method() == "POST" => {
                self.require(call.user, super::DEVELOPER)?;
                let iid = iid.parse::<u64>().unwrap_or_default();
                self.merge_requests.get(&iid).ok_or_else(|| not_found("Merge request"))?;
                self.run_pipeline(iid);
                Ok(self.pipelines.list(|_| true)[0].take())
            }
            [kind @ ("issues" | "merge_requests"), ref rest @ ..] => self.answer_threads(call, kind, rest),
            ["statuses", sha] => {
                self.require_feature("builds")?;
                self.require(call.user, super::DEVELOPER)?;
                self.commit(sha)?;
                let branches = self.git.run(&["branch", "--format=%(refname:short)", "--contains", sha]);
                self.pipelines.set_status(call, sha, branches.lines().next())
            }
            ["ci", "lint"]
                if let Some(lint) = self.lint(call.params["content_ref"].as_str().unwrap_or("main")) =>
            {
                Ok(lint)
            }
            _ => self.require_feature("builds").and_then(|()| self.pipelines.answer(call, path)),
        }
    }

    fn commit(&self, name: &str) -> Outcome {
        let ids = self
            .git
            .attempt(&["rev-list", "-1", "--parents", name, "--"])
            .map_err(|_| not_found("Commit"))?;
        let ids = Vec::from_iter(ids.split_whitespace());
        Ok(json!({"id": ids[0], "parent_ids": ids[1..]}))
    }

    fn answer_repository(&self, call: &Call<'_>, path: &[&str]) -> Outcome {
        match *path {
            ["branches", name] => Ok(
                json!({"name": name, "commit": {"id": self.heads.get(name).ok_or_else(|| not_found("Branch"))?}}),
            ),
            ["files", file, "raw"] => {
                let revision = call.params.get("ref").map_or_else(|| "HEAD".into(), word);
                let content = self.git.attempt(&["cat-file", "blob", &format!("{revision}:{file}")]);
                Err(Reply::new(200, content.map_err(|_| not_found("File"))?).into())
            }
            ["commits", sha] => self.commit(sha),
            ["commits", sha, "statuses"] => {
                self.require_feature("builds").map(|()| self.pipelines.statuses(call, sha))
            }
            ["commits", sha, "merge_requests"] => {
                let has_it = |thread: &&Thread| {
                    thread.versions.iter().any(|version| version["head_commit_sha"] == sha)
                };
                Ok(self.merge_requests.values().filter(has_it).map(|thread| thread.fields.clone()).collect())
            }
            _ => Err(super::no_route()),
        }
    }
}

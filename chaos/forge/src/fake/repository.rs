//! A repository of the fake, with its collaborators, branches and CI results.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::issues::Issue;
use super::logins::{APP_USER, Login};
use super::{Call, Failure, Outcome, created, merged, new_id, not_found, require, user};
use crate::git::Bare;
use crate::{OWNER, Reply, text};

#[derive(Serialize, Deserialize)]
pub(crate) struct Repository {
    pub(super) id: u64,
    site: String,
    /// Each `OWNER/NAME` that it has had, the present one first.
    pub(super) names: Vec<String>,
    #[serde(skip)]
    pub(crate) git: Bare,
    pub(super) heads: BTreeMap<String, String>,
    protected: BTreeSet<String>,
    /// With whether each may write.
    collaborators: BTreeMap<String, bool>,
    pub(super) labels: Vec<Value>,
    pub(crate) issues: BTreeMap<u64, Issue>,
    pub(super) last_number: u64,
    /// By commit and context.
    statuses: BTreeMap<String, BTreeMap<String, Value>>,
    /// Each with its log. It is the only job of a workflow run with the same id.
    #[serde(skip)]
    pub(super) jobs: BTreeMap<u64, (Value, Reply)>,
}

impl Repository {
    pub(super) fn create(dir: &Path, site: &str, name: &str) -> Self {
        let id = new_id();
        let git = Bare(dir.join(id.to_string()));
        fs::create_dir_all(git.0.join("hooks")).expect("a directory");
        git.run(&["init", "-q", "--bare", "--template=", "-b", "main"]);
        Self {
            id,
            site: site.into(),
            names: vec![format!("{OWNER}/{name}")],
            git,
            heads: BTreeMap::new(),
            protected: BTreeSet::new(),
            collaborators: [(OWNER.into(), true)].into(),
            labels: Vec::new(),
            issues: BTreeMap::new(),
            last_number: 0,
            statuses: BTreeMap::new(),
            jobs: BTreeMap::new(),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.names[0]
    }

    pub(super) fn url(&self) -> String {
        format!("{}/{}", self.site, self.name())
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "id": self.id, "name": self.name()[OWNER.len() + 1..], "full_name": self.name(), "owner": user(OWNER),
            "private": true, "html_url": self.url(), "default_branch": "main", "has_issues": true, "archived": false,
        })
    }

    pub(super) fn is_visible_to(&self, login: &Login) -> bool {
        (login.user == APP_USER || self.collaborators.contains_key(&login.user))
            && login.repository_ids.as_array().is_none_or(|ids| ids.contains(&json!(self.id)))
            && login.scopes.as_ref().is_none_or(|scopes| scopes.split(", ").any(|scope| scope == "repo"))
    }

    pub(super) fn require_writer(&self, login: &Login) -> Result<(), Failure> {
        require(
            login.user == APP_USER || self.collaborators.get(&login.user) == Some(&true),
            403,
            "Must have push access",
        )
    }

    pub(crate) fn protect(&mut self, pattern: &str, is_protected: bool) {
        self.protected.remove(pattern);
        self.protected.extend(is_protected.then(|| pattern.to_owned()));
        let refusal = "echo \"error: GH006: Protected branch update failed for $1.\" >&2; exit 1";
        let cases: Vec<_> =
            self.protected.iter().map(|pattern| format!("refs/heads/{pattern}) {refusal};;\n")).collect();
        let hook = self.git.0.join("hooks/update");
        fs::write(&hook, format!("#!/bin/sh\ncase $1 in\n{}esac\n", cases.concat())).expect("a hook");
        fs::set_permissions(hook, fs::Permissions::from_mode(0o755)).expect("a hook");
    }

    pub(crate) fn add_job(&mut self, commit: &str, name: &str, conclusion: Option<&str>, log: Reply) {
        let (id, status) = (new_id(), if conclusion.is_some() { "completed" } else { "in_progress" });
        self.jobs.insert(id, (json!({"id": id, "head_sha": commit, "name": name, "status": status, "conclusion": conclusion}), log));
    }

    pub(super) fn answer(&mut self, call: &Call<'_>) -> Outcome {
        require(
            call.request.method == "GET" || call.login.user == OWNER,
            403,
            "Must have admin rights to Repository.",
        )?;
        let body = match call.operation.id() {
            "repos/get" => {
                // For an App, GitHub reports no rights here.
                let writes = self.collaborators.get(&call.login.user);
                let rights = json!({"admin": call.login.user == OWNER, "push": writes == Some(&true), "pull": writes.is_some()});
                merged(self.json(), json!({"permissions": rights}))
            }
            "repos/update" => {
                self.names.splice(..0, call.body["name"].as_str().map(|name| format!("{OWNER}/{name}")));
                self.json()
            }
            "repos/add-collaborator" => {
                self.collaborators.insert(call.argument("username"), call.body["permission"] == "push");
                return Ok((204, Value::Null));
            }
            "repos/get-collaborator-permission-level" => {
                self.require_writer(&call.login)?;
                let name = call.argument("username").to_lowercase();
                let (permission, role) = match self.collaborators.get(&name) {
                    _ if name == OWNER => ("admin", "admin"),
                    _ if name == APP_USER => ("none", ""),
                    Some(true) => ("write", "write"),
                    Some(false) => ("read", "triage"),
                    None => return Err((404, format!("{name} is not a user"))),
                };
                json!({"permission": permission, "role_name": role, "user": user(&name)})
            }
            "git/get-ref" => {
                let name = call.argument("ref");
                let head = name
                    .strip_prefix("heads/")
                    .and_then(|branch| self.heads.get(branch))
                    .ok_or_else(not_found)?;
                json!({"ref": format!("refs/{name}"), "object": {"type": "commit", "sha": head}})
            }
            _ => return Err(unserved()),
        };
        Ok((200, body))
    }

    pub(super) fn answer_ci(&mut self, call: &Call<'_>) -> Outcome {
        let name = call.request.parameter("head_sha").unwrap_or_else(|| call.argument("ref"));
        let commit = self.heads.get(&name).unwrap_or(&name);
        let jobs =
            self.jobs.values().rev().map(|(job, _)| job).filter(|job| job["head_sha"] == *commit).cloned();
        let counted = |key: &str, list: Vec<Value>| json!({"total_count": list.len(), key: list});
        let body = match call.operation.id() {
            "repos/create-commit-status" => {
                self.require_writer(&call.login)?;
                let status = created(call.body.clone());
                self.statuses
                    .entry(call.argument("sha"))
                    .or_default()
                    .insert(text(&status["context"]).into(), status.clone());
                return Ok((201, status));
            }
            "repos/get-combined-status-for-ref" => {
                let all: Vec<_> =
                    self.statuses.get(commit).into_iter().flat_map(BTreeMap::values).cloned().collect();
                let worst = ["failure", "pending", "success"]
                    .into_iter()
                    .find(|state| all.iter().any(|one| one["state"] == *state));
                merged(
                    counted("statuses", all),
                    json!({"sha": commit, "state": worst.unwrap_or("pending"), "repository": self.json()}),
                )
            }
            "checks/list-for-ref" => counted(
                "check_runs",
                jobs.map(|job| merged(job, json!({"app": {"slug": "github-actions"}}))).collect(),
            ),
            "actions/list-workflow-runs-for-repo" => counted("workflow_runs", jobs.collect()),
            "actions/list-jobs-for-workflow-run" => {
                let (job, _) =
                    call.number("run_id").and_then(|id| self.jobs.get(&id)).ok_or_else(not_found)?;
                counted("jobs", vec![merged(job.clone(), json!({"run_id": job["id"]}))])
            }
            _ => return Err(unserved()),
        };
        Ok((200, body))
    }
}

/// No operation describes this status, so it also counts as a violation.
pub(super) fn unserved() -> Failure {
    (501, "the fake does not serve this".into())
}

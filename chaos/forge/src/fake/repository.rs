//! A repository of the fake, with its collaborators, branches and CI results.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::issues::Issue;
use super::logins::{APP_USER, Login};
use super::{Call, Failure, Outcome, merged, new_id, not_found, require, user};
use crate::git::Bare;
use crate::{OWNER, text};

#[derive(Serialize, Deserialize)]
pub(crate) struct Repository {
    pub(super) id: u64,
    site: String,
    /// Each `OWNER/NAME` that it has had, the present one first.
    pub(super) names: Vec<String>,
    #[serde(skip)]
    pub(crate) git: Bare,
    pub(super) heads: BTreeMap<String, String>,
    pub(super) protected: BTreeSet<String>,
    /// The rules of rulesets, each with the pattern of its branches.
    #[serde(default)]
    pub(super) rules: Vec<(String, Value)>,
    #[serde(default)]
    pub(super) refused_merge_methods: BTreeSet<String>,
    /// With whether each may write.
    pub(super) collaborators: BTreeMap<String, bool>,
    pub(super) labels: Vec<Value>,
    pub(crate) issues: BTreeMap<u64, Issue>,
    pub(super) last_number: u64,
    /// By commit and context.
    pub(super) statuses: BTreeMap<String, BTreeMap<String, Value>>,
    #[serde(skip)]
    pub(super) runs: Vec<super::actions::Run>,
    /// Those of other apps than Actions.
    #[serde(skip)]
    pub(super) check_runs: Vec<Value>,
    #[serde(skip)]
    pub(super) engine: Option<super::engine::Engine>,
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
            runs: Vec::new(),
            check_runs: Vec::new(),
            engine: None,
            rules: Vec::new(),
            refused_merge_methods: BTreeSet::new(),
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

    fn create_object(&self, call: &Call<'_>) -> Outcome {
        self.require_writer(&call.login)?;
        let body = &call.body;
        let git = |args: &[&str], input: &[u8]| {
            crate::git::run(&mut self.git.command(args), input)
                .map(|id| json!({"sha": String::from_utf8_lossy(&id).trim()}))
                .map_err(|why| (422, why))
        };
        let entry = |item: &Value| {
            format!(
                "{} {} {}\t{}\n",
                text(&item["mode"]),
                text(&item["type"]),
                text(&item["sha"]),
                text(&item["path"])
            )
        };
        let made = match call.operation.id() {
            "git/create-blob" => git(
                &["hash-object", "-w", "--stdin"],
                &data_encoding::BASE64.decode(text(&body["content"]).as_bytes()).expect("base64"),
            )?,
            "git/create-tree" => {
                git(&["mktree"], String::from_iter(crate::items(&body["tree"]).iter().map(entry)).as_bytes())?
            }
            "git/create-commit" => {
                git(&["commit-tree", text(&body["tree"])], text(&body["message"]).as_bytes())?
            }
            _ => {
                require(
                    text(&body["ref"]).matches('/').count() >= 2,
                    422,
                    "Reference name must contain at least three slash-separated components.",
                )?;
                git(&["update-ref", text(&body["ref"]), text(&body["sha"]), ""], b"")
                    .map(|_| json!({"ref": body["ref"], "object": {"sha": body["sha"]}}))?
            }
        };
        Ok((201, made))
    }

    pub(super) fn answer(&mut self, call: &Call<'_>) -> Outcome {
        if call.operation.id().starts_with("git/create-") {
            return self.create_object(call);
        }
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
                merged(merged(self.json(), self.merge_settings(&call.login)), json!({"permissions": rights}))
            }
            "repos/update" => {
                self.update_merge_settings(&call.body);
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
                    .map_or_else(
                        || self.git.resolve(&format!("refs/{name}")),
                        |branch| self.heads.get(branch).cloned(),
                    )
                    .ok_or_else(not_found)?;
                json!({"ref": format!("refs/{name}"), "object": {"type": "commit", "sha": head}})
            }
            _ => return self.answer_rules(call),
        };
        Ok((200, body))
    }
}

/// No operation describes this status, so it also counts as a violation.
pub(super) fn unserved() -> Failure {
    (501, "the fake does not serve this".into())
}

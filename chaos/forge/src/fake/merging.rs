//! A repository's merge methods, and the commits that each of them makes.

use serde_json::{Map, Value, json};

use super::logins::Login;
use super::{Failure, Repository, require};
use crate::git::Bare;
use crate::{items, text};

/// Each method with its setting, and how a refusal calls it. AnandChowdhary/dependabot-pr-action#17 shows the status and the words.
const METHODS: [(&str, &str, &str); 3] = [
    ("merge", "allow_merge_commit", "Merge commits"),
    ("squash", "allow_squash_merge", "Squash merges"),
    ("rebase", "allow_rebase_merge", "Rebase merges"),
];

impl Repository {
    /// Only a login that may write the contents sees them (<https://docs.github.com/en/rest/repos/repos#get-a-repository>).
    pub(super) fn merge_settings(&self, login: &Login) -> Value {
        let mut settings = Map::new();
        if login.may("contents", true) && self.require_writer(login).is_ok() {
            for (method, setting, _) in METHODS {
                settings.insert(setting.into(), json!(!self.refused_merge_methods.contains(method)));
            }
        }
        Value::Object(settings)
    }

    pub(super) fn update_merge_settings(&mut self, body: &Value) {
        for (method, setting, _) in METHODS {
            match body[setting].as_bool() {
                Some(true) => _ = self.refused_merge_methods.remove(method),
                Some(false) => _ = self.refused_merge_methods.insert(method.into()),
                None => {}
            }
        }
    }

    /// The new tip of the branch `base` once `head` is merged into it. `method` is as in the request.
    pub(super) fn merge_by(
        &self,
        method: &Value,
        base: &str,
        head: &str,
        message: &str,
    ) -> Result<String, Failure> {
        let method = method.as_str().unwrap_or("merge");
        let (_, _, name) =
            METHODS.into_iter().find(|(known, ..)| *known == method).expect("a described method");
        let forbids = |rule: &&Value| match text(&rule["type"]) {
            "required_linear_history" => method == "merge",
            _ => rule["parameters"]
                .get("allowed_merge_methods")
                .is_some_and(|allowed| !items(allowed).contains(&json!(method))),
        };
        let is_allowed =
            !self.refused_merge_methods.contains(method) && !self.rules_of(base).iter().any(forbids);
        require(is_allowed, 405, &format!("{name} are not allowed on this repository."))?;

        let tip = self.heads[base].as_str();
        let tree = self.git.attempt(&["merge-tree", "--write-tree", tip, head]);
        let tree = tree.map_err(|_| (405, "Pull Request is not mergeable".to_owned()))?;
        let commit = ["commit-tree", tree.trim(), "-m", message, "-p", tip];
        match method {
            "merge" => Ok(self.git.run(&[&commit[..], &["-p", head]].concat())),
            "squash" => Ok(self.git.run(&commit)),
            _ => rebase(&self.git, tip, head).ok_or_else(|| (405, "This branch can't be rebased".into())),
        }
    }
}

/// Applies each commit but the merges. So a conflict that a merge has resolved comes back, and `None` is returned.
fn rebase(git: &Bare, onto: &str, head: &str) -> Option<String> {
    let mut tip = onto.to_owned();
    for commit in git.log(&format!("{onto}..{head}")).into_iter().rev() {
        let [parent] = &commit.parents[..] else { continue };
        let files = git.run(&["commit-tree", &format!("{tip}^{{tree}}"), "-m", "onto", "-p", parent]);
        let tree = git.attempt(&["merge-tree", "--write-tree", &files, &commit.id]).ok()?;
        let (name, email) = commit.author.trim_end_matches('>').split_once(" <").expect("an author");
        let author = [format!("author.name={name}"), format!("author.email={email}")];
        let copy = ["commit-tree", tree.trim(), "-m", &commit.message, "-p", &tip];
        tip = git.run(&[&["-c", &author[0], "-c", &author[1]][..], &copy].concat());
    }
    Some(tip)
}

//! Rulesets and protected branches, which git's `update` hook enforces.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use super::repository::unserved;
use super::{Call, Outcome, Repository, not_found};
use crate::text;

/// The server sets `SCOPES` for a classic token. A signature counts if its key is that of the committer's account.
const HOOK: &str = r#"#!/bin/sh
refuse() { echo "error: $*" >&2; exit 1; }
new() { git "$@" "$tip" --not --all; }
tip=$3
case ${SCOPES:-workflow} in *workflow*) ;; *)
  new log --format= --name-only | grep -q ^.github/workflows/ &&
    refuse 'refusing to allow a Personal Access Token to create or update workflow without `workflow` scope'
esac
protected() { refuse "GH006: Protected branch update failed for $1."; }
required_signatures() {
  new -c gpg.ssh.allowedSignersFile=../signers log --format='%G? %GS %ce' | awk '$1 != "G" || $2 != $3 { exit 1 }' ||
    refuse "GH013: Repository rule violations found for $1. Commits must have verified signatures."
}
non_fast_forward() {
  case $2 in 0000000*) ;; *) git merge-base --is-ancestor "$2" "$3" || refuse "GH013: Cannot force-push to this branch" ;; esac
}
"#;

fn matches(pattern: &str, branch: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == branch, |start| branch.starts_with(start))
}

impl Repository {
    pub(crate) fn protect(&mut self, pattern: &str, is_protected: bool) {
        self.protected.remove(pattern);
        self.protected.extend(is_protected.then(|| pattern.to_owned()));
        self.write_hook();
    }

    pub(crate) fn add_rule(&mut self, pattern: &str, rule: Value) {
        self.rules.push((pattern.into(), rule));
        self.write_hook();
    }

    pub(super) fn write_hook(&self) {
        let rules = self
            .rules
            .iter()
            .map(|(pattern, rule)| (pattern, text(&rule["type"])))
            .filter(|(_, kind)| HOOK.contains(&format!("\n{kind}()")));
        let all = self.protected.iter().map(|pattern| (pattern, "protected")).chain(rules);
        let calls =
            String::from_iter(all.map(|(pattern, check)| {
                format!("case $1 in refs/heads/{pattern}) {check} \"$@\" ;; esac\n")
            }));
        let hook = self.git.0.join("hooks/update");
        fs::write(&hook, format!("{HOOK}{calls}exit 0\n")).expect("a hook");
        fs::set_permissions(hook, fs::Permissions::from_mode(0o755)).expect("a hook");
    }

    pub(super) fn answer_rules(&self, call: &Call<'_>) -> Outcome {
        let branch = call.argument("branch");
        let rules = Vec::from_iter(
            self.rules.iter().filter(|(pattern, _)| matches(pattern, &branch)).map(|(_, rule)| rule),
        );
        let is_protected = self.protected.iter().any(|pattern| matches(pattern, &branch));
        match call.operation.id() {
            "repos/get-branch-rules" => Ok((200, json!(rules))),
            "repos/get-branch" => {
                let head = self.heads.get(&branch).ok_or_else(not_found)?;
                Ok((
                    200,
                    json!({"name": branch, "commit": {"sha": head}, "protected": is_protected || !rules.is_empty(), "protection": {"enabled": is_protected}}),
                ))
            }
            // As for everybody but an admin.
            "repos/get-branch-protection" => Err(not_found()),
            _ => Err(unserved()),
        }
    }
}

//! Rulesets and protected branches, which git's `update` hook enforces.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use super::repository::unserved;
use super::{Call, Outcome, Repository, not_found};
use crate::text;

/// The server sets `LOGIN` and `LACKS` for a login that may not change workflows. Such a login can push a workflow only if another branch
/// has the same path with the same content (<https://docs.github.com/en/apps/oauth-apps/building-oauth-apps/scopes-for-oauth-apps>).
/// The words are those in kbrashears5/github-action-file-sync#18 and aormsby/Fork-Sync-With-Upstream-action#12, and for a linear
/// history in peter-evans/create-pull-request#4428.
///
/// A signature counts if its key is that of the committer's account.
const HOOK: &str = r#"#!/bin/sh
refuse() { echo "error: $*" >&2; exit 1; }
new() { git "$@" "$tip" --not --all; }
tip=$3
workflows() { git ls-tree -r "$1" .github/workflows/ 2>/dev/null; }
if [ -n "$LACKS" ] && [ -n "$(workflows "$tip")" ]; then
  known=$(for head in $(git for-each-ref --format='%(objectname)' refs/heads); do workflows "$head"; done)
  path=$(workflows "$tip" | grep -vxF "$known" | head -n 1 | cut -f 2)
  [ -z "$path" ] || refuse "refusing to allow $LOGIN to create or update workflow \`$path\` without $LACKS"
fi
required_linear_history() {
  [ -z "$(new rev-list --merges)" ] || refuse "GH013: Repository rule violations found for $1. This branch must not contain merge commits."
}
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

    pub(super) fn rules_of(&self, branch: &str) -> Vec<&Value> {
        self.rules.iter().filter(|(pattern, _)| matches(pattern, branch)).map(|(_, rule)| rule).collect()
    }

    pub(super) fn answer_rules(&self, call: &Call<'_>) -> Outcome {
        let branch = call.argument("branch");
        let rules = self.rules_of(&branch);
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

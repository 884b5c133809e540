//! The service pre-commit.ci runs a repository's hooks on every pull request, without any workflow.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::Gate;
use crate::pattern::is_in;
use crate::tree::{Tree, items, texts};

pub(crate) const FILE: &str = ".pre-commit-config.yaml";

/// `None` unless the file's `ci` section or a badge shows that the service is in use, and none of the `other` gates runs the hooks.
pub(crate) fn gate(tree: &Tree<'_>, other: &[Gate]) -> Option<Gate> {
    let top = tree.top();
    let is_run = |gate: &Gate| ["pre-commit run", "prek run"].iter().any(|run| gate.command.contains(run));
    if !top.has(FILE) || other.iter().any(is_run) {
        return None;
    }
    let config = top.data(FILE);
    let mut readmes =
        top.files().filter(|path| !path.contains('/') && is_in(path, "README* readme* Readme*"));
    if config.get("ci").is_none() && !readmes.any(|name| top.text(name).contains("results.pre-commit.ci")) {
        return None;
    }
    top.uses(FILE);
    let runs_at_commit = |hook: &&Value| {
        let stages = hook.get("stages").or_else(|| config.get("default_stages"));
        stages.is_none_or(|stages| texts(stages).any(|stage| is_in(stage, "commit pre-commit")))
    };
    let hooks = items(&config["repos"]).iter().flat_map(|source| items(&source["hooks"]));
    let mut ids = BTreeSet::from_iter(hooks.filter(runs_at_commit).filter_map(|hook| hook["id"].as_str()));
    for skipped in texts(&config["ci"]["skip"]) {
        ids.remove(skipped);
    }
    (!ids.is_empty()).then(|| Gate::of_hooks(&Vec::from_iter(ids)))
}

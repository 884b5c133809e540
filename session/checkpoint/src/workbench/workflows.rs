//! Explains why GitHub refuses a push by a login that may not change workflows.
//!
//! GitHub takes a workflow from such a login only if [another branch has the identical file]. So it also refuses a branch that has
//! touched no workflow, once its base has changed one.
//!
//! [another branch has the identical file]: https://docs.github.com/en/apps/oauth-apps/building-oauth-apps/scopes-for-oauth-apps

use std::collections::BTreeSet;

use super::merge_base;
use crate::delivery::differences;
use crate::error::Result;
use crate::git::lossy_string;
use crate::store::Store;

const DIR: &str = ".github/workflows/";
/// GitHub names the kind of login before this, and the missing scope or permission after it.
const REFUSAL: &str = "to create or update workflow";
const TIMEOUT: &str = "Unable to determine if workflow can be created or updated";

/// Why GitHub has refused a push for its workflows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkflowRefusal {
    /// The push itself changes these workflows.
    Changed(Vec<String>),
    /// The base has changed workflows since the branch has left it.
    Outdated,
    /// GitHub's own check has timed out.
    TimedOut,
    /// Neither the push nor the base accounts for it.
    Unexplained,
}

pub(super) fn is_refusal(answer: &str) -> bool {
    (answer.contains("refusing to allow") && answer.contains(REFUSAL)) || answer.contains(TIMEOUT)
}

fn changed(store: &Store, from: &str, to: &str) -> Result<BTreeSet<String>> {
    let paths = differences(store, &[from, to])?.into_iter().map(|change| lossy_string(&change.new.path));
    Ok(paths.filter(|path| path.starts_with(DIR)).collect())
}

/// `commit` was to replace `over`. `base` is the tip of the branch that the session can be brought up to date with.
pub(super) fn explain(
    store: &Store,
    answer: &str,
    commit: &str,
    over: Option<&str>,
    base: Option<&str>,
) -> Result<WorkflowRefusal> {
    if answer.contains(TIMEOUT) {
        return Ok(WorkflowRefusal::TimedOut);
    }
    let Some(base) = base else { return Ok(WorkflowRefusal::Unexplained) };
    let Some(fork) = merge_base(store, commit, base)? else { return Ok(WorkflowRefusal::Unexplained) };
    let mut own = changed(store, &fork, commit)?;
    if let Some(over) = over {
        // A person may have pushed a workflow to the branch.
        own = &own & &changed(store, over, commit)?;
    }
    let is_own_named = own.iter().any(|path| answer.contains(&format!("`{path}`")));
    Ok(if !is_own_named && !changed(store, &fork, base)?.is_empty() {
        WorkflowRefusal::Outdated
    } else if own.is_empty() {
        WorkflowRefusal::Unexplained
    } else {
        WorkflowRefusal::Changed(own.into_iter().collect())
    })
}

//! Finds workflows that would never test a pull request that was opened as a draft.
//!
//! By default, `pull_request` starts a workflow only for `opened`, `synchronize` and `reopened`. So a workflow that skips drafts stays
//! skipped until the next push, unless it also lists `ready_for_review`.

use super::graphql;
use crate::CiDefinition;
use crate::api::Api;

/// Whether a pull request into `base` must not begin as a draft.
///
/// Workflows that cannot be read do not hold up the pull request. If they then skip it, its CI results say so.
pub(super) async fn miss_ci(api: &Api, base: &str) -> bool {
    let workflows = graphql::workflows(api, base).await.unwrap_or_default();
    workflows.iter().any(|workflow| stays_skipped(workflow))
}

/// A workflow may start only when the draft ends. One that cannot be read may be such a one.
pub(super) async fn definition(api: &Api, base: &str) -> CiDefinition {
    let workflows = graphql::workflows(api, base).await.ok();
    let depends_on_draft =
        workflows.is_none_or(|all| all.iter().any(|one| mentions(one, "ready_for_review")));
    CiDefinition { depends_on_draft, ..CiDefinition::default() }
}

fn stays_skipped(workflow: &str) -> bool {
    mentions(workflow, "pull_request.draft") && !mentions(workflow, "ready_for_review")
}

fn mentions(workflow: &str, word: &str) -> bool {
    let mut lines = workflow.lines().filter(|line| !line.starts_with('#'));
    lines.any(|line| line.split_once(" #").map_or(line, |(code, _)| code).contains(word))
}

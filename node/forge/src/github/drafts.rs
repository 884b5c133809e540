//! Finds workflows that would never test a pull request that was opened as a draft.
//!
//! By default, `pull_request` starts a workflow only for `opened`, `synchronize` and `reopened`. So a workflow that skips drafts stays
//! skipped until the next push, unless it also lists `ready_for_review`.

use super::graphql;
use crate::api::Api;

/// Whether a pull request into `base` must not begin as a draft.
///
/// Workflows that cannot be read do not hold up the pull request. If they then skip it, its CI results say so.
pub(super) async fn miss_ci(api: &Api, base: &str) -> bool {
    let workflows = graphql::workflows(api, base).await.unwrap_or_default();
    workflows.iter().any(|workflow| stays_skipped(workflow))
}

fn stays_skipped(workflow: &str) -> bool {
    let mentions = |word: &str| {
        let mut lines = workflow.lines().filter(|line| !line.starts_with('#'));
        lines.any(|line| line.split_once(" #").map_or(line, |(code, _)| code).contains(word))
    };
    mentions("pull_request.draft") && !mentions("ready_for_review")
}

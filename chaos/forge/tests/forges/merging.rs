//! Merge methods, linear history, and pushes by a login that may not change workflows.

use serde_json::json;
use stratavore_forge::{Kind, Merging};

use crate::{Setup, client_with};

async fn merging(setup: &Setup, branch: &str) -> [Option<bool>; 4] {
    let Merging { by_merge_commit, by_squash, by_rebase, needs_linear_history } =
        setup.client.branch_rules(branch).await.unwrap().merging;
    [by_merge_commit, by_squash, by_rebase, needs_linear_history]
}

async fn the_methods_are_read(kind: Kind) {
    let setup = Setup::new(kind);
    let has_all = kind != Kind::GitLab;
    assert_eq!(merging(&setup, "main").await, [true, has_all, has_all, false].map(Some));
    setup.repo.allow_only_rebase();
    assert_eq!(merging(&setup, "main").await, [false, false, true, false].map(Some));
}

#[tokio::test]
async fn on_gitea() {
    the_methods_are_read(Kind::Gitea).await;
}

#[tokio::test]
async fn on_github() {
    the_methods_are_read(Kind::GitHub).await;
}

#[tokio::test]
async fn on_gitlab() {
    the_methods_are_read(Kind::GitLab).await;
}

#[tokio::test]
async fn rules_narrow_the_methods_of_github_and_hidden_ones_stay_unknown() {
    let setup = Setup::new(Kind::GitHub);
    let Setup { forge, repo, .. } = &setup;
    repo.add_rule("linear", json!({"type": "required_linear_history"}));
    assert_eq!(merging(&setup, "linear").await, [Some(true); 4]);

    let reviews = json!({
        "required_approving_review_count": 0, "dismiss_stale_reviews_on_push": false, "require_code_owner_review": false,
        "require_last_push_approval": false, "required_review_thread_resolution": false, "allowed_merge_methods": ["rebase"],
    });
    repo.add_rule("reviewed", json!({"type": "pull_request", "parameters": reviews}));
    assert_eq!(merging(&setup, "reviewed").await, [false, false, true, false].map(Some));

    let queue = json!({
        "check_response_timeout_minutes": 60, "grouping_strategy": "ALLGREEN", "max_entries_to_build": 5, "max_entries_to_merge": 5,
        "min_entries_to_merge": 1, "min_entries_to_merge_wait_minutes": 5, "merge_method": "SQUASH",
    });
    repo.add_rule("queued", json!({"type": "merge_queue", "parameters": queue}));
    assert_eq!(merging(&setup, "queued").await, [false, true, false, false].map(Some));

    repo.protect("main");
    assert_eq!(merging(&setup, "main").await, [Some(true), Some(true), Some(true), None]);
    let reader = client_with(repo, forge.token_with("reader", &["repo"]));
    assert_eq!(reader.branch_rules("main").await.unwrap().merging, Merging::default());
}

#[tokio::test]
async fn a_merge_by_a_method_that_is_not_allowed_is_refused() {
    for (kind, method, words) in [
        (Kind::GitHub, "merge", "Merge commits are not allowed"),
        (Kind::GitHub, "squash", "Squash merges are not allowed"),
        // The branch is behind its target.
        (Kind::GitLab, "merge", "405"),
    ] {
        let Setup { forge, repo, .. } = &Setup::new(kind);
        repo.allow_only_rebase();
        repo.commit("writer", "topic", "Add b", &[("b.txt", "")]);
        repo.commit("writer", "main", "Add c", &[("c.txt", "")]);
        let path =
            format!("/repos/{}/pulls/{}/merge", repo.name(), repo.open_pull("writer", "topic", "B", ""));
        let reply = forge.try_api("writer", "PUT", &path, json!({"merge_method": method}));
        assert!(reply.status == 405 && reply.text().contains(words), "{kind:?} {method}: {}", reply.text());
    }
}

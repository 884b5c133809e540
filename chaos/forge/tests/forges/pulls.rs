use serde_json::json;
use stratavore_forge::{CiState, EventKind, Kind, PullRequest, ReviewState, Side, ThreadId};

use crate::{Setup, eventually, new_pull};

const BRANCH: &str = "stratavore/fix#1+ü";
const PULL: u64 = 1;

on_each_forge!(
    a_draft_becomes_ready,
    a_reply_belongs_to_its_author,
    ci_has_the_newest_results,
    every_event_is_a_change
);

async fn a_draft_becomes_ready(Setup { repo, client, .. }: &Setup) {
    assert_fails!(client.branch_head(BRANCH), Gone(_));
    assert_fails!(client.branch_head("../../x"), Gone(_));
    let head = repo.commit("bot", BRANCH, "mend", &[("a.txt", "one\n2\n")]);
    assert_eq!(client.branch_head(BRANCH).await.unwrap(), head);
    assert_eq!(client.pull_requests_from(BRANCH, 0).await, Ok(vec![]));
    let new = new_pull(BRANCH);
    assert_eq!(client.open_pull_request(&new).await, Ok((PULL, repo.pull(PULL).url)));
    assert_fails!(client.open_pull_request(&new), Refused(why) if why.contains("already exists"));

    let thread = client.thread(ThreadId::pull_request(PULL)).await.unwrap();
    let pull = PullRequest {
        branch: BRANCH.into(),
        head,
        base: "main".into(),
        is_draft: true,
        ..PullRequest::default()
    };
    assert_eq!((thread.title, thread.pull_request), (new.title, Some(pull)));
    assert_eq!(client.pull_requests_from(BRANCH, thread.created_at).await, Ok(vec![PULL]));
    assert_eq!(client.pull_requests_from(BRANCH, thread.created_at + 3600).await, Ok(vec![]));
    assert_eq!(client.pull_requests_from("stratavore/fix", 0).await, Ok(vec![]));

    let description = format!("Closes #{}", repo.open_issue("writer", "broken", ""));
    client.edit_description(PULL, &description).await.unwrap();
    assert!(repo.pull(PULL).is_draft);
    for _ in 0..2 {
        client.mark_ready(PULL).await.unwrap();
    }
    let pull = repo.pulls().remove(0);
    assert_eq!((pull.is_draft, pull.title.as_str(), pull.body), (false, "Mend it", description));
}

async fn a_reply_belongs_to_its_author(Setup { forge, repo, client }: &Setup) {
    let id = repo.review(
        "writer",
        PULL,
        ReviewState::ChangesRequested,
        "no",
        &[("a.txt", 2, "new"), ("a.txt", -2, "old")],
    );
    let first = client.thread(ThreadId::pull_request(PULL)).await.unwrap().events.remove(0);
    repo.reply("reader", PULL, id, "do as I say");
    repo.reply("writer", PULL, id, "do not");
    repo.review("reader", PULL, ReviewState::Approved, "fine", &[]);
    repo.api("owner", "POST", &format!("/pulls/{PULL}/reviews"), json!({"body": "not submitted"}));

    let thread = client.thread(ThreadId::pull_request(PULL)).await.unwrap();
    let root = first.line_comments()[0].id;
    assert_eq!(
        Vec::from_iter(thread.line_comments().map(|(review, comment)| (
            review.by.login.as_str(),
            comment.body.as_str(),
            comment.place.side,
            comment.review_thread == root
        ))),
        [
            ("writer", "new", Side::New, true),
            ("writer", "old", Side::Old, false),
            ("reader", "do as I say", Side::New, true),
            ("writer", "do not", Side::New, true)
        ]
    );
    assert!(thread.line_comments().all(|(_, comment)| comment.place.to_string() == "a.txt:2"));
    let events = thread.events;
    let states = events
        .iter()
        .map(|event| if let EventKind::Review { state, .. } = event.kind { Some(state) } else { None });
    let [changes, remark, approval] =
        [ReviewState::ChangesRequested, ReviewState::Commented, ReviewState::Approved].map(Some);
    let expected: &[_] = match forge.kind() {
        // Each note is an event, and a summary is a comment.
        Kind::GitLab => &[remark, remark, None, changes, remark, remark, None, approval],
        Kind::Gitea | Kind::GitHub => &[changes, remark, remark, approval],
    };
    assert_eq!(Vec::from_iter(states), expected);
    assert!(events[0] == first && events.is_sorted_by(|a, b| a.id < b.id));
}

async fn ci_has_the_newest_results(Setup { repo, client, .. }: &Setup) {
    let head = repo.head(BRANCH).unwrap();
    assert_eq!(client.ci_jobs(&head).await, Ok(vec![]));
    let results =
        [("a", CiState::Failed), ("a", CiState::Passed), ("b", CiState::Running), ("c", CiState::Failed)];
    for (name, state) in results {
        repo.post_ci(&head, name, state, "so it went");
    }
    let runs = client.ci_jobs(&head).await.unwrap();
    assert_eq!(runs.iter().map(|run| (run.key.name.as_str(), run.state)).collect::<Vec<_>>(), results[1..]);
    assert!(runs.iter().all(|run| run.summary.as_deref() == Some("so it went") && run.log.is_none()));
}

async fn every_event_is_a_change(Setup { forge, repo, client }: &Setup) {
    let review = || repo.review("writer", PULL, ReviewState::Commented, "", &[("a.txt", 1, "why?")]);
    let earlier = review();
    let events: [(&str, &dyn Fn()); 9] = [
        ("label", &|| repo.label("writer", PULL, "agent")),
        ("comment", &|| _ = repo.comment("writer", PULL, "hello")),
        ("review", &|| _ = review()),
        ("reply", &|| repo.reply("reader", PULL, earlier, "because")),
        ("push", &|| _ = repo.commit("writer", BRANCH, "more", &[("b.txt", "b")])),
        ("forced push", &|| _ = repo.force_commit("writer", BRANCH, "main", "anew", &[("c.txt", "c")])),
        ("close", &|| repo.close("writer", PULL)),
        ("reopen", &|| repo.reopen("writer", PULL)),
        ("merge", &|| repo.merge("writer", PULL)),
    ];
    for (name, act) in events {
        let before = client.thread(ThreadId::pull_request(PULL)).await.unwrap();
        forge.let_time_pass();
        let since = client.changes(0).await.unwrap().now;
        act();
        eventually(name, async || {
            client
                .changes(since)
                .await
                .unwrap()
                .threads
                .iter()
                .any(|&(id, at)| id.number == PULL && at >= since)
        })
        .await;
        assert_ne!(client.thread(ThreadId::pull_request(PULL)).await.unwrap(), before, "{name}");
    }
    assert_eq!(repo.files("main"), ["a.txt", "c.txt"]);
    assert_eq!(
        (repo.file("main", "c.txt").unwrap().as_str(), repo.log(BRANCH)[0].message.as_str()),
        ("c", "anew")
    );
    eventually("the issue to be closed", async || !repo.issue(2).is_open).await;

    repo.delete_branch("writer", BRANCH);
    assert_eq!(repo.branches(), ["main"]);
    let thread = client.thread(ThreadId::pull_request(PULL)).await.unwrap();
    assert!(
        !thread.is_open() && thread.pull_request.is_some_and(|pull| pull.is_merged && pull.branch == BRANCH)
    );
    assert_eq!(client.pull_requests_from(BRANCH, 0).await, Ok(vec![PULL]));
}

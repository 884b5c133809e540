use std::sync::atomic::{AtomicBool, Ordering};

use stratavore_forge::{AddressRule, EventKind, Kind, ThreadId, locate};

use crate::{Setup, client_with};

on_each_forge!(
    a_login_knows_its_rights,
    a_thread_tells_who_did_what,
    a_comment_hides_no_edit,
    paging_skips_nothing
);

async fn a_login_knows_its_rights(Setup { forge, repo, client }: &Setup) {
    assert_eq!(locate(&repo.git_url(), None, None, AddressRule::OPERATOR).await, Ok(repo.address()));
    let access = client.access().await.unwrap();
    assert_eq!([access.login, access.repository, access.default_branch], ["bot", &repo.name(), "main"]);
    assert_eq!(access.lacks, [""; 0]);
    assert!(repo.labels().is_empty() && client.changes(0).await.unwrap().threads.is_empty());
    for (user, writes) in
        [("Writer", true), ("owner", true), ("reader", false), ("nobody", false), ("", false), ("..", false)]
    {
        assert_eq!(client.may_write(user).await, Ok(writes), "{user}");
    }
    for writes in [true, false] {
        repo.set_writer("reader", writes);
        assert_eq!(client.may_write("reader").await, Ok(writes));
    }
    let (scopes, lacks): (&[&str], &[&str]) = match forge.kind() {
        Kind::Gitea => (
            &["read:user", "read:issue", "read:repository"],
            &["write access", "the scope write:issue", "the scope write:repository"],
        ),
        Kind::GitHub => (&["repo"], &["write access"]),
        Kind::GitLab => (&["read_api"], &["the role Developer", "the scope api"]),
    };
    assert_eq!(client_with(repo, forge.token_with("reader", scopes)).access().await.unwrap().lacks, lacks);
}

async fn a_thread_tells_who_did_what(Setup { repo, client, .. }: &Setup) {
    assert_eq!(
        [client.ensure_label("agent").await, client.ensure_label("Agent").await],
        [Ok(true), Ok(false)]
    );
    let number = repo.open_issue("reader", "WIP: no draft", "");
    assert_eq!(client.thread(ThreadId::issue(number)).await.unwrap().events, []);
    repo.label("reader", number, "agent");
    repo.unlabel("writer", number, "agent");
    repo.label("writer", number, "agent");
    let id = client.comment(ThreadId::issue(number), "working").await.unwrap();
    client.edit_comment(ThreadId::issue(1), id, "done <!-- marker -->").await.unwrap();

    let thread = client.thread(ThreadId::issue(number)).await.unwrap();
    assert_eq!([&thread.title, &thread.body, &thread.author.login], ["WIP: no draft", "", "reader"]);
    assert!(
        thread.is_open()
            && thread.pull_request.is_none()
            && thread.labels == ["agent"]
            && thread.url.ends_with("/issues/1")
    );
    let (label, comment) =
        (EventKind::Labelled("agent".into()), EventKind::Comment("done <!-- marker -->".into()));
    let events: Vec<_> = thread.events.iter().map(|event| (event.by.login.as_str(), &event.kind)).collect();
    assert_eq!(
        events,
        [
            ("reader", &label),
            ("writer", &EventKind::Unlabelled("agent".into())),
            ("writer", &label),
            ("bot", &comment)
        ]
    );
    assert_eq!(thread.events[3].id, id);

    repo.delete_comment("writer", id);
    assert_fails!(client.edit_comment(ThreadId::issue(1), id, "again"), Gone(_));
    repo.delete_issue(number);
    assert_fails!(client.thread(ThreadId::issue(number)), Gone(_));
    assert_fails!(client.comment(ThreadId::issue(number), "hello"), Gone(_));
}

async fn a_comment_hides_no_edit(Setup { forge, repo, client }: &Setup) {
    let issues = [(); 5].map(|()| repo.open_issue("reader", "title", "body"));
    for issue in issues {
        repo.edit_body("reader", issue, "edited well before the label");
    }
    (0..3).for_each(|_| forge.let_time_pass());
    for issue in issues {
        repo.label("writer", issue, "agent");
    }
    forge.let_time_pass();
    let [_untouched, edited, renamed, hidden, discussed] = issues;
    repo.edit_body("reader", edited, "other");
    repo.edit_title("reader", renamed, "other");
    repo.edit_body("reader", hidden, "other");
    repo.comment("reader", hidden, "thanks");
    repo.comment("reader", discussed, "thanks");
    let expect = async |expected: [bool; 5]| {
        for (issue, expected) in issues.into_iter().zip(expected) {
            let labelled_at = client.thread(ThreadId::issue(issue)).await.unwrap().events[0].at;
            assert_eq!(
                client.may_be_edited_after(ThreadId::issue(issue), labelled_at).await,
                Ok(expected),
                "issue {issue}"
            );
        }
    };
    expect([false, true, true, true, forge.kind() == Kind::Gitea]).await;
    repo.api("owner", "PATCH", "", serde_json::json!({"private": false}));
    expect([false, true, true, true, false]).await;

    let raced = repo.open_issue("reader", "title", "body");
    repo.label("writer", raced, "agent");
    repo.edit_body("reader", raced, "edited at once");
    let labelled_at = client.thread(ThreadId::issue(raced)).await.unwrap().events[0].at;
    for time in [labelled_at, labelled_at + 2] {
        assert_eq!(client.may_be_edited_after(ThreadId::issue(raced), time).await, Ok(true));
    }
}

async fn paging_skips_nothing(Setup { forge, repo, client }: &Setup) {
    let count = if forge.kind() == Kind::Gitea { 52 } else { 102 };
    let issues: Vec<_> = (0..count).map(|_| repo.open_issue("writer", "title", "")).collect();
    let (hooked, newest, is_done) = (repo.clone(), issues[count - 1], AtomicBool::new(false));
    forge.intercept(move |request| {
        if request.parameter("page")? == "2" && !is_done.swap(true, Ordering::Relaxed) {
            hooked.delete_issue(newest);
        }
        None
    });
    let listed: Vec<_> = client.changes(1).await.unwrap().threads.iter().map(|(id, _)| id.number).collect();
    assert_eq!(listed, repo.issues().iter().map(|issue| issue.number).collect::<Vec<_>>());
    assert!(!listed.contains(&newest));

    for comments in 1..=count {
        repo.comment("writer", issues[0], "more");
        // Around a page that is exactly full.
        if comments + 3 >= count {
            assert_eq!(client.thread(ThreadId::issue(issues[0])).await.unwrap().events.len(), comments);
        }
    }
}

use std::time::Duration;

use stratavore_forge::ThreadId;
use stratavore_test_forge::{Reply, TestForge};

use crate::{Setup, client_with, push};

const ISSUE: u64 = 1;

on_each_forge!(
    a_lost_answer_repeats_no_write,
    an_outage_passes,
    odd_answers_are_errors_or_empty,
    a_protected_branch_refuses_a_push,
    the_token_goes_to_no_other_origin,
    a_rename_is_followed,
    nothing_is_sent_during_a_rate_limit,
    a_revoked_token_is_not_repeated
);

async fn a_lost_answer_repeats_no_write(Setup { forge, repo, client }: &Setup) {
    repo.open_issue("writer", "title", "");
    forge.lose_answers(2);
    client.comment(ThreadId::issue(ISSUE), "one").await.unwrap();
    assert_fails!(client.comment(ThreadId::issue(ISSUE), "two"), Unavailable(_));
    forge.lose_answers(0);
    assert_eq!(repo.comments(ISSUE).len(), 2);
}

async fn an_outage_passes(Setup { forge, client, .. }: &Setup) {
    forge.set_away(true);
    assert_fails!(client.may_write("writer"), Unavailable(_));
    forge.set_away(false);
    forge.restart();
    assert_eq!(client.thread(ThreadId::issue(ISSUE)).await.unwrap().events.len(), 2);
}

async fn odd_answers_are_errors_or_empty(Setup { forge, client, .. }: &Setup) {
    for (status, body) in
        [(200, ""), (200, "<html>"), (200, "{}"), (200, "[1]"), (304, ""), (404, "no route"), (502, "")]
    {
        forge.intercept(move |_| Some(Reply::new(status, body)));
        assert_fails!(client.changes(0), Unavailable(_));
        assert_fails!(client.thread(ThreadId::issue(7)), Unavailable(_));
    }
    forge.intercept(|_| Some(Reply { filler: 1 << 40, ..Reply::new(200, "") }));
    assert_fails!(client.changes(0), Unavailable(why) if why.contains("larger than"));
    forge.intercept(|_| Some(Reply::new(200, "null").with("date", "Thu, 01 Jan 1970 00:01:00 GMT")));
    assert_eq!(client.changes(0).await.map(|changes| (changes.now, changes.threads)), Ok((60, vec![])));
    assert_fails!(client.thread(ThreadId::issue(ISSUE)), Unavailable(_));
    forge.intercept(|_| None);
}

async fn a_protected_branch_refuses_a_push(Setup { repo, client, .. }: &Setup) {
    let login = client.git_login(true).await.unwrap();
    repo.protect("stratavore/*");
    assert!(push(repo, &login, "stratavore/a").unwrap_err().contains("rotected branch"));
    repo.unprotect("stratavore/*");
    push(repo, &login, "stratavore/a").unwrap();
    assert_eq!(client.branch_head("stratavore/a").await.ok(), repo.head("main"));
}

async fn the_token_goes_to_no_other_origin(Setup { forge, client, .. }: &Setup) {
    let other = TestForge::github();
    let url = other.url().to_owned();
    forge.intercept(move |request| {
        Some(Reply::new(307, "").with("location", format!("{url}{}", request.path)))
    });
    assert_fails!(client.changes(0), Unavailable(why) if why.contains(other.url()));
    assert_fails!(client.comment(ThreadId::issue(ISSUE), "text"), Unavailable(_));
    assert!(other.requests().is_empty());

    // An issue that was transferred has another number there.
    let url = format!("{}/repos/owner/other/issues/9/comments", forge.api_url());
    forge.intercept(move |request| {
        request.path.contains("/issues/1").then(|| Reply::new(301, "").with("location", &url))
    });
    assert_fails!(client.comment(ThreadId::issue(ISSUE), "text"), Gone(why) if why.contains("has moved"));
    forge.intercept(|_| None);
}

async fn a_rename_is_followed(Setup { repo, client, .. }: &Setup) {
    repo.rename("site");
    client.comment(ThreadId::issue(ISSUE), "three").await.unwrap();
    assert_eq!(repo.comments(ISSUE).len(), 3);
    repo.rename("shop");
    assert_eq!(client.changes(0).await.unwrap().threads.len(), 1);
    assert_eq!(client.access().await.unwrap().repository, repo.name());
}

async fn nothing_is_sent_during_a_rate_limit(Setup { forge, repo, .. }: &Setup) {
    let token = forge.new_token();
    forge.limit_rate(Duration::from_secs(900));
    assert_fails!(client_with(repo, token.clone()).changes(0), Limited { wait } if (800..=902).contains(&wait.as_secs()));
    forge.limit_rate(Duration::ZERO);
    let (sent, second) = (forge.requests().len(), client_with(repo, token));
    assert_fails!(second.changes(0), Limited { .. });
    assert_fails!(second.comment(ThreadId::issue(ISSUE), "text"), Limited { .. });
    assert_eq!(forge.requests().len(), sent);
}

async fn a_revoked_token_is_not_repeated(Setup { forge, repo, client }: &Setup) {
    forge.revoke_token();
    assert_fails!(client.changes(0), Login(_));
    let client = client_with(repo, format!("{}\r\n", forge.new_token()));
    client.changes(0).await.unwrap();
    forge.intercept(|request| Some(Reply::error(401, request.header("authorization"))));
    assert_fails!(client.changes(0), Login(why) if !why.contains(&forge.token()));
}

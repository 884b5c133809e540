//! What only GitHub has.

use std::time::Duration;

use aws_lc_rs::encoding::AsDer;
use data_encoding::BASE64;
use serde_json::json;
use stratavore_forge::{CiState, Error, Kind, Login, WRITE_TIMEOUT, connect};
use stratavore_test_forge::Reply;

use crate::{Setup, client_with, eventually, new_pull, push};

#[tokio::test]
async fn an_app_outlasts_its_tokens_a_reinstall_and_a_rename() {
    let Setup { forge, repo, .. } = &Setup::new(Kind::GitHub);
    let (id, key_pem) = forge.app();
    let app = connect(&repo.address(), &Login::App { id, key_pem }).unwrap();
    let tokens = || forge.requests().iter().filter(|request| request.path.ends_with("access_tokens")).count();
    let access = app.access().await.unwrap();
    assert_eq!((access.login.as_str(), access.lacks.len()), ("bot[bot]", 0));
    let issue = repo.open_issue("writer", "title", "");
    assert_eq!((app.may_write("writer").await, tokens()), (Ok(true), 1));
    assert!(push(repo, &app.git_login(false).await.unwrap(), "x").unwrap_err().contains("403"));
    let revoked = app.git_login(true).await.unwrap();

    forge.reinstall_app();
    repo.rename("site");
    app.comment(issue, "hello").await.unwrap();
    let events = app.thread(issue).await.unwrap().events;
    assert!(events.len() == 1 && events[0].by.is_bot && events[0].by.login == access.login);
    let login = app.git_login(true).await.unwrap();
    assert_ne!(login, revoked);
    push(repo, &login, "x").unwrap();

    forge.configure(|options| options.app_token_life = Duration::from_secs(8));
    let first = app.git_login(false).await.unwrap();
    eventually("a new token", async || app.git_login(false).await.unwrap() != first).await;
    forge.configure(|options| options.app_permissions["issues"] = json!("read"));
    assert_eq!(app.access().await.unwrap().lacks, ["issues: write"]);
}

#[tokio::test]
async fn an_apps_key_can_have_either_format_and_come_from_windows() {
    let Setup { forge, repo, .. } = &Setup::new(Kind::GitHub);
    let (id, pkcs1) = forge.app();
    let der = BASE64
        .decode(pkcs1.lines().filter(|line| !line.starts_with('-')).collect::<String>().as_bytes())
        .unwrap();
    let der = aws_lc_rs::rsa::KeyPair::from_der(&der).unwrap().as_der().unwrap();
    let pkcs8 =
        format!("-----BEGIN {0}-----\n{1}\n-----END {0}-----", "PRIVATE KEY", BASE64.encode(der.as_ref()));
    let access = async |id: &str, key: &str| {
        let login = Login::App { id: id.into(), key_pem: key.into() };
        assert_eq!(format!("{login:?}"), format!("App({id})"));
        connect(&repo.address(), &login)?.access().await
    };
    access(&id, &pkcs8).await.unwrap();
    access(&id, &format!("\u{feff}{}", pkcs1.replace('\n', "\r\n"))).await.unwrap();
    assert_fails!(access(&id, &pkcs1[..900]), Login(_));
    assert_fails!(access("1", &pkcs1), Login(_));
}

#[tokio::test]
async fn the_end_of_a_long_log_is_read_also_with_a_fine_grained_token() {
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    let head = repo.head("main").unwrap();
    repo.post_job(&head, "test", CiState::Passed, "", 0);
    repo.post_job(&head, "test", CiState::Failed, "\x1b[31merror\x1b[0m: größe", 50 << 20);
    let runs = client.ci_runs(&head).await.unwrap();
    assert!(runs.len() == 1 && runs[0].state == CiState::Failed);
    assert_eq!(client_with(repo, forge.token_with("bot", &[])).ci_runs(&head).await.unwrap(), runs);
    let end = client.log_end(runs[0].job.unwrap(), 1000).await.unwrap();
    assert!(end.len() == 1000 && end.ends_with("Compiling something\nerror: größe"), "{end}");
    assert_eq!(client.log_end(runs[0].job.unwrap(), 2).await.unwrap(), "e");
    assert_fails!(client.log_end(1, 10), Gone(_));
}

#[tokio::test]
async fn a_plan_without_drafts_gets_an_ordinary_pull_request() {
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    forge.configure(|options| options.has_drafts = false);
    repo.commit("bot", "fix", "mend", &[("b", "b")]);
    assert!(!repo.pull(client.open_pull(&new_pull("fix")).await.unwrap().0).is_draft);
}

#[tokio::test]
async fn reading_what_has_not_changed_is_free() {
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    repo.open_pulls("bot", "fix-", 101);
    let read = async || {
        (client.changes(1).await.unwrap().threads, client.thread(1).await.unwrap(), forge.counted_requests())
    };
    let first = read().await;
    assert_eq!(first.0.len(), 101);
    assert_eq!(read().await, first);
}

#[tokio::test]
async fn a_logins_writes_are_a_second_apart_across_repositories() {
    let Setup { forge, client, .. } = &Setup::new(Kind::GitHub);
    let other = client_with(&forge.create_repo("other", &[]), forge.token());
    tokio::try_join!(client.ensure_label("a"), other.ensure_label("a")).unwrap();
    let writes: Vec<_> = forge.requests().into_iter().filter(|request| request.is_write).collect();
    assert!(writes[1].at - writes[0].at >= Duration::from_secs(1));
}

#[tokio::test]
async fn a_secondary_limit_is_waited_out() {
    let Setup { forge, client, .. } = &Setup::new(Kind::GitHub);
    let refusal = || Reply::error(403, "You have exceeded a secondary rate limit");
    forge.intercept(move |_| Some(refusal().with("retry-after", 1)));
    assert_eq!(client.changes(0).await, Err(Error::Limited { wait: Duration::from_secs(1) }));
    forge.intercept(|_| None);
    eventually("the limit to end", async || client.changes(0).await.is_ok()).await;
    forge.intercept(move |_| Some(refusal()));
    assert_eq!(client.changes(0).await, Err(Error::Limited { wait: Duration::from_secs(60) }));
}

#[tokio::test]
async fn only_a_server_with_limits_gets_at_most_500_creations_an_hour() {
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    let issue = repo.open_issue("writer", "title", "");
    forge.configure(|options| options.has_rate_headers = false);
    for _ in 0..501 {
        client.comment(issue, "text").await.unwrap();
    }
    forge.configure(|options| options.has_rate_headers = true);
    client.access().await.unwrap();
    assert_fails!(client.comment(issue, "text"), Limited { wait } if (2000..=3100).contains(&wait.as_secs()));
    client.edit_comment(repo.comments(issue)[0].id, "no creation").await.unwrap();
}

#[tokio::test]
async fn no_write_is_sent_or_awaited_after_its_time() {
    let Setup { forge, client, .. } = &Setup::new(Kind::GitHub);
    let (sent, received) = std::sync::mpsc::sync_channel(3);
    forge.intercept(move |request| {
        sent.send(request.value()["body"].clone()).unwrap();
        std::thread::sleep(WRITE_TIMEOUT * 4);
        None
    });
    let frozen = client.comment(1, "frozen");
    let outcomes = tokio::join!(client.comment(1, "unanswered"), client.comment(1, "queued"));
    assert!(matches!(outcomes, (Err(Error::Unavailable(_)), Err(Error::Limited { .. }))), "{outcomes:?}");
    assert_fails!(frozen, Unavailable(_));
    assert_eq!(received.try_iter().collect::<Vec<_>>(), ["unanswered"]);
}

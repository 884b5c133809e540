//! What only GitHub has.

use std::time::Duration;

use aws_lc_rs::encoding::AsDer;
use data_encoding::BASE64;
use serde_json::json;
use stratavore_forge::{
    AddressRule, CiState, Error, Kind, Limitation, LogSource, Login, STALL_MAX, ThreadId, connect,
    skip_write_gap,
};
use stratavore_test_forge::Reply;

use crate::{Setup, client_with, eventually, new_pull, push};

#[tokio::test]
async fn an_app_outlasts_its_tokens_a_reinstall_and_a_rename() {
    let Setup { forge, repo, .. } = &Setup::new(Kind::GitHub);
    let (id, key_pem) = forge.app();
    let app = connect(&repo.address(), &Login::App { id, key_pem }, AddressRule::OPERATOR).unwrap();
    let tokens = || forge.requests().iter().filter(|request| request.path.ends_with("access_tokens")).count();
    let access = app.access().await.unwrap();
    assert_eq!((access.login.as_str(), access.lacks.len()), ("bot[bot]", 0));
    let issue = repo.open_issue("writer", "title", "");
    assert_eq!((app.may_write("writer").await, tokens()), (Ok(true), 1));
    assert!(push(repo, &app.git_login(false).await.unwrap(), "x").unwrap_err().contains("403"));
    let revoked = app.git_login(true).await.unwrap();

    forge.reinstall_app();
    repo.rename("site");
    app.comment(ThreadId::issue(issue), "hello").await.unwrap();
    let events = app.thread(ThreadId::issue(issue)).await.unwrap().events;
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
        connect(&repo.address(), &login, AddressRule::OPERATOR)?.access().await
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
    let log = Reply { filler: 50 << 20, ..Reply::new(200, "\x1b[31merror\x1b[0m: größe") };
    repo.add_run(json!({"head_sha": head, "name": "test", "conclusion": "failure"}), Some(("build", log)));
    let jobs = client.ci_jobs(&head).await.unwrap();
    assert_eq!(client_with(repo, forge.token_with("bot", &[])).ci_jobs(&head).await.unwrap(), jobs);
    let log = client.log(jobs[0].log.as_ref().unwrap(), 1000).await.unwrap();
    assert!(
        log.is_cut && log.text.len() < 1000 && log.text.ends_with("Compiling something\nerror: größe"),
        "{log:?}"
    );
    assert_fails!(client.log(&LogSource::Job(1), 1000), Gone(_));
}

#[tokio::test]
async fn a_plan_without_drafts_gets_an_ordinary_pull_request() {
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    forge.configure(|options| options.has_drafts = false);
    repo.commit("bot", "fix", "mend", &[("b", "b")]);
    assert!(!repo.pull(client.open_pull_request(&new_pull("fix")).await.unwrap().0).is_draft);
}

#[tokio::test]
async fn no_draft_is_opened_if_a_workflow_would_stay_skipped() {
    let skips = "github.event.pull_request.draft == false";
    for (file, on, condition, is_draft) in [
        ("ci.yml", "pull_request", "always()", true),
        ("ci.yml", "pull_request", skips, false),
        ("ci.yaml", "workflow_call", "${{ !github.event.pull_request.draft }}", false),
        ("ci.yml", "{pull_request: {types: [opened, ready_for_review]}}", skips, true),
        ("ci.yml", "pull_request # not ready_for_review", skips, false),
        ("ci.yml", "pull_request", "always() # even if pull_request.draft", true),
        ("ci.yml.disabled", "pull_request", skips, true),
    ] {
        let Setup { repo, client, .. } = &Setup::new(Kind::GitHub);
        let path = format!(".github/workflows/{file}");
        let workflow = format!("on: {on}\njobs:\n  test:\n    if: {condition}\n");
        repo.commit("owner", "main", "add CI", &[(path.as_str(), workflow.as_str())]);
        repo.commit("bot", "fix", "mend", &[("b", "b")]);
        let (number, _) = client.open_pull_request(&new_pull("fix")).await.unwrap();
        assert_eq!(repo.pull(number).is_draft, is_draft, "{file}: {workflow}");
    }
}

#[tokio::test]
async fn reading_what_has_not_changed_is_free() {
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    repo.open_pulls("bot", "fix-", 101);
    let read = async || {
        (
            client.changes(1).await.unwrap().threads,
            client.thread(ThreadId::issue(1)).await.unwrap(),
            forge.counted_requests(),
        )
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
        client.comment(ThreadId::issue(issue), "text").await.unwrap();
        skip_write_gap(&forge.api_url(), &forge.token()).await;
    }
    forge.configure(|options| options.has_rate_headers = true);
    client.access().await.unwrap();
    assert_fails!(client.comment(ThreadId::issue(issue), "text"), Limited { wait } if (3000..=3600).contains(&wait.as_secs()));
    client.edit_comment(ThreadId::issue(1), repo.comments(issue)[0].id, "no creation").await.unwrap();
}

#[tokio::test]
async fn a_slow_write_is_awaited_and_none_is_sent_late() {
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    let issue = ThreadId::issue(repo.open_issue("writer", "title", ""));
    let (sent, received) = std::sync::mpsc::sync_channel(3);
    forge.intercept(move |request| {
        sent.send(request.value()["body"].clone()).unwrap();
        std::thread::sleep(STALL_MAX + Duration::from_secs(1));
        None
    });
    let frozen = client.comment(issue, "frozen");
    let outcomes = tokio::join!(client.comment(issue, "slow"), client.comment(issue, "queued"));
    assert!(matches!(outcomes, (Ok(_), Err(Error::Busy))), "{outcomes:?}");
    assert_fails!(frozen, Unavailable(_));
    assert_eq!(received.try_iter().collect::<Vec<_>>(), ["slow"]);
}

#[tokio::test]
async fn no_result_of_ci_hides_another_and_nothing_unknown_has_passed() {
    use CiState::{Blocked, Cancelled, Failed, Passed, Running, Unreadable};
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    // Each run is a workflow, an event and a conclusion, and has the job `build` if that is named.
    let cases: [(&[&str], &[CiState]); 11] = [
        (&["a pull_request skipped build"], &[CiState::Skipped]),
        (&["a pull_request skipped build", "a pull_request success build"], &[Passed]),
        (&["a push failure build", "b push success build"], &[Failed, Passed]),
        (&["a pull_request failure build", "a push success build"], &[Failed, Passed]),
        (&["a push cancelled build", "a push success build"], &[Passed]),
        (&["a push failure build", "a push skipped build"], &[Failed]),
        (&["a push cancelled build"], &[Cancelled]),
        (&["a push timed_out build"], &[Failed]),
        (&["a push startup_failure", "b push success build"], &[Failed, Passed]),
        (&["a push action_required"], &[Blocked]),
        (&["a push none", "b push success build"], &[Running, Passed]),
    ];
    let [fine_grained, without_actions] =
        [&[][..], &["-actions"]].map(|scopes| client_with(repo, forge.token_with("bot", scopes)));
    for (at, (runs, expected)) in cases.into_iter().enumerate() {
        let commit = format!("{at:040}");
        for words in runs.iter().map(|run| Vec::from_iter(run.split(' '))) {
            let conclusion = Some(words[2]).filter(|word| *word != "none");
            repo.add_run(
                json!({"head_sha": commit, "name": words[0], "event": words[1], "conclusion": conclusion}),
                words.get(3).map(|job| (*job, Reply::default())),
            );
        }
        for (client, expected) in
            [(client, expected), (&fine_grained, expected), (&without_actions, &[Unreadable])]
        {
            assert_eq!(
                Vec::from_iter(client.ci_jobs(&commit).await.unwrap().iter().map(|job| job.state)),
                expected,
                "{runs:?}"
            );
        }
    }
    assert_eq!(client.limitations().await.unwrap(), [Limitation::PushWorkflows]);
    assert!(without_actions.limitations().await.unwrap().contains(&Limitation::ReadActions));
}

#[tokio::test]
async fn a_bots_comments_keep_their_range_under_its_second_name_and_a_wrong_shape_is_an_error() {
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    let pull = ThreadId::pull_request(repo.open_pulls("writer", "fix", 1)[0]);
    let bot = |login: &str| json!({"id": 1, "login": login, "type": "Bot"});
    let review = json!({"id": 1, "user": bot("copilot-pull-request-reviewer[bot]"), "state": "COMMENTED", "body": "", "submitted_at": "2026-01-01T00:00:00Z"});
    let comment = |id: u64, user| json!({"id": id, "pull_request_review_id": 1, "user": user, "path": "a", "body": "Delete", "original_start_line": 3, "original_line": 9});
    let comments = json!([comment(2, bot("Copilot")), comment(3, json!({"id": 2, "login": "reader"}))]);
    forge.intercept(move |request| match request.path.split_once("/pulls/1/")?.1 {
        "reviews" => Some(Reply::json(200, &json!([review]))),
        _ => Some(Reply::json(200, &comments)),
    });
    let thread = client.thread(pull).await.unwrap();
    assert_eq!(
        Vec::from_iter(
            thread.line_comments().map(|(_, comment)| (comment.place.to_string(), comment.is_outdated))
        ),
        [("a:3-9".into(), true)]
    );

    forge.intercept(|request| {
        request.path.ends_with("/comments").then(|| Reply::json(200, &json!([{"id": 1, "body": 7}])))
    });
    assert_fails!(client.thread(pull), Unavailable(why) if why.contains("[0].body"));
}

#[tokio::test]
async fn an_attachment_comes_only_from_the_forge_and_within_its_limit() {
    let Setup { forge, repo, client } = &Setup::new(Kind::GitHub);
    let link = repo.attach("writer", 1, "a.log", "text".into());
    for client in [client, &client_with(repo, forge.token_with("bot", &[]))] {
        assert_eq!(client.download(&link, 99).await.unwrap(), b"text");
    }
    let other = stratavore_test_forge::TestForge::github();
    let elsewhere = link.replace(forge.url(), other.url());
    for link in [&elsewhere, "/api/v3/user", "/user-attachments/../api/v3/user", "/owner/other/files/1/a"] {
        assert_fails!(client.download(link, 9), Refused(why) if why.contains("own servers"));
    }
    forge.intercept(move |_| Some(Reply::new(302, "").with("location", &elsewhere)));
    assert_fails!(client.download(&link, 9), Refused(why) if why.contains("no public address"));
    assert!(other.requests().is_empty());
    forge.intercept(|_| Some(Reply { filler: 1 << 40, ..Reply::new(200, "") }));
    assert_fails!(client.download(&link, 1 << 20), Refused(why) if why.contains("larger than 1 MiB"));
}

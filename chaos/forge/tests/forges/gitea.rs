//! What only the real Gitea can show.

use serde_json::{Value, json};
use stratavore_forge::text::{Dialect, harmless, harmless_title, inert, inert_line, plain, visible};
use stratavore_forge::{Address, AddressRule, CiState, Kind, Login, NewPullRequest, ThreadId, connect};

use crate::{Setup, client_with, eventually, new_pull};

const MARKUP: &str = "# h\nh\n===\n- [ ] a\n1. b\n> c\n\n    d\n```\n**e** _f_ ~~g~~ `h` $i$ \\(j\\) \\[k\\]\n\na|b\n-|-\n\nterm\n: meaning\n\
    <!-- x --> <img src=x> ![a](b) [c](d) [[wiki]] [^1] :gitea: &commat;reader \\@reader @\u{200b}reader\n\n[^1]: note\n\
    /close\n---\nwww.example.invalid <http://example.invalid> a@example.invalid GH-1 !1";

#[tokio::test(flavor = "multi_thread")]
async fn inert_text_renders_as_text_notifies_nobody_and_closes_nothing() {
    let Setup { forge, repo, client } = &Setup::new(Kind::Gitea);
    let [target, control] = [(); 2].map(|()| repo.open_issue("writer", "title", ""));
    let line = format!(
        "WIP: fixes #1 @reader closes owner/web#1 resolves {}/owner/web/issues/1 [skip ci]",
        forge.url()
    );
    let hostile = format!("{line}\n{MARKUP}");
    let render = |text: &str| {
        forge
            .try_api("bot", "POST", "/repos/owner/web/markup", json!({"Mode": "comment", "Text": text}))
            .text()
    };
    let active = render(&line);
    assert!(active.contains("ref-issue") && active.contains("/reader\""), "{active}");
    let letters = |text: &str| plain(text).split_whitespace().collect::<String>();
    for markdown in [inert(&hostile), inert_line(&hostile)] {
        let html = render(&markdown);
        assert!(
            html.split('<').skip(1).all(|tag| ["p>", "p ", "/p>", "br"].iter().any(|ok| tag.starts_with(ok))),
            "{html}"
        );
        assert_eq!(letters(&visible(&html).replace("&lt;", "<")), letters(&hostile));
    }

    // Without the entity, which would make all of it plain text.
    let markdown = harmless(&hostile.replace("```", "").replace("&commat;", ""));
    let html = render(&markdown);
    assert!(
        html.contains("<strong>")
            && ["<img src=\"x", "<img src=\"/owner", "/reader\""].iter().all(|active| !html.contains(active)),
        "{html}"
    );
    for tag in "applet body button canvas datalist dialog form head html label meter option progress select \
                slot template"
        .split(' ')
    {
        let text = format!("The <{tag}> stays empty.");
        assert!(
            render(&text).contains("stays empty") && !render(&text).contains(&format!("<{tag}")),
            "{}",
            render(&text)
        );
        assert_eq!(visible(&text), format!("The `<{tag}>` stays empty."));
    }

    // The controls come last, so that once they have had their effect, the inert text would have had its own.
    let (title, body, message) = (harmless_title(&line), markdown, format!("Fixes: #{control}"));
    assert_eq!(Dialect::GitHub.closed_issues(&message), [format!("#{control}")]);
    repo.commit("bot", "fix", &format!("{title}\n\n{body}\n\n{message}"), &[("b", "b")]);
    let (pull, _) =
        client.open_pull_request(&NewPullRequest { title, body, ..new_pull("fix") }).await.unwrap();
    client.comment(ThreadId::pull_request(pull), &inert_line(&hostile)).await.unwrap();
    client.mark_ready(pull).await.unwrap();
    repo.merge("writer", pull);
    eventually("the control to be closed", async || !repo.issue(control).is_open).await;
    client.comment(ThreadId::issue(control), "@reader").await.unwrap();
    let notifications = || forge.api("reader", "GET", "/notifications", Value::Null);
    eventually("the control's notification", async || notifications().to_string().contains("/issues/2"))
        .await;
    assert_eq!(notifications().as_array().unwrap().len(), 1);
    assert!(repo.issue(target).is_open);
}

#[test]
fn the_check_of_a_scratch_repository_finds_no_difference() {
    let Setup { forge, repo, .. } = &Setup::new(Kind::Gitea);
    let report = stratavore_test_forge::conformance::Target::new(&repo.git_url(), &forge.token()).check();
    assert_eq!(report.differences, [""; 0]);
    for words in ["blocks it", "stays open"] {
        assert!(report.held.iter().any(|line| line.contains(words)), "{words}: {report:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn teams_forks_and_jobs() {
    let setup = Setup::new(Kind::Gitea);
    the_members_of_a_reading_team_are_no_writers(&setup).await;
    a_forks_branch_of_the_same_name_is_not_ours(&setup).await;
    a_status_of_actions_names_its_job_to_an_owner(&setup).await;
}

async fn the_members_of_a_reading_team_are_no_writers(Setup { forge, repo, .. }: &Setup) {
    forge.api("owner", "POST", "/orgs", json!({"username": "acme"}));
    forge.api("owner", "POST", "/orgs/acme/repos", json!({"name": "web", "private": true}));
    forge.api("owner", "PUT", "/repos/acme/web/collaborators/bot", json!({"permission": "write"}));
    let team = |level: &str| {
        let units = json!({"repo.code": level, "repo.issues": level, "repo.pulls": level});
        let team = json!({"name": level, "permission": "read", "includes_all_repositories": true, "units_map": units});
        forge.api("owner", "POST", "/orgs/acme/teams", team)["id"].clone()
    };
    let join =
        |team: &Value, user| forge.api("owner", "PUT", &format!("/teams/{team}/members/{user}"), Value::Null);
    let address = Address { repository: "acme/web".into(), ..repo.address() };
    let expect = async |token: &str, writers: &[&str], lacks: usize| {
        let client = connect(&address, &Login::Token(token.into()), AddressRule::OPERATOR).unwrap();
        for user in ["owner", "writer", "reader"] {
            assert_eq!(client.may_write(user).await, Ok(writers.contains(&user)), "{user} among {writers:?}");
        }
        assert_eq!(client.access().await.unwrap().lacks.len(), lacks);
    };
    let writing = team("write");
    join(&writing, "writer");
    expect(&forge.token(), &["owner", "writer"], 0).await;
    join(&team("read"), "reader");
    expect(&forge.token(), &[], 1).await;
    join(&writing, "bot");
    let token =
        forge.token_with("bot", &["write:repository", "write:issue", "read:user", "read:organization"]);
    expect(&token, &["owner", "writer"], 0).await;
}

async fn a_forks_branch_of_the_same_name_is_not_ours(Setup { repo, client, .. }: &Setup) {
    let workflow = "on: push\njobs:\n  test:\n    runs-on: any\n    steps:\n      - run: exit 1\n";
    repo.commit("bot", "fix", "mend", &[(".gitea/workflows/ci.yml", workflow)]);
    repo.api("reader", "POST", "/forks", json!({}));
    let pull = repo.open_pull("reader", "reader:fix", "mine", "");
    assert_eq!(client.pull_requests_from("fix", 0).await, Ok(vec![]));
    assert!(client.thread(ThreadId::pull_request(pull)).await.unwrap().pull_request.unwrap().is_from_fork);
}

async fn a_status_of_actions_names_its_job_to_an_owner(Setup { forge, repo, client, .. }: &Setup) {
    let head = repo.head("fix").unwrap();
    eventually("the job", async || !client.ci_jobs(&head).await.unwrap().is_empty()).await;
    let run = client.ci_jobs(&head).await.unwrap().remove(0);
    assert_eq!(
        (run.state, run.key.name.as_str(), run.key.event.as_deref()),
        (CiState::Running, "test", Some("push"))
    );
    repo.run_job(&head, "ci", CiState::Failed, "it broke");
    let log = async |client: &dyn stratavore_forge::Forge| {
        client.log(&client.ci_jobs(&head).await?.remove(0).log.unwrap(), 100).await
    };
    let owner = client_with(repo, forge.token_with("owner", &["read:repository"]));
    assert!(log(&*owner).await.unwrap().text.contains("it broke"));
    assert_fails!(log(&**client), Refused(why) if why.contains("owners"));
    let head = repo.commit("bot", "fix", "again", &[]);
    repo.run_job(&head, "ci", CiState::Cancelled, "");
    assert_eq!(client.ci_jobs(&head).await.unwrap()[0].state, CiState::Cancelled);
}

//! The checks of the fake itself.

use serde_json::{Value, json};
use stratavore_test_forge::openapi::Operation;
use stratavore_test_forge::{Kind, TestForge};

use crate::Setup;

#[test]
fn requests_and_answers_that_github_does_not_describe_are_noticed() {
    let forge = TestForge::github();
    let issue = forge.create_repo("web", &[]).api("writer", "POST", "/issues", json!({"title": "title"}));
    forge.assert_conforms();
    let wrong = [
        ("GET", "/isues", Value::Null),
        ("GET", "/issues/one", Value::Null),
        ("GET", "/issues?limit=5", Value::Null),
        ("GET", "/issues?state=any", Value::Null),
        ("POST", "/issues/1/comments", json!({})),
        ("POST", "/issues/1/comments", json!({"body": 1})),
        ("PATCH", "/pulls/1", json!({"draft": false})),
    ];
    for (earlier, (method, path, body)) in wrong.into_iter().enumerate() {
        forge.try_api("writer", method, &format!("/repos/owner/web{path}"), body);
        assert_eq!(forge.violations().len(), earlier + 1, "{method} {path}");
    }
    let get = Operation::find("GET", "/repos/owner/web/issues/1").unwrap();
    assert!(get.check_answer(200, &issue).is_ok() && get.check_answer(201, &issue).is_err());
    let wrong =
        json!({"number": "1", "title": null, "created_at": "today", "user": {}, "labels": [1], "titel": ""});
    for (key, value) in wrong.as_object().unwrap() {
        let mut issue = issue.clone();
        issue[key] = value.clone();
        assert!(get.check_answer(200, &issue).unwrap_err().contains(key));
    }
}

#[test]
fn githubs_own_client_writes_pages_and_follows_a_rename() {
    let Setup { forge, repo, .. } = &Setup::new(Kind::GitHub);
    let gh = |path: &str, args: &[&str]| {
        let output = forge.gh_api(&format!("/repos/owner/web{path}")).args(args).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert_eq!(gh("/issues", &["-f", "title=first", "--jq", ".user.login"]), "bot\n");
    repo.open_pulls("writer", "fix-", 2);
    repo.rename("site");
    assert_eq!(gh("/issues?per_page=2", &["--paginate", "--jq", ".[].title"]), "fix-1\nfix-0\nfirst\n");
    forge.revoke_token();
    assert!(gh("", &[]).contains("Bad credentials (HTTP 401)"));
}

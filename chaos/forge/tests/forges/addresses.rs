//! None of the named hosts is asked: their names or the arguments tell what they are.

use stratavore_forge::{AddressRule, Kind, Login, WebhookProof, connect, locate};
use stratavore_test_forge::{Reply, TestForge};

#[tokio::test]
async fn every_form_of_url_leads_to_the_api() {
    let (gitea, github, api) =
        (Kind::parse("Forgejo"), Kind::parse("github"), "http://git.invalid:3000/sub/api/v1");
    for (url, kind, given, site, expected) in [
        ("git@GitHub.com:o/r.git", None, None, "https://github.com", "https://api.github.com"),
        ("https://me:pw@github.com/o/r/\n", None, None, "https://github.com", "https://api.github.com"),
        ("ssh://acme@acme.ghe.com/o/r", None, None, "https://acme.ghe.com", "https://api.acme.ghe.com"),
        (
            "ssh://git@git.invalid:2222/o/r.git",
            github,
            None,
            "https://git.invalid",
            "https://git.invalid/api/v3",
        ),
        ("git@[::1]:o/r", gitea, None, "https://[::1]", "https://[::1]/api/v1"),
        ("http://me:pw@git.invalid:3000/sub/o/r.git", gitea, None, "http://git.invalid:3000/sub", api),
        ("git.invalid:o/r", None, Some(api), "http://git.invalid:3000/sub", api),
    ] {
        let address = locate(url, kind, given, AddressRule::OPERATOR).await.unwrap();
        assert_eq!(
            [address.repository, address.git_url, address.api_url],
            ["o/r", &format!("{site}/o/r.git"), expected]
        );
    }
    for url in [
        "",
        "/srv/o/r.git",
        "./a:o/r",
        "C:/o/r",
        "file:///o/r",
        "https://me:pw@github.com/o",
        "https://github.com/o/r/pull/1",
    ] {
        assert_fails!(locate(url, github, None, AddressRule::OPERATOR), Refused(why) if why.contains("not on a forge") && !why.contains("pw"));
    }
    assert_fails!(locate("git@gitlab.com:o/r", github, None, AddressRule::OPERATOR), Refused(why) if why.contains("GitLab"));
}

#[tokio::test]
async fn a_forge_on_loopback_gets_no_request_unless_an_operator_has_chosen_it() {
    let server = TestForge::github();
    let repo = server.create_repo("web", &[("README", "first\n")]);
    let (login, before) = (Login::Token(server.token()), server.requests().len());
    let rule = AddressRule::default;
    assert_fails!(locate(&repo.git_url(), None, None, rule()), Unavailable(why) if why.contains("loopback or private"));
    let client = connect(&repo.address(), &login, rule()).unwrap();
    assert_fails!(client.access(), Unavailable(why) if why.contains("projects set"));
    assert_eq!(server.requests().len(), before);

    let trusted_servers = vec![server.url().replace("http://", "")];
    let client = connect(&repo.address(), &login, AddressRule { trusted_servers, ..rule() }).unwrap();
    client.access().await.unwrap();
}

#[tokio::test]
async fn another_kind_of_server_is_refused() {
    let server = TestForge::github();
    let url = format!("{}/o/r", server.url());
    server.intercept(move |_| Some(Reply::new(404, "")));
    assert_fails!(locate(&url, None, None, AddressRule::OPERATOR), Refused(why) if why.contains("neither"));
}

#[tokio::test]
async fn gitlabs_groups_are_told_from_its_own_path() {
    let server = TestForge::github();
    server.intercept(|request| {
        Some(if request.path == "/sub/api/v4/version" {
            Reply::error(401, "401 Unauthorized")
        } else {
            Reply::new(404, "")
        })
    });
    let local = format!("{}/sub", server.url());
    let api = Some("http://git.invalid:8080/sub/api/v4");
    for (url, kind, given, site) in [
        ("git@GitLab.com:a/b/r.git", None, None, "https://gitlab.com"),
        ("https://me:pw@gitlab.com/a/b/r/", None, None, "https://gitlab.com"),
        ("ssh://git@git.invalid:2222/a/b/r.git", Kind::parse("GitLab"), None, "https://git.invalid"),
        ("git@git.invalid:a/b/r", None, api, "http://git.invalid:8080/sub"),
        ("http://git.invalid:8080/sub/a/b/r", None, api, "http://git.invalid:8080/sub"),
        (&format!("{local}/a/b/r.git"), None, None, &local),
        (&format!("{local}/a/b/r.git"), Some(Kind::GitLab), None, &local),
    ] {
        let address = locate(url, kind, given, AddressRule::OPERATOR).await.unwrap();
        assert_eq!(
            [address.kind.name(), &address.repository, &address.git_url, &address.api_url],
            ["gitlab", "a/b/r", &format!("{site}/a/b/r.git"), &format!("{site}/api/v4")]
        );
    }
    for url in ["https://gitlab.com/a", "https://gitlab.com/a/r/-/tree/main"] {
        assert_fails!(locate(url, None, None, AddressRule::OPERATOR), Refused(why) if why.contains("not on a forge"));
    }
}

#[test]
fn a_webhook_needs_its_signature() {
    // The example in GitHub's manual.
    let (secret, body) = (b"It's a Secret to Everybody", b"Hello, World!");
    let signature = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
    let is_signed = |secret: &[u8], body: &[u8], signature: &str| {
        WebhookProof::Signature(signature).is_valid(secret, body)
    };
    assert_eq!(
        ["ab", "a", ""].map(|token| WebhookProof::Token(token).is_valid(b"ab", body)),
        [true, false, false]
    );
    assert!(is_signed(secret, body, signature));
    assert!(!is_signed(secret, b"Hello", signature) && !is_signed(b"", body, signature));
    assert!((0..signature.len()).all(|end| !is_signed(secret, body, &signature[..end])));
}

//! None of the named hosts is asked: their names or the arguments tell what they are.

use stratavore_forge::{Kind, is_signed, locate};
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
        let address = locate(url, kind, given).await.unwrap();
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
        assert_fails!(locate(url, github, None), Refused(why) if why.contains("not on a forge") && !why.contains("pw"));
    }
    assert_fails!(locate("git@gitlab.com:o/r", github, None), Refused(why) if why.contains("GitLab"));
}

#[tokio::test]
async fn another_kind_of_server_is_refused() {
    let server = TestForge::github();
    let url = format!("{}/o/r", server.url());
    for (header, words) in [("x-gitlab-meta", "GitLab"), ("server", "neither")] {
        server.intercept(move |_| Some(Reply::new(404, "").with(header, "x")));
        assert_fails!(locate(&url, None, None), Refused(why) if why.contains(words));
    }
}

#[test]
fn a_webhook_needs_its_signature() {
    // The example in GitHub's manual.
    let (secret, body) = (b"It's a Secret to Everybody", b"Hello, World!");
    let signature = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
    assert!(is_signed(secret, body, signature));
    assert!(!is_signed(secret, b"Hello", signature) && !is_signed(b"", body, signature));
    assert!((0..signature.len()).all(|end| !is_signed(secret, body, &signature[..end])));
}

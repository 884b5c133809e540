//! The product's clients against the real Gitea and the fakes of GitHub and GitLab.
//!
//! Starting Gitea costs seconds, so each of its tests has several parts.
#![allow(clippy::unwrap_used)]

/// Makes a test for each forge that runs these functions in turn on one repository.
macro_rules! on_each_forge {
    ($($part:ident),+) => {
        async fn all_parts(kind: stratavore_forge::Kind) {
            let setup = crate::Setup::new(kind);
            $(Box::pin($part(&setup)).await;)+
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn on_gitea() {
            all_parts(stratavore_forge::Kind::Gitea).await;
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn on_github() {
            all_parts(stratavore_forge::Kind::GitHub).await;
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn on_gitlab() {
            all_parts(stratavore_forge::Kind::GitLab).await;
        }
    };
}

macro_rules! assert_fails {
    ($call:expr, $($error:tt)+) => {{
        use stratavore_forge::Error::*;
        let result = $call.await;
        assert!(result.as_ref().is_err_and(|error| matches!(error, $($error)+)), "{result:?}");
    }};
}

mod addresses;
mod conformance;
mod fake;
mod faults;
mod gitea;
mod github;
mod gitlab;
mod issues;
mod merging;
mod pulls;
mod reactions;
mod recorded;
mod text;

use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_forge::{AddressRule, Forge, Kind, Login, NewPullRequest, connect};
use stratavore_test_forge::{Repo, TestForge};

struct Setup {
    forge: TestForge,
    repo: Repo,
    client: Arc<dyn Forge>,
}

impl Setup {
    fn new(kind: Kind) -> Self {
        let forge = TestForge::start(kind);
        let repo = forge.create_repo("web", &[("a.txt", "one\ntwo\n")]);
        Self { client: client_with(&repo, forge.token()), forge, repo }
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        self.forge.intercept(|_| None);
        if std::thread::panicking() {
            eprintln!("violations: {:?}", self.forge.violations());
        } else {
            self.forge.assert_conforms();
        }
    }
}

fn client_with(repo: &Repo, token: String) -> Arc<dyn Forge> {
    connect(&repo.address(), &Login::Token(token), AddressRule::OPERATOR).unwrap()
}

fn new_pull(branch: &str) -> NewPullRequest {
    NewPullRequest { branch: branch.into(), base: "main".into(), title: "Mend it".into(), body: "Why".into() }
}

async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(90);
    while !holds().await {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Clones as the product does, and pushes `main` to a branch. Returns what git has said if the push fails.
fn push(repo: &Repo, (user, token): &(String, String), branch: &str) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    let git = |args: &[&str]| {
        let mut git = std::process::Command::new("git");
        git.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("GIT_CONFIG_NOSYSTEM", "1");
        let output = git.current_dir(&dir).args(args).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    };
    git(&["clone", &repo.git_url().replace("//", &format!("//{user}:{token}@")), "."]).unwrap();
    git(&["push", "origin", &format!("main:{branch}")])
}

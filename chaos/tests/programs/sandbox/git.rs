//! Git in a sandbox, against a real Gitea.

use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_chaos::spawned::Spawned;
use stratavore_test_forge::gitea::Installation;

use super::{Farm, words};

pub(super) const URL: &str = "http://git.test:3000/tester/web.git";

/// A Gitea in the network of host-0. It has the laptop's repository as a private one, which is the laptop's `origin`.
pub(super) struct Gitea {
    pub(super) token: String,
    pub(super) server: Spawned,
}

impl Gitea {
    /// Also stores the token as the secret `GIT_TOKEN`.
    pub(super) fn start(farm: &Farm) -> Self {
        Self::start_with(farm, "")
    }

    /// `settings` are further lines of the section `server`.
    pub(super) fn start_with(farm: &Farm, settings: &str) -> Self {
        let settings = format!("HTTP_ADDR = 127.0.0.2\nHTTP_PORT = 3000\n{settings}");
        let files = Installation::create(&farm.path("gitea"), "tester", &settings);
        let mut server = files.server(|program| farm.at_host(program));
        let server = Spawned::start("gitea", &mut server, &farm.path("logs/gitea.log"));
        let this = Self { token: files.token, server };
        eventually("Gitea to take the repository", TIMEOUT, || {
            let pushed = run(farm.at_host("git").args(["push", "-q", &this.url_with_token(), "main"]));
            if pushed.code == Some(0) { Ok(()) } else { Err(pushed) }
        });
        farm.laptop(&format!("git remote add origin {URL}"));
        farm.secret("GIT_TOKEN", &this.token);
        this
    }

    pub(super) fn url_with_token(&self) -> String {
        format!("http://x:{}@127.0.0.2:3000/tester/web.git", self.token)
    }

    /// The subject of a branch's last commit, or nothing if there is no such branch.
    pub(super) fn last_commit(&self, farm: &Farm, branch: &str) -> String {
        let repository = farm.path("gitea/data/gitea-repositories/tester/web.git");
        assert!(repository.exists());
        run(farm.command("git".as_ref()).arg("-C").arg(repository).args([
            "log",
            "-1",
            "--format=%s",
            branch,
            "--",
        ]))
        .stdout
        .trim()
        .into()
    }
}

#[test]
fn x5_git_fetches_and_pushes_its_own_branch_without_the_token_until_its_fence() {
    let Some(farm) = Farm::start(1) else { return };
    let (gitea, elsewhere) = (Gitea::start(&farm), farm.web_server(8080));
    farm.laptop("git remote add over-ssh git@git.test:tester/web.git");
    farm.idle("a", "--isolation sandbox");
    let commit = "git -c user.name=A -c user.email=a@example.invalid commit -q --allow-empty -m";
    // Above git's buffer of 1 MiB, a push is sent in chunks after a probe.
    farm.beside("a", &format!("git fetch -q over-ssh; head -c 3000000 /dev/urandom >big; git add big; {commit} one; git push -qu origin HEAD"));
    assert_eq!(gitea.last_commit(&farm, "stratavore/a"), "one");
    for refs in ["HEAD:main", "HEAD:refs/tags/v1", ":main", "HEAD HEAD:refs/heads/stratavore/b"] {
        let said = farm.attempt("a", &format!("{commit} two; git push origin {refs}"));
        assert!(
            said.contains("may push only its own branch: git push origin HEAD:refs/heads/stratavore/a"),
            "{refs}: {said}"
        );
    }
    assert_eq!(
        [gitea.last_commit(&farm, "main"), gitea.last_commit(&farm, "stratavore/a")],
        ["first", "one"]
    );
    let api = farm.attempt("a", &format!("curl -s --path-as-is -x 127.0.0.1:19131 {URL}/../../api/v1/user"));
    assert!(api.contains("can only fetch and push"), "{api}");

    // The remotes are those that the session began with, in its later runs and in a fork.
    farm.cli(&words("projects set web --allow listed.test:8080")).ok();
    farm.beside("a", "git remote add evil http://listed.test:8080/evil.git");
    farm.cli(&words("fork a --name b")).ok();
    farm.await_session("b", "running", |session| session["state"] == "running");
    farm.attempt("b", "git fetch evil; git push -q origin HEAD");
    assert_eq!(gitea.last_commit(&farm, "stratavore/b"), "two");
    let requests = elsewhere.lock().to_lowercase();
    assert!(requests.contains("evil.git") && !requests.contains("authorization"), "{requests}");

    // A frozen shim kills nothing at its deadline. Its file still says that the time is over.
    let script = format!("until [ -e go ]; do sleep 0.1; done; {commit} late; git push origin HEAD 2>&1");
    let runner =
        farm.launch("web", &words("--name c --from . --no-tty --isolation sandbox"), &["sh", "-c", &script]);
    let session = farm.await_session("c", "running", |session| session["state"] == "running");
    let id = stratavore_chaos::farm::text(&runner, "id");
    farm.await_runner(&id, "running");
    let data = farm.disk(0).join("host-0");
    let overdue = format!("for dir in {}/runners/{id}-*; do printf 1 >$dir/deadline; done", data.display());
    farm.laptop(&format!(
        "{overdue}; touch {}/sessions/{}/sandbox/tree/go",
        data.display(),
        session["id"].as_str().unwrap()
    ));
    eventually_true("the push to be refused", TIMEOUT, || {
        farm.cli(&["logs", &id]).stdout.contains("does not run on this host any more")
    });
    assert_eq!(gitea.last_commit(&farm, "stratavore/c"), "");
}

//! Forges for tests: the real Gitea, a fake GitHub that is checked against GitHub's description of its API, and a fake GitLab. All look
//! the same.
//!
//! All calls block, and panic if they fail. The users are `writer`, `reader` and `bot`, and `owner` owns the repositories. The product
//! goes through [`TestForge::url`], where its requests are logged and meet the faults. What a test does as a user goes around that.

mod ci;
pub mod conformance;
mod fake;
mod front;
mod git;
pub mod gitea;
mod gitlab;
mod merging;
mod message;
pub mod openapi;
mod repo;
mod runners;
mod script;
mod team;

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
pub use stratavore_forge::{CiState, Kind, ReviewState};
use stratavore_needs as needs;

pub use fake::Options;
pub use front::Logged;
pub use git::Commit;
pub use gitlab::{Pipelines, Project};
pub use message::{Reply, Request};
pub use repo::{Comment, Issue, Pull, Repo};
pub use runners::{App, Protection, Runners};

const OWNER: &str = "owner";
/// With whether each may write at first.
const USERS: [(&str, bool); 3] = [("writer", true), ("reader", false), ("bot", true)];
const TIMEOUT: Duration = Duration::from_secs(120);

/// It ends when the last of its clones and repositories is dropped.
#[derive(Clone)]
pub struct TestForge(Arc<Inner>);

struct Inner {
    front: front::Front,
    server: Server,
    token: Mutex<String>,
    dir: tempfile::TempDir,
    runner: Mutex<ci::Runner>,
}

#[derive(Clone)]
enum Server {
    Gitea(Arc<gitea::Gitea>),
    Fake(Arc<fake::Fake>),
    GitLab(Arc<gitlab::GitLab>),
}

impl Server {
    fn answer(&self, request: &Request) -> Reply {
        match self {
            Self::Gitea(gitea) => gitea.answer(request),
            Self::Fake(fake) => fake.answer(request),
            Self::GitLab(gitlab) => gitlab.answer(request),
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Server::Gitea(gitea) = &self.server {
            gitea.kill();
        }
    }
}

impl std::fmt::Debug for TestForge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}", self.kind().name(), self.url())
    }
}

impl TestForge {
    pub fn gitea() -> Self {
        Self::start(Kind::Gitea)
    }

    pub fn github() -> Self {
        Self::start(Kind::GitHub)
    }

    pub fn start(kind: Kind) -> Self {
        Self::start_at(kind, TcpListener::bind("127.0.0.1:0").expect("a port"))
    }

    /// The product's URLs have the address of `listener`.
    pub fn start_at(kind: Kind, listener: TcpListener) -> Self {
        if matches!(kind, Kind::GitHub) {
            // The fake reads it in another thread, where a panic would not end the test.
            openapi::description_file();
        }
        let dir = tempfile::Builder::new().prefix("forge").tempdir().expect("a directory");
        let (front, server) = front::Front::start(listener, |front| match kind {
            Kind::Gitea => Server::Gitea(gitea::Gitea::start(dir.path(), front).into()),
            Kind::GitHub => Server::Fake(fake::Fake::new(dir.path(), front).into()),
            Kind::GitLab => Server::GitLab(gitlab::GitLab::new(dir.path(), &front.url).into()),
        });
        let forge =
            Self(Arc::new(Inner { front, server, token: Mutex::default(), dir, runner: Mutex::default() }));
        forge.new_token();
        forge
    }

    /// Serves the product there too, such as on the same port in a host's network namespace.
    pub fn also_listen(&self, listener: TcpListener) {
        self.0.front.serve_product(listener, &self.0.server);
    }

    pub fn kind(&self) -> Kind {
        match self.0.server {
            Server::Gitea(_) => Kind::Gitea,
            Server::Fake(_) => Kind::GitHub,
            Server::GitLab(_) => Kind::GitLab,
        }
    }

    pub fn url(&self) -> &str {
        &self.0.front.url
    }

    pub fn api_url(&self) -> String {
        let version = if self.kind() == Kind::GitLab { 4 } else { self.either(1, 3) };
        format!("{}/api/v{version}", self.url())
    }

    /// A private repository `owner/NAME` with these paths and contents on `main`. On GitLab, `owner` is a subgroup of `acme`.
    pub fn create_repo(&self, name: &str, files: &[(&str, &str)]) -> Repo {
        Repo::create(self, name, files)
    }

    /// The existing repository `owner/NAME`.
    pub fn repo(&self, name: &str) -> Repo {
        Repo::existing(self, name)
    }

    /// The newest token of `bot`.
    pub fn token(&self) -> String {
        self.0.token.lock().clone()
    }

    pub fn new_token(&self) -> String {
        let scopes: &[&str] = match self.kind() {
            Kind::Gitea => &["write:repository", "write:issue", "read:user"],
            Kind::GitHub => &["repo"],
            Kind::GitLab => &["api"],
        };
        let token = self.token_with("bot", scopes);
        self.0.token.lock().clone_from(&token);
        token
    }

    /// On the fake, a token without scopes is fine-grained: it may do all but read check runs. `-actions` takes that permission away too.
    pub fn token_with(&self, user: &str, scopes: &[&str]) -> String {
        match &self.0.server {
            Server::Gitea(gitea) => gitea.new_token(user, scopes),
            Server::Fake(fake) => fake.state.lock().logins.new_token(user, scopes),
            Server::GitLab(gitlab) => gitlab.state.lock().new_token(user, scopes),
        }
    }

    /// Revokes every token of `bot`.
    pub fn revoke_token(&self) {
        match &self.0.server {
            Server::Gitea(gitea) => gitea.revoke_tokens("bot"),
            Server::Fake(fake) => fake.state.lock().logins.revoke("bot"),
            Server::GitLab(gitlab) => gitlab.state.lock().revoke("bot"),
        }
    }

    /// The id and key of the fake's App `bot[bot]`, which is installed in all repositories.
    pub fn app(&self) -> (String, String) {
        self.fake().logins.app()
    }

    /// The installation gets another id, and loses its tokens.
    pub fn reinstall_app(&self) {
        self.fake().logins.reinstall();
    }

    /// Changes the fake GitHub, and no other forge.
    pub fn configure(&self, change: impl FnOnce(&mut Options)) {
        if self.kind() == Kind::GitHub {
            change(&mut self.fake().options);
        }
    }

    /// While it is away, the product's connections break.
    pub fn set_away(&self, is_away: bool) {
        self.0.front.shared.lock().is_away = is_away;
    }

    /// Refuses the product's API requests for so long, and tells it until when.
    pub fn limit_rate(&self, duration: Duration) {
        self.0.front.shared.lock().limited_until = Some(Instant::now() + duration);
    }

    /// From now on, every `nth` write or push of the product is carried out and gets no answer. 0 ends that.
    pub fn lose_answers(&self, nth: usize) {
        let mut shared = self.0.front.shared.lock();
        (shared.lose_every, shared.writes) = (nth, 0);
    }

    /// Runs before each request of the product, and may answer in the forge's place. It replaces an earlier hook.
    ///
    /// A hook that holds a [`Repo`] keeps the forge alive until it is replaced.
    pub fn intercept(&self, hook: impl Fn(&Request) -> Option<Reply> + Send + Sync + 'static) {
        self.0.front.shared.lock().hook = Some(Arc::new(hook));
    }

    /// Kills Gitea and starts it again, or takes the fake away for a second. The users' calls wait meanwhile.
    pub fn restart(&self) {
        if let Server::Gitea(gitea) = &self.0.server {
            return gitea.restart();
        }
        let was_away = std::mem::replace(&mut self.0.front.shared.lock().is_away, true);
        std::thread::sleep(Duration::from_secs(1));
        self.set_away(was_away);
    }

    /// Waits until the forge can tell what follows from what came before. Its times are whole seconds, and Gitea's can be one late.
    pub fn let_time_pass(&self) {
        let until = now() + self.either(2, 1);
        wait_for("the clock", || (now() >= until).then_some(()));
    }

    /// The product's requests, with those of git.
    pub fn requests(&self) -> Vec<Logged> {
        self.0.front.shared.lock().log.clone()
    }

    /// How many of them GitHub would count against its hourly limit.
    pub fn counted_requests(&self) -> usize {
        self.0.front.shared.lock().log.iter().filter(|logged| logged.is_counted()).count()
    }

    /// Where a request to a fake, or its answer, has departed from the forge's description.
    pub fn violations(&self) -> Vec<String> {
        match &self.0.server {
            Server::Gitea(_) => Vec::new(),
            Server::Fake(fake) => fake.violations.lock().iter().cloned().collect(),
            Server::GitLab(gitlab) => gitlab.state.lock().violations.iter().cloned().collect(),
        }
    }

    #[track_caller]
    pub fn assert_conforms(&self) {
        let violations = self.violations();
        assert!(violations.is_empty(), "not as the forge describes it:\n{}", violations.join("\n"));
    }

    /// Any request as a user. `path` is below the API's URL.
    #[track_caller]
    pub fn api(&self, user: &str, method: &str, path: &str, body: Value) -> Value {
        let reply = self.try_api(user, method, path, body);
        assert!(reply.status < 300, "{method} {path} as {user}: {} {}", reply.status, reply.text());
        reply.value()
    }

    pub fn try_api(&self, user: &str, method: &str, path: &str, body: Value) -> Reply {
        let request = Request::new(method, &format!("{}{path}", self.either("/api/v1", "/api/v3")), &body);
        match &self.0.server {
            Server::Gitea(gitea) => gitea.as_user(user, request),
            Server::GitLab(gitlab) => gitlab.as_user(user, method, path, &body),
            Server::Fake(fake) => {
                fake.answer(&request.with("authorization", &format!("token {}", fake::own_token(user))))
            }
        }
    }

    /// `gh api` for a path of the fake, as `bot`.
    pub fn gh_api(&self, path: &str) -> Command {
        let mut gh = isolated(needs::require(needs::program("gh")), self.0.dir.path());
        let host = self.url().trim_start_matches("http://");
        gh.envs([("GH_HOST", host), ("GH_ENTERPRISE_TOKEN", &self.token())]);
        gh.envs([("GH_NO_UPDATE_NOTIFIER", "1"), ("GH_TELEMETRY", "0"), ("DO_NOT_TRACK", "1")]);
        gh.args(["api", &format!("{}{path}", self.api_url())]);
        gh
    }

    /// A client of the fake GitLab, such as `glab`, that is logged in as `bot`.
    pub fn gitlab_client(&self, program: &Path) -> Command {
        let mut client = isolated(program, self.0.dir.path());
        client.envs([("GITLAB_HOST", self.url()), ("GITLAB_TOKEN", &self.token()), ("API_PROTOCOL", "http")]);
        client.envs([("GLAB_CHECK_UPDATE", "false"), ("GLAB_SEND_TELEMETRY", "false"), ("NO_COLOR", "1")]);
        // Whatever it would ask of gitlab.com stays here.
        client.env("HTTPS_PROXY", self.url());
        client
    }

    fn either<T>(&self, on_gitea: T, elsewhere: T) -> T {
        if self.kind() == Kind::Gitea { on_gitea } else { elsewhere }
    }

    fn fake(&self) -> MutexGuard<'_, fake::State> {
        let Server::Fake(fake) = &self.0.server else { panic!("only the fake GitHub can do this") };
        fake.state.lock()
    }
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[track_caller]
fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

#[track_caller]
fn wait_for<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = attempt() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// A command without the settings, logins and proxies of whoever runs the tests.
fn isolated(program: impl AsRef<Path>, home: &Path) -> Command {
    let mut command = Command::new(program.as_ref());
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", home);
    command.env("GIT_CONFIG_NOSYSTEM", "1").current_dir(home);
    command
}

//! A GitHub Enterprise Server in memory. Its routes are those of GitHub's description, and its handlers go by their `operationId`.

mod actions;
mod engine;
mod events;
mod graphql;
mod issues;
mod logins;
mod merging;
mod pulls;
mod repository;
mod rest;
mod rules;
mod saved;
mod smart_http;
mod workflow;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};

pub(crate) use logins::own_token;
pub(crate) use repository::Repository;
pub(crate) use smart_http::serve_git;

use crate::front::Front;
use crate::openapi::Operation;
use crate::{Reply, Request, now};

#[derive(Debug, Clone)]
pub struct Options {
    /// Without them it is an Enterprise Server that has no limits, to which the product may send more than 500 creations an hour.
    pub has_rate_headers: bool,
    pub has_drafts: bool,
    pub app_token_life: Duration,
    /// An object such as `{"contents": "write"}`.
    pub app_permissions: Value,
}

pub(crate) struct Fake {
    dir: PathBuf,
    url: String,
    /// Logs are on another origin.
    store_url: String,
    pub(crate) state: Mutex<State>,
    pub(crate) violations: Mutex<BTreeSet<String>>,
}

pub(crate) struct State {
    pub(crate) options: Options,
    pub(crate) logins: logins::Logins,
    repositories: Vec<Repository>,
    /// By their paths.
    pub(crate) attachments: BTreeMap<String, Reply>,
    /// By user.
    signing_keys: BTreeMap<String, String>,
}

/// A valid request of somebody who is logged in.
struct Call<'a> {
    request: &'a Request,
    operation: &'a Operation,
    body: Value,
    login: logins::Login,
    options: Options,
}

/// A status with a body, or with a message. For a redirect, the message is its target.
type Outcome = Result<(u16, Value), Failure>;
type Failure = (u16, String);

impl Call<'_> {
    fn number(&self, name: &str) -> Option<u64> {
        self.operation.argument(name)?.parse().ok()
    }

    fn argument(&self, name: &str) -> String {
        self.operation.argument(name).unwrap_or_default()
    }

    fn user(&self) -> Value {
        user(&self.login.user)
    }
}

impl State {
    /// Also by an earlier name.
    pub(crate) fn find(&mut self, name: &str) -> Option<&mut Repository> {
        self.repositories
            .iter_mut()
            .rfind(|repository| repository.names.iter().any(|known| known.eq_ignore_ascii_case(name)))
    }
}

impl Fake {
    pub(crate) fn new(dir: &Path, front: &Front) -> Self {
        let app_permissions = json!({
            "metadata": "read", "contents": "write", "issues": "write", "pull_requests": "write",
            "checks": "read", "statuses": "read", "actions": "read",
        });
        let options = Options {
            has_rate_headers: true,
            has_drafts: true,
            app_token_life: Duration::from_secs(3600),
            app_permissions,
        };
        let state = State {
            options,
            logins: logins::Logins::new(),
            repositories: Vec::new(),
            attachments: BTreeMap::new(),
            signing_keys: BTreeMap::new(),
        }
        .into();
        Self {
            dir: dir.into(),
            url: front.url.clone(),
            store_url: front.direct_url.clone(),
            state,
            violations: Mutex::default(),
        }
    }

    pub(crate) fn create_repository(&self, name: &str) {
        let repository = Repository::create(&self.dir, &self.url, name);
        repository.write_hook();
        self.state.lock().repositories.push(repository);
    }

    pub(crate) fn add_signing_key(&self, login: &str, public: &str) {
        let keys = &mut self.state.lock().signing_keys;
        keys.insert(login.into(), public.trim().into());
        let host = url::Url::parse(&self.url).expect("a URL").host_str().expect("a host").to_owned();
        let lines = keys
            .iter()
            .map(|(login, key)| format!("{}+{login}@users.noreply.{host} {key}\n", user(login)["id"]));
        std::fs::write(self.dir.join("signers"), String::from_iter(lines)).expect("the list of signers");
    }

    /// A classic token is sent on to a signed link. No other login opens a private repository's attachment.
    fn attachment(&self, request: &Request) -> Option<Reply> {
        let state = self.state.lock();
        let content = state.attachments.get(&request.path)?;
        if request.parameter("jwt").is_some() {
            return Some(content.clone());
        }
        state
            .logins
            .of(request)?
            .scopes
            .map(|_| Reply::new(302, "").with("location", format!("{}?jwt=signed", request.path)))
    }

    pub(crate) fn answer(&self, request: &Request) -> Reply {
        self.state.lock().repositories.iter_mut().for_each(Repository::advance_ci);
        let reply = if request.header("user-agent").is_empty() {
            Reply::new(403, "Please make sure your request has a User-Agent header")
        } else if let Some(path) = request.path.strip_prefix("/api/v3") {
            self.rest(path, request)
        } else if request.path == "/api/graphql" {
            self.graphql(request)
        } else if let Some((name, path)) = request.path[1..].split_once(".git/") {
            self.git(name, path, request)
        } else {
            self.log(request)
                .or_else(|| self.attachment(request))
                .unwrap_or_else(|| Reply::new(404, "Not Found"))
        };
        if request.is_write() {
            self.state.lock().repositories.iter_mut().for_each(Repository::react);
        }
        reply.with("x-github-request-id", new_id())
    }

    fn log(&self, request: &Request) -> Option<Reply> {
        let id: u64 = request.path.strip_prefix("/logs/")?.parse().ok()?;
        if !request.header("authorization").is_empty() {
            self.violation(request, "a token was sent to the store of logs");
        }
        self.state.lock().repositories.iter().find_map(|repository| repository.log_of(id).cloned())
    }

    fn violation(&self, request: &Request, what: &str) -> Reply {
        self.violations.lock().insert(format!("{} {}: {what}", request.method, request.path));
        Reply::error(422, what)
    }
}

/// Like GitHub's, they do not fit into 32 bits.
static NEXT_ID: AtomicU64 = AtomicU64::new(5_000_000_000);

pub(crate) fn new_id() -> u64 {
    NEXT_ID.fetch_add(1, Ordering::Relaxed)
}

fn date(seconds: i64) -> Value {
    json!(jiff::Timestamp::from_second(seconds).expect("a time").to_string())
}

/// `fields` with a new id, and the times of something that is made now.
fn created(fields: Value) -> Value {
    let now = date(now());
    merged(json!({"id": new_id(), "created_at": now, "updated_at": now}), fields)
}

pub(crate) fn merged(mut object: Value, more: Value) -> Value {
    if let (Value::Object(fields), Value::Object(more)) = (&mut object, more) {
        fields.extend(more);
    }
    object
}

fn user(login: &str) -> Value {
    let id: u64 = login.bytes().map(u64::from).sum();
    json!({"login": login, "id": id, "type": if login.ends_with("[bot]") { "Bot" } else { "User" }})
}

fn not_found() -> Failure {
    (404, "Not Found".into())
}

fn require(condition: bool, status: u16, message: &str) -> Result<(), Failure> {
    if condition { Ok(()) } else { Err((status, message.into())) }
}

//! A GitLab in memory, written from GitLab's manual and source. The names in comments are those of its classes.

mod definition;
mod engine;
mod merge_requests;
mod merging;
mod notes;
mod people;
mod pipelines;
mod project;
mod routes;
mod threads;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use pipelines::Pipelines;
pub use project::Project;

use crate::fake::{new_id, own_token, serve_git};
use crate::git::Bare;
use crate::{Reply, Request, items, text};

/// Every project lies in a subgroup of this.
pub(crate) const GROUP: &str = "acme";
const ACCOUNTS: [&str; 4] = ["owner", "writer", "reader", "bot"];
const REPORTER: u64 = 20;
const DEVELOPER: u64 = 30;
const MAINTAINER: u64 = 40;

pub(crate) struct GitLab {
    dir: PathBuf,
    pub(crate) state: Mutex<State>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    url: String,
    /// The user and the scopes of each.
    tokens: BTreeMap<String, (String, Vec<String>)>,
    projects: Vec<Project>,
    signing_keys: BTreeMap<String, String>,
    pub(crate) violations: BTreeSet<String>,
}

/// A request that fits its route.
struct Call<'a> {
    request: &'a Request,
    user: &'a str,
    /// Those of the query and of the body.
    params: Value,
}

/// What is not plain JSON with the usual status is an `Err`.
type Outcome = Result<Value, Box<Reply>>;

fn failure(status: u16, message: impl Into<Value>) -> Box<Reply> {
    Reply::json(status, &json!({"message": message.into()})).into()
}

fn not_found(what: &str) -> Box<Reply> {
    failure(404, format!("404 {what} Not Found"))
}

fn no_route() -> Box<Reply> {
    Reply::json(404, &json!({"error": "404 Not Found"})).into()
}

fn no_content() -> Outcome {
    Err(Reply::new(204, "").into())
}

fn stamp() -> Value {
    // So that no two things have one time, as on a server with a database.
    std::thread::sleep(std::time::Duration::from_millis(1));
    json!(format!("{:.3}", Timestamp::now()))
}

fn time(value: &Value) -> Timestamp {
    text(value).parse().expect("a time")
}

fn user(name: &str) -> Value {
    let id = ACCOUNTS.iter().position(|known| *known == name).expect("an account") + 1;
    json!({"id": id, "username": name, "name": name, "state": "active", "locked": false, "avatar_url": null})
}

fn name_of(id: &str) -> Option<&'static str> {
    ACCOUNTS.get(id.parse::<usize>().ok()?.checked_sub(1)?).copied()
}

/// A parameter is the same whether it comes as a number or as a text.
fn word(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), String::from)
}

impl Call<'_> {
    fn method(&self) -> &str {
        &self.request.method
    }

    /// Whether `item` has the value that each of these parameters asks for.
    fn selects(&self, item: &Value, names: &[&str]) -> bool {
        names.iter().all(|name| {
            self.params.get(name).is_none_or(|wanted| wanted == "all" || word(wanted) == word(&item[name]))
        })
    }
}

impl GitLab {
    pub(crate) fn new(dir: &Path, url: &str) -> Self {
        let tokens = ACCOUNTS.map(|name| (own_token(name), (name.into(), vec!["api".into()]))).into();
        Self { dir: dir.into(), state: State { url: url.into(), tokens, ..State::default() }.into() }
    }

    /// Continues from a saved state, whose repositories are already in this fake's directory.
    pub(crate) fn restore(&self, mut saved: State) {
        for project in &mut saved.projects {
            project.git = Bare(self.dir.join(word(&project.fields["id"])));
        }
        let mut state = self.state.lock();
        saved.tokens.append(&mut state.tokens);
        *state = saved;
    }

    pub(crate) fn create_project(&self, path: &str) {
        let mut state = self.state.lock();
        let project = Project::create(&self.dir, &state.url, path);
        state.projects.push(project);
    }

    pub(crate) fn add_signing_key(&self, name: &str, public: &str) {
        let keys = &mut self.state.lock().signing_keys;
        keys.insert(name.into(), public.trim().into());
        let lines = keys.iter().map(|(name, key)| format!("{name}@example.invalid {key}\n"));
        std::fs::write(self.dir.join("signers"), String::from_iter(lines)).expect("the list of signers");
    }

    pub(crate) fn answer(&self, request: &Request) -> Reply {
        self.state.lock().projects.iter_mut().for_each(Project::advance_ci);
        let reply = match request.path[1..].split_once(".git/") {
            Some((name, path)) => self.git(name, path, request),
            None if request.path.starts_with("/api/") => self.state.lock().answer(request),
            // Pages take no token.
            None => Reply::new(302, "").with("location", "/users/sign_in"),
        };
        if request.is_write() {
            self.state.lock().projects.iter_mut().for_each(Project::react);
        }
        reply.with("x-gitlab-meta", json!({"correlation_id": new_id().to_string(), "version": "1"}))
    }

    fn git(&self, name: &str, path: &str, request: &Request) -> Reply {
        let mut state = self.state.lock();
        let Some((user, _)) = state.login(request) else {
            return Reply::new(401, "HTTP Basic: Access denied.")
                .with("www-authenticate", "Basic realm=\"GitLab\"");
        };
        let Some(project) = state.find(name) else { return Reply::new(404, "") };
        let writes = path == "git-receive-pack" || request.query.contains("git-receive-pack");
        if project.require(&user, if writes { DEVELOPER } else { REPORTER }).is_err() {
            return Reply::new(403, "You are not allowed to upload code.").with("content-type", "text/plain");
        }
        let git = project.git.clone();
        drop(state);
        let reply = serve_git(&git, path, request, &[("REMOTE_USER", &user)]);
        if request.is_write() {
            self.state.lock().find(name).expect("the project").notice_pushes();
        }
        reply
    }
}

impl State {
    /// By its id, or by any path that it has had.
    pub(crate) fn find(&mut self, name: &str) -> Option<&mut Project> {
        self.projects.iter_mut().find(|project| {
            word(&project.fields["id"]) == name
                || project.paths.iter().any(|path| path.eq_ignore_ascii_case(name))
        })
    }

    pub(crate) fn new_token(&mut self, user: &str, scopes: &[&str]) -> String {
        let token = format!("glpat-{:020}", new_id());
        self.tokens
            .insert(token.clone(), (user.into(), scopes.iter().map(|scope| (*scope).into()).collect()));
        token
    }

    pub(crate) fn revoke(&mut self, user: &str) {
        self.tokens.retain(|token, (owner, _)| owner != user || *token == own_token(user));
    }

    fn login(&self, request: &Request) -> Option<(String, Vec<String>)> {
        let token = match request.header("authorization").split_once(' ') {
            Some(("Bearer", token)) => token.to_owned(),
            Some(("Basic", pair)) if !request.path.starts_with("/api/") => {
                let pair = data_encoding::BASE64.decode(pair.as_bytes()).ok()?;
                str::from_utf8(&pair).ok()?.split_once(':')?.1.to_owned()
            }
            _ => request.header("private-token").to_owned(),
        };
        self.tokens.get(&token).cloned()
    }

    fn answer(&mut self, request: &Request) -> Reply {
        match self.dispatch(request) {
            Ok(Value::Array(all)) => self.page(request, &all),
            Ok(body) => Reply::json(if request.method == "POST" { 201 } else { 200 }, &body),
            Err(reply) => *reply,
        }
    }

    fn dispatch(&mut self, request: &Request) -> Outcome {
        let path = request.path.strip_prefix("/api/v4/");
        let path =
            path.or_else(|| (request.path == "/api/graphql").then_some("graphql")).ok_or_else(no_route)?;
        let (name, scopes) = self.login(request).ok_or_else(|| failure(401, "401 Unauthorized"))?;
        if !scopes.iter().any(|scope| scope == "api" || (scope == "read_api" && request.method == "GET")) {
            let why = "The request requires higher privileges than provided by the access token.";
            let body = json!({"error": "insufficient_scope", "error_description": why, "scope": "api"});
            return Err(Reply::json(403, &body).into());
        }
        let decoded =
            path.split('/').map(|part| percent_encoding::percent_decode_str(part).decode_utf8_lossy());
        let decoded = Vec::from_iter(decoded);
        let path = Vec::from_iter(decoded.iter().map(AsRef::as_ref));
        let call =
            Call { request, user: &name, params: routes::params(request, &path, &mut self.violations)? };
        match path[..] {
            ["version"] => Ok(json!({"version": "18.6.0-ee", "revision": "0"})),
            ["user"] => {
                let email = format!("{name}@example.invalid");
                Ok(crate::fake::merged(
                    user(&name),
                    json!({"email": email, "commit_email": email, "bot": false}),
                ))
            }
            ["user", "keys"] => {
                let key = self.signing_keys.get(&name);
                Ok(key.iter().map(|key| json!({"id": 1, "key": key, "usage_type": "signing"})).collect())
            }
            ["users"] => {
                // An empty name is no filter.
                let wanted = text(&call.params["username"]).to_lowercase();
                Ok(ACCOUNTS
                    .into_iter()
                    .filter(|name| wanted.is_empty() || *name == wanted)
                    .map(user)
                    .collect())
            }
            ["personal_access_tokens", "self"] => Ok(json!({"id": 1, "active": true, "scopes": scopes})),
            ["graphql"] => Err(Reply::json(200, &self.graphql(&call)).into()),
            ["projects", id, ref rest @ ..] => {
                let project = self.find(id).filter(|project| project.is_visible_to(&name));
                let project = project.ok_or_else(|| not_found("Project"))?;
                project.redirect_old_path(id, request)?;
                project.answer(&call, rest)
            }
            _ => Err(no_route()),
        }
    }

    /// It knows one mutation.
    fn graphql(&mut self, call: &Call<'_>) -> Value {
        let input = &call.params["variables"]["input"];
        let is_known = text(&call.params["query"]).contains("mergeRequestReviewerRereview(input: $input)");
        let project = self.find(text(&input["projectPath"])).filter(|_| is_known);
        let thread =
            project.and_then(|project| project.merge_requests.get_mut(&text(&input["iid"]).parse().ok()?));
        let reviewer = text(&input["userId"]).strip_prefix("gid://gitlab/User/").and_then(name_of);
        let Some((thread, reviewer)) = thread.zip(reviewer) else {
            return json!({"errors": [{"message": "The resource does not exist"}]});
        };
        if !items(&thread.fields["reviewers"]).contains(&user(reviewer)) {
            return json!({"data": {"mergeRequestReviewerRereview": {"errors": ["Reviewer not found"]}}});
        }
        thread.add_system_note(call.user, &format!("requested review from @{reviewer}"));
        json!({"data": {"mergeRequestReviewerRereview": {"errors": []}}})
    }

    fn page(&self, request: &Request, all: &[Value]) -> Reply {
        let given = |name| request.parameter(name)?.parse::<usize>().ok().filter(|number| *number > 0);
        let page = given("page").unwrap_or(1);
        let size = given("per_page").unwrap_or(20).min(100);
        let pages = all.len().div_ceil(size).max(1);
        let kept = request.query.split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("page="));
        let kept = String::from_iter(kept.flat_map(|pair| [pair, "&"]));
        let next = (page < pages).then_some(page + 1);
        let links = next.map(|next| ("next", next)).into_iter().chain([("first", 1), ("last", pages)]);
        let links =
            links.map(|(name, to)| format!("<{}{}?{kept}page={to}>; rel=\"{name}\"", self.url, request.path));
        Reply::json(200, &all.iter().skip((page - 1) * size).take(size).cloned().collect())
            .with("link", Vec::from_iter(links).join(", "))
            .with("x-page", page)
            .with("x-per-page", size)
            .with("x-next-page", next.map(|next| next.to_string()).unwrap_or_default())
            .with("x-total", all.len())
            .with("x-total-pages", pages)
    }
}

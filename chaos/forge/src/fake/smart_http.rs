//! Git over HTTP, by git's own CGI program.

use super::Fake;
use super::logins::{APP_USER, Login};
use crate::git::{Bare, run};
use crate::{Reply, Request};

const SETTINGS: [&str; 4] = [
    "uploadpack.allowFilter=true",
    "uploadpack.allowAnySHA1InWant=true",
    "receive.hideRefs=refs/pull",
    "receive.autogc=false",
];

impl Fake {
    pub(super) fn git(&self, name: &str, path: &str, request: &Request) -> Reply {
        let mut state = self.state.lock();
        let Some(login) = state.logins.of(request).filter(|login| !login.is_jwt) else {
            return Reply::new(401, "Invalid username or token.")
                .with("www-authenticate", "Basic realm=\"GitHub\"");
        };
        let Some(repository) = state.find(name).filter(|found| found.is_visible_to(&login)) else {
            return Reply::new(404, "Repository not found.");
        };
        let writes = path == "git-receive-pack" || request.query.contains("git-receive-pack");
        if !login.may("contents", writes) || (writes && repository.require_writer(&login).is_err()) {
            return Reply::new(403, "Write access to repository not granted.")
                .with("content-type", "text/plain");
        }
        let git = repository.git.clone();
        drop(state);
        let (kind, lacks) = workflow_right(&login);
        let variables = [("LOGIN", kind), ("LACKS", lacks), ("REMOTE_USER", &login.user)];
        let reply = serve_git(&git, path, request, &variables);
        if request.is_write() {
            self.state.lock().find(name).expect("the repository").notice_pushes();
        }
        reply
    }
}

/// How a refusal calls the login, and what that lacks to change workflows. The second is empty if it may.
fn workflow_right(login: &Login) -> (&'static str, &'static str) {
    let may = login.scopes.as_ref().map_or_else(
        || login.may("workflows", true),
        |scopes| scopes.split(", ").any(|scope| scope == "workflow"),
    );
    match (login.user == APP_USER, may) {
        (_, true) => ("", ""),
        (true, false) => ("a GitHub App", "`workflows` permission"),
        (false, false) => ("a Personal Access Token", "`workflow` scope"),
    }
}

/// `path` is below the repository.
pub(crate) fn serve_git(git: &Bare, path: &str, request: &Request, variables: &[(&str, &str)]) -> Reply {
    let mut backend = git.command(SETTINGS.map(|setting| ["-c", setting]).as_flattened());
    backend
        .arg("http-backend")
        .env("PATH_TRANSLATED", git.0.join(path))
        .envs(variables.iter().copied())
        .envs([
            ("GIT_HTTP_EXPORT_ALL", "1"),
            ("REQUEST_METHOD", &request.method),
            ("QUERY_STRING", &request.query),
            ("CONTENT_TYPE", request.header("content-type")),
            ("HTTP_CONTENT_ENCODING", request.header("content-encoding")),
            ("HTTP_GIT_PROTOCOL", request.header("git-protocol")),
        ]);
    run(&mut backend, &request.body).map_or_else(|why| Reply::new(500, why), |output| from_cgi(&output))
}

fn from_cgi(output: &[u8]) -> Reply {
    let end = output.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("headers");
    let mut reply = Reply::new(200, &output[end + 4..]);
    for (name, value) in
        String::from_utf8_lossy(&output[..end]).lines().filter_map(|line| line.split_once(": "))
    {
        match name {
            "Status" => reply.status = value[..3].parse().expect("a status"),
            _ => reply = reply.with(name, value),
        }
    }
    reply
}

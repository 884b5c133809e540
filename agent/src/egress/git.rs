//! Lets git in a sandbox reach the session's remotes without having the token (rule X5 in docs/internals/protocol.md).
//!
//! Git is configured to send its requests for remote N to `/git/N` of the egress proxy. The proxy passes on the three requests of
//! git's HTTP protocol and adds the token, so the token opens nothing else on that server.

use std::io;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use stratavore_journal::Traffic;

use super::PORT as EGRESS_PORT;
use super::push::{self, Push};
use super::rules::{Decision, Rules, Target};
use super::{Body, CONNECT_TIMEOUT, Direction, Egress, Refusal, full_response};

const PASSED_HEADERS: [&str; 5] =
    ["accept", "content-encoding", "content-type", "git-protocol", "user-agent"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Remote {
    /// As the repository's configuration or the project's list has it.
    written: String,
    /// Over HTTP or HTTPS.
    url: String,
    pub(super) target: Target,
}

#[derive(Debug)]
pub(crate) struct Git {
    pub(crate) remotes: Vec<Remote>,
    /// A user name and a token.
    pub(crate) login: Option<(String, String)>,
    pub(crate) branch: String,
}

/// The user name that goes with a token, unless the secret `GIT_USERNAME` names another.
pub(crate) const DEFAULT_USER: &str = "x-access-token";

/// The host and the path of an ssh URL, in either of git's two forms.
fn split_ssh(url: &str) -> Option<(&str, &str)> {
    let (authority, path) = match url.split_once("://") {
        Some(("ssh" | "git+ssh", rest)) => rest.split_once('/')?,
        Some(_) => return None,
        None => url
            .split_once(':')
            .filter(|(authority, path)| !authority.contains('/') && !path.starts_with(':'))?,
    };
    Some((authority.rsplit('@').next()?.split(':').next()?, path.trim_start_matches('/')))
}

/// The URL at which a token serves for an ssh remote. `None` for any other.
pub(crate) fn over_http(url: &str, listed: &[String]) -> Option<String> {
    let is_it = |remote: &Remote| split_ssh(url).is_some() && url.starts_with(&remote.written);
    resolve(&[url.into()], listed).into_iter().next().filter(is_it).map(|remote| remote.url)
}

/// An ssh remote is reached at a listed URL with the same host and path, or else over HTTPS.
pub(crate) fn resolve(pinned: &[String], listed: &[String]) -> Vec<Remote> {
    let written = || pinned.iter().chain(listed);
    let over_http = |url: &str| {
        let uri =
            url.parse::<http::Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")))?;
        Some((Target::of(&uri)?, uri.path().trim_matches('/').trim_end_matches(".git").to_owned()))
    };
    let remote = |written_url: &String| {
        let url = split_ssh(written_url).map_or_else(
            || written_url.clone(),
            |(host, path)| {
                let wanted = path.trim_end_matches('/').trim_end_matches(".git");
                let is_same = |url: &&String| {
                    over_http(url).is_some_and(|(target, path)| {
                        target.host.eq_ignore_ascii_case(host) && path == wanted
                    })
                };
                written().find(is_same).cloned().unwrap_or_else(|| format!("https://{host}/{path}"))
            },
        );
        let written = written_url.trim_end_matches('/').trim_end_matches(".git").to_owned();
        Some(Remote { written, target: over_http(&url)?.0, url: url.trim_end_matches('/').into() })
    };
    written().filter(|url| !url.contains(char::is_control)).filter_map(remote).collect()
}

/// The system's git configuration inside. Files can belong to another user than the one in a container.
pub(crate) fn configuration(remotes: &[Remote]) -> String {
    let rewrite = |(at, remote): (usize, &Remote)| {
        format!(
            "[url \"http://127.0.0.1:{EGRESS_PORT}/git/{at}/r\"]\ninsteadOf = {}\n",
            serde_json::Value::from(remote.written.as_str())
        )
    };
    let rewrites: String = remotes.iter().enumerate().map(rewrite).collect();
    format!("[include]\npath = /etc/gitconfig\n[safe]\ndirectory = *\n{rewrites}")
}

/// Splits `/git/N/r[.git]/REST`.
fn split_path(path: &str) -> Option<(usize, &str)> {
    let (number, rest) = path.strip_prefix("/git/")?.split_once("/r")?;
    Some((
        number.parse().ok()?,
        rest.strip_prefix(".git").unwrap_or(rest).strip_prefix('/')?.trim_start_matches('/'),
    ))
}

impl Git {
    pub(super) fn remote_of(&self, path: &str) -> Result<&Remote, Refusal> {
        let message = "this is not one of the session's repositories; a person can add it with `stratavore projects set --remote URL`";
        split_path(path)
            .and_then(|(at, _)| self.remotes.get(at))
            .ok_or_else(|| Refusal::forbidden("", message.into()))
    }
}

impl Egress {
    pub(super) async fn relay_git(
        self: &Arc<Self>,
        remote: &Remote,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Refusal> {
        let (target, (head, body)) = (&remote.target, request.into_parts());
        if Rules::load(&self.settings.shared_dir).judge(target) == Decision::NoNetwork {
            return Err(Refusal::forbidden(
                "no network",
                format!("{target} is refused, because this sandbox has no network"),
            ));
        }
        let (call, query) =
            (split_path(head.uri.path()).map_or("", |(_, call)| call), head.uri.query().unwrap_or_default());
        let body = self.counted(target, body.map_err(io::Error::other), Direction::Sent);
        let body = match (&head.method, call, query) {
            (&Method::GET, "info/refs", "service=git-upload-pack" | "service=git-receive-pack") => None,
            (&Method::POST, "git-upload-pack", "") => {
                Some(reqwest::Body::wrap_stream(body.into_data_stream()))
            }
            (&Method::POST, "git-receive-pack", "") if !head.headers.contains_key(CONTENT_ENCODING) => {
                match self.check_push(target, body).await? {
                    Ok(body) => Some(body),
                    Err(rejection) => {
                        return Ok(full_response(
                            StatusCode::OK,
                            "application/x-git-receive-pack-result",
                            rejection,
                        ));
                    }
                }
            }
            // The answers of Git LFS can repeat the token.
            _ => {
                return Err(Refusal::forbidden(
                    "not git",
                    "a sandbox can only fetch and push, without Git LFS".into(),
                ));
            }
        };
        let url = format!("{}/{call}{}{query}", remote.url, if query.is_empty() { "" } else { "?" });
        let mut request = self.git_client(target).await?.request(head.method, url);
        for (name, value) in head.headers.iter().filter(|(name, _)| PASSED_HEADERS.contains(&name.as_str())) {
            request = request.header(name, value);
        }
        let request = self
            .settings
            .git
            .login
            .iter()
            .fold(request, |request, (user, token)| request.basic_auth(user, Some(token)));
        let response = body.into_iter().fold(request, reqwest::RequestBuilder::body).send().await;
        let response = response.map_err(|error| {
            Refusal::unreachable(target, stratavore_settings::format_error_chain(&error.without_url()))
        })?;
        self.count(target, Traffic { connections: 1, ..Traffic::default() });
        if !response.status().is_success() {
            return Err(self.explain_answer(remote, response.status()));
        }
        let headers = [CONTENT_TYPE, CONTENT_ENCODING]
            .map(|name| response.headers().get(&name).cloned().map(|value| (name, value)));
        let body = StreamBody::new(response.bytes_stream().map_ok(Frame::data).map_err(io::Error::other));
        let mut relayed = Response::new(self.counted(target, body, Direction::Received));
        relayed.headers_mut().extend(headers.into_iter().flatten());
        Ok(relayed)
    }

    /// The server's own words are not passed on, since they might quote the token.
    fn explain_answer(&self, remote: &Remote, status: StatusCode) -> Refusal {
        let advice = match status.as_u16() {
            401 | 403 | 404 if self.settings.git.login.is_none() => {
                "a person can give the session a token with `stratavore secrets set GIT_TOKEN`"
            }
            401 | 403 | 404 => "the secret GIT_TOKEN does not open it",
            300..=399 => {
                "it has moved, and a person can add its new URL with `stratavore projects set --remote URL`"
            }
            _ => "try again later",
        };
        Refusal {
            status: StatusCode::BAD_GATEWAY,
            reason: "",
            message: format!("{} answers {status}; {advice}", remote.url),
        }
    }

    /// A person has chosen the remote, so it may lie in the company's network.
    async fn git_client(&self, target: &Target) -> Result<reqwest::Client, Refusal> {
        let allows_lan = true;
        let addresses = self.resolve(target, allows_lan).await?;
        let builder = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .no_proxy();
        let builder = match self.routes.proxy_for(&target.to_string()) {
            None => Ok(builder.resolve_to_addrs(&target.host, &addresses)),
            Some(proxy) => reqwest::Proxy::all(format!("http://{}", proxy.address())).map(|plain| {
                let login = proxy.authorization().and_then(|value| value.try_into().ok());
                builder.proxy(login.into_iter().fold(plain, reqwest::Proxy::custom_http_auth))
            }),
        };
        builder.and_then(reqwest::ClientBuilder::build).map_err(|error| Refusal::unreachable(target, error))
    }

    /// Whether the session's epoch is alive (rule S8). The shim's files say so even while the shim is frozen.
    fn may_push(&self) -> bool {
        self.settings.runner_dir.as_deref().is_some_and(|dir| !crate::runner::is_over(dir))
    }

    /// Returns the body to pass on, or the answer that rejects the push.
    async fn check_push(
        self: &Arc<Self>,
        target: &Target,
        body: Body,
    ) -> Result<Result<reqwest::Body, Vec<u8>>, Refusal> {
        let malformed = || Refusal::forbidden("push refused", "the push is signed, or cannot be read".into());
        let (mut rest, mut beginning) = (body.into_data_stream(), Vec::new());
        let push = loop {
            let piece = rest.next().await.and_then(Result::ok).ok_or_else(malformed)?;
            beginning.extend_from_slice(&piece);
            match Push::parse(&beginning).map_err(|_| malformed())? {
                Some(push) => break push,
                None if beginning.len() > push::LIST_BYTES_MAX => return Err(malformed()),
                None => {}
            }
        };
        let is_over =
            || (!self.may_push()).then(|| "the session does not run on this host any more".to_owned());
        if let Some(reason) = is_over().or_else(|| push.objection(&self.settings.git.branch)) {
            // Git reads no answer before it has sent everything.
            while let Some(Ok(_)) = rest.next().await {}
            self.count(target, Traffic { refused: 1, reason: "push refused".into(), ..Traffic::default() });
            return Ok(Err(push.rejection(&reason)));
        }
        // A server changes no ref for a push that breaks off.
        let egress = Arc::clone(self);
        let while_alive = move |piece| {
            if egress.may_push() { piece } else { Err(io::Error::other("the session has ended")) }
        };
        Ok(Ok(reqwest::Body::wrap_stream(stream::iter([Ok(beginning.into())]).chain(rest).map(while_alive))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_remote_is_reached_over_http_and_a_local_one_not_at_all() {
        let pinned = [
            "git@git.test:team/web.git",
            "ssh://git@hub.test:2222/a/b",
            "https://hub.test/c/",
            "/srv/web.git",
            "ext::sh -c x",
            "file:///a",
        ];
        let found = resolve(&pinned.map(String::from), &["http://git.test:3000/team/web.git".into()]);
        let urls = [
            "http://git.test:3000/team/web.git",
            "https://hub.test/a/b",
            "https://hub.test/c",
            "http://git.test:3000/team/web.git",
        ];
        assert_eq!(Vec::from_iter(found.iter().map(|remote| remote.url.as_str())), urls);
        assert!(configuration(&found).contains("/git/0/r\"]\ninsteadOf = \"git@git.test:team/web\"\n"));
        let paths =
            ["/git/2/r.git/info/refs", "/git/2/r//info/refs", "/git/2/r-other/info/refs"].map(split_path);
        assert_eq!(paths, [Some((2, "info/refs")), Some((2, "info/refs")), None]);
    }
}

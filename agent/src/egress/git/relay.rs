//! Passes git's requests on to their servers.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use reqwest::RequestBuilder;
use stratavore_journal::Traffic;

use super::lfs;
use super::push::{self, Push};
use super::remote::{Origin, Remote};
use crate::egress::address::Reach;
use crate::egress::http_proxy::remove_hop_by_hop;
use crate::egress::rules::Target;
use crate::egress::{Body, CONNECT_TIMEOUT, Direction, Egress, Refusal, full_response};
use crate::link::route::Routes;

const PASSED_HEADERS: [&str; 5] =
    ["accept", "content-encoding", "content-type", "git-protocol", "user-agent"];
const CLIENTS_MAX: usize = 16;

/// By target and checked addresses. Each keeps its connections, which matters for thousands of LFS objects.
pub(super) type Clients = HashMap<(String, Vec<SocketAddr>), reqwest::Client>;

pub(super) fn selected(headers: &HeaderMap, names: &[&str]) -> HeaderMap {
    headers
        .iter()
        .filter(|(name, _)| names.contains(&name.as_str()))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// For a client that connects only to `addresses`, or to the host's proxy, and follows no redirect.
pub(super) fn client_builder(
    routes: &Routes,
    target: &Target,
    addresses: &[SocketAddr],
) -> reqwest::Result<reqwest::ClientBuilder> {
    let builder = reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .no_proxy();
    match routes.proxy_for(&target.to_string()) {
        None => Ok(builder.resolve_to_addrs(&target.host, addresses)),
        Some(proxy) => reqwest::Proxy::all(format!("http://{}", proxy.address())).map(|plain| {
            let login = proxy.authorization().and_then(|value| value.try_into().ok());
            builder.proxy(login.into_iter().fold(plain, reqwest::Proxy::custom_http_auth))
        }),
    }
}

impl Egress {
    /// `call` is what follows the repository in the request's path.
    pub(super) async fn relay_with_token(
        self: &Arc<Self>,
        remote: &Remote,
        call: &str,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Refusal> {
        let target = &remote.origin.target;
        self.check_has_network(target, &self.rules())?;
        let request =
            request.map(|body| self.counted(target, body.map_err(io::Error::other), Direction::Sent));
        if let Some(call) = call.strip_prefix(lfs::PREFIX) {
            return Box::pin(self.relay_lfs(remote, call, request)).await;
        }
        let (head, body) = request.into_parts();
        let body = match (&head.method, call, head.uri.query()) {
            (&Method::GET, "info/refs", Some("service=git-upload-pack" | "service=git-receive-pack")) => None,
            (&Method::POST, "git-upload-pack", None) => {
                Some(reqwest::Body::wrap_stream(body.into_data_stream()))
            }
            (&Method::POST, "git-receive-pack", None) if !head.headers.contains_key(CONTENT_ENCODING) => {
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
            _ => return Err(Refusal::NotGit),
        };
        let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let client = self.client(target, Reach::PublicAndLan).await?;
        let request = client.request(head.method, format!("{}/{call}{query}", remote.url));
        let request = self.with_token(target, request.headers(selected(&head.headers, &PASSED_HEADERS)));
        let response = self.send(target, body.into_iter().fold(request, RequestBuilder::body)).await?;
        self.check_status(&remote.url, response.status())?;
        Ok(self.content_of(target, response))
    }

    /// Any other repository is reached like any other site: if its host is allowed, and with whatever login the program brings.
    pub(super) async fn relay_without_token(
        self: &Arc<Self>,
        origin: &Origin,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Refusal> {
        let target = &origin.target;
        let (mut head, body) = request.into_parts();
        let path = head
            .uri
            .path_and_query()
            .and_then(|path| path.as_str().strip_prefix('/'))
            .ok_or(Refusal::Malformed)?;
        let url = format!("{origin}/{path}");
        let repository = url.split_once("/info/refs").map(|(repository, _)| repository.to_owned());
        let unknown = |url| Refusal::UnknownRepository { url, project: self.settings.project.clone() };
        self.admit(target).await?;
        let client = match (self.client(target, Reach::Public).await, &repository) {
            (Err(Refusal::PrivateAddress { .. }), Some(repository)) => {
                return Err(unknown(repository.clone()));
            }
            (client, _) => client?,
        };
        remove_hop_by_hop(&mut head.headers);
        head.headers.remove(HOST);
        head.headers.remove(TRANSFER_ENCODING);
        let mut request = client.request(head.method, url).headers(head.headers);
        if !body.is_end_stream() {
            let body = self.counted(target, body.map_err(io::Error::other), Direction::Sent);
            request = request.body(reqwest::Body::wrap_stream(body.into_data_stream()));
        }
        let response = self.send(target, request).await?;
        let mut headers = response.headers().clone();
        remove_hop_by_hop(&mut headers);
        let mut relayed = self.content_of(target, response);
        *relayed.headers_mut() = headers;
        Ok(relayed)
    }

    pub(super) fn with_token(&self, target: &Target, request: RequestBuilder) -> RequestBuilder {
        let login =
            self.git().login.iter().filter(|_| !self.git().servers_without_token.contains(&target.host));
        login.fold(request, |request, (user, token)| request.basic_auth(user, Some(token)))
    }

    pub(super) async fn send(
        &self,
        target: &Target,
        request: RequestBuilder,
    ) -> Result<reqwest::Response, Refusal> {
        let response = request.send().await.map_err(|error| {
            Refusal::unreachable(target, stratavore_settings::format_error_chain(&error.without_url()))
        })?;
        self.count(target, Traffic { connections: 1, ..Traffic::default() });
        Ok(response)
    }

    /// The status and the body, without headers that could hold a login, such as cookies.
    pub(super) fn content_of(
        self: &Arc<Self>,
        target: &Target,
        response: reqwest::Response,
    ) -> Response<Body> {
        let status = response.status();
        let headers = [CONTENT_TYPE, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE]
            .map(|name| response.headers().get(&name).cloned().map(|value| (name, value)));
        let body = StreamBody::new(response.bytes_stream().map_ok(Frame::data).map_err(io::Error::other));
        let mut relayed = Response::new(self.counted(target, body, Direction::Received));
        *relayed.status_mut() = status;
        relayed.headers_mut().extend(headers.into_iter().flatten());
        relayed
    }

    pub(super) fn check_status(&self, url: &str, status: StatusCode) -> Result<(), Refusal> {
        let target = url.parse().ok().and_then(|uri| Target::of(&uri));
        let is_withheld =
            target.is_some_and(|target| self.git().servers_without_token.contains(&target.host));
        let advice = match status.as_u16() {
            200..=299 => return Ok(()),
            401 | 403 | 404 if self.git().login.is_none() => {
                "a person can give the session a token with `stratavore secrets set GIT_TOKEN`"
            }
            401 | 403 | 404 if is_withheld => {
                "a personal GIT_TOKEN goes there only after its owner has run `stratavore secrets set GIT_TOKEN_SERVERS=HOST,... --plain`"
            }
            401 | 403 | 404 => "the secret GIT_TOKEN does not open it",
            300..=399 => {
                "it has moved, and a person can add its new URL with `stratavore projects set --remote URL`"
            }
            413 | 507 | 509 => "that is more than the server allows",
            _ => "try again later",
        };
        Err(Refusal::GitServer { url: url.into(), status, advice })
    }

    /// A client that connects only to the checked addresses of `target`, and follows no redirect.
    pub(super) async fn client(&self, target: &Target, reach: Reach) -> Result<reqwest::Client, Refusal> {
        let addresses = self.resolve(target, reach).await?;
        let key = (target.to_string(), addresses.clone());
        let mut clients = self.git().clients.lock();
        if let Some(client) = clients.get(&key) {
            return Ok(client.clone());
        }
        let client = client_builder(&self.routes, target, &addresses)
            .and_then(reqwest::ClientBuilder::build)
            .map_err(|error| Refusal::unreachable(target, error))?;
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        clients.insert(key, client.clone());
        Ok(client)
    }

    /// Fails unless the session's epoch is alive (rule S8). The shim's files say so even while the shim is frozen.
    pub(super) fn check_may_push(&self) -> Result<(), Refusal> {
        let life = self.settings.runner_dir.as_deref().map(crate::runner::read_life);
        (life == Some(stratavore_proxy::Life::Running)).then_some(()).ok_or(Refusal::SessionOver)
    }

    /// A body that breaks off at the session's end. A server keeps nothing of such a request.
    pub(super) fn while_alive(
        self: &Arc<Self>,
        pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> reqwest::Body {
        let egress = Arc::clone(self);
        reqwest::Body::wrap_stream(
            pieces.map(move |piece| egress.check_may_push().map_err(io::Error::other).and(piece)),
        )
    }

    /// Returns the body to pass on, or the answer that rejects the push.
    async fn check_push(
        self: &Arc<Self>,
        target: &Target,
        body: Body,
    ) -> Result<Result<reqwest::Body, Vec<u8>>, Refusal> {
        let mut rest = body.into_data_stream();
        let mut beginning = Vec::new();
        let push = loop {
            let piece = rest.next().await.and_then(Result::ok).ok_or(Refusal::UnreadablePush)?;
            beginning.extend_from_slice(&piece);
            match Push::parse(&beginning).map_err(|_| Refusal::UnreadablePush)? {
                Some(push) => break push,
                None if beginning.len() > push::LIST_BYTES_MAX => return Err(Refusal::UnreadablePush),
                None => {}
            }
        };
        let too_late = self.check_may_push().err().map(|refusal| refusal.to_string());
        if let Some(reason) = too_late.or_else(|| push.objection(&self.git().branch)) {
            // Git reads no answer before it has sent everything.
            while let Some(Ok(_)) = rest.next().await {}
            self.count_refusal(target, "push refused");
            return Ok(Err(push.rejection(&reason)));
        }
        Ok(Ok(self.while_alive(stream::iter([Ok(beginning.into())]).chain(rest))))
    }
}

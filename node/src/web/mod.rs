//! The node's HTTP server. It serves the API as REST, server-sent events and WebSockets, and the files of the web UI.
//!
//! Requests arrive on two ports. The *API port* also serves gRPC, and accepts HTTP requests with or without a client certificate.
//! The *browser port* is open only if the configuration has a `web` section. The routes, the JSON format and the OpenAPI document
//! are derived from the .proto files. Each REST call is handled by the same method of [`Api`] as the corresponding gRPC call.

mod access;
pub(crate) mod answer_links;
mod call;
mod connection;
mod files;
mod json;
pub(crate) mod listener;
mod openapi;
#[cfg(test)]
mod page_types;
mod plain_page;
mod preview;
mod reply;
mod routes;
mod sign_in;
mod streams;

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Request, header};
use stratavore_forge::WebhookProof;
use tower::ServiceExt;

use self::access::{BrowserPort, Caller};
use self::connection::Connection;
use self::reply::Problem;
use self::streams::Streams;
use crate::api::Api;
use crate::error::Kind;
use crate::identity::admission::{Connections, Peer};
use crate::limits::REQUEST_BYTES_MAX;
use crate::tasks::Tasks;

/// The prefix of all API paths.
const PREFIX: &str = "/api/v1/";

/// The maximum size of a request body. It is twice the limit for a protobuf request, because base64 makes binary data a third
/// longer and JSON can contain white space.
const BODY_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;
/// Maximum body size read from an unauthenticated caller.
const ANONYMOUS_BODY_BYTES_MAX: usize = 64 * 1024;
/// A larger webhook is refused, and its event waits for the next poll.
const WEBHOOK_BYTES_MAX: usize = 512 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

const CONTENT_SECURITY_POLICY_VALUE: &str = concat!(
    "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; ",
    "font-src 'self'; connect-src 'self'; manifest-src 'self'; base-uri 'none'; form-action 'self'; ",
    "frame-ancestors 'none'"
);

/// The HTTP server of one port.
#[derive(Clone)]
pub(crate) struct Web {
    api: Arc<Api>,
    /// All open connections of this node.
    connections: Connections,
    /// The open streaming calls.
    streams: Arc<Streams>,
    /// The tasks that serve connections.
    tasks: Tasks,
    /// The settings of the browser port; `None` on the API port.
    browser_port: Option<Arc<BrowserPort>>,
}

impl std::fmt::Debug for Web {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Web").finish_non_exhaustive()
    }
}

impl Web {
    /// Creates the server for the API port.
    pub(crate) fn new(api: Arc<Api>, connections: Connections, tasks: Tasks) -> Self {
        Self { api, connections, streams: Arc::default(), tasks, browser_port: None }
    }

    /// Handles a request that is not gRPC, but arrived on a connection of the gRPC server. On the API port, a connection goes
    /// to the gRPC server if it uses HTTP/2 and has a client certificate. `peer` is the identity from the certificate.
    pub(crate) async fn handle_on_grpc_connection(
        self,
        request: Request<Body>,
        peer: Option<Peer>,
    ) -> Response {
        self.handle(request, Arc::new(Connection::owned_by_grpc(peer))).await
    }

    async fn handle(self, request: Request<Body>, connection: Arc<Connection>) -> Response {
        connection.record_activity();
        let (parts, body) = request.into_parts();
        // A preview's host serves nothing of the web UI or the API, and does not get their headers.
        if let Some(port) = &self.browser_port
            && let Some(label) = port.preview_label(&parts)
        {
            let served = Box::pin(self.serve_preview(port, &label, parts, body, &connection)).await;
            return served.unwrap_or_else(stratavore_preview::Problem::into_response).map(Body::new);
        }
        let mut response =
            Box::pin(self.route(parts, body, &connection)).await.unwrap_or_else(Problem::into_response);
        let headers = response.headers_mut();
        for (name, value) in [
            (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY_VALUE),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "same-origin"),
            (header::CACHE_CONTROL, "no-store"),
            // The version of the web UI, by which an open browser tab notices an upgrade.
            (header::HeaderName::from_static("stratavore-page"), files::version()),
        ] {
            headers.entry(name).or_insert(HeaderValue::from_static(value));
        }
        response
    }

    async fn route(&self, parts: Parts, body: Body, connection: &Connection) -> Result<Response, Problem> {
        // The gRPC server handles the gRPC calls on its own connections. A gRPC call on any other connection is refused.
        if is_grpc(&parts.headers) {
            let next_step = "run `stratavore login` to get a certificate, and call the API port; tokens work only under /api/v1/";
            let mut response =
                Problem::new(Kind::Unauthenticated, "unauthenticated", "gRPC needs a certificate", next_step)
                    .into_response();
            // Without these headers a gRPC client would treat the response as the start of a stream.
            response
                .headers_mut()
                .insert("grpc-status", HeaderValue::from(tonic::Code::Unauthenticated as i32));
            response
                .headers_mut()
                .insert("grpc-message", HeaderValue::from_static("gRPC needs a certificate"));
            return Ok(response);
        }
        if let Some(browser_port) = &self.browser_port {
            // Check the `Host` header, to prevent DNS rebinding.
            browser_port.check_host(&parts)?;
            if let Some(project) =
                parts.uri.path().strip_prefix("/forge/").filter(|_| parts.method == Method::POST)
            {
                let body = read_body(&parts, body, WEBHOOK_BYTES_MAX).await?;
                let proof = match header_text(&parts, "x-gitlab-token") {
                    "" => WebhookProof::Signature(header_text(&parts, "x-hub-signature-256")),
                    token => WebhookProof::Token(token),
                };
                Box::pin(self.api.take_webhook(project, &body, proof)).await?;
                return Ok(reply::json_response(&parts, "{}".into()));
            }
            if let Some(response) = Box::pin(self.serve_sign_in(&parts, browser_port)).await {
                return Ok(response);
            }
            if parts.uri.path().starts_with("/preview/") {
                let served = Box::pin(self.follow_preview_link(browser_port, &parts, connection)).await;
                return Ok(served.unwrap_or_else(stratavore_preview::Problem::into_response).map(Body::new));
            }
            // A link in a notification leads to one of these pages, where a person answers a coding agent's question.
            if parts.uri.path().starts_with("/answer/") {
                let body = read_body(&parts, body, ANONYMOUS_BODY_BYTES_MAX).await?;
                let Ok(response) = browser_port
                    .answer_pages
                    .clone()
                    .oneshot(Request::from_parts(parts, Body::from(body)))
                    .await;
                return Ok(response);
            }
        }
        let Some(path) = parts.uri.path().strip_prefix(PREFIX).map(str::to_owned) else {
            return files::serve(&parts);
        };
        Box::pin(self.route_api(parts, body, &path, connection)).await
    }

    /// `path` is what follows [`PREFIX`].
    async fn route_api(
        &self,
        parts: Parts,
        body: Body,
        path: &str,
        connection: &Connection,
    ) -> Result<Response, Problem> {
        access::check_origin(&parts, self.browser_port.as_deref())?;
        match (&parts.method, path) {
            (&Method::GET, "openapi.json") => return Ok(reply::json_response(&parts, openapi::document())),
            (&Method::POST, "login") => {
                return Box::pin(self.login(&read_body(&parts, body, ANONYMOUS_BODY_BYTES_MAX).await?)).await;
            }
            (&Method::GET, "sign-on") => return Ok(self.describe_sign_on()),
            (&Method::POST, stratavore_join::login::PATH) => {
                let poll = json::parse(&read_body(&parts, body, ANONYMOUS_BODY_BYTES_MAX).await?)?;
                return Ok(Json(Box::pin(self.api.poll_login(poll)).await?).into_response());
            }
            _ => {}
        }
        // The futures below are boxed. Otherwise this function's future would be as large as the largest of them, and every
        // long-polling call would occupy that much memory while it waits.
        let caller = Box::pin(self.authenticate(&parts, connection)).await?;
        let body = read_body(&parts, body, BODY_BYTES_MAX).await?;
        match (&parts.method, path, path.strip_prefix("channels/")) {
            (&Method::GET, "whoami", _) => {
                Ok(reply::json_response(&parts, self.whoami(&caller).to_string().into()))
            }
            (&Method::POST, "logout", _) => Box::pin(self.logout(&caller)).await,
            (&Method::POST, "sign-on/decision", _) => Box::pin(self.decide_login(&caller, &body)).await,
            // A client that opens a bidirectional stream chooses a channel name for it, and then posts its messages for the
            // stream here.
            (&Method::POST, _, Some(channel)) => self.streams.post_to_channel(&caller, channel, &body).await,
            _ => Box::pin(self.call_api(parts, path, caller, &body)).await,
        }
    }

    async fn call_api(
        &self,
        parts: Parts,
        path: &str,
        caller: Caller,
        body: &[u8],
    ) -> Result<Response, Problem> {
        let route = routes::match_route(&parts.method, path)?;
        let request = json::build_request(&route, &parts, body)?;
        if route.rpc.is_server_streaming() {
            return self.start_streaming_call(parts, caller, route.rpc, request).await;
        }
        // The call must be cancelled if its caller is removed from the cluster or loses a role, so register it under the caller.
        // The node also closes such a caller's connections, but that is not enough. A call can wait for a long time, and
        // meanwhile a reverse proxy might reuse the connection for another person.
        let registration = self.register_call(&caller)?;
        let answer = tokio::select! {
            answer = call::call_unary(self.api.clone(), caller.peer.clone(), &route.rpc, request) => answer?,
            problem = self.call_cancelled(&caller, &registration) => return Err(problem),
        };
        Ok(reply::json_response(&parts, json::protobuf_to_json(route.rpc.output(), &answer)?.into()))
    }
}

pub(crate) fn is_grpc(headers: &http::HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Returns a header's value, or an empty string if it is missing or not ASCII.
fn header_text(parts: &Parts, name: impl header::AsHeaderName) -> &str {
    parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the decoded names and values of the query string.
fn query_parameters(parts: &Parts) -> url::form_urlencoded::Parse<'_> {
    url::form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes())
}

fn query_parameter(parts: &Parts, name: &str) -> Option<String> {
    query_parameters(parts).find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

async fn read_body(parts: &Parts, body: Body, limit: usize) -> Result<Bytes, Problem> {
    if header_text(parts, header::CONTENT_LENGTH).parse().is_ok_and(|length: usize| length > limit) {
        return Err(Problem::too_large(limit));
    }
    let timed_out =
        |_| Problem::bad_argument("body", "the request's body did not arrive within 30 s", "send it again");
    let read =
        tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, limit)).await.map_err(timed_out)?;
    // Besides an oversized body, a broken connection also makes reading fail. The error is then wrong, but nobody receives it.
    read.map_err(|_| Problem::too_large(limit))
}

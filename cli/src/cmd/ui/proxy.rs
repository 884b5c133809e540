//! The local proxy of `stratavore ui`, which forwards a browser's requests for the web UI to a node. Ordinary requests share the
//! CLI's connection to the cluster, and are sent again through the next node if that connection breaks. Each WebSocket gets its
//! own connection.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use stratavore_preview::{Target, page};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt;
use uuid::Uuid;

use super::gate::{Gate, Refusal};
use super::listener::Peer;
use super::previews::{Previews, requested_host, requested_site};
use crate::client::{AttemptError, Client, Dialer};

type Response = http::Response<Body>;

/// The maximum size of a request body. Nodes have the same limit.
const BODY_BYTES_MAX: usize = 2 * 1024 * 1024;
/// How long a request is retried, and how long opening a WebSocket can take. This is long enough for a node to restart, or for a
/// switch to the next node.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The request headers that are forwarded. `Cookie` and `Origin` are left out, because this proxy checks them itself.
const FORWARDED_HEADERS: [&str; 6] =
    ["accept", "accept-encoding", "content-type", "idempotency-key", "if-none-match", "last-event-id"];
const WEBSOCKET_HEADERS: [&str; 4] = ["connection", "upgrade", "sec-websocket-key", "sec-websocket-version"];

const UNREACHABLE: Refusal = Refusal {
    status: StatusCode::SERVICE_UNAVAILABLE,
    reason: "unreachable",
    message: "no node of the cluster answers",
    next_step: "wait a moment, or run `stratavore doctor`",
};
const CERTIFICATE_REJECTED: Refusal = Refusal {
    status: StatusCode::UNAUTHORIZED,
    reason: "identity_removed",
    message: "the cluster does not accept your certificate",
    next_step: "run `stratavore status` to see why",
};
const PORT_SHARED: Refusal = Refusal {
    status: StatusCode::SERVICE_UNAVAILABLE,
    reason: "port_shared",
    message: "another program uses this port on ::1, and would receive the preview's requests",
    next_step: "run `stratavore ui` with another --port",
};
const TOO_LARGE: Refusal = Refusal {
    status: StatusCode::PAYLOAD_TOO_LARGE,
    reason: "bad_argument",
    message: "the request is larger than 2 MiB",
    next_step: "send a smaller request",
};

#[derive(Debug)]
pub(super) struct Proxy<'a> {
    pub(super) client: &'a Client,
    /// Opens the HTTP/1.1 connections that WebSockets need.
    pub(super) websocket_dialer: Dialer,
    /// Decides which browsers are allowed to use the proxy.
    pub(super) gate: Gate,
    /// `None` if another program has the same port on `::1`.
    pub(super) previews: Option<Previews>,
    /// With `--files`, the directory that the web UI's static files are served from.
    pub(super) files: Option<PathBuf>,
}

fn uncached_response(media_type: &'static str, bytes: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::new(Full::new(bytes.into())));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn refusal_response(Refusal { status, reason, message, next_step: next }: Refusal) -> Response {
    let code = match status {
        StatusCode::UNAUTHORIZED => "UNAUTHENTICATED",
        StatusCode::FORBIDDEN => "PERMISSION_DENIED",
        StatusCode::SERVICE_UNAVAILABLE => "UNAVAILABLE",
        _ => "INVALID_ARGUMENT",
    };
    let error = json!({"code": code, "reason": reason, "message": message, "next_step": next, "field": ""});
    let mut response = uncached_response("application/json", json!({ "error": error }).to_string());
    *response.status_mut() = status;
    response
}

/// For a person who loads the page itself, and would otherwise read JSON.
fn refusal_page(Refusal { status, message, next_step, .. }: &Refusal) -> Response {
    let text =
        format!("Stratavore cannot be shown: {message}.\n\nNext: {next_step}, and reload this page.\n");
    let mut response = uncached_response("text/plain; charset=utf-8", text);
    *response.status_mut() = *status;
    response
}

/// Builds the request for the node, with only those headers that are listed in `headers`.
fn forwarded_request<B>(parts: &Parts, headers: &[&'static str], body: B) -> Request<B> {
    let mut request = Request::new(body);
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = parts.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    for name in headers {
        if let Some(value) = parts.headers.get(*name) {
            request.headers_mut().insert(*name, value.clone());
        }
    }
    request
}

impl Proxy<'_> {
    pub(super) async fn handle_connection(&self, stream: TcpStream, peer: Peer) {
        let peer = &peer;
        let service = service_fn(move |request| async move {
            Ok::<_, Infallible>(
                Box::pin(self.handle_request(request, peer)).await.unwrap_or_else(refusal_response),
            )
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new());
        builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await.ok();
    }

    async fn handle_request(&self, request: Request<Incoming>, peer: &Peer) -> Result<Response, Refusal> {
        let (mut parts, body) = request.into_parts();
        if let Some(previews) = &self.previews
            && requested_site(&parts).is_some()
        {
            return Ok(previews.serve(self.client, peer, parts, body).await.map(Body::new));
        }
        // The `Host` header must name 127.0.0.1 or localhost, which prevents DNS rebinding.
        Gate::check_host(&parts)?;
        if let Some(target) = Target::from_link_path(parts.uri.path()) {
            return self.follow_preview_link(&parts, target);
        }
        if matches!(parts.method, Method::GET | Method::HEAD) && is_static_file(parts.uri.path()) {
            // Even if the file is served from the `--files` directory, the content security policy comes from the node's
            // response.
            let node_response = match self.forward(&parts, Bytes::new()).await {
                Err(refusal) if parts.uri.path() == "/" => return Ok(refusal_page(&refusal)),
                forwarded => forwarded?,
            };
            return Ok(self
                .files
                .as_ref()
                .and_then(|files| serve_from_directory(files, &parts, &node_response))
                .unwrap_or(node_response));
        }
        Gate::check_origin(&parts)?;
        let is_login = parts.method == Method::POST && parts.uri.path() == "/api/v1/login";
        if !is_login {
            // A browser is *admitted* once it has logged in.
            self.gate.check_admitted(&parts)?;
        }
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(|_| TOO_LARGE)?.to_bytes();
        if is_login {
            let login: Value = serde_json::from_slice(&body).unwrap_or_default();
            // `stratavore ui` prints a login link that contains a secret. Here that secret is exchanged for two credentials, a
            // cookie and a key. The browser must send both with every API request.
            let (cookie, key) =
                self.gate.login(login["secret"].as_str().unwrap_or_default(), peer.address)?;
            let mut response = uncached_response("application/json", json!({ "key": key }).to_string());
            response.headers_mut().extend(cookie.parse().map(|cookie| (header::SET_COOKIE, cookie)));
            return Ok(response);
        }
        if parts.method == Method::POST && parts.uri.path() == "/api/v1/logout" {
            self.gate.logout(&parts);
            if let Some(previews) = &self.previews {
                previews.logout(self.gate.login_id(&parts));
            }
            return Ok(uncached_response("application/json", "{}"));
        }
        if parts.headers.contains_key(header::UPGRADE) {
            return tokio::time::timeout(TIMEOUT, self.open_websocket(parts))
                .await
                .ok()
                .flatten()
                .ok_or(UNREACHABLE);
        }
        // An idempotency key makes the node apply a change only once, even if `forward` sends it again.
        if let Ok(id) = HeaderValue::from_str(&Uuid::new_v4().to_string()) {
            parts.headers.entry("idempotency-key").or_insert(id);
        }
        self.forward(&parts, body).await
    }

    /// A preview's link is a page that posts the browser's credentials to the same path, and gets a one-time link in return.
    fn follow_preview_link(&self, parts: &Parts, target: Target) -> Result<Response, Refusal> {
        if parts.method != Method::POST {
            return Ok(page::sign_in_with(include_str!("open_preview.js")).map(Body::new));
        }
        Gate::check_origin(parts)?;
        self.gate.check_admitted(parts)?;
        let port = requested_host(parts).and_then(|host| host.port_u16()).unwrap_or(80);
        let previews = self.previews.as_ref().ok_or(PORT_SHARED)?;
        let url = previews.new_link(target, port, Some(self.gate.login_id(parts)));
        Ok(uncached_response("application/json", json!({ "url": url }).to_string()))
    }

    /// Sends a request to the cluster, and tries other nodes if the connection fails.
    async fn forward(&self, parts: &Parts, body: Bytes) -> Result<Response, Refusal> {
        let send = async |channel: Channel| {
            let answer = channel
                .oneshot(forwarded_request(parts, &FORWARDED_HEADERS, Body::new(Full::new(body.clone()))))
                .await;
            answer.map(tonic::Response::new).map_err(|error| Status::from_error(error.into()))
        };
        // The timeout counts from the first failure, not from the start of the request, because a long-polling request can be
        // open for a long time before it fails.
        let mut failed_at = None;
        loop {
            match self.client.attempt_once(&send).await {
                Ok(response) => {
                    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                        // The next request then goes to another node.
                        self.client.disconnect();
                    }
                    return Ok(response);
                }
                // A fatal error means that TLS rejected a certificate, so retrying would not help.
                Err(AttemptError::Fatal(_)) => return Err(CERTIFICATE_REJECTED),
                Err(_) if failed_at.get_or_insert_with(Instant::now).elapsed() > TIMEOUT => {
                    return Err(UNREACHABLE);
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Opens a WebSocket to a node, and joins it to the browser's connection. Returns the node's response, or `None` on a
    /// failure.
    async fn open_websocket(&self, mut parts: Parts) -> Option<Response> {
        let stream = self.websocket_dialer.dial(self.client.first_endpoint()).await.ok()?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection.with_upgrades());
        let mut request = forwarded_request(&parts, &WEBSOCKET_HEADERS, Full::<Bytes>::default());
        request.headers_mut().insert(header::HOST, HeaderValue::from_static("stratavore"));
        let mut response = sender.send_request(request).await.ok()?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let browser = parts.extensions.remove::<hyper::upgrade::OnUpgrade>()?;
            let node = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                let (browser, node) = tokio::try_join!(browser, node).ok()?;
                tokio::io::copy_bidirectional(&mut TokioIo::new(browser), &mut TokioIo::new(node)).await.ok()
            });
        }
        Some(response.map(Body::new))
    }
}

/// Whether the path certainly names a static file of the web UI. Such files are served without a login. To be safe, the result is
/// therefore false for any unusual path, such as one with `..`, `//` or a percent escape.
fn is_static_file(path: &str) -> bool {
    let is_plain = |name: &str| {
        !name.starts_with('.')
            && !name.is_empty()
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    path == "/"
        || (!path.starts_with("/api")
            && path.strip_prefix('/').is_some_and(|path| path.split('/').all(is_plain)))
}

/// Serves a file from the `--files` directory, with the content security policy that the node sent for the same path.
fn serve_from_directory(directory: &Path, parts: &Parts, node_response: &Response) -> Option<Response> {
    let name = parts.uri.path().strip_prefix('/').filter(|name| !name.is_empty()).unwrap_or("index.html");
    let media_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    };
    let mut response = uncached_response(media_type, std::fs::read(directory.join(name)).ok()?);
    let policy = node_response.headers().get(header::CONTENT_SECURITY_POLICY)?;
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy.clone());
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_to_the_api_or_out_of_the_directory_are_not_files() {
        assert!(["/", "/app.js", "/fonts/a-b.woff2"].into_iter().all(is_static_file));
        for path in
            ["/api/v1/whoami", "//api/v1/whoami", "/./api/v1/whoami", "/a/../b", "/%61pi/v1/whoami", "*"]
        {
            assert!(!is_static_file(path), "{path}");
        }
    }
}

//! Forwards a browser's requests to a node. Plain ones share the command line's connection, and are resent to the next node when it
//! breaks; each WebSocket has a connection of its own.

use std::convert::Infallible;
use std::net::SocketAddr;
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
use tokio::net::TcpStream;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt;
use uuid::Uuid;

use super::gate::{Gate, Refusal};
use crate::client::{Client, Dialer, Once};

type Response = http::Response<Body>;

/// As the node's.
const BODY_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Time for any node to answer: covers a restart, or failover to the next one.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Cookies and origins are this proxy's business, and end here.
const PASSED_ON: [&str; 6] =
    ["accept", "accept-encoding", "content-type", "idempotency-key", "if-none-match", "last-event-id"];
const OF_WEBSOCKETS: [&str; 4] = ["connection", "upgrade", "sec-websocket-key", "sec-websocket-version"];

const UNREACHED: Refusal = Refusal {
    status: StatusCode::SERVICE_UNAVAILABLE,
    reason: "unreachable",
    message: "no node of the cluster answers",
    next: "wait a moment, or run `stratavore doctor`",
};
const REMOVED: Refusal = Refusal {
    status: StatusCode::UNAUTHORIZED,
    reason: "identity_removed",
    message: "the cluster does not accept your certificate",
    next: "`stratavore status` says why",
};
const TOO_LARGE: Refusal = Refusal {
    status: StatusCode::PAYLOAD_TOO_LARGE,
    reason: "bad_argument",
    message: "the request has more than 2 MiB",
    next: "send less",
};

#[derive(Debug)]
pub(super) struct Proxy<'a> {
    pub(super) client: &'a Client,
    /// Speaks HTTP/1.1, as WebSockets do.
    pub(super) sockets: Dialer,
    pub(super) gate: Gate,
    pub(super) files: Option<PathBuf>,
}

fn whole(media_type: &'static str, bytes: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::new(Full::new(bytes.into())));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn refused(Refusal { status, reason, message, next }: Refusal) -> Response {
    let code = match status {
        StatusCode::UNAUTHORIZED => "UNAUTHENTICATED",
        StatusCode::FORBIDDEN => "PERMISSION_DENIED",
        StatusCode::SERVICE_UNAVAILABLE => "UNAVAILABLE",
        _ => "INVALID_ARGUMENT",
    };
    let error = json!({"code": code, "reason": reason, "message": message, "next_step": next, "field": ""});
    let mut response = whole("application/json", json!({ "error": error }).to_string());
    *response.status_mut() = status;
    response
}

fn onward<B>(parts: &Parts, headers: &[&'static str], body: B) -> Request<B> {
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
    pub(super) async fn converse(&self, stream: TcpStream, from: SocketAddr) {
        stream.set_nodelay(true).ok();
        let service = service_fn(move |request| async move {
            Ok::<_, Infallible>(Box::pin(self.answer(request, from)).await.unwrap_or_else(refused))
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new());
        builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await.ok();
    }

    async fn answer(&self, request: Request<Incoming>, from: SocketAddr) -> Result<Response, Refusal> {
        let (mut parts, body) = request.into_parts();
        Gate::check_host(&parts)?;
        if matches!(parts.method, Method::GET | Method::HEAD) && is_file(parts.uri.path()) {
            let of_node = self.forward(&parts, Bytes::new()).await?;
            return Ok(self
                .files
                .as_ref()
                .and_then(|files| from_directory(files, &parts, &of_node))
                .unwrap_or(of_node));
        }
        Gate::check_origin(&parts)?;
        let is_login = parts.method == Method::POST && parts.uri.path() == "/api/v1/login";
        if !is_login {
            self.gate.check_admitted(&parts)?;
        }
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(|_| TOO_LARGE)?.to_bytes();
        if is_login {
            let asked: Value = serde_json::from_slice(&body).unwrap_or_default();
            let (cookie, key) = self.gate.login(asked["secret"].as_str().unwrap_or_default(), from)?;
            let mut response = whole("application/json", json!({ "key": key }).to_string());
            response.headers_mut().extend(cookie.parse().map(|cookie| (header::SET_COOKIE, cookie)));
            return Ok(response);
        }
        if parts.method == Method::POST && parts.uri.path() == "/api/v1/logout" {
            self.gate.logout(&parts);
            return Ok(whole("application/json", "{}"));
        }
        if parts.headers.contains_key(header::UPGRADE) {
            return tokio::time::timeout(TIMEOUT, self.upgrade(parts)).await.ok().flatten().ok_or(UNREACHED);
        }
        // So that a change happens once, however often it is sent.
        if let Ok(id) = HeaderValue::from_str(&Uuid::new_v4().to_string()) {
            parts.headers.entry("idempotency-key").or_insert(id);
        }
        self.forward(&parts, body).await
    }

    async fn forward(&self, parts: &Parts, body: Bytes) -> Result<Response, Refusal> {
        let send = async |channel: Channel| {
            let answer = channel.oneshot(onward(parts, &PASSED_ON, Body::new(Full::new(body.clone())))).await;
            answer.map(tonic::Response::new).map_err(|error| Status::from_error(error.into()))
        };
        // Counted from the first failure: a request may have waited long for news.
        let mut failed_at = None;
        loop {
            match self.client.once(&send).await {
                Ok(response) => {
                    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                        self.client.forget();
                    }
                    return Ok(response);
                }
                Err(Once::Fatal(_)) => return Err(REMOVED),
                Err(_) if failed_at.get_or_insert_with(Instant::now).elapsed() > TIMEOUT => {
                    return Err(UNREACHED);
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn upgrade(&self, mut parts: Parts) -> Option<Response> {
        let stream = self.sockets.dial(self.client.first_endpoint()).await.ok()?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection.with_upgrades());
        let mut request = onward(&parts, &OF_WEBSOCKETS, Full::<Bytes>::default());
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

/// Whether it may be one of the page's files, which need no admission. In doubt it is not.
fn is_file(path: &str) -> bool {
    let is_plain = |name: &str| {
        !name.starts_with('.')
            && !name.is_empty()
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    path == "/"
        || (!path.starts_with("/api")
            && path.strip_prefix('/').is_some_and(|path| path.split('/').all(is_plain)))
}

/// A file of `--files`, under the node's rules for pages.
fn from_directory(directory: &Path, parts: &Parts, of_node: &Response) -> Option<Response> {
    let name = parts.uri.path().strip_prefix('/').filter(|name| !name.is_empty()).unwrap_or("index.html");
    let media_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    };
    let mut response = whole(media_type, std::fs::read(directory.join(name)).ok()?);
    let policy = of_node.headers().get(header::CONTENT_SECURITY_POLICY)?;
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy.clone());
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_way_to_the_api_or_out_of_the_directory_passes_for_a_file() {
        assert!(["/", "/app.js", "/fonts/a-b.woff2"].into_iter().all(is_file));
        for path in
            ["/api/v1/whoami", "//api/v1/whoami", "/./api/v1/whoami", "/a/../b", "/%61pi/v1/whoami", "*"]
        {
            assert!(!is_file(path), "{path}");
        }
    }
}

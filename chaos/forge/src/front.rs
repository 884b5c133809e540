//! The ports of a forge: one for the product, with a log and faults, and one without. They stay open while the server restarts.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Instant;

use axum::body::{Body, Bytes};
use axum::response::Response;
use axum::serve::ListenerExt;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::{Reply, Request, Server, now};

type Hook = dyn Fn(&Request) -> Option<Reply> + Send + Sync;

#[derive(Debug, Clone)]
pub struct Logged {
    pub at: Instant,
    pub method: String,
    pub path: String,
    pub query: String,
    pub is_write: bool,
    pub status: u16,
    /// It was carried out, but the product got no answer.
    pub is_lost: bool,
}

impl Logged {
    pub fn is_counted(&self) -> bool {
        self.path.starts_with("/api/") && !matches!(self.status, 304 | Reply::BROKEN)
    }
}

#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) log: Vec<Logged>,
    pub(crate) is_away: bool,
    pub(crate) limited_until: Option<Instant>,
    pub(crate) lose_every: usize,
    pub(crate) writes: usize,
    pub(crate) hook: Option<Arc<Hook>>,
}

pub(crate) struct Front {
    pub(crate) url: String,
    pub(crate) direct_url: String,
    pub(crate) shared: Arc<Mutex<Shared>>,
    pub(crate) handle: Handle,
    runtime: Option<Runtime>,
}

impl Drop for Front {
    fn drop(&mut self) {
        // Unlike dropping it, this is allowed in an async test.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Front {
    pub(crate) fn start(listener: TcpListener, start_server: impl FnOnce(&Self) -> Server) -> (Self, Server) {
        let address = listener.local_addr().expect("an address");
        let direct = TcpListener::bind((address.ip(), 0))
            .or_else(|_| TcpListener::bind("127.0.0.1:0"))
            .expect("a port");
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let front = Self {
            url: format!("http://{address}"),
            direct_url: format!("http://{}", direct.local_addr().expect("an address")),
            shared: Arc::default(),
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        };
        let server = start_server(&front);
        front.serve_product(listener, &server);
        let behind = server.clone();
        front.serve(direct, move |request| behind.answer(request));
        (front, server)
    }

    pub(crate) fn serve_product(&self, listener: TcpListener, server: &Server) {
        let (shared, server) = (self.shared.clone(), server.clone());
        self.serve(listener, move |request| answer_product(&shared, &server, request));
    }

    fn serve(
        &self,
        listener: TcpListener,
        answer: impl Fn(&Request) -> Reply + Clone + Send + Sync + 'static,
    ) {
        let router = axum::Router::new().fallback(|request: axum::extract::Request| async move {
            let (head, body) = request.into_parts();
            let Ok(body) = axum::body::to_bytes(body, usize::MAX).await else {
                return response(Reply::new(400, ""));
            };
            let (path, query) = (head.uri.path().into(), head.uri.query().unwrap_or_default().into());
            let request = Request {
                method: head.method.to_string(),
                path,
                query,
                headers: head.headers,
                body: body.into(),
            };
            response(
                tokio::task::spawn_blocking(move || answer(&request))
                    .await
                    .unwrap_or_else(|_| Reply::new(500, "")),
            )
        });
        listener.set_nonblocking(true).expect("a listener");
        self.handle.spawn(async move {
            let listener =
                tokio::net::TcpListener::from_std(listener)?.tap_io(|stream| drop(stream.set_nodelay(true)));
            axum::serve(listener, router).await
        });
    }
}

fn answer_product(shared: &Mutex<Shared>, server: &Server, request: &Request) -> Reply {
    let (at, is_write) = (Instant::now(), request.is_write());
    let hook = shared.lock().hook.clone();
    let instead = hook.and_then(|hook| hook(request)).or_else(|| refusal(&shared.lock(), server, request));
    let reply = instead.unwrap_or_else(|| server.answer(request));
    let mut shared = shared.lock();
    let has_written = is_write && reply.status < 300;
    shared.writes += usize::from(has_written);
    let is_lost = has_written && shared.writes.is_multiple_of(shared.lose_every);
    let (method, path, query) = (request.method.clone(), request.path.clone(), request.query.clone());
    shared.log.push(Logged { at, method, path, query, is_write, status: reply.status, is_lost });
    if is_lost { Reply::new(Reply::BROKEN, "") } else { reply }
}

fn refusal(shared: &Shared, server: &Server, request: &Request) -> Option<Reply> {
    if shared.is_away {
        return Some(Reply::new(Reply::BROKEN, ""));
    }
    let seconds = shared.limited_until?.checked_duration_since(Instant::now())?.as_secs() + 1;
    request.path.starts_with("/api/").then(|| match server {
        // Gitea has no limit, but a proxy before it can.
        Server::Gitea(_) => Reply::new(429, "Too Many Requests").with("retry-after", seconds),
        Server::GitLab(_) => Reply::new(429, "Retry later\n").with("retry-after", seconds),
        Server::Fake(_) => Reply::error(403, "API rate limit exceeded")
            .with("x-ratelimit-remaining", 0)
            .with("x-ratelimit-reset", now().unsigned_abs() + seconds),
    })
}

fn response(Reply { status, headers, body, filler }: Reply) -> Response {
    let mut response = Response::new(if status == Reply::BROKEN {
        Body::from_stream(futures::stream::iter([Err::<Bytes, _>("broken on purpose")]))
    } else if filler > 0 {
        let lines = Bytes::from("\x1b[32m   Compiling\x1b[0m something\n".repeat(2048));
        let chunks = (0..filler)
            .step_by(lines.len())
            .rev()
            .map(move |at| lines.slice(lines.len().saturating_sub(filler - at)..));
        Body::from_stream(futures::stream::iter(chunks.chain([body.into()]).map(Ok::<_, &str>)))
    } else {
        body.into()
    });
    *response.status_mut() = status.try_into().expect("a status");
    *response.headers_mut() = headers;
    response
}

//! The egress proxy: a sandbox's one way to the network (rules X3 to X5 in docs/internals/protocol.md). Each sandbox has its own, in its warden.
//!
//! It is an HTTP proxy with `CONNECT`. A request that names no host is for [`git`]. The proxy shares two files with the host agent:
//! it reads the [`Rules`], and writes a [`Report`] with the hosts to ask about and what was reached.

mod address;
pub(crate) mod git;
pub(crate) mod push;
pub(crate) mod report;
pub(crate) mod rules;
pub(crate) mod splice;
mod tunnel;

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, PROXY_AUTHORIZATION};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use stratavore_adapter::questions::wakeup;
use stratavore_journal::Traffic;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use self::report::Report;
use self::rules::{Decision, Rules, Target};
use crate::link::route::Routes;

/// On a sandbox's loopback interface, below the blocks of ports that sessions get.
pub(crate) const PORT: u16 = 19_128;
/// How long a connection waits for a person's answer. The question stays open after that.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(1);
const ANSWER_POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest time between two writes of the report.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
const HOP_BY_HOP_HEADERS: [&str; 6] =
    ["connection", "keep-alive", "proxy-authorization", "proxy-connection", "te", "upgrade"];

type Body = UnsyncBoxBody<Bytes, io::Error>;

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) project: String,
    /// Has the rules and the report.
    pub(crate) shared_dir: PathBuf,
    /// The directory of the runner's shim. Without a runner nobody can be asked, and nothing is pushed.
    pub(crate) runner_dir: Option<PathBuf>,
    /// The host's setting `egress_private`.
    pub(crate) private_addresses: String,
    pub(crate) git: git::Git,
}

#[derive(Debug)]
pub(crate) struct Egress {
    settings: Settings,
    /// Whether and where the host's own proxy is used.
    routes: Routes,
    report: Mutex<Report>,
    has_news: Notify,
    /// The report could not be written, as on a full disk.
    is_unreported: AtomicBool,
}

/// Why a request is not passed on.
#[derive(Debug)]
struct Refusal {
    status: StatusCode,
    /// A few words for the record. They are empty if the proxy would have let it through.
    reason: &'static str,
    /// For the program and its model: what was refused, and how to allow it.
    message: String,
}

impl Refusal {
    fn forbidden(reason: &'static str, message: String) -> Self {
        Self { status: StatusCode::FORBIDDEN, reason, message }
    }

    fn unreachable(target: &Target, error: impl std::fmt::Display) -> Self {
        Self {
            status: StatusCode::BAD_GATEWAY,
            reason: "",
            message: format!("{target} cannot be reached: {error}"),
        }
    }

    /// Few programs show the body of a refused tunnel, so the status line has the message too.
    fn into_response(self) -> Response<Body> {
        let message = format!("Stratavore: {}", self.message);
        let mut response = full_response(self.status, "text/plain; charset=utf-8", format!("{message}\n"));
        let line = message.replace(|c: char| !c.is_ascii_graphic(), " ");
        if let Ok(phrase) = hyper::ext::ReasonPhrase::try_from(line) {
            response.extensions_mut().insert(phrase);
        }
        response
    }
}

/// The default stands for a file that is missing.
fn read_or_default<T: serde::de::DeserializeOwned + Default>(file: &std::path::Path) -> T {
    std::fs::read(file).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

fn full_response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Full::new(body.into()).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

impl Egress {
    pub(crate) fn new(settings: Settings) -> Arc<Self> {
        Arc::new(Self {
            settings,
            routes: Routes::from_setting("").unwrap_or(Routes::Direct),
            report: Mutex::default(),
            has_news: Notify::new(),
            is_unreported: false.into(),
        })
    }

    /// Writes the report whenever it has changed, and tries again while that fails.
    pub(crate) async fn keep_reporting(self: Arc<Self>) {
        loop {
            self.has_news.notified().await;
            self.save_report();
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    fn save_report(&self) {
        let report = self.report.lock();
        let Some(saved) = self.settings.runner_dir.as_ref().map(|_| report.save(&self.settings.shared_dir))
        else {
            return;
        };
        self.is_unreported.store(saved.is_err(), Ordering::Relaxed);
        if saved.is_err() {
            self.has_news.notify_one();
        } else if !report.asked.is_empty() {
            wakeup::wake_host_agent(&self.settings.shared_dir);
        }
    }

    /// Writes the report for the last time, and returns whether it is complete.
    pub(crate) fn close(&self) -> bool {
        self.save_report();
        !self.is_unreported.load(Ordering::Relaxed) || self.report.lock().hosts.is_empty()
    }

    fn count(&self, target: &Target, traffic: Traffic) {
        self.report.lock().count(target, traffic);
        self.has_news.notify_one();
    }

    /// Serves one connection from inside.
    pub(crate) async fn serve(self: Arc<Self>, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (egress, tunnel) = (Arc::clone(&self), Arc::new(Mutex::new(None)));
        let opened = Arc::clone(&tunnel);
        let service = hyper::service::service_fn(move |request| {
            let (egress, opened) = (Arc::clone(&egress), Arc::clone(&opened));
            Box::pin(async move { Ok::<_, Infallible>(egress.answer(request, &opened).await) })
        });
        let connection =
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        let parts = Box::pin(connection.without_shutdown()).await.map_err(io::Error::other)?;
        let opened = tunnel.lock().take();
        match opened {
            Some((target, outside)) => {
                self.tunnel(&target, (parts.io.into_inner(), parts.read_buf), outside).await
            }
            None => Ok(()),
        }
    }

    /// `tunnel` gets the connection for an accepted `CONNECT`.
    async fn answer(
        self: &Arc<Self>,
        request: Request<Incoming>,
        tunnel: &Mutex<Option<(Target, TcpStream)>>,
    ) -> Response<Body> {
        let is_tunnel = request.method() == Method::CONNECT;
        let (target, result) = match Target::of(request.uri()) {
            _ if request.uri().host().is_none() => match self.settings.git.remote_of(request.uri().path()) {
                Ok(remote) => (remote.target.clone(), Box::pin(self.relay_git(remote, request)).await),
                Err(refusal) => return refusal.into_response(),
            },
            Some(target) if is_tunnel => {
                let connected = Box::pin(self.connect(&target, is_tunnel)).await;
                let opened = connected.map(|outside| *tunnel.lock() = Some((target.clone(), outside)));
                (target, opened.map(|()| Response::new(Body::default())))
            }
            Some(target) if request.uri().scheme_str() == Some("http") => {
                (target.clone(), Box::pin(self.relay(target, request)).await)
            }
            _ => {
                let message = "the proxy takes CONNECT HOST:PORT and http:// URLs, with a plain name of at most 180 characters".into();
                return Refusal { status: StatusCode::BAD_REQUEST, reason: "", message }.into_response();
            }
        };
        result.unwrap_or_else(|refusal| {
            if !refusal.reason.is_empty() {
                self.count(
                    &target,
                    Traffic { refused: 1, reason: refusal.reason.into(), ..Traffic::default() },
                );
            }
            refusal.into_response()
        })
    }

    /// Waits until the rules allow the target. Nothing is looked up before, since a name in a DNS query is a way out too.
    async fn admit(&self, target: &Target) -> Result<(), Refusal> {
        let waiting = Waiting(Some((self, target)));
        let result = self.await_decision(target).await;
        waiting.end();
        result
    }

    async fn await_decision(&self, target: &Target) -> Result<(), Refusal> {
        let (began, project) = (Instant::now(), &self.settings.project);
        let not_listed = |reason, detail: &str| {
            let how = format!("a person can run `stratavore projects set {project} --allow {target}`");
            Err(Refusal::forbidden(
                reason,
                format!("{target} is not on this sandbox's list. {detail}; {how}"),
            ))
        };
        loop {
            let rules = Rules::load(&self.settings.shared_dir);
            match rules.judge(target) {
                Decision::Allow => return Ok(()),
                Decision::NoNetwork if rules.network.is_empty() => {
                    let why = "the host cannot store this sandbox's list; is its disk full?";
                    return Err(Refusal::forbidden("no list", format!("{target} is refused, because {why}")));
                }
                Decision::NoNetwork => {
                    let how =
                        format!("a person can run `stratavore projects set {project} --network listed`");
                    return Err(Refusal::forbidden(
                        "no network",
                        format!("{target} is refused, because this sandbox has no network; {how}"),
                    ));
                }
                Decision::Denied("") => return not_listed("denied", "A person has denied it"),
                Decision::Denied(why) => {
                    return not_listed("denied", &format!("A person has denied it ({why})"));
                }
                Decision::Ask if self.settings.runner_dir.is_none() => {
                    return not_listed("not listed", "A resting session asks nobody");
                }
                Decision::Ask if self.is_unreported.load(Ordering::Relaxed) => {
                    return not_listed(
                        "not asked",
                        "Nobody can be asked while the host cannot write to its disk",
                    );
                }
                Decision::Ask if began.elapsed() > ANSWER_TIMEOUT => {
                    return not_listed(
                        "not answered",
                        "The question waits in `stratavore inbox`, so try again later",
                    );
                }
                Decision::Ask => match self.report.lock().ask(target, &rules) {
                    Ok(true) => self.has_news.notify_one(),
                    Ok(false) => {}
                    Err(report::Full) => {
                        return not_listed("not listed", "Too many questions wait in `stratavore inbox`");
                    }
                },
            }
            tokio::time::sleep(ANSWER_POLL_INTERVAL).await;
        }
    }

    /// Connects to an address of the target that was checked, or else to the host's own proxy.
    async fn connect(&self, target: &Target, is_tunnel: bool) -> Result<TcpStream, Refusal> {
        self.admit(target).await?;
        let connect = async {
            let allows_lan = false;
            let addresses = self.resolve(target, allows_lan).await?;
            let stream = match self.routes.proxy_for(&target.to_string()) {
                None => crate::link::route::connect_to_any(addresses).await,
                Some(proxy) => match TcpStream::connect(proxy.address()).await {
                    Ok(stream) if is_tunnel => proxy.open_tunnel(stream, &target.to_string()).await,
                    connected => connected.map_err(|error| proxy.unreachable(&error)),
                },
            };
            stream.map_err(|error| Refusal::unreachable(target, error))
        };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect)
            .await
            .map_err(|_| Refusal::unreachable(target, "it does not answer"))??;
        self.count(target, Traffic { connections: 1, ..Traffic::default() });
        Ok(stream)
    }

    /// The target's addresses that may be reached. There are none if only the host's own proxy knows the name.
    async fn resolve(&self, target: &Target, allows_lan: bool) -> Result<Vec<std::net::SocketAddr>, Refusal> {
        let found: Vec<_> = match tokio::net::lookup_host((target.host.as_str(), target.port)).await {
            Ok(found) => found.collect(),
            Err(_)
                if self.routes.proxy_for(&target.to_string()).is_some()
                    && !address::looks_numeric(&target.host) =>
            {
                return Ok(Vec::new());
            }
            Err(error) => return Err(Refusal::unreachable(target, error)),
        };
        let (allowed, refused): (Vec<_>, Vec<_>) = found
            .into_iter()
            .partition(|address| address::may_reach(*address, &self.settings.private_addresses, allows_lan));
        // The host's proxy chooses among the addresses itself.
        match refused
            .first()
            .filter(|_| allowed.is_empty() || self.routes.proxy_for(&target.to_string()).is_some())
        {
            Some(refused) => {
                let how = "the host's operator can list it in the setting agent.egress_private";
                Err(Refusal::forbidden(
                    "private address",
                    format!("{target} has the address {}, which is not public; {how}", refused.ip()),
                ))
            }
            None => Ok(allowed),
        }
    }

    /// Passes on one plain HTTP request.
    async fn relay(
        self: &Arc<Self>,
        target: Target,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Refusal> {
        let is_tunnel = false;
        let outside = self.connect(&target, is_tunnel).await?;
        let (mut head, body) = request.into_parts();
        HOP_BY_HOP_HEADERS.iter().for_each(|name| drop(head.headers.remove(*name)));
        // A server with many sites would otherwise serve whichever the header names.
        let authority = target.to_string();
        head.headers
            .extend(HeaderValue::try_from(authority.trim_end_matches(":80")).map(|host| (HOST, host)));
        head.headers.insert(CONNECTION, HeaderValue::from_static("close"));
        match self.routes.proxy_for(&authority) {
            Some(proxy) => head.headers.extend(
                proxy.authorization().and_then(|value| Some((PROXY_AUTHORIZATION, value.try_into().ok()?))),
            ),
            None => head.uri = head.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from),
        }
        let failed = |error: hyper::Error| Refusal::unreachable(&target, error);
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(outside)).await.map_err(failed)?;
        tokio::spawn(connection);
        let request =
            Request::from_parts(head, self.counted(&target, body.map_err(io::Error::other), Direction::Sent));
        let (mut head, body) = sender.send_request(request).await.map_err(failed)?.into_parts();
        HOP_BY_HOP_HEADERS.iter().for_each(|name| drop(head.headers.remove(*name)));
        head.version = http::Version::HTTP_11;
        Ok(Response::from_parts(
            head,
            self.counted(&target, body.map_err(io::Error::other), Direction::Received),
        ))
    }

    fn counted<B>(self: &Arc<Self>, target: &Target, body: B, direction: Direction) -> Body
    where
        B: hyper::body::Body<Data = Bytes, Error = io::Error> + Send + 'static,
    {
        let (egress, target) = (Arc::clone(self), target.clone());
        let count = move |frame: hyper::body::Frame<Bytes>| {
            egress.count(&target, direction.traffic(frame.data_ref().map_or(0, Bytes::len)));
            frame
        };
        body.map_frame(count).boxed_unsync()
    }
}

/// Records a connection whose program gives up before the answer comes.
struct Waiting<'a>(Option<(&'a Egress, &'a Target)>);

impl Waiting<'_> {
    fn end(mut self) {
        self.0 = None;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some((egress, target)) = self.0 {
            egress.count(target, Traffic { refused: 1, reason: "not answered".into(), ..Traffic::default() });
        }
    }
}

/// As the sandbox sees it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Direction {
    Sent,
    Received,
}

impl Direction {
    fn traffic(self, bytes: usize) -> Traffic {
        match self {
            Self::Sent => Traffic { sent: bytes as u64, ..Traffic::default() },
            Self::Received => Traffic { received: bytes as u64, ..Traffic::default() },
        }
    }
}

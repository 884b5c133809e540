//! The egress proxy: a sandbox's one way to the network (rules X3 to X5 in docs/internals/protocol.md). Each sandbox has its own, in its warden.
//!
//! A connection arrives in one of three ways. A program can ask the HTTP proxy ([`http_proxy`]). It can connect to an address from the
//! [`resolver`], and is then [`redirected`]. And [`git`] has a port of its own, where the token is added.
//!
//! The proxy shares two files with the host agent: it reads the [`Rules`], and writes a [`Report`] with the hosts to ask about and
//! what was reached.

mod address;
mod admission;
pub(crate) mod git;
mod http_proxy;
mod redirected;
mod refusal;
pub(crate) mod report;
pub(crate) mod resolver;
pub(crate) mod rules;
pub(crate) mod splice;
mod tunnel;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use parking_lot::Mutex;
use stratavore_adapter::questions::wakeup;
use stratavore_journal::Traffic;
use tokio::sync::Notify;

pub(crate) use self::address::refused_address;
pub(crate) use self::http_proxy::ConnectInside;
pub(crate) use self::redirected::Clients;
use self::refusal::Refusal;
use self::report::Report;
use self::resolver::Resolver;
use self::rules::{Rules, Target};
use crate::link::route::Routes;

/// On a sandbox's loopback interface, below the blocks of ports that sessions get.
pub(crate) const PORT: u16 = 19_128;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest time between two writes of the report.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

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
    /// The first connection to it is the coding agent's own, and not worth a question.
    pub(crate) announcements_target: Option<String>,
    /// What `hostname` prints inside, in lower case.
    pub(crate) hostname: String,
    pub(crate) git: git::Git,
}

#[derive(Debug)]
pub(crate) struct Egress {
    settings: Settings,
    /// Whether and where the host's own proxy is used.
    routes: Routes,
    resolver: Mutex<Resolver>,
    /// By target, the connections that the list has not let through, or not yet.
    unadmitted: Mutex<BTreeMap<String, u64>>,
    report: Mutex<Report>,
    has_news: Notify,
    /// The report could not be written, as on a full disk.
    is_unreported: AtomicBool,
    has_refused_announcements: AtomicBool,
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
            resolver: Mutex::default(),
            unadmitted: Mutex::default(),
            report: Mutex::default(),
            has_news: Notify::new(),
            is_unreported: false.into(),
            has_refused_announcements: false.into(),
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

    pub(crate) fn rules(&self) -> Rules {
        Rules::load(&self.settings.shared_dir)
    }

    pub(crate) fn git(&self) -> &git::Git {
        &self.settings.git
    }

    /// Puts a refusal into the record, unless the proxy would have let the connection through.
    fn record(&self, target: &Target, refusal: &Refusal) {
        if let Some(reason) = refusal.reason() {
            self.count_refusal(target, reason);
        }
    }

    fn count_refusal(&self, target: &Target, reason: &str) {
        self.count(target, Traffic { refused: 1, reason: reason.into(), ..Traffic::default() });
    }

    fn count(&self, target: &Target, traffic: Traffic) {
        self.report.lock().count(target, traffic);
        self.has_news.notify_one();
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

//! Finds a preview's current instance, and forwards requests to it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use stratavore_proto::PreviewState;
use stratavore_proto::v1::{OpenPreviewRequest, Preview};

use crate::headers::{self, Rewriter};
use crate::pool::{IDLE_TIMEOUT, Pool};
use crate::servers::Servers;
use crate::site::{RESERVED_PREFIX, RESTART_PATH, STATUS_PATH};
use crate::tunnel::no_response;
use crate::{Body, Cluster, Cookie, Endpoint, Problem, Response, Site, Target, guard, page, return_path};

/// How long a page's resources go to an instance before the proxy asks the cluster again.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(5);
const FORGET_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Shorter than the usual timeout of reverse proxies, so that the visitor sees our explanation.
const PAGE_TIMEOUT: Duration = Duration::from_secs(55);
/// Servers close idle connections after as little as two seconds. A request that cannot be repeated must not race with that.
const UNREPEATABLE_IDLE_MAX: Duration = Duration::from_secs(1);

/// An answer of the cluster about a preview.
#[derive(Debug)]
struct Lookup {
    asked_at: Instant,
    preview: Preview,
    pools: Arc<Pools>,
}

/// The connections to one instance, by the server's name.
type Pools = Mutex<HashMap<Option<String>, Arc<Pool>>>;

impl Lookup {
    fn pool(&self, server: Option<String>) -> Arc<Pool> {
        let endpoint = Endpoint { instance_id: self.preview.instance_id.clone(), server: server.clone() };
        self.pools.lock().entry(server).or_insert_with(|| Pool::new(endpoint)).clone()
    }

    fn is_ready(&self) -> bool {
        matches!(self.preview.preview_state(), PreviewState::Ready)
    }
}

/// Locked during a call to the cluster, so that the requests that wait can share the next call.
type LatestLookup = Arc<tokio::sync::Mutex<Option<Arc<Lookup>>>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Freshness {
    Cached,
    Current,
}

/// Serves any number of previews and visitors.
#[derive(Debug, Default)]
pub struct Proxy {
    /// Each with the time of its last request.
    previews: Mutex<HashMap<Target, (Instant, LatestLookup)>>,
}

impl Proxy {
    /// Converts a server's request body for [`Self::serve`].
    pub fn body<B>(body: B) -> Body
    where
        B: hyper::body::Body<Data = Bytes> + Send + 'static,
        B::Error: std::error::Error + Send + Sync + 'static,
    {
        body.map_err(std::io::Error::other).boxed_unsync()
    }

    /// Answers a request. The caller has checked that the visitor may open `site`.
    pub async fn serve(&self, cluster: &impl Cluster, site: &Site, request: Parts, body: Body) -> Response {
        let is_page = request.method == Method::GET && headers::is_navigation(&request.headers);
        let is_repeatable = request.method.is_safe() && body.is_end_stream();
        let latest = self.latest_lookup(site.target);
        let exchange = Exchange { cluster, site, latest, request, body: Some(body), is_repeatable };
        let result = tokio::select! {
            result = Box::pin(exchange.route()) => result,
            () = cluster.access_ended() => Err(Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the request was ended: the server is stopping, or your access has changed",
                "reload the page",
            )),
            () = tokio::time::sleep(PAGE_TIMEOUT), if is_page => Err(Problem::new(
                StatusCode::GATEWAY_TIMEOUT,
                format!("the application did not answer within {} s", PAGE_TIMEOUT.as_secs()),
                "reload the page; the application may still be compiling it",
            )),
        };
        result.unwrap_or_else(Problem::into_response)
    }

    fn latest_lookup(&self, target: Target) -> LatestLookup {
        let mut previews = self.previews.lock();
        if !previews.contains_key(&target) {
            previews.retain(|_, (used_at, _)| used_at.elapsed() < FORGET_AFTER);
        }
        let (used_at, latest) = previews.entry(target).or_insert_with(|| (Instant::now(), Arc::default()));
        *used_at = Instant::now();
        Arc::clone(latest)
    }
}

/// One request on its way to the application.
struct Exchange<'a, C> {
    cluster: &'a C,
    site: &'a Site,
    latest: LatestLookup,
    request: Parts,
    /// `None` once the request has been sent.
    body: Option<Body>,
    is_repeatable: bool,
}

impl<C: Cluster> Exchange<'_, C> {
    async fn route(mut self) -> Result<Response, Problem> {
        self.site.check_request(&self.request)?;
        let path = self.request.uri.path().to_owned();
        if path == STATUS_PATH {
            let lookup = self.look_up(Freshness::Current).await?;
            if lookup.is_ready() {
                return Ok(page::plain(StatusCode::NO_CONTENT, String::new()));
            }
            return Ok(self.not_ready(&lookup));
        }
        if path == guard::SCRIPT_PATH {
            return Ok(guard::script(&self.look_up(Freshness::Cached).await?.preview));
        }
        if path == RESTART_PATH {
            if self.request.method == Method::POST {
                let restart = OpenPreviewRequest { restart: true, ..self.site.target.open_request() };
                self.cluster.open(restart).await?;
            }
            return Ok(page::redirect(&return_path(&self.request)));
        }
        if path.starts_with(RESERVED_PREFIX) || self.request.method == Method::CONNECT {
            return Err(Problem::unknown_address());
        }
        self.forward().await
    }

    async fn forward(&mut self) -> Result<Response, Problem> {
        let is_navigation = headers::is_navigation(&self.request.headers);
        let lookup = self.look_up(if is_navigation { Freshness::Current } else { Freshness::Cached }).await?;
        if !lookup.is_ready() {
            return Ok(self.not_ready(&lookup));
        }
        let idle_max = if self.is_repeatable { IDLE_TIMEOUT } else { UNREPEATABLE_IDLE_MAX };
        let problem = match Box::pin(self.send(&lookup, idle_max)).await {
            Ok(response) => return Ok(response),
            Err(problem) => problem,
        };
        // The application may have closed an idle connection, exited, or been replaced.
        let lookup = self.look_up(Freshness::Current).await?;
        let may_repeat = self.is_repeatable || self.body.is_some();
        match lookup.preview.preview_state() {
            PreviewState::Ready if may_repeat => Box::pin(self.send(&lookup, Duration::ZERO)).await,
            // The progress page would repeat the request too, by reloading.
            PreviewState::Ready | PreviewState::Starting if !may_repeat => Err(problem),
            _ => Ok(self.not_ready(&lookup)),
        }
    }

    /// Takes `&mut self` because the body is not `Sync`, and the future must be `Send`.
    async fn look_up(&mut self, freshness: Freshness) -> Result<Arc<Lookup>, Problem> {
        let arrived_at = Instant::now();
        let seen = self.site.cookies(&self.request, Cookie::Instance);
        let mut latest = self.latest.lock().await;
        if let Some(lookup) = latest.as_ref() {
            let is_usable = freshness == Freshness::Cached
                && lookup.is_ready()
                && lookup.asked_at.elapsed() < LOOKUP_LIFETIME
                && (seen.is_empty() || seen.contains(&lookup.preview.instance_id));
            if is_usable || lookup.asked_at > arrived_at {
                return Ok(lookup.clone());
            }
        }
        let asked_at = Instant::now();
        let preview = self.cluster.open(self.site.target.open_request()).await?;
        let same_instance = latest.as_ref().filter(|old| old.preview.instance_id == preview.instance_id);
        let pools = same_instance.map(|old| old.pools.clone()).unwrap_or_default();
        let lookup = Arc::new(Lookup { asked_at, preview, pools });
        *latest = Some(lookup.clone());
        Ok(lookup)
    }

    fn not_ready(&self, lookup: &Lookup) -> Response {
        let path = self.request.uri.path_and_query().map_or("/", PathAndQuery::as_str);
        page::not_ready(&lookup.preview, self.site.target, path)
    }

    async fn send(&mut self, lookup: &Lookup, idle_max: Duration) -> Result<Response, Problem> {
        let site = self.site;
        let instance_id = &lookup.preview.instance_id;
        let servers = Servers::of(&lookup.preview);
        let (server, path) =
            servers.route(self.request.uri.path_and_query().map_or("/", PathAndQuery::as_str));
        let rewriter = Rewriter { origin: &site.origin, instance_id, servers: &servers, server };
        let mut lease = lookup.pool(server.name.clone()).lease(self.cluster, idle_max).await?;
        let mut request = Request::new(self.body.take().unwrap_or_default());
        *request.method_mut() = self.request.method.clone();
        *request.uri_mut() = Uri::try_from(path).map_err(|_| Problem::unknown_address())?;
        *request.headers_mut() = rewriter.request(&self.request);
        let answer = lease.send(request).await?;

        let mut response = Response::default();
        *response.status_mut() = answer.status();
        *response.headers_mut() = rewriter.response(answer.headers());
        let seen = site.cookies(&self.request, Cookie::Instance);
        if !seen.contains(instance_id) && (!seen.is_empty() || headers::is_navigation(&self.request.headers))
        {
            site.set_cookie(&mut response, Cookie::Instance, instance_id);
        }
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
            let browser = self.request.extensions.remove::<OnUpgrade>();
            let browser = browser
                .filter(|_| headers::is_websocket(&self.request.headers))
                .ok_or_else(|| no_response("it switched protocols without being asked"))?;
            headers::set_websocket(response.headers_mut());
            tokio::spawn(lease.join(browser, hyper::upgrade::on(answer), self.cluster.access_ended()));
        } else {
            *response.body_mut() = lease.stream(answer.into_body(), self.cluster.access_ended());
        }
        guard::add_script(&self.request, response).await
    }
}

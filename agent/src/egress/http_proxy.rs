//! Speaks HTTP with a program inside: as a proxy with `CONNECT`, or in place of the server to which the program has connected.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, PROXY_AUTHORIZATION, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::admission::Purpose;
use super::rules::Target;
use super::{Body, Direction, Egress, Refusal, splice};

const HOP_BY_HOP_HEADERS: [&str; 6] =
    ["connection", "keep-alive", "proxy-authorization", "proxy-connection", "te", "upgrade"];

/// Connects to a port of the sandbox itself. It blocks.
pub(crate) type ConnectInside = Arc<dyn Fn(u16) -> io::Result<std::net::TcpStream> + Send + Sync>;

/// What the program takes the other end of its connection for.
pub(super) enum Role {
    Proxy(ConnectInside),
    Server(Target),
}

/// What a connection carries after its last response.
enum Upgrade {
    Tunnel(Target, TcpStream),
    TunnelInside(TcpStream),
    WebSocket(Option<Target>, OnUpgrade),
}

struct Connection {
    egress: Arc<Egress>,
    role: Role,
    upgrade: Mutex<Option<Upgrade>>,
}

/// Serves the requests of one connection. Returns it with what was read beyond the last of them.
pub(super) async fn serve_requests<Stream, Answer>(
    stream: Stream,
    answer: impl Fn(Request<Incoming>) -> Answer + Unpin,
) -> io::Result<(Stream, Bytes)>
where
    Stream: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    Answer: Future<Output = Response<Body>>,
{
    let service = hyper::service::service_fn(move |request| {
        futures::FutureExt::map(Box::pin(answer(request)), Ok::<_, Infallible>)
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .preserve_header_case(true)
        .serve_connection(TokioIo::new(stream), service);
    let parts = Box::pin(connection.without_shutdown()).await.map_err(io::Error::other)?;
    Ok((parts.io.into_inner(), parts.read_buf))
}

pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    HOP_BY_HOP_HEADERS.iter().for_each(|name| drop(headers.remove(*name)));
}

impl Egress {
    /// Serves one connection to the proxy's port.
    pub(crate) async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        connect_inside: ConnectInside,
    ) -> io::Result<()> {
        self.serve_http(stream, Role::Proxy(connect_inside)).await
    }

    pub(super) async fn serve_http(self: Arc<Self>, stream: TcpStream, role: Role) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let connection = Arc::new(Connection { egress: Arc::clone(&self), role, upgrade: Mutex::default() });
        let shared = Arc::clone(&connection);
        let (mut client, early) =
            serve_requests(stream, move |request| Arc::clone(&shared).answer(request)).await?;
        let upgrade = connection.upgrade.lock().take();
        let (target, mut server) = match upgrade {
            None => return Ok(()),
            Some(Upgrade::Tunnel(target, server)) => {
                return self.tunnel(&target, (client, early), server).await;
            }
            Some(Upgrade::TunnelInside(server)) => (None, server),
            Some(Upgrade::WebSocket(target, upgraded)) => {
                let upgraded = upgraded.await.map_err(io::Error::other)?;
                let parts =
                    upgraded.downcast::<TokioIo<TcpStream>>().map_err(|_| io::ErrorKind::Unsupported)?;
                client.write_all(&parts.read_buf).await?;
                (target, parts.io.into_inner())
            }
        };
        server.write_all(&early).await?;
        let count = |direction: Direction, bytes| {
            target.iter().for_each(|target| self.count(target, direction.traffic(bytes)))
        };
        splice::both_ways(&client, &server, count).await
    }
}

impl Connection {
    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let Some(target) = self.target_of(&request) else { return Refusal::Malformed.to_response() };
        Box::pin(self.pass_on(&target, request)).await.unwrap_or_else(|refusal| {
            self.egress.record(&target, &refusal);
            refusal.to_response()
        })
    }

    fn target_of(&self, request: &Request<Incoming>) -> Option<Target> {
        let is_tunnel = request.method() == Method::CONNECT;
        match &self.role {
            Role::Server(target) => (!is_tunnel).then(|| target.clone()),
            Role::Proxy(_) if is_tunnel || request.uri().scheme_str() == Some("http") => {
                let target = Target::of(request.uri())?;
                // Some programs look a name up themselves, and give the proxy the address.
                let name =
                    target.host.parse().ok().and_then(|address| self.egress.resolver.lock().name_of(address));
                Some(Target { host: name.unwrap_or(target.host), port: target.port })
            }
            Role::Proxy(_) => None,
        }
    }

    /// Connects to the sandbox's own server, if the target names that. Programs differ too much in how they read `NO_PROXY`.
    async fn own_server(&self, target: &Target) -> Result<Option<TcpStream>, Refusal> {
        let Role::Proxy(connect) = &self.role else { return Ok(None) };
        let is_own = target.is_sandbox(&self.egress.settings.hostname);
        if !(is_own || target.is_loopback()) || self.egress.rules().lists(target) {
            return Ok(None);
        }
        let connect = Arc::clone(connect);
        let port = target.port;
        let connected = tokio::task::spawn_blocking(move || {
            let stream = connect(port)?;
            stream.set_nonblocking(true)?;
            TcpStream::from_std(stream)
        });
        match connected.await {
            Ok(Ok(stream)) => Ok(Some(stream)),
            _ if is_own => Err(Refusal::NoOwnServer(target.clone())),
            // A person and the operator can allow a port of the host's loopback interface.
            _ => Ok(None),
        }
    }

    async fn pass_on(&self, target: &Target, request: Request<Incoming>) -> Result<Response<Body>, Refusal> {
        let own_server = self.own_server(target).await?;
        if request.method() != Method::CONNECT {
            return self.relay(target, request, own_server).await;
        }
        let upgrade = match own_server {
            Some(server) => Upgrade::TunnelInside(server),
            None => Upgrade::Tunnel(target.clone(), self.egress.connect(target, Purpose::Tunnel).await?),
        };
        *self.upgrade.lock() = Some(upgrade);
        Ok(Response::new(Body::default()))
    }

    /// Passes on one plain HTTP request.
    async fn relay(
        &self,
        target: &Target,
        request: Request<Incoming>,
        own_server: Option<TcpStream>,
    ) -> Result<Response<Body>, Refusal> {
        let egress = &self.egress;
        let outside = own_server.is_none().then_some(target);
        let server = match own_server {
            Some(server) => server,
            None => egress.connect(target, Purpose::Request).await?,
        };
        let counted = |body: Incoming, direction| match outside {
            Some(target) => egress.counted(target, body.map_err(io::Error::other), direction),
            None => body.map_err(io::Error::other).boxed_unsync(),
        };
        let mut request = request.map(|body| counted(body, Direction::Sent));
        self.rewrite(&mut request, outside).ok_or(Refusal::Malformed)?;

        let failed = |error: hyper::Error| Refusal::unreachable(target, error);
        let handshake = hyper::client::conn::http1::Builder::new()
            .preserve_header_case(true)
            .handshake(TokioIo::new(server));
        let (mut sender, connection) = handshake.await.map_err(failed)?;
        tokio::spawn(connection.with_upgrades());
        let mut response = sender.send_request(request).await.map_err(failed)?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            *self.upgrade.lock() =
                Some(Upgrade::WebSocket(outside.cloned(), hyper::upgrade::on(&mut response)));
        } else {
            remove_hop_by_hop(response.headers_mut());
        }
        *response.version_mut() = http::Version::HTTP_11;
        Ok(response.map(|body| counted(body, Direction::Received)))
    }

    /// Makes a request fit for its next hop. `outside` is its target, unless that is the sandbox itself.
    fn rewrite(&self, request: &mut Request<Body>, outside: Option<&Target>) -> Option<()> {
        let mut uri = request.uri().path_and_query().map_or_else(|| "/".into(), ToString::to_string);
        let headers = request.headers_mut();
        // After an upgrade to HTTP/2, further requests could name any site.
        let websocket =
            headers.remove(UPGRADE).filter(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"));
        remove_hop_by_hop(headers);
        headers.insert(
            CONNECTION,
            HeaderValue::from_static(if websocket.is_some() { "Upgrade" } else { "close" }),
        );
        headers.extend(websocket.map(|protocol| (UPGRADE, protocol)));
        if let Some(target) = outside {
            // A server with many sites would otherwise serve whichever the header names.
            let authority = target.authority("http");
            headers.insert(HOST, HeaderValue::try_from(&authority).ok()?);
            if let Some(proxy) = self.egress.routes.proxy_for(&target.to_string()) {
                headers.extend(
                    proxy
                        .authorization()
                        .and_then(|value| Some((PROXY_AUTHORIZATION, value.try_into().ok()?))),
                );
                uri = format!("http://{authority}/{}", uri.strip_prefix('/')?);
            }
        }
        *request.uri_mut() = uri.parse().ok()?;
        Some(())
    }
}

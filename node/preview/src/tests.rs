//! Runs the proxy between an HTTP client and a hyper server, over in-memory tunnels.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderName, Request, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use stratavore_proto::v1::{
    AttachOutput, AttachResponse, OpenPreviewRequest, Preview, PreviewServer, attach_request,
    attach_response, tunnel_request,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;
use uuid::Uuid;

use crate::{
    Body, Cluster, Endpoint, Problem, Proxy, Response, Site, Target, Tunnel, guard, headers, page,
    query_parameter, return_path, with_query,
};

const ORIGIN: &str = "https://a.previews.test";
const TARGET: Target = Target { session: Uuid::from_u128(0xabc), base: false };
const NAVIGATE: (&str, &str) = ("sec-fetch-mode", "navigate");

/// Serves one connection, and returns its other end.
fn serve(
    handle: impl Fn(Request<Incoming>) -> BoxFuture<'static, Response> + Send + 'static,
) -> DuplexStream {
    let (near, far) = tokio::io::duplex(4096);
    let service = service_fn(move |request| handle(request).map(Ok::<Response, Infallible>));
    let builder = hyper::server::conn::http1::Builder::new();
    tokio::spawn(builder.serve_connection(TokioIo::new(far), service).with_upgrades());
    near
}

fn endless_events() -> Body {
    let first = stream::iter([Ok::<_, std::io::Error>(Frame::data(Bytes::from("data: 1\n\n")))]);
    Body::new(StreamBody::new(first.chain(stream::pending())))
}

/// Echoes the body, returns each request header as `saw-NAME`, and sets the header that the query names.
async fn application(endpoint: Endpoint, mut request: Request<Incoming>) -> Response {
    let upgrade = hyper::upgrade::on(&mut request);
    let (parts, body) = request.into_parts();
    let mut response = Response::default();
    headers::set(response.headers_mut(), "instance", &endpoint.instance_id);
    headers::set(
        response.headers_mut(),
        "reached",
        &format!("{} {}", endpoint.server.as_deref().unwrap_or("first"), parts.uri),
    );
    for (name, value) in &parts.headers {
        response.headers_mut().append(format!("saw-{name}").parse::<HeaderName>().unwrap(), value.clone());
    }
    if let Some((name, value)) = query_parameter(&parts, "name").zip(query_parameter(&parts, "value")) {
        response.headers_mut().append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
    }
    match parts.uri.path() {
        "/events" => *response.body_mut() = endless_events(),
        "/socket" => {
            *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
            headers::set_websocket(response.headers_mut());
            tokio::spawn(async move {
                let (mut reader, mut writer) = tokio::io::split(TokioIo::new(upgrade.await.ok()?));
                tokio::io::copy(&mut reader, &mut writer).await.ok()
            });
        }
        _ => *response.body_mut() = Proxy::body(body),
    }
    response
}

#[derive(Default)]
struct TestCluster {
    proxy: Proxy,
    preview: Mutex<Preview>,
    opens: AtomicUsize,
    tunnels: AtomicUsize,
    revoke: watch::Sender<()>,
}

impl Cluster for TestCluster {
    async fn open(&self, request: OpenPreviewRequest) -> Result<Preview, Problem> {
        self.opens.fetch_add(1, SeqCst);
        if request.restart {
            self.set("starting", "restarted");
        }
        Ok(self.preview.lock().clone())
    }

    async fn connect(&self, endpoint: Endpoint) -> Result<Tunnel, Problem> {
        let instance_id = endpoint.instance_id.clone();
        if instance_id != self.preview.lock().instance_id {
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "the host is gone", "reload"));
        }
        self.tunnels.fetch_add(1, SeqCst);
        let (input, mut requests) = Tunnel::requests(endpoint.clone());
        let (reader, mut writer) =
            tokio::io::split(serve(move |request| application(endpoint.clone(), request).boxed()));
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                if let Some(tunnel_request::Message::Input(input)) = request.message
                    && let Some(attach_request::Message::Input(bytes)) = input.message
                {
                    writer.write_all(&bytes).await.ok();
                }
            }
        });
        let output = stream::unfold(reader, |mut reader| async move {
            let mut data = Vec::<u8>::with_capacity(4096);
            reader.read_buf(&mut data).await.ok().filter(|count| *count > 0)?;
            let message =
                attach_response::Message::Output(AttachOutput { data: data.into(), ..Default::default() });
            Some((Ok::<_, Problem>(AttachResponse { message: Some(message) }), reader))
        });
        Ok(Tunnel { input, output: output.boxed() })
    }

    fn access_ended(&self) -> BoxFuture<'static, ()> {
        let mut revoked = self.revoke.subscribe();
        Box::pin(async move { revoked.changed().await.unwrap_or_default() })
    }
}

impl TestCluster {
    fn ready() -> Arc<Self> {
        let cluster = Arc::new(Self::default());
        cluster.set("ready", "one");
        cluster
    }

    fn set(&self, state: &str, instance: &str) {
        *self.preview.lock() = Preview {
            state: state.into(),
            instance_id: instance.into(),
            port: 5173,
            session_name: "<i>name".into(),
            message: "<i>cause".into(),
            next_step: "run `<i>next`".into(),
            log: "<i>log".into(),
            servers: [("web", 5173), ("api", 8000)]
                .map(|(name, port)| PreviewServer {
                    name: Some(name.into()),
                    port,
                    host: "localhost".into(),
                    status: 200,
                })
                .into(),
            ..Default::default()
        };
    }

    async fn handle(self: Arc<Self>, request: Request<Incoming>) -> Response {
        let (parts, body) = request.into_parts();
        let site = Site { target: TARGET, origin: ORIGIN.into() };
        self.proxy.serve(&*self, &site, parts, Proxy::body(body)).await
    }

    async fn send(
        self: &Arc<Self>,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> http::Response<Incoming> {
        let cluster = self.clone();
        let pipe = serve(move |request| cluster.clone().handle(request).boxed());
        let (mut sender, driver) =
            hyper::client::conn::http1::handshake::<_, Full<Bytes>>(TokioIo::new(pipe)).await.unwrap();
        tokio::spawn(driver.with_upgrades());
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        sender.send_request(request.body(Full::new(Bytes::from(body.to_owned()))).unwrap()).await.unwrap()
    }

    async fn get(self: &Arc<Self>, path: &str, headers: &[(&str, &str)]) -> http::Response<Incoming> {
        self.send("GET", path, headers, "").await
    }
}

async fn text(response: http::Response<Incoming>) -> String {
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

#[tokio::test]
async fn x11_the_application_sees_localhost_and_no_stratavore_credential() {
    let cluster = TestCluster::ready();
    for (name, sent, seen) in [
        ("host", "a.previews.test", Some("localhost:5173")),
        ("origin", ORIGIN, Some("http://localhost:5173")),
        ("referer", "https://a.previews.test/a?b", Some("http://localhost:5173/a?b")),
        ("referer", "https://a.previews.test.other.test/", None),
        ("referer", "https://a.previews.test/.stratavore/enter?ticket=t", None),
        ("cookie", "a=1; __Host-stratavore-preview=s; b=2", Some("a=1; b=2")),
        ("cookie", "stratavore-8080=s;stratavore=s", None),
        ("authorization", "Bearer own", Some("Bearer own")),
        ("authorization", "bearer  sva1.00", None),
        ("stratavore-key", "s", None),
        ("x-forwarded-proto", "https", None),
        ("x-forwarded-access-token", "s", None),
        ("upgrade", "h2c", None),
        ("if-none-match", "W/\"7@one\"", Some("W/\"7\"")),
        ("if-none-match", "W/\"7@older\"", Some("W/\"7@older\"")),
        ("if-modified-since", "Thu, 01 Jan 1970 00:00:00 GMT", None),
    ] {
        let response = cluster.get("/", &[(name, sent)]).await;
        assert_eq!(response.status(), 200, "{name}: {sent}");
        assert_eq!(headers::text(response.headers(), &format!("saw-{name}")), seen, "{name}: {sent}");
    }
    assert_eq!(cluster.get("/.stratavore/enter?ticket=t", &[]).await.status(), 404);
    assert_eq!(cluster.get("/worker.js", &[("service-worker", "script")]).await.status(), 403);
}

#[tokio::test]
async fn x12_response_headers_affect_only_their_own_preview() {
    let policies = format!("frame-ancestors *, {}, frame-ancestors 'self'", guard::policy(ORIGIN));
    let cluster = TestCluster::ready();
    for (name, sent, received) in [
        ("location", "http://localhost:5173/a?b", "https://a.previews.test/a?b"),
        ("location", "//127.0.0.1:5173", ORIGIN),
        ("location", "http://localhost:51730/", "http://localhost:51730/"),
        ("location", "/login", "/login"),
        ("set-cookie", "domain=1; DOMAIN = previews.test; HttpOnly", "domain=1; HttpOnly"),
        ("set-cookie", "__Host-stratavore-preview=x; Secure; Path=/", ""),
        ("set-cookie", "= __HOST-stratavore-preview=x", ""),
        ("access-control-allow-origin", "*", ""),
        ("clear-site-data", "\"cookies\"", ""),
        ("x-accel-redirect", "/internal", ""),
        ("cross-origin-resource-policy", "cross-origin", "same-origin"),
        ("content-security-policy", "frame-ancestors *", &policies),
        ("cache-control", "public, max-age=31536000, immutable", "private, no-cache"),
        ("cache-control", "no-store", "no-store"),
        ("etag", "W/\"7\"", "W/\"7@one\""),
    ] {
        let response = cluster.get(&with_query("/", &[("name", name), ("value", sent)]), &[]).await;
        assert_eq!(response.status(), 200, "{name}: {sent}");
        let values: Vec<_> =
            response.headers().get_all(name).iter().map(|value| value.to_str().unwrap()).collect();
        assert_eq!(values.join(", "), received, "{name}: {sent}");
    }
}

#[tokio::test]
async fn the_other_servers_are_under_their_names() {
    let cluster = TestCluster::ready();
    for (path, reached, host) in [
        ("/.servers/api/items?a=b", "api /items?a=b", "localhost:8000"),
        ("/.servers/api?a=b", "api /?a=b", "localhost:8000"),
        ("/.servers/apis", "first /.servers/apis", "localhost:5173"),
        ("/api", "first /api", "localhost:5173"),
    ] {
        let response = cluster.get(path, &[]).await;
        assert_eq!(response.headers()["reached"], reached);
        assert_eq!(response.headers()["saw-host"], host);
    }
    for (page, origin) in
        [("/cart", "http://localhost:5173"), ("/.servers/api/docs", "http://localhost:8000")]
    {
        let referer = format!("{ORIGIN}{page}");
        let response =
            cluster.send("POST", "/.servers/api/", &[("origin", ORIGIN), ("referer", &referer)], "").await;
        assert_eq!(response.headers()["saw-origin"], origin);
    }
    for (name, sent, received) in [
        ("location", "/items/", "/.servers/api/items/"),
        ("location", "http://localhost:8000/items/", "https://a.previews.test/.servers/api/items/"),
        ("location", "http://localhost:5173/welcome", "https://a.previews.test/welcome"),
        ("set-cookie", "a=1; Path=/", "a=1; Path=/"),
        ("set-cookie", "a=1; path=/auth; HttpOnly", "a=1; path=/.servers/api/auth; HttpOnly"),
    ] {
        let response =
            cluster.get(&with_query("/.servers/api/", &[("name", name), ("value", sent)]), &[]).await;
        assert_eq!(response.headers()[name], received);
    }
    let foreign = [("origin", "https://b.previews.test"), ("sec-fetch-site", "same-site")];
    assert_eq!(cluster.send("POST", "/.servers/api/", &foreign, "").await.status(), 403);
    assert_eq!(cluster.get("/.servers/api/worker.js", &[("service-worker", "script")]).await.status(), 403);
}

#[tokio::test]
async fn x14_only_a_page_gets_the_script() {
    let cluster = TestCluster::ready();
    let html = format!("<!doctype html><p>{}", "a".repeat(100_000));
    for (kind, destination, is_page) in [
        ("text/html; charset=utf-8", "document", true),
        ("text/html", "empty", false),
        ("text/plain", "document", false),
    ] {
        let path = with_query("/", &[("name", "content-type"), ("value", kind)]);
        let response = cluster.send("POST", &path, &[("sec-fetch-dest", destination)], &html).await;
        let expected =
            if is_page { html.replacen("<p>", &format!("{}<p>", guard::TAG), 1) } else { html.clone() };
        assert!(text(response).await == expected, "{kind} {destination}");
    }
    assert!(text(cluster.get(guard::SCRIPT_PATH, &[]).await).await.contains(r#""8000":"/.servers/api""#));
}

#[tokio::test]
async fn x12_another_origin_can_only_follow_a_link() {
    let other = "https://b.previews.test";
    for (method, origin, source, destination, is_allowed) in [
        ("GET", "", "cross-site", "document", true),
        ("POST", ORIGIN, "same-origin", "document", true),
        ("POST", "null", "same-origin", "document", true),
        ("POST", "null", "", "", false),
        ("POST", other, "same-site", "document", false),
        ("POST", "", "same-site", "document", false),
        ("GET", other, "", "", false),
        ("GET", "http://localhost:5173", "", "", false),
        ("OPTIONS", other, "same-site", "empty", false),
        ("GET", "", "same-site", "script", false),
        ("GET", "", "same-site", "iframe", false),
    ] {
        let cluster = TestCluster::ready();
        let mut headers =
            vec![("origin", origin), ("sec-fetch-site", source), ("sec-fetch-dest", destination)];
        headers.retain(|(_, value)| !value.is_empty());
        let status = cluster.send(method, "/", &headers, "").await.status().as_u16();
        let expected = if is_allowed { (200, 1) } else { (403, 0) };
        assert_eq!((status, cluster.opens.load(SeqCst)), expected, "{method} {headers:?}");
    }
}

#[tokio::test]
async fn x10_streams_and_websockets_end_with_the_visitors_access() {
    let cluster = TestCluster::ready();
    let mut events = cluster.get("/events", &[]).await.into_body();
    assert_eq!(events.frame().await.unwrap().unwrap().into_data().unwrap(), "data: 1\n\n");
    let switched = cluster.get("/socket", &[("connection", "upgrade"), ("upgrade", "websocket")]).await;
    let mut socket = TokioIo::new(hyper::upgrade::on(switched).await.unwrap());
    socket.write_u8(7).await.unwrap();
    assert_eq!(socket.read_u8().await.unwrap(), 7);
    assert_eq!(cluster.get("/socket", &[]).await.status(), 502);

    cluster.revoke.send_replace(());
    assert!(events.frame().await.unwrap().is_err());
    assert!(socket.read_u8().await.is_err());
}

#[tokio::test]
async fn many_requests_share_few_tunnels_and_open_streams_do_not_block_them() {
    let cluster = TestCluster::ready();
    let _streams = join_all((0..10).map(|_| cluster.get("/events", &[]))).await;
    let responses = join_all((0..500).map(|_| cluster.get("/module.js", &[]))).await;
    assert!(responses.iter().all(|response| response.status() == 200));
    assert!(cluster.tunnels.load(SeqCst) <= 64);
    assert!(cluster.opens.load(SeqCst) < 5);
    let upload = "0123456789".repeat(300_000);
    assert!(text(cluster.send("POST", "/", &[], &upload).await).await == upload);
}

#[tokio::test]
async fn a_new_instance_is_found_by_a_navigation_its_cookie_or_a_failed_tunnel() {
    for header in [NAVIGATE, ("cookie", "__Host-stratavore-instance=two")] {
        let cluster = TestCluster::ready();
        let first = cluster.get("/", &[NAVIGATE]).await;
        assert!(
            first.headers()["set-cookie"].to_str().unwrap().starts_with("__Host-stratavore-instance=one;")
        );
        cluster.set("ready", "two");
        assert_eq!(cluster.get("/", &[header]).await.headers()["instance"], "two");
    }
    let cluster = TestCluster::ready();
    assert_eq!(cluster.get("/.stratavore/status", &[]).await.status(), 204);
    cluster.set("ready", "two");
    assert_eq!(text(cluster.send("POST", "/", &[], "form").await).await, "form");
}

#[tokio::test]
async fn a_failure_shows_its_cause_log_and_next_step_as_text_and_can_be_restarted() {
    let cluster = TestCluster::ready();
    cluster.set("failed", "one");
    let restart = "/.stratavore/restart?to=%2Fcart";
    cluster.get(restart, &[]).await;
    let html = text(cluster.get("/cart", &[NAVIGATE]).await).await;
    for part in
        ["data-preview=\"failed\"", "&lt;i&gt;cause", "&lt;i&gt;log", "<code>&lt;i&gt;next</code>", restart]
    {
        assert!(html.contains(part) && !html.contains("<i>"), "{part} in {html}");
    }
    assert_eq!(cluster.send("POST", restart, &[], "").await.headers()["location"], "/cart");
    let progress = cluster.get("/cart", &[NAVIGATE]).await;
    assert_eq!(progress.status(), 503);
    let html = text(progress).await;
    assert!(html.contains("data-preview=\"starting\"") && !html.contains("<i>"), "{html}");
}

#[test]
fn a_return_path_stays_in_the_application() {
    for (to, expected) in [
        ("/a?b=c&d", "/a?b=c&d"),
        ("//other.test", "/"),
        ("/\\other.test", "/"),
        ("/\t/other.test", "/"),
        ("@other.test", "/"),
        ("/.stratavore/enter", "/"),
    ] {
        let (parts, ()) = Request::get(with_query("/", &[("to", to)])).body(()).unwrap().into_parts();
        assert_eq!(page::redirect(&return_path(&parts)).headers()["location"], expected, "{to}");
    }
}

#[test]
fn each_target_has_one_label_and_a_link() {
    for target in [TARGET, Target { base: true, ..TARGET }] {
        assert_eq!(Target::from_label(&target.label()), Some(target));
        assert_eq!(Target::from_link_path(&target.link_path()), Some(target));
    }
    assert_eq!(Target::from_label(&TARGET.session.to_string()), None);
}

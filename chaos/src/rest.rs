//! A test client for the REST API. Like any ordinary HTTP client, it verifies the server's certificate and host name,
//! and it uses none of Stratavore's TLS code. A context file is a user's saved login.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::Path;

use reqwest::blocking::{Client, ClientBuilder, RequestBuilder, Response};
use reqwest::header::{HeaderMap, HeaderName};
use reqwest::{Certificate, Identity, Method};
use serde_json::{Value, json};
use tungstenite::WebSocket;
use tungstenite::client::IntoClientRequest;

use crate::api;
use crate::eventually::{SOON, eventually};
use crate::farm::{LocalFarm, Plan, text};
use crate::ports::Ports;
use crate::spawned::Spawned;

/// A client of one server, with the headers that it always sends.
#[derive(Debug, Clone)]
pub struct Rest {
    /// `SCHEME://HOST:PORT`.
    pub base: String,
    pub headers: HeaderMap,
    client: Client,
}

/// A complete HTTP response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: HeaderMap,
    /// Null if the body is not JSON.
    pub json: Value,
}

impl Answer {
    /// Sends a request and returns the response.
    ///
    /// # Panics
    /// When no answer comes.
    #[must_use]
    #[track_caller]
    pub fn to(request: RequestBuilder) -> Self {
        let response = request.send().expect("an answer");
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Self { status, headers, json: response.json().unwrap_or_default() }
    }

    /// Checks for a 2xx status and returns the body.
    #[track_caller]
    pub fn ok(self) -> Value {
        assert!((200..300).contains(&self.status), "{self:?}");
        self.json
    }

    /// Checks for an error with this status and reason, and returns its message.
    #[track_caller]
    pub fn refused(self, status: u16, reason: &str) -> String {
        assert!(
            self.status == status && self.json["error"]["reason"] == reason,
            "not {status} {reason}: {self:?}"
        );
        text(&self.json["error"], "message")
    }
}

fn builder() -> ClientBuilder {
    Client::builder().no_proxy().timeout(SOON)
}

fn trusting(ca: &str) -> ClientBuilder {
    builder().tls_certs_only([Certificate::from_pem(ca.as_bytes()).expect("a certificate")])
}

impl Rest {
    fn of(base: String, builder: ClientBuilder) -> Self {
        Self { base, headers: HeaderMap::new(), client: builder.build().expect("an HTTP client") }
    }

    /// A client of a server without TLS.
    #[must_use]
    pub fn plain(base: &str) -> Self {
        Self::of(base.to_owned(), builder().tls_certs_only([]))
    }

    /// A client of a server whose certificate this CA has signed.
    #[must_use]
    pub fn trusting(base: &str, ca: &str) -> Self {
        Self::of(base.to_owned(), trusting(ca))
    }

    /// An anonymous client of the first node's API port.
    #[must_use]
    pub fn anonymous(farm: &LocalFarm) -> Self {
        let context = api::context(&farm.admin_context()).expect("the admin's context");
        Self::trusting(&format!("https://{}", farm.nodes[0].endpoint()), &context.ca)
    }

    /// A client of the first node's API port that presents the certificate in a context file, over HTTP/2 or HTTP/1.1.
    #[must_use]
    pub fn certified(farm: &LocalFarm, context: &Path, http2: bool) -> Self {
        let context = api::context(context).expect("a context");
        let pem = format!("{}\n{}", context.certificate, context.key);
        let builder = trusting(&context.ca)
            .identity(Identity::from_pem(pem.as_bytes()).expect("a certificate with its key"));
        Self::of(
            format!("https://{}", farm.nodes[0].endpoint()),
            if http2 { builder } else { builder.http1_only() },
        )
    }

    /// Returns a copy of this client that also sends the given header.
    #[must_use]
    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut other = self.clone();
        other.headers.insert(HeaderName::from_static(name), value.parse().expect("a header's value"));
        other
    }

    #[must_use]
    pub fn bearing(&self, token: &str) -> Self {
        self.with("authorization", &format!("Bearer {token}"))
    }

    /// Logs in like a browser that opens `link`, which ends in `/#login=SECRET`, and returns the authenticated client.
    #[must_use]
    #[track_caller]
    pub fn admitted(&self, link: &str) -> Self {
        let answer = self.login(link);
        let cookie = answer
            .headers
            .get("set-cookie")
            .and_then(|line| line.to_str().ok()?.split(';').next())
            .map(str::to_owned);
        let key = text(&answer.ok(), "key");
        self.with("cookie", &cookie.expect("a cookie")).with("stratavore-key", &key)
    }

    #[must_use]
    #[track_caller]
    pub fn login(&self, link: &str) -> Answer {
        self.post("login", &json!({"secret": link.split_once("#login=").expect("a link").1}))
    }

    /// Builds a request. A path without a leading slash is relative to `/api/v1/`.
    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let prefix = if path.starts_with('/') { "" } else { "/api/v1/" };
        self.client.request(method, format!("{}{prefix}{path}", self.base)).headers(self.headers.clone())
    }

    #[must_use]
    #[track_caller]
    pub fn get(&self, path: &str) -> Answer {
        Answer::to(self.request(Method::GET, path))
    }

    #[must_use]
    #[track_caller]
    pub fn post(&self, path: &str, body: &Value) -> Answer {
        Answer::to(self.request(Method::POST, path).json(body))
    }

    /// Opens a stream of server-sent events.
    #[must_use]
    #[track_caller]
    pub fn events(&self, path: &str) -> Events {
        let response = self.request(Method::GET, path).send().expect("an answer");
        assert!(response.status() == 200, "{path}: {:?}", response.text());
        Events { lines: BufReader::new(response), last_id: String::new() }
    }

    /// Opens a WebSocket at a server without TLS.
    ///
    /// # Errors
    /// The HTTP status, if the server rejects the upgrade.
    #[track_caller]
    pub fn socket(&self, path: &str) -> Result<WebSocket<TcpStream>, u16> {
        let address = self.base.trim_start_matches("http://");
        let mut request = format!("ws://{address}/api/v1/{path}").into_client_request().expect("a URL");
        request.headers_mut().extend(self.headers.clone());
        let stream = TcpStream::connect(address).expect("a connection");
        stream.set_read_timeout(Some(SOON)).expect("a time limit");
        match tungstenite::client(request, stream) {
            Ok((socket, _)) => Ok(socket),
            Err(tungstenite::HandshakeError::Failure(tungstenite::Error::Http(refusal))) => {
                Err(refusal.status().as_u16())
            }
            Err(error) => panic!("no WebSocket at {path}: {error}"),
        }
    }
}

/// A stream of server-sent events.
#[derive(Debug)]
pub struct Events {
    lines: BufReader<Response>,
    pub last_id: String,
}

impl Iterator for Events {
    /// The event's name and data.
    type Item = (String, Value);

    /// Ends when the stream does, cleanly or not.
    fn next(&mut self) -> Option<Self::Item> {
        let (mut name, mut data) = ("message".to_owned(), Value::Null);
        for line in (&mut self.lines).lines() {
            let line = line.ok()?;
            match line.split_once(": ") {
                Some(("id", id)) => id.clone_into(&mut self.last_id),
                Some(("event", event)) => event.clone_into(&mut name),
                Some(("data", json)) => data = serde_json::from_str(json).expect("JSON as data"),
                _ if line.is_empty() => return Some((name, data)),
                _ => panic!("unexpected line in the event stream: {line:?}"),
            }
        }
        None
    }
}

/// Starts a cluster that serves the web page over plain HTTP, and returns it with an anonymous client of that port.
#[must_use]
#[track_caller]
pub fn farm_with_web(plan: Plan) -> (LocalFarm, Rest) {
    let port = Ports::free().grpc;
    let url = format!("http://127.0.0.1:{port}");
    (plan.configured(&format!("web:\n  listen: 127.0.0.1:{port}\n  url: {url}\n")).start(), Rest::plain(&url))
}

/// Creates an API token with these options of `token create`, and returns its id and its secret text.
#[must_use]
#[track_caller]
pub fn api_token(farm: &LocalFarm, options: &str) -> (String, String) {
    let line = format!("token create --role api -o json {options}");
    let made = farm.cli(&line.split_whitespace().collect::<Vec<_>>()).ok().items("TokenList").remove(0);
    (text(&made, "id"), text(&made, "token"))
}

/// Creates a link with which the user of `context` can log in another browser.
#[must_use]
#[track_caller]
pub fn device_link(farm: &LocalFarm, context: &Path) -> String {
    text(
        &crate::ran::run(&mut farm.cli_command_as(context, &["ui", "--phone", "-o", "json"])).ok().json(),
        "url",
    )
}

/// Starts `stratavore ui` as the admin; returns the process, an anonymous client of it, and its link.
#[must_use]
#[track_caller]
pub fn ui(farm: &LocalFarm) -> (Spawned, Rest, String) {
    let log = farm.path(&format!("ui-{}.log", uuid::Uuid::new_v4().simple()));
    let process = Spawned::start("ui", &mut farm.cli_command(&["ui", "--no-open"]), &log);
    let link = eventually("`stratavore ui` to print its link", SOON, || {
        let output = process.log();
        output
            .split_inclusive('\n')
            .find(|line| line.starts_with("http://") && line.ends_with('\n'))
            .map(|line| line.trim().to_owned())
            .ok_or(output)
    });
    (process, Rest::plain(link.split("/#").next().unwrap_or_default()), link)
}

//! A minimal HTTP/1.1 server: one thread and one request per connection. It ends with the test's process.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use serde_json::Value;

pub(super) const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

#[derive(Debug, Clone)]
pub struct Request {
    /// The path, including the query string.
    pub path: String,
    /// The headers, keyed by lower-case name.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

impl Request {
    /// Null when the body is not JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }

    fn read(stream: &TcpStream) -> Option<Self> {
        let mut reader = BufReader::new(stream);
        let head: Vec<_> =
            (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let path = head.first()?.split(' ').nth(1)?.to_owned();
        let pairs = head.iter().skip(1).filter_map(|line| line.split_once(": "));
        let headers: BTreeMap<_, _> =
            pairs.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
        let mut body = vec![0; headers.get("content-length").map_or(Some(0), |length| length.parse().ok())?];
        reader.read_exact(&mut body).ok()?;
        Some(Self { path, headers, body: String::from_utf8(body).ok()? })
    }
}

/// Passes each connection to `serve`; returns the port.
pub(super) fn accept(serve: impl Fn(TcpStream) + Send + Sync + 'static) -> u16 {
    accept_at(ANY_PORT, serve)
}

fn accept_at(address: SocketAddr, serve: impl Fn(TcpStream) + Send + Sync + 'static) -> u16 {
    let listener = TcpListener::bind(address).expect("listen on loopback");
    let (port, serve) = (listener.local_addr().expect("the listener's address").port(), Arc::new(serve));
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = Arc::clone(&serve);
            std::thread::spawn(move || serve(stream));
        }
    });
    port
}

/// Starts a server that passes each request to `serve`, and returns its URL.
pub(super) fn start(serve: impl Fn(Request, &mut TcpStream) + Send + Sync + 'static) -> String {
    start_at(ANY_PORT, serve)
}

pub(super) fn start_at(
    address: SocketAddr,
    serve: impl Fn(Request, &mut TcpStream) + Send + Sync + 'static,
) -> String {
    let port = accept_at(address, move |mut stream| {
        if let Some(request) = Request::read(&stream) {
            serve(request, &mut stream);
        }
    });
    format!("http://{}:{port}", address.ip())
}

/// Writes a response. Each line in `headers` must end with CRLF. Closing the connection marks the end of the body.
pub(super) fn respond(stream: &mut TcpStream, status: u16, headers: &str, body: &str) {
    stream
        .write_all(format!("HTTP/1.1 {status} Status\r\nConnection: close\r\n{headers}\r\n{body}").as_bytes())
        .ok();
}

//! Serves programs that know nothing of a proxy. The address that such a program has connected to says which name it means.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UdpSocket};

use super::admission::Purpose;
use super::http_proxy::{Role, serve_requests};
use super::rules::Target;
use super::tunnel::{TLS_HANDSHAKE_RECORD, TLS_REFUSAL};
use super::{Egress, Refusal, resolver};

const HTTP_PORT: u16 = 80;
const HTTP_METHODS: [&str; 7] = ["GET ", "HEAD ", "POST ", "PUT ", "PATCH ", "DELETE ", "OPTIONS "];
/// How long a refused program has to show which protocol it speaks, and to read the refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(50);
const QUERY_BYTES_MAX: usize = 512;

/// Whose queries and connections arrive at a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Clients {
    Sandbox,
    /// Those of its Docker engine.
    Containers,
}

impl Egress {
    /// Answers the sandbox's DNS queries.
    pub(crate) async fn serve_names(self: Arc<Self>, socket: UdpSocket, clients: Clients) {
        // Docker asks here for a service that is not running yet. Its client must try again, and no person be asked.
        let exists = |name: &str| {
            clients == Clients::Sandbox
                || (name.contains('.') && !name.ends_with(".docker.internal"))
                || self.rules().hosts.iter().any(|host| host.split(':').next() == Some(name))
        };
        let mut query = [0; QUERY_BYTES_MAX];
        loop {
            let Ok((length, client)) = socket.recv_from(&mut query).await else { continue };
            let answer = self.resolver.lock().answer(&query[..length], exists);
            if let Some(answer) = answer {
                socket.send_to(&answer, client).await.ok();
            }
        }
    }

    pub(crate) async fn serve_redirected(self: Arc<Self>, stream: TcpStream) -> io::Result<()> {
        let destination = rustix::net::sockopt::ip_original_dst(&stream)?;
        let address = *destination.ip();
        let name = self.resolver.lock().name_of(address);
        let target =
            Target { host: name.clone().unwrap_or_else(|| address.to_string()), port: destination.port() };
        if name.is_none() && (resolver::is_reserved(address) || address.is_loopback()) {
            self.count_refusal(&target, "no name");
            return Ok(());
        }
        // A company's proxy seldom allows a tunnel to this port.
        if target.port == HTTP_PORT {
            return Box::pin(self.serve_http(stream, Role::Server(target))).await;
        }
        // What a program has sent before it gave up must not reach the server once a person allows that.
        let admitted = tokio::select! {
            biased;
            admitted = self.admit(&target) => admitted,
            () = closed(&stream) => return Ok(()),
        };
        let connect = async {
            admitted?;
            self.connect(&target, Purpose::Tunnel).await
        };
        match Box::pin(connect).await {
            Ok(server) => self.tunnel(&target, (stream, Bytes::new()), server).await,
            Err(refusal) => {
                // The program may not learn the cause, so the record has every one.
                self.count_refusal(&target, refusal.reason().unwrap_or("unreachable"));
                tokio::time::timeout(REFUSAL_TIMEOUT, Box::pin(refuse(stream, refusal))).await?
            }
        }
    }
}

/// Waits until the program has closed its side. A stream with unread bytes is always ready, so this has to poll.
async fn closed(stream: &TcpStream) {
    while stream.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed()) {
        tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
    }
}

/// Says as much as the program's protocol allows.
async fn refuse(mut stream: TcpStream, refusal: Refusal) -> io::Result<()> {
    let mut beginning = [0; 8];
    stream.peek(&mut beginning).await?;
    if HTTP_METHODS.iter().any(|method| beginning.starts_with(method.as_bytes())) {
        let answer = move |_| {
            let mut response = refusal.to_response();
            response.headers_mut().insert(http::header::CONNECTION, http::HeaderValue::from_static("close"));
            std::future::ready(response)
        };
        stream = serve_requests(stream, answer).await?.0;
    } else if beginning[0] == TLS_HANDSHAKE_RECORD && refusal.reason().is_some() {
        stream.write_all(&TLS_REFUSAL).await?;
    } else {
        return Ok(());
    }
    // Closing with unread bytes would reset the connection, and could discard the refusal.
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}

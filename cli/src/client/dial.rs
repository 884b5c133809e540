//! Opens a TLS connection to whichever node of the cluster answers first.
//!
//! The endpoints (node addresses) are tried in order. The next attempt starts as soon as no earlier one is still pending, or else
//! after [`STAGGER`], so one dead node costs almost no time.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use stratavore_certs::tls;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Delay after which the next endpoint is tried in parallel with this one.
const STAGGER: Duration = Duration::from_millis(250);

/// The limit for the TCP and TLS handshakes together. Even a round trip around the world takes only a third of a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of the socket's read buffer. Without a buffer, rustls reads 4 KiB at a time, which is four system calls for each TLS
/// record.
const READ_BYTES: usize = 64 * 1024;

/// A connection to an authenticated node.
pub(crate) type Connection = TlsStream<BufReader<TcpStream>>;

/// The nodes' endpoints, and the TLS configuration for mutual authentication.
#[derive(Clone)]
pub(crate) struct Dialer {
    endpoints: Vec<String>,
    tls: Arc<rustls::ClientConfig>,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// The error when no endpoint could be used. It lists each endpoint with its error.
#[derive(Debug)]
pub(crate) struct DialError {
    pub(crate) attempts: Vec<(String, io::Error)>,
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (endpoint, error)) in self.attempts.iter().enumerate() {
            if at > 0 {
                f.write_str("; ")?;
            }
            write!(f, "{endpoint}: {}", describe_error(error))?;
        }
        Ok(())
    }
}

impl std::error::Error for DialError {}

impl Dialer {
    /// Creates a dialer for `endpoints`, each in the form HOST:PORT.
    pub(crate) fn new(endpoints: Vec<String>, tls: Arc<rustls::ClientConfig>) -> Self {
        Self { endpoints, tls }
    }

    /// Returns a copy that asks for another ALPN protocol.
    pub(crate) fn with_protocol(&self, protocol: &[u8]) -> Self {
        let mut tls = rustls::ClientConfig::clone(&self.tls);
        tls.alpn_protocols = vec![protocol.to_vec()];
        Self::new(self.endpoints.clone(), Arc::new(tls))
    }

    /// The endpoints, in the order they are tried.
    pub(crate) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns the first connection that is established. It starts with the endpoint at index `first`, and wraps around.
    ///
    /// # Errors
    /// Fails when every endpoint failed.
    pub(crate) async fn dial(&self, first: usize) -> Result<Connection, DialError> {
        let count = self.endpoints.len();
        let mut untried = (0..count).map(|at| &self.endpoints[(first + at) % count]);
        let mut running = FuturesUnordered::new();
        let mut failed = Vec::new();
        loop {
            if running.is_empty() {
                match untried.next() {
                    Some(endpoint) => running.push(self.connect(endpoint)),
                    None => return Err(DialError { attempts: failed }),
                }
            }
            let has_untried = untried.len() > 0;
            tokio::select! {
                Some((endpoint, result)) = running.next() => match result {
                    Ok(stream) => return Ok(stream),
                    Err(error) => failed.push((endpoint, error)),
                },
                () = sleep(STAGGER), if has_untried => {
                    running.extend(untried.next().map(|endpoint| self.connect(endpoint)));
                }
            }
        }
    }

    async fn connect(&self, endpoint: &str) -> (String, io::Result<Connection>) {
        let result = match timeout(CONNECT_TIMEOUT, self.handshake(endpoint)).await {
            Ok(result) => result,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "no answer to the connection attempt")),
        };
        (endpoint.to_owned(), result)
    }

    async fn handshake(&self, endpoint: &str) -> io::Result<Connection> {
        // A literal address needs no resolver (and no thread for one).
        let stream = match endpoint.parse::<SocketAddr>() {
            Ok(address) => TcpStream::connect(address).await?,
            Err(_) => TcpStream::connect(resolve(endpoint).await?.as_slice()).await?,
        };
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        // A node's certificate names its identity in the cluster, not a host name. The verifier checks that identity, so the
        // server name is a constant.
        TlsConnector::from(Arc::clone(&self.tls)).connect(tls::server_name(), stream).await
    }
}

/// Resolves a host name on a new thread, or on this one if no thread can be created. Tokio's resolver would panic when the
/// process table is full, and that is when the user needs `stratavore kill` most.
async fn resolve(endpoint: &str) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    use std::net::ToSocketAddrs;
    let (name, (sender, receiver)) = (endpoint.to_owned(), tokio::sync::oneshot::channel());
    std::thread::Builder::new().spawn(move || sender.send(name.to_socket_addrs())).ok();
    receiver.await.unwrap_or_else(|_| endpoint.to_socket_addrs())
}

/// Describes an I/O error in plain words, without "os error" codes or library names.
fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "nothing listens there".to_owned(),
        io::ErrorKind::UnexpectedEof => "closed during the TLS handshake".to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_endpoint_is_named_with_its_reason() {
        let error = DialError {
            attempts: vec![
                ("a:1".to_owned(), io::Error::from(io::ErrorKind::ConnectionRefused)),
                ("b:2".to_owned(), io::Error::other("odd")),
            ],
        };
        assert_eq!(error.to_string(), "a:1: nothing listens there; b:2: odd");
    }
}

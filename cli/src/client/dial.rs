//! Opens a TLS connection to whichever node of the cluster answers first.
//!
//! The endpoints are tried in order. If an attempt is still pending after [`STAGGER`], the next one starts in parallel. If all
//! attempts so far have failed, the next one starts at once. A dead node therefore costs almost no time.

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

/// How long to wait for pending attempts before also trying the next endpoint.
const STAGGER: Duration = Duration::from_millis(250);

/// The time limit for the TCP and TLS handshakes together. This is ample, because they need only a few round trips, and even a
/// round trip around the world takes just a third of a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of the socket's read buffer. Without a buffer, rustls reads 4 KiB at a time, which is four system calls for each TLS
/// record.
const READ_BUFFER_BYTES: usize = 64 * 1024;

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
        for (index, (endpoint, error)) in self.attempts.iter().enumerate() {
            if index > 0 {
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

    /// Returns a copy that requests `protocol` in the TLS handshake (ALPN).
    pub(crate) fn with_protocol(&self, protocol: &[u8]) -> Self {
        let mut tls = rustls::ClientConfig::clone(&self.tls);
        tls.alpn_protocols = vec![protocol.to_vec()];
        Self::new(self.endpoints.clone(), Arc::new(tls))
    }

    /// The endpoints, in the order they are tried.
    pub(crate) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns the first connection that is established. The attempts start with the endpoint at `first_index`, and wrap around
    /// at the end of the list.
    ///
    /// # Errors
    /// Fails when every endpoint failed.
    pub(crate) async fn dial(&self, first_index: usize) -> Result<Connection, DialError> {
        let count = self.endpoints.len();
        let mut untried = (0..count).map(|offset| &self.endpoints[(first_index + offset) % count]);
        let mut pending = FuturesUnordered::new();
        let mut failed = Vec::new();
        loop {
            if pending.is_empty() {
                match untried.next() {
                    Some(endpoint) => pending.push(self.connect(endpoint)),
                    None => return Err(DialError { attempts: failed }),
                }
            }
            let has_untried = untried.len() > 0;
            tokio::select! {
                Some((endpoint, result)) = pending.next() => match result {
                    Ok(stream) => return Ok(stream),
                    Err(error) => failed.push((endpoint, error)),
                },
                () = sleep(STAGGER), if has_untried => {
                    pending.extend(untried.next().map(|endpoint| self.connect(endpoint)));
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
        // A numeric IP address needs no DNS lookup, which saves starting a thread.
        let stream = match endpoint.parse::<SocketAddr>() {
            Ok(address) => TcpStream::connect(address).await?,
            Err(_) => TcpStream::connect(resolve(endpoint).await?.as_slice()).await?,
        };
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        // A node's certificate contains the node's identity in the cluster instead of a host name. The certificate verifier
        // checks that identity and ignores the TLS server name, so a constant name is passed.
        TlsConnector::from(Arc::clone(&self.tls)).connect(tls::server_name(), stream).await
    }
}

/// Resolves a host name on a new thread, or on the calling thread if no thread can be created. Tokio's resolver is avoided
/// because it panics when the system's process table is full, which is just when the user needs `stratavore kill` to work.
async fn resolve(endpoint: &str) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    use std::net::ToSocketAddrs;
    let (name, (sender, receiver)) = (endpoint.to_owned(), tokio::sync::oneshot::channel());
    std::thread::Builder::new().spawn(move || sender.send(name.to_socket_addrs())).ok();
    receiver.await.unwrap_or_else(|_| endpoint.to_socket_addrs())
}

/// Describes an I/O error. Two common errors get plain wording in place of the technical text from the OS or the TLS library.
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
    fn the_message_lists_every_endpoint_with_its_error() {
        let error = DialError {
            attempts: vec![
                ("a:1".to_owned(), io::Error::from(io::ErrorKind::ConnectionRefused)),
                ("b:2".to_owned(), io::Error::other("odd")),
            ],
        };
        assert_eq!(error.to_string(), "a:1: nothing listens there; b:2: odd");
    }
}

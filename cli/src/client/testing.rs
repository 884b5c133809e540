//! A fake node for tests of the client. It uses real TLS and gRPC, and the test supplies the services. A TCP proxy in front of it
//! lets the test cut the connections at any time.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{SystemTime, UNIX_EPOCH};

use stratavore_certs::tls::{self, Admission, KeyStatus};
use stratavore_certs::{Ca, Credentials, Identity, KeyPair, SpkiHash, Validity};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;

use super::Dialer;

const CLUSTER: &str = "0123456789abcdef";

/// A CA and the identities that it certifies.
pub(crate) struct Pki(Ca);

impl Pki {
    pub(crate) fn new() -> Self {
        Self(Ca::generate(CLUSTER, now()).unwrap())
    }

    fn credentials(&self, identity: &Identity) -> Credentials {
        let key = KeyPair::generate().unwrap();
        let validity = Validity::for_identity(identity, now());
        let certificate = self.0.issue(&key.public(), identity, &[], validity).unwrap();
        Credentials::new(self.0.certificate_der(), &certificate, key).unwrap()
    }

    /// A dialer for a user of this cluster.
    pub(crate) fn dialer(&self, endpoints: Vec<String>) -> Dialer {
        let user = self.credentials(&Identity::User { cluster: CLUSTER.to_owned(), name: "u".to_owned() });
        Dialer::new(endpoints, tls::grpc_client(&user).unwrap())
    }
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Gives every client key the same status.
struct FixedAdmission(KeyStatus);

impl Admission for FixedAdmission {
    fn admit(&self, _: &Identity, _: &SpkiHash) -> KeyStatus {
        self.0
    }
}

/// Starts a node that serves `services` and gives every client key the status `key_status`. Returns its address.
pub(crate) async fn node(pki: &Pki, key_status: KeyStatus, services: Routes) -> SocketAddr {
    let node_credentials = pki.credentials(&Identity::Node { cluster: CLUSTER.to_owned(), id: 1 });
    let acceptor =
        TlsAcceptor::from(tls::grpc_server(&node_credentials, Arc::new(FixedAdmission(key_status))).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (accepted, incoming) = mpsc::channel::<io::Result<Accepted>>(8);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (acceptor, accepted) = (acceptor.clone(), accepted.clone());
            tokio::spawn(async move {
                if let Ok(stream) = acceptor.accept(stream).await {
                    accepted.send(Ok(Accepted(stream))).await.ok();
                }
            });
        }
    });
    tokio::spawn(async move {
        Server::builder().add_routes(services).serve_with_incoming(ReceiverStream::new(incoming)).await
    });
    address
}

/// A TCP proxy to a node, whose connections the test can cut.
#[derive(Clone)]
pub(crate) struct CuttableProxy {
    pub(crate) endpoint: String,
    connections: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

impl CuttableProxy {
    /// Binds the proxy's port. Forwarding starts in a separate step, because the node's services need the proxy before the node
    /// has an address.
    pub(crate) async fn new() -> (Self, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        (Self { endpoint, connections: Arc::default() }, listener)
    }

    /// Forwards every connection that `listener` accepts to `node`.
    pub(crate) fn forward_to(&self, listener: TcpListener, node: SocketAddr) {
        let connections = Arc::clone(&self.connections);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let copying = tokio::spawn(async move {
                    if let Ok(mut server) = TcpStream::connect(node).await {
                        copy_bidirectional(&mut client, &mut server).await.ok();
                    }
                });
                connections.lock().unwrap().push(copying);
            }
        });
    }

    /// Cuts every connection.
    pub(crate) fn cut(&self) {
        for connection in self.connections.lock().unwrap().drain(..) {
            connection.abort();
        }
    }
}

/// An accepted TLS connection. The wrapper exists to implement `Connected`, which the tonic server requires.
struct Accepted(TlsStream<TcpStream>);

impl Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

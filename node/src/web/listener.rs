//! Listens on the port for browsers, if the configuration's `web` section asks for one. The port uses the operator's own TLS
//! certificate, or plain HTTP behind a reverse proxy.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::Web;
use super::access::Site;
use crate::config;
use crate::listen::accept::ACCEPT_ERROR_PAUSE;
use crate::listen::bounds::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX};
use crate::listen::preauth::{PreauthLimiter, PreauthSlot};
use crate::listen::{self, Port};
use crate::program::exit::{Code, Failure};
use crate::server::tasks::{TaskKind, Tasks};

/// How error messages name this port and its setting.
const PORT: Port = Port { name: "web", flag: "STRATAVORE_WEB__LISTEN", key: "web.listen" };

/// How often the certificate files are read again. A tool such as certbot replaces them every few weeks without notifying the node.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    /// The site's URL as browsers write it in the `Origin` header.
    origin: String,
    tls: Option<Tls>,
}

struct Tls {
    /// The paths of the certificate and of its key.
    files: (PathBuf, PathBuf),
    config: Arc<ServerConfig>,
    read_at: Instant,
}

fn load(certificate: &Path, key: &Path) -> Result<Arc<ServerConfig>, String> {
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let chain =
        chain.map_err(|error| format!("cannot read web.cert_file {}: {error}", certificate.display()))?;
    let key = PrivateKeyDer::from_pem_file(key)
        .map_err(|error| format!("cannot read web.key_file {}: {error}", key.display()))?;
    let mut config =
        ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| format!("cannot use web.cert_file with web.key_file: {error}"))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

impl Tls {
    /// Returns an acceptor with the current certificate. It reloads the files first if that is due.
    fn current(&mut self) -> TlsAcceptor {
        if self.read_at.elapsed() >= RELOAD_INTERVAL {
            self.read_at = Instant::now();
            match load(&self.files.0, &self.files.1) {
                Ok(config) => self.config = config,
                Err(error) => tracing::warn!("{error}; the previous certificate stays in use"),
            }
        }
        self.config.clone().into()
    }
}

impl Listener {
    /// Binds the port. Returns `None` if `web.listen` is not set.
    ///
    /// # Errors
    /// The port is taken, or the certificate cannot be used.
    pub(crate) fn bind(config: &config::Web) -> Result<Option<Self>, Failure> {
        let (Some(address), Some(origin)) = (config.address(), config.origin()) else { return Ok(None) };
        let tls = config.cert_file.clone().zip(config.key_file.clone()).map(|files| {
            let next = "name PEM files that the node's account can read: the certificate with its chain, and its key";
            let config = load(&files.0, &files.1).map_err(|error| Failure::saying(Code::Usage, error, next))?;
            Ok::<_, Failure>(Tls { files, config, read_at: Instant::now() })
        });
        let tls = tls.transpose()?;
        if tls.is_none() && !address.ip().is_loopback() {
            tracing::warn!(
                "web.listen {address} speaks plain HTTP: let only a reverse proxy or a VPN reach it"
            );
        }
        Ok(Some(Self { socket: listen::tcp(PORT, address)?, address, origin, tls }))
    }

    /// Accepts connections until `tasks` is cancelled. `answers` serves the pages that the links in notifications lead to.
    pub(crate) async fn run(
        mut self,
        web: Web,
        answers: axum::Router,
        tasks: Tasks,
    ) -> Result<(), Infallible> {
        let web =
            Web { site: Some(Arc::new(Site { origin: self.origin, listen: self.address, answers })), ..web };
        // The limiter bounds the connections that have not authenticated yet. Each holds a slot, and may be evicted from it.
        let preauth = PreauthLimiter::new(HANDSHAKES_MAX);
        while let Some(accepted) = tasks.token().run_until_cancelled(self.socket.accept()).await {
            let Ok((tcp, address)) = accepted
                .inspect_err(|error| tracing::warn!(port = "web", %error, "cannot accept a connection"))
            else {
                tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
                continue;
            };
            tcp.set_nodelay(true).ok();
            let slot = preauth.enter(address.ip());
            // This port asks for no client certificate, so `serve` always gets `None` for the certified peer.
            match self.tls.as_mut().map(Tls::current) {
                Some(tls) => {
                    tasks.spawn_infallible(TaskKind::Handshake, handshake(web.clone(), tls, tcp, slot))
                }
                None => web.serve(tcp, None, slot),
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

async fn handshake(web: Web, tls: TlsAcceptor, tcp: TcpStream, slot: PreauthSlot) {
    let result = tokio::select! {
        result = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(tcp)) => result,
        () = slot.evicted().cancelled() => return,
        () = web.tasks.token().cancelled() => return,
    };
    if let Ok(Ok(stream)) = result {
        web.serve(stream, None, slot);
    }
}

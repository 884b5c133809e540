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
use super::access::BrowserPort;
use crate::config;
use crate::exit::{Code, Failure};
use crate::listen::accept::ACCEPT_ERROR_PAUSE;
use crate::listen::bounds::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX};
use crate::listen::preauth::{PreauthLimiter, PreauthSlot};
use crate::listen::{self, PortLabels};
use crate::tasks::{TaskKind, Tasks};

/// How error messages name this port and its setting. The port has no command-line flag, so `flag` names an environment variable.
const PORT: PortLabels = PortLabels { name: "web", flag: "STRATAVORE_WEB__LISTEN", key: "web.listen" };

/// How often the certificate files are read again. A tool such as certbot replaces them every few weeks without notifying the
/// node.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    /// The site's URL as browsers write it in the `Origin` header.
    origin: String,
    tls: Option<Tls>,
}

struct Tls {
    cert_file: PathBuf,
    key_file: PathBuf,
    config: Arc<ServerConfig>,
    last_load_attempt: Instant,
}

fn load_tls_config(certificate: &Path, key: &Path) -> Result<Arc<ServerConfig>, String> {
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
    fn acceptor(&mut self) -> TlsAcceptor {
        if self.last_load_attempt.elapsed() >= RELOAD_INTERVAL {
            self.last_load_attempt = Instant::now();
            match load_tls_config(&self.cert_file, &self.key_file) {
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
        let (Some(address), Some(origin)) = (config.listen_address(), config.origin()) else {
            return Ok(None);
        };
        let tls = config.cert_file.clone().zip(config.key_file.clone()).map(|(cert_file, key_file)| {
            let advice =
                "use PEM files that the node's Unix account can read: a certificate chain and a private key";
            let config = load_tls_config(&cert_file, &key_file)
                .map_err(|error| Failure::from_message(Code::Usage, error, advice))?;
            Ok::<_, Failure>(Tls { cert_file, key_file, config, last_load_attempt: Instant::now() })
        });
        let tls = tls.transpose()?;
        if tls.is_none() && !address.ip().is_loopback() {
            tracing::warn!(
                "web.listen {address} speaks plain HTTP: let only a reverse proxy or a VPN reach it"
            );
        }
        Ok(Some(Self { socket: listen::bind_tcp(PORT, address)?, address, origin, tls }))
    }

    /// Accepts connections until `tasks` is cancelled. `web` is the HTTP server that handles them. `answer_pages` serves the
    /// pages on which a person answers a coding agent's question, after following the link in a notification.
    pub(crate) async fn run(
        mut self,
        web: Web,
        answer_pages: axum::Router,
        tasks: Tasks,
    ) -> Result<(), Infallible> {
        let web = Web {
            browser_port: Some(Arc::new(BrowserPort {
                origin: self.origin,
                listen: self.address,
                answer_pages,
            })),
            ..web
        };
        // The limiter bounds the number of connections that have not authenticated yet. Each such connection holds a slot. When
        // the slots run out, the limiter evicts a connection to make room for a new one.
        let preauth = PreauthLimiter::new(HANDSHAKES_MAX);
        while let Some(accepted) = tasks.cancellation_token().run_until_cancelled(self.socket.accept()).await
        {
            let Ok((tcp, address)) = accepted
                .inspect_err(|error| tracing::warn!(port = "web", %error, "cannot accept a connection"))
            else {
                tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
                continue;
            };
            tcp.set_nodelay(true).ok();
            let slot = preauth.acquire_slot(address.ip());
            // This port asks for no client certificate, so `serve` always gets `None` as the client's identity.
            match self.tls.as_mut().map(Tls::acceptor) {
                Some(acceptor) => tasks.spawn_infallible(
                    TaskKind::Handshake,
                    handshake_and_serve(web.clone(), acceptor, tcp, slot),
                ),
                None => web.serve(tcp, None, slot),
            }
            // Yield, so that a flood of connections cannot starve the node's other tasks.
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

async fn handshake_and_serve(web: Web, acceptor: TlsAcceptor, tcp: TcpStream, slot: PreauthSlot) {
    let result = tokio::select! {
        result = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp)) => result,
        () = slot.eviction_token().cancelled() => return,
        () = web.tasks.cancellation_token().cancelled() => return,
    };
    if let Ok(Ok(stream)) = result {
        web.serve(stream, None, slot);
    }
}

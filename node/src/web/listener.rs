//! Listens on the port for browsers, if the configuration's `web` section asks for one. The port uses the operator's own TLS
//! certificate, or plain HTTP behind a reverse proxy. A port that cannot be opened is an alarm, and the node runs without it.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::Web;
use super::access::BrowserPort;
use crate::config;
use crate::config::preview_domain::PreviewDomain;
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

/// How often a port that could not be opened is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) const CERTIFICATE_ADVICE: &str = "use a certificate chain and its key as PEM files that the node can read; \
    for the system's service, keep them in /etc/stratavore/web with the group stratavore-node and mode 640";

/// The web port, whether it is open or not.
pub(crate) struct WebPort {
    config: config::Web,
    listener: Option<Listener>,
    problem: watch::Sender<Option<String>>,
}

impl WebPort {
    /// Makes the first attempt to open the port. Returns `None` if `web.listen` is not set.
    pub(crate) fn open(config: &config::Web) -> Option<Self> {
        config.listen.as_ref()?;
        let mut port = Self { config: config.clone(), listener: None, problem: watch::Sender::new(None) };
        port.try_to_bind();
        Some(port)
    }

    /// What is wrong with the port, if anything.
    pub(crate) fn problem(&self) -> watch::Receiver<Option<String>> {
        self.problem.subscribe()
    }

    fn try_to_bind(&mut self) {
        let bound = Listener::bind(&self.config);
        let describe =
            |failure: &Failure| format!("the web port is closed: {}; {}", failure.message(), failure.next);
        set_problem(&self.problem, bound.as_ref().err().map(describe));
        self.listener = bound.ok().flatten();
    }

    /// Serves the port as soon as it can be opened. The arguments are those of [`Listener::run`].
    pub(crate) async fn run(
        mut self,
        web: Web,
        answer_pages: axum::Router,
        tasks: Tasks,
    ) -> Result<(), Infallible> {
        loop {
            if let Some(listener) = self.listener.take() {
                return listener.run(web, answer_pages, tasks, &self.problem).await;
            }
            if tasks
                .cancellation_token()
                .run_until_cancelled(tokio::time::sleep(RETRY_INTERVAL))
                .await
                .is_none()
            {
                return Ok(());
            }
            self.try_to_bind();
        }
    }
}

/// Logs a problem only when it is new.
fn set_problem(current: &watch::Sender<Option<String>>, problem: Option<String>) {
    if current.send_replace(problem.clone()) != problem
        && let Some(problem) = problem
    {
        tracing::warn!("{problem}");
    }
}

struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    /// The site's URL as browsers write it in the `Origin` header.
    origin: String,
    preview_domain: Option<PreviewDomain>,
    tls: Option<Tls>,
}

struct Tls {
    cert_file: PathBuf,
    key_file: PathBuf,
    config: Arc<ServerConfig>,
    last_load_attempt: Instant,
}

pub(crate) fn load_tls_config(certificate: &Path, key: &Path) -> Result<Arc<ServerConfig>, String> {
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
    fn acceptor(&mut self, problem: &watch::Sender<Option<String>>) -> TlsAcceptor {
        if self.last_load_attempt.elapsed() >= RELOAD_INTERVAL {
            self.last_load_attempt = Instant::now();
            let reloaded =
                load_tls_config(&self.cert_file, &self.key_file).map(|config| self.config = config);
            let describe =
                |error| format!("the web port keeps its previous certificate: {error}; {CERTIFICATE_ADVICE}");
            set_problem(problem, reloaded.err().map(describe));
        }
        self.config.clone().into()
    }
}

impl Listener {
    /// Binds the port. Returns `None` if `web.listen` is not set.
    ///
    /// # Errors
    /// The port is taken, or the certificate cannot be used.
    fn bind(config: &config::Web) -> Result<Option<Self>, Failure> {
        let (Some(address), Some(origin)) = (config.listen_address(), config.origin()) else {
            return Ok(None);
        };
        let tls = config.cert_file.clone().zip(config.key_file.clone()).map(|(cert_file, key_file)| {
            let config = load_tls_config(&cert_file, &key_file)
                .map_err(|error| Failure::from_message(Code::Usage, error, CERTIFICATE_ADVICE))?;
            Ok::<_, Failure>(Tls { cert_file, key_file, config, last_load_attempt: Instant::now() })
        });
        let tls = tls.transpose()?;
        let socket = listen::bind_tcp(PORT, address)?;
        if tls.is_none() && !address.ip().is_loopback() {
            tracing::warn!(
                "web.listen {address} speaks plain HTTP: let only a reverse proxy or a VPN reach it"
            );
        }
        Ok(Some(Self {
            socket,
            address,
            origin,
            preview_domain: config.preview_domain().ok().flatten(),
            tls,
        }))
    }

    /// Accepts connections until `tasks` is cancelled. `web` is the HTTP server that handles them. `answer_pages` serves the
    /// pages on which a person answers a coding agent's question, after following the link in a notification.
    async fn run(
        mut self,
        web: Web,
        answer_pages: axum::Router,
        tasks: Tasks,
        problem: &watch::Sender<Option<String>>,
    ) -> Result<(), Infallible> {
        let web = Web {
            browser_port: Some(Arc::new(BrowserPort {
                origin: self.origin,
                listen: self.address,
                answer_pages,
                preview_domain: self.preview_domain,
                previews: stratavore_preview::Proxy::default(),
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
            match self.tls.as_mut().map(|tls| tls.acceptor(problem)) {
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

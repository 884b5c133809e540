//! The client of a node's join port, used by nodes, hosts and users that join a cluster. It sends a single-use join token and a public key,
//! and receives a certificate. Repeating the call with the same key is safe, so callers store the key first and retry a call whose answer
//! may have been lost.

pub mod login;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use stratavore_certs::tls::{self, Refusal};
use stratavore_certs::{Credentials, Identity, JoinToken, KeyPair, Role};
use stratavore_proto::v1::join_service_client::JoinServiceClient;
use stratavore_proto::v1::{self, JoinRequest, JoinResponse};
use stratavore_settings::format_error_chain;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// Time limit for the TCP connection and TLS handshake with one server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for the whole call, during which the cluster commits the key to its log.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times each server is tried: enough to outlast a leader election.
const ROUNDS: u32 = 5;
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// Opens a TCP stream to `HOST:PORT`, for example through a proxy.
pub type Connect = Arc<dyn Fn(String) -> Connecting + Send + Sync>;
/// The result of [`Connect`].
pub type Connecting = Pin<Box<dyn Future<Output = std::io::Result<TcpStream>> + Send>>;

fn direct() -> Connect {
    Arc::new(|server: String| -> Connecting { Box::pin(TcpStream::connect(server)) })
}

/// Why a join failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("cannot prepare the join")]
    Setup(#[from] stratavore_certs::Error),
    #[error("this is not the cluster that the token was made for; the secret was not sent")]
    OtherCluster(#[source] Refusal),
    /// The cluster's final refusal; `reason` and `next` (the suggested next step) are empty if it gave none.
    #[error("the join was refused: {message}")]
    Refused { kind: Kind, reason: String, message: String, next: String },
    /// Another server, or the same one later, may answer.
    #[error("no node answered the join: {0}")]
    Unanswered(String),
    #[error("the cluster's answer cannot be used: {0}")]
    Unusable(String),
}

/// The category of a refusal, derived from its gRPC status code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Argument,
    Permission,
    Conflict,
}

impl JoinError {
    /// Advice for the person who ran `join`; empty when there is none.
    #[must_use]
    pub fn next_step(&self) -> &str {
        match self {
            Self::Setup(_) => "",
            Self::OtherCluster(_) => {
                "check --server; if the address is right, create a new token on that cluster"
            }
            Self::Refused { next, .. } => next,
            Self::Unanswered(_) => {
                "check --server (the join port, default 50054); the same token and --data-dir can be used again"
            }
            Self::Unusable(_) => "create a new token and join again with an empty --data-dir",
        }
    }
}

/// Builds a join request with the fields that nodes, hosts and users all send.
pub fn request(token: &JoinToken, key: &KeyPair) -> Result<JoinRequest, JoinError> {
    let role = match token.role() {
        Role::Node => v1::Role::Node,
        Role::Host => v1::Role::Host,
        Role::User => v1::Role::User,
    };
    Ok(JoinRequest {
        role: role.into(),
        cluster_id: token.cluster_prefix().to_owned(),
        token_id: token.id().to_owned(),
        secret: token.secret().reveal().to_vec().into(),
        csr_der: key.csr_der()?.into(),
        names_ca: true,
        ..Default::default()
    })
}

/// Asks every server in turn until one has answered.
///
/// # Errors
/// The first final error, or the last [`JoinError::Unanswered`].
pub async fn redeem(
    servers: &[String],
    token: &JoinToken,
    request: &JoinRequest,
) -> Result<JoinResponse, JoinError> {
    redeem_through(&direct(), servers, token, request).await
}

/// Like [`redeem`], over the streams that `open` makes.
///
/// # Errors
/// The same as for [`redeem`].
pub async fn redeem_through(
    open: &Connect,
    servers: &[String],
    token: &JoinToken,
    request: &JoinRequest,
) -> Result<JoinResponse, JoinError> {
    let mut last_error = String::new();
    for round in 0..ROUNDS {
        if round > 0 {
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        for server in servers {
            match ask_through(open, server, token, request).await {
                Err(JoinError::Unanswered(cause)) => {
                    tracing::warn!(server, cause, "no answer");
                    last_error = format!("{server}: {cause}");
                }
                final_result => return final_result,
            }
        }
    }
    Err(JoinError::Unanswered(last_error))
}

/// Asks one server once.
///
/// # Errors
/// All but [`JoinError::Unanswered`] are final.
pub async fn ask(server: &str, token: &JoinToken, request: &JoinRequest) -> Result<JoinResponse, JoinError> {
    ask_through(&direct(), server, token, request).await
}

async fn ask_through(
    open: &Connect,
    server: &str,
    token: &JoinToken,
    request: &JoinRequest,
) -> Result<JoinResponse, JoinError> {
    let answer =
        JoinServiceClient::new(connect(Arc::clone(open), server, token).await?).join(request.clone()).await;
    Ok(answer.map_err(|status| error_from_status(&status))?.into_inner())
}

/// Connects to `server`. The handshake checks the CA against the key hash in the token, so the secret never reaches another cluster.
async fn connect(open: Connect, server: &str, token: &JoinToken) -> Result<Channel, JoinError> {
    let connector = TlsConnector::from(tls::join_client_config(token.pin(), token.cluster_prefix())?);
    let server = with_default_port(server, PORT);
    let dial = tower::service_fn(move |_| {
        let (connecting, connector) = (open(server.clone()), connector.clone());
        async move {
            let tcp = connecting.await?;
            tcp.set_nodelay(true)?;
            connector.connect(tls::server_name(), tcp).await.map(TokioIo::new)
        }
    });
    let endpoint =
        Endpoint::from_static("http://join.invalid").timeout(CALL_TIMEOUT).connect_timeout(CONNECT_TIMEOUT);
    endpoint.connect_with_connector(dial).await.map_err(|error| match Refusal::find(&error) {
        Some(refusal @ (Refusal::Server(_) | Refusal::ForeignServer)) => JoinError::OtherCluster(refusal),
        Some(refusal) => JoinError::Unanswered(refusal.to_string()),
        None => JoinError::Unanswered(format_error_chain(&error)),
    })
}

fn error_from_status(status: &Status) -> JoinError {
    let message = status.message().to_owned();
    let kind = match status.code() {
        // The user may have given the API port, which also accepts a handshake without a certificate. Unlike the join service, it refuses
        // without error details.
        Code::Unauthenticated if status.get_details_error_info().is_none() => {
            return JoinError::Unanswered(format!("this is not the join port ({message})"));
        }
        Code::InvalidArgument => Kind::Argument,
        Code::PermissionDenied | Code::Unauthenticated | Code::NotFound => Kind::Permission,
        Code::AlreadyExists | Code::FailedPrecondition | Code::ResourceExhausted => Kind::Conflict,
        _ => return JoinError::Unanswered(message),
    };
    let info = status.get_details_error_info();
    let (reason, mut metadata) = info.map_or_else(Default::default, |info| (info.reason, info.metadata));
    JoinError::Refused { kind, reason, message, next: metadata.remove("next_step").unwrap_or_default() }
}

/// Builds credentials from the cluster's answer, after checking that its certificate matches the token and the key.
pub fn credentials(token: &JoinToken, key: KeyPair, answer: &JoinResponse) -> Result<Credentials, JoinError> {
    token.check_cluster(&answer.cluster_id).map_err(|error| JoinError::Unusable(error.to_string()))?;
    let credentials = Credentials::new(&answer.ca_der, &answer.certificate_der, key)
        .map_err(|error| JoinError::Unusable(format_error_chain(&error)))?;
    if credentials.pin().ok() != Some(token.pin()) {
        return Err(JoinError::Unusable("its CA is not the one that the token pins".to_owned()));
    }
    let cluster = answer.cluster_id.clone();
    let expected = match token.role() {
        Role::Node => answer.id.parse().ok().map(|id| Identity::Node { cluster, id }),
        Role::Host => Some(Identity::Host { cluster, id: answer.id.clone() }),
        Role::User => Some(Identity::User { cluster, name: answer.name.clone() }),
    };
    if expected.as_ref() != Some(credentials.identity()) {
        return Err(JoinError::Unusable(format!("the certificate is for {}", credentials.identity())));
    }
    Ok(credentials)
}

/// The default join port.
pub const PORT: u16 = 50054;

/// Appends `port` to an address that a user typed, unless it already has a port.
#[must_use]
pub fn with_default_port(server: &str, port: u16) -> String {
    match server.trim() {
        host if host.parse::<std::net::Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
        host if !host.contains(':') || host.ends_with(']') => format!("{host}:{port}"),
        with_port => with_port.to_owned(),
    }
}

/// Where the nodes may be reached behind address translation: each host of `dialled` that no node advertises, with the ports of
/// `advertised`. Loopback is left out, because a tunnel forwards only the port that was dialled.
#[must_use]
pub fn translated_addresses(dialled: &[String], advertised: &[String]) -> BTreeSet<String> {
    let advertised: Vec<(&str, &str)> =
        advertised.iter().filter_map(|address| address.rsplit_once(':')).collect();
    let mut addresses = BTreeSet::new();
    for server in dialled {
        let server = with_default_port(server, PORT);
        let Some((host, _)) = server.rsplit_once(':') else { continue };
        let is_loopback = host == "localhost"
            || server.parse::<std::net::SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
        if !is_loopback && advertised.iter().all(|(known, _)| *known != host) {
            addresses.extend(advertised.iter().map(|(_, port)| format!("{host}:{port}")));
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_no_node_advertises_gets_the_nodes_port() {
        let advertised = ["10.0.0.1:7".to_owned(), "[fd00::1]:7".to_owned()];
        for (dialled, expected) in [
            ("198.51.100.1", Some("198.51.100.1:7")),
            ("farm.example:9", Some("farm.example:7")),
            ("2001:db8::1", Some("[2001:db8::1]:7")),
            ("10.0.0.1:9", None),
            ("fd00::1", None),
            ("localhost", None),
            ("[::1]:9", None),
        ] {
            let found = translated_addresses(&[dialled.to_owned()], &advertised);
            assert_eq!(found.first().map(String::as_str), expected, "{dialled}");
        }
    }

    #[test]
    fn only_a_refusal_is_final() {
        for code in [Code::Unavailable, Code::Unknown, Code::Cancelled, Code::DeadlineExceeded] {
            assert!(matches!(error_from_status(&Status::new(code, "")), JoinError::Unanswered(_)), "{code}");
        }
        assert!(matches!(
            error_from_status(&Status::not_found("")),
            JoinError::Refused { kind: Kind::Permission, .. }
        ));
    }
}

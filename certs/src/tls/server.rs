//! TLS server configurations for a node's four ports: API (gRPC), Raft, agents (QUIC) and join. The `registry` argument is the cluster's
//! list of admitted keys, which every handshake with a client certificate consults.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;

use crate::credentials::Credentials;
use crate::error::Error;
use crate::identity::Identity;
use crate::tls::admission::{Admission, AdmittedClients, Kinds};
use crate::tls::chains::Chains;
use crate::tls::{ALPN_AGENT, ALPN_HTTP1, ALPN_HTTP2, provider};

/// For users, and nodes that forward for them; hosts may not use the API. A client may also present no certificate, for REST with a
/// token: the node must not let such a connection use gRPC.
///
/// # Errors
/// [`Error::Tls`] or [`Error::Verifier`].
pub fn grpc_server(own: &Credentials, registry: Arc<dyn Admission>) -> Result<Arc<ServerConfig>, Error> {
    let kinds: Kinds = |peer| matches!(peer, Identity::User { .. } | Identity::Node { .. });
    finish(
        own,
        Some(Arc::new(AdmittedClients::new(own, kinds, registry)?.or_anonymous())),
        &[ALPN_HTTP2, ALPN_HTTP1],
    )
}

/// For the Raft port, which admits only nodes.
///
/// # Errors
/// As [`grpc_server`].
pub fn raft_server(own: &Credentials, registry: Arc<dyn Admission>) -> Result<Arc<ServerConfig>, Error> {
    mutual(own, registry, |peer| matches!(peer, Identity::Node { .. }), ALPN_HTTP2)
}

/// For the agents' QUIC port, which admits only hosts.
///
/// # Errors
/// As [`grpc_server`].
pub fn quic_server(own: &Credentials, registry: Arc<dyn Admission>) -> Result<Arc<ServerConfig>, Error> {
    mutual(own, registry, |peer| matches!(peer, Identity::Host { .. }), ALPN_AGENT)
}

/// For the join port, whose clients have only a join token. It is the only port that asks for no client certificate. Its chain ends in the
/// current CA's certificate, which the client compares with the key hash in its token.
///
/// # Errors
/// As [`grpc_server`].
pub fn join_server(own: &Credentials) -> Result<Arc<ServerConfig>, Error> {
    finish(own, None, &[ALPN_HTTP2])
}

fn mutual(
    own: &Credentials,
    registry: Arc<dyn Admission>,
    kinds: Kinds,
    alpn: &[u8],
) -> Result<Arc<ServerConfig>, Error> {
    finish(own, Some(Arc::new(AdmittedClients::new(own, kinds, registry)?)), &[alpn])
}

fn finish(
    own: &Credentials,
    clients: Option<Arc<dyn ClientCertVerifier>>,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, Error> {
    let builder =
        ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&rustls::version::TLS13])?;
    let mut config = match clients {
        Some(verifier) => {
            builder.with_client_cert_verifier(verifier).with_cert_resolver(Chains::of_node(own)?)
        }
        None => {
            let chain = vec![own.certificate_der().clone(), own.ca_der().clone()];
            builder.with_no_client_auth().with_single_cert(chain, own.key().to_rustls())?
        }
    };
    config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
    // A resumed session presents no certificate, so it would skip the registry and let a removed host reconnect.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(config))
}

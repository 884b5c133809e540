//! TLS configurations for clients of nodes.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;

use crate::credentials::Credentials;
use crate::error::Error;
use crate::spki::SpkiHash;
use crate::tls::chains::Chains;
use crate::tls::server_identity::{NodeServer, PinnedServer};
use crate::tls::{ALPN_AGENT, ALPN_HTTP2, provider};

/// For users and forwarding nodes: any node of the same cluster is accepted.
///
/// # Errors
/// [`Error::Tls`] or [`Error::Verifier`].
pub fn grpc_client(own: &Credentials) -> Result<Arc<ClientConfig>, Error> {
    mutual(own, NodeServer::of_cluster(own)?, ALPN_HTTP2)
}

/// For Raft traffic between nodes. The server must be exactly the node that was dialled, or Raft could take one member for another.
///
/// # Errors
/// As [`grpc_client`].
pub fn raft_client(own: &Credentials, node_id: u64) -> Result<Arc<ClientConfig>, Error> {
    mutual(own, NodeServer::of_cluster(own)?.with_id(node_id), ALPN_HTTP2)
}

/// For agents. `trusted` holds the node keys that the cluster last sent to the agent (rule P18 in docs/internals/protocol.md); exactly those are
/// accepted, whoever issued their certificates. With `None`, before the agent has such a list, any node that the CA certified is accepted.
///
/// # Errors
/// As [`grpc_client`].
pub fn quic_client(own: &Credentials, trusted: Option<Vec<SpkiHash>>) -> Result<Arc<ClientConfig>, Error> {
    let mut server = NodeServer::of_cluster(own)?;
    if let Some(keys) = trusted {
        server = server.with_keys(keys);
    }
    mutual(own, server, ALPN_AGENT)
}

/// For a machine or user that joins and has only a join token. `pin` is the token's hash of the CA's key. The handshake fails unless that
/// CA issued the server's certificate and the certificate names a node of the token's cluster. Only then may the token's secret be sent.
pub fn join_client_config(pin: SpkiHash, cluster_prefix: &str) -> Result<Arc<ClientConfig>, Error> {
    let verifier = Arc::new(PinnedServer::new(pin, cluster_prefix));
    let config = base(verifier)?.with_no_client_auth();
    Ok(finish(config, ALPN_HTTP2))
}

type BuilderWithVerifier = rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>;

fn base(verifier: Arc<dyn ServerCertVerifier>) -> Result<BuilderWithVerifier, Error> {
    Ok(ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        // The library calls every custom verifier "dangerous"; ours checks chain, signature and more.
        .dangerous()
        .with_custom_certificate_verifier(verifier))
}

fn mutual(own: &Credentials, server: NodeServer, alpn: &[u8]) -> Result<Arc<ClientConfig>, Error> {
    let config = base(Arc::new(server))?.with_client_cert_resolver(Chains::of_client(own)?);
    Ok(finish(config, alpn))
}

fn finish(mut config: ClientConfig, alpn: &[u8]) -> Arc<ClientConfig> {
    config.alpn_protocols = vec![alpn.to_vec()];
    config.resumption = Resumption::disabled();
    // Servers are verified by identity; the placeholder name need not be sent.
    config.enable_sni = false;
    Arc::new(config)
}

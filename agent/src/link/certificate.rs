//! Keeps this host's TLS credentials current. The host renews its certificate over its existing connection to a node, and keeps
//! its private key. It also switches to a new certificate authority (CA) when the cluster replaces the CA.

use std::time::Duration;

use stratavore_certs::Credentials;
use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message;
use stratavore_settings::clock::unix_s;
use tracing::{info, warn};

use crate::data_dir::DataDir;

/// How often the certificate's age is checked; a refused renewal is retried at the same interval.
pub(super) const CHECK_PERIOD: Duration = Duration::from_secs(600);

/// Builds a renewal request once two thirds of the certificate's lifetime have passed.
pub(super) fn request_if_due(credentials: &Credentials) -> Option<v1::AgentMessage> {
    let now_s = unix_s();
    let due = credentials.validity().is_ok_and(|validity| validity.renewal_due(now_s));
    if !due {
        return None;
    }
    match credentials.key().csr_der() {
        Ok(csr_der) => {
            let request = v1::CertificateRequest { csr_der: csr_der.into() };
            Some(v1::AgentMessage { message: Some(Message::Certificate(request)) })
        }
        Err(error) => {
            warn!(%error, "cannot create the request for a new certificate");
            None
        }
    }
}

/// Checks and stores the certificate in the node's answer to a renewal request. Returns the credentials for the next connection,
/// or `None` if the renewal failed.
pub(super) fn accept_renewal(
    dir: &DataDir,
    current: &Credentials,
    response: &v1::CertificateResponse,
) -> Option<Credentials> {
    if !response.error.is_empty() {
        warn!(
            error = response.error,
            "the cluster did not renew this host's certificate; the host will ask again"
        );
        return None;
    }
    let renewed = current.with_certificate(&response.ca_der, &response.certificate_der);
    if renewed.as_ref().is_ok_and(|renewed| renewed.identity() != current.identity()) {
        warn!("the renewed certificate is for a different identity, so it is not used");
        return None;
    }
    match renewed.and_then(|renewed| renewed.save(&dir.pki(), "host").map(|()| renewed)) {
        Ok(renewed) => {
            info!("the host's certificate is renewed");
            Some(renewed)
        }
        Err(error) => {
            warn!(%error, "the renewed certificate cannot be used; the host keeps its current certificate");
            None
        }
    }
}

/// Trusts the CA that a node announced when it accepted this host. Returns the changed credentials, or `None` if the CA is not
/// new or cannot be stored. The cluster changes its CA when a node is removed, because that node still has the old CA's key (rule
/// P18 in docs/internals/protocol.md).
///
/// The host needs the CA to verify nodes only while it has no list of the nodes' public keys. Once it has that list, it verifies
/// nodes against the list instead.
pub(super) fn trust_new_ca(dir: &DataDir, current: &Credentials, ca_der: &[u8]) -> Option<Credentials> {
    if ca_der.is_empty() || *ca_der == **current.ca_der() {
        return None;
    }
    let updated = current.with_trusted_ca(ca_der);
    match updated.and_then(|updated| updated.save(&dir.pki(), "host").map(|()| updated)) {
        Ok(updated) => {
            info!("the cluster has a new CA, which this host trusts from now on");
            Some(updated)
        }
        Err(error) => {
            warn!(
                %error,
                "the cluster's new CA cannot be saved; the host keeps the old CA and tries again at the next connection"
            );
            None
        }
    }
}

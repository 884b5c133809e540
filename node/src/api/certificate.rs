//! Renews a user's client certificate, keeping the same key pair. A user who has not been removed from the cluster therefore
//! does not have to log in again when the old certificate expires.

use stratavore_certs::PublicKey;
use stratavore_model::{Actor, Rejected, SpkiHash};
use stratavore_proto::v1::RenewCertificateResponse;

use crate::api::Api;
use crate::error::ApiError;

impl Api {
    /// Issues a new certificate for the public key with which the user authenticated this connection. `connection_key_hash` is
    /// the hash of that key, and `csr_der` is the user's certificate signing request (CSR).
    ///
    /// # Errors Fails if the CSR is for another key, the caller is not a user, or this node cannot bring its replicated state
    /// up to date. It also fails if this node is quarantined.
    pub(super) async fn renew_user_certificate(
        &self,
        actor: &Actor,
        connection_key_hash: SpkiHash,
        csr_der: &[u8],
    ) -> Result<RenewCertificateResponse, ApiError> {
        self.check_not_quarantined()?;
        if !matches!(actor, Actor::User(_)) {
            return Err(ApiError::Denied(format!(
                "{actor} is not a user; only users can renew a certificate with this call"
            )));
        }
        let key = PublicKey::from_csr(csr_der).ok().filter(|key| key.hash().0 == connection_key_hash);
        let Some(key) = key else {
            let message = "the signing request is not for the key that authenticated this connection";
            return Err(Rejected::bad_argument("csr_der", message, "log in with a new token instead").into());
        };
        // The TLS handshake checked the key against this node's state, which might be out of date. `linearize` waits until this
        // node has caught up with the leader, so that a removed user gets no certificate (rule P17 in docs/internals/protocol.md).
        self.raft.linearize().await?;
        let issued = self.issuer.reissue(actor, &key)?;
        tracing::info!(%actor, "certificate renewed");
        Ok(RenewCertificateResponse {
            certificate_der: issued.certificate_der.into(),
            ca_der: issued.ca_der.into(),
        })
    }
}

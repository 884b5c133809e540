//! Renews a user's certificate for the same key, so that users need not log in again while the cluster still knows them.

use stratavore_certs::PublicKey;
use stratavore_model::{Actor, Rejected, SpkiHash};
use stratavore_proto::v1::RenewCertificateResponse;

use crate::api::Api;
use crate::api::error::ApiError;
use crate::link::certificate::IssueError;

impl Api {
    /// Issues a new certificate for the key with which the user is connected. `connection_key` is the hash of that key, and
    /// `csr_der` is the user's certificate signing request.
    ///
    /// # Errors
    /// Fails if the request is for another key, the caller is not a user, or this node's state is not up to date. It also fails on a
    /// quarantined node, which is one whose state differs from the majority's.
    pub(super) async fn renew_user(
        &self,
        actor: &Actor,
        connection_key: SpkiHash,
        csr_der: &[u8],
    ) -> Result<RenewCertificateResponse, ApiError> {
        self.check_not_quarantined()?;
        if !matches!(actor, Actor::User(_)) {
            return Err(ApiError::Denied(format!("{actor} renews its certificate in another way")));
        }
        let key = PublicKey::from_csr(csr_der).ok().filter(|key| key.hash().0 == connection_key);
        let Some(key) = key else {
            let message = "the request is not for the key of this connection";
            return Err(Rejected::bad_argument("csr_der", message, "log in with a new token instead").into());
        };
        // The handshake checked the key against this node's state, which may be behind. Catch up first, so that a removed user gets no
        // certificate (rule P17 in docs/protocol.md).
        self.raft.linearize().await?;
        let issued = self.issuer.reissue(actor, &key).map_err(to_api_error)?;
        tracing::info!(%actor, "certificate renewed");
        Ok(RenewCertificateResponse {
            certificate_der: issued.certificate_der.into(),
            ca_der: issued.ca_der.into(),
        })
    }
}

fn to_api_error(error: IssueError) -> ApiError {
    match error {
        IssueError::Refused(rejected) => rejected.into(),
        IssueError::NotCommitted(error) => error.into(),
        IssueError::Stale => ApiError::HostUnavailable { message: IssueError::Stale.to_string() },
        other => ApiError::Internal(other.to_string()),
    }
}

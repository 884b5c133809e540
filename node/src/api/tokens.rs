//! `TokenService`: creates, lists and revokes tokens. A join token admits one new node, host or user; API tokens are passed on to
//! `bearers.rs`. The client generates a token's secret and sends only its hash, so no node sees the secret before the token is used.

use std::time::{Duration, Instant};

use stratavore_certs::SpkiHash;
use stratavore_model::role::{Roles, UserRole};
use stratavore_model::{Code, Millis, Rejected, Reply, State};
use stratavore_proto::v1::{
    CreateTokenRequest, CreateTokenResponse, ListTokensRequest, ListTokensResponse, RevokeTokenRequest,
    RevokeTokenResponse, Role, TokenInfo,
};

use crate::api::caller::{Administer, Authorized};
use crate::api::error::ApiError;
use crate::api::{Api, bearers};
use crate::convert::{command, id, token, user};
use crate::identity::join::has_changed_ca;

fn token_from_reply(state: &State, reply: &Reply) -> Option<TokenInfo> {
    let Reply::Token(id) = reply else { return None };
    state.token(*id).map(|record| token::to_proto(record, state.now()))
}

/// Builds the response for a new token, with the addresses and the CA's fingerprint that the join command needs.
fn create_response(state: &State, reply: &Reply) -> Option<CreateTokenResponse> {
    let cluster = state.cluster()?;
    let fingerprint = SpkiHash::of_certificate(&cluster.ca_cert_der.as_slice().into()).ok()?;
    let nodes = state.nodes().filter(|node| !node.removed);
    Some(CreateTokenResponse {
        token: Some(token_from_reply(state, reply)?),
        cluster_id: cluster.id.to_string(),
        ca_pin: fingerprint.0.to_vec().into(),
        join_addresses: nodes.map(|node| node.addresses.join.clone()).collect(),
    })
}

/// How long the creation of a token waits for a new CA. The cluster replaces its CA shortly after a node is removed. A token contains the
/// CA's fingerprint, so the change invalidates earlier tokens.
const CA_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that the other nodes need to start presenting the new CA on their join ports.
const CA_PROPAGATION_MS: u64 = 1000;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the CA is about to be replaced, or was replaced so recently that other nodes may still present the old one.
fn ca_is_changing(state: &State, now: Millis) -> bool {
    state.cluster().is_some_and(|cluster| {
        let changed_at = cluster.former_cas.last().map_or(Millis(0), |former| former.until);
        let removed_node_knows_key = cluster.ca_lost_at != 0;
        removed_node_knows_key || (changed_at <= now && now.since(changed_at) < CA_PROPAGATION_MS)
    })
}

/// The error for an old client that puts the first CA's fingerprint into every token. After a change of CA, such a token would be
/// accepted only by the removed node, which would learn the token's secret.
fn client_too_old() -> Rejected {
    let message = "this program would put the cluster's first CA into the token, but that CA was replaced when a node was \
                   removed";
    Rejected::new(Code::VersionTooOld, message, "install the version that the nodes run")
}

impl Api {
    /// Waits until a change of CA is complete, so that the new token is not invalidated by it.
    async fn await_stable_ca(&self) {
        let deadline = Instant::now() + CA_TIMEOUT;
        let is_changing = |state: &State| ca_is_changing(state, self.raft.leader_time_or(id::now()));
        while self.raft.read(is_changing) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Api {
    pub(crate) async fn create_token(
        &self,
        who: Authorized<Administer>,
        mut request: CreateTokenRequest,
    ) -> Result<CreateTokenResponse, ApiError> {
        if request.role() == Role::Api {
            return self.create_api_token(who, request).await;
        }
        let request_id = std::mem::take(&mut request.request_id);
        self.await_stable_ca().await;
        if request.roles.is_some() {
            // Nodes of the first release know no roles, so the upgrade from it must be complete.
            self.check_finalized("a role").await?;
        } else if request.role() == Role::User
            && self.raft.read(|state| state.cluster().is_none_or(|cluster| cluster.began_with_roles))
        {
            // In an older cluster, a token without roles gives the role admin, as it did in the first release.
            request.roles = Some(user::roles_to_proto(&Roles::everywhere(UserRole::Developer)));
        }
        // `pins_answer` means that the client will put the fingerprint from the response into the token.
        if !request.pins_answer && self.raft.read(has_changed_ca) {
            return Err(client_too_old().into());
        }
        self.mutate(&who, &request_id, command::create_token(request), create_response).await
    }

    pub(crate) async fn list_tokens(
        &self,
        _: Authorized<Administer>,
        _: ListTokensRequest,
    ) -> Result<ListTokensResponse, ApiError> {
        self.confirm_read().await?;
        let tokens = self.raft.read(|state| {
            let now = self.time(state);
            state
                .tokens()
                .map(|record| token::to_proto(record, now))
                .chain(bearers::tokens(state, now))
                .collect()
        });
        Ok(ListTokensResponse { tokens })
    }

    pub(crate) async fn revoke_token(
        &self,
        who: Authorized<Administer>,
        request: RevokeTokenRequest,
    ) -> Result<RevokeTokenResponse, ApiError> {
        if let Some(token) = Box::pin(self.revoke_api_token(&who, &request)).await? {
            return Ok(RevokeTokenResponse { token: Some(token) });
        }
        let respond = |state: &State, reply: &Reply| {
            token_from_reply(state, reply).map(|token| RevokeTokenResponse { token: Some(token) })
        };
        self.mutate(&who, &request.request_id, command::revoke_token(&request), respond).await
    }
}

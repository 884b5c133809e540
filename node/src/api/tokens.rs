//! `TokenService`: tokens without their secrets, which never reach a node before they are redeemed.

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

fn shown(state: &State, reply: &Reply) -> Option<TokenInfo> {
    let Reply::Token(id) = reply else { return None };
    state.token(*id).map(|record| token::to_proto(record, state.now()))
}

/// What the join command needs beside the token.
fn created(state: &State, reply: &Reply) -> Option<CreateTokenResponse> {
    let cluster = state.cluster()?;
    let pin = SpkiHash::of_certificate(&cluster.ca_cert_der.as_slice().into()).ok()?;
    let nodes = state.nodes().filter(|node| !node.removed);
    Some(CreateTokenResponse {
        token: Some(shown(state, reply)?),
        cluster_id: cluster.id.to_string(),
        ca_pin: pin.0.to_vec().into(),
        join_addresses: nodes.map(|node| node.addresses.join.clone()).collect(),
    })
}

/// After a removal the cluster gets a new CA in a moment, and earlier tokens become invalid.
const CA_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for the other nodes to start presenting the new CA to joiners.
const CA_SPREADS_MS: u64 = 1000;

const LOOK: Duration = Duration::from_millis(50);

fn ca_is_changing(state: &State, now: Millis) -> bool {
    state.cluster().is_some_and(|cluster| {
        let since = cluster.former_cas.last().map_or(Millis(0), |former| former.until);
        cluster.ca_lost_at != 0 || (since <= now && now.since(since) < CA_SPREADS_MS)
    })
}

/// Such a caller's token would match no node, and its secret might reach the removed node.
fn too_old() -> Rejected {
    let message = "this program would put the cluster's first CA into the token, and there is another one since a node was \
                   removed";
    Rejected::new(Code::VersionTooOld, message, "install the version that the nodes run")
}

impl Api {
    /// Waits until a token created now will be valid for its whole lifetime.
    async fn ca_settles(&self) {
        let give_up = Instant::now() + CA_TIMEOUT;
        let is_changing = |state: &State| ca_is_changing(state, self.raft.stamped(id::now()));
        while self.raft.read(is_changing) && Instant::now() < give_up {
            tokio::time::sleep(LOOK).await;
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
        self.ca_settles().await;
        if request.roles.is_some() {
            self.check_finalized("a role").await?;
        } else if request.role() == Role::User
            && self.raft.read(|state| state.cluster().is_none_or(|cluster| cluster.began_with_roles))
        {
            request.roles = Some(user::roles_to_proto(&Roles::everywhere(UserRole::Developer)));
        }
        if !request.pins_answer && self.raft.read(has_changed_ca) {
            return Err(too_old().into());
        }
        self.mutate(&who, &request_id, command::create_token(request), created).await
    }

    pub(crate) async fn list_tokens(
        &self,
        _: Authorized<Administer>,
        _: ListTokensRequest,
    ) -> Result<ListTokensResponse, ApiError> {
        self.confirmed().await?;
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
        let show = |state: &State, reply: &Reply| {
            shown(state, reply).map(|token| RevokeTokenResponse { token: Some(token) })
        };
        self.mutate(&who, &request.request_id, command::revoke_token(&request), show).await
    }
}

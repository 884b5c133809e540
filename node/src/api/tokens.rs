//! `TokenService`: creates, lists and revokes tokens. A *join token* admits one new node, host or user to the cluster. An *API
//! token* authenticates REST calls; requests about API tokens are delegated to `bearers.rs`. The client generates a token's
//! secret and sends only the hash, so no node sees the secret before the token is used.
//!
//! A join token contains the fingerprint of the cluster's certificate authority (CA), by which the joining machine recognises the
//! cluster. A removed node still knows the CA's private key, so the cluster replaces its CA shortly after each removal. The
//! replacement invalidates all unused join tokens.

use std::time::{Duration, Instant};

use stratavore_certs::SpkiHash;
use stratavore_model::identity::bearer::BearerKind;
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::{Code, Millis, Rejected, Reply, State};
use stratavore_proto::v1::{
    CreateTokenRequest, CreateTokenResponse, ListTokensRequest, ListTokensResponse, RevokeTokenRequest,
    RevokeTokenResponse, Role, TokenInfo,
};

use crate::api::caller::{Administer, Authorized};
use crate::api::{Api, bearers};
use crate::convert::{command, id, token, user};
use crate::error::ApiError;

fn token_from_reply(state: &State, reply: &Reply) -> Option<TokenInfo> {
    let Reply::Token(id) = reply else { return None };
    state.token(*id).map(|record| token::to_proto(record, state.now()))
}

/// Builds the response for a new join token. It includes the nodes' addresses and the CA's fingerprint, which are needed to join.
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

/// The longest time that the creation of a token waits for the CA to be replaced.
const CA_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that the other nodes need to start presenting the new CA to joining machines.
const CA_PROPAGATION_MS: u64 = 1000;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the CA is about to be replaced, or was replaced so recently that other nodes may still present the old one.
fn ca_is_changing(state: &State, now: Millis) -> bool {
    state.cluster().is_some_and(|cluster| {
        // `until` is the time at which a former CA was replaced.
        let changed_at = cluster.former_cas.last().map_or(Millis(0), |former| former.until);
        let removed_node_knows_key = cluster.ca_exposed_at_index != 0;
        removed_node_knows_key || (changed_at <= now && now.since(changed_at) < CA_PROPAGATION_MS)
    })
}

/// For a client that ignores the response's fingerprint, and puts that of the original CA into the token. Once that CA has been
/// replaced, only a removed node presents it, and a joining machine would reveal the token's secret to that node.
fn check_ca_is_original(state: &State) -> Result<(), Rejected> {
    if state.cluster().is_none_or(|cluster| cluster.former_cas.is_empty()) {
        return Ok(());
    }
    let message = "this client would put the cluster's original CA into the token, but that CA was replaced when a node \
                   was removed";
    Err(Rejected::new(Code::VersionTooOld, message, "install the version that the nodes run"))
}

impl Api {
    /// Waits until a pending replacement of the CA is complete, so that the replacement does not invalidate the new token.
    async fn await_stable_ca(&self) {
        let deadline = Instant::now() + CA_TIMEOUT;
        // `leader_time_or` reads the clock with which this node timestamps Raft entries when it leads. The fallback, `id::now()`, is
        // the system time. It is used if the node has not set up that clock.
        let is_changing = |state: &State| ca_is_changing(state, self.raft.leader_time_or(id::now()));
        while self.raft.read(is_changing) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Api {
    pub(crate) async fn create_token(
        &self,
        caller: Authorized<Administer>,
        mut request: CreateTokenRequest,
    ) -> Result<CreateTokenResponse, ApiError> {
        request.uses = request.uses.filter(|uses| *uses != 1);
        if request.uses.is_some() && request.role() == Role::Api {
            let message = "an API token works until it expires or is revoked";
            return Err(Rejected::bad_argument("uses", message, "leave it out").into());
        }
        // `role` is the kind of token: node, host, user or API. `roles` holds the access rights that the token gives.
        if request.role() == Role::Api {
            return self.create_api_token(caller, request).await;
        }
        // Whoever joins with the token would outlast the removal of a lost phone. A person who has just signed in at the identity
        // provider may invite people, since they could also confirm a command line and do it there.
        self.raft.read(|state| match state.key(&caller.credential_hash()) {
            Some(key) if key.recent_until().is_some() && request.role() == Role::User => {
                key.require_recent_sign_in(self.current_time(state))
            }
            Some(key) if key.bearer.as_ref().is_some_and(|bearer| bearer.kind != BearerKind::Token) => {
                let next = "use `stratavore token create` on a machine where you are logged in";
                Err(Rejected::new(Code::NotAllowed, "a device cannot create tokens", next))
            }
            _ => Ok(()),
        })?;
        let request_id = std::mem::take(&mut request.request_id);
        self.await_stable_ca().await;
        if request.roles.is_none() && request.role() == Role::User {
            // A token that is stored without `roles` gives the rights of an admin.
            request.roles = Some(user::roles_to_proto(&Roles::cluster_wide(UserRole::Developer)));
        }
        if !request.pins_answer {
            self.raft.read(check_ca_is_original)?;
        }
        self.propose_and_respond(&caller, &request_id, command::create_token(request), create_response).await
    }

    pub(crate) async fn list_tokens(
        &self,
        _: Authorized<Administer>,
        _: ListTokensRequest,
    ) -> Result<ListTokensResponse, ApiError> {
        self.confirm_state_is_current().await?;
        let tokens = self.raft.read(|state| {
            let now = self.current_time(state);
            state
                .tokens()
                .map(|record| token::to_proto(record, now))
                .chain(bearers::list_api_tokens(state, now))
                .collect()
        });
        Ok(ListTokensResponse { tokens })
    }

    pub(crate) async fn revoke_token(
        &self,
        caller: Authorized<Administer>,
        request: RevokeTokenRequest,
    ) -> Result<RevokeTokenResponse, ApiError> {
        // `revoke_api_token` returns `None` if the request does not name an API token.
        if let Some(token) = Box::pin(self.revoke_api_token(&caller, &request)).await? {
            return Ok(RevokeTokenResponse { token: Some(token) });
        }
        let respond = |state: &State, reply: &Reply| {
            token_from_reply(state, reply).map(|token| RevokeTokenResponse { token: Some(token) })
        };
        self.propose_and_respond(&caller, &request.request_id, command::revoke_token(&request), respond).await
    }
}

//! A new token. The secret is made here; the cluster gets its hash only.

use std::time::Duration;

use clap::ValueEnum;
use sha2::{Digest, Sha256};
use stratavore_certs::{JoinToken, Role, SpkiHash};
use stratavore_proto::v1::{self, CreateTokenRequest};
use uuid::Uuid;

use crate::app::App;
use crate::client;
use crate::errors::{Exit, Failure, Result};

/// What a token admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TokenRole {
    Node,
    Host,
    User,
    Api,
}

/// What a new token is to admit.
#[derive(Debug, Clone)]
pub(crate) struct TokenSpec {
    pub(crate) role: TokenRole,
    pub(crate) roles: Option<v1::Roles>,
    pub(crate) ttl: Option<Duration>,
    pub(crate) labels: Vec<(String, String)>,
    pub(crate) request_id: Option<Uuid>,
}

impl TokenSpec {
    fn ttl_ms(&self) -> u64 {
        self.ttl.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Makes a token and registers its hash.
///
/// # Errors
/// The cluster's refusal.
pub(crate) async fn create(app: &App, wanted: TokenSpec) -> Result<(JoinToken, v1::CreateTokenResponse)> {
    let credentials = app.target()?.credentials()?;
    let (role, wire) = match wanted.role {
        TokenRole::Node => (Role::Node, v1::Role::Node),
        TokenRole::Host => (Role::Host, v1::Role::Host),
        TokenRole::User => (Role::User, v1::Role::User),
        TokenRole::Api => return Err(Failure::usage("nothing joins with an API token")),
    };
    let token = credentials
        .pin()
        .and_then(|pin| JoinToken::generate(role, credentials.cluster(), pin))
        .map_err(|error| Failure::new(Exit::Generic, "cannot make a token").cause(error.to_string()))?;
    let ttl_ms = wanted.ttl_ms();
    let answer = app
        .client()?
        .mutate("create a token", wanted.request_id, async |channel, request_id| {
            let request = CreateTokenRequest {
                request_id,
                role: wire.into(),
                ttl_ms,
                labels: wanted.labels.iter().cloned().collect(),
                token_id: token.id().to_owned(),
                secret_sha256: token.secret_hash().to_vec().into(),
                pins_answer: true,
                roles: wanted.roles.clone(),
            };
            client::tokens(channel).create_token(request).await
        })
        .await?;
    if wanted.roles.is_some() && answer.token.as_ref().is_none_or(|token| token.roles.is_none()) {
        // The token's secret is discarded, so it cannot be used.
        return Err(Failure::new(Exit::Conflict, "cannot create a token with a role")
            .cause("this node knows no roles, and would give all rights")
            .next("update every node, then run stratavore cluster finalize"));
    }
    // The cluster may have another CA than the one this context knows.
    let pin = <[u8; 32]>::try_from(&answer.ca_pin[..]).map_or_else(|_| token.pin(), SpkiHash);
    Ok((token.pinning(pin), answer))
}

/// 64 hexadecimal digits, of which 244 bits are random.
pub(crate) fn new_secret() -> String {
    format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple())
}

pub(crate) fn sha256(secret: &str) -> [u8; 32] {
    Sha256::digest(secret).into()
}

/// Makes a token for REST calls and registers its hash.
///
/// # Errors
/// The cluster's refusal.
pub(crate) async fn create_for_api(app: &App, wanted: TokenSpec) -> Result<(String, v1::TokenInfo)> {
    let token = format!("sva1.{}", new_secret());
    let request = CreateTokenRequest {
        role: v1::Role::Api.into(),
        ttl_ms: wanted.ttl_ms(),
        labels: wanted.labels.into_iter().collect(),
        secret_sha256: sha256(&token).to_vec().into(),
        roles: wanted.roles,
        ..Default::default()
    };
    let call = async |channel, request_id| {
        client::tokens(channel).create_token(CreateTokenRequest { request_id, ..request.clone() }).await
    };
    let answer = app.client()?.mutate("create a token", wanted.request_id, call).await?;
    Ok((token, answer.token.unwrap_or_default()))
}

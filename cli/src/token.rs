//! Creates two kinds of token. A *join token* lets one node, host or user join the cluster, and an *API token* authenticates REST
//! calls. Each token contains a secret that is generated on this machine. The cluster receives only a hash of the secret.

use std::time::Duration;

use clap::ValueEnum;
use sha2::{Digest, Sha256};
use stratavore_certs::{JoinToken, Role, SpkiHash};
use stratavore_proto::v1::{self, CreateTokenRequest};
use uuid::Uuid;

use crate::app::App;
use crate::client;
use crate::errors::{Exit, Failure, Result};

/// Who a token is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum HolderKind {
    Node,
    Host,
    User,
    Api,
}

/// The properties of a token to create.
#[derive(Debug, Clone)]
pub(crate) struct TokenSpec {
    /// What kind of holder the token is for.
    pub(crate) holder_kind: HolderKind,
    /// The access rights that the holder gets.
    pub(crate) roles: Option<v1::Roles>,
    /// How long the token is valid. With `None`, the cluster uses its default.
    pub(crate) ttl: Option<Duration>,
    /// The labels for a host that joins with the token.
    pub(crate) labels: Vec<(String, String)>,
    /// How many hosts can join with the token. With `None`, one can.
    pub(crate) uses: Option<u32>,
    /// The idempotency key, if the user gave one.
    pub(crate) request_id: Option<Uuid>,
}

impl TokenSpec {
    fn ttl_ms(&self) -> u64 {
        self.ttl.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Creates a join token and registers its hash with the cluster. The token contains a *pin*: the hash of the public key of the
/// cluster's certificate authority (CA). The joining machine uses the pin to recognise the cluster.
pub(crate) async fn create_join_token(
    app: &App,
    spec: TokenSpec,
) -> Result<(JoinToken, v1::CreateTokenResponse)> {
    let credentials = app.target()?.credentials()?;
    // In the protocol, `role` is the kind of holder, whereas `roles` are the holder's access rights.
    let (role, proto_role) = match spec.holder_kind {
        HolderKind::Node => (Role::Node, v1::Role::Node),
        HolderKind::Host => (Role::Host, v1::Role::Host),
        HolderKind::User => (Role::User, v1::Role::User),
        HolderKind::Api => return Err(Failure::usage("an API token cannot be used to join")),
    };
    let token = credentials
        .pin()
        .and_then(|pin| JoinToken::generate(role, credentials.cluster(), pin))
        .map_err(|error| Failure::new(Exit::Generic, "cannot generate a token").cause(error.to_string()))?;
    let ttl_ms = spec.ttl_ms();
    let mut response = app
        .client()?
        .mutate("create a token", spec.request_id, async |channel, request_id| {
            let request = CreateTokenRequest {
                request_id,
                role: proto_role.into(),
                ttl_ms,
                labels: spec.labels.iter().cloned().collect(),
                token_id: token.id().to_owned(),
                secret_sha256: token.secret_hash().to_vec().into(),
                // Tells the node that this client will put the pin from the node's response into the token.
                pins_answer: true,
                roles: spec.roles.clone(),
                uses: spec.uses,
            };
            client::tokens(channel).create_token(request).await
        })
        .await?;
    // Nodes dial each other only at the advertised addresses, so one that cannot reach those must not join.
    if spec.holder_kind != HolderKind::Node {
        response.join_addresses =
            crate::endpoints::join_servers(&response.join_addresses, &app.target()?.endpoints);
    }
    // Prefer the pin from the response, because the cluster might have replaced the CA that this machine knows.
    let pin = <[u8; 32]>::try_from(&response.ca_pin[..]).map_or_else(|_| token.pin(), SpkiHash);
    Ok((token.with_pin(pin), response))
}

/// Returns a random secret of 64 hexadecimal digits. It is made of two random UUIDs, which gives 244 random bits.
pub(crate) fn new_secret() -> String {
    format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple())
}

pub(crate) fn sha256(secret: &str) -> [u8; 32] {
    Sha256::digest(secret).into()
}

/// Creates an API token and registers its hash with the cluster.
pub(crate) async fn create_api_token(app: &App, spec: TokenSpec) -> Result<(String, v1::TokenInfo)> {
    // The prefix marks the text as an API token.
    let token = format!("sva1.{}", new_secret());
    let request = CreateTokenRequest {
        role: v1::Role::Api.into(),
        ttl_ms: spec.ttl_ms(),
        labels: spec.labels.into_iter().collect(),
        secret_sha256: sha256(&token).to_vec().into(),
        roles: spec.roles,
        uses: spec.uses,
        ..Default::default()
    };
    let call = async |channel, request_id| {
        client::tokens(channel).create_token(CreateTokenRequest { request_id, ..request.clone() }).await
    };
    let response = app.client()?.mutate("create a token", spec.request_id, call).await?;
    Ok((token, response.token.unwrap_or_default()))
}

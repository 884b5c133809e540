//! Creates, lists, revokes and checks *bearer secrets*, with which HTTP callers authenticate instead of with a certificate. There
//! are three kinds:
//!
//! - an *API token*, for a program;
//! - a single-use *link*, with which a person signs a browser in;
//! - the cookie of a signed-in browser. Such a browser is called a *device*.
//!
//! The replicated state stores a hash of each secret in the same table as the hashes of certificates' public keys. That is why a
//! secret is described by a [`KeyRecord`], and why its hash is a [`SpkiHash`], kept in fields named `key` or `spki`.
//!
//! The handlers call `prepare_read(None)` to wait until this node's state includes every committed change. They call
//! `propose_and_respond` to commit a command through Raft and then build the response from the new state.

use sha2::{Digest, Sha256};
use stratavore_model::command::{AdmitDevice, CreateBearer, RevokeBearer};
use stratavore_model::identity::bearer::{self, Bearer, BearerKind};
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::{Actor, Code, Command, DAY_MS, KeyRecord, Millis, Rejected, SpkiHash, State};
use stratavore_proto::v1;
use uuid::Uuid;

use crate::api::Api;
use crate::api::caller::{Administer, AnyUser, Authorized};
use crate::convert::{id, user};
use crate::error::ApiError;
use crate::identity::admission::Peer;

/// A caller that has presented a valid secret.
#[derive(Debug, Clone)]
pub(crate) struct SecretHolder {
    /// The caller's identity and the hash of its secret.
    pub(crate) peer: Peer,
    pub(crate) expires_at: Millis,
}

/// Returns the hash under which the secret is stored. It is derived from the SHA-256 of the secret.
pub(crate) fn hash_secret(secret: &str) -> SpkiHash {
    bearer::lookup_hash(&Sha256::digest(secret).into())
}

fn token_info(state: &State, record: &KeyRecord, bearer: &Bearer, now: Millis) -> v1::TokenInfo {
    let status = match record.valid_bearer(now) {
        Some(_) if record.is_suspended(state) => "suspended",
        Some(_) => "active",
        None if record.removed => "revoked",
        None => "expired",
    };
    v1::TokenInfo {
        id: bearer::short_id(&record.spki).to_string(),
        role: v1::Role::Api.into(),
        created_at_unix_ms: id::millis_to_proto(record.registered_at),
        expires_at_unix_ms: id::millis_to_proto(bearer.expires_at),
        state: status.to_owned(),
        created_by: bearer.created_by.to_string(),
        // Each API token has a separate user account. This field holds that account's name.
        used_by: record.identity.to_string(),
        labels: Default::default(),
        roles: Some(user::roles_to_proto(Roles::of(state, &record.identity))),
        uses: None,
        uses_taken: 0,
    }
}

fn token_info_by_hash(state: &State, hash: &SpkiHash) -> Option<v1::TokenInfo> {
    let record = state.key(hash)?;
    Some(token_info(state, record, record.bearer.as_ref()?, state.now()))
}

/// Lists the API tokens, except those that expired a day ago or more.
pub(super) fn list_api_tokens(state: &State, now: Millis) -> impl Iterator<Item = v1::TokenInfo> {
    let recent = bearer::all_of_kind(state, BearerKind::Token)
        .filter(move |(_, token)| now < token.expires_at.plus(DAY_MS));
    recent.map(move |(record, token)| token_info(state, record, token, now))
}

/// Describes a browser, a link, or a command line of single sign-on.
fn device_info(state: &State, record: &KeyRecord) -> Option<v1::Device> {
    let Actor::User(user_name) = &record.identity else { return None };
    let bearer = record.bearer.as_deref();
    Some(v1::Device {
        id: bearer::short_id(&record.spki).to_string(),
        user: user_name.to_string(),
        name: match bearer {
            Some(bearer) => bearer.name.clone(),
            None => format!("Command line of {}", record.command_line(state)?.name),
        },
        // False for a link, which has not signed a browser in yet.
        admitted: bearer.is_none_or(|bearer| bearer.kind == BearerKind::Device),
        created_at_unix_ms: id::millis_to_proto(record.registered_at),
        expires_at_unix_ms: id::optional_millis_to_proto(bearer.map(|bearer| bearer.expires_at)),
    })
}

/// Returns the devices and unused links that the caller is allowed to see and remove: their own, or everybody's for an admin.
fn devices_visible_to<'a>(
    state: &'a State,
    caller: &'a Authorized<AnyUser>,
) -> impl Iterator<Item = &'a KeyRecord> {
    // `None` means that the caller must be an admin of the whole cluster, not just of one project.
    let is_admin = caller.roles(state).has(UserRole::Admin, None);
    // A used link is marked as removed. Leave those out: removing one would appear to succeed, but the device that was signed in
    // with the link would keep its access.
    let links = bearer::all_of_kind(state, BearerKind::Link).filter(|(record, _)| !record.removed);
    let devices_and_links = bearer::all_of_kind(state, BearerKind::Device).chain(links);
    devices_and_links
        .map(|(record, _)| record)
        .chain(state.keys().filter(|record| record.command_line(state).is_some()))
        .filter(move |record| is_admin || record.identity == *caller.actor())
}

impl Api {
    /// Returns the holder of a secret, or `None` if it is not a valid secret of this kind.
    ///
    /// # Errors Fails if this node is quarantined, or if it does not know the secret and cannot confirm that its state is up to
    /// date.
    pub(crate) async fn find_secret_holder(
        &self,
        kind: BearerKind,
        secret: &str,
    ) -> Result<Option<SecretHolder>, ApiError> {
        self.check_not_quarantined()?;
        let hash = hash_secret(secret);
        if self.raft.read(|state| state.key(&hash).is_none_or(|record| record.is_suspended(state))) {
            // The secret might have been created through another node a moment ago, so wait until this node has caught up.
            self.prepare_read(None).await?;
        }
        Ok(self.raft.read(|state| {
            let record = state.key(&hash).filter(|record| !record.is_suspended(state))?;
            let bearer =
                record.valid_bearer(self.current_time(state)).filter(|bearer| bearer.kind == kind)?;
            Some(SecretHolder {
                peer: Peer { actor: record.identity.clone(), spki: hash },
                expires_at: bearer.expires_at,
            })
        }))
    }

    /// Whether a person has removed this device or its user. A sign-in that the identity provider has ended does not count: that can
    /// happen daily, and its key keeps the time at which it expires.
    pub(crate) fn is_removed_device(&self, hash: &SpkiHash) -> bool {
        self.raft.read(|state| {
            let Some(KeyRecord { removed: true, bearer: Some(bearer), identity: Actor::User(name), .. }) =
                state.key(hash)
            else {
                return false;
            };
            bearer.kind == BearerKind::Device
                && (bearer.expires_at <= self.current_time(state)
                    || state.user(name).is_none_or(|user| user.removed))
        })
    }

    /// Uses up the link that `holder` has presented, and registers `secret` as the cookie of the new device.
    pub(crate) async fn admit_device(&self, holder: &SecretHolder, secret: &str) -> Result<(), ApiError> {
        let caller = self.authorize::<AnyUser>(&holder.peer, "admit_device").await?;
        let command =
            Command::AdmitDevice(AdmitDevice { link: caller.credential_hash(), key: hash_secret(secret) });
        self.propose_and_respond(&caller, &Uuid::new_v4().to_string(), Ok(command), |_, _| Some(())).await
    }

    /// Refuses a caller that has no certificate. Otherwise the thief of an API token or a device could create another secret,
    /// and keep access after the stolen one is revoked.
    fn require_certificate(&self, credential_hash: SpkiHash) -> Result<(), Rejected> {
        if self.raft.read(|state| state.key(&credential_hash).is_some_and(|record| record.bearer.is_none())) {
            return Ok(());
        }
        let message = "a token or a device cannot create tokens or device links";
        Err(Rejected::new(Code::NotAllowed, message, "use `stratavore` on a machine where you are logged in"))
    }

    pub(super) async fn create_api_token(
        &self,
        caller: Authorized<Administer>,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, ApiError> {
        // The client generates the secret, and sends only its SHA-256.
        let hash = bearer::lookup_hash(&id::parse_sha256("secret_sha256", &request.secret_sha256)?);
        let Some(roles) = &request.roles else {
            return Err(Rejected::bad_argument(
                "roles",
                "an API token needs a role",
                "name a role with --as",
            )
            .into());
        };
        if !request.labels.is_empty() {
            return Err(
                Rejected::bad_argument("labels", "an API token has no labels", "leave them out").into()
            );
        }
        self.require_certificate(caller.credential_hash())?;
        let roles = Some(user::parse_roles(roles)?.into());
        let command = CreateBearer { key: hash, roles, ttl_ms: request.ttl_ms, name: String::new() };
        let respond = |state: &State, _: &_| {
            let (token, cluster_id) =
                (Some(token_info_by_hash(state, &hash)?), state.cluster()?.id.to_string());
            Some(v1::CreateTokenResponse { token, cluster_id, ..Default::default() })
        };
        self.propose_and_respond(&caller, &request.request_id, Ok(Command::CreateBearer(command)), respond)
            .await
    }

    /// Revokes an API token. Returns `None` if the id is not that of an API token. The id might then belong to a join token,
    /// which is revoked elsewhere.
    pub(super) async fn revoke_api_token(
        &self,
        caller: &Authorized<Administer>,
        request: &v1::RevokeTokenRequest,
    ) -> Result<Option<v1::TokenInfo>, ApiError> {
        let token_id = id::parse("token_id", &request.token_id)?;
        let is_join_token = self.raft.read(|state| state.token(token_id).is_some());
        if is_join_token {
            return Ok(None);
        }
        self.prepare_read(None).await?;
        let find_hash = |state: &State| {
            bearer::all_of_kind(state, BearerKind::Token)
                .map(|(record, _)| record.spki)
                .find(|hash| bearer::short_id(hash) == token_id)
        };
        let Some(hash) = self.raft.read(find_hash) else { return Ok(None) };
        let command = Command::RevokeBearer(RevokeBearer { key: hash });
        self.propose_and_respond(caller, &request.request_id, Ok(command), |state, _| {
            token_info_by_hash(state, &hash)
        })
        .await
        .map(Some)
    }

    pub(crate) async fn create_device_link(
        &self,
        caller: Authorized<AnyUser>,
        request: v1::CreateDeviceLinkRequest,
    ) -> Result<v1::CreateDeviceLinkResponse, ApiError> {
        let hash = bearer::lookup_hash(&id::parse_sha256("secret_sha256", &request.secret_sha256)?);
        self.require_certificate(caller.credential_hash())?;
        let Some(url) = self.web_origin.clone() else {
            let advice =
                "set web.listen and web.url in a node's configuration and restart it (docs/guides/web.md)";
            return Err(
                Rejected::new(Code::WebOff, "this node has no web address for devices", advice).into()
            );
        };
        // `CreateBearer` creates a link if `roles` is `None`. A link has a fixed lifetime, so `ttl_ms` is ignored.
        let command = CreateBearer { key: hash, roles: None, ttl_ms: 0, name: request.name };
        let respond = |state: &State, _: &_| {
            Some(v1::CreateDeviceLinkResponse { link: device_info(state, state.key(&hash)?), url })
        };
        self.propose_and_respond(&caller, &request.request_id, Ok(Command::CreateBearer(command)), respond)
            .await
    }

    pub(crate) async fn list_devices(
        &self,
        caller: Authorized<AnyUser>,
        _: v1::ListDevicesRequest,
    ) -> Result<v1::ListDevicesResponse, ApiError> {
        self.prepare_read(None).await?;
        let mut devices: Vec<_> = self.raft.read(|state| {
            let now = self.current_time(state);
            devices_visible_to(state, &caller)
                .filter(|record| {
                    record.valid_bearer(now).is_some() || (record.bearer.is_none() && !record.removed)
                })
                .filter_map(|record| device_info(state, record))
                .collect()
        });
        devices.sort_by_key(|device| device.created_at_unix_ms);
        Ok(v1::ListDevicesResponse { devices })
    }

    pub(crate) async fn remove_device(
        &self,
        caller: Authorized<AnyUser>,
        request: v1::RemoveDeviceRequest,
    ) -> Result<v1::RemoveDeviceResponse, ApiError> {
        let device_id = id::parse("device", &request.device)?;
        self.prepare_read(None).await?;
        let find_hash = |state: &State| {
            devices_visible_to(state, &caller)
                .map(|record| record.spki)
                .find(|hash| bearer::short_id(hash) == device_id)
        };
        let command =
            self.raft.read(find_hash).map(|hash| Command::RevokeBearer(RevokeBearer { key: hash })).ok_or_else(|| {
                let advice =
                    "run `stratavore users devices` to list your devices; a device's id differs from the id of the link that signed it in";
                Rejected::new(Code::DeviceNotFound, format!("you have no device {device_id}"), advice)
            });
        self.propose_and_respond(&caller, &request.request_id, command, |_, _| {
            Some(v1::RemoveDeviceResponse {})
        })
        .await
    }
}

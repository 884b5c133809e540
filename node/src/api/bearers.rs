//! Creates, lists, revokes and authenticates bearer secrets, with which HTTP callers log in without a certificate. There are three kinds:
//! an API token for a program, a single-use link that admits a browser, and the cookie of such a browser, which is called a device. The
//! state stores a hash of each secret in the same table as the keys of certificates.

use sha2::{Digest, Sha256};
use stratavore_model::bearer::{self, Bearer, BearerKind};
use stratavore_model::command::{AdmitDevice, CreateBearer, RevokeBearer};
use stratavore_model::role::{Roles, UserRole};
use stratavore_model::{Actor, Code, Command, DAY_MS, KeyRecord, Millis, Rejected, SpkiHash, State};
use stratavore_proto::v1;
use uuid::Uuid;

use crate::api::Api;
use crate::api::caller::{Administer, AnyUser, Authorized};
use crate::api::error::ApiError;
use crate::convert::{id, user};
use crate::identity::admission::Peer;

/// A caller that has presented a valid secret.
#[derive(Debug, Clone)]
pub(crate) struct Holder {
    /// Who the caller is. Its `spki`, normally the hash of a public key, is the hash under which the secret is registered.
    pub(crate) peer: Peer,
    pub(crate) expires_at: Millis,
}

/// The hash under which the secret is registered.
fn key_of(secret: &str) -> SpkiHash {
    bearer::key_of(&Sha256::digest(secret).into())
}

fn token_info(state: &State, key: &KeyRecord, bearer: &Bearer, now: Millis) -> v1::TokenInfo {
    let status = match key.valid_bearer(now) {
        Some(_) => "active",
        None if key.removed => "revoked",
        None => "expired",
    };
    v1::TokenInfo {
        id: bearer::id_of(&key.spki).to_string(),
        role: v1::Role::Api.into(),
        created_at_unix_ms: id::millis(key.registered_at),
        expires_at_unix_ms: id::millis(bearer.expires_at),
        state: status.to_owned(),
        created_by: bearer.created_by.to_string(),
        used_by: key.identity.to_string(),
        labels: Default::default(),
        roles: Some(user::roles_to_proto(Roles::of(state, &key.identity))),
    }
}

fn token_info_by_key(state: &State, key: &SpkiHash) -> Option<v1::TokenInfo> {
    let key = state.key(key)?;
    Some(token_info(state, key, key.bearer.as_ref()?, state.now()))
}

/// Lists the API tokens, except those that expired a day ago or more.
pub(super) fn tokens(state: &State, now: Millis) -> impl Iterator<Item = v1::TokenInfo> {
    let recent =
        bearer::all(state, BearerKind::Token).filter(move |(_, token)| now < token.expires_at.plus(DAY_MS));
    recent.map(move |(key, token)| token_info(state, key, token, now))
}

/// Describes a device, or a link that will admit one. Returns `None` unless `key` is a user's bearer secret.
fn device(key: &KeyRecord) -> Option<v1::Device> {
    let (Actor::User(person), Some(bearer)) = (&key.identity, &key.bearer) else { return None };
    Some(v1::Device {
        id: bearer::id_of(&key.spki).to_string(),
        user: person.to_string(),
        name: bearer.name.clone(),
        admitted: bearer.kind == BearerKind::Device,
        created_at_unix_ms: id::millis(key.registered_at),
        expires_at_unix_ms: id::millis(bearer.expires_at),
    })
}

/// Returns the devices and unused links that the caller may see and remove: their own, or everybody's for an admin.
fn devices_for<'a>(state: &'a State, who: &'a Authorized<AnyUser>) -> impl Iterator<Item = &'a KeyRecord> {
    // `None` asks for the role in the whole cluster, not in one project.
    let is_admin = who.roles(state).has(UserRole::Admin, None);
    // Leave out used links. Removing one would appear to succeed, while the device that it admitted would keep its access.
    let links = bearer::all(state, BearerKind::Link).filter(|(key, _)| !key.removed);
    let all = bearer::all(state, BearerKind::Device).chain(links);
    all.map(|(key, _)| key).filter(move |key| is_admin || key.identity == *who.actor())
}

impl Api {
    /// Returns the holder of a secret, or `None` if it is not a valid secret of this kind.
    ///
    /// # Errors
    /// Fails if this node does not know the secret and cannot confirm that its state is up to date.
    pub(crate) async fn holder(&self, kind: BearerKind, secret: &str) -> Result<Option<Holder>, ApiError> {
        self.check_not_quarantined()?;
        let spki = key_of(secret);
        if self.raft.read(|state| state.key(&spki).is_none()) {
            // The secret may have been created through another node a moment ago, so wait until this node has caught up.
            self.prepare_read(None).await?;
        }
        Ok(self.raft.read(|state| {
            let key = state.key(&spki)?;
            let bearer = key.valid_bearer(self.time(state)).filter(|bearer| bearer.kind == kind)?;
            Some(Holder { peer: Peer { actor: key.identity.clone(), spki }, expires_at: bearer.expires_at })
        }))
    }

    /// Uses up the link that `holder` has presented, and registers `secret` as the cookie of the new device.
    pub(crate) async fn admit_device(&self, holder: &Holder, secret: &str) -> Result<(), ApiError> {
        let who = self.authorize::<AnyUser>(&holder.peer, "admit_device").await?;
        let command = Command::AdmitDevice(AdmitDevice { link: who.spki(), key: key_of(secret) });
        self.mutate(&who, &Uuid::new_v4().to_string(), Ok(command), |_, _| Some(())).await
    }

    /// Refuses a caller that has no certificate. Otherwise a stolen token or phone could create a replacement for itself before it is
    /// revoked.
    fn require_certificate(&self, key: SpkiHash) -> Result<(), Rejected> {
        if self.raft.read(|state| state.key(&key).is_some_and(|key| key.bearer.is_none())) {
            return Ok(());
        }
        let message = "a token or a device cannot create tokens or device links";
        Err(Rejected::new(Code::NotAllowed, message, "use `stratavore` on a machine where you are logged in"))
    }

    pub(super) async fn create_api_token(
        &self,
        who: Authorized<Administer>,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, ApiError> {
        let key = bearer::key_of(&id::digest("secret_sha256", &request.secret_sha256)?);
        let Some(roles) = &request.roles else {
            return Err(
                Rejected::bad_argument("roles", "an API token needs a role", "name one with --as").into()
            );
        };
        if !request.labels.is_empty() {
            return Err(
                Rejected::bad_argument("labels", "an API token has no labels", "leave them out").into()
            );
        }
        self.require_certificate(who.spki())?;
        let roles = Some(user::roles_of(roles)?.into());
        let command = CreateBearer { key, roles, ttl_ms: request.ttl_ms, name: String::new() };
        let respond = |state: &State, _: &_| {
            let (token, cluster_id) =
                (Some(token_info_by_key(state, &key)?), state.cluster()?.id.to_string());
            Some(v1::CreateTokenResponse { token, cluster_id, ..Default::default() })
        };
        self.mutate(&who, &request.request_id, Ok(Command::CreateBearer(command)), respond).await
    }

    /// Revokes an API token. Returns `None` if the id is not that of an API token, so that the caller can treat it as a join token.
    pub(super) async fn revoke_api_token(
        &self,
        who: &Authorized<Administer>,
        request: &v1::RevokeTokenRequest,
    ) -> Result<Option<v1::TokenInfo>, ApiError> {
        let id = id::parse("token_id", &request.token_id)?;
        let is_join_token = self.raft.read(|state| state.token(id).is_some());
        if is_join_token {
            return Ok(None);
        }
        self.prepare_read(None).await?;
        let find = |state: &State| {
            bearer::all(state, BearerKind::Token)
                .map(|(key, _)| key.spki)
                .find(|key| bearer::id_of(key) == id)
        };
        let Some(key) = self.raft.read(find) else { return Ok(None) };
        let command = Command::RevokeBearer(RevokeBearer { key });
        self.mutate(who, &request.request_id, Ok(command), |state, _| token_info_by_key(state, &key))
            .await
            .map(Some)
    }

    pub(crate) async fn create_device_link(
        &self,
        who: Authorized<AnyUser>,
        request: v1::CreateDeviceLinkRequest,
    ) -> Result<v1::CreateDeviceLinkResponse, ApiError> {
        let key = bearer::key_of(&id::digest("secret_sha256", &request.secret_sha256)?);
        self.require_certificate(who.spki())?;
        let Some(url) = self.web_origin.clone() else {
            let next = "set web.listen and web.url in a node's configuration and restart it (docs/web.md)";
            return Err(Rejected::new(Code::WebOff, "this node has no web address for devices", next).into());
        };
        // Without roles, the command creates a link. `ttl_ms` applies only to tokens.
        let command = CreateBearer { key, roles: None, ttl_ms: 0, name: request.name };
        let respond =
            |state: &State, _: &_| Some(v1::CreateDeviceLinkResponse { link: device(state.key(&key)?), url });
        self.mutate(&who, &request.request_id, Ok(Command::CreateBearer(command)), respond).await
    }

    pub(crate) async fn list_devices(
        &self,
        who: Authorized<AnyUser>,
        _: v1::ListDevicesRequest,
    ) -> Result<v1::ListDevicesResponse, ApiError> {
        self.prepare_read(None).await?;
        let mut devices: Vec<_> = self.raft.read(|state| {
            let now = self.time(state);
            devices_for(state, &who)
                .filter(|key| key.valid_bearer(now).is_some())
                .filter_map(device)
                .collect()
        });
        devices.sort_by_key(|device| device.created_at_unix_ms);
        Ok(v1::ListDevicesResponse { devices })
    }

    pub(crate) async fn remove_device(
        &self,
        who: Authorized<AnyUser>,
        request: v1::RemoveDeviceRequest,
    ) -> Result<v1::RemoveDeviceResponse, ApiError> {
        let id = id::parse("device", &request.device)?;
        self.prepare_read(None).await?;
        let find =
            |state: &State| devices_for(state, &who).map(|key| key.spki).find(|key| bearer::id_of(key) == id);
        let command =
            self.raft.read(find).map(|key| Command::RevokeBearer(RevokeBearer { key })).ok_or_else(|| {
                let next =
                    "list them with `stratavore users devices`; a device has another id than its link had";
                Rejected::new(Code::DeviceNotFound, format!("you have no device {id}"), next)
            });
        self.mutate(&who, &request.request_id, command, |_, _| Some(v1::RemoveDeviceResponse {})).await
    }
}

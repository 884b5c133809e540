//! Authenticates HTTP requests, and refuses cross-site requests from browsers. A caller proves its identity with a client
//! certificate, an API token, or the cookie of a device.

use std::net::SocketAddr;

use axum::response::{IntoResponse, Response};
use data_encoding::HEXLOWER;
use http::header;
use http::request::Parts;
use serde::Deserialize;
use serde_json::{Value, json};
use stratavore_model::identity::bearer::{self, BearerKind, DEVICE_LIFETIME_MS};
use stratavore_model::identity::role::Roles;
use stratavore_model::{Actor, Code};
use stratavore_proto::v1::RemoveDeviceRequest;
use tokio::time::{Duration, Instant};
use uuid::Uuid;

use super::connection::{Connection, sleep_until_optional, too_many_connections};
use super::reply::{JSON, Problem};
use super::{Web, files, header_text};
use crate::api::bearers::{SecretHolder, hash_secret};
use crate::config::preview_domain::PreviewDomain;
use crate::convert::{id, user};
use crate::error::{ApiError, Kind};
use crate::identity::admission::{ConnectionGuard, Peer};

/// Prefix of an API token, so that people and scanners recognize one.
const TOKEN_PREFIX: &str = "sva1.";
const SECRET_BYTES: usize = 32;

/// The settings of the port for browsers, from the section `web` of the node's configuration. The node also serves HTTP on its
/// API port. For requests to the API port, an `Option<BrowserPort>` is `None`.
pub(super) struct BrowserPort {
    /// `https://HOST[:PORT]`.
    pub(super) origin: String,
    pub(super) listen: SocketAddr,
    /// Serves the pages on which a person answers a coding agent's question after following the link in a notification.
    pub(super) answer_pages: axum::Router,
    pub(super) preview_domain: Option<PreviewDomain>,
    pub(super) previews: stratavore_preview::Proxy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AuthMethod {
    Certificate,
    Token,
    Device,
}

#[derive(Debug, Clone)]
pub(super) struct Caller {
    /// The caller's identity. `peer.spki` is the hash of the caller's credential: a public key, a token or a cookie. In the
    /// replicated state, all three kinds of credential are called *keys*, and are looked up by their hash.
    pub(super) peer: Peer,
    pub(super) auth_method: AuthMethod,
    /// When the token or cookie expires; `None` for a certificate.
    pub(super) valid_until: Option<Instant>,
}

/// The host name and optional port to which the request is addressed.
pub(super) fn requested_authority(parts: &Parts) -> &str {
    parts.uri.authority().map_or_else(|| header_text(parts, header::HOST), http::uri::Authority::as_str)
}

impl BrowserPort {
    /// Refuses a `Host` header that is not ours, to prevent DNS rebinding: an attacker could point a domain at this server, and
    /// the attacker's pages would then be same-origin with ours. An IP address with our port is accepted, since some reverse
    /// proxies send such a header. This is safe, because DNS rebinding needs a domain name.
    pub(super) fn check_host(&self, parts: &Parts) -> Result<(), Problem> {
        let host_name_of = |authority: &str| {
            authority.parse::<http::uri::Authority>().ok().map(|parsed| parsed.host().to_lowercase())
        };
        let own_name = self.origin.split_once("://").and_then(|(_, authority)| host_name_of(authority));
        let is_own_address = requested_authority(parts)
            .parse()
            .is_ok_and(|address: SocketAddr| address.port() == self.listen.port());
        let is_own_name = |name: String| name == "localhost" || Some(&name) == own_name.as_ref();
        if is_own_address || host_name_of(requested_authority(parts)).is_some_and(is_own_name) {
            return Ok(());
        }
        let advice = "use the address in web.url; a reverse proxy has to pass on the Host header";
        Err(Problem::new(
            Kind::PermissionDenied,
            "foreign_host",
            "this server does not go by that name",
            advice,
        ))
    }

    pub(super) fn is_https(&self) -> bool {
        self.origin.starts_with("https:")
    }

    /// With the prefix `__Host-`, browsers do not let other hosts of the same domain set the cookie.
    pub(super) fn cookie_name(&self) -> &'static str {
        if self.is_https() { "__Host-stratavore" } else { "stratavore" }
    }

    pub(super) fn cookie_header(&self, secret: &str, max_age_s: u64) -> [(header::HeaderName, String); 1] {
        let (name, secure) = (self.cookie_name(), if self.is_https() { "; Secure" } else { "" });
        [(
            header::SET_COOKIE,
            format!("{name}={secret}; Path=/; Max-Age={max_age_s}; HttpOnly; SameSite=Strict{secure}"),
        )]
    }

    pub(super) fn secret_from_cookie<'a>(&self, parts: &'a Parts) -> Option<&'a str> {
        cookies(parts).find(|(name, _)| *name == self.cookie_name()).map(|(_, secret)| secret)
    }
}

pub(super) fn cookies(parts: &Parts) -> impl Iterator<Item = (&str, &str)> {
    let lines = parts.headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='))
}

pub(super) fn new_secret() -> Result<String, ApiError> {
    id::random::<SECRET_BYTES>()
        .map(|bytes| HEXLOWER.encode(&bytes))
        .map_err(|error| ApiError::Internal(error.to_string()))
}

/// Refuses a request that a page of another site has made. Browsers attach cookies and certificates to such requests too, but
/// reveal their source in `Origin` and `Sec-Fetch-Site`.
pub(super) fn check_origin(parts: &Parts, browser_port: Option<&BrowserPort>) -> Result<(), Problem> {
    let own_origin = browser_port
        .map_or_else(|| format!("https://{}", requested_authority(parts)), |port| port.origin.clone());
    let is_own_origin =
        parts.headers.get(header::ORIGIN).is_none_or(|origin| origin.as_bytes() == own_origin.as_bytes());
    if is_own_origin && matches!(header_text(parts, "sec-fetch-site"), "" | "same-origin" | "none") {
        return Ok(());
    }
    let message = "pages of other sites may not call this API";
    Err(Problem::new(
        Kind::PermissionDenied,
        "foreign_origin",
        message,
        &format!("open the page at {own_origin}"),
    ))
}

/// Whether `text` has the form of the secret in a token, cookie or login link. Anything else is refused without a lookup.
fn is_well_formed_secret(text: &str) -> bool {
    text.len() == 2 * SECRET_BYTES && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

fn unauthenticated(message: &str, advice: &str) -> Problem {
    Problem::new(Kind::Unauthenticated, "unauthenticated", message, advice)
}

fn invalid_credential() -> Problem {
    unauthenticated("this token or device is unknown, revoked or expired", LOGIN_HINT)
}

/// For this reason, the web UI erases the browser's drafts.
fn device_removed() -> Problem {
    Problem::new(Kind::Unauthenticated, "device_removed", "this device was removed", LOGIN_HINT)
}

const LOGIN_HINT: &str = "to log in a browser, run `stratavore ui`; for a phone, run `stratavore ui --phone`; \
                          for an API token, run `stratavore token create --role api --as ROLE`, \
                          where ROLE is viewer, developer, operator or admin";

impl Web {
    /// Authenticates a request. A token takes precedence over a certificate, so that a client that sends both acts as the token's
    /// user.
    pub(super) async fn authenticate(
        &self,
        parts: &Parts,
        connection: &Connection,
    ) -> Result<Caller, Problem> {
        let cookie = self.browser_port.as_ref().and_then(|port| port.secret_from_cookie(parts));
        // Ignore schemes other than `Bearer`, since they belong to a reverse proxy's own login.
        let token = header_text(parts, header::AUTHORIZATION).split_once(' ');
        let token =
            token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.trim());
        let (auth_method, holder) = match (token, connection.certificate_identity(), cookie) {
            (Some(token), ..) if token.strip_prefix(TOKEN_PREFIX).is_some_and(is_well_formed_secret) => {
                (AuthMethod::Token, self.api.find_secret_holder(BearerKind::Token, token).await?)
            }
            (None, Some(peer), _) => {
                return Ok(Caller {
                    peer: peer.clone(),
                    auth_method: AuthMethod::Certificate,
                    valid_until: None,
                });
            }
            (_, None, Some(secret)) if is_well_formed_secret(secret) => {
                let holder = self.api.find_secret_holder(BearerKind::Device, secret).await?;
                if holder.is_none() && self.api.is_removed_device(&hash_secret(secret)) {
                    return Err(device_removed());
                }
                (AuthMethod::Device, holder)
            }
            (None, None, None) => {
                return Err(unauthenticated("the request has no certificate, token or cookie", LOGIN_HINT));
            }
            _ => return Err(invalid_credential()),
        };
        // The holder is the user to whom the secret belongs. There is no holder if the secret is not valid.
        let SecretHolder { peer, expires_at } = holder.ok_or_else(invalid_credential)?;
        let time_left = Duration::from_millis(expires_at.0.saturating_sub(self.api.clock.now().0));
        let caller = Caller { peer, auth_method, valid_until: Some(Instant::now() + time_left) };
        connection.register_caller(&caller, &self.connections)?;
        Ok(caller)
    }

    /// Registers an API call in the node's set of connections. The node closes a user's connections when the user is removed or
    /// loses a role, and thus cancels this call too. The credential is checked again here, since it might have been revoked while
    /// a slow request body arrived.
    pub(super) fn register_call(&self, caller: &Caller) -> Result<ConnectionGuard, Problem> {
        let registration = self.connections.register(Some(&caller.peer)).ok_or_else(too_many_connections)?;
        self.check_credential_still_valid(caller).map(|()| registration)
    }

    /// Waits until a call must be cancelled, and returns the reason.
    pub(super) async fn call_cancelled(&self, caller: &Caller, registration: &ConnectionGuard) -> Problem {
        // The three branches wait for: the caller's removal or loss of a role, the credential's expiry, and the node's shutdown.
        tokio::select! {
            () = registration.cancellation_token().cancelled() => {}
            () = sleep_until_optional(caller.valid_until) => {}
            () = self.tasks.cancellation_token().cancelled() => {}
        }
        self.check_credential_still_valid(caller).err().unwrap_or_else(Problem::interrupted)
    }

    pub(super) fn check_credential_still_valid(&self, caller: &Caller) -> Result<(), Problem> {
        let is_removed = self.api.raft.read(|state| {
            state.key(&caller.peer.spki).is_none_or(|key| key.removed || key.is_suspended(state))
        });
        if is_removed && self.api.is_removed_device(&caller.peer.spki) {
            return Err(device_removed());
        }
        if is_removed || caller.valid_until.is_some_and(|until| until <= Instant::now()) {
            return Err(invalid_credential());
        }
        Ok(())
    }

    pub(super) fn whoami(&self, caller: &Caller) -> Value {
        let actor = &caller.peer.actor;
        let roles = self.api.raft.read(|state| user::roles_to_proto(Roles::of(state, actor)));
        let (method_name, device) = match caller.auth_method {
            AuthMethod::Certificate => ("certificate", String::new()),
            AuthMethod::Token => ("token", String::new()),
            AuthMethod::Device => ("device", bearer::short_id(&caller.peer.spki).to_string()),
        };
        json!({
            "name": if let Actor::User(name) = actor { name.to_string() } else { actor.to_string() },
            "roles": {"global": roles.global, "projects": roles.projects},
            "through": method_name,
            "device": device,
            // Only after single sign-on: until when this browser may add a channel or confirm a command line.
            "recent_until_unix_ms": self.api.raft.read(|state| Some(state.key(&caller.peer.spki)?.recent_until()?.0)),
            "version": env!("CARGO_PKG_VERSION"),
            // A hash of the web UI's files, by which an open page notices that it is outdated.
            "page": files::version(),
            "time_unix_ms": self.api.clock.now().0,
        })
    }

    /// Exchanges the secret of a login link for a device cookie.
    pub(super) async fn login(&self, body: &[u8]) -> Result<Response, Problem> {
        #[derive(Deserialize)]
        struct Login {
            secret: String,
        }
        let Login { secret } = super::json::parse(body)?;
        let Some(browser_port) = &self.browser_port else {
            return Err(unauthenticated("login links do not work on this port", LOGIN_HINT));
        };
        let link_used_error = || {
            unauthenticated(
                "this link was used already, or has expired",
                "run `stratavore ui --phone` for a new one",
            )
        };
        let link_holder = if is_well_formed_secret(&secret) {
            self.api.find_secret_holder(BearerKind::Link, &secret).await?
        } else {
            None
        };
        let link_holder = link_holder.ok_or_else(link_used_error)?;
        let device_secret = new_secret()?;
        match self.api.admit_device(&link_holder, &device_secret).await {
            Err(ApiError::Rejected(rejected)) if rejected.code == Code::TokenUsed => Err(link_used_error()),
            Err(error) => Err(error.into()),
            Ok(()) => {
                let cookie = browser_port.cookie_header(&device_secret, DEVICE_LIFETIME_MS / 1000);
                // The web UI expects a second secret in the field `key`. Only the local proxy of `stratavore ui` uses such a
                // secret, so the node sends an empty one.
                Ok((cookie, [(header::CONTENT_TYPE, JSON)], r#"{"key":""}"#).into_response())
            }
        }
    }

    pub(super) async fn logout(&self, caller: &Caller) -> Result<Response, Problem> {
        let Some(browser_port) =
            self.browser_port.as_ref().filter(|_| caller.auth_method == AuthMethod::Device)
        else {
            return Err(Problem::bad_argument(
                "",
                "only a browser can log out",
                "to revoke a token, run `stratavore token revoke`",
            ));
        };
        let (request_id, device) =
            (Uuid::new_v4().to_string(), bearer::short_id(&caller.peer.spki).to_string());
        let authorized = self.api.authorize(&caller.peer, "remove_device").await?;
        self.api.remove_device(authorized, RemoveDeviceRequest { request_id, device }).await?;
        // A lifetime of 0 makes the browser delete the cookie.
        Ok((browser_port.cookie_header("", 0), [(header::CONTENT_TYPE, JSON)], "{}").into_response())
    }
}

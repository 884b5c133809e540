//! Authenticates HTTP requests, and refuses cross-site requests from browsers. A caller proves its identity with a client certificate, an
//! API token, or the cookie of a device. A device is a browser that a person has admitted with a single-use login link.

use std::net::SocketAddr;

use axum::response::{IntoResponse, Response};
use data_encoding::HEXLOWER;
use http::header;
use http::request::Parts;
use serde::Deserialize;
use serde_json::{Value, json};
use stratavore_model::bearer::{self, BearerKind, DEVICE_MS};
use stratavore_model::role::Roles;
use stratavore_model::{Actor, Code};
use stratavore_proto::v1::RemoveDeviceRequest;
use tokio::time::{Duration, Instant};
use uuid::Uuid;

use super::connection::{Connection, node_is_full, sleep_until_optional};
use super::reply::{JSON, Problem};
use super::{Web, files, header_text};
use crate::api::bearers::Holder;
use crate::api::error::{ApiError, Kind};
use crate::convert::{id, user};
use crate::identity::admission::{ConnectionGuard, Peer};

/// Prefix of an API token, so that people and scanners recognize one.
const TOKEN_PREFIX: &str = "sva1.";
const SECRET_BYTES: usize = 32;

/// The settings of the port for browsers, which the section `web` of the configuration opens. The API port has none.
pub(super) struct Site {
    /// `https://HOST[:PORT]`.
    pub(super) origin: String,
    pub(super) listen: SocketAddr,
    /// Serves the pages on which people answer a question from a link in a notification.
    pub(super) answers: axum::Router,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AuthMethod {
    Certificate,
    Token,
    Device,
}

#[derive(Debug, Clone)]
pub(super) struct Caller {
    /// The caller's identity, and the hash of its key or secret.
    pub(super) peer: Peer,
    pub(super) through: AuthMethod,
    /// When the token or cookie expires; `None` for a certificate.
    pub(super) until: Option<Instant>,
}

fn host(parts: &Parts) -> &str {
    parts.uri.authority().map_or_else(|| header_text(parts, header::HOST), http::uri::Authority::as_str)
}

impl Site {
    /// Refuses a `Host` header that is not ours, to prevent DNS rebinding: an attacker could point a domain at this server, and the
    /// attacker's pages would then be same-origin with ours. An IP address with our port is accepted, since some reverse proxies send
    /// that, and an attacker's page cannot have such an address as its origin.
    pub(super) fn check_host(&self, parts: &Parts) -> Result<(), Problem> {
        let name = |authority: &str| {
            authority.parse::<http::uri::Authority>().ok().map(|parsed| parsed.host().to_lowercase())
        };
        let own_name = self.origin.split_once("://").and_then(|(_, authority)| name(authority));
        let is_own_address = host(parts).parse().is_ok_and(|at: SocketAddr| at.port() == self.listen.port());
        let is_own_name = |asked: String| asked == "localhost" || Some(&asked) == own_name.as_ref();
        if is_own_address || name(host(parts)).is_some_and(is_own_name) {
            return Ok(());
        }
        let next = "use the address in web.url; a reverse proxy has to pass on the Host header";
        Err(Problem::new(
            Kind::PermissionDenied,
            "foreign_host",
            "this server does not go by that name",
            next,
        ))
    }

    fn is_https(&self) -> bool {
        self.origin.starts_with("https:")
    }

    /// With the prefix `__Host-`, browsers do not let other hosts of the same domain set the cookie.
    fn cookie_name(&self) -> &'static str {
        if self.is_https() { "__Host-stratavore" } else { "stratavore" }
    }

    fn set_cookie(&self, secret: &str, seconds: u64) -> [(header::HeaderName, String); 1] {
        let (name, secure) = (self.cookie_name(), if self.is_https() { "; Secure" } else { "" });
        [(
            header::SET_COOKIE,
            format!("{name}={secret}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}"),
        )]
    }

    fn cookie<'a>(&self, parts: &'a Parts) -> Option<&'a str> {
        let lines = parts.headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
        let mut pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
        pairs.find(|(name, _)| *name == self.cookie_name()).map(|(_, secret)| secret)
    }
}

/// Refuses a request that a page of another site has made. Browsers attach cookies and certificates to such requests too, but reveal
/// their source in `Origin` and `Sec-Fetch-Site`.
pub(super) fn check_origin(parts: &Parts, site: Option<&Site>) -> Result<(), Problem> {
    let own = site.map_or_else(|| format!("https://{}", host(parts)), |site| site.origin.clone());
    let is_own = parts.headers.get(header::ORIGIN).is_none_or(|origin| origin.as_bytes() == own.as_bytes());
    if is_own && matches!(header_text(parts, "sec-fetch-site"), "" | "same-origin" | "none") {
        return Ok(());
    }
    let message = "pages of other sites may not call this API";
    Err(Problem::new(Kind::PermissionDenied, "foreign_origin", message, &format!("open the page at {own}")))
}

/// Whether the text has the form of a secret. Anything else is refused without a lookup.
fn is_secret(digits: &str) -> bool {
    digits.len() == 2 * SECRET_BYTES && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

fn unauthenticated(message: &str, next: &str) -> Problem {
    Problem::new(Kind::Unauthenticated, "unauthenticated", message, next)
}

fn no_longer_admitted() -> Problem {
    unauthenticated("this token or device is unknown, revoked or expired", LOGIN_HINT)
}

const LOGIN_HINT: &str = "browser: `stratavore ui`; phone: `stratavore ui --phone`; program: `stratavore token create --role api --as ROLE`";

impl Web {
    /// Authenticates a request. A token takes precedence over a certificate, so that a client that sends both acts as the token's user.
    pub(super) async fn identify(&self, parts: &Parts, connection: &Connection) -> Result<Caller, Problem> {
        let cookie = self.site.as_ref().and_then(|site| site.cookie(parts));
        // Ignore schemes other than `Bearer`, since they belong to a reverse proxy's own login.
        let token = header_text(parts, header::AUTHORIZATION).split_once(' ');
        let token =
            token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.trim());
        let (through, holder) = match (token, connection.certified(), cookie) {
            (Some(token), ..) if token.strip_prefix(TOKEN_PREFIX).is_some_and(is_secret) => {
                (AuthMethod::Token, self.api.holder(BearerKind::Token, token).await?)
            }
            (None, Some(peer), _) => {
                return Ok(Caller { peer: peer.clone(), through: AuthMethod::Certificate, until: None });
            }
            (_, None, Some(secret)) if is_secret(secret) => {
                (AuthMethod::Device, self.api.holder(BearerKind::Device, secret).await?)
            }
            (None, None, None) => {
                return Err(unauthenticated("the request has no certificate, token or cookie", LOGIN_HINT));
            }
            _ => return Err(no_longer_admitted()),
        };
        // The holder is the user to whom the secret belongs. There is none if the secret is not valid.
        let Holder { peer, expires_at } = holder.ok_or_else(no_longer_admitted)?;
        let time_left = Duration::from_millis(expires_at.0.saturating_sub(self.api.clock.now().0));
        let caller = Caller { peer, through, until: Some(Instant::now() + time_left) };
        connection.register_caller(&caller, &self.connections)?;
        Ok(caller)
    }

    /// Registers a call as if it were a connection, so that the node cancels it when the caller is removed or loses a role. The caller's
    /// identity is checked again, since it may have been revoked while a slow request body arrived.
    pub(super) fn register_call(&self, caller: &Caller) -> Result<ConnectionGuard, Problem> {
        let registration = self.connections.register(Some(&caller.peer)).ok_or_else(node_is_full)?;
        self.check_still_admitted(caller).map(|()| registration)
    }

    /// Waits until a call must be cancelled, and returns the reason.
    pub(super) async fn call_cancelled(&self, caller: &Caller, registration: &ConnectionGuard) -> Problem {
        tokio::select! {
            () = registration.token().cancelled() => {}
            () = sleep_until_optional(caller.until) => {}
            () = self.tasks.token().cancelled() => {}
        }
        self.check_still_admitted(caller).err().unwrap_or_else(Problem::interrupted)
    }

    fn check_still_admitted(&self, caller: &Caller) -> Result<(), Problem> {
        let is_removed =
            self.api.raft.read(|state| state.key(&caller.peer.spki).is_none_or(|key| key.removed));
        if is_removed || caller.until.is_some_and(|until| until <= Instant::now()) {
            return Err(no_longer_admitted());
        }
        Ok(())
    }

    pub(super) fn whoami(&self, caller: &Caller) -> Value {
        let actor = &caller.peer.actor;
        let roles = self.api.raft.read(|state| user::roles_to_proto(Roles::of(state, actor)));
        let (through, device) = match caller.through {
            AuthMethod::Certificate => ("certificate", String::new()),
            AuthMethod::Token => ("token", String::new()),
            AuthMethod::Device => ("device", bearer::id_of(&caller.peer.spki).to_string()),
        };
        json!({
            "name": if let Actor::User(name) = actor { name.to_string() } else { actor.to_string() },
            "roles": {"global": roles.global, "projects": roles.projects},
            "through": through,
            "device": device,
            "version": env!("CARGO_PKG_VERSION"),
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
        let Some(site) = &self.site else {
            return Err(unauthenticated("login links do not work on this port", LOGIN_HINT));
        };
        let link_used_error = || {
            unauthenticated(
                "this link was used already, or has expired",
                "run `stratavore ui --phone` for a new one",
            )
        };
        let link = if is_secret(&secret) { self.api.holder(BearerKind::Link, &secret).await? } else { None };
        let link = link.ok_or_else(link_used_error)?;
        let device_secret =
            id::random::<SECRET_BYTES>().map_err(|error| ApiError::Internal(error.to_string()))?;
        let device_secret = HEXLOWER.encode(&device_secret);
        match self.api.admit_device(&link, &device_secret).await {
            Err(ApiError::Rejected(rejected)) if rejected.code == Code::TokenUsed => Err(link_used_error()),
            Err(error) => Err(error.into()),
            Ok(()) => {
                let cookie = site.set_cookie(&device_secret, DEVICE_MS / 1000);
                Ok((cookie, [(header::CONTENT_TYPE, JSON)], r#"{"key":""}"#).into_response())
            }
        }
    }

    pub(super) async fn logout(&self, caller: &Caller) -> Result<Response, Problem> {
        let Some(site) = self.site.as_ref().filter(|_| caller.through == AuthMethod::Device) else {
            return Err(Problem::bad_argument(
                "",
                "only a browser can log out",
                "end a token with `stratavore token revoke`",
            ));
        };
        let (request_id, device) = (Uuid::new_v4().to_string(), bearer::id_of(&caller.peer.spki).to_string());
        let who = self.api.authorize(&caller.peer, "remove_device").await?;
        self.api.remove_device(who, RemoveDeviceRequest { request_id, device }).await?;
        // A lifetime of 0 makes the browser delete the cookie.
        Ok((site.set_cookie("", 0), [(header::CONTENT_TYPE, JSON)], "{}").into_response())
    }
}

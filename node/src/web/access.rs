//! Authenticates HTTP requests, and detects cross-site requests from browsers.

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

use super::connection::{Connection, node_is_full, reached};
use super::reply::{JSON, Problem};
use super::{Web, files, text};
use crate::api::bearers::Holder;
use crate::api::error::{ApiError, Kind};
use crate::convert::{id, user};
use crate::identity::admission::{ConnectionPlace, Peer};

/// Prefix of an API token, so that people and scanners recognize one.
const TOKEN_PREFIX: &str = "sva1.";
const SECRET_BYTES: usize = 32;

/// The extra settings of the port of the section `web`, which the API port does not have.
pub(super) struct Site {
    /// `https://HOST[:PORT]`.
    pub(super) origin: String,
    pub(super) listen: SocketAddr,
    /// The pages behind the links in messages.
    pub(super) answers: axum::Router,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Through {
    Certificate,
    Token,
    Device,
}

#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub(super) peer: Peer,
    pub(super) through: Through,
    /// When the secret expires.
    pub(super) until: Option<Instant>,
}

fn host(parts: &Parts) -> &str {
    parts.uri.authority().map_or_else(|| text(parts, header::HOST), http::uri::Authority::as_str)
}

impl Site {
    /// A third party's host name that resolves here would make their pages same-origin with ours. Reverse proxies pass on the name that
    /// the browser used, or write the address that they dial, and no page can hide behind an address.
    pub(super) fn check_host(&self, parts: &Parts) -> Result<(), Problem> {
        let name = |authority: &str| {
            authority.parse::<http::uri::Authority>().ok().map(|at| at.host().to_lowercase())
        };
        let own = self.origin.split_once("://").and_then(|(_, authority)| name(authority));
        let is_dialled = host(parts).parse().is_ok_and(|at: SocketAddr| at.port() == self.listen.port());
        if is_dialled
            || name(host(parts)).is_some_and(|asked| asked == "localhost" || Some(&asked) == own.as_ref())
        {
            return Ok(());
        }
        let next = "use the address in web.url; a reverse proxy has to pass on the header Host";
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

    /// The prefix keeps neighbouring host names from setting it.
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

/// Browsers send cookies and certificates regardless of which page makes the request, and name that page.
pub(super) fn check_origin(parts: &Parts, site: Option<&Site>) -> Result<(), Problem> {
    let own = site.map_or_else(|| format!("https://{}", host(parts)), |site| site.origin.clone());
    let is_own = parts.headers.get(header::ORIGIN).is_none_or(|origin| origin.as_bytes() == own.as_bytes());
    if is_own && matches!(text(parts, "sec-fetch-site"), "" | "same-origin" | "none") {
        return Ok(());
    }
    let message = "pages of other sites may not call this API";
    Err(Problem::new(Kind::PermissionDenied, "foreign_origin", message, &format!("open the page at {own}")))
}

/// Only text of this form is looked up.
fn is_secret(digits: &str) -> bool {
    digits.len() == 2 * SECRET_BYTES && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

fn unknown(message: &str, next: &str) -> Problem {
    Problem::new(Kind::Unauthenticated, "unauthenticated", message, next)
}

fn no_longer_admitted() -> Problem {
    unknown("this token or device is unknown, revoked or expired", HOW_TO_GET_IN)
}

const HOW_TO_GET_IN: &str = "browser: `stratavore ui`; telephone: `stratavore ui --phone`; program: `stratavore token create --role api --as ROLE`";

impl Web {
    /// A token takes precedence over the certificate, so that `curl` with both does what it says.
    pub(super) async fn identify(&self, parts: &Parts, connection: &Connection) -> Result<Caller, Problem> {
        let cookie = self.site.as_ref().and_then(|site| site.cookie(parts));
        // Other schemes are a reverse proxy's own login.
        let token = text(parts, header::AUTHORIZATION).split_once(' ');
        let token =
            token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.trim());
        let (through, holder) = match (token, connection.certified(), cookie) {
            (Some(token), ..) if token.strip_prefix(TOKEN_PREFIX).is_some_and(is_secret) => {
                (Through::Token, self.api.holder(BearerKind::Token, token).await?)
            }
            (None, Some(peer), _) => {
                return Ok(Caller { peer: peer.clone(), through: Through::Certificate, until: None });
            }
            (_, None, Some(secret)) if is_secret(secret) => {
                (Through::Device, self.api.holder(BearerKind::Device, secret).await?)
            }
            (None, None, None) => {
                return Err(unknown("the request has no certificate, token or cookie", HOW_TO_GET_IN));
            }
            _ => return Err(no_longer_admitted()),
        };
        let Holder { peer, expires_at } = holder.ok_or_else(no_longer_admitted)?;
        let left = Duration::from_millis(expires_at.0.saturating_sub(self.api.clock.now().0));
        let caller = Caller { peer, through, until: Some(Instant::now() + left) };
        connection.proved(&caller, &self.connections)?;
        Ok(caller)
    }

    /// Registers one call among the node's connections, so that it is cut like them. The caller may have sent the body slowly, so its
    /// identity is checked again.
    pub(super) fn enter(&self, caller: &Caller) -> Result<ConnectionPlace, Problem> {
        let place = self.connections.enter(Some(&caller.peer)).ok_or_else(node_is_full)?;
        self.check_still_admitted(caller).map(|()| place)
    }

    /// Resolves when a call must end, with the reason.
    pub(super) async fn cut_off(&self, caller: &Caller, place: &ConnectionPlace) -> Problem {
        tokio::select! {
            () = place.token().cancelled() => {}
            () = reached(caller.until) => {}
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
            Through::Certificate => ("certificate", String::new()),
            Through::Token => ("token", String::new()),
            Through::Device => ("device", bearer::id_of(&caller.peer.spki).to_string()),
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

    /// Trades the secret of a link for a cookie.
    pub(super) async fn login(&self, body: &[u8]) -> Result<Response, Problem> {
        #[derive(Deserialize)]
        struct Login {
            secret: String,
        }
        let Login { secret } = super::json::parse(body)?;
        let Some(site) = &self.site else {
            return Err(unknown("this port admits no browser by a link", HOW_TO_GET_IN));
        };
        let spent = || {
            unknown("this link was used already, or has expired", "run `stratavore ui --phone` for a new one")
        };
        let link = if is_secret(&secret) { self.api.holder(BearerKind::Link, &secret).await? } else { None };
        let link = link.ok_or_else(spent)?;
        let own = id::random::<SECRET_BYTES>().map_err(|error| ApiError::Internal(error.to_string()))?;
        let own = HEXLOWER.encode(&own);
        match self.api.admit_device(&link, &own).await {
            Err(ApiError::Rejected(lost)) if lost.code == Code::TokenUsed => Err(spent()),
            Err(error) => Err(error.into()),
            Ok(()) => {
                let cookie = site.set_cookie(&own, DEVICE_MS / 1000);
                Ok((cookie, [(header::CONTENT_TYPE, JSON)], r#"{"key":""}"#).into_response())
            }
        }
    }

    pub(super) async fn logout(&self, caller: &Caller) -> Result<Response, Problem> {
        let Some(site) = self.site.as_ref().filter(|_| caller.through == Through::Device) else {
            return Err(Problem::bad(
                "",
                "only a browser can log out",
                "end a token with `stratavore token revoke`",
            ));
        };
        let (request_id, device) = (Uuid::new_v4().to_string(), bearer::id_of(&caller.peer.spki).to_string());
        let who = self.api.authorize(&caller.peer, "remove_device").await?;
        self.api.remove_device(who, RemoveDeviceRequest { request_id, device }).await?;
        Ok((site.set_cookie("", 0), [(header::CONTENT_TYPE, JSON)], "{}").into_response())
    }
}

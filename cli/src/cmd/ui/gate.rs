//! Access control for the local proxy of `stratavore ui`. Every user of this machine and every page in the browser can connect to the
//! proxy's port, so only a browser that has opened a one-time login link is admitted.
//!
//! The browser exchanges the link for two secrets, a cookie and a key, and must send both with every API request. The cookie alone would
//! leak: browsers send a cookie of 127.0.0.1 to every port there, including other users' servers. The key is in the page's storage, which
//! is private to this port. The key alone would not do either: scripts can read it, while they cannot read the cookie.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::SocketAddr;

use http::request::Parts;
use http::{StatusCode, header};

use crate::token::{new_secret, sha256};

/// At most this many unused links, and this many admitted browsers, are remembered. The oldest is dropped first.
const SECRETS_MAX: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    /// A machine-readable word.
    pub(super) reason: &'static str,
    pub(super) message: &'static str,
    /// What the user should do next.
    pub(super) next: &'static str,
}

const NEW_LINK: &str = "press Enter where `stratavore ui` runs, and open the link that it prints";

const fn unauthenticated(message: &'static str) -> Refusal {
    Refusal { status: StatusCode::UNAUTHORIZED, reason: "unauthenticated", message, next: NEW_LINK }
}

const fn forbidden(reason: &'static str, message: &'static str) -> Refusal {
    Refusal {
        status: StatusCode::FORBIDDEN,
        reason,
        message,
        next: "open the link that `stratavore ui` prints",
    }
}

/// The valid links and the admitted browsers. Only hashes of their secrets are stored, so the timing of a comparison reveals nothing.
#[derive(Debug)]
pub(super) struct Gate {
    /// The proxy's port.
    port: u16,
    links: RefCell<VecDeque<[u8; 32]>>,
    /// The hash of `COOKIE.KEY` for each admitted browser.
    browsers: RefCell<VecDeque<[u8; 32]>>,
}

fn insert_secret(list: &RefCell<VecDeque<[u8; 32]>>, secret: &str) {
    let mut list = list.borrow_mut();
    list.push_front(sha256(secret));
    list.truncate(SECRETS_MAX);
}

/// Removes a secret from the list, and returns whether it was in it.
fn remove_secret(list: &RefCell<VecDeque<[u8; 32]>>, secret: &str) -> bool {
    let (mut list, hash) = (list.borrow_mut(), sha256(secret));
    list.iter().position(|kept| *kept == hash).and_then(|at| list.remove(at)).is_some()
}

fn header_text(parts: &Parts, name: impl header::AsHeaderName) -> &str {
    parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl Gate {
    pub(super) fn new(port: u16) -> Self {
        Self { port, links: RefCell::default(), browsers: RefCell::default() }
    }

    /// Creates a one-time login link. The secret is in the URL's fragment, which browsers do not send in requests.
    pub(super) fn new_link(&self) -> String {
        let secret = new_secret();
        insert_secret(&self.links, &secret);
        format!("http://127.0.0.1:{}/#login={secret}", self.port)
    }

    /// Refuses other host names, because any site can point its DNS name at 127.0.0.1. The port is not checked: it may differ behind `ssh
    /// -L`.
    pub(super) fn check_host(parts: &Parts) -> Result<(), Refusal> {
        let host = header_text(parts, header::HOST).parse::<http::uri::Authority>();
        if host.is_ok_and(|host| matches!(host.host(), "127.0.0.1" | "localhost")) {
            return Ok(());
        }
        Err(forbidden("foreign_host", "this server does not go by that name"))
    }

    /// Refuses requests that a page of another origin has caused.
    pub(super) fn check_origin(parts: &Parts) -> Result<(), Refusal> {
        let own_origin = format!("http://{}", header_text(parts, header::HOST));
        let is_own =
            parts.headers.get(header::ORIGIN).is_none_or(|origin| origin.as_bytes() == own_origin.as_bytes());
        if is_own && matches!(header_text(parts, "sec-fetch-site"), "" | "same-origin" | "none") {
            return Ok(());
        }
        Err(forbidden("foreign_origin", "pages of other sites may not call this API"))
    }

    /// Exchanges a link's secret for credentials. Returns the value of the `Set-Cookie` header, and the key.
    pub(super) fn login(&self, secret: &str, client: SocketAddr) -> Result<(String, String), Refusal> {
        // The link is a command-line argument of the browser, so another user could read it in the process list and use it first.
        if is_from_another_user(client.port(), self.port) {
            return Err(forbidden("foreign_user", "this page is for the user who started `stratavore ui`"));
        }
        if !remove_secret(&self.links, secret) {
            return Err(unauthenticated("this link was used already"));
        }
        let (cookie, key) = (new_secret(), new_secret());
        insert_secret(&self.browsers, &format!("{cookie}.{key}"));
        Ok((format!("stratavore-{}={cookie}; Path=/; HttpOnly; SameSite=Strict", self.port), key))
    }

    /// The credentials in a request, as `COOKIE.KEY`. The key may be in the query, because a WebSocket cannot set headers.
    fn credentials(&self, parts: &Parts) -> String {
        let name = format!("stratavore-{}=", self.port);
        let cookie =
            header_text(parts, header::COOKIE).split(';').find_map(|pair| pair.trim().strip_prefix(&name));
        let in_query =
            parts.uri.query().and_then(|query| query.split('&').find_map(|pair| pair.strip_prefix("key=")));
        format!(
            "{}.{}",
            cookie.unwrap_or_default(),
            in_query.unwrap_or_else(|| header_text(parts, "stratavore-key"))
        )
    }

    pub(super) fn check_admitted(&self, parts: &Parts) -> Result<(), Refusal> {
        let is_admitted = self.browsers.borrow().contains(&sha256(&self.credentials(parts)));
        if is_admitted { Ok(()) } else { Err(unauthenticated("this browser is not admitted")) }
    }

    pub(super) fn logout(&self, parts: &Parts) {
        remove_secret(&self.browsers, &self.credentials(parts));
    }
}

/// Whether another Unix user owns the client socket of the connection between these two local ports. Only Linux reveals this. Root is
/// accepted: port forwarders run as root, and root can read the user's certificate anyway.
fn is_from_another_user(from: u16, to: u16) -> bool {
    let own_uid = rustix::process::geteuid().as_raw();
    let tables =
        ["/proc/net/tcp", "/proc/net/tcp6"].map(|file| std::fs::read_to_string(file).unwrap_or_default());
    tables.iter().flat_map(|table| owners(table, from, to)).any(|owner| owner != own_uid && owner != 0)
}

/// The user ids of the sockets from port `from` to port `to`, in a table with the format of `/proc/net/tcp`.
fn owners(table: &str, from: u16, to: u16) -> impl Iterator<Item = u32> {
    let (from, to) = (format!(":{from:04X}"), format!(":{to:04X}"));
    table.lines().filter_map(move |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, _, _, _, _, owner, ..] if local.ends_with(&from) && remote.ends_with(&to) => {
            owner.parse().ok()
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_of_the_client_socket_is_found() {
        let table = "sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode\n\
                     0: 0100007F:1F90 0100007F:C000 01 00000000:00000000 00:00000000 00000000 1000 0 1\n\
                     1: 0100007F:C000 0100007F:1F90 01 00000000:00000000 00:00000000 00000000 1001 0 2\n";
        assert_eq!(owners(table, 0xC000, 8080).collect::<Vec<_>>(), [1001]);
    }
}

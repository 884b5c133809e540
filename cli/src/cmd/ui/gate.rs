//! Access control for the proxy. Its port is open to every user of this machine, and to every page in the browser.
//!
//! A link is exchanged once for a cookie and a key. Browsers send a cookie of 127.0.0.1 to every port there, and so to other users'
//! servers; the key is kept in the page's storage, which is private to this port, and scripts cannot read the cookie.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::SocketAddr;

use http::request::Parts;
use http::{StatusCode, header};

use crate::token::{new_secret, sha256};

/// Unused links, and admitted browsers. The oldest goes when there are more.
const KEPT: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    pub(super) reason: &'static str,
    pub(super) message: &'static str,
    pub(super) next: &'static str,
}

const NEW_LINK: &str = "press Enter where `stratavore ui` runs, and open the link that it prints";

const fn unknown(message: &'static str) -> Refusal {
    Refusal { status: StatusCode::UNAUTHORIZED, reason: "unauthenticated", message, next: NEW_LINK }
}

const fn foreign(reason: &'static str, message: &'static str) -> Refusal {
    Refusal {
        status: StatusCode::FORBIDDEN,
        reason,
        message,
        next: "open the link that `stratavore ui` prints",
    }
}

/// Hashes are kept, so that the time of a comparison says nothing about a secret.
#[derive(Debug)]
pub(super) struct Gate {
    port: u16,
    links: RefCell<VecDeque<[u8; 32]>>,
    browsers: RefCell<VecDeque<[u8; 32]>>,
}

fn keep(list: &RefCell<VecDeque<[u8; 32]>>, secret: &str) {
    let mut list = list.borrow_mut();
    list.push_front(sha256(secret));
    list.truncate(KEPT);
}

/// Whether it was there.
fn take(list: &RefCell<VecDeque<[u8; 32]>>, secret: &str) -> bool {
    let (mut list, hash) = (list.borrow_mut(), sha256(secret));
    list.iter().position(|kept| *kept == hash).and_then(|at| list.remove(at)).is_some()
}

fn text(parts: &Parts, name: impl header::AsHeaderName) -> &str {
    parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl Gate {
    pub(super) fn new(port: u16) -> Self {
        Self { port, links: RefCell::default(), browsers: RefCell::default() }
    }

    /// The secret comes after `#`, which browsers never send.
    pub(super) fn new_link(&self) -> String {
        let secret = new_secret();
        keep(&self.links, &secret);
        format!("http://127.0.0.1:{}/#login={secret}", self.port)
    }

    /// Anyone can point a DNS name at 127.0.0.1. The port may differ, behind `ssh -L`.
    pub(super) fn check_host(parts: &Parts) -> Result<(), Refusal> {
        let host = text(parts, header::HOST).parse::<http::uri::Authority>();
        if host.is_ok_and(|host| matches!(host.host(), "127.0.0.1" | "localhost")) {
            return Ok(());
        }
        Err(foreign("foreign_host", "this server does not go by that name"))
    }

    pub(super) fn check_origin(parts: &Parts) -> Result<(), Refusal> {
        let own = format!("http://{}", text(parts, header::HOST));
        let is_own =
            parts.headers.get(header::ORIGIN).is_none_or(|origin| origin.as_bytes() == own.as_bytes());
        if is_own && matches!(text(parts, "sec-fetch-site"), "" | "same-origin" | "none") {
            return Ok(());
        }
        Err(foreign("foreign_origin", "pages of other sites may not call this API"))
    }

    /// The header that sets the cookie, and the key.
    pub(super) fn login(&self, secret: &str, from: SocketAddr) -> Result<(String, String), Refusal> {
        // The link is a command-line argument of the browser, so other users can see it and use it first.
        if is_another_users(from.port(), self.port) {
            return Err(foreign("foreign_user", "this page is for the user who started `stratavore ui`"));
        }
        if !take(&self.links, secret) {
            return Err(unknown("this link was used already"));
        }
        let (cookie, key) = (new_secret(), new_secret());
        keep(&self.browsers, &format!("{cookie}.{key}"));
        Ok((format!("stratavore-{}={cookie}; Path=/; HttpOnly; SameSite=Strict", self.port), key))
    }

    fn shown(&self, parts: &Parts) -> String {
        let name = format!("stratavore-{}=", self.port);
        let cookie = text(parts, header::COOKIE).split(';').find_map(|pair| pair.trim().strip_prefix(&name));
        let in_query =
            parts.uri.query().and_then(|query| query.split('&').find_map(|pair| pair.strip_prefix("key=")));
        format!(
            "{}.{}",
            cookie.unwrap_or_default(),
            in_query.unwrap_or_else(|| text(parts, "stratavore-key"))
        )
    }

    pub(super) fn check_admitted(&self, parts: &Parts) -> Result<(), Refusal> {
        let is_admitted = self.browsers.borrow().contains(&sha256(&self.shown(parts)));
        if is_admitted { Ok(()) } else { Err(unknown("this browser is not admitted")) }
    }

    pub(super) fn logout(&self, parts: &Parts) {
        take(&self.browsers, &self.shown(parts));
    }
}

/// Only Linux reveals this. Root is let through: port forwarders run as root, and it can read the certificate anyway.
fn is_another_users(from: u16, to: u16) -> bool {
    let own = rustix::process::geteuid().as_raw();
    let tables =
        ["/proc/net/tcp", "/proc/net/tcp6"].map(|file| std::fs::read_to_string(file).unwrap_or_default());
    tables.iter().flat_map(|table| owners(table, from, to)).any(|owner| owner != own && owner != 0)
}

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
    fn the_owner_is_that_of_the_dialling_end() {
        let table = "sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode\n\
                     0: 0100007F:1F90 0100007F:C000 01 00000000:00000000 00:00000000 00000000 1000 0 1\n\
                     1: 0100007F:C000 0100007F:1F90 01 00000000:00000000 00:00000000 00000000 1001 0 2\n";
        assert_eq!(owners(table, 0xC000, 8080).collect::<Vec<_>>(), [1001]);
    }
}

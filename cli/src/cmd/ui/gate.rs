//! Access control for `stratavore ui`, which runs a local HTTP proxy between the browser and the cluster. Any user of this
//! machine and any web page can connect to the proxy's port, so the proxy admits only a browser that has opened a one-time login
//! link.
//!
//! The browser exchanges the link for two secrets, a cookie and a *key*, and must send both with every API request. The web UI
//! keeps the key in the browser's storage, which is separate for each port. Neither secret would be safe alone:
//!
//! - Browsers send a cookie for 127.0.0.1 to every port on that address, including other users' servers.
//! - Scripts in the page can read the key, although they cannot read the cookie.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::SocketAddr;

use http::request::Parts;
use http::{StatusCode, header};

use crate::token::{new_secret, sha256};

/// The maximum length of each list in [`Gate`]. When a list is full, its oldest entry is dropped.
const SECRETS_MAX: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    /// An error code for programs, such as `foreign_host`.
    pub(super) reason: &'static str,
    pub(super) message: &'static str,
    /// What the user should do next.
    pub(super) next_step: &'static str,
}

const NEW_LINK_ADVICE: &str =
    "press Enter in the terminal that runs `stratavore ui`, and open the link that it prints";

const fn unauthenticated(message: &'static str) -> Refusal {
    Refusal {
        status: StatusCode::UNAUTHORIZED,
        reason: "unauthenticated",
        message,
        next_step: NEW_LINK_ADVICE,
    }
}

const fn forbidden(reason: &'static str, message: &'static str) -> Refusal {
    Refusal {
        status: StatusCode::FORBIDDEN,
        reason,
        message,
        next_step: "open the link that `stratavore ui` prints",
    }
}

/// The valid links and the admitted browsers. Only hashes of their secrets are stored, so the timing of a comparison reveals nothing.
#[derive(Debug)]
pub(super) struct Gate {
    /// The proxy's port.
    port: u16,
    /// The hash of the secret of each unused link.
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
    list.iter().position(|stored| *stored == hash).and_then(|at| list.remove(at)).is_some()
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

    /// Refuses a request unless its `Host` header names 127.0.0.1 or localhost. Otherwise any web site could reach the proxy by
    /// pointing its own DNS name at 127.0.0.1. The port is not checked, because SSH port forwarding can change it.
    pub(super) fn check_host(parts: &Parts) -> Result<(), Refusal> {
        let host = header_text(parts, header::HOST).parse::<http::uri::Authority>();
        if host.is_ok_and(|host| matches!(host.host(), "127.0.0.1" | "localhost")) {
            return Ok(());
        }
        Err(forbidden("foreign_host", "this server accepts only the host names 127.0.0.1 and localhost"))
    }

    /// Refuses requests that a page of another origin has caused.
    pub(super) fn check_origin(parts: &Parts) -> Result<(), Refusal> {
        let own_origin = format!("http://{}", header_text(parts, header::HOST));
        let is_own_origin =
            parts.headers.get(header::ORIGIN).is_none_or(|origin| origin.as_bytes() == own_origin.as_bytes());
        if is_own_origin && matches!(header_text(parts, "sec-fetch-site"), "" | "same-origin" | "none") {
            return Ok(());
        }
        Err(forbidden("foreign_origin", "pages of other sites may not call this API"))
    }

    /// Exchanges a link's secret for credentials. Returns the value of the `Set-Cookie` header, and the key.
    pub(super) fn login(&self, secret: &str, client: SocketAddr) -> Result<(String, String), Refusal> {
        // The link is passed to the browser as a command-line argument, so another user could read it in the process list and
        // open it first.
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

    /// The credentials in a request, as `COOKIE.KEY`. The key is accepted in the URL's query as well as in a header, because a
    /// page cannot set headers on a WebSocket request.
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

    /// Identifies the login that a request belongs to.
    pub(super) fn login_id(&self, parts: &Parts) -> [u8; 32] {
        sha256(&self.credentials(parts))
    }

    pub(super) fn check_admitted(&self, parts: &Parts) -> Result<(), Refusal> {
        let is_admitted = self.browsers.borrow().contains(&self.login_id(parts));
        if is_admitted { Ok(()) } else { Err(unauthenticated("this browser is not admitted")) }
    }

    pub(super) fn logout(&self, parts: &Parts) {
        remove_secret(&self.browsers, &self.credentials(parts));
    }
}

const SOCKET_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// Whether this system says who owns a socket. macOS does not.
pub(super) fn can_tell_users_apart() -> bool {
    std::fs::File::open(SOCKET_TABLES[0]).is_ok()
}

/// Whether another Unix user owns the client socket of the local connection between these two ports. It is false unless
/// [`can_tell_users_apart`]. Root does not count as another user: port forwarders run as root, and root can read the user's
/// client certificate for the cluster anyway.
pub(super) fn is_from_another_user(client_port: u16, server_port: u16) -> bool {
    let own_uid = rustix::process::geteuid().as_raw();
    let tables = SOCKET_TABLES.map(|file| std::fs::read_to_string(file).unwrap_or_default());
    tables
        .iter()
        .flat_map(|table| socket_owners(table, client_port, server_port))
        .any(|owner| owner != own_uid && owner != 0)
}

/// The user ids that own the sockets with the local port `client_port` and the remote port `server_port`. `table` has the format
/// of `/proc/net/tcp`.
fn socket_owners(table: &str, client_port: u16, server_port: u16) -> impl Iterator<Item = u32> {
    let (local_suffix, remote_suffix) = (format!(":{client_port:04X}"), format!(":{server_port:04X}"));
    table.lines().filter_map(move |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, _, _, _, _, owner, ..]
            if local.ends_with(&local_suffix) && remote.ends_with(&remote_suffix) =>
        {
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
        assert_eq!(socket_owners(table, 0xC000, 8080).collect::<Vec<_>>(), [1001]);
    }
}

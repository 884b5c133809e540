//! How a person names a machine: as they would to `ssh`.

use std::fmt;
use std::net::Ipv6Addr;

const USAGE: &str = "a machine is [USER@]HOST, as for ssh, and does not start with -";

/// `[USER@]HOST` or `ssh://[USER@]HOST[:PORT]`. It cannot be taken for an option, and means nothing to a shell that ssh's
/// configuration might pass it to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination(String);

impl Destination {
    pub fn parse(text: &str) -> Result<Self, String> {
        let plain = text.strip_prefix("ssh://").unwrap_or(text);
        let (user, host) = plain.rsplit_once('@').map_or((None, plain), |(user, host)| (Some(user), host));
        let is_word = |word: &str, others: &str| {
            !word.is_empty()
                && !word.starts_with('-')
                && word.chars().all(|letter| letter.is_alphanumeric() || others.contains(letter))
        };
        if !is_word(host, "._-+:%[]") || !user.is_none_or(|user| is_word(user, "._-+@")) {
            return Err(USAGE.to_owned());
        }
        if plain.len() < text.len() {
            return match is_word(without_port(host), "._-+:%") {
                true => Ok(Self(text.to_owned())),
                false => Err(USAGE.to_owned()),
            };
        }
        // ssh takes an IPv6 address without its brackets.
        let host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        let without_zone = host.split('%').next().unwrap_or(host);
        if host.contains([':', '[', ']']) && without_zone.parse::<Ipv6Addr>().is_err() {
            return Err(
                "for another port, write ssh://[USER@]HOST:PORT, or set it in ssh's configuration".to_owned()
            );
        }
        if !is_word(host, "._-+:%") {
            return Err(USAGE.to_owned());
        }
        Ok(Self(user.map_or_else(|| host.to_owned(), |user| format!("{user}@{host}"))))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name or address, without user and port.
    pub fn host(&self) -> &str {
        let uri = self.0.strip_prefix("ssh://");
        let host = uri.unwrap_or(&self.0).rsplit('@').next().unwrap_or_default();
        if uri.is_some() { without_port(host) } else { host }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The host of `HOST[:PORT]` or `[IPV6][:PORT]`.
pub fn without_port(address: &str) -> &str {
    match address.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => address.split(':').next().unwrap_or(address),
    }
}

/// The destinations in their order, each once.
pub fn distinct(destinations: &[Destination]) -> Vec<Destination> {
    let mut found = Vec::new();
    for destination in destinations {
        if !found.contains(destination) {
            found.push(destination.clone());
        }
    }
    found
}

//! Chooses the address that a node advertises and the name that a host gets. What the person typed may be an alias that only their
//! own ssh knows.

use std::net::IpAddr;

use stratavore_cli::destination::Destination;

use super::facts::Facts;
use crate::errors::{Failure, Result};

/// The longest name that a cluster accepts for a host.
const NAME_CHARS_MAX: usize = 63;

/// `ssh_host` is what ssh connected to, and `resolved_here` is what that means on this machine.
///
/// A full name outlives a change of address, so it is preferred if both machines agree on its meaning.
pub(super) fn to_advertise(facts: &Facts, ssh_host: &str, resolved_here: &[IpAddr]) -> Result<String> {
    if let Some(address) = facts.reached_at.filter(is_shared) {
        let is_agreed = ssh_host.contains('.')
            && resolved_here.contains(&address)
            && facts.resolved.contains(&address)
            && facts.resolved.iter().all(|other| *other == address);
        return Ok(if is_agreed { ssh_host.to_owned() } else { address.to_string() });
    }
    // ssh came through a tunnel.
    facts.addresses.iter().copied().find(is_shared).map(|address| address.to_string()).ok_or_else(|| {
        Failure::usage("cannot tell at which address others reach it")
            .cause("ssh reaches it through a tunnel or on loopback, and it shows no other address")
            .advise("give --advertise HOST=ADDRESS")
    })
}

/// `ssh_host`, if it is none of the machine's own addresses: something on the way translates it.
pub(super) fn translated<'a>(facts: &Facts, ssh_host: &'a str, resolved_here: &[IpAddr]) -> Option<&'a str> {
    let is_foreign = |address: &IpAddr| {
        is_shared(address) && facts.reached_at != Some(*address) && !facts.addresses.contains(address)
    };
    resolved_here.iter().any(is_foreign).then_some(ssh_host)
}

fn is_shared(address: &IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !address.is_loopback() && !address.is_unspecified() && !is_link_local
}

/// The name by which the person knows the machine, or its own name if they gave an address.
pub(super) fn host_name(destination: &Destination, facts: &Facts) -> String {
    let host = destination.host();
    let is_address = host.contains(':') || host.parse::<IpAddr>().is_ok() || host == "localhost";
    let name = if is_address { facts.hostname.as_str() } else { host };
    let label = name.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let letters = label.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' });
    letters.take(NAME_CHARS_MAX).collect::<String>().trim_matches('-').to_owned()
}

//! Tells public addresses from those that text of a stranger must not lead to (rule X3).

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

/// The networks of companies and homes.
const LAN: [&str; 5] = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"];
/// The host itself, its link, the services that clouds give their machines, and what is no single machine.
const SPECIAL: [&str; 13] = [
    "0.0.0.0/8",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "168.63.129.16",
    "100.100.100.200",
    "192.0.0.0/24",
    "198.18.0.0/15",
    "224.0.0.0/3",
    "fd00:ec2::/32",
    "fd20:ce::254",
    // Teredo and 6to4, which lead to IPv4 addresses.
    "2001::/32",
    "2002::/16",
    "64:ff9b:1::/48",
];

#[derive(Debug, PartialEq, Eq)]
pub enum Scope {
    Public,
    Lan,
    Special,
}

#[must_use]
pub fn canonical(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        // NAT64.
        IpAddr::V6(v6) if is_in_network(ip, "64:ff9b::/96") => {
            Ipv4Addr::from_bits(v6.to_bits() as u32).into()
        }
        ip => ip,
    }
}

#[must_use]
pub fn scope(ip: IpAddr) -> Scope {
    let ip = canonical(ip);
    let is_in = |networks: &[&str]| networks.iter().any(|network| is_in_network(ip, network));
    if is_in(&SPECIAL) {
        Scope::Special
    } else if is_in(&LAN) {
        Scope::Lan
    } else if ip.is_ipv4() || is_in(&["2000::/3"]) {
        Scope::Public
    } else {
        Scope::Special
    }
}

/// A public address of this machine does not count, since it leads past the machine's firewall.
#[must_use]
pub fn is_public(ip: IpAddr) -> bool {
    scope(ip) == Scope::Public && UdpSocket::bind((canonical(ip), 0)).is_err()
}

/// `network` is an address, or `ADDRESS/BITS`.
#[must_use]
pub fn is_in_network(ip: IpAddr, network: &str) -> bool {
    let (base, bits) = network.split_once('/').unwrap_or((network, "128"));
    let Ok(bits) = bits.parse::<u32>() else { return false };
    match (ip, base.parse::<IpAddr>()) {
        (IpAddr::V4(ip), Ok(IpAddr::V4(base))) => {
            (ip.to_bits() ^ base.to_bits()).leading_zeros() >= bits.min(32)
        }
        (IpAddr::V6(ip), Ok(IpAddr::V6(base))) => {
            (ip.to_bits() ^ base.to_bits()).leading_zeros() >= bits.min(128)
        }
        _ => false,
    }
}

//! Which addresses a channel may name. Any developer can make the leader call a URL, and a cloud's metadata service hands the machine's
//! credentials to any caller on that machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use url::{Host, Url};

/// Metadata services outside of the link-local ranges: Alibaba's, Azure's and Amazon's.
const METADATA: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// Why a host is not called.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unreachable {
    #[error("its address is link-local, multicast or that of a cloud's metadata service")]
    Forbidden,
    #[error("its name cannot be resolved")]
    Unknown,
}

fn is_forbidden(address: IpAddr) -> bool {
    match address {
        _ if METADATA.contains(&address) || address.is_multicast() || address.is_unspecified() => true,
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => {
            address.is_unicast_link_local()
                || embedded(address).is_some_and(|inner| is_forbidden(inner.into()))
        }
    }
}

/// The IPv4 address that a mapped or a NAT64 address leads to.
fn embedded(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let [.., a, b, c, d] = address.octets();
    let is_nat64 = address.segments()[..6] == [0x64, 0xff9b, 0, 0, 0, 0];
    address.to_ipv4_mapped().or_else(|| is_nat64.then(|| Ipv4Addr::new(a, b, c, d)))
}

/// The host of a URL. Those of `smtp:` are opaque to the URL parser, so numbers in any spelling are read here.
pub(super) fn host(url: &Url) -> Option<Host> {
    Host::parse(url.host_str()?).ok()
}

/// For an address that is written into the URL; a name is checked whenever it is resolved.
pub(super) fn check(host: &Host) -> Result<(), Unreachable> {
    match host {
        Host::Ipv4(address) if is_forbidden((*address).into()) => Err(Unreachable::Forbidden),
        Host::Ipv6(address) if is_forbidden((*address).into()) => Err(Unreachable::Forbidden),
        _ => Ok(()),
    }
}

/// Callers connect to these very addresses, so a name cannot change between check and call.
pub(super) async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, Unreachable> {
    let found = tokio::net::lookup_host((host, port)).await.map_err(|_| Unreachable::Unknown)?;
    permitted(found.collect())
}

fn permitted(mut addresses: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, Unreachable> {
    addresses.retain(|address| !is_forbidden(address.ip()));
    if addresses.is_empty() { Err(Unreachable::Forbidden) } else { Ok(addresses) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only parses: nothing here opens a connection or asks a name server.
    fn checked(url: &str) -> Result<(), Unreachable> {
        check(&host(&url.parse().unwrap()).unwrap())
    }

    #[test]
    fn link_local_addresses_are_refused_in_every_spelling() {
        let hosts = [
            "169.254.0.7",
            "2851995655",
            "0xa9fe0007",
            "0251.0376.0.7",
            "169.254.7",
            "[fe80::7]",
            "[::ffff:169.254.0.7]",
            "[64:ff9b::a9fe:7]",
            "0.0.0.0",
            "224.0.0.1",
        ];
        for host in hosts {
            for scheme in ["http", "smtp"] {
                assert_eq!(
                    checked(&format!("{scheme}://me@{host}:8/x")),
                    Err(Unreachable::Forbidden),
                    "{host}"
                );
            }
        }
        assert!(METADATA.into_iter().all(is_forbidden));
    }

    #[test]
    fn loopback_and_private_networks_are_allowed() {
        for host in ["127.0.0.1", "[::1]", "10.1.2.3", "192.0.2.1", "[2001:db8::1]", "hooks.example"] {
            assert_eq!(checked(&format!("https://{host}/")), Ok(()), "{host}");
        }
    }

    #[test]
    fn of_the_addresses_of_a_name_only_the_allowed_ones_are_left() {
        let [bad, good] = ["169.254.0.7:1", "192.0.2.1:1"].map(|text| text.parse::<SocketAddr>().unwrap());
        assert_eq!(permitted(vec![bad, good]), Ok(vec![good]));
        assert_eq!(permitted(vec![bad]), Err(Unreachable::Forbidden));
    }
}

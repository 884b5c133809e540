//! Checks the server addresses of notification channels, such as webhooks and e-mail. Any user with the developer role can add a
//! channel, and thereby make the Raft leader connect to a URL of their choice. This module refuses addresses that such a user
//! must not reach. A cloud's metadata service, for example, gives the machine's credentials to any caller on that machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use url::{Host, Url};

/// Behind a proxy, name servers may stay silent about outside names.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Metadata services outside of the link-local ranges: Alibaba's, Azure's and Amazon's.
const METADATA_SERVICES: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// The reason why the node does not connect to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum AddressError {
    #[error("its address is link-local, multicast or that of a cloud's metadata service")]
    Forbidden,
    #[error("its name cannot be resolved")]
    Unresolved,
}

fn is_forbidden(address: IpAddr) -> bool {
    match address {
        _ if METADATA_SERVICES.contains(&address) => true,
        _ if address.is_multicast() || address.is_unspecified() => true,
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => {
            address.is_unicast_link_local()
                || embedded_ipv4(address).is_some_and(|inner| is_forbidden(inner.into()))
        }
    }
}

/// Returns the IPv4 address inside an IPv4-mapped or NAT64 address.
fn embedded_ipv4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let [.., a, b, c, d] = address.octets();
    let is_nat64 = address.segments()[..6] == [0x64, 0xff9b, 0, 0, 0, 0];
    address.to_ipv4_mapped().or_else(|| is_nat64.then(|| Ipv4Addr::new(a, b, c, d)))
}

/// Returns the host of a URL. The URL parser treats the host of an `smtp:` URL as opaque text. This function therefore parses the
/// host again, to recognise IP addresses in every notation.
pub(super) fn parse_host(url: &Url) -> Option<Host> {
    Host::parse(url.host_str()?).ok()
}

/// Refuses a forbidden IP address. A host name is accepted, because [`resolve`] checks its addresses before each connection.
pub(super) fn refuse_forbidden_ip(host: &Host) -> Result<(), AddressError> {
    match host {
        Host::Ipv4(address) if is_forbidden((*address).into()) => Err(AddressError::Forbidden),
        Host::Ipv6(address) if is_forbidden((*address).into()) => Err(AddressError::Forbidden),
        _ => Ok(()),
    }
}

/// Resolves a host name to its permitted addresses. The DNS record could be changed to a forbidden address after this check, so
/// callers must connect to exactly these addresses, and must not resolve the name again.
pub(super) async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, AddressError> {
    let resolved = tokio::net::lookup_host((host, port)).await.map_err(|_| AddressError::Unresolved)?;
    keep_permitted(resolved.collect())
}

/// Checks what this node can know of a name that a proxy will resolve again. A name that only the proxy can resolve passes.
pub(super) async fn check_before_proxy(url: &Url) -> Result<(), AddressError> {
    let host = parse_host(url).ok_or(AddressError::Unresolved)?;
    let Host::Domain(name) = &host else { return refuse_forbidden_ip(&host) };
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(format!("{name}:0"))).await;
    refuse_any_forbidden(found.into_iter().flatten().flatten())
}

/// The proxy could choose any of them.
fn refuse_any_forbidden(mut addresses: impl Iterator<Item = SocketAddr>) -> Result<(), AddressError> {
    if addresses.any(|address| is_forbidden(address.ip())) { Err(AddressError::Forbidden) } else { Ok(()) }
}

fn keep_permitted(mut addresses: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, AddressError> {
    addresses.retain(|address| !is_forbidden(address.ip()));
    if addresses.is_empty() { Err(AddressError::Forbidden) } else { Ok(addresses) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses and checks a URL, without opening a connection or asking a name server.
    fn check_url(url: &str) -> Result<(), AddressError> {
        refuse_forbidden_ip(&parse_host(&url.parse().unwrap()).unwrap())
    }

    #[test]
    fn link_local_addresses_are_refused_in_every_notation() {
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
                    check_url(&format!("{scheme}://me@{host}:8/x")),
                    Err(AddressError::Forbidden),
                    "{host}"
                );
            }
        }
        assert!(METADATA_SERVICES.into_iter().all(is_forbidden));
    }

    #[test]
    fn loopback_and_private_networks_are_allowed() {
        for host in ["127.0.0.1", "[::1]", "10.1.2.3", "192.0.2.1", "[2001:db8::1]", "hooks.example"] {
            assert_eq!(check_url(&format!("https://{host}/")), Ok(()), "{host}");
        }
    }

    #[test]
    fn a_proxy_gets_no_name_that_has_a_forbidden_address() {
        let [bad, good] = ["224.0.0.1:1", "192.0.2.1:1"].map(|text| text.parse::<SocketAddr>().unwrap());
        for (found, passes) in [(vec![], true), (vec![good], true), (vec![good, bad], false)] {
            assert_eq!(refuse_any_forbidden(found.iter().copied()).is_ok(), passes, "{found:?}");
        }
    }

    #[test]
    fn forbidden_addresses_are_removed_from_a_dns_result() {
        let [bad, good] = ["169.254.0.7:1", "192.0.2.1:1"].map(|text| text.parse::<SocketAddr>().unwrap());
        assert_eq!(keep_permitted(vec![bad, good]), Ok(vec![good]));
        assert_eq!(keep_permitted(vec![bad]), Err(AddressError::Forbidden));
    }
}

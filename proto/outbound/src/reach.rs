//! Which addresses a node calls when a user has chosen the server: of a notification channel, a forge or a repository.
//!
//! A node sits behind its machine's firewall, so only an operator of the cluster may point it at loopback or a private network. Nobody
//! may point it at a cloud's metadata service, which gives the machine's credentials to any caller on that machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use reqwest::ClientBuilder;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use stratavore_settings::address::{canonical, is_public};
use url::{Host, Url};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Behind a proxy, name servers may stay silent about outside names.
const OPTIONAL_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Metadata services outside of the link-local ranges: Alibaba's, Azure's, Amazon's and Google's.
const METADATA_SERVICES: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// No user decides where these names or their redirects lead, so they also work where only a proxy can resolve them.
const PUBLIC_SERVICES: [&str; 6] =
    ["github.com", "api.github.com", "gitlab.com", "api.telegram.org", "hooks.slack.com", "ntfy.sh"];

/// The reason why a node does not connect to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("its address is link-local, multicast or that of a cloud's metadata service")]
    Forbidden,
    #[error(
        "its address is loopback or private, and no operator of the cluster has chosen it or listed it in daemon.trusted_servers"
    )]
    Private,
    #[error("its name cannot be resolved")]
    Unresolved,
}

/// What a node knows of whoever has chosen a server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressRule {
    /// They have the operator role for the whole cluster. That role in a project says nothing about the nodes' machines.
    pub is_operator: bool,
    /// The servers that anybody may choose, each as `HOST` or `HOST:PORT`.
    pub trusted_servers: Vec<String>,
}

impl AddressRule {
    pub const OPERATOR: Self = Self { is_operator: true, trusted_servers: Vec::new() };

    #[must_use]
    pub fn reach(&self, url: &Url) -> Reach {
        let host = parse_host(url).map(|host| host.to_string()).unwrap_or_default();
        let server = format!("{host}:{}", port_of(url));
        let is_it = |entry: &String| entry.eq_ignore_ascii_case(&host) || entry.eq_ignore_ascii_case(&server);
        if self.is_operator
            || PUBLIC_SERVICES.contains(&host.as_str())
            || self.trusted_servers.iter().any(is_it)
        {
            Reach::Private
        } else {
            Reach::Public
        }
    }
}

/// The addresses that one server may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reach {
    Public,
    /// Also loopback and private networks.
    Private,
}

impl Reach {
    fn check_address(self, address: IpAddr) -> Result<(), AddressError> {
        let address = canonical(address);
        let is_on_link = match address {
            IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        if is_on_link
            || address.is_multicast()
            || address.is_unspecified()
            || METADATA_SERVICES.contains(&address)
        {
            Err(AddressError::Forbidden)
        } else if self == Self::Public && !is_public(address) {
            Err(AddressError::Private)
        } else {
            Ok(())
        }
    }

    /// A proxy or git could choose any of them.
    fn check_all(self, addresses: &[IpAddr]) -> Result<(), AddressError> {
        addresses.iter().try_for_each(|address| self.check_address(*address))
    }

    /// Checks what the URL itself shows, without asking a name server.
    pub fn check_host(self, url: &Url) -> Result<(), AddressError> {
        match parse_host(url).ok_or(AddressError::Unresolved)? {
            Host::Ipv4(address) => self.check_address(address.into()),
            Host::Ipv6(address) => self.check_address(address.into()),
            Host::Domain(name) if name.trim_end_matches('.').rsplit('.').next() == Some("localhost") => {
                self.check_address(Ipv4Addr::LOCALHOST.into())
            }
            Host::Domain(_) => Ok(()),
        }
    }

    /// The checked addresses of the URL's host. A name can change its addresses, so connect to exactly these.
    pub async fn addresses(self, url: &Url) -> Result<Vec<IpAddr>, AddressError> {
        self.check_host(url)?;
        match parse_host(url).ok_or(AddressError::Unresolved)? {
            Host::Ipv4(address) => Ok(vec![address.into()]),
            Host::Ipv6(address) => Ok(vec![address.into()]),
            Host::Domain(name) => self.resolve(&name).await,
        }
    }

    async fn resolve(self, name: &str) -> Result<Vec<IpAddr>, AddressError> {
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((name, 0))).await;
        self.usable(found.into_iter().flatten().flatten().map(|address| address.ip()).collect())
    }

    fn usable(self, mut found: Vec<IpAddr>) -> Result<Vec<IpAddr>, AddressError> {
        if found.is_empty() {
            return Err(AddressError::Unresolved);
        }
        match self {
            Self::Public => self.check_all(&found)?,
            // A machine's name in the local network often has a link-local address too.
            Self::Private => found.retain(|address| self.check_address(*address).is_ok()),
        }
        if found.is_empty() { Err(AddressError::Forbidden) } else { Ok(found) }
    }

    /// Call this before each request. [`Self::restrict`] sees neither an address in a URL nor a name that goes to a proxy.
    pub async fn check(self, url: &Url) -> Result<(), AddressError> {
        match self {
            Self::Public => self.addresses(url).await.map(drop),
            Self::Private => self.check_host(url),
        }
    }

    /// Like [`Self::check`], and also looks up an operator's name. That passes if only the proxy can resolve it.
    pub async fn check_before_proxy(self, url: &Url) -> Result<(), AddressError> {
        self.check(url).await?;
        let (Self::Private, Some(Host::Domain(name))) = (self, parse_host(url)) else { return Ok(()) };
        let found = tokio::time::timeout(OPTIONAL_LOOKUP_TIMEOUT, tokio::net::lookup_host((name, 0))).await;
        self.check_all(&Vec::from_iter(found.into_iter().flatten().flatten().map(|address| address.ip())))
    }

    /// Makes the client check a name's addresses whenever it connects. An operator has chosen the proxy, which may therefore be private.
    pub fn restrict(
        self,
        builder: ClientBuilder,
        is_proxy: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> ClientBuilder {
        builder.dns_resolver(CheckedResolver { reach: self, is_proxy })
    }
}

struct CheckedResolver<F> {
    reach: Reach,
    is_proxy: F,
}

impl<F: Fn(&str) -> bool + Send + Sync> Resolve for CheckedResolver<F> {
    fn resolve(&self, name: Name) -> Resolving {
        let reach = if (self.is_proxy)(name.as_str()) { Reach::Private } else { self.reach };
        Box::pin(async move {
            let found = reach.resolve(name.as_str()).await?;
            // The client replaces port 0 by the URL's.
            let addresses: Addrs = Box::new(found.into_iter().map(|address| SocketAddr::new(address, 0)));
            Ok(addresses)
        })
    }
}

/// The host of an `smtp:` or `ssh:` URL is opaque text to the URL parser. Parsing it again recognises addresses in every notation.
#[must_use]
pub fn parse_host(url: &Url) -> Option<Host> {
    Host::parse(url.host_str()?).ok()
}

/// The URL's port, or that of its scheme.
#[must_use]
pub fn port_of(url: &Url) -> u16 {
    url.port_or_known_default().unwrap_or_else(|| match url.scheme() {
        "smtps" => 465,
        "smtp" => 587,
        "git" => 9418,
        _ => 22,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_operator_chooses_a_private_address_and_nobody_a_link_local_one() {
        let (private, forbidden) = (Err(AddressError::Private), Err(AddressError::Forbidden));
        for (hosts, of_others, of_operator) in [
            ("203.0.113.7 [2001:db8::1] hooks.example localhost.example", Ok(()), Ok(())),
            (
                "127.0.0.1 127.1 2130706433 0x7f.1 [::1] [::ffff:127.0.0.1] LOCALHOST a.localhost.",
                private,
                Ok(()),
            ),
            (
                "10.1.2.3 172.16.0.1 192.168.0.1 100.64.0.1 [fd12::1] [64:ff9b::a00:1] [2002:a00:1::]",
                private,
                Ok(()),
            ),
            ("169.254.0.7 2851995655 0251.0376.0.7 [fe80::7] [::ffff:169.254.0.7]", forbidden, forbidden),
            ("[64:ff9b::a9fe:7] 0.0.0.0 [::] 224.0.0.1 255.255.255.255", forbidden, forbidden),
        ] {
            for host in hosts.split(' ') {
                for scheme in ["http", "smtp", "ssh"] {
                    let url: Url = format!("{scheme}://me@{host}:8/x").parse().unwrap();
                    assert_eq!(AddressRule::default().reach(&url).check_host(&url), of_others, "{url}");
                    assert_eq!(AddressRule::OPERATOR.reach(&url).check_host(&url), of_operator, "{url}");
                }
            }
        }
        assert!(METADATA_SERVICES.iter().all(|address| Reach::Private.check_address(*address) == forbidden));
    }

    #[test]
    fn a_trusted_server_is_one_host_or_one_of_its_ports() {
        let trusted_servers =
            ["Git.corp.example", "mail.corp.example:465", "[::1]:8080"].map(String::from).into();
        let rule = AddressRule { is_operator: false, trusted_servers };
        for (url, expected) in [
            ("ssh://git@git.corp.example/web", Reach::Private),
            ("smtps://mail.corp.example", Reach::Private),
            ("http://[::1]:8080", Reach::Private),
            ("https://github.com/o/web", Reach::Private),
            ("smtp://mail.corp.example", Reach::Public),
            ("http://[::1]:8081", Reach::Public),
            ("https://a.git.corp.example", Reach::Public),
            ("https://github.com@other.example", Reach::Public),
        ] {
            assert_eq!(rule.reach(&url.parse().unwrap()), expected, "{url}");
        }
    }

    #[test]
    fn one_private_address_of_a_name_refuses_it_unless_an_operator_has_chosen_it() {
        let [public, private, on_link]: [IpAddr; 3] =
            ["203.0.113.7", "10.0.0.1", "fe80::7"].map(|text| text.parse().unwrap());
        for (reach, found, expected) in [
            (Reach::Public, vec![public], Ok(vec![public])),
            (Reach::Public, vec![public, private], Err(AddressError::Private)),
            (Reach::Public, vec![], Err(AddressError::Unresolved)),
            (Reach::Private, vec![on_link, private], Ok(vec![private])),
            (Reach::Private, vec![on_link], Err(AddressError::Forbidden)),
        ] {
            assert_eq!(reach.usable(found.clone()), expected, "{reach:?} {found:?}");
        }
    }

    #[test]
    fn a_client_checks_a_name_again_when_it_connects() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://localhost:{}", server.local_addr().unwrap().port());
        let builder =
            Reach::Public.restrict(reqwest::Client::builder().no_proxy().tls_certs_only([]), |_| false);
        let error =
            reqwest::blocking::ClientBuilder::from(builder).build().unwrap().get(url).send().unwrap_err();
        assert!(format!("{error:?}").contains("Private"), "{error:?}");
    }
}

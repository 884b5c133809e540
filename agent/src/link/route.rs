//! Opens TCP streams to nodes, and decides which of them go through an HTTP proxy.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use stratavore_proto::datagrams::Transport;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::http_proxy::{HttpProxy, InvalidProxy, split_port};

/// The value of `agent.http_proxy` that makes the agent ignore the environment's proxy.
const NONE: &str = "none";
/// The delay between the attempts at two addresses of one name.
const ADDRESS_DELAY: Duration = Duration::from_millis(200);
/// How long the environment's proxy is tried alone.
const PROXY_HEAD_START: Duration = Duration::from_secs(1);
/// The time limit of a direct attempt after the proxy has failed. It is short, so that the proxy's error is reported in time.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How this host reaches nodes over TCP.
#[derive(Debug, Clone)]
pub(crate) enum Routes {
    Direct,
    /// `agent.http_proxy`, which applies to every node.
    Configured(HttpProxy),
    /// `HTTPS_PROXY` and `NO_PROXY`.
    Environment {
        proxy: HttpProxy,
        no_proxy: String,
    },
}

impl Routes {
    /// Chooses by the value of `agent.http_proxy`, or by the process's environment if that is empty.
    pub(crate) fn from_setting(setting: &str) -> Result<Self, InvalidProxy> {
        Self::choose(setting, |name| std::env::var(name).ok())
    }

    fn choose(setting: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self, InvalidProxy> {
        match setting.trim() {
            "" => {}
            NONE => return Ok(Self::Direct),
            url => return HttpProxy::parse(url).map(Self::Configured),
        }
        let first_set =
            |names: [&str; 2]| names.into_iter().filter_map(&variable).find(|value| !value.trim().is_empty());
        let Some(url) = first_set(["https_proxy", "HTTPS_PROXY"]) else { return Ok(Self::Direct) };
        match HttpProxy::parse(url.trim()) {
            Ok(proxy) => Ok(Self::Environment {
                proxy,
                no_proxy: first_set(["no_proxy", "NO_PROXY"]).unwrap_or_default(),
            }),
            // The variable might be meant for other programs, so it must not stop the agent.
            Err(error) => {
                warn!(
                    "HTTPS_PROXY is not used to reach nodes, because {error}; set agent.http_proxy to a proxy or to `{NONE}`"
                );
                Ok(Self::Direct)
            }
        }
    }

    pub(crate) fn proxy_for(&self, address: &str) -> Option<&HttpProxy> {
        match self {
            Self::Direct => None,
            Self::Configured(proxy) => Some(proxy),
            Self::Environment { proxy, no_proxy } => (!is_exempt(address, no_proxy)).then_some(proxy),
        }
    }

    /// Opens a stream to `address`, which is `HOST:PORT`. The caller limits the time.
    pub(crate) async fn connect(&self, address: &str) -> io::Result<(TcpStream, Transport)> {
        let direct = || async move { connect_directly(address).await.map(|stream| (stream, Transport::Tcp)) };
        let Some(proxy) = self.proxy_for(address) else { return direct().await };
        let proxied = async {
            let stream =
                connect_directly(proxy.address()).await.map_err(|error| proxy.unreachable(&error))?;
            proxy.open_tunnel(stream, address).await.map(|stream| (stream, Transport::TcpProxy))
        };
        if matches!(self, Self::Configured(_)) {
            return proxied.await;
        }
        // The environment's proxy is often meant for the internet only, and does not lead to the nodes.
        let delayed = async {
            sleep(PROXY_HEAD_START).await;
            direct().await
        };
        let result = tokio::select! {
            result = proxied => result,
            Ok(connected) = delayed => Ok(connected),
        };
        match result {
            Ok(connected) => Ok(connected),
            Err(error) => timeout(DIRECT_TIMEOUT, direct()).await.ok().and_then(Result::ok).ok_or(error),
        }
    }
}

/// Waits for the turn of a name's address, so that a silent address delays the next one only briefly.
pub(super) async fn stagger(place: usize) {
    for _ in 0..place {
        sleep(ADDRESS_DELAY).await;
    }
}

async fn connect_directly(address: &str) -> io::Result<TcpStream> {
    connect_to_any(tokio::net::lookup_host(address).await?.collect()).await
}

pub(crate) async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    for (place, remote) in addresses.into_iter().enumerate() {
        attempts.push(connect_in_turn(remote, place));
    }
    let mut last_error = io::Error::other("the name resolves to no address");
    while let Some(result) = attempts.next().await {
        match result {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn connect_in_turn(remote: SocketAddr, place: usize) -> io::Result<TcpStream> {
    stagger(place).await;
    let stream = TcpStream::connect(remote).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Whether `address` is loopback, which means another machine to a proxy, or is listed in `no_proxy`. Names are not resolved.
fn is_exempt(address: &str, no_proxy: &str) -> bool {
    let (address, no_proxy) = (address.to_ascii_lowercase(), no_proxy.to_ascii_lowercase());
    let (host, port) = split_port(&address);
    let ip = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    let covers = |entry: &str| {
        let (pattern, only_port) = split_port(entry);
        let covers_host = match ip {
            Some(ip) => stratavore_settings::address::is_in_network(ip, pattern),
            None => is_in_domain(host, pattern),
        };
        entry == "*" || (covers_host && (only_port.is_none() || only_port == port))
    };
    ip.is_some_and(|ip| ip.is_loopback() || ip.is_unspecified())
        || is_in_domain(host, "localhost")
        || no_proxy.split([',', ' ', '\t']).filter(|entry| !entry.is_empty()).any(covers)
}

fn is_in_domain(host: &str, domain: &str) -> bool {
    let rest = host.trim_end_matches('.').strip_suffix(domain.trim_matches(['*', '.']));
    rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "node.corp.example:50052";

    fn chosen(setting: &str, variables: &[(&str, &str)], address: &str) -> Option<String> {
        let variable =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        Routes::choose(setting, variable).unwrap().proxy_for(address).map(|proxy| proxy.address().to_owned())
    }

    #[test]
    fn the_setting_overrides_the_environment() {
        let variables = [("HTTPS_PROXY", "http://upper:1")];
        assert_eq!(chosen("", &[], NODE), None);
        assert_eq!(chosen("", &variables, NODE).unwrap(), "upper:1");
        assert_eq!(chosen("", &[variables[0], ("https_proxy", "lower:2")], NODE).unwrap(), "lower:2");
        assert_eq!(chosen("", &[variables[0], ("NO_PROXY", "corp.example")], NODE), None);
        assert_eq!(chosen("none", &variables, NODE), None);
        assert_eq!(chosen("http://set:3", &[variables[0], ("NO_PROXY", "*")], NODE).unwrap(), "set:3");
    }

    #[test]
    fn only_the_setting_sends_loopback_through_a_proxy() {
        for address in
            ["127.0.0.1:1", "127.8.8.8:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "LocalHost:1", "a.localhost:1"]
        {
            assert_eq!(chosen("", &[("HTTPS_PROXY", "http://proxy:1")], address), None, "{address}");
            assert!(chosen("http://proxy:1", &[], address).is_some(), "{address}");
        }
    }

    #[test]
    fn an_unusable_proxy_is_an_error_only_in_the_setting() {
        assert_eq!(chosen("", &[("HTTPS_PROXY", "socks5://proxy:1")], NODE), None);
        assert!(Routes::choose("socks5://proxy:1", |_| None).is_err());
    }

    #[test]
    fn no_proxy_lists_domains_addresses_networks_and_ports() {
        for entry in ["*", "corp.example", ".corp.example", "*.CORP.example", "a, node.corp.example:50052"] {
            assert!(is_exempt(NODE, entry), "{entry}");
        }
        for entry in ["", ".", "orp.example", "corp", "node.corp.example:443", "10.0.0.0/8"] {
            assert!(!is_exempt(NODE, entry), "{entry}");
        }
        for entry in ["10.1.2.3", "10.0.0.0/8", "0.0.0.0/0", "10.1.2.3:7"] {
            assert!(is_exempt("10.1.2.3:7", entry), "{entry}");
        }
        for entry in ["2.3", "10.1.2.4", "10.0.0.0/16", "10.0.0.0/x", "::/0"] {
            assert!(!is_exempt("10.1.2.3:7", entry), "{entry}");
        }
        for entry in ["fd00::5", "[fd00:0::5]", "[fd00::5]:7", "fd00::/8"] {
            assert!(is_exempt("[fd00::5]:7", entry), "{entry}");
        }
        assert!(!is_exempt("[fd00::5]:7", "fd00::6 [fd00::5]:8"));
    }
}

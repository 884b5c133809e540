//! The `notifications` section of a node's configuration: the HTTP proxy for message services and webhooks.

use reqwest::{NoProxy, Proxy};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::config::Problem;
use crate::config::secret::Secret;

/// To a proxy, these would mean its own machine.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// The environment's proxy is never used, because a proxy weakens the check of addresses that developers choose.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Notifications {
    /// A URL, which can contain a login.
    pub http_proxy: Option<Secret>,
    /// The domains, addresses and networks that are reached directly.
    pub no_proxy: Vec<String>,
}

/// Any other entry would never match.
fn is_host_or_network(entry: &str) -> bool {
    let (host, bits) = entry.split_once('/').unwrap_or((entry, "0"));
    match host.parse::<std::net::IpAddr>() {
        Ok(address) => bits.parse::<u8>().is_ok_and(|bits| bits <= if address.is_ipv4() { 32 } else { 128 }),
        Err(_) => {
            !entry.is_empty()
                && entry.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        }
    }
}

impl Notifications {
    /// `None` also for a URL that [`Self::validate`] refuses.
    pub(crate) fn proxy_url(&self) -> Option<Url> {
        let url = Url::parse(self.http_proxy.as_ref()?.reveal()).ok();
        url.filter(|url| matches!(url.scheme(), "http" | "https"))
    }

    pub(crate) fn proxy(&self) -> Option<Proxy> {
        let url = self.proxy_url()?;
        let direct =
            self.no_proxy.iter().fold(LOOPBACK.to_owned(), |list, entry| list + "," + entry.as_str());
        Some(Proxy::all(url).ok()?.no_proxy(NoProxy::from_string(&direct)))
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let of_url = (self.http_proxy.is_some() && self.proxy().is_none()).then(|| {
            Problem::new(
                "notifications.http_proxy",
                "write it like http://proxy.example:3128, or leave it out",
            )
        });
        let of_entries = self.no_proxy.iter().filter(|entry| !is_host_or_network(entry)).map(|entry| {
            let message = format!(
                "{entry:?} is no domain, address or network; write it like corp.example or 10.0.0.0/8"
            );
            Problem::new("notifications.no_proxy", message)
        });
        of_url.into_iter().chain(of_entries).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_setting_that_would_have_no_effect_is_refused() {
        for (url, entry, problems) in [
            ("http://me:hunter2@proxy.invalid:3128", ".corp.invalid", 0),
            ("https://proxy.invalid", "fd00::/8", 0),
            ("proxy.invalid:3128", "10.0.0.0/8", 1),
            ("socks5://me:hunter2@proxy.invalid", "corp.invalid:443", 2),
            ("http://proxy.invalid", "*.corp.invalid", 1),
            ("http://proxy.invalid", "10.0.0.0/33", 1),
        ] {
            let config = Notifications { http_proxy: Some(url.into()), no_proxy: vec![entry.into()] };
            assert_eq!(config.validate().len(), problems, "{url} {entry}");
            assert!(!format!("{config:?} {:?}", config.validate()).contains("hunter2"));
        }
    }
}

//! Decides which hosts a sandbox may reach.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::{fmt, io};

use http::Uri;
use serde::{Deserialize, Serialize};

use crate::link::http_proxy::split_port;

const FILE: &str = "rules.json";
/// Longer names are not in use, and would not fit into a question.
const NAME_BYTES_MAX: usize = 180;
/// The ports of a pattern that names none.
const WEB_PORTS: [u16; 2] = [80, 443];

/// A host and a port, in one spelling.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// An IPv6 address has no brackets here.
    pub(super) host: String,
    pub(super) port: u16,
}

pub(super) fn is_name(host: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    host.len() <= NAME_BYTES_MAX && host.split('.').all(is_label)
}

impl Target {
    pub fn of(uri: &Uri) -> Option<Self> {
        let host = uri.host()?.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        let is_valid = host.parse::<Ipv6Addr>().is_ok() || is_name(&host);
        let default_port = if uri.scheme_str() == Some("http") { 80 } else { 443 };
        let port = uri.port_u16().unwrap_or(default_port);
        (is_valid && port > 0).then_some(Self { host, port })
    }

    /// As in a URL with this scheme.
    pub(super) fn authority(&self, scheme: &str) -> String {
        let text = self.to_string();
        text.strip_suffix(if scheme == "http" { ":80" } else { ":443" }).unwrap_or(&text).into()
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    /// Whether this is one of the other ways in which a server inside names itself.
    pub(super) fn is_sandbox(&self, hostname: &str) -> bool {
        let is_own = |address: IpAddr| address.is_unspecified() || address == super::resolver::OWN_ADDRESS;
        self.host == hostname || self.host.ends_with(".localhost") || self.host.parse().is_ok_and(is_own)
    }

    fn matches(&self, pattern: &str) -> bool {
        let (name, port) = split_port(pattern);
        let has_name = name.strip_prefix('*').map_or(self.host == name, |domain| self.host.ends_with(domain));
        has_name && port.map_or_else(|| WEB_PORTS.contains(&self.port), |port| port.parse() == Ok(self.port))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// What the host agent has last learnt from the cluster. The default allows nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rules {
    /// `listed` or `open`. Anything else counts as `none`.
    pub network: String,
    pub hosts: Vec<String>,
    /// By target, why a person has denied it for this run.
    pub denied: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    Allow,
    Ask,
    Denied(&'a str),
    NoNetwork,
}

impl Rules {
    pub(crate) fn load(dir: &Path) -> Self {
        super::read_or_default(&dir.join(FILE))
    }

    /// A failure leaves no rules, since the old ones may allow what a person has just forbidden.
    pub(crate) fn save(&self, dir: &Path) -> io::Result<()> {
        stratavore_settings::write::replace_private(&dir.join(FILE), &serde_json::to_vec(self)?)
            .inspect_err(|_| drop(std::fs::remove_file(dir.join(FILE))))
    }

    pub fn judge(&self, target: &Target) -> Decision<'_> {
        match self.network.as_str() {
            "open" => Decision::Allow,
            "listed" if self.lists(target) => Decision::Allow,
            "listed" => {
                self.denied.get(&target.to_string()).map_or(Decision::Ask, |why| Decision::Denied(why))
            }
            _ => Decision::NoNetwork,
        }
    }

    pub(super) fn lists(&self, target: &Target) -> bool {
        self.hosts.iter().any(|pattern| target.matches(pattern))
    }

    /// The hosts that are listed by their address, which a program uses without asking the resolver.
    pub(crate) fn listed_addresses(&self) -> Vec<Ipv4Addr> {
        let addresses =
            self.hosts.iter().filter_map(|pattern| split_port(pattern).0.parse::<Ipv4Addr>().ok());
        addresses.filter(|address| !address.is_loopback() && !address.is_unspecified()).collect()
    }

    /// `target` is `HOST:PORT`.
    fn judge_text(&self, target: &str) -> Option<Decision<'_>> {
        Some(self.judge(&Target::of(&target.parse().ok()?)?))
    }

    /// Whether only a person can decide about `target`.
    pub(crate) fn needs_answer(&self, target: &str) -> bool {
        self.judge_text(target) == Some(Decision::Ask)
    }

    pub(crate) fn allows(&self, target: &str) -> bool {
        self.judge_text(target) == Some(Decision::Allow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x3_a_pattern_covers_its_own_name_and_ports_only() {
        let hosts = ["a.test", "*.b.test", "c.test:8443", "[2001:db8::1]"].map(String::from).into();
        let rules =
            Rules { network: "listed".into(), hosts, denied: [("d.test:443".into(), "no".into())].into() };
        let target = |text: &str| Target::of(&text.parse().unwrap()).unwrap();
        for allowed in ["a.test:443", "http://A.Test./x", "x.y.b.test:80", "c.test:8443", "[2001:db8::1]:443"]
        {
            assert_eq!(rules.judge(&target(allowed)), Decision::Allow, "{allowed}");
        }
        for other in [
            "a.test:22",
            "xa.test:443",
            "a.test.evil:443",
            "b.test:443",
            "xb.test:443",
            "c.test:443",
            "http://a.test@e.test/",
        ] {
            assert_eq!(rules.judge(&target(other)), Decision::Ask, "{other}");
        }
        assert_eq!(rules.judge(&target("d.test:443")), Decision::Denied("no"));
        assert_eq!(
            Rules { network: "none".into(), ..rules }.judge(&target("a.test:443")),
            Decision::NoNetwork
        );
        assert_eq!(Rules::default().judge(&target("a.test:443")), Decision::NoNetwork);
        assert_eq!(Target::of(&"a..test:1".parse().unwrap()), None);
    }
}

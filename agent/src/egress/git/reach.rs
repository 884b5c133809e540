//! Decides how a host fetches a repository that a session's files name, such as a submodule (rule X5 in docs/internals/protocol.md).
//! The host goes nowhere that the session could not go itself.

use std::net::{SocketAddr, ToSocketAddrs};

use stratavore_checkpoint::Anonymous;

use super::remote::{Remote, resolve};
use crate::egress::address::{self, Reach};
use crate::egress::rules::{Decision, Rules};
use crate::link::route::Routes;

/// What a session may reach.
#[derive(Debug)]
pub(crate) struct Allowed {
    /// The URL of the session's own repository.
    pub(crate) own: String,
    /// The repositories on the project's list.
    pub(crate) listed: Vec<String>,
    /// `None` for a session without a sandbox, which has the host's network.
    pub(crate) sandbox: Option<SandboxNetwork>,
}

#[derive(Debug)]
pub(crate) struct SandboxNetwork {
    pub(crate) rules: Rules,
    /// The host's setting `egress_private`.
    pub(crate) private_addresses: String,
    pub(crate) routes: Routes,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// A person has chosen the repository, and `url` is as they wrote it. The login is for the server of the session's own.
    Chosen {
        url: String,
        is_on_own_server: bool,
    },
    Anonymous {
        url: String,
        limits: Anonymous,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    /// A local path, or a protocol other than HTTP and ssh.
    NoServer,
    /// It would be allowed if this URL were on the project's list.
    NotListed(String),
}

impl Allowed {
    /// This can wait for a name server.
    pub(crate) fn judge(&self, url: &str) -> Result<Access, Denial> {
        let chosen = [std::slice::from_ref(&self.own), &self.listed[..]].concat();
        let over_http = |url: &str| {
            // The listed remotes follow the given one, unless that is invalid.
            let is_valid = !resolve(&[url.into()], &[]).is_empty();
            resolve(&[url.into()], &chosen).into_iter().next().filter(|_| is_valid)
        };
        let wanted = over_http(url).ok_or(Denial::NoServer)?;
        let own = over_http(&self.own);
        for url in &chosen {
            if over_http(url).is_some_and(|remote| remote.is_same_repository(&wanted)) {
                let is_on_own_server = own.is_some_and(|own| own.origin == wanted.origin);
                return Ok(Access::Chosen { url: url.clone(), is_on_own_server });
            }
        }
        // Git gets the URL as it was understood here, and without any login that it had.
        let suffix = if wanted.url.ends_with(".git") { ".git" } else { "" };
        let url = format!("{}{suffix}", wanted.location());
        let limits = match &self.sandbox {
            None => Some(Anonymous::AnyAddress),
            Some(network) => network.limits_for(&wanted),
        };
        match limits {
            Some(limits) => Ok(Access::Anonymous { url, limits }),
            None => Err(Denial::NotListed(url)),
        }
    }
}

impl SandboxNetwork {
    /// `None` unless the sandbox's proxy would connect to the server without asking anybody.
    fn limits_for(&self, remote: &Remote) -> Option<Anonymous> {
        let target = &remote.origin.target;
        if self.rules.judge(target) != Decision::Allow {
            return None;
        }
        let server = target.to_string();
        let has_proxy = self.routes.proxy_for(&server).is_some();
        let found: Vec<SocketAddr> = match (target.host.as_str(), target.port).to_socket_addrs() {
            Ok(found) => found.collect(),
            Err(_) if has_proxy && !address::looks_numeric(&target.host) => Vec::new(),
            Err(_) => return None,
        };
        let may_reach =
            |found: &SocketAddr| address::may_reach(*found, &self.private_addresses, Reach::Public);
        let addresses = found.iter().map(SocketAddr::ip).collect();
        found.iter().all(may_reach).then_some(Anonymous::CheckedAddresses { server, addresses })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(sandbox: Option<SandboxNetwork>) -> Allowed {
        let listed =
            ["https://hub.test/team/library.git", "https://other.test/tools"].map(String::from).into();
        Allowed { own: "git@hub.test:team/web.git".into(), listed, sandbox }
    }

    fn sandbox(network: &str, private_addresses: &str) -> Allowed {
        let rules = Rules { network: network.into(), ..Rules::default() };
        allowed(Some(SandboxNetwork {
            rules,
            private_addresses: private_addresses.into(),
            routes: Routes::Direct,
        }))
    }

    #[test]
    fn x5_only_a_chosen_repository_on_the_own_server_gets_the_login() {
        let chosen = |url: &str, is_on_own_server| Ok(Access::Chosen { url: url.into(), is_on_own_server });
        let anonymous = |url: &str| Ok(Access::Anonymous { url: url.into(), limits: Anonymous::AnyAddress });
        for (url, expected) in [
            ("https://hub.test/team/web", chosen("git@hub.test:team/web.git", true)),
            ("git@hub.test:team/library.git", chosen("https://hub.test/team/library.git", true)),
            ("https://me@hub.test:443/Team/Library/", chosen("https://hub.test/team/library.git", true)),
            ("https://other.test/tools.git", chosen("https://other.test/tools", false)),
            ("git@hub.test:team/payroll.git", anonymous("https://hub.test/team/payroll.git")),
            ("http://hub.test/team/library.git", anonymous("http://hub.test/team/library.git")),
            ("https://hub.test@third.test/team/library", anonymous("https://third.test/team/library")),
            ("/srv/git/payroll.git", Err(Denial::NoServer)),
            ("file:///srv/git/payroll.git", Err(Denial::NoServer)),
            ("ext::helper", Err(Denial::NoServer)),
            ("git://hub.test/team/library.git", Err(Denial::NoServer)),
        ] {
            assert_eq!(allowed(None).judge(url), expected, "{url}");
        }
    }

    #[test]
    fn x5_for_a_sandbox_any_other_repository_needs_an_allowed_host_and_address() {
        let url = "http://127.0.0.1:3000/library.git";
        for (network, private_addresses) in [("listed", "127.0.0.1"), ("none", "127.0.0.1"), ("open", "")] {
            assert_eq!(sandbox(network, private_addresses).judge(url), Err(Denial::NotListed(url.into())));
        }
        let addresses = vec![[127, 0, 0, 1].into()];
        let limits = Anonymous::CheckedAddresses { server: "127.0.0.1:3000".into(), addresses };
        assert_eq!(
            sandbox("open", "127.0.0.1").judge(url),
            Ok(Access::Anonymous { url: url.into(), limits })
        );
    }
}

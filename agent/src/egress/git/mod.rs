//! Lets git in a sandbox reach the session's remotes without having the token (rule X5 in docs/internals/protocol.md).
//!
//! Git keeps its real URLs, and is configured to use [`PORT`] as its proxy for their servers. That proxy ends TLS itself. It adds the
//! token to the requests of git's protocols for the session's repositories, so the token opens nothing else on those servers.

mod certificate;
mod lfs;
pub(crate) mod push;
pub(crate) mod reach;
mod relay;
mod remote;
mod server;

use std::collections::BTreeSet;
use std::io;

use parking_lot::Mutex;

use self::certificate::Certificate;
pub(crate) use self::lfs::host::HostNetwork;
pub(crate) use self::remote::{Remote, over_http, resolve};

/// On a sandbox's loopback interface.
pub(crate) const PORT: u16 = 19_131;
/// The user name that goes with a token, unless the secret `GIT_USERNAME` names another.
pub(crate) const DEFAULT_USER: &str = "x-access-token";
/// Any other identity overrides this one. Files can belong to another user than the one in a container.
const BASE_CONFIGURATION: &str = "[user]\nname = Stratavore\nemail = stratavore@noreply.invalid\n\
    [include]\npath = /etc/gitconfig\n[safe]\ndirectory = *\n";

#[derive(Debug)]
pub(crate) struct Git {
    remotes: Vec<Remote>,
    /// A user name and a token.
    login: Option<(String, String)>,
    /// The host names of the remotes that must not get the token.
    servers_without_token: BTreeSet<String>,
    branch: String,
    /// `None` if no remote uses HTTPS.
    certificate: Option<Certificate>,
    transfers: Mutex<lfs::Transfers>,
    clients: Mutex<relay::Clients>,
}

impl Git {
    pub(crate) fn new(
        remotes: Vec<Remote>,
        login: Option<(String, String)>,
        branch: String,
    ) -> io::Result<Self> {
        let secure = remotes.iter().filter(|remote| remote.origin.scheme == "https");
        let hosts = Vec::from_iter(secure.map(|remote| remote.origin.target.host.clone()));
        let certificate = (!hosts.is_empty()).then(|| Certificate::generate(hosts)).transpose()?;
        Ok(Self {
            remotes,
            login,
            servers_without_token: BTreeSet::new(),
            branch,
            certificate,
            transfers: Mutex::default(),
            clients: Mutex::default(),
        })
    }

    /// Anybody who manages the project can list a remote. So a personal token goes only to the servers of the session's `original`
    /// remotes, and to the `allowed` ones, which the node lists with commas. There is no such list for a project's token.
    pub(crate) fn limit_token(mut self, original: &[String], allowed: Option<&str>) -> Self {
        let Some(allowed) = allowed else { return self };
        let original = resolve(original, &[]);
        let is_allowed = |host: &String| {
            allowed.split(',').any(|name| name == host)
                || original.iter().any(|remote| remote.origin.target.host == *host)
        };
        let hosts = self.remotes.iter().map(|remote| remote.origin.target.host.clone());
        self.servers_without_token = hosts.filter(|host| !is_allowed(host)).collect();
        self
    }

    pub(crate) fn has_remotes(&self) -> bool {
        !self.remotes.is_empty()
    }

    /// The system's git configuration and the files that it names, by their paths in `dir` inside.
    pub(crate) fn files(&self, dir: &str) -> Vec<(&'static str, String)> {
        // `GIT_SSL_CAINFO` overrides the first setting, and Git LFS ignores the second.
        let tls = format!("sslCAInfo = {dir}/{}\nsslCAPath = {dir}/git\n", certificate::FILE);
        let sections = self.remotes.iter().enumerate().flat_map(|(number, remote)| {
            remote.sections(number, if remote.origin.scheme == "https" { &tls } else { "" })
        });
        let mut configuration = BASE_CONFIGURATION.to_owned();
        configuration.extend(BTreeSet::from_iter(sections));
        let authority =
            self.certificate.iter().map(|certificate| (certificate::FILE, certificate.authority_pem.clone()));
        authority.chain([("gitconfig", configuration)]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x5_a_listed_remote_on_another_server_gets_no_personal_token() {
        let original = ["git@own.test:team/web".to_owned()];
        let listed = ["http://own.test/team/library", "http://a.test/r", "http://b.test/r"].map(String::from);
        for (allowed, expected) in [
            (None, &[][..]),
            (Some("github.com"), &["a.test", "b.test"]),
            (Some("github.com,a.test"), &["b.test"]),
        ] {
            let git = Git::new(resolve(&original, &listed), None, String::new()).unwrap();
            assert_eq!(Vec::from_iter(git.limit_token(&original, allowed).servers_without_token), expected);
        }
    }
}

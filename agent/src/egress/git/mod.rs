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
            branch,
            certificate,
            transfers: Mutex::default(),
            clients: Mutex::default(),
        })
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

//! Where calls go: to the nodes with a certificate, or from inside a runner to its host's agent, which attests the runner's identity.

use std::io;

use stratavore_proto::access::{self, Access};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

use super::Dialer;

#[derive(Debug)]
pub(crate) enum Route {
    Nodes(Dialer),
    Agent(Access),
}

impl From<Dialer> for Route {
    fn from(dialer: Dialer) -> Self {
        Self::Nodes(dialer)
    }
}

impl Route {
    /// Whether another node can be tried.
    pub(super) fn has_choice(&self) -> bool {
        matches!(self, Self::Nodes(dialer) if dialer.endpoints().len() > 1)
    }
}

/// The access of the runner that this process is in, if any.
pub(crate) fn runner_access() -> Option<Access> {
    Access::parse(&std::env::var(access::VARIABLE).ok()?)
}

pub(super) async fn to_agent(access: &Access) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(Access::address(&access.socket)).await?;
    // Any process can take the socket name while the agent is down.
    if ![0, rustix::process::geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
        return Err(io::Error::other("another user listens in its place"));
    }
    stream.write_all(format!("{}\n", access.text()).as_bytes()).await?;
    Ok(stream)
}

//! The two routes by which calls reach the cluster. Normally the client connects to a node with the user's certificate. Inside a
//! runner it can instead connect to the host's agent, which forwards the calls under that runner's identity.

use std::io;

use stratavore_proto::access::{self, Access};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

use super::Dialer;

#[derive(Debug)]
pub(crate) enum Route {
    Nodes(Dialer),
    /// `Access` holds the name of the agent's socket and the runner's credentials.
    Agent(Access),
}

impl From<Dialer> for Route {
    fn from(dialer: Dialer) -> Self {
        Self::Nodes(dialer)
    }
}

impl Route {
    /// Whether another node can be tried.
    pub(super) fn has_other_endpoints(&self) -> bool {
        matches!(self, Self::Nodes(dialer) if dialer.endpoints().len() > 1)
    }
}

/// Returns the agent's socket and the runner's credentials from the environment, or `None` outside a runner.
pub(crate) fn runner_access() -> Option<Access> {
    Access::parse(&std::env::var(access::VARIABLE).ok()?)
}

/// Connects to the agent and sends the runner's credentials. The listener must be root or this process's user.
pub(super) async fn to_agent(access: &Access) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(Access::address(&access.socket)).await?;
    // Any process can take the socket name while the agent is down, so check the listener's user before sending the credentials.
    if ![0, rustix::process::geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
        return Err(io::Error::other("another user is listening on its socket"));
    }
    stream.write_all(format!("{}\n", access.text()).as_bytes()).await?;
    Ok(stream)
}

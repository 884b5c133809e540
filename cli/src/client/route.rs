//! The two routes by which calls reach the cluster. Normally the client connects to a node with the user's certificate. If the
//! client runs inside a runner, it can instead connect to the host agent. The host agent forwards the calls under the runner's
//! identity.

use std::io;

use stratavore_proto::access::{self, Access};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

use super::Dialer;

#[derive(Debug)]
pub(crate) enum Route {
    Nodes(Dialer),
    /// `Access` holds the name of the host agent's socket and the runner's credentials.
    HostAgent(Access),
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

/// Returns the name of the host agent's socket and the runner's credentials, read from the environment, or `None` outside a
/// runner.
pub(crate) fn runner_access() -> Option<Access> {
    Access::parse(&std::env::var(access::VARIABLE).ok()?)
}

/// Connects to the host agent and sends the runner's credentials. Fails unless the process that listens on the socket runs as
/// root or as the same Unix user as this process.
pub(super) async fn connect_to_host_agent(access: &Access) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(Access::address(&access.socket)).await?;
    // Any process can take the socket name while the host agent is down, so check who listens before sending the credentials.
    if ![0, rustix::process::geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
        return Err(io::Error::other("a process of another Unix user is listening on the socket"));
    }
    stream.write_all(format!("{}\n", access.text()).as_bytes()).await?;
    Ok(stream)
}

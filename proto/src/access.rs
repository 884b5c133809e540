//! Lets a runner call the cluster's API without a login. The runner connects to a socket of its host's agent, sends one line that
//! identifies it, and then speaks gRPC.

use std::fmt;

/// The environment variable in which a runner finds its [`Access`].
pub const VARIABLE: &str = "STRATAVORE_RUNNER_ACCESS";
/// Size limit of the line that identifies the runner.
pub const LINE_BYTES_MAX: usize = 256;

/// A runner's credential. It works only on the runner's host, under the runner's user id, and until that start of the runner ends.
#[derive(Clone, PartialEq, Eq)]
pub struct Access {
    /// The agent's socket, in the abstract namespace: runners under other accounts cannot enter its directories.
    pub socket: String,
    pub project: String,
    /// The runner's id together with its epoch.
    pub runner: String,
    /// A secret that the agent checks.
    pub proof: String,
}

impl Access {
    /// The inverse of [`Self::text`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let [socket, project, runner, proof] = text.split(':').collect::<Vec<_>>()[..] else { return None };
        Some(Self {
            socket: socket.into(),
            project: project.into(),
            runner: runner.into(),
            proof: proof.into(),
        })
    }

    /// The text form, used both in the environment variable and as the first line on the socket.
    #[must_use]
    pub fn text(&self) -> String {
        [&self.socket, &self.project, &self.runner, &self.proof].map(String::as_str).join(":")
    }

    /// The path by which tokio addresses the abstract socket `socket`.
    #[must_use]
    pub fn address(socket: &str) -> String {
        format!("\0{socket}")
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("runner", &self.runner).finish_non_exhaustive()
    }
}

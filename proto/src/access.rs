//! How a runner reaches the cluster without a login: gRPC over a socket of its host's agent, after one line that identifies the runner.

use std::fmt;

/// The variable of a runner that holds its [`Access`].
pub const VARIABLE: &str = "STRATAVORE_RUNNER_ACCESS";
/// Of the first line.
pub const LINE_BYTES_MAX: usize = 256;

/// Works only on that host, under the runner's user id, and while that start of the runner is running.
#[derive(Clone, PartialEq, Eq)]
pub struct Access {
    /// The agent's socket, in the abstract namespace: runners under other accounts cannot enter its directories.
    pub socket: String,
    pub project: String,
    /// With its epoch.
    pub runner: String,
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

    /// For the variable and the first line.
    #[must_use]
    pub fn text(&self) -> String {
        [&self.socket, &self.project, &self.runner, &self.proof].map(String::as_str).join(":")
    }

    /// As tokio names an abstract socket.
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

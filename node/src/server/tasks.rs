//! Spawns the node's background tasks in groups that can be stopped together. One table gives each kind of
//! task its name in the log, and says whether its failure ends the process.

use std::fmt::Display;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The kinds of background tasks, in the order in which a request passes through them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskKind {
    /// Accepts connections on one TCP port.
    Accept,
    /// One TLS handshake.
    Handshake,
    /// One gRPC server over accepted connections.
    Serve,
    /// Closes connections of identities that are no longer admitted.
    Sweep,
    /// Records hosts that joined after the backup from which the cluster was restored.
    Forgotten,
    /// Accepts agents.
    Link,
    /// One agent's connection.
    AgentLink,
    /// Relays one terminal or log stream between a client and a host.
    Relay,
    /// Forwards the lease renewals of this node's agents to the leader.
    Renewals,
    /// Watches this node's contact to the leader.
    Contact,
    /// Compares this node's state with the others'.
    Quarantine,
    /// Compares this node's clock with the other voters'.
    Clock,
    /// Sends agents the addresses and keys of the nodes.
    Trust,
    /// Tells agents which runners to run.
    Dispatch,
    /// Commits agents' reports about their runners.
    Ingest,
    /// Watches leadership and owns the leader's loops.
    Leader,
    /// One loop that only a leader runs.
    LeaderLoop,
    /// Copies events to Postgres or publishes them to RabbitMQ.
    History,
    /// Counts events for the metrics.
    Count,
    /// Tells the cluster this node's current addresses.
    Announce,
    /// Looks for nodes that have moved.
    Discovery,
    /// The HTTP port for Prometheus and probes.
    Http,
    /// One connection or stream of REST and the web page.
    Web,
    /// Renews this node's own certificate.
    Certificate,
    /// Records which keys were removed.
    RemovedKeys,
    /// One subscription of an API client.
    Subscription,
    /// Serves one host's calls about sessions, or runs the node's background work for sessions.
    Sessions,
}

/// What happens when a task returns an error or panics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnError {
    /// The node cannot do its work without it: the process exits and its supervisor starts it again.
    Fatal,
    /// The failure is only logged.
    Log,
}

impl TaskKind {
    /// The task's name in the log, and what its failure leads to.
    const fn policy(self) -> (&'static str, OnError) {
        match self {
            Self::Accept => ("accept", OnError::Fatal),
            Self::Handshake => ("handshake", OnError::Log),
            Self::Serve => ("serve", OnError::Fatal),
            Self::Sweep => ("sweep", OnError::Fatal),
            Self::Forgotten => ("forgotten", OnError::Fatal),
            Self::Link => ("link", OnError::Fatal),
            Self::AgentLink => ("agent link", OnError::Log),
            Self::Relay => ("relay", OnError::Log),
            Self::Renewals => ("renewals", OnError::Fatal),
            Self::Contact => ("contact", OnError::Fatal),
            Self::Quarantine => ("quarantine", OnError::Fatal),
            Self::Clock => ("clock", OnError::Fatal),
            Self::Trust => ("trust", OnError::Fatal),
            Self::Dispatch => ("dispatch", OnError::Fatal),
            Self::Ingest => ("ingest", OnError::Fatal),
            Self::Leader => ("leader", OnError::Fatal),
            Self::LeaderLoop => ("leader loop", OnError::Fatal),
            // A bug in the history export must not stop the node, which launches depend on. The next leader
            // starts the task again.
            Self::History => ("history", OnError::Log),
            Self::Sessions => ("sessions", OnError::Log),
            Self::Count => ("count", OnError::Fatal),
            Self::Announce => ("announce", OnError::Log),
            Self::Discovery => ("search", OnError::Log),
            Self::Http => ("http", OnError::Fatal),
            Self::Web => ("web", OnError::Log),
            Self::Certificate => ("certificate", OnError::Log),
            Self::RemovedKeys => ("removed keys", OnError::Log),
            Self::Subscription => ("subscription", OnError::Log),
        }
    }
}

/// The capacity of the channel for fatal failures. The first one ends the process, so a few are plenty.
const FATAL_QUEUE: usize = 8;

/// A group of tasks that is cancelled and awaited together. Groups form a tree: cancelling one cancels those below.
#[derive(Debug, Clone)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    token: CancellationToken,
    /// Takes the message of a failure that must end the process.
    fatal: mpsc::Sender<String>,
}

impl Tasks {
    /// Creates the root group, and the channel that receives the messages of fatal task failures.
    pub(crate) fn root() -> (Self, mpsc::Receiver<String>) {
        let (fatal, fatal_errors) = mpsc::channel(FATAL_QUEUE);
        (Self { tracker: TaskTracker::new(), token: CancellationToken::new(), fatal }, fatal_errors)
    }

    /// Creates a child group, which is cancelled when this one is.
    pub(crate) fn group(&self) -> Self {
        Self { tracker: TaskTracker::new(), token: self.token.child_token(), fatal: self.fatal.clone() }
    }

    /// The token that is cancelled when this group is stopped.
    pub(crate) fn token(&self) -> &CancellationToken {
        &self.token
    }

    /// Spawns `task`. An error or panic is handled according to `TaskKind::policy`.
    pub(crate) fn spawn<E: Display>(
        &self,
        kind: TaskKind,
        task: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let fatal = self.fatal.clone();
        // An async block would store `task` twice, once captured and once awaited, and there are thousands of
        // tasks.
        let watched = AssertUnwindSafe(task).catch_unwind().map(move |end| match end {
            Ok(Ok(())) => {}
            Ok(Err(error)) => handle_failure(kind, &error.to_string(), &fatal),
            Err(_) => handle_failure(kind, "panicked (see the log above)", &fatal),
        });
        self.tracker.spawn(watched);
    }

    /// Runs a task that has no error of its own.
    pub(crate) fn spawn_infallible(&self, kind: TaskKind, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(kind, task.map(Ok::<(), std::convert::Infallible>));
    }

    /// Cancels the group and waits for its tasks, at most `grace`. False when some did not end in time.
    pub(crate) async fn stop(&self, grace: Duration) -> bool {
        self.token.cancel();
        self.tracker.close();
        tokio::time::timeout(grace, self.tracker.wait()).await.is_ok()
    }
}

fn handle_failure(kind: TaskKind, message: &str, fatal: &mpsc::Sender<String>) {
    let (name, on_error) = kind.policy();
    match on_error {
        OnError::Log => tracing::debug!(task = name, %message, "task ended"),
        OnError::Fatal => {
            tracing::error!(task = name, %message, "task ended");
            // A full channel means that the process is about to exit for an earlier reason.
            fatal.try_send(format!("{name} task: {message}")).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_panic_in_a_vital_task_is_announced_and_in_a_peer_task_is_not() {
        let (tasks, mut fatal_errors) = Tasks::root();
        tasks.spawn_infallible(TaskKind::AgentLink, async { panic!("one peer") });
        tasks.spawn_infallible(TaskKind::Dispatch, async { panic!("vital") });
        let message = tokio::time::timeout(TIMEOUT, fatal_errors.recv()).await.unwrap().unwrap();
        assert!(message.starts_with("dispatch task:"), "{message}");
        assert!(tasks.stop(TIMEOUT).await);
        assert!(fatal_errors.try_recv().is_err());
    }

    #[tokio::test]
    async fn stopping_a_group_leaves_the_one_above_running() {
        let (tasks, _fatal_errors) = Tasks::root();
        let group = tasks.group();
        let token = group.token().clone();
        group.spawn_infallible(TaskKind::AgentLink, async move { token.cancelled().await });
        assert!(group.stop(TIMEOUT).await);
        assert!(!tasks.token().is_cancelled());
        let below = tasks.group();
        assert!(tasks.stop(TIMEOUT).await);
        assert!(below.token().is_cancelled());
    }
}

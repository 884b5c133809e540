//! Spawns the node's background tasks in groups that can be stopped together. `TaskKind::name_and_policy` gives each kind of task
//! its name in log messages, and says whether its failure ends the process.

use std::fmt::Display;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The kinds of background tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskKind {
    /// Accepts connections on one TCP port.
    Accept,
    /// One TLS handshake.
    Handshake,
    /// One gRPC server over accepted connections.
    Serve,
    /// Closes the connections of nodes, hosts and users whose access has been revoked.
    CloseRevoked,
    /// Records forgotten hosts.
    RecordForgottenHosts,
    /// Accepts connections from agents.
    AcceptAgents,
    /// One agent's connection.
    AgentLink,
    /// Relays one terminal or log stream between a client and a host.
    Relay,
    /// Forwards the heartbeats (*lease renewals*) of the agents that are connected to this node. They go to the leader.
    Renewals,
    /// Watches whether this node is in contact with the leader.
    LeaderContact,
    /// Compares this node's replicated state with that of the other nodes, and quarantines this node if it differs. A
    /// quarantined node serves no requests until it has copied the majority's state.
    Quarantine,
    /// Compares this node's clock with those of the other Raft voters.
    Clock,
    /// Sends agents the addresses and public keys of the cluster's nodes, so that the agents know which nodes to trust.
    SendTrustedNodes,
    /// Tells agents which runners to run.
    Dispatch,
    /// Commits agents' reports about their runners.
    Ingest,
    /// Watches whether this node is the leader, and starts and stops the `LeaderLoop` tasks.
    Leader,
    /// One loop that only a leader runs.
    LeaderLoop,
    /// Exports the cluster's history of events to Postgres or RabbitMQ.
    History,
    /// Counts events for the metrics.
    CountEvents,
    /// Tells the cluster this node's current addresses.
    Announce,
    /// Looks for nodes whose addresses have changed.
    Discovery,
    /// Serves the HTTP port for Prometheus and health probes.
    Http,
    /// Serves one connection or stream of the REST API or the web page.
    Web,
    /// Renews this node's own certificate.
    Certificate,
    /// Records in a file which public keys have been removed from the cluster.
    RemovedKeys,
    /// Asks the identity provider about each person while this node is the leader.
    AccountChecks,
    /// Takes scheduled backups while this node is the leader.
    Backups,
    /// One subscription of an API client.
    Subscription,
    /// Serves one host's calls about coding-agent sessions, or runs the node's background work for sessions.
    Sessions,
}

/// What happens when a task returns an error or panics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnError {
    /// The node cannot work without the task, so the process exits. A service manager such as systemd then restarts it.
    Fatal,
    /// The failure is only logged.
    Log,
}

impl TaskKind {
    /// Returns the task's name in log messages, and what its failure leads to.
    const fn name_and_policy(self) -> (&'static str, OnError) {
        match self {
            Self::Accept => ("accept", OnError::Fatal),
            Self::Handshake => ("handshake", OnError::Log),
            Self::Serve => ("serve", OnError::Fatal),
            Self::CloseRevoked => ("sweep", OnError::Fatal),
            Self::RecordForgottenHosts => ("forgotten", OnError::Fatal),
            Self::AcceptAgents => ("link", OnError::Fatal),
            Self::AgentLink => ("agent link", OnError::Log),
            Self::Relay => ("relay", OnError::Log),
            Self::Renewals => ("renewals", OnError::Fatal),
            Self::LeaderContact => ("contact", OnError::Fatal),
            Self::Quarantine => ("quarantine", OnError::Fatal),
            Self::Clock => ("clock", OnError::Fatal),
            Self::SendTrustedNodes => ("trust", OnError::Fatal),
            Self::Dispatch => ("dispatch", OnError::Fatal),
            Self::Ingest => ("ingest", OnError::Fatal),
            Self::Leader => ("leader", OnError::Fatal),
            Self::LeaderLoop => ("leader loop", OnError::Fatal),
            // A bug in the history export must not stop the node, which is needed to start runners. Only the leader
            // runs the export, and the next leader starts it again.
            Self::History => ("history", OnError::Log),
            Self::Sessions => ("sessions", OnError::Log),
            Self::CountEvents => ("count", OnError::Fatal),
            Self::Announce => ("announce", OnError::Log),
            Self::Discovery => ("search", OnError::Log),
            Self::Http => ("http", OnError::Fatal),
            Self::Web => ("web", OnError::Log),
            Self::Certificate => ("certificate", OnError::Log),
            Self::RemovedKeys => ("removed keys", OnError::Log),
            Self::AccountChecks => ("account checks", OnError::Log),
            Self::Backups => ("backups", OnError::Log),
            Self::Subscription => ("subscription", OnError::Log),
        }
    }
}

/// The capacity of the channel for fatal failures. The first failure ends the process, so the channel can be small.
const FATAL_CHANNEL_CAPACITY: usize = 8;

/// A group of tasks that is cancelled and awaited together. Groups form a tree: cancelling a group cancels its children.
#[derive(Debug, Clone)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    token: CancellationToken,
    /// Failures that must end the process are reported here.
    fatal_sender: mpsc::Sender<String>,
}

impl Tasks {
    /// Creates the root group, and the channel that receives the messages of fatal task failures.
    pub(crate) fn root() -> (Self, mpsc::Receiver<String>) {
        let (fatal_sender, fatal_errors) = mpsc::channel(FATAL_CHANNEL_CAPACITY);
        (Self { tracker: TaskTracker::new(), token: CancellationToken::new(), fatal_sender }, fatal_errors)
    }

    /// Creates a child group, which is cancelled when this one is.
    pub(crate) fn child_group(&self) -> Self {
        Self {
            tracker: TaskTracker::new(),
            token: self.token.child_token(),
            fatal_sender: self.fatal_sender.clone(),
        }
    }

    /// The token that is cancelled when this group is stopped.
    pub(crate) fn cancellation_token(&self) -> &CancellationToken {
        &self.token
    }

    /// Spawns `task`. An error or panic is handled according to `TaskKind::name_and_policy`.
    pub(crate) fn spawn<E: Display>(
        &self,
        kind: TaskKind,
        task: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let fatal_sender = self.fatal_sender.clone();
        // An async block would store `task` twice: as a captured variable, and again as the future that it awaits. There are
        // thousands of tasks, so this uses combinators instead to save memory.
        let watched = AssertUnwindSafe(task).catch_unwind().map(move |outcome| match outcome {
            Ok(Ok(())) => {}
            Ok(Err(error)) => handle_failure(kind, &error.to_string(), &fatal_sender),
            Err(_) => handle_failure(kind, "panicked (see the log above)", &fatal_sender),
        });
        self.tracker.spawn(watched);
    }

    /// Spawns a task that cannot return an error. A panic is handled as in [`Self::spawn`].
    pub(crate) fn spawn_infallible(&self, kind: TaskKind, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(kind, task.map(Ok::<(), std::convert::Infallible>));
    }

    /// Spawns `work`, which writes a response stream to `out`, until its reader leaves. If the group is stopped first, the stream ends
    /// with the error `stopped`, so that nobody takes its beginning for the whole. One place in `out`, which must be empty, is kept for
    /// that error, because a stop does not wait for a slow reader.
    pub(crate) fn spawn_stream<T: Send + 'static, E: Send + 'static>(
        &self,
        kind: TaskKind,
        out: mpsc::Sender<Result<T, E>>,
        stopped: E,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        debug_assert!(out.max_capacity() > 1, "the work needs a place of its own");
        let Ok(last_place) = out.clone().try_reserve_owned() else { return };
        let stop = self.token.clone();
        self.spawn_infallible(kind, async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => drop(last_place.send(Err(stopped))),
                () = out.closed() => {}
                () = work => {}
            }
        });
    }

    /// Cancels the group and waits at most `grace` for its tasks. Returns whether all of them ended in time.
    pub(crate) async fn stop(&self, grace: Duration) -> bool {
        self.token.cancel();
        self.tracker.close();
        tokio::time::timeout(grace, self.tracker.wait()).await.is_ok()
    }
}

fn handle_failure(kind: TaskKind, message: &str, fatal_sender: &mpsc::Sender<String>) {
    let (name, on_error) = kind.name_and_policy();
    match on_error {
        OnError::Log => tracing::debug!(task = name, %message, "task ended"),
        OnError::Fatal => {
            tracing::error!(task = name, %message, "task ended");
            // A full channel means that the process is about to exit for an earlier reason.
            fatal_sender.try_send(format!("{name} task: {message}")).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_panic_is_reported_only_if_the_failure_of_its_task_is_fatal() {
        let (tasks, mut fatal_errors) = Tasks::root();
        tasks.spawn_infallible(TaskKind::AgentLink, async { panic!("only logged") });
        tasks.spawn_infallible(TaskKind::Dispatch, async { panic!("fatal") });
        let message = tokio::time::timeout(TIMEOUT, fatal_errors.recv()).await.unwrap().unwrap();
        assert!(message.starts_with("dispatch task:"), "{message}");
        assert!(tasks.stop(TIMEOUT).await);
        assert!(fatal_errors.try_recv().is_err());
    }

    #[tokio::test]
    async fn a_stream_that_a_stop_cuts_short_ends_with_an_error_however_slow_its_reader_is() {
        let cases = [
            (2, true, vec![Ok(0), Ok(1)]),
            (0, false, vec![Err("stopped")]),
            (2, false, vec![Ok(0), Ok(1), Err("stopped")]),
            (9, true, vec![Ok(0), Ok(1), Ok(2), Err("stopped")]),
        ];
        for (count, ends, expected) in cases {
            let (tasks, _fatal_errors) = Tasks::root();
            let (out, mut stream) = mpsc::channel(4);
            tasks.spawn_stream(TaskKind::Relay, out.clone(), "stopped", async move {
                for item in 0..count {
                    out.send(Ok(item)).await.unwrap();
                }
                if !ends {
                    std::future::pending::<()>().await;
                }
            });
            // This runtime has one thread, so the work gets as far as it can.
            tokio::task::yield_now().await;
            assert!(tasks.stop(TIMEOUT).await);
            let mut received = Vec::new();
            while let Some(item) = stream.recv().await {
                received.push(item);
            }
            assert_eq!(received, expected, "{count} items");
        }
    }

    #[tokio::test]
    async fn stopping_a_group_cancels_its_children_but_not_its_parent() {
        let (tasks, _fatal_errors) = Tasks::root();
        let group = tasks.child_group();
        let token = group.cancellation_token().clone();
        group.spawn_infallible(TaskKind::AgentLink, async move { token.cancelled().await });
        assert!(group.stop(TIMEOUT).await);
        assert!(!tasks.cancellation_token().is_cancelled());
        let child = tasks.child_group();
        assert!(tasks.stop(TIMEOUT).await);
        assert!(child.cancellation_token().is_cancelled());
    }
}

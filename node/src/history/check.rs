//! On-demand operations on Postgres and RabbitMQ, the servers to which the cluster exports its history:
//!
//! - the connection checks behind `stratavore test`, `stratavore health` and the node's `--config-check` option;
//! - choosing an incarnation when the cluster is restored from a backup;
//! - `stratavore history rebuild`.
//!
//! The Raft leader copies (*projects*) events into Postgres, and records how far it has got in a *cursor*, a row in Postgres.

use std::time::Duration;

use stratavore_raft::Handle;

use crate::config::Config;
use crate::exit::{Code, Failure};
use crate::gate::Gate;
use crate::history::History;
use crate::history::broker::Broker;
use crate::history::database::{Database, OperationError};
use crate::history::error::HistoryError;
use crate::history::projector::Projector;
use crate::history::schema::{self, NEWEST_VERSION};
use crate::history::store;

/// The time limit of a check. It is short because a caller is waiting.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// The result of checking one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The server is not configured. The text says what that means for the user.
    NotConfigured(String),
    /// The check has passed. The text describes the server's state.
    Healthy(String),
    Failed(HistoryError),
}

/// Checks the servers that a configuration names, for `--config-check`; returns one line per finding.
///
/// # Errors
/// Fails with [`Code::Usage`] and a message that lists every problem found.
pub async fn check_servers(config: &Config) -> Result<String, Failure> {
    // `History::new` also sets up Prometheus metrics, which is the only step of it that can fail.
    let history = History::new(config, Gate::without_cluster())
        .map_err(|error| Failure::generic("a metric is not valid", &error))?;
    let findings = [
        ("database", history.check_database().await),
        ("messaging", history.check_messaging().await),
        ("embeddings", history.check_embeddings().await),
    ];
    let (mut lines, mut problems) = (String::new(), Vec::new());
    for (name, finding) in findings {
        match finding {
            Finding::NotConfigured(_) => {}
            Finding::Healthy(message) => lines.push_str(&format!("{name}: {message}\n")),
            Finding::Failed(problem) => problems.push((format!("{name}: {}", problem.what), problem.next)),
        }
    }
    // The error lists all problems, with the advice of the first one.
    let Some((_, advice)) = problems.first() else { return Ok(lines) };
    let advice = advice.clone();
    let messages: Vec<String> = problems.into_iter().map(|(message, _)| message).collect();
    Err(Failure::from_message(Code::Usage, messages.join("; "), advice))
}

/// Returns one more than the highest incarnation of this cluster that Postgres has seen. A restore uses at least this
/// incarnation, so that restoring the same backup twice does not repeat event ids. Returns 0 if Postgres is unavailable, since
/// a restore must work without Postgres.
pub(crate) async fn unused_incarnation(config: &Config, cluster: &str) -> u64 {
    let settings = &config.database.postgresql;
    if !settings.is_configured() {
        return 0;
    }
    let lookup = Box::pin(async {
        let permit = Gate::without_cluster().permit().ok()?;
        let cursors = store::read_cursors(&mut Database::connect(permit, settings).await.ok()?).await.ok()?;
        cursors.iter().filter(|row| row.cluster == cluster).map(|row| row.incarnation + 1).max()
    });
    tokio::time::timeout(CHECK_TIMEOUT, lookup).await.ok().flatten().unwrap_or(0)
}

impl History {
    /// Connects to Postgres, queries its schema, and disconnects.
    pub(crate) async fn check_database(&self) -> Finding {
        let settings = &self.settings.postgresql;
        if !settings.is_configured() {
            return Finding::NotConfigured("history is read from the cluster's own event log".to_owned());
        }
        let check = Box::pin(async {
            let mut database = Database::connect(self.permit()?, settings).await?;
            let mut description = match schema::read_version(&mut database, settings).await? {
                version @ NEWEST_VERSION.. => {
                    format!("connected, answers history queries, schema version {version}")
                }
                version => format!(
                    "connected, schema version {version} of {NEWEST_VERSION}: the leader will migrate it"
                ),
            };
            schema::check_ddl_rights(&mut database, settings).await?;
            // If the TLS handshake failed and the connection fell back to plain text, add the reason to the description.
            description.extend(database.tls_error.as_ref().map(|reason| format!("; {reason}")));
            database.close().await;
            Ok::<_, OperationError>(description)
        });
        match tokio::time::timeout(CHECK_TIMEOUT, check).await {
            Ok(Ok(description)) => Finding::Healthy(description),
            Ok(Err(fault)) => Finding::Failed(fault.explain(settings)),
            Err(_) => Finding::Failed(super::database::timeout_error(settings)),
        }
    }

    /// Connects to RabbitMQ, declares the exchange, and disconnects.
    pub(crate) async fn check_messaging(&self) -> Finding {
        let settings = &self.settings.rabbitmq;
        if !settings.is_configured() {
            return Finding::NotConfigured("events are not published".to_owned());
        }
        // The cluster id and the event source are left empty, because nothing is published.
        match async { Broker::connect(self.permit()?, settings, String::new(), String::new()).await }.await {
            Ok(broker) => {
                broker.close().await;
                Finding::Healthy(format!("connected, exchange {} exists", settings.exchange))
            }
            Err(problem) => Finding::Failed(problem),
        }
    }

    /// Asks for the tables in Postgres to be refilled from the replicated state. The database might belong to another copy of
    /// this cluster, such as one restored from the same backup; `take_over` allows this cluster to claim it anyway. `caught_up`
    /// resolves to true once this node has applied every committed Raft entry.
    ///
    /// # Errors
    /// Fails if the settings are wrong, if Postgres reports an error, or if Postgres has no history of this cluster yet.
    pub(crate) async fn rebuild(
        &self,
        raft: &Handle,
        take_over: bool,
        caught_up: impl Future<Output = bool>,
    ) -> Result<(), HistoryError> {
        let settings = &self.settings.postgresql;
        if !settings.is_configured() {
            return Err(HistoryError::new(
                "this node is not configured to copy history to Postgres",
                "set database.postgresql.host on every node",
            ));
        }
        let projector = Projector::new(self, raft.clone());
        let connection = Box::pin(projector.connect()).await.map_err(|fault| fault.explain(settings))?;
        // Catch up only after `connect` has read the cursor, so that this node knows every event that the cursor covers.
        // Otherwise a lagging node would mistake rows written by its own leader for those of another copy of the cluster.
        if !caught_up.await {
            return Err(HistoryError::new(
                "cannot confirm with a quorum that this node is up to date",
                "run `stratavore cluster status`",
            ));
        }
        Box::pin(projector.rebuild(connection, take_over)).await.map_err(|fault| fault.explain(settings))
    }
}

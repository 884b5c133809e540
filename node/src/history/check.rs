//! On-demand operations on Postgres and RabbitMQ: the connection checks behind `stratavore test`, `stratavore
//! health` and `--config-check`, a lookup for `restore`, and `stratavore history rebuild`.
//!
//! The leader copies (*projects*) events into Postgres, and stores its position there in a *cursor* row. The
//! cluster's *incarnation* is a counter that each restore raises.

use std::time::Duration;

use stratavore_raft::Handle;

use crate::config::Config;
use crate::history::History;
use crate::history::broker::Broker;
use crate::history::database::{Database, Fault};
use crate::history::error::HistoryError;
use crate::history::projector::Projector;
use crate::history::schema::{self, NEWEST};
use crate::history::store;
use crate::program::exit::{Code, Failure};

/// The time limit of a check. It is short because a caller is waiting.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// The result of checking one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Not configured.
    Off(String),
    Healthy(String),
    Failed(HistoryError),
}

/// Checks the servers that a configuration names, for `--config-check`; returns one line per finding.
///
/// # Errors
/// [`Code::Usage`] with everything that is wrong with them.
pub async fn servers(config: &Config) -> Result<String, Failure> {
    let history = History::new(config).map_err(|error| Failure::generic("a metric is not valid", &error))?;
    let findings =
        [("database", history.check_database().await), ("messaging", history.check_messaging().await)];
    let (mut lines, mut problems) = (String::new(), Vec::new());
    for (name, finding) in findings {
        match finding {
            Finding::Off(_) => {}
            Finding::Healthy(message) => lines.push_str(&format!("{name}: {message}\n")),
            Finding::Failed(problem) => problems.push((format!("{name}: {}", problem.what), problem.next)),
        }
    }
    // The error lists all problems, with the advice (`next`) of the first.
    let Some((_, next)) = problems.first() else { return Ok(lines) };
    let next = next.clone();
    let what: Vec<String> = problems.into_iter().map(|(what, _)| what).collect();
    Err(Failure::saying(Code::Usage, what.join("; "), next))
}

/// Returns one more than the highest incarnation of this cluster that Postgres has seen, so that two restores of one
/// backup get different event ids. Returns 0 if Postgres is unavailable, since a restore must not depend on
/// it.
pub(crate) async fn unused_incarnation(config: &Config, cluster: &str) -> u64 {
    let settings = &config.database.postgresql;
    if !settings.is_configured() {
        return 0;
    }
    let lookup = Box::pin(async {
        let cursors = store::cursors(&mut Database::connect(settings).await.ok()?).await.ok()?;
        cursors.iter().filter(|row| row.cluster == cluster).map(|row| row.incarnation + 1).max()
    });
    tokio::time::timeout(CHECK_TIMEOUT, lookup).await.ok().flatten().unwrap_or(0)
}

impl History {
    /// Connects to Postgres, queries its schema, and disconnects.
    pub(crate) async fn check_database(&self) -> Finding {
        let settings = &self.settings.postgresql;
        if !settings.is_configured() {
            return Finding::Off("the cluster's own event log serves history".to_owned());
        }
        let check = Box::pin(async {
            let mut database = Database::connect(settings).await?;
            let mut description = match schema::version(&mut database, settings).await? {
                version @ schema::OF_FIRST_RELEASE.. => {
                    format!("connected, serves history, schema version {version}")
                }
                version => format!(
                    "connected, schema version {version} of {NEWEST}: the leader brings it up to date"
                ),
            };
            schema::check_ddl_rights(&mut database, settings).await?;
            description.extend(database.without_tls.as_ref().map(|why| format!("; {why}")));
            database.close().await;
            Ok::<_, Fault>(description)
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
            return Finding::Off("events are not published".to_owned());
        }
        // The cluster id and the event source are left empty, because nothing is published.
        match Broker::connect(settings, String::new(), String::new()).await {
            Ok(broker) => {
                broker.close().await;
                Finding::Healthy(format!("connected, exchange {} is there", settings.exchange))
            }
            Err(problem) => Finding::Failed(problem),
        }
    }

    /// Has the tables in Postgres refilled from the replicated state. `take_over` allows taking the database
    /// from another copy of this cluster. `caught_up` resolves to true once this node has applied everything
    /// that is committed.
    ///
    /// # Errors
    /// What is wrong with the settings or the server, or that there is no history yet.
    pub(crate) async fn rebuild(
        &self,
        raft: &Handle,
        take_over: bool,
        caught_up: impl Future<Output = bool>,
    ) -> Result<(), HistoryError> {
        let settings = &self.settings.postgresql;
        if !settings.is_configured() {
            return Err(HistoryError::new(
                "history is not projected here",
                "set database.postgresql.host on every node",
            ));
        }
        let projector = Projector::new(self, raft.clone());
        let connected = Box::pin(projector.connect()).await.map_err(|fault| fault.explain(settings))?;
        // Catch up only after `connect` has read the cursor. A lagging node would mistake its own leader's rows for
        // those of another copy of the cluster.
        if !caught_up.await {
            return Err(HistoryError::new(
                "no quorum confirms this node's history",
                "look at `stratavore cluster status`",
            ));
        }
        Box::pin(projector.rebuild(connected, take_over)).await.map_err(|fault| fault.explain(settings))
    }
}

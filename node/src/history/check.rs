//! Looks at Postgres and RabbitMQ from this node, now: for `stratavore test` and `stratavore health`.

use sqlx::Connection;

use crate::config::Config;
use crate::history::History;
use crate::history::broker::Broker;
use crate::history::database::{self, SCHEMA_VERSION};
use crate::history::store;
use crate::history::trouble::Trouble;
use crate::program::exit::{Code, Failure};

/// What a look found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Not configured.
    Off(String),
    Well(String),
    Bad(Trouble),
}

/// Looks at the servers that a configuration names, for `--config-check`; what was found, a line each.
///
/// # Errors
/// [`Code::Usage`] with everything that is wrong with them.
pub async fn servers(config: &Config) -> Result<String, Failure> {
    let history = History::new(config).map_err(|error| Failure::generic("a metric is not valid", &error))?;
    let found =
        [("database", history.check_database().await), ("messaging", history.check_messaging().await)];
    let (mut lines, mut troubles) = (String::new(), Vec::new());
    for (name, finding) in found {
        match finding {
            Finding::Off(_) => {}
            Finding::Well(message) => lines.push_str(&format!("{name}: {message}\n")),
            Finding::Bad(trouble) => troubles.push((format!("{name}: {}", trouble.what), trouble.next)),
        }
    }
    let Some((_, next)) = troubles.first() else { return Ok(lines) };
    let next = next.clone();
    let what: Vec<String> = troubles.into_iter().map(|(what, _)| what).collect();
    Err(Failure::saying(Code::Usage, what.join("; "), next))
}

impl History {
    /// Connects to Postgres, asks for its schema, and goes.
    pub(crate) async fn check_database(&self) -> Finding {
        let settings = &self.settings.postgresql;
        if !settings.is_configured() {
            return Finding::Off("the cluster's own event log serves history".to_owned());
        }
        let checked = async {
            let mut connection = database::connect(settings).await?;
            let version = database::schema_version(&mut connection, settings).await?;
            database::may_create(&mut connection, settings).await?;
            // Goodbye is polite, not needed.
            connection.close().await.ok();
            Ok(version)
        };
        match checked.await {
            Ok(Some(SCHEMA_VERSION)) => {
                Finding::Well(format!("connected, serves history, schema version {SCHEMA_VERSION}"))
            }
            Ok(version) => Finding::Well(format!(
                "connected, schema version {} of {SCHEMA_VERSION}: the leader brings it up to date",
                version.unwrap_or(0)
            )),
            Err(trouble) => Finding::Bad(trouble),
        }
    }

    /// Connects to RabbitMQ, declares the exchange, and goes.
    pub(crate) async fn check_messaging(&self) -> Finding {
        let settings = &self.settings.rabbitmq;
        if !settings.is_configured() {
            return Finding::Off("events are not published".to_owned());
        }
        match Broker::connect(settings, String::new(), String::new()).await {
            Ok(broker) => {
                broker.close().await;
                Finding::Well(format!("connected, exchange {} is there", settings.exchange))
            }
            Err(trouble) => Finding::Bad(trouble),
        }
    }

    /// Asks the leader's projector, through Postgres, to seed the tables again.
    ///
    /// # Errors
    /// What is wrong with the settings or the server, or that there is no history yet.
    pub(crate) async fn request_rebuild(&self, cluster: &str) -> Result<(), Trouble> {
        let settings = &self.settings.postgresql;
        if !settings.is_configured() {
            return Err(Trouble::new(
                "history is not projected here",
                "set database.postgresql.host on every node",
            ));
        }
        let mut connection = database::connect(settings).await?;
        let asked = store::request_rebuild(&mut connection, cluster).await;
        match asked.map_err(|error| database::explain(&error, settings))? {
            true => Ok(()),
            false => Err(Trouble::new(
                "Postgres has no history of this cluster yet",
                "wait for the first projection",
            )),
        }
    }
}

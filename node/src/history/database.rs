//! A connection to the Postgres server to which the cluster exports its events, and the translation of Postgres errors into
//! advice for the operator.
//!
//! The code relies on no state in the Postgres session, because a connection pooler such as PgBouncer might run each transaction
//! in a different session. For that reason no prepared statement is reused, and every transaction sets its own options.

use std::io;
use std::sync::Once;
use std::time::Duration;

use sqlx::postgres::{PgArguments, PgConnectOptions, PgConnection, PgDatabaseError, PgRow, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, Postgres, Row, SqlSafeStr, Transaction};

use crate::config::database::{Postgresql, Tls};
use crate::gate::Permit;
use crate::history::error::HistoryError;
use crate::history::{endpoint, sql};

/// The section of the configuration that error messages refer to.
const CONFIG_SECTION: &str = "database.postgresql";

/// The time limit for connecting, after which the server counts as unavailable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// If a transaction takes longer than this, the server is assumed to be dead.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The SQL that begins a transaction. It sets time limits on the server, so that the transaction's locks are released if this
/// node dies. The limits are generous: a normal transaction takes milliseconds.
const BEGIN_SQL: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = '30s'; \
    SET LOCAL idle_in_transaction_session_timeout = '30s';";

pub(crate) type Statement = sqlx::query::Query<'static, Postgres, PgArguments>;

/// Builds an unnamed statement, which the server does not keep prepared for later use.
pub(crate) fn statement(sql: impl SqlSafeStr) -> Statement {
    sqlx::query(sql).persistent(false)
}

/// A connection to a primary server, which is one that accepts writes.
pub(crate) struct Database {
    connection: PgConnection,
    pub(super) permit: Permit,
    /// The SQL that begins each transaction.
    begin_sql: String,
    /// The quoted names in the search path.
    schemas: Vec<String>,
    /// Set if the TLS handshake failed and the connection fell back to plaintext, as the default allows on this machine.
    pub(crate) tls_error: Option<HistoryError>,
}

impl Database {
    /// Connects to the configured server, and refuses a read-only replica.
    ///
    /// # Errors
    /// Fails if the settings are invalid or the server cannot be used.
    pub(crate) async fn connect(permit: Permit, settings: &Postgresql) -> Result<Self, HistoryError> {
        let options = connect_options(settings).await?;
        let opening = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(Self::open(permit, options, settings)));
        match opening.await.map_err(|_| timeout_error(settings))? {
            Ok((database, true)) => Ok(database),
            Ok((_, false)) => Err(HistoryError::new(
                format!("Postgres at {} is a read-only replica", host_port(settings)),
                "set database.postgresql.host and .port to the primary",
            )),
            Err(error) => Err(explain(&error, settings)),
        }
    }

    /// Connects, and returns the connection and whether the server is a primary.
    async fn open(
        permit: Permit,
        options: PgConnectOptions,
        settings: &Postgresql,
    ) -> Result<(Self, bool), sqlx::Error> {
        static WARNED: Once = Once::new();
        let (connection, tls_error) = match PgConnection::connect_with(&options).await {
            Err(error) if settings.tls_mode() == Tls::Auto && is_tls_error(&error) => {
                let tls_error = explain(&error, settings);
                let plaintext = PgConnection::connect_with(&options.ssl_mode(PgSslMode::Disable)).await;
                // If the server refuses plaintext (code 28000), report the TLS error, because that is what the operator must fix.
                let plaintext = plaintext.map_err(|plaintext_error| {
                    if has_code(&plaintext_error, "28000") { error } else { plaintext_error }
                })?;
                WARNED.call_once(|| {
                    tracing::warn!("going on without TLS, as the server is on this machine: {tls_error}")
                });
                (plaintext, Some(tls_error))
            }
            connected => (connected?, None),
        };
        let mut database =
            Self { connection, permit, begin_sql: BEGIN_SQL.to_owned(), schemas: Vec::new(), tls_error };
        let server_info = database.fetch_row(statement(sql::WRITABLE_AND_SCHEMA)).await?;
        // Column 0 says whether the server accepts writes. Column 1 is the quoted name of the schema with Stratavore's tables.
        if let Some(quoted_schema) = server_info.try_get::<Option<String>, _>("quoted_schema")? {
            database.search_also(&quoted_schema);
        }
        Ok((database, server_info.try_get("writable")?))
    }

    /// Makes commits return without waiting for the server's disk. Use this only for writes whose loss in a server crash is
    /// acceptable.
    pub(crate) fn with_asynchronous_commit(mut self) -> Self {
        self.begin_sql.push_str("SET LOCAL synchronous_commit = off;");
        self
    }

    /// Lets statements also name what is in another schema, such as the types of an extension. Tables are still created in the
    /// first one.
    pub(crate) fn search_also(&mut self, quoted_schema: &str) {
        self.schemas.push(quoted_schema.to_owned());
        self.begin_sql.push_str(&format!("SET LOCAL search_path = {};", self.schemas.join(", ")));
    }

    /// Begins a transaction, and runs the extra `SET LOCAL` statements in `extra_sql`, if there are any.
    pub(crate) async fn begin(&mut self, extra_sql: &str) -> Result<Transaction<'_, Postgres>, sqlx::Error> {
        self.connection.begin_with(AssertSqlSafe(format!("{}{extra_sql}", self.begin_sql))).await
    }

    /// Runs one statement as a transaction, within a time limit.
    pub(crate) async fn fetch_rows(&mut self, statement: Statement) -> Result<Vec<PgRow>, sqlx::Error> {
        with_timeout(Box::pin(async {
            let mut tx = self.begin("").await?;
            let rows = statement.fetch_all(&mut *tx).await?;
            tx.commit().await?;
            Ok(rows)
        }))
        .await
    }

    /// Like [`Self::fetch_rows`], for a statement that returns one row.
    pub(crate) async fn fetch_row(&mut self, statement: Statement) -> Result<PgRow, sqlx::Error> {
        self.fetch_rows(statement).await?.pop().ok_or(sqlx::Error::RowNotFound)
    }

    /// Closes the connection cleanly, so that the server logs no error.
    pub(crate) async fn close(self) {
        tokio::time::timeout(CONNECT_TIMEOUT, self.connection.close()).await.ok();
    }
}

/// Adds a time limit to a database call. The driver sets no TCP keepalive, so a dead server would otherwise
/// block the call for ever.
pub(crate) async fn with_timeout<T>(
    call: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, sqlx::Error> {
    tokio::time::timeout(TRANSACTION_TIMEOUT, call)
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Either a raw error from the driver, or an error that already has its message for the operator.
#[derive(Debug)]
pub(crate) enum OperationError {
    Driver(sqlx::Error),
    Explained(HistoryError),
}

impl From<sqlx::Error> for OperationError {
    fn from(error: sqlx::Error) -> Self {
        Self::Driver(error)
    }
}

impl From<HistoryError> for OperationError {
    fn from(error: HistoryError) -> Self {
        Self::Explained(error)
    }
}

impl OperationError {
    pub(crate) fn explain(self, settings: &Postgresql) -> HistoryError {
        match self {
            Self::Driver(error) => explain(&error, settings),
            Self::Explained(error) => error,
        }
    }
}

pub(crate) fn permission_error(settings: &Postgresql, reason: &str) -> HistoryError {
    HistoryError::needing_operator(
        format!("user {:?} lacks a privilege in database {}: {reason}", settings.user, settings.database),
        "make that user the owner of the database and of its tables",
    )
}

async fn connect_options(settings: &Postgresql) -> Result<PgConnectOptions, HistoryError> {
    let host = settings.host.as_deref().unwrap_or_default();
    endpoint::check_host(CONFIG_SECTION, host)?;
    let (mode, ca_file) = match (settings.tls_mode(), &settings.ca_file) {
        (Tls::Auto, _) => (PgSslMode::Prefer, None),
        (Tls::Off, _) => (PgSslMode::Disable, None),
        (Tls::Require, None) => (PgSslMode::Require, None),
        // As in libpq: if a CA file is configured, `require` also verifies the server's certificate against it.
        (Tls::Require, Some(file)) => (PgSslMode::VerifyCa, Some(file)),
        (Tls::Verify, file) => (PgSslMode::VerifyFull, file.as_ref()),
    };
    let ca = match ca_file {
        Some(file) => Some(endpoint::read_ca(CONFIG_SECTION, file).await?),
        None => None,
    };
    let options = PgConnectOptions::new_without_pgpass()
        .host(host)
        .port(settings.port)
        .database(&settings.database)
        .username(&settings.user)
        .password(settings.password.reveal())
        .application_name("stratavored")
        .ssl_mode(mode)
        // PgBouncer refuses startup parameters that it does not know.
        .extra_float_digits(None)
        .disable_statement_logging();
    Ok(match ca {
        Some(pem) => options.ssl_root_cert_from_pem(pem.into_bytes()),
        None => options,
    })
}

/// Whether the error is a TLS failure. The driver reports a failed handshake as an I/O error.
fn is_tls_error(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::Io(error) => error.kind() == io::ErrorKind::InvalidData,
        error => matches!(error, sqlx::Error::Tls(_)),
    }
}

pub(crate) fn has_code(error: &sqlx::Error, code: &str) -> bool {
    error.as_database_error().and_then(|error| error.code()).is_some_and(|found| found == code)
}

pub(crate) fn timeout_error(settings: &Postgresql) -> HistoryError {
    unreachable_error(settings, "it does not answer")
}

fn host_port(settings: &Postgresql) -> String {
    format!("{}:{}", settings.host.as_deref().unwrap_or_default(), settings.port)
}

fn unreachable_error(settings: &Postgresql, reason: &str) -> HistoryError {
    HistoryError::new(
        format!("no Postgres server at {}: {reason}", host_port(settings)),
        "start it, or correct database.postgresql.host and .port; the cluster keeps running and sends the missed events later",
    )
}

/// Turns an error from the driver or the server into a message and a next step for the operator.
pub(crate) fn explain(error: &sqlx::Error, settings: &Postgresql) -> HistoryError {
    match error {
        error if is_tls_error(error) => {
            let server = format!("Postgres at {}", host_port(settings));
            endpoint::explain_certificate_error(CONFIG_SECTION, &server, &error.to_string()).unwrap_or_else(
                || {
                    HistoryError::new(
                        format!("no TLS with {server}: {error}"),
                        "turn TLS on in the server, or set database.postgresql.tls: off to send the password and events in plain text",
                    )
                },
            )
        }
        sqlx::Error::Io(error) if error.kind() == io::ErrorKind::TimedOut => timeout_error(settings),
        sqlx::Error::Io(error) => unreachable_error(settings, &error.to_string()),
        sqlx::Error::Database(error) => explain_refusal(error.downcast_ref::<PgDatabaseError>(), settings),
        error => HistoryError::new(
            format!("Postgres at {} cannot be used: {error}", host_port(settings)),
            "see the server's log; the cluster keeps running and sends the missed events later",
        ),
    }
}

/// Explains an error that the server has sent, by its SQLSTATE code.
fn explain_refusal(error: &PgDatabaseError, settings: &Postgresql) -> HistoryError {
    let (user, database) = (&settings.user, &settings.database);
    let (message, next_step) = match error.code() {
        "28P01" => (
            format!("Postgres refuses the password of user {user:?}"),
            "correct database.postgresql.password; it usually comes from STRATAVORE_DB_PASSWORD",
        ),
        // Authorization was refused. Possible causes include an unknown user, and a plaintext connection to a server that requires TLS.
        "28000" => (
            format!("Postgres does not let user {user:?} in: {}", error.message()),
            "set database.postgresql.tls: require if the server demands encryption; otherwise check its pg_hba.conf",
        ),
        "3D000" => (
            format!("there is no database {database} at {}", host_port(settings)),
            "run `createdb` to create it, or correct database.postgresql.database",
        ),
        // Insufficient privilege.
        "42501" => return permission_error(settings, error.message()),
        // PgBouncer has this one code for all its refusals.
        "08P01" => (
            format!(
                "Postgres or its connection pooler at {} refuses: {}",
                host_port(settings),
                error.message()
            ),
            "check the user, password and database on that server; PgBouncer needs pool_mode transaction or session",
        ),
        // A lock or a statement has timed out.
        "55P03" | "57014" => (
            format!("Postgres at {} takes too long: {}", host_port(settings), error.message()),
            "check pg_stat_activity for a session that holds a lock; the cluster keeps running and sends the missed events later",
        ),
        "25006" => (
            format!("Postgres at {} does not accept writes: {}", host_port(settings), error.message()),
            "set database.postgresql.host and .port to the primary",
        ),
        // The server is starting, is shutting down, or has too many connections.
        "57P03" | "57P01" | "53300" => (
            format!("Postgres at {} is not ready: {}", host_port(settings), error.message()),
            "wait; the cluster keeps running and sends the missed events later",
        ),
        code => (
            format!("Postgres reports error {code}: {}", error.message()),
            "see the server's log; the cluster keeps running and sends the missed events later",
        ),
    };
    HistoryError::new(message, next_step)
}

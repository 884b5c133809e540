//! The connection to Postgres: opened only after the server has passed all checks, or refused with the reason.
//!
//! Nothing is kept in the session, since a pooler may give each transaction another one: every statement is unnamed and runs
//! in a transaction, which brings its own settings.

use std::io;
use std::sync::Once;
use std::time::Duration;

use sqlx::postgres::{PgArguments, PgConnectOptions, PgConnection, PgDatabaseError, PgRow, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, Postgres, Row, SqlSafeStr, Transaction};

use crate::config::database::{Postgresql, Tls};
use crate::history::error::HistoryError;
use crate::history::{endpoint, sql};

const SECTION: &str = "database.postgresql";

/// A server on the network answers within this time or counts as unavailable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A transaction that takes longer has lost its server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// A batch takes milliseconds, and a transaction whose node has vanished must not keep its locks.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = '30s'; \
    SET LOCAL idle_in_transaction_session_timeout = '30s';";

pub(crate) type Statement = sqlx::query::Query<'static, Postgres, PgArguments>;

/// An unnamed statement.
pub(crate) fn statement(sql: impl SqlSafeStr) -> Statement {
    sqlx::query(sql).persistent(false)
}

/// A connection to a primary.
pub(crate) struct Database {
    connection: PgConnection,
    /// What begins each transaction.
    begin: String,
    /// Why `tls: prefer` continued without TLS although the server offers it.
    pub(crate) without_tls: Option<HistoryError>,
}

impl Database {
    /// # Errors
    /// What is wrong with the settings or the server.
    pub(crate) async fn connect(settings: &Postgresql) -> Result<Self, HistoryError> {
        let options = options(settings).await?;
        let opening = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(Self::open(options, settings)));
        match opening.await.map_err(|_| silent(settings))? {
            Ok((database, true)) => Ok(database),
            Ok((_, false)) => Err(HistoryError::new(
                format!("Postgres at {} is a read-only replica", place(settings)),
                "set database.postgresql.host and .port to the primary",
            )),
            Err(error) => Err(explain(&error, settings)),
        }
    }

    /// Also returns whether the server is a primary.
    async fn open(options: PgConnectOptions, settings: &Postgresql) -> Result<(Self, bool), sqlx::Error> {
        static WARNED: Once = Once::new();
        let (connection, without_tls) = match PgConnection::connect_with(&options).await {
            Err(error) if settings.tls == Tls::Prefer && is_of_tls(&error) => {
                let why = explain(&error, settings);
                let plain = PgConnection::connect_with(&options.ssl_mode(PgSslMode::Disable)).await;
                // Where the server insists on TLS, the first error is the one to fix.
                let plain =
                    plain.map_err(|second| if has_code(&second, "28000") { error } else { second })?;
                WARNED.call_once(|| tracing::warn!("going on without TLS, as `tls: prefer` allows: {why}"));
                (plain, Some(why))
            }
            connected => (connected?, None),
        };
        let mut database = Self { connection, begin: BEGIN.to_owned(), without_tls };
        let server = database.row(statement(sql::SERVER)).await?;
        if let Some(quoted) = server.try_get::<Option<String>, _>(1)? {
            database.begin.push_str(&format!("SET LOCAL search_path = {quoted};"));
        }
        Ok((database, server.try_get(0)?))
    }

    /// For writes that may be lost when the server dies: commits do not wait for the disk.
    pub(crate) fn without_sync(mut self) -> Self {
        self.begin.push_str("SET LOCAL synchronous_commit = off;");
        self
    }

    /// A transaction, after some more `SET LOCAL`.
    pub(crate) async fn begin(&mut self, settings: &str) -> Result<Transaction<'_, Postgres>, sqlx::Error> {
        self.connection.begin_with(AssertSqlSafe(format!("{}{settings}", self.begin))).await
    }

    /// Runs one statement as a transaction, within a time limit.
    pub(crate) async fn rows(&mut self, statement: Statement) -> Result<Vec<PgRow>, sqlx::Error> {
        bounded(Box::pin(async {
            let mut tx = self.begin("").await?;
            let rows = statement.fetch_all(&mut *tx).await?;
            tx.commit().await?;
            Ok(rows)
        }))
        .await
    }

    /// The same for a statement that has one row.
    pub(crate) async fn row(&mut self, statement: Statement) -> Result<PgRow, sqlx::Error> {
        self.rows(statement).await?.pop().ok_or(sqlx::Error::RowNotFound)
    }

    /// Closes cleanly, which spares the server's log a line.
    pub(crate) async fn close(self) {
        tokio::time::timeout(CONNECT_TIMEOUT, self.connection.close()).await.ok();
    }
}

/// Times out on a server that has died silently: the driver sets no keepalive.
pub(crate) async fn bounded<T>(
    asking: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, sqlx::Error> {
    tokio::time::timeout(ANSWER_TIMEOUT, asking)
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Why work on the database has ended, before it is put into words.
#[derive(Debug)]
pub(crate) enum Fault {
    Driver(sqlx::Error),
    HistoryError(HistoryError),
}

impl From<sqlx::Error> for Fault {
    fn from(error: sqlx::Error) -> Self {
        Self::Driver(error)
    }
}

impl From<HistoryError> for Fault {
    fn from(problem: HistoryError) -> Self {
        Self::HistoryError(problem)
    }
}

impl Fault {
    pub(crate) fn explain(self, settings: &Postgresql) -> HistoryError {
        match self {
            Self::Driver(error) => explain(&error, settings),
            Self::HistoryError(problem) => problem,
        }
    }
}

pub(crate) fn no_right(settings: &Postgresql, why: &str) -> HistoryError {
    HistoryError::stalled(
        format!("user {:?} may not do that in database {}: {why}", settings.user, settings.database),
        "make that user the owner of the database and of its tables",
    )
}

async fn options(settings: &Postgresql) -> Result<PgConnectOptions, HistoryError> {
    let host = settings.host.as_deref().unwrap_or_default();
    endpoint::check_host(SECTION, host)?;
    let (mode, ca_file) = match (settings.tls, &settings.ca_file) {
        (Tls::Prefer, _) => (PgSslMode::Prefer, None),
        (Tls::Off, _) => (PgSslMode::Disable, None),
        (Tls::Require, None) => (PgSslMode::Require, None),
        // As in libpq: a user who names a CA expects it to be used.
        (Tls::Require, Some(file)) => (PgSslMode::VerifyCa, Some(file)),
        (Tls::Verify, file) => (PgSslMode::VerifyFull, file.as_ref()),
    };
    let ca = match ca_file {
        Some(file) => Some(endpoint::read_ca(SECTION, file).await?),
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

/// A failed handshake comes as an I/O error.
fn is_of_tls(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::Io(error) => error.kind() == io::ErrorKind::InvalidData,
        error => matches!(error, sqlx::Error::Tls(_)),
    }
}

fn has_code(error: &sqlx::Error, code: &str) -> bool {
    error.as_database_error().and_then(|error| error.code()).is_some_and(|found| found == code)
}

pub(crate) fn silent(settings: &Postgresql) -> HistoryError {
    away(settings, "it does not answer")
}

fn place(settings: &Postgresql) -> String {
    format!("{}:{}", settings.host.as_deref().unwrap_or_default(), settings.port)
}

fn away(settings: &Postgresql, why: &str) -> HistoryError {
    HistoryError::new(
        format!("no Postgres server at {}: {why}", place(settings)),
        "start it, or correct database.postgresql.host and .port; the cluster runs on and catches up later",
    )
}

/// What an error of the driver or the server means here.
pub(crate) fn explain(error: &sqlx::Error, settings: &Postgresql) -> HistoryError {
    match error {
        error if is_of_tls(error) => {
            let server = format!("Postgres at {}", place(settings));
            endpoint::bad_certificate(SECTION, &server, &error.to_string()).unwrap_or_else(|| {
                HistoryError::new(
                    format!("no TLS with {server}: {error}"),
                    "correct database.postgresql.tls and .ca_file",
                )
            })
        }
        sqlx::Error::Io(error) if error.kind() == io::ErrorKind::TimedOut => silent(settings),
        sqlx::Error::Io(error) => away(settings, &error.to_string()),
        sqlx::Error::Database(error) => explain_refusal(error.downcast_ref::<PgDatabaseError>(), settings),
        error => HistoryError::new(
            format!("Postgres at {} cannot be used: {error}", place(settings)),
            "see the server's log; the cluster runs on and catches up later",
        ),
    }
}

fn explain_refusal(error: &PgDatabaseError, settings: &Postgresql) -> HistoryError {
    let (user, database) = (&settings.user, &settings.database);
    let (what, next) = match error.code() {
        "28P01" => (
            format!("Postgres refuses the password of user {user:?}"),
            "correct database.postgresql.password; it usually comes from STRATAVORE_DB_PASSWORD",
        ),
        // Also without TLS where the server demands it, and for users that do not exist.
        "28000" => (
            format!("Postgres does not let user {user:?} in: {}", error.message()),
            "set database.postgresql.tls: require if it wants encryption, else see its pg_hba.conf",
        ),
        "3D000" => (
            format!("there is no database {database} at {}", place(settings)),
            "create it (createdb), or correct database.postgresql.database",
        ),
        "42501" => return no_right(settings, error.message()),
        // PgBouncer has this one code for all its refusals.
        "08P01" => (
            format!("Postgres or its connection pooler at {} refuses: {}", place(settings), error.message()),
            "check user, password and database there; PgBouncer needs pool_mode transaction or session",
        ),
        "55P03" | "57014" => (
            format!("Postgres at {} takes too long: {}", place(settings), error.message()),
            "look in pg_stat_activity for a session that holds a lock; the cluster runs on and catches up later",
        ),
        "25006" => (
            format!("Postgres at {} takes no writes: {}", place(settings), error.message()),
            "set database.postgresql.host and .port to the primary",
        ),
        "57P03" | "57P01" | "53300" => (
            format!("Postgres at {} is not ready: {}", place(settings), error.message()),
            "wait; the cluster runs on and catches up later",
        ),
        code => (
            format!("Postgres refuses ({code}): {}", error.message()),
            "see the server's log; the cluster runs on and catches up later",
        ),
    };
    HistoryError::new(what, next)
}

//! Checks that a Postgres database is suitable for the cluster's event history, and creates and migrates its
//! tables.

use std::time::{Duration, Instant};

use sha2::{Digest, Sha384};
use sqlx::postgres::PgRow;
use sqlx::{Executor, PgConnection, Row};

use crate::config::database::Postgresql;
use crate::history::database::{self, Database, Fault, statement, with_timeout};
use crate::history::error::HistoryError;
use crate::history::sql;

/// The migrations in order, each as schema version, name and SQL text. Append-only: a released file never changes.
const MIGRATIONS: [(i64, &str, &str); 4] = [
    (1, "history", include_str!("../../../migrations/0001_history.sql")),
    (2, "audit", include_str!("../../../migrations/0002_audit.sql")),
    (3, "indexes", include_str!("../../../migrations/0003_indexes.sql")),
    (4, "displaced", include_str!("../../../migrations/0004_displaced.sql")),
];

/// The newest schema version that this program knows.
pub(crate) const NEWEST: i64 = MIGRATIONS[MIGRATIONS.len() - 1].0;

/// The schema version of this program's first release, which refuses any newer schema. The schema stays at this version until an
/// operator finalizes the upgrade from that release, because until then a node that still runs it may become the leader again.
pub(crate) const OF_FIRST_RELEASE: i64 = 3;

/// Creates the table in which sqlx's migrator records migrations. The first release used that migrator. This module maintains the
/// table by hand, because the migrator needs its own session and so fails behind a connection pooler.
const CREATE_MIGRATIONS_TABLE: &str = "CREATE TABLE IF NOT EXISTS _sqlx_migrations (version bigint PRIMARY KEY, \
    description text NOT NULL, installed_on timestamptz NOT NULL DEFAULT now(), success boolean NOT NULL, \
    checksum bytea NOT NULL, execution_time bigint NOT NULL)";

/// A migration has no time limit, since indexing a large table takes long. Its wait for a lock is limited,
/// because every reader queues behind a waiting migration.
const MIGRATION_TIMEOUTS: &str = "SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = '2s'";

/// How often to check that the server is still running a migration.
const PROBE_EVERY: Duration = Duration::from_secs(10);

/// The migration is abandoned after this many consecutive failed checks.
const PROBES_MISSED_MAX: u32 = 3;

/// Whether a table of the history exists.
pub(crate) async fn has_table(database: &mut Database, name: &str) -> Result<bool, sqlx::Error> {
    database.row(statement(sql::HAS_TABLE).bind(name)).await?.try_get(0)
}

/// The schema version; 0 before the first migration.
///
/// # Errors
/// A newer or altered schema, or an encoding that cannot hold every text. These errors are `stalled`: only an operator can fix them.
pub(crate) async fn version(database: &mut Database, settings: &Postgresql) -> Result<i64, Fault> {
    let encoding: String = database.row(statement(sql::ENCODING)).await?.try_get(0)?;
    // SQL_ASCII stores bytes as they come.
    if !matches!(encoding.as_str(), "UTF8" | "SQL_ASCII") {
        return Err(HistoryError::stalled(
            format!(
                "database {} has the encoding {encoding}, which cannot store all characters",
                settings.database
            ),
            "use one made with `createdb -E UTF8 -T template0`; pg_dump carries existing tables over",
        )
        .into());
    }
    if !has_table(database, "_sqlx_migrations").await? {
        return Ok(0);
    }
    applied_version(&database.rows(statement(sql::MIGRATIONS)).await?)
}

/// Checks the recorded migrations against [`MIGRATIONS`], and returns the newest version. Each row has a version and a checksum.
fn applied_version(rows: &[PgRow]) -> Result<i64, Fault> {
    let mut version = 0;
    for row in rows {
        version = row.try_get(0)?;
        let Some((.., text)) = MIGRATIONS.iter().find(|(known, ..)| *known == version) else {
            return Err(HistoryError::stalled(
                format!("the database has schema version {version}, this program knows up to {NEWEST}"),
                "run the newer release on every node",
            )
            .into());
        };
        if row.try_get::<Vec<u8>, _>(1)? != Sha384::digest(text).to_vec() {
            return Err(HistoryError::stalled(
                format!("migration {version} in the database differs from this program's"),
                "use the database that this cluster made, or an empty one",
            )
            .into());
        }
    }
    Ok(version)
}

/// Checks that the user may create tables and owns `events`. Migrations and each new monthly partition need
/// that.
pub(crate) async fn check_ddl_rights(database: &mut Database, settings: &Postgresql) -> Result<(), Fault> {
    // Column 0 says whether the user may create tables. Column 1 names the owner of `events` if that is somebody else.
    let rights = database.row(statement(sql::RIGHTS)).await?;
    if let Some(owner) = rights.try_get::<Option<String>, _>(1)? {
        let user = &settings.user;
        return Err(HistoryError::stalled(
            format!("role {owner:?} owns the table events, so user {user:?} cannot add monthly partitions"),
            format!("give the tables, the view and the function to that user: ALTER TABLE events OWNER TO {user:?}, and so on"),
        ).into());
    }
    if rights.try_get(0)? {
        Ok(())
    } else {
        Err(database::permission_error(settings, "it cannot make tables").into())
    }
}

/// Brings the schema to version `wanted` at least, in one transaction. If it is that new already, no lock is taken.
pub(crate) async fn migrate(
    database: &mut Database,
    settings: &Postgresql,
    wanted: i64,
) -> Result<(), Fault> {
    if version(database, settings).await? >= wanted {
        return Ok(());
    }
    check_ddl_rights(database, settings).await?;
    let mut tx = with_timeout(database.begin(MIGRATION_TIMEOUTS)).await?;
    // The statement takes the migration lock, and returns the pid of the server process that now holds it.
    let backend = with_timeout(statement(sql::LOCK_SCHEMA).fetch_one(&mut *tx)).await?.try_get(0)?;
    tokio::select! {
        result = apply(&mut tx, wanted) => result?,
        () = until_gone(settings, backend) => return Err(database::timeout_error(settings).into()),
    }
    Ok(with_timeout(tx.commit()).await?)
}

/// Runs and records the missing migrations up to version `wanted`. The caller holds the migration lock.
async fn apply(tx: &mut PgConnection, wanted: i64) -> Result<(), Fault> {
    tx.execute(CREATE_MIGRATIONS_TABLE).await?;
    // Another node may have had the lock first.
    let current = applied_version(&statement(sql::MIGRATIONS).fetch_all(&mut *tx).await?)?;
    for (version, name, text) in MIGRATIONS {
        if version <= current || version > wanted {
            continue;
        }
        tracing::info!(version, "migrating the tables in Postgres");
        let began = Instant::now();
        tx.execute(text).await?;
        let took_ns = i64::try_from(began.elapsed().as_nanos()).unwrap_or(i64::MAX);
        statement(sql::NOTE_MIGRATION)
            .bind(version)
            .bind(name)
            .bind(Sha384::digest(text).to_vec())
            .bind(took_ns)
            .execute(&mut *tx)
            .await?;
    }
    Ok(())
}

/// Returns when the server process `backend` no longer holds the migration lock or cannot be reached. It
/// checks over a second connection, because no timeout can tell a long migration from a dead server.
async fn until_gone(settings: &Postgresql, backend: i32) {
    let mut missed = 0;
    while missed < PROBES_MISSED_MAX {
        tokio::time::sleep(PROBE_EVERY).await;
        let probe = async {
            let mut database = Database::connect(settings).await.ok()?;
            let found = database.row(statement(sql::HOLDS_SCHEMA).bind(backend)).await.ok();
            database.close().await;
            found
        };
        missed = if probe.await.is_some() { 0 } else { missed + 1 };
    }
}

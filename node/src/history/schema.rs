//! Checks that a Postgres database is suitable for the cluster's event history, and creates and migrates its
//! tables.

use std::time::{Duration, Instant};

use sha2::{Digest, Sha384};
use sqlx::postgres::PgRow;
use sqlx::{Executor, PgConnection, Row};

use crate::config::database::Postgresql;
use crate::gate::Permit;
use crate::history::database::{self, Database, OperationError, statement, with_timeout};
use crate::history::error::HistoryError;
use crate::history::sql;

/// The migrations in order, each as schema version, name and SQL text. Only append to this list: a file that
/// has been released must never change.
const MIGRATIONS: [(i64, &str, &str); 4] = [
    (1, "history", include_str!("../../../migrations/0001_history.sql")),
    (2, "audit", include_str!("../../../migrations/0002_audit.sql")),
    (3, "indexes", include_str!("../../../migrations/0003_indexes.sql")),
    (4, "displaced", include_str!("../../../migrations/0004_displaced.sql")),
];

/// The newest schema version that this program knows.
pub(crate) const NEWEST_VERSION: i64 = MIGRATIONS[MIGRATIONS.len() - 1].0;

/// Creates the table in which sqlx's migrator records migrations. This module maintains the table by hand, because
/// the migrator needs a dedicated Postgres session and so fails behind a connection pooler.
const CREATE_MIGRATIONS_TABLE: &str = "CREATE TABLE IF NOT EXISTS _sqlx_migrations (version bigint PRIMARY KEY, \
    description text NOT NULL, installed_on timestamptz NOT NULL DEFAULT now(), success boolean NOT NULL, \
    checksum bytea NOT NULL, execution_time bigint NOT NULL)";

/// A migration has no time limit, since indexing a large table takes a long time. Its wait for a lock is limited,
/// because every reader queues behind a waiting migration.
const MIGRATION_TIMEOUTS: &str = "SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = '2s'";

/// How often to probe whether the Postgres server is still running a migration.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// The migration is abandoned after this many consecutive failed probes.
const FAILED_PROBES_MAX: u32 = 3;

/// Whether the table `name` exists.
pub(crate) async fn has_table(database: &mut Database, name: &str) -> Result<bool, sqlx::Error> {
    database.fetch_row(statement(sql::HAS_TABLE).bind(name)).await?.try_get(0)
}

/// Reads the schema version, which is 0 before the first migration.
///
/// # Errors
/// Fails if the schema is newer than this program or was altered, or if the database's encoding cannot store all characters.
/// These errors are created with `HistoryError::needing_operator`, which means that only an operator can fix them.
pub(crate) async fn read_version(
    database: &mut Database,
    settings: &Postgresql,
) -> Result<i64, OperationError> {
    let encoding: String = database.fetch_row(statement(sql::ENCODING)).await?.try_get(0)?;
    // SQL_ASCII is acceptable because it stores any bytes unchanged.
    if !matches!(encoding.as_str(), "UTF8" | "SQL_ASCII") {
        return Err(HistoryError::needing_operator(
            format!(
                "database {} has the encoding {encoding}, which cannot store all characters",
                settings.database
            ),
            "create a database with `createdb -E UTF8 -T template0`, and copy any existing tables with pg_dump",
        )
        .into());
    }
    if !has_table(database, "_sqlx_migrations").await? {
        return Ok(0);
    }
    applied_version(&database.fetch_rows(statement(sql::APPLIED_MIGRATIONS)).await?)
}

/// Checks the recorded migrations against [`MIGRATIONS`], and returns the newest version. Each row has a version and a checksum.
fn applied_version(rows: &[PgRow]) -> Result<i64, OperationError> {
    let mut version = 0;
    for row in rows {
        version = row.try_get("version")?;
        let Some((.., text)) = MIGRATIONS.iter().find(|(known, ..)| *known == version) else {
            return Err(HistoryError::needing_operator(
                format!(
                    "the database has schema version {version}, this program knows up to {NEWEST_VERSION}"
                ),
                "run the newer release on every node",
            )
            .into());
        };
        if row.try_get::<Vec<u8>, _>("checksum")? != Sha384::digest(text).to_vec() {
            return Err(HistoryError::needing_operator(
                format!("migration {version} in the database differs from this program's"),
                "use the database whose tables this cluster created, or an empty one",
            )
            .into());
        }
    }
    Ok(version)
}

/// Checks that the Postgres user is allowed to create tables and owns the table `events`. Both are needed to migrate, and to add
/// the partition of `events` for each new month.
pub(crate) async fn check_ddl_rights(
    database: &mut Database,
    settings: &Postgresql,
) -> Result<(), OperationError> {
    // Column 0 says whether the user can create tables. Column 1 names the owner of `events` if that is another role.
    let rights = database.fetch_row(statement(sql::DDL_RIGHTS)).await?;
    if let Some(owner) = rights.try_get::<Option<String>, _>("other_owner")? {
        let user = &settings.user;
        return Err(HistoryError::needing_operator(
            format!("role {owner:?} owns the table events, so user {user:?} cannot add monthly partitions"),
            format!(
                "make that user the owner of the history's tables, view and function: run \
                 `ALTER TABLE events OWNER TO {user:?}`, and likewise for the others"
            ),
        )
        .into());
    }
    if rights.try_get("may_create")? {
        Ok(())
    } else {
        Err(database::permission_error(settings, "it cannot create tables").into())
    }
}

/// Migrates the schema to the newest version, in one transaction. Takes no lock if the schema has that version.
pub(crate) async fn migrate(database: &mut Database, settings: &Postgresql) -> Result<(), OperationError> {
    if read_version(database, settings).await? >= NEWEST_VERSION {
        return Ok(());
    }
    check_ddl_rights(database, settings).await?;
    let permit = database.permit;
    let mut tx = with_timeout(database.begin(MIGRATION_TIMEOUTS)).await?;
    // The migration lock is an advisory lock that lets only one node migrate at a time. The statement takes it, and returns the
    // pid of the Postgres server process (the "backend") that now holds it.
    let backend_pid = with_timeout(statement(sql::LOCK_SCHEMA).fetch_one(&mut *tx)).await?.try_get(0)?;
    tokio::select! {
        result = apply_migrations(&mut tx) => result?,
        () = wait_until_backend_is_gone(permit,settings, backend_pid) => return Err(database::timeout_error(settings).into()),
    }
    Ok(with_timeout(tx.commit()).await?)
}

/// Runs and records the missing migrations. The caller holds the migration lock.
async fn apply_migrations(tx: &mut PgConnection) -> Result<(), OperationError> {
    tx.execute(CREATE_MIGRATIONS_TABLE).await?;
    // Read the version again: another node might have migrated while this one waited for the lock.
    let current = applied_version(&statement(sql::APPLIED_MIGRATIONS).fetch_all(&mut *tx).await?)?;
    for (version, name, text) in MIGRATIONS {
        if version <= current {
            continue;
        }
        tracing::info!(version, "migrating the tables in Postgres");
        let began = Instant::now();
        tx.execute(text).await?;
        let took_ns = i64::try_from(began.elapsed().as_nanos()).unwrap_or(i64::MAX);
        statement(sql::RECORD_MIGRATION)
            .bind(version)
            .bind(name)
            .bind(Sha384::digest(text).to_vec())
            .bind(took_ns)
            .execute(&mut *tx)
            .await?;
    }
    Ok(())
}

/// Returns when the Postgres server process `backend_pid` no longer holds the migration lock or cannot be reached. A timeout on
/// the migration's own connection could not tell a long migration from a dead server, so each probe opens a separate connection.
async fn wait_until_backend_is_gone(permit: Permit, settings: &Postgresql, backend_pid: i32) {
    let mut failed_probes = 0;
    while failed_probes < FAILED_PROBES_MAX {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let probe = async {
            let mut database = Database::connect(permit, settings).await.ok()?;
            let lock_row = database.fetch_row(statement(sql::HOLDS_SCHEMA_LOCK).bind(backend_pid)).await.ok();
            database.close().await;
            lock_row
        };
        failed_probes = if probe.await.is_some() { 0 } else { failed_probes + 1 };
    }
}

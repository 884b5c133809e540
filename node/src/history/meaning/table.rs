//! The Postgres table `session_vectors`.
//!
//! It is no migration: pgvector is optional, and the previous release refuses a schema that it does not know. The table holds nothing
//! that cannot be computed again. It has no index of vectors, because an approximate search could miss all the sessions that a
//! caller may see.

use std::collections::HashMap;

use sqlx::Row;
use sqlx::postgres::PgRow;

use super::Stored;
use crate::config::database::Postgresql;
use crate::gate::Permit;
use crate::history::database::{Database, Statement, explain, has_code, statement};
use crate::history::error::HistoryError;

/// Returns no row if the server lacks pgvector. The schema is null until the extension is created in this database.
const FIND_EXTENSION: &str = "\
SELECT (SELECT extnamespace::regnamespace::text FROM pg_extension WHERE extname = 'vector')
FROM pg_available_extensions WHERE name = 'vector'";

const CREATE_EXTENSION: &str = "CREATE EXTENSION IF NOT EXISTS vector";

const CREATE_TABLE: &str = "\
CREATE TABLE IF NOT EXISTS session_vectors (
    session text PRIMARY KEY, model text NOT NULL, journal_bytes bigint NOT NULL, embedding vector)";

const LIST: &str = "SELECT session, model = $1, journal_bytes, embedding IS NOT NULL FROM session_vectors";

const PUT: &str = "\
INSERT INTO session_vectors VALUES ($1, $2, $3, $4::real[]::vector) ON CONFLICT (session)
DO UPDATE SET model = excluded.model, journal_bytes = excluded.journal_bytes, embedding = excluded.embedding";

const DELETE: &str = "DELETE FROM session_vectors WHERE session = ANY ($1)";

const GET: &str = "SELECT embedding::real[] FROM session_vectors WHERE session = $1 AND model = $2 AND embedding IS NOT NULL";

/// Vectors of another size cannot be compared. They occur if a model's name is given to another model.
const COMPARE: &str = "\
SELECT session, coalesce(1 - (embedding <=> $2::real[]::vector), 0) FROM session_vectors
WHERE model = $1 AND (embedding IS NULL OR vector_dims(embedding) = cardinality($2::real[]))";

pub(super) struct Table<'a> {
    database: Database,
    settings: &'a Postgresql,
    model: &'a str,
}

impl<'a> Table<'a> {
    /// Connects, and creates the extension and the table where they are missing.
    pub(super) async fn open(
        permit: Permit,
        settings: &'a Postgresql,
        model: &'a str,
    ) -> Result<Self, HistoryError> {
        let mut table = Self { database: Database::connect(permit, settings).await?, settings, model };
        match table.prepare().await {
            Ok(()) => Ok(table),
            Err(problem) => {
                table.close().await;
                Err(problem)
            }
        }
    }

    async fn prepare(&mut self) -> Result<(), HistoryError> {
        let settings = self.settings;
        let schema =
            self.read(statement(FIND_EXTENSION), |row| row.try_get::<Option<String>, _>(0)).await?.pop();
        let create_advice =
            format!("run `CREATE EXTENSION vector` as a superuser in database {}", settings.database);
        match schema {
            None => {
                return Err(HistoryError::needing_operator(
                    "the Postgres server does not have the extension pgvector",
                    format!("install it there and {create_advice}, or remove embeddings.url"),
                ));
            }
            Some(Some(quoted_schema)) => self.database.search_also(&quoted_schema),
            Some(None) => {
                let refusal = format!("user {:?} may not create the extension pgvector", settings.user);
                self.database.fetch_rows(statement(CREATE_EXTENSION)).await.map_err(
                    |error| match has_code(&error, "42501") {
                        true => HistoryError::needing_operator(refusal, create_advice),
                        false => explain(&error, settings),
                    },
                )?;
            }
        }
        match self.database.fetch_rows(statement(CREATE_TABLE)).await {
            // Another connection has created it at the same moment.
            Err(error) if ["23505", "42P07", "42710"].iter().any(|code| has_code(&error, code)) => Ok(()),
            created => created.map(drop).map_err(|error| explain(&error, settings)),
        }
    }

    async fn read<T>(
        &mut self,
        query: Statement,
        convert: impl Fn(&PgRow) -> Result<T, sqlx::Error>,
    ) -> Result<Vec<T>, HistoryError> {
        let rows = self.database.fetch_rows(query).await;
        rows.and_then(|rows| rows.iter().map(convert).collect())
            .map_err(|error| explain(&error, self.settings))
    }

    /// All rows. One of another model counts as if nothing of its session had been read.
    pub(super) async fn list(&mut self) -> Result<HashMap<String, Stored>, HistoryError> {
        let convert = |row: &PgRow| {
            let journal_bytes = row.try_get::<i64, _>(2)?.unsigned_abs();
            let stored = Stored { journal_bytes, has_vector: row.try_get(3)? };
            Ok((row.try_get(0)?, if row.try_get(1)? { stored } else { Stored::default() }))
        };
        Ok(self.read(statement(LIST).bind(self.model.to_owned()), convert).await?.into_iter().collect())
    }

    /// A session without text gets a row without a vector.
    pub(super) async fn put(
        &mut self,
        session: &str,
        journal_bytes: u64,
        vector: Option<Vec<f32>>,
    ) -> Result<(), HistoryError> {
        let query = statement(PUT)
            .bind(session.to_owned())
            .bind(self.model.to_owned())
            .bind(i64::try_from(journal_bytes).unwrap_or(i64::MAX))
            .bind(vector);
        self.read(query, |_| Ok(())).await.map(drop)
    }

    pub(super) async fn delete(&mut self, sessions: Vec<String>) -> Result<(), HistoryError> {
        self.read(statement(DELETE).bind(sessions), |_| Ok(())).await.map(drop)
    }

    pub(super) async fn vector_of(&mut self, session: &str) -> Result<Option<Vec<f32>>, HistoryError> {
        let query = statement(GET).bind(session.to_owned()).bind(self.model.to_owned());
        Ok(self.read(query, |row| row.try_get(0)).await?.pop())
    }

    /// The cosine between `vector` and that of each session. It is 0 for a session without text.
    pub(super) async fn compare(&mut self, vector: Vec<f32>) -> Result<Vec<(String, f64)>, HistoryError> {
        let query = statement(COMPARE).bind(self.model.to_owned()).bind(vector);
        self.read(query, |row| Ok((row.try_get(0)?, row.try_get(1)?))).await
    }

    pub(super) async fn close(self) {
        self.database.close().await;
    }
}

//! Benchmarks the projection, which copies events into Postgres, against a plain loop that inserts similar rows.

use std::time::Instant;

use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions, Connection, Executor, PgConnection};
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::services::{DATABASE, PASSWORD, Postgres, USER};

use super::load;
use crate::bench::sides::runtime;
use crate::bench::{Effort, Figure};

/// Rows per transaction, in both the projection and the plain loop.
const BATCH: u32 = 1_000;

/// Enough events for a second or two of work at the target rate.
const EVENTS: u64 = 100_000;

/// The event rate during the lag measurement.
const EVENTS_PER_SECOND: u32 = 5_000;

/// Configures an unreachable broker, so that the node also writes an outbox row (a message awaiting delivery) for each
/// event.
const OUTBOX: &str = "messaging:\n  rabbitmq:\n    host: 127.0.0.1\n    port: 1\n";

const PROJECTED: &str = "stratavore_projected_events_total";

/// Measures how fast the events that accumulated during a Postgres outage are written afterwards.
pub(super) fn rate(effort: Effort) -> Vec<Figure> {
    let runtime = runtime();
    let mut postgres = Postgres::start();
    let (farm, channel) = load::farm(&runtime, &[postgres.configuration(), OUTBOX.to_owned()]);
    eventually_true("the first projection", SOON, || load::metric(&farm, PROJECTED) > 0.0);
    postgres.stop();
    let events = u32::try_from(effort.seconds(EVENTS)).unwrap_or(u32::MAX);
    load::make_events(&runtime, &channel, events);
    postgres.run();
    let ours = load::rate_of(&farm, PROJECTED, events);
    drop(farm);
    let bare = runtime.block_on(bare(&postgres, events)).expect("write rows");
    vec![
        Figure::new("projection_rate", ours, "1/s", ""),
        Figure::new("peer_postgres_unnest_rate", bare, "1/s", ""),
        Figure::new("projection_rate_vs_bare", ours / bare, "ratio", ">= 0.5x"),
    ]
}

/// Two tables with the columns of an event and a message, and a primary key each.
const TABLES: &str = "\
CREATE TABLE bare_events (at timestamptz, incarnation bigint, log_index bigint, ordinal bigint, type text, actor text, \
  project text, runner text, reason text, PRIMARY KEY (at, incarnation, log_index, ordinal)); \
CREATE TABLE bare_outbox (incarnation bigint, log_index bigint, ordinal bigint, order_key text, routing_key text, \
  payload text, delivered boolean NOT NULL DEFAULT false, PRIMARY KEY (incarnation, log_index, ordinal))";

const EVENT_ROWS: &str = "\
INSERT INTO bare_events SELECT now(), 1, t.i, 0, 'runner.launched', 'user/admin', 'bench', t.runner, '' \
FROM UNNEST($1::bigint[], $2::text[]) AS t(i, runner) ON CONFLICT DO NOTHING";

const OUTBOX_ROWS: &str = "\
INSERT INTO bare_outbox SELECT 1, t.i, 0, t.runner, 'runner.launched.bench', t.payload \
FROM UNNEST($1::bigint[], $2::text[], $3::text[]) AS t(i, runner, payload) ON CONFLICT DO NOTHING";

/// Bytes of a message about a launch.
const PAYLOAD_BYTES: usize = 230;

async fn bare(postgres: &Postgres, events: u32) -> Result<f64, sqlx::Error> {
    let options = PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(postgres.port())
        .username(USER)
        .password(PASSWORD)
        .database(DATABASE);
    let mut connection: PgConnection = options.disable_statement_logging().connect().await?;
    connection.execute(sqlx::raw_sql(TABLES)).await?;
    let payload = "x".repeat(PAYLOAD_BYTES);
    let began = Instant::now();
    for batch in 0..i64::from(events / BATCH) {
        let ids: Vec<i64> = (0..i64::from(BATCH)).map(|n| batch * i64::from(BATCH) + n).collect();
        let runners: Vec<String> = ids.iter().map(|id| format!("{id:010}")).collect();
        let payloads = vec![payload.as_str(); ids.len()];
        let mut tx = connection.begin().await?;
        sqlx::query(EVENT_ROWS).bind(&ids).bind(&runners).execute(&mut *tx).await?;
        sqlx::query(OUTBOX_ROWS).bind(&ids).bind(&runners).bind(&payloads).execute(&mut *tx).await?;
        tx.commit().await?;
    }
    Ok(f64::from(events) / began.elapsed().as_secs_f64())
}

/// Measures the time from an event's timestamp to its commit in Postgres. Both times come from this machine's clock.
pub(super) fn lag(effort: Effort) -> Vec<Figure> {
    let runtime = runtime();
    let postgres = Postgres::start();
    let (farm, channel) = load::farm(&runtime, &[postgres.configuration(), OUTBOX.to_owned()]);
    let seconds = effort.seconds(8);
    load::events_at_rate(&runtime, &channel, EVENTS_PER_SECOND, seconds);
    let expected = f64::from(EVENTS_PER_SECOND) * seconds as f64 * 0.9;
    eventually_true("the events to reach Postgres", SOON, || load::metric(&farm, PROJECTED) >= expected);
    // The first second is excluded, because it includes connecting and cold caches.
    let lag_percentile = |share: f64| {
        let sql = format!(
            "SELECT round((percentile_cont({share}) WITHIN GROUP (ORDER BY extract(epoch FROM \
             pg_xact_commit_timestamp(xmin) - occurred_at) * 1e6))::numeric)::bigint FROM events \
             WHERE occurred_at > (SELECT min(occurred_at) + interval '1 second' FROM events WHERE type = 'runner.launched')"
        );
        postgres.number(&sql) as f64 / 1000.0
    };
    vec![
        Figure::new("projection_lag_p50", lag_percentile(0.5), "ms", ""),
        Figure::new("projection_lag_p99", lag_percentile(0.99), "ms", "<= 100 ms at 5,000 events/s"),
    ]
}

//! All SQL statements for the event history in Postgres, except those that create tables, which are in `migrations/`, `schema.rs`
//! and `months.rs`, and those that need pgvector, which are in `meaning/table.rs`.
//! A test prepares every statement of this file on a real server.
//!
//! An event id is `(incarnation, log_index, ordinal)`. `log_index` is the index of the Raft log entry that caused the event, and
//! `ordinal` numbers the events of that entry. An event's `link` is a hash of the event and of the previous event's link, which
//! makes tampering detectable. The `hmac` column signs the row with a key that is not in the database. The columns `verb`,
//! `arguments` and `outcome` describe a person's request, and are set only on the first event that the request caused.
//!
//! The projector keeps its position in a *cursor*, a row of `projection_cursor`. Each incarnation has its own cursor, and only
//! the one in use is *active*. The projector also writes tables that mirror the cluster's state, such as `projects` and
//! `runners`. To *seed* these tables is to refill them from the current state. The columns `seen_incarnation` and `seen_index`
//! are a row's *version*: the position in the Raft log at which the row was written.
//!
//! After a restore, Postgres might hold events that the cluster no longer has. The *fork* is the last event that Postgres and the
//! cluster share. What Postgres received between the fork and the restore is *abandoned*.
//!
//! In the `outbox` table, messages with the same `order_key` are delivered in order.

/// Returns whether the server accepts writes, and the name of the schema that holds the history tables. The search path might
/// have changed since the tables were created. So the query looks in every schema of the path, and at all tables that this user owns.
pub(crate) const WRITABLE_AND_SCHEMA: &str = "\
SELECT NOT pg_is_in_recovery() AND current_setting('transaction_read_only') = 'off' AS writable,
       quote_ident(coalesce((
           SELECT n.nspname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
           WHERE c.relname = 'projection_cursor'
             AND (n.nspname = ANY (current_schemas(false)) OR pg_get_userbyid(c.relowner) = current_user)
           ORDER BY array_position(current_schemas(false), n.nspname), c.oid LIMIT 1), current_schema())) AS quoted_schema";

pub(crate) const ENCODING: &str = "SELECT current_setting('server_encoding')";

pub(crate) const HAS_TABLE: &str = "SELECT to_regclass($1) IS NOT NULL";

pub(crate) const APPLIED_MIGRATIONS: &str =
    "SELECT version, checksum FROM _sqlx_migrations WHERE success ORDER BY version";

pub(crate) const RECORD_MIGRATION: &str = "\
INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time) VALUES ($1, $2, true, $3, $4)";

/// Takes the lock that serializes the creation of tables and cursors. Its key is "stratavo" in ASCII.
pub(crate) const LOCK_SCHEMA: &str =
    "SELECT pg_backend_pid() FROM pg_advisory_xact_lock(8319400174550087279)";

/// Returns a row if the backend process $1 still holds the lock of [`LOCK_SCHEMA`].
pub(crate) const HOLDS_SCHEMA_LOCK: &str = "SELECT 1 FROM pg_locks WHERE pid = $1 AND locktype = 'advisory'";

/// Returns whether this user is allowed to create tables. `other_owner` names the owner of `events`, or is NULL if this user
/// has the owner's rights.
pub(crate) const DDL_RIGHTS: &str = "\
SELECT coalesce(has_schema_privilege(current_schema(), 'CREATE'), false) AS may_create,
       (SELECT pg_get_userbyid(relowner)::text FROM pg_class
        WHERE oid = to_regclass('events') AND NOT pg_has_role(relowner, 'USAGE')) AS other_owner";

/// Returns the tables whose name starts with $1, and whether each is one of the monthly partitions of `events`.
pub(crate) const MONTH_TABLES: &str = "\
SELECT relname::text AS table_name,
       EXISTS (SELECT 1 FROM pg_inherits WHERE inhrelid = c.oid AND inhparent = 'events'::regclass) AS is_partition
FROM pg_class c WHERE relkind IN ('r', 'p') AND starts_with(relname, $1)";

/// All cursor rows, the newest incarnation first.
pub(crate) const CURSORS: &str = "\
SELECT cluster, incarnation, at_incarnation, at_index, at_ordinal,
       CASE WHEN state = 'abandoned' THEN coalesce(abandoned_after, 0) END AS abandoned_after, rebuild_requested, link,
       (extract(epoch FROM clock_timestamp() - updated_at) * 1000)::bigint AS silent_ms
FROM projection_cursor ORDER BY incarnation DESC";

/// Moves the cursor by compare-and-swap (rule P27 in docs/internals/protocol.md). Updates no row if another writer has moved it. The cursor
/// moves from the event id ($6, $7, $8) with the link $11 to the id ($3, $4, $5) with the link $10. $9 is true if the tables have
/// just been seeded, which fulfils a [`REQUEST_REBUILD`].
pub(crate) const MOVE_CURSOR: &str = "\
UPDATE projection_cursor
SET at_incarnation = $3, at_index = $4, at_ordinal = $5, rebuild_requested = rebuild_requested AND NOT $9, link = $10,
    updated_at = now()
WHERE cluster = $1 AND incarnation = $2 AND state = 'active'
  AND at_incarnation = $6 AND at_index = $7 AND at_ordinal = $8 AND link IS NOT DISTINCT FROM $11";

/// Updates the cursor's timestamp. Returns no row if another writer has changed the cursor.
///
/// Someone might restore a second cluster from a backup while the original cluster is still running. The second cluster detects
/// this by finding a timestamp that is later than the restore.
pub(crate) const TOUCH_CURSOR: &str = "\
UPDATE projection_cursor SET updated_at = now()
WHERE incarnation = $1 AND state = 'active' AND NOT rebuild_requested
  AND (at_incarnation, at_index, at_ordinal) = ($2, $3, $4) AND link IS NOT DISTINCT FROM $5
RETURNING 1";

/// Locks the active cursor. This waits for any transaction that is moving the cursor, and keeps other transactions from moving
/// it.
pub(crate) const LOCK_CURSOR: &str =
    "SELECT incarnation FROM projection_cursor WHERE state = 'active' FOR UPDATE";

pub(crate) const INSERT_CURSOR: &str = "\
INSERT INTO projection_cursor (cluster, incarnation, at_incarnation, at_index, at_ordinal, state, link)
VALUES ($1, $2, $3, $4, $5, 'active', $6)";

/// Marks the events of incarnation $1 after index $2 as abandoned.
pub(crate) const ABANDON_CURSOR: &str = "\
UPDATE projection_cursor SET state = 'abandoned', abandoned_after = $2, updated_at = now() WHERE incarnation = $1";

/// Allows this transaction to run [`DISPLACE_EVENTS`], which the trigger that keeps `events` append-only would otherwise refuse.
pub(crate) const ALLOW_DISPLACING: &str = "SELECT set_config('stratavore.displacing', 'on', true)";

/// Moves abandoned events to the table `displaced_events` if this cluster might need their ids. The cluster that wrote those
/// events might have used the same incarnation as this cluster, for example if one backup was restored twice.
///
/// An event is moved if it comes after the fork ($1, $2, $3), and its incarnation is at least $4 or is listed in $5. $4 is this
/// cluster's current incarnation. $5 lists the earlier incarnations in which this cluster has events after the fork.
pub(crate) const DISPLACE_EVENTS: &str = "\
WITH moved AS (
    DELETE FROM events
    WHERE (incarnation, log_index, ordinal) > ($1, $2, $3) AND (incarnation >= $4 OR incarnation = ANY ($5::bigint[]))
    RETURNING *)
INSERT INTO displaced_events SELECT * FROM moved ON CONFLICT DO NOTHING";

/// Returns a row if [`DISPLACE_EVENTS`] would move any event.
pub(crate) const ANY_TO_DISPLACE: &str = "\
SELECT 1 FROM events
WHERE (incarnation, log_index, ordinal) > ($1, $2, $3) AND (incarnation >= $4 OR incarnation = ANY ($5::bigint[]))
ORDER BY incarnation, log_index, ordinal LIMIT 1";

/// Deletes the messages of the events that [`DISPLACE_EVENTS`] moves.
pub(crate) const DISPLACE_MESSAGES: &str = "\
DELETE FROM outbox
WHERE (incarnation, log_index, ordinal) > ($1, $2, $3) AND (incarnation >= $4 OR incarnation = ANY ($5::bigint[]))";

/// Deletes the cursors that belong to the events that [`DISPLACE_EVENTS`] moves.
pub(crate) const DISPLACE_CURSORS: &str = "\
DELETE FROM projection_cursor
WHERE ((at_incarnation, at_index, at_ordinal) > ($1, $2, $3) AND at_incarnation = ANY ($5::bigint[])) OR incarnation >= $4";

/// Returns the ids and links of the events at or before the id ($1, $2, $3), the newest first.
pub(crate) const NEWEST_IDS_AND_LINKS: &str = "\
SELECT incarnation, log_index, ordinal, link FROM events
WHERE (incarnation, log_index, ordinal) <= ($1, $2, $3) AND ordinal >= 0
ORDER BY incarnation DESC, log_index DESC, ordinal DESC LIMIT 256";

/// Asks the leader's projector to seed the tables again.
pub(crate) const REQUEST_REBUILD: &str = "\
UPDATE projection_cursor SET rebuild_requested = true WHERE incarnation = $1 AND state = 'active'";

pub(crate) const NEWEST_EVENT_ID: &str = "\
SELECT incarnation, log_index, ordinal FROM events ORDER BY incarnation DESC, log_index DESC, ordinal DESC LIMIT 1";

pub(crate) const INSERT_EVENTS: &str = "\
INSERT INTO events (occurred_at, incarnation, log_index, ordinal, type, actor, project, runner, epoch, host_id, host, reason,
                    link, hmac, verb, arguments, outcome)
SELECT 'epoch'::timestamptz + t.at * interval '1 millisecond', t.incarnation, t.log_index, t.ordinal,
       t.type, t.actor, t.project, t.runner, t.epoch, t.host_id, t.host, t.reason,
       t.link, t.hmac, t.verb, t.arguments, t.outcome
FROM UNNEST($1::bigint[], $2::bigint[], $3::bigint[], $4::bigint[], $5::text[], $6::text[],
            $7::text[], $8::text[], $9::text[], $10::text[], $11::text[], $12::text[],
            $13::bytea[], $14::bytea[], $15::text[], $16::text[], $17::text[])
     AS t(at, incarnation, log_index, ordinal, type, actor, project, runner, epoch, host_id, host, reason,
          link, hmac, verb, arguments, outcome)";

pub(crate) const INSERT_OUTBOX: &str = "\
INSERT INTO outbox (occurred_at, incarnation, log_index, ordinal, order_key, routing_key, type, subject, payload)
SELECT 'epoch'::timestamptz + t.at * interval '1 millisecond', t.incarnation, t.log_index, t.ordinal,
       t.order_key, t.routing_key, t.type, t.subject, t.payload
FROM UNNEST($1::bigint[], $2::bigint[], $3::bigint[], $4::bigint[], $5::text[], $6::text[],
            $7::text[], $8::text[], $9::text[])
     AS t(at, incarnation, log_index, ordinal, order_key, routing_key, type, subject, payload)";

pub(crate) const UPSERT_PROJECTS: &str = "\
INSERT INTO projects (name, path, command, max_runners, created_at, seen_incarnation, seen_index)
SELECT t.name, t.path, t.command::jsonb, t.max_runners, 'epoch'::timestamptz + t.created * interval '1 millisecond', $6, $7
FROM UNNEST($1::text[], $2::text[], $3::text[], $4::bigint[], $5::bigint[]) AS t(name, path, command, max_runners, created)
ON CONFLICT (name) DO UPDATE SET
    path = excluded.path, command = excluded.command, max_runners = excluded.max_runners,
    created_at = excluded.created_at, abandoned = false,
    seen_incarnation = excluded.seen_incarnation, seen_index = excluded.seen_index
WHERE (projects.seen_incarnation, projects.seen_index) <= (excluded.seen_incarnation, excluded.seen_index)";

/// Writes the `max-runners` quota of each given project.
pub(crate) const UPSERT_QUOTAS: &str = "\
INSERT INTO resource_quotas (project, resource, amount, seen_incarnation, seen_index)
SELECT t.project, 'max-runners', t.amount, $3, $4 FROM UNNEST($1::text[], $2::bigint[]) AS t(project, amount)
ON CONFLICT (project, resource) DO UPDATE SET
    amount = excluded.amount, seen_incarnation = excluded.seen_incarnation, seen_index = excluded.seen_index
WHERE (resource_quotas.seen_incarnation, resource_quotas.seen_index)
      <= (excluded.seen_incarnation, excluded.seen_index)";

/// Replaces all quota rows except those that [`UPSERT_QUOTAS`] writes. The project `*` stands for the whole cluster.
pub(crate) const REPLACE_QUOTAS: &str = "\
WITH t AS (SELECT * FROM UNNEST($1::text[], $2::text[], $3::bigint[]) AS t(project, resource, amount)),
gone AS (
    DELETE FROM resource_quotas q WHERE (q.project = '*' OR q.resource <> 'max-runners')
      AND NOT EXISTS (SELECT 1 FROM t WHERE (t.project, t.resource) = (q.project, q.resource)))
INSERT INTO resource_quotas (project, resource, amount, seen_incarnation, seen_index)
SELECT t.project, t.resource, t.amount, $4, $5 FROM t
ON CONFLICT (project, resource) DO UPDATE SET
    amount = excluded.amount, seen_incarnation = excluded.seen_incarnation, seen_index = excluded.seen_index
WHERE resource_quotas.amount <> excluded.amount";

pub(crate) const REPLACE_BUDGETS: &str = "\
WITH t AS (
    SELECT * FROM UNNEST($1::text[], $2::text[], $3::bigint[], $4::bigint[], $5::bigint[])
        AS t(scope, period, amount, used, started)),
gone AS (DELETE FROM token_budgets b WHERE NOT EXISTS (SELECT 1 FROM t WHERE (t.scope, t.period) = (b.scope, b.period)))
INSERT INTO token_budgets (scope, period, amount, used, period_started_at)
SELECT t.scope, t.period, t.amount, t.used, 'epoch'::timestamptz + t.started * interval '1 millisecond' FROM t
ON CONFLICT (scope, period) DO UPDATE SET
    amount = excluded.amount, used = excluded.used, period_started_at = excluded.period_started_at
WHERE (token_budgets.amount, token_budgets.used, token_budgets.period_started_at)
      <> (excluded.amount, excluded.used, excluded.period_started_at)";

/// Writes runners. If the cluster has already deleted a runner, the caller passes NULL for its name and for the other values that
/// are no longer known. Those columns keep their stored values.
pub(crate) const UPSERT_RUNNERS: &str = "\
INSERT INTO runners (id, project, name, state, epoch, host_id, host, command, on_disconnect, restart, reason,
                     exit_code, exit_signal, exit_reason, restarts, created_by,
                     created_at, started_at, ended_at, seen_incarnation, seen_index)
SELECT t.id, t.project, t.name, t.state, t.epoch, t.host_id, t.host, t.command::jsonb, t.on_disconnect, t.restart,
       t.reason, t.exit_code, t.exit_signal, t.exit_reason, t.restarts, t.created_by,
       'epoch'::timestamptz + t.created * interval '1 millisecond',
       'epoch'::timestamptz + t.started * interval '1 millisecond',
       'epoch'::timestamptz + t.ended * interval '1 millisecond', $20, $21
FROM UNNEST($1::text[], $2::text[], $3::text[], $4::text[], $5::text[], $6::text[], $7::text[], $8::text[], $9::text[],
            $10::text[], $11::text[], $12::integer[], $13::integer[], $14::text[], $15::bigint[], $16::text[],
            $17::bigint[], $18::bigint[], $19::bigint[])
     AS t(id, project, name, state, epoch, host_id, host, command, on_disconnect, restart, reason,
          exit_code, exit_signal, exit_reason, restarts, created_by, created, started, ended)
ON CONFLICT (id) DO UPDATE SET
    project = excluded.project, state = excluded.state, epoch = excluded.epoch,
    host_id = excluded.host_id, host = excluded.host, reason = excluded.reason,
    name = COALESCE(excluded.name, runners.name),
    command = COALESCE(excluded.command, runners.command),
    on_disconnect = COALESCE(excluded.on_disconnect, runners.on_disconnect),
    restart = COALESCE(excluded.restart, runners.restart),
    created_by = COALESCE(excluded.created_by, runners.created_by),
    created_at = COALESCE(excluded.created_at, runners.created_at),
    started_at = CASE WHEN excluded.name IS NULL THEN runners.started_at ELSE excluded.started_at END,
    ended_at = excluded.ended_at,
    exit_code = excluded.exit_code, exit_signal = excluded.exit_signal, exit_reason = excluded.exit_reason,
    restarts = GREATEST(excluded.restarts, CASE WHEN excluded.name IS NULL THEN runners.restarts ELSE 0 END),
    abandoned = false, seen_incarnation = excluded.seen_incarnation, seen_index = excluded.seen_index
WHERE (runners.seen_incarnation, runners.seen_index) <= (excluded.seen_incarnation, excluded.seen_index)";

pub(crate) const UPSERT_SESSIONS: &str = "\
INSERT INTO sessions (id, project, runner, started_at, ended_at, tokens_used, transcript)
SELECT t.id, t.project, t.runner, 'epoch'::timestamptz + t.started * interval '1 millisecond',
       'epoch'::timestamptz + t.ended * interval '1 millisecond', t.tokens, 'streams/s-' || t.id || '/*-journal'
FROM UNNEST($1::text[], $2::text[], $3::text[], $4::bigint[], $5::bigint[], $6::bigint[])
     AS t(id, project, runner, started, ended, tokens)
ON CONFLICT (id) DO UPDATE SET runner = excluded.runner, ended_at = excluded.ended_at, tokens_used = excluded.tokens_used";

pub(crate) const DELETE_SESSIONS: &str = "DELETE FROM sessions WHERE id = ANY ($1::text[])";

/// Marks the projects that were written after the fork ($1, $2) as abandoned, and lowers their version to that of the fork. The
/// lower version lets the seeding that follows overwrite each project that the cluster still has.
pub(crate) const ABANDON_PROJECTS: &str = "\
UPDATE projects SET abandoned = true, seen_incarnation = $1, seen_index = $2 WHERE (seen_incarnation, seen_index) > ($1, $2)";

/// Lowers the version of quota rows, as [`ABANDON_PROJECTS`] does for projects.
pub(crate) const ABANDON_QUOTAS: &str = "\
UPDATE resource_quotas SET seen_incarnation = $1, seen_index = $2 WHERE (seen_incarnation, seen_index) > ($1, $2)";

/// Like [`ABANDON_PROJECTS`], but for runners. Seeding clears `abandoned` only for runners that are in the cluster's state, and
/// the state omits runners that ended long ago. Such a runner would stay marked even if it belongs to this cluster's history. To
/// avoid that, a runner is marked only if it has no event in `current_events`, the view of the events that are not abandoned.
pub(crate) const ABANDON_RUNNERS: &str = "\
UPDATE runners SET abandoned = NOT EXISTS (SELECT 1 FROM current_events e WHERE e.runner = runners.id),
    seen_incarnation = $1, seen_index = $2
WHERE abandoned OR (seen_incarnation, seen_index) > ($1, $2)";

/// Inserts a row that stands for a range of events that were lost before they reached Postgres. The row has the log index of the
/// first event after that range, and the ordinal -1, so it sorts just before that event.
pub(crate) const INSERT_GAP: &str = "\
INSERT INTO events (occurred_at, incarnation, log_index, ordinal, type, actor, reason, link, hmac)
VALUES ('epoch'::timestamptz + $1 * interval '1 millisecond', $2, $3, -1, 'history.gap', 'system', $4, $5, $6)
ON CONFLICT DO NOTHING";

/// Returns up to $4 undelivered messages after the id ($1, $2, $3).
pub(crate) const OUTBOX_PAGE: &str = "\
SELECT incarnation, log_index, ordinal, order_key, routing_key, type, subject, payload, attempts,
       (extract(epoch FROM occurred_at) * 1000)::bigint AS at
FROM outbox WHERE NOT delivered AND (incarnation, log_index, ordinal) > ($1, $2, $3)
ORDER BY incarnation, log_index, ordinal LIMIT $4";

/// Returns the oldest undelivered messages with the order key $1, up to and including the id ($2, $3, $4).
pub(crate) const OUTBOX_OF_KEY: &str = "\
SELECT incarnation, log_index, ordinal, order_key, routing_key, type, subject, payload, attempts,
       (extract(epoch FROM occurred_at) * 1000)::bigint AS at
FROM outbox WHERE NOT delivered AND order_key = $1 AND (incarnation, log_index, ordinal) <= ($2, $3, $4)
ORDER BY incarnation, log_index, ordinal LIMIT $5";

pub(crate) const NEWEST_MESSAGE_ID: &str = "\
SELECT incarnation, log_index, ordinal FROM outbox ORDER BY incarnation DESC, log_index DESC, ordinal DESC LIMIT 1";

/// Marks messages as delivered, so that they are not sent again. This includes messages that some RabbitMQ queue did not get;
/// `last_error` then gives the reason. `parked` means that the relay gave up on the message because RabbitMQ kept refusing it.
pub(crate) const MARK_DELIVERED: &str = "\
UPDATE outbox SET delivered = true, delivered_at = now(), parked = t.error IS NOT DISTINCT FROM 'refused', last_error = t.error
FROM UNNEST($1::bigint[], $2::bigint[], $3::bigint[], $4::text[]) AS t(incarnation, log_index, ordinal, error)
WHERE outbox.incarnation = t.incarnation AND outbox.log_index = t.log_index AND outbox.ordinal = t.ordinal";

/// Records the number of attempts for messages that RabbitMQ has refused and that will be retried.
pub(crate) const MARK_FAILED: &str = "\
UPDATE outbox SET attempts = t.attempts, last_error = 'refused'
FROM UNNEST($1::bigint[], $2::bigint[], $3::bigint[], $4::bigint[]) AS t(incarnation, log_index, ordinal, attempts)
WHERE outbox.incarnation = t.incarnation AND outbox.log_index = t.log_index AND outbox.ordinal = t.ordinal
  AND NOT outbox.delivered";

/// Returns the number of undelivered messages and the age of the oldest. If there are 100,000 or more, the number is Postgres's
/// estimate, since counting them all would delay the relay.
pub(crate) const OUTBOX_DEPTH: &str = "\
SELECT CASE WHEN count(*) < 100000 THEN count(*)
            ELSE greatest(count(*), (SELECT reltuples::bigint FROM pg_class WHERE oid = to_regclass('outbox_undelivered')))
       END AS message_count,
       (extract(epoch FROM now() - min(occurred_at)) * 1000)::bigint AS oldest_age_ms
FROM (SELECT occurred_at FROM outbox WHERE NOT delivered ORDER BY incarnation, log_index, ordinal LIMIT 100000) AS oldest";

/// Deletes up to 5000 messages that were delivered more than a week ago. The newest message is always kept, because its id tells
/// the projector where to continue creating messages.
pub(crate) const PRUNE_OUTBOX: &str = "\
DELETE FROM outbox USING (
    SELECT incarnation, log_index, ordinal FROM outbox
    WHERE delivered AND delivered_at < now() - interval '7 days' AND (incarnation, log_index, ordinal) <> (
        SELECT incarnation, log_index, ordinal FROM outbox ORDER BY incarnation DESC, log_index DESC, ordinal DESC LIMIT 1)
    LIMIT 5000) AS aged
WHERE outbox.incarnation = aged.incarnation AND outbox.log_index = aged.log_index AND outbox.ordinal = aged.ordinal
RETURNING 1";

/// Returns every column of the events after the id ($1, $2, $3), up to and including the id ($4, $5, $6). Abandoned events are
/// included.
pub(crate) const EVENT_ROWS: &str = "\
SELECT incarnation, log_index, ordinal, (extract(epoch FROM occurred_at) * 1000)::bigint AS at,
       type, actor, project, runner, epoch, host_id, host, reason, verb, arguments, outcome, link, hmac
FROM events
WHERE (incarnation, log_index, ordinal) > ($1, $2, $3) AND (incarnation, log_index, ordinal) <= ($4, $5, $6)
ORDER BY incarnation, log_index, ordinal LIMIT $7";

/// Returns the id of the first event at or after the time $1, which is in Unix milliseconds.
pub(crate) const FIRST_EVENT_SINCE: &str = "\
SELECT incarnation, log_index, ordinal FROM events
WHERE occurred_at >= 'epoch'::timestamptz + $1 * interval '1 millisecond'
ORDER BY occurred_at, incarnation, log_index, ordinal LIMIT 1";

/// Returns the links of the newest events of incarnation $1 whose log index is at most $2.
pub(crate) const NEWEST_LINKS_OF_INCARNATION: &str = "\
SELECT link FROM events WHERE incarnation = $1 AND log_index <= $2 AND link IS NOT NULL
ORDER BY log_index DESC, ordinal DESC LIMIT 64";

/// A page of events: the columns of [`EVENT_ROWS`], whether the event was abandoned, and the runner's name.
pub(crate) const HISTORY_PAGE: &str = "\
SELECT incarnation, log_index, ordinal, (extract(epoch FROM occurred_at) * 1000)::bigint AS at, type, actor, project, runner,
       epoch, host_id, host, reason, verb, arguments, outcome, link, hmac,
       EXISTS (SELECT 1 FROM projection_cursor c
               WHERE c.state = 'abandoned' AND c.incarnation = e.incarnation AND e.log_index > c.abandoned_after) AS abandoned,
       (SELECT name FROM runners r WHERE r.id = e.runner) AS runner_name,
       (SELECT ARRAY[exit_code, exit_signal] FROM runners r
        WHERE e.type IN ('runner.stopped', 'runner.failed') AND r.id = e.runner AND r.epoch = e.epoch) AS exit_status
FROM events e
WHERE (incarnation, log_index, ordinal) > ($1, $2, $3) AND (incarnation, log_index, ordinal) < ($4, $5, $6)
  AND ($7 = '' OR project = $7) AND ($8 = '' OR runner = $8) AND ($9 = '' OR actor = $9)
  AND (cardinality($10::text[]) = 0 OR type = ANY ($10::text[]))
  AND (NOT $11 OR verb IS NOT NULL) AND (cardinality($12::text[]) = 0 OR verb = ANY ($12::text[]))
  AND ($13 = 0 OR occurred_at >= 'epoch'::timestamptz + $13 * interval '1 millisecond')
  AND ($14 = 0 OR occurred_at < 'epoch'::timestamptz + $14 * interval '1 millisecond')
ORDER BY incarnation ASC, log_index ASC, ordinal ASC LIMIT $15";

/// Finds runners whose name is $1 or whose id starts with $1. Exact matches come first, and newer runners come before older ones.
pub(crate) const FIND_RUNNER: &str = "\
SELECT id, id = $1 OR name IS NOT DISTINCT FROM $1 AS exact FROM runners WHERE name = $1 OR starts_with(id, $1)
ORDER BY exact DESC, created_at DESC NULLS LAST LIMIT 2";

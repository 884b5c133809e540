//! Every statement of the history, in one place. A test prepares each of them against a migrated server. Only what makes
//! tables stands elsewhere: `migrations/` and `months.rs`.

/// P27: a replica, or a primary that takes no writes, is no place for history.
pub(crate) const IS_PRIMARY: &str =
    "SELECT NOT pg_is_in_recovery() AND current_setting('transaction_read_only') = 'off'";

pub(crate) const HAS_SCHEMA: &str = "SELECT to_regclass('_sqlx_migrations') IS NOT NULL";

pub(crate) const SCHEMA_VERSION: &str = "SELECT max(version) FROM _sqlx_migrations WHERE success";

/// Tables, and later their months, have to be made.
pub(crate) const MAY_CREATE: &str =
    "SELECT coalesce(has_schema_privilege(current_schema(), 'CREATE'), false)";

/// The rows of the cursor, the newest incarnation first.
pub(crate) const CURSORS: &str = "\
SELECT cluster, incarnation, at_incarnation, at_index, at_ordinal,
       CASE WHEN state = 'abandoned' THEN coalesce(abandoned_after, 0) END, rebuild_requested, link
FROM projection_cursor ORDER BY incarnation DESC";

/// P27: compare-and-swap. One row, or somebody else has written.
pub(crate) const MOVE_CURSOR: &str = "\
UPDATE projection_cursor
SET at_incarnation = $3, at_index = $4, at_ordinal = $5, rebuild_requested = rebuild_requested AND NOT $9, link = $10,
    updated_at = now()
WHERE cluster = $1 AND incarnation = $2 AND state = 'active'
  AND at_incarnation = $6 AND at_index = $7 AND at_ordinal = $8 AND link IS NOT DISTINCT FROM $11";

/// The first row of an incarnation. The primary key makes it a compare-and-swap with nothing.
pub(crate) const INSERT_CURSOR: &str = "\
INSERT INTO projection_cursor (cluster, incarnation, at_incarnation, at_index, at_ordinal, state, link)
VALUES ($1, $2, $3, $4, $5, 'active', $6)";

/// P27: the row of the incarnation that a restore has left.
pub(crate) const ABANDON_CURSOR: &str = "\
UPDATE projection_cursor SET state = 'abandoned', abandoned_after = $3, updated_at = now()
WHERE cluster = $1 AND incarnation = $2 AND state = 'active'
  AND at_incarnation = $4 AND at_index = $5 AND at_ordinal = $6";

/// P27: a later backup was restored, so this one goes on longer than it was thought to.
pub(crate) const REJOIN_CURSOR: &str = "\
UPDATE projection_cursor SET abandoned_after = $3, updated_at = now()
WHERE cluster = $1 AND incarnation = $2 AND state = 'abandoned'";

/// Asks the leader's projector to seed the tables again.
pub(crate) const REQUEST_REBUILD: &str = "\
UPDATE projection_cursor SET rebuild_requested = true WHERE cluster = $1 AND state = 'active'";

pub(crate) const NEWEST: &str = "\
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

pub(crate) const UPSERT_QUOTAS: &str = "\
INSERT INTO resource_quotas (project, resource, amount, seen_incarnation, seen_index)
SELECT t.project, 'max-runners', t.amount, $3, $4 FROM UNNEST($1::text[], $2::bigint[]) AS t(project, amount)
ON CONFLICT (project, resource) DO UPDATE SET
    amount = excluded.amount, seen_incarnation = excluded.seen_incarnation, seen_index = excluded.seen_index
WHERE (resource_quotas.seen_incarnation, resource_quotas.seen_index)
      <= (excluded.seen_incarnation, excluded.seen_index)";

/// What a forgotten runner's row lacks stays as it was.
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

/// P27: rows that only the branch knew that was left: newer than where it was left, and not seeded again.
pub(crate) const ABANDON_PROJECTS: &str = "\
UPDATE projects SET abandoned = true
WHERE seen_incarnation < $1 AND (seen_incarnation, seen_index) > ($2, $3)";

/// See [`ABANDON_PROJECTS`].
pub(crate) const ABANDON_RUNNERS: &str = "\
UPDATE runners SET abandoned = true
WHERE seen_incarnation < $1 AND (seen_incarnation, seen_index) > ($2, $3)";

/// A row for what is not known: it stands just before the first event that is.
pub(crate) const INSERT_GAP: &str = "\
INSERT INTO events (occurred_at, incarnation, log_index, ordinal, type, actor, reason, link, hmac)
VALUES ('epoch'::timestamptz + $1 * interval '1 millisecond', $2, $3, -1, 'history.gap', 'system', $4, $5, $6)
ON CONFLICT DO NOTHING";

/// The next page of undelivered messages behind an id.
pub(crate) const OUTBOX_PAGE: &str = "\
SELECT incarnation, log_index, ordinal, order_key, routing_key, type, subject, payload, attempts,
       (extract(epoch FROM occurred_at) * 1000)::bigint AS at
FROM outbox WHERE NOT delivered AND (incarnation, log_index, ordinal) > ($1, $2, $3)
ORDER BY incarnation, log_index, ordinal LIMIT $4";

/// The oldest undelivered messages of one key, up to an id.
pub(crate) const OUTBOX_OF_KEY: &str = "\
SELECT incarnation, log_index, ordinal, order_key, routing_key, type, subject, payload, attempts,
       (extract(epoch FROM occurred_at) * 1000)::bigint AS at
FROM outbox WHERE NOT delivered AND order_key = $1 AND (incarnation, log_index, ordinal) <= ($2, $3, $4)
ORDER BY incarnation, log_index, ordinal LIMIT $5";

pub(crate) const MARK_DELIVERED: &str = "\
UPDATE outbox SET delivered = true, delivered_at = now(), parked = false, last_error = NULL
FROM UNNEST($1::bigint[], $2::bigint[], $3::bigint[]) AS t(incarnation, log_index, ordinal)
WHERE outbox.incarnation = t.incarnation AND outbox.log_index = t.log_index AND outbox.ordinal = t.ordinal";

pub(crate) const MARK_FAILED: &str = "\
UPDATE outbox SET attempts = t.attempts, parked = t.parked, last_error = t.error
FROM UNNEST($1::bigint[], $2::bigint[], $3::bigint[], $4::bigint[], $5::boolean[], $6::text[])
     AS t(incarnation, log_index, ordinal, attempts, parked, error)
WHERE outbox.incarnation = t.incarnation AND outbox.log_index = t.log_index AND outbox.ordinal = t.ordinal
  AND NOT outbox.delivered";

pub(crate) const OUTBOX_DEPTH: &str = "\
SELECT count(*), count(*) FILTER (WHERE parked), (extract(epoch FROM now() - min(occurred_at)) * 1000)::bigint
FROM outbox WHERE NOT delivered";

/// Delivered messages leave after a week, a few thousand at a time.
pub(crate) const PRUNE_OUTBOX: &str = "\
DELETE FROM outbox USING (
    SELECT incarnation, log_index, ordinal FROM outbox
    WHERE delivered AND delivered_at < now() - interval '7 days' LIMIT 5000) AS old
WHERE outbox.incarnation = old.incarnation AND outbox.log_index = old.log_index AND outbox.ordinal = old.ordinal";

/// A page of what people asked for, on the branch that the cluster lives on.
pub(crate) const AUDIT_PAGE: &str = "\
SELECT incarnation, log_index, ordinal, (extract(epoch FROM occurred_at) * 1000)::bigint, actor, verb, project, arguments, outcome
FROM current_events
WHERE (incarnation, log_index, ordinal) > ($1, $2, $3) AND verb IS NOT NULL
  AND ($4 = '' OR actor = $4)
  AND ($5 = '' OR project = $5)
  AND (cardinality($6::text[]) = 0 OR verb = ANY ($6::text[]))
  AND ($7 = 0 OR occurred_at >= 'epoch'::timestamptz + $7 * interval '1 millisecond')
  AND ($8 = 0 OR occurred_at < 'epoch'::timestamptz + $8 * interval '1 millisecond')
ORDER BY incarnation, log_index, ordinal LIMIT $9";

/// Every column of the rows between two ids, branches that were left included.
pub(crate) const EVENT_ROWS: &str = "\
SELECT incarnation, log_index, ordinal, (extract(epoch FROM occurred_at) * 1000)::bigint,
       type, actor, project, runner, epoch, host_id, host, reason, verb, arguments, outcome, link, hmac
FROM events
WHERE (incarnation, log_index, ordinal) > ($1, $2, $3) AND (incarnation, log_index, ordinal) <= ($4, $5, $6)
ORDER BY incarnation, log_index, ordinal LIMIT $7";

/// The first row that is not older than a time.
pub(crate) const FIRST_SINCE: &str = "\
SELECT incarnation, log_index, ordinal FROM events
WHERE occurred_at >= 'epoch'::timestamptz + $1 * interval '1 millisecond'
ORDER BY occurred_at, incarnation, log_index, ordinal LIMIT 1";

/// The newest links of an incarnation up to an index.
pub(crate) const LINKS_UPTO: &str = "\
SELECT link FROM events WHERE incarnation = $1 AND log_index <= $2 AND link IS NOT NULL
ORDER BY log_index DESC, ordinal DESC LIMIT 64";

/// A page of the branch that the cluster lives on.
pub(crate) const HISTORY_PAGE: &str = "\
SELECT incarnation, log_index, ordinal, type, actor, project, runner, epoch, coalesce(host, host_id), reason,
       (extract(epoch FROM occurred_at) * 1000)::bigint
FROM current_events
WHERE (incarnation, log_index, ordinal) > ($1, $2, $3)
  AND ($4 = '' OR project = $4)
  AND (cardinality($5::text[]) = 0 OR type = ANY ($5::text[]))
  AND ($6 = '' OR runner = $6)
  AND ($7 = 0 OR occurred_at >= 'epoch'::timestamptz + $7 * interval '1 millisecond')
  AND ($8 = 0 OR occurred_at < 'epoch'::timestamptz + $8 * interval '1 millisecond')
ORDER BY incarnation, log_index, ordinal LIMIT $9";

//! Shared checks for the history tests. They compare the cluster's event log, as the CLI shows it, with the rows in
//! Postgres and the messages from RabbitMQ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{Lease, LocalFarm, Plan, text};
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::services::{Consumer, PASSWORD, Postgres, Rabbitmq, Seen};

/// The time allowed for Postgres and RabbitMQ to catch up after an outage. It is generous because test machines stall.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(90);

/// A lease that outlasts the test, so that a clone of the cluster, which no host talks to, declares no host dead.
pub(crate) const PATIENT: Lease =
    Lease { ttl_ms: 120_000, renew_ms: 2_000, kill_grace_ms: 3_000, hold_ms: 300_000 };

/// A cluster with Postgres, RabbitMQ and a consumer of all messages.
pub(crate) struct Stage {
    pub(crate) farm: LocalFarm,
    pub(crate) postgres: Postgres,
    pub(crate) rabbitmq: Rabbitmq,
    pub(crate) consumer: Consumer,
}

impl Stage {
    #[track_caller]
    pub(crate) fn start(plan: Plan) -> Self {
        let rabbitmq = Rabbitmq::start();
        let postgres = Postgres::start();
        let consumer = Consumer::start(&rabbitmq, "everything", "#");
        let farm = plan.configured(&postgres.configuration()).configured(&rabbitmq.configuration()).start();
        Self { farm, postgres, rabbitmq, consumer }
    }

    /// See [`launches`].
    #[track_caller]
    pub(crate) fn launches(&self, count: usize) {
        launches(&self.farm, count);
    }

    /// Checks that the event log, the Postgres tables and the consumed messages agree.
    #[track_caller]
    pub(crate) fn agrees(&self) {
        agrees_in_sql(&self.farm, &self.postgres);
        consumer_has_everything(&self.farm, &self.consumer);
        eventually("every message to be marked as delivered", CAUGHT_UP_WITHIN, || {
            let left = self.postgres.number("SELECT count(*) FROM outbox WHERE delivered = false");
            if left == 0 { Ok(()) } else { Err(format!("{left} are undelivered")) }
        });
        no_log_has_the_password(&self.farm);
    }
}

/// Launches `count` short runners of project `demo` one by one, and checks that each succeeds.
#[track_caller]
pub(crate) fn launches(farm: &LocalFarm, count: usize) {
    let ids: Vec<String> = (0..count).map(|_| text(&farm.launch("demo", &[], &["true"]), "id")).collect();
    for id in ids {
        farm.await_runner(&id, "terminated");
    }
}

/// Creates more than 1024 events, which is the smallest value of `history.keep_events`.
#[track_caller]
pub(crate) fn more_than_is_kept(farm: &LocalFarm) {
    let mut batches = 0..20;
    farm.write_entries(|| batches.next().is_none());
}

/// Formats an event of the log like a row of [`OF_SQL`], so that the two can be compared.
fn of_log(event: &Value) -> String {
    let field = |name: &str| event[name].as_str().unwrap_or_default().to_owned();
    ["id", "type", "project", "runner", "epoch", "host", "reason"].map(field).join("\t")
}

const OF_SQL: &str = "SELECT incarnation || '.' || log_index || '.' || ordinal, type, coalesce(project, ''), \
     coalesce(runner, ''), coalesce(epoch, ''), coalesce(host, host_id, ''), reason \
     FROM events WHERE ordinal >= 0 ORDER BY incarnation, log_index, ordinal";

/// Checks that the table `events` has each logged event once, and that the other tables match the cluster's state.
#[track_caller]
pub(crate) fn agrees_in_sql(farm: &LocalFarm, postgres: &Postgres) {
    agrees_behind(farm, postgres, false);
}

/// Like [`agrees_in_sql`]. If `trimmed` is set, the log may lack old events that Postgres has.
#[track_caller]
pub(crate) fn agrees_behind(farm: &LocalFarm, postgres: &Postgres, trimmed: bool) {
    eventually("Postgres to hold the whole log", CAUGHT_UP_WITHIN, || {
        let log: Vec<String> = farm.events().iter().map(of_log).collect();
        // There are no tables until the leader first writes.
        let query = postgres.try_sql(OF_SQL);
        if query.code != Some(0) {
            return Err(query.stderr);
        }
        let rows: Vec<String> = query.stdout.lines().map(str::to_owned).collect();
        let mut distinct: BTreeSet<&String> = BTreeSet::new();
        if let Some(twice) = rows.iter().find(|row| !distinct.insert(row)) {
            panic!("duplicate row: {twice}");
        }
        let agrees = if trimmed { rows.ends_with(&log) } else { log == rows };
        if agrees { Ok(()) } else { Err(difference(&log, &rows)) }
    });
    eventually("the tables to match the cluster's state", CAUGHT_UP_WITHIN, || {
        let state = export(farm, &[])?;
        let (runners, projects) =
            (of_table(&state, "runners", runner), of_table(&state, "projects", project));
        let mut rows = postgres.sql(RUNNERS);
        rows.sort();
        // Retry if the applied index has changed, because the rows just read could then belong to a newer state.
        export(farm, &["--at", &state["applied_index"].to_string()])?;
        if runners != rows {
            return Err(difference(&runners, &rows));
        }
        let mut rows = postgres.sql("SELECT name, path, max_runners FROM projects WHERE NOT abandoned");
        rows.sort();
        if projects == rows { Ok(()) } else { Err(difference(&projects, &rows)) }
    });
}

const RUNNERS: &str = "SELECT id, name, project, state, epoch, host_id, reason, exit_code, exit_signal, restarts, \
     created_by, (extract(epoch FROM created_at) * 1000)::bigint, (extract(epoch FROM started_at) * 1000)::bigint, \
     (extract(epoch FROM ended_at) * 1000)::bigint FROM runners WHERE NOT abandoned";

/// Exports the replicated state at one log index.
fn export(farm: &LocalFarm, more: &[&str]) -> Result<Value, String> {
    let ran = farm.cli(&[&["cluster", "export"], more].concat());
    if ran.code == Some(0) { Ok(ran.json()) } else { Err(ran.to_string()) }
}

fn of_table(state: &Value, table: &str, row: fn(&Value) -> String) -> Vec<String> {
    let mut rows: Vec<String> = state["tables"][table].as_array().expect(table).iter().map(row).collect();
    rows.sort();
    rows
}

/// Formats a value as `psql` does, with null as an empty string.
fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn runner(row: &Value) -> String {
    let state = if row["lost"].is_null() { cell(&row["state"]).to_lowercase() } else { "lost".to_owned() };
    let by = row["created_by"].as_object().and_then(|by| by.iter().next());
    let by = by.map(|(role, name)| format!("{}/{}", role.to_lowercase(), cell(name))).unwrap_or_default();
    let fields = ["id", "name", "project"].map(|name| cell(&row[name]));
    let details = [&row["epoch"], &row["host"], &row["reason"], &row["exit"]["code"], &row["exit"]["signal"]];
    let times = ["created_at", "started_at", "ended_at"].map(|name| cell(&row[name]));
    let middle = details.map(cell);
    let all =
        fields.into_iter().chain([state]).chain(middle).chain([cell(&row["restarts"]), by]).chain(times);
    all.collect::<Vec<_>>().join("\t")
}

fn project(row: &Value) -> String {
    ["name", "path", "max_runners"].map(|name| cell(&row[name])).join("\t")
}

fn difference(left: &[String], right: &[String]) -> String {
    let at = left.iter().zip(right).position(|(a, b)| a != b).unwrap_or_else(|| left.len().min(right.len()));
    format!(
        "{} and {} rows, the first difference at {at}: {:?} and {:?}",
        left.len(),
        right.len(),
        left.get(at),
        right.get(at)
    )
}

/// Checks that every event has arrived, in order per key, and that duplicates are identical (rule I7 in
/// docs/internals/protocol.md).
#[track_caller]
pub(crate) fn consumer_has_everything(farm: &LocalFarm, consumer: &Consumer) {
    eventually("the consumer to have seen every event", CAUGHT_UP_WITHIN, || {
        let log: BTreeSet<String> = farm.events().iter().map(|event| text(event, "id")).collect();
        let seen = consumer.seen();
        let ids: BTreeSet<String> = seen.iter().map(event_id).collect();
        match log.difference(&ids).next() {
            None => Ok(()),
            Some(missing) => Err(format!("{missing} of {} events is missing", log.len())),
        }
    });
    let mut first: BTreeMap<String, Seen> = BTreeMap::new();
    let mut newest: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    for message in consumer.seen() {
        assert!(message.persistent, "{message:?}");
        match first.get(&message.id) {
            Some(other) => assert_eq!(other, &message, "a duplicate differs"),
            None => {
                let body: Value = serde_json::from_str(&message.body).expect("a body in JSON");
                let position = (body["index"].as_u64().unwrap(), body["ordinal"].as_u64().unwrap());
                let key = message.attributes["cloudEvents:subject"].clone();
                let before = newest.insert(key.clone(), position);
                assert!(before < Some(position), "{key}: {position:?} came after {before:?}");
                first.insert(message.id.clone(), message);
            }
        }
    }
}

/// `cluster/1/42/0` -> `1.42.0`.
fn event_id(message: &Seen) -> String {
    message.id.split('/').skip(1).collect::<Vec<_>>().join(".")
}

#[track_caller]
pub(crate) fn no_log_has_the_password(farm: &LocalFarm) {
    let logs = std::fs::read_dir(farm.path("logs")).expect("the logs");
    for log in logs.flatten() {
        let text = std::fs::read_to_string(log.path()).unwrap_or_default();
        assert!(!text.contains(PASSWORD), "{} shows the password", log.path().display());
    }
}

/// Waits until `health` reports `words` for a component.
#[track_caller]
pub(crate) fn health_says(farm: &LocalFarm, part: &str, words: &str) -> Ran {
    eventually(&format!("health to say {words:?}"), CAUGHT_UP_WITHIN, || {
        let ran = farm.cli(&["health", part]);
        if ran.stdout.contains(words) { Ok(ran) } else { Err(ran) }
    })
}

/// Runs `stratavored --config-check` on a configuration file with these sections.
pub(crate) fn config_check(sections: &str) -> Ran {
    let farm = LocalFarm::empty();
    std::fs::write(farm.configuration(), sections).expect("write the configuration");
    run(farm.command(&farm.binaries().node()).args(["--config-check", "--config"]).arg(farm.configuration()))
}

/// Restarts the only node with these configuration sections.
#[track_caller]
pub(crate) fn reconfigure(farm: &mut LocalFarm, sections: &str) {
    farm.stop_node_at(0);
    std::fs::write(farm.configuration(), sections).expect("write the configuration");
    farm.start_node();
}

/// Changes a quota to `number`, which creates one recognisable event.
#[track_caller]
pub(crate) fn set_quota(farm: &LocalFarm, number: u32) {
    farm.cli(&["quotas", "set", "demo", "max-runners", &number.to_string()]).ok();
}

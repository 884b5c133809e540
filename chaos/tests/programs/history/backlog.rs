//! Tests the limit on the backlog of events that have not reached Postgres (rule P26 in docs/internals/protocol.md). At the limit
//! the cluster refuses launches. It drops events only when a user asks it to.

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::ran::Ran;
use stratavore_chaos::services::Postgres;

use super::checks::{agrees_behind, agrees_in_sql};

/// The smallest allowed backlog limit, which holds a few thousand events.
const SMALL: &str = "history:\n  backlog_bytes_max: 1048576\n";

/// Launches runners that wait for a host. Each creates two events and no process.
fn launch_many(farm: &LocalFarm) -> Ran {
    farm.cli(&["launch", "demo", "--count", "1000", "--detach", "--", "true"])
}

/// Launches runners until the cluster refuses, and returns the refusal.
#[track_caller]
fn fill(farm: &LocalFarm) -> Ran {
    farm.cli(&["hosts", "cordon", "host-0"]).ok();
    let refused = (0..20).map(|_| launch_many(farm)).find(|ran| ran.code != Some(0));
    let refused = refused.expect("the backlog should be full before 20,000 launches");
    assert!(refused.code == Some(6) && refused.stderr.contains("history drop"), "{refused}");
    refused
}

fn alarms(farm: &LocalFarm) -> String {
    farm.cli(&["status", "-o", "json"]).ok().json()["cluster"]["alarms"].to_string()
}

#[test]
fn p26_with_postgres_down_launches_are_refused_before_events_are_lost_and_kill_still_works() {
    let mut postgres = Postgres::start();
    let farm = Plan::default().configured(&postgres.configuration()).configured(SMALL).start();
    farm.project("demo");
    let runner = farm.running("demo", &[], &["sleep", "1000"]);
    agrees_in_sql(&farm, &postgres);
    postgres.kill9();
    let refused = fill(&farm);
    assert!(refused.stderr.contains("Postgres does not have yet"), "{refused}");
    assert!(alarms(&farm).contains("history_backlog"), "{}", alarms(&farm));
    let is_alert = |event: &Value| event["type"] == "system.alert";
    eventually_true("the alert to appear in the event log", SOON, || farm.events().iter().any(is_alert));
    farm.cli(&["kill", &runner]).ok();
    farm.cli(&["kill", "--project", "demo", "--yes"]).ok();
    postgres.run();
    agrees_behind(&farm, &postgres, true);
    assert_eq!(postgres.number("SELECT count(*) FROM events WHERE type = 'history.gap'"), 0);
    eventually("launches to be accepted again", SOON, || {
        let ran = farm.cli(&["launch", "demo", "--detach", "--", "true"]);
        if ran.code == Some(0) { Ok(()) } else { Err(ran) }
    });
}

#[test]
fn p26_events_are_dropped_only_on_request_and_postgres_records_the_gap() {
    let mut postgres = Postgres::start();
    let farm = Plan::default().configured(&postgres.configuration()).configured(SMALL).start();
    farm.project("demo");
    eventually("`history drop` to have nothing to drop", SOON, || {
        let early = farm.cli(&["history", "drop", "--yes"]).ok();
        if early.stderr.contains("no events were dropped") { Ok(()) } else { Err(early) }
    });
    agrees_in_sql(&farm, &postgres);
    postgres.kill9();
    fill(&farm);
    let dropped = farm.cli(&["history", "drop", "--yes"]).ok();
    assert!(dropped.stderr.contains("events were dropped up to"), "{dropped}");
    launch_many(&farm).ok();
    let drop_event = farm.events().into_iter().find(|event| event["type"] == "history.dropped");
    assert!(drop_event.is_some_and(|event| event["reason"].as_str().unwrap().contains("were given up")));
    postgres.run();
    eventually_true("a gap row to be written automatically", SOON, || {
        postgres.try_sql("SELECT count(*) FROM events WHERE type = 'history.gap'").stdout.trim() == "1"
    });
    eventually("the rest of the log to reach Postgres", SOON, || {
        let newest = farm.events().last().map(|event| event["index"].to_string()).unwrap_or_default();
        let rows = postgres.sql("SELECT max(log_index) FROM events");
        if rows == [newest.as_str()] { Ok(()) } else { Err(format!("{rows:?}, not {newest}")) }
    });
    let runners = farm.runners().len() as u64;
    eventually_true("every runner to be in Postgres", SOON, || {
        postgres.number("SELECT count(*) FROM runners") == runners
    });
}

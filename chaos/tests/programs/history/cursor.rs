//! Tests the cursor in Postgres, which alone records how far events have been copied there (rule P27 in
//! docs/internals/protocol.md).

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::services::Postgres;

use super::checks::{PATIENT, agrees_in_sql, more_than_is_kept};

fn launches(farm: &LocalFarm, count: usize) {
    let count = count.to_string();
    farm.cli(&["launch", "demo", "--count", &count, "--detach", "--", "true"]).ok();
    eventually_true("the runners to end", SOON, || farm.runners().iter().all(|r| r["state"] == "terminated"));
}

fn log_says(farm: &LocalFarm, what: &str) {
    eventually(&format!("the log to say {what:?}"), SOON, || {
        let log = farm.nodes[0].process.as_ref().map(|process| process.log()).unwrap_or_default();
        if log.contains(what) { Ok(()) } else { Err(log) }
    });
}

#[test]
fn p27_enabling_postgres_later_copies_the_retained_events() {
    let mut farm = Plan::default().start();
    farm.project("demo");
    launches(&farm, 5);
    let postgres = Postgres::start();
    std::fs::write(farm.configuration(), postgres.configuration()).unwrap();
    farm.stop_node_at(0);
    farm.start_node();
    agrees_in_sql(&farm, &postgres);
    assert_eq!(postgres.number("SELECT count(*) FROM events WHERE type = 'history.gap'"), 0);
}

#[test]
fn p27_projection_resumes_from_a_rewound_cursor_and_stops_at_an_unknown_one() {
    let postgres = Postgres::start();
    let mut farm = Plan::default().configured(&postgres.configuration()).start();
    farm.project("demo");
    launches(&farm, 3);
    agrees_in_sql(&farm, &postgres);
    // Simulate a point-in-time recovery of the database: move both the rows and the cursor back to an earlier event.
    let earlier = postgres.sql(
        "SELECT incarnation || ' ' || log_index || ' ' || ordinal FROM events WHERE log_index < \
         (SELECT min(log_index) FROM events WHERE runner IS NOT NULL) ORDER BY log_index DESC, ordinal DESC LIMIT 1",
    );
    let parts: Vec<&str> = earlier[0].split(' ').collect();
    let (incarnation, index, ordinal) = (parts[0], parts[1], parts[2]);
    postgres.sql(&format!(
        "SET session_replication_role = replica; \
         DELETE FROM events WHERE (incarnation, log_index, ordinal) > ({incarnation}, {index}, {ordinal}); \
         DELETE FROM runners; \
         UPDATE projection_cursor SET at_incarnation = {incarnation}, at_index = {index}, at_ordinal = {ordinal}, \
         link = (SELECT link FROM events ORDER BY incarnation DESC, log_index DESC, ordinal DESC LIMIT 1)"
    ));
    agrees_in_sql(&farm, &postgres);
    postgres.sql("UPDATE projection_cursor SET at_ordinal = 77");
    log_says(&farm, "which this cluster's history does not have");
    launches(&farm, 1);
    // The projection has stopped, so the new events must not move the cursor.
    assert_eq!(postgres.number("SELECT at_ordinal FROM projection_cursor"), 77);
    farm.kill_node();
}

#[test]
fn p27_a_mismatched_audit_hash_stops_the_projection_until_a_rebuild() {
    let postgres = Postgres::start();
    let mut farm = Plan::default().configured(&postgres.configuration()).start();
    farm.project("demo");
    agrees_in_sql(&farm, &postgres);
    postgres.sql("UPDATE projection_cursor SET link = decode(repeat('ab', 32), 'hex')");
    log_says(&farm, "its audit chain hash differs from this cluster's");
    let rows = postgres.number("SELECT count(*) FROM events");
    launches(&farm, 1);
    assert_eq!(postgres.number("SELECT count(*) FROM events"), rows);
    farm.cli(&["history", "rebuild"]).ok();
    agrees_in_sql(&farm, &postgres);
    farm.cli(&["audit", "verify"]).ok();
    farm.kill_node();
}

#[test]
fn p27_of_two_leaders_only_the_first_to_write_continues() {
    let postgres = Postgres::start();
    let plan = Plan::default().agents(0).lease(PATIENT);
    let mut farm = plan.configured(&postgres.configuration()).start();
    farm.project("demo");
    agrees_in_sql(&farm, &postgres);
    let mut twin = farm.twin();
    farm.start_node();
    farm.cli(&["quotas", "set", "demo", "max-runners", "11"]).ok();
    agrees_in_sql(&farm, &postgres);
    twin.cli(&farm, &["quotas", "set", "demo", "max-runners", "12"]).ok();
    eventually_true("the twin to stop", SOON, || {
        twin.process.log().contains("projection into Postgres has stopped")
    });
    agrees_in_sql(&farm, &postgres);
    twin.process.kill9();
    farm.cli(&["quotas", "set", "demo", "max-runners", "13"]).ok();
    agrees_in_sql(&farm, &postgres);
}

#[test]
fn p27_a_restore_marks_exactly_the_events_it_abandoned() {
    let postgres = Postgres::start();
    let mut farm = Plan::default().configured(&postgres.configuration()).start();
    farm.project("demo");
    launches(&farm, 2);
    let file = farm.path("backup");
    farm.cli(&["cluster", "snapshot", &file.to_string_lossy()]).ok();
    // The restore will undo these changes, which directly follow the backup in the log.
    for quota in ["201", "202", "203", "204", "205"] {
        farm.cli(&["quotas", "set", "demo", "max-runners", quota]).ok();
    }
    agrees_in_sql(&farm, &postgres);
    let before = postgres.number("SELECT count(*) FROM events");
    farm.kill_node();
    std::fs::rename(farm.node_data(), farm.path("lost")).unwrap();
    farm.try_restore(&file, &[]).ok();
    farm.start_node();
    farm.cli(&["quotas", "set", "demo", "max-runners", "206"]).ok();
    let ids = |rows: Vec<String>| rows.join(" ");
    eventually("Postgres to show the cluster's current branch", SOON, || {
        let log = ids(farm.events().iter().map(|event| text(event, "id")).collect());
        let shown = ids(postgres.sql(
            "SELECT incarnation || '.' || log_index || '.' || ordinal FROM current_events \
             ORDER BY incarnation, log_index, ordinal",
        ));
        if log == shown { Ok(()) } else { Err(format!("{log}\n{shown}")) }
    });
    let quota_events =
        "SELECT count(*) FROM events WHERE verb = 'set_quota' AND arguments LIKE '%max_runners=20%'";
    assert_eq!(postgres.number(quota_events), 6, "the abandoned events must still be in the table");
    assert!(postgres.number("SELECT count(*) FROM events") > before);
    assert_eq!(postgres.sql("SELECT max_runners FROM projects"), ["206"]);
    farm.cli(&["audit", "verify"]).ok();
}

#[test]
fn p27_projection_stops_if_the_log_is_trimmed_past_the_cursor_and_a_rebuild_leaves_a_gap_row() {
    let postgres = Postgres::start();
    // Postgres is switched on, off and on again. While it is off, the cluster trims its own event log.
    let keep = "history:\n  keep_events: 1024\n  recovery_window_seconds: 0\n";
    let mut farm = Plan::default().configured(&postgres.configuration()).configured(keep).start();
    farm.project("demo");
    launches(&farm, 2);
    agrees_in_sql(&farm, &postgres);
    std::fs::write(farm.configuration(), keep).unwrap();
    farm.stop_node_at(0);
    farm.start_node();
    // P26: events destined for Postgres are kept for it until an operator drops them.
    let dropped = farm.cli(&["history", "drop", "--yes"]).ok();
    assert!(dropped.stderr.contains("the event log deletes the oldest ones by itself"), "{dropped}");
    let oldest = farm.events()[0]["index"].as_u64();
    more_than_is_kept(&farm);
    // Restart the node, because a new leader trims the event log within its first seconds.
    farm.stop_node_at(0);
    farm.start_node();
    eventually_true("the event log to be trimmed", SOON, || farm.events()[0]["index"].as_u64() > oldest);
    std::fs::write(farm.configuration(), format!("{}{keep}", postgres.configuration())).unwrap();
    farm.stop_node_at(0);
    farm.start_node();
    log_says(&farm, "stratavore history rebuild");
    let alarms = farm.cli(&["status", "-o", "json"]).ok().json()["cluster"]["alarms"].to_string();
    assert!(alarms.contains("stratavore history rebuild"), "{alarms}");
    let rows = postgres.number("SELECT count(*) FROM events");
    farm.cli(&["history", "rebuild"]).ok();
    eventually_true("a gap row", SOON, || {
        postgres.number("SELECT count(*) FROM events WHERE type = 'history.gap'") == 1
    });
    let log = farm.events();
    eventually_true("every retained event", SOON, || {
        postgres.number("SELECT count(*) FROM events") == rows + 1 + log.len() as u64
    });
    let runners = farm.runners().len() as u64;
    assert_eq!(postgres.number("SELECT count(*) FROM runners"), runners);
}

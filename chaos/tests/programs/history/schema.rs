//! Tests the Postgres schema, and prepares every SQL statement of the node against it.

use std::path::Path;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::services::Postgres;

use super::checks::agrees_in_sql;

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

/// Extracts the SQL string of each constant in `sql.rs`.
fn statements() -> Vec<(String, String)> {
    let text = std::fs::read_to_string(root().join("node/src/history/sql.rs")).unwrap();
    let mut found = Vec::new();
    for part in text.split("pub(crate) const ").skip(1) {
        let (name, rest) = part.split_once(": &str =").unwrap();
        let (statement, _) = rest.trim_start().strip_prefix('"').unwrap().split_once("\";").unwrap();
        found.push((name.to_owned(), statement.replace("\\\n", "")));
    }
    assert!(found.len() >= 28, "{}", found.len());
    found
}

#[test]
fn every_statement_is_prepared_against_a_migrated_server() {
    let postgres = Postgres::start();
    let _farm = Plan::default().agents(0).configured(&postgres.configuration()).start();
    eventually_true("the tables to be created", SOON, || {
        postgres.try_sql("SELECT 1 FROM projection_cursor").stdout.trim() == "1"
    });
    for (name, statement) in statements() {
        let ran = postgres.try_sql(&format!("PREPARE p AS {statement}"));
        assert_eq!(ran.code, Some(0), "{name}: {}", ran.stderr);
    }
}

#[test]
fn every_migration_documents_its_change_reason_and_locks() {
    let mut count = 0;
    for entry in std::fs::read_dir(root().join("migrations")).unwrap() {
        let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
        for word in ["-- What:", "-- Why:", "-- Locks:"] {
            assert!(text.contains(word), "{word} is missing");
        }
        count += 1;
    }
    assert!(count > 0);
}

#[test]
fn the_user_facing_tables_exist_and_events_are_append_only() {
    let postgres = Postgres::start();
    let farm = Plan::default().configured(&postgres.configuration()).start();
    farm.project("demo");
    agrees_in_sql(&farm, &postgres);
    for table in ["projects", "runners", "sessions", "events", "outbox", "token_budgets", "resource_quotas"] {
        postgres.sql(&format!("SELECT count(*) FROM {table}"));
    }
    for change in ["UPDATE events SET reason = 'x'", "DELETE FROM events"] {
        let ran = postgres.try_sql(change);
        assert!(ran.code != Some(0) && ran.stderr.contains("append-only"), "{ran}");
    }
    assert!(postgres.number("SELECT count(*) FROM pg_inherits WHERE inhparent = 'events'::regclass") > 0);
    assert_eq!(postgres.sql("SELECT amount FROM resource_quotas WHERE project = 'demo'"), ["100"]);
}

#[test]
fn the_depth_of_a_long_outbox_is_estimated_without_a_full_scan() {
    let postgres = Postgres::start();
    postgres.load(&root().join("migrations/0001_history.sql"));
    postgres.sql("INSERT INTO outbox SELECT 1, n, 0, '', '', now(), '', '', '' FROM generate_series(1, 120000) n; ANALYZE outbox");
    let (_, depth) = statements().into_iter().find(|(name, _)| name == "OUTBOX_DEPTH").unwrap();
    assert!(postgres.sql(&depth)[0].starts_with("120000\t"));
    let plan = postgres.sql(&format!("EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF) {depth}"));
    assert!(plan.iter().any(|step| step.contains("on outbox") && step.contains("rows=100000")), "{plan:?}");
}

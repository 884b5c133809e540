//! Tests the audit log: it records who did what, and any change to it is detected.

use std::fs;

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ran::Ran;
use stratavore_chaos::services::Postgres;

use super::checks::{agrees_in_sql, more_than_is_kept};

/// The exit code for a broken hash chain in the audit log.
const TAMPERED: i32 = 9;

/// Disables the triggers that reject changes to events, as a Postgres administrator can.
const AS_ADMIN: &str = "SET session_replication_role = replica;";

fn launches(farm: &LocalFarm, count: usize) {
    let count = count.to_string();
    farm.cli(&["launch", "demo", "--count", &count, "--detach", "--", "true"]).ok();
    eventually_true("the runners to end", SOON, || farm.runners().iter().all(|r| r["state"] == "terminated"));
}

fn verify(farm: &LocalFarm) -> (Ran, Vec<Value>) {
    let ran = farm.cli(&["audit", "verify", "-o", "json"]);
    let checked = ran.items("AuditCheckList");
    (ran, checked)
}

/// Checks that the audit log is intact and equal in the cluster and in Postgres.
#[track_caller]
fn is_intact(farm: &LocalFarm, postgres: &Postgres) -> Vec<Value> {
    agrees_in_sql(farm, postgres);
    let (ran, checked) = verify(farm);
    ran.ok();
    let sources: Vec<_> = checked.iter().map(|check| text(check, "source")).collect();
    assert_eq!(sources, ["event_log", "postgres"]);
    for check in &checked {
        assert!(check["intact"] == true && check["uncovered"] == 0, "{check}");
    }
    checked
}

/// Checks that verification from any earlier position reports `id` as the first bad event.
#[track_caller]
fn breaks_at(farm: &LocalFarm, id: &str) {
    let (ran, checked) = verify(farm);
    assert_eq!(ran.code, Some(TAMPERED), "{ran:?}");
    assert!(ran.stderr.contains(&format!("event {id} in Postgres")), "{ran:?}");
    assert!(checked[0]["intact"] == true && checked[1]["broken"]["at"] == id, "{checked:?}");
    assert_eq!(farm.cli(&["audit", "verify", "--since", "1h"]).code, Some(TAMPERED));
}

/// Returns the event ids of the rows, in order.
fn ids(postgres: &Postgres) -> Vec<String> {
    postgres.sql(
        "SELECT incarnation || '.' || log_index || '.' || ordinal FROM events \
         ORDER BY incarnation, log_index, ordinal",
    )
}

fn row(id: &str) -> String {
    format!("(incarnation, log_index, ordinal) = ({})", id.replace('.', ", "))
}

#[test]
fn i15_verify_identifies_an_altered_deleted_or_swapped_row() {
    let postgres = Postgres::start();
    let farm = Plan::default().configured(&postgres.configuration()).start();
    farm.project("demo");
    launches(&farm, 5);
    is_intact(&farm, &postgres);
    let mut ids = ids(&postgres);
    let last = &ids.pop().unwrap();
    ids.retain(|id| id.ends_with(".0"));
    let (one, other) = (&ids[ids.len() / 2], &ids[ids.len() / 2 + 2]);
    for change in [
        format!("UPDATE events SET reason = reason || '.' WHERE {}", row(one)),
        format!("UPDATE events SET actor = 'user/mallory' WHERE {}", row(one)),
        format!("UPDATE events SET occurred_at = occurred_at + interval '1 ms' WHERE {}", row(one)),
        format!("UPDATE events SET link = NULL, hmac = NULL WHERE {}", row(one)),
        format!("DELETE FROM events WHERE {}", row(one)),
        format!("DELETE FROM events WHERE {} OR {}", row(one), row(other)),
        exchanged(one, other),
    ] {
        postgres.sql(&format!("CREATE TABLE kept AS SELECT * FROM events; {AS_ADMIN} {change}"));
        breaks_at(&farm, one);
        postgres.sql(&format!(
            "{AS_ADMIN} DELETE FROM events; INSERT INTO events SELECT * FROM kept; DROP TABLE kept"
        ));
        is_intact(&farm, &postgres);
    }
    postgres.sql(&format!("{AS_ADMIN} DELETE FROM events WHERE {}", row(last)));
    breaks_at(&farm, last);
}

/// Returns SQL that swaps two rows.
fn exchanged(one: &str, other: &str) -> String {
    let index = |id: &str| id.split('.').nth(1).unwrap().to_owned();
    let sum = format!("{} + {}", index(one), index(other));
    format!("UPDATE events SET log_index = {sum} - log_index WHERE {} OR {}", row(one), row(other))
}

#[test]
fn i15_the_audit_chain_continues_across_leader_changes_and_a_restore() {
    let postgres = Postgres::start();
    let mut farm = Plan::default().nodes(3).configured(&postgres.configuration()).start();
    farm.project("demo");
    launches(&farm, 3);
    let leader = farm.leader();
    farm.kill_node_at(leader);
    farm.await_another_leader(leader);
    launches(&farm, 3);
    farm.start_node_at(leader);
    is_intact(&farm, &postgres);

    let file = farm.path("backup");
    farm.cli(&["cluster", "snapshot", &file.to_string_lossy()]).ok();
    launches(&farm, 3);
    agrees_in_sql(&farm, &postgres);
    (0..3).for_each(|at| farm.kill_node_at(at));
    farm.nodes.truncate(1);
    fs::rename(&farm.nodes[0].data, farm.path("lost")).unwrap();
    farm.try_restore(&file, &[]).ok();
    farm.start_node();
    farm.await_host("host-0", "ready");
    launches(&farm, 2);
    let upto = || text(farm.events().last().unwrap(), "id");
    eventually_true("the new branch to be projected", SOON, || ids(&postgres).last() == Some(&upto()));
    let (ran, checked) = verify(&farm);
    ran.ok();
    // The events that the restore abandoned stay in Postgres and are verified too.
    assert!(checked[1]["events"].as_u64() > checked[0]["events"].as_u64(), "{checked:?}");
    let restore_point = "(SELECT abandoned_after FROM projection_cursor WHERE state = 'abandoned')";
    let first_abandoned =
        format!("SELECT min(log_index) FROM events WHERE incarnation = 1 AND log_index > {restore_point}");
    let index = postgres.number(&first_abandoned);
    postgres.sql(&format!(
        "{AS_ADMIN} UPDATE events SET reason = 'x' WHERE incarnation = 1 AND log_index = {index}"
    ));
    let (ran, checked) = verify(&farm);
    assert_eq!((ran.code, checked[1]["broken"]["index"].as_u64()), (Some(TAMPERED), Some(index)));
}

#[test]
fn i15_a_trimmed_log_verifies_and_a_gap_is_reported_as_a_gap() {
    let keep = "history:\n  keep_events: 1024\n  recovery_window_seconds: 0\n";
    let mut farm = Plan::default().configured(keep).start();
    farm.project("demo");
    let oldest = farm.events()[0]["index"].as_u64();
    more_than_is_kept(&farm);
    // Restart the node, because a new leader trims the event log within its first seconds.
    farm.stop_node_at(0);
    farm.start_node();
    eventually_true("the event log to be trimmed", SOON, || farm.events()[0]["index"].as_u64() > oldest);
    let (ran, checked) = verify(&farm);
    ran.ok();
    assert!(checked.len() == 1 && checked[0]["intact"] == true, "{checked:?}");
    assert_eq!(checked[0]["first"], farm.events()[0]["id"]);

    let postgres = Postgres::start();
    fs::write(farm.configuration(), format!("{}{keep}", postgres.configuration())).unwrap();
    farm.stop_node_at(0);
    farm.start_node();
    let upto = || text(farm.events().last().unwrap(), "id");
    eventually_true("the history to be projected", SOON, || {
        postgres.try_sql("SELECT 1 FROM events").code == Some(0) && ids(&postgres).last() == Some(&upto())
    });
    let (ran, checked) = verify(&farm);
    ran.ok();
    assert_eq!(checked[1]["gaps"].as_array().map(Vec::len), Some(1), "{checked:?}");
    let gap = "type = 'history.gap'";
    postgres.sql(&format!("{AS_ADMIN} UPDATE events SET reason = 'nothing to see' WHERE {gap}"));
    assert_eq!(verify(&farm).0.code, Some(TAMPERED));
    postgres.sql(&format!("{AS_ADMIN} DELETE FROM events WHERE {gap}"));
    assert_eq!(verify(&farm).0.code, Some(TAMPERED));
}

#[test]
fn requests_are_listed_by_person_project_verb_and_time_with_postgres_and_without() {
    let mut farm = LocalFarm::start();
    farm.project("demo");
    farm.cli(&["quotas", "set", "demo", "max-runners", "7"]).ok();
    farm.cli(&["quotas", "set", "nothing", "max-runners", "7"]).exits(3);
    drop(farm.launch("demo", &["-e", "API_KEY=sk-secret"], &["true"]));
    launches(&farm, 1);
    requests_are_right(&farm);
    let postgres = Postgres::start();
    fs::write(farm.configuration(), postgres.configuration()).unwrap();
    farm.stop_node_at(0);
    farm.start_node();
    is_intact(&farm, &postgres);
    requests_are_right(&farm);
    assert_eq!(postgres.number("SELECT count(*) FROM events e WHERE e::text LIKE '%sk-secret%'"), 0);
}

#[track_caller]
fn requests_are_right(farm: &LocalFarm) {
    let list = |more: &[&str]| {
        let arguments = [&["audit", "list", "-o", "json"], more].concat();
        farm.cli(&arguments).ok().items("AuditList")
    };
    let all = list(&[]);
    let quotas: Vec<_> = list(&["--verb", "set_quota"]);
    let recorded: Vec<_> = quotas.iter().map(|one| (text(one, "arguments"), text(one, "outcome"))).collect();
    let quota =
        |project: &str, outcome: &str| (format!("project={project} max_runners=7"), outcome.to_owned());
    assert_eq!(recorded, [quota("demo", "done"), quota("nothing", "refused")]);
    let of_demo =
        list(&["--actor", "admin", "--project", "demo", "--verb", "launch,set_quota", "--since", "1h"]);
    assert_eq!(of_demo.len(), 3, "{of_demo:?}");
    assert!(text(&of_demo[1], "arguments").contains("env=API_KEY command=true"), "{of_demo:?}");
    assert!(list(&["--actor", "mallory"]).is_empty() && list(&["--until", "1h"]).is_empty());
    let (mut paged, mut after) = (Vec::new(), "0".to_owned());
    loop {
        let page = list(&["--limit", "2", "--after", &after]);
        let Some(last) = page.last() else { break };
        after = text(last, "id");
        paged.extend(page);
    }
    assert_eq!(paged, all);
    let shown = farm.cli(&["audit", "list"]).ok();
    assert!(shown.stdout.starts_with("TIME") && !shown.stdout.contains("sk-secret"), "{shown}");
}

//! Tests what happens when several restored copies of a cluster use the same Postgres database.

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::services::Postgres;

use super::checks::{Stage, agrees_in_sql, health_says, set_quota};

const TAKE_OVER: [&str; 3] = ["history", "rebuild", "--take-over"];

/// Sets quota 1, takes a backup, and then sets quota 2.
fn back_up(farm: &LocalFarm, postgres: &Postgres) {
    farm.project("demo");
    set_quota(farm, 1);
    farm.cli(&["cluster", "snapshot", &farm.path("backup").to_string_lossy()]).ok();
    set_quota(farm, 2);
    agrees_in_sql(farm, postgres);
}

/// Kills the node and restores the backup into a new data directory called `name`.
fn restore(farm: &mut LocalFarm, name: &str) {
    farm.kill_node();
    farm.nodes[0].data = farm.path(name);
    farm.try_restore(&farm.path("backup"), &[]).ok();
}

/// The quotas that `audit list` shows, sorted; negative for those that are marked as abandoned.
fn quotas(farm: &LocalFarm) -> Vec<i32> {
    let listed = farm.cli(&["audit", "list", "--verb", "set_quota", "-o", "json"]).ok().items("AuditList");
    let number = |entry: &serde_json::Value| {
        let number: i32 = text(entry, "arguments").rsplit('=').next().unwrap().parse().unwrap();
        if entry["abandoned"] == true { -number } else { number }
    };
    let mut numbers: Vec<_> = listed.iter().map(number).collect();
    numbers.sort_by_key(|number| number.abs());
    numbers
}

/// Checks that the current branch of events in Postgres is this cluster's log, has this quota, and passes verification.
#[track_caller]
fn holds(farm: &LocalFarm, postgres: &Postgres, quota: u64) {
    eventually("Postgres to follow this cluster", SOON, || {
        let log: Vec<_> = farm.events().iter().map(|event| text(event, "id")).collect();
        let rows = postgres.sql("SELECT concat_ws('.', incarnation, log_index, ordinal) FROM current_events ORDER BY incarnation, log_index, ordinal");
        if log == rows { Ok(()) } else { Err(format!("{log:?}\n{rows:?}")) }
    });
    assert_eq!(postgres.number("SELECT max_runners FROM projects WHERE NOT abandoned"), quota);
    assert_eq!(postgres.number("SELECT amount FROM resource_quotas"), quota);
    farm.cli(&["audit", "verify"]).ok();
}

#[test]
fn p27_each_restore_of_one_backup_has_a_branch_of_its_own() {
    let mut postgres = Postgres::start();
    let mut farm = Plan::default().agents(0).configured(&postgres.configuration()).start();
    back_up(&farm, &postgres);
    for quota in [3, 4] {
        restore(&mut farm, &format!("restored-{quota}"));
        farm.start_node();
        farm.cli(&TAKE_OVER).ok();
        set_quota(&farm, quota);
        holds(&farm, &postgres, quota.into());
    }
    assert_eq!(postgres.sql("SELECT incarnation FROM projection_cursor ORDER BY 1"), ["1", "2", "3"]);
    assert_eq!(quotas(&farm), [1, -2, -3, 4]);
    assert_eq!(farm.cli(&["history", "--type", "quota.set"]).ok().stdout.matches("[abandoned]").count(), 2);

    // With Postgres down, this restore cannot look up the incarnations in use, so it reuses the first restore's event ids.
    postgres.stop();
    restore(&mut farm, "blind");
    postgres.run();
    farm.start_node();
    set_quota(&farm, 5);
    health_says(&farm, "database", "--take-over").exits(1);
    farm.cli(&TAKE_OVER).ok();
    holds(&farm, &postgres, 5);
    assert_eq!(quotas(&farm), [1, -2, -3, -4, 5]);
    postgres
        .sql("SET session_replication_role = replica; UPDATE displaced_events SET actor = 'user/mallory'");
    farm.cli(&["audit", "verify"]).exits(9);
}

#[test]
fn p27_a_trial_restore_takes_the_database_only_when_told_and_production_takes_it_back() {
    let mut stage = Stage::start(Plan::default().agents(0));
    let Stage { farm, postgres, consumer, .. } = &mut stage;
    back_up(farm, postgres);
    let production = farm.nodes[0].data.clone();
    restore(farm, "trial");
    // The production cluster keeps running after the trial restore, but creates no events.
    let restored = postgres.sql("SELECT now()").remove(0);
    let trial = std::mem::replace(&mut farm.nodes[0].data, production.clone());
    farm.start_node();
    let touched = format!(
        "SELECT count(*) FROM projection_cursor WHERE updated_at > '{restored}'::timestamptz + '4 s'"
    );
    eventually_true("production to update the cursor's timestamp", SOON, || postgres.number(&touched) == 1);

    farm.kill_node();
    farm.nodes[0].data = trial;
    farm.start_node();
    set_quota(farm, 3);
    health_says(farm, "database", "has used the database since the restore").exits(1);
    farm.cli(&["history", "rebuild"]).says(&["error:", "--take-over"]);
    assert_eq!(postgres.number("SELECT max(incarnation) FROM events"), 1);
    farm.cli(&TAKE_OVER).ok();
    holds(farm, postgres, 3);

    farm.kill_node();
    farm.nodes[0].data = production;
    farm.start_node();
    set_quota(farm, 4);
    health_says(farm, "database", "has taken the database over").exits(1);
    assert_eq!(quotas(farm), [1, 2, -3, 4]);
    farm.cli(&["history", "rebuild"]).says(&["error:", "--take-over"]);
    farm.cli(&TAKE_OVER).ok();
    set_quota(farm, 5);
    holds(farm, postgres, 5);
    assert_eq!(quotas(farm), [1, 2, -3, 4, 5]);
    eventually_true("production's messages", SOON, || {
        let seen = consumer.seen();
        farm.events()
            .iter()
            .all(|event| seen.iter().any(|message| message.body.contains(&event["id"].to_string())))
    });
}

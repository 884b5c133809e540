//! Tests that a release's stored data opens intact, today and years later, when every certificate in it has expired.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::release;
use stratavore_chaos::release::life::{HOSTS, LIKE_COMMANDS};
use stratavore_chaos::release::stored::{SHOWN, Stored, needs_migration, recorded_export};
use stratavore_chaos::services::Postgres;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::wall_clock;

use super::migration::assert_opened;

super::record_tests! {
    all:
    a_backup_is_restored_today_and_after_years,
}

const YEAR_S: i64 = 365 * 24 * 3600;

/// By then the certificates of nodes, hosts and users have expired.
pub(super) const YEARS_LATER_S: i64 = 3 * YEAR_S;

/// By then the certificate of the cluster's own CA has expired too.
pub(super) const AGES_LATER_S: i64 = 30 * YEAR_S;

/// Requested with `--hold`; the default would be twice as long.
const HELD: Duration = Duration::from_secs(60);

fn is_ended(runner: &Value) -> bool {
    runner["state"] == "terminated" || runner["state"] == "failed"
}

/// Finds values that were present and are now missing; new fields are allowed.
fn missing(then: &Value, now: &Value, place: &str, found: &mut Vec<String>) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (name, value) in then {
                missing(value, now.get(name).unwrap_or(&Value::Null), &format!("{place}.{name}"), found);
            }
        }
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            for (at, (then, now)) in then.iter().zip(now).enumerate() {
                missing(then, now, &format!("{place}[{at}]"), found);
            }
        }
        _ if then == now => {}
        _ => found.push(format!("{place} was {then} and is {now}")),
    }
}

#[track_caller]
pub(super) fn is_kept(then: &Value, now: &Value, what: &str) {
    let mut found = Vec::new();
    missing(then, now, what, &mut found);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Replaces the two statuses that releases up to 0.6.0 showed wrongly by those that are expected today. Other items stay as they are.
pub(super) fn correct_statuses(recorded: &mut [Value]) {
    for session in recorded {
        // A task that asked a question has not failed.
        if session["state"] == "failed" && session["result"]["outcome"] == "needs_answer" {
            session["state"] = "resting".into();
        }
        // The recorded task that is parked waits at its cost limit, and so needs a person.
        if session["state"] == "parked" && session["stage"] == "working" {
            session["stage"] = "needs_you".into();
            session["next"] = serde_json::json!([{"kind": "inbox", "command": "stratavore inbox"}]);
        }
    }
}

/// Each of `then` is among `now`, by its id.
#[track_caller]
pub(super) fn are_kept<'a>(then: impl IntoIterator<Item = &'a Value>, now: &[Value], what: &str) {
    for one in then {
        let same = now.iter().find(|other| other["id"] == one["id"]);
        is_kept(one, same.unwrap_or(&Value::Null), what);
    }
}

pub(super) fn open(release: &Path, later_s: i64) -> Stored {
    let mut stored = Stored::open(release, &Binaries::locate());
    if later_s != 0 {
        let shifted = wall_clock::ahead_by(later_s, stored.farm.root());
        stored.farm.environment.extend(shifted);
    }
    stored
}

/// The recorded secret names a stub that is gone. Call this before a host starts.
pub(super) fn use_stub(farm: &SessionFarm) {
    farm.secret("ANTHROPIC_BASE_URL", &farm.stub.url());
}

/// [`super::migration`] compares the state that is migrated.
#[test]
fn the_state_of_the_newest_release_is_the_same_whenever_it_is_opened() {
    let release = release::newest();
    for later_s in [0, YEARS_LATER_S, AGES_LATER_S] {
        is_kept(&recorded_export(&release), &open(&release, later_s).export(), "the export");
    }
}

/// The gate runs only this one of the three, because its cost does not grow with each release.
#[test]
fn the_cluster_of_the_newest_release_resumes() {
    assert_cluster_resumes(&release::newest(), 0);
}

#[test]
fn a_stored_cluster_resumes_after_a_day() {
    assert_clusters_resume(0);
}

#[test]
fn a_stored_cluster_resumes_after_years() {
    assert_clusters_resume(YEARS_LATER_S);
}

/// All at once, since each spends most of its time waiting for a hold to pass.
fn assert_clusters_resume(later_s: i64) {
    std::thread::scope(|scope| {
        for release in release::all() {
            let thread = std::thread::Builder::new().name(release.display().to_string());
            thread.spawn_scoped(scope, move || assert_cluster_resumes(&release, later_s)).unwrap();
        }
    });
}

/// Returns the recorded output in one file of the release's archive. It leaves out when a pull was last updated,
/// because a started node polls the forge at once.
pub(super) fn shown(farm: &LocalFarm, name: &str) -> Vec<Value> {
    let mut recorded = items(&fs::read_to_string(farm.path(name)).unwrap());
    for item in &mut recorded {
        let pull = if name == "pulls.json" { Some(item) } else { item.get_mut("pull") };
        if let Some(Value::Object(pull)) = pull {
            pull.remove("updated_at");
            // A running node replaces this text with the real reason.
            if pull
                .get("detail")
                .is_some_and(|detail| detail == "the session waits for a host, a quota or a budget")
            {
                pull.remove("detail");
            }
        }
    }
    recorded
}

/// Parses JSON objects, given either one per line or as a list.
pub(super) fn items(text: &str) -> Vec<Value> {
    let values = serde_json::Deserializer::from_str(text).into_iter::<Value>().map(Result::unwrap);
    values.flat_map(|value| value["items"].as_array().cloned().unwrap_or_else(|| vec![value])).collect()
}

/// Starts all recorded nodes with the recorded tables, and one recorded host as after a power cut.
fn assert_cluster_resumes(release: &Path, later_s: i64) {
    let mut stored = open(release, later_s);
    let postgres = Postgres::start();
    postgres.load(&stored.farm.path("tables.sql"));
    let schema = || postgres.number("SELECT max(version) FROM _sqlx_migrations");
    let recorded_schema = schema();
    stored.start_nodes(&postgres.configuration());
    let farm = &mut stored.farm;

    // Recorded events are unchanged.
    are_kept(&shown(farm, "events.json"), &farm.events(), "an event");
    are_kept(
        shown(farm, "runners.json").iter().filter(|runner| is_ended(runner)),
        &farm.runners(),
        "a runner",
    );
    let (_, command) = SHOWN[2];
    let audit = items(&farm.cli(&[command, &["-o", "json"]].concat()).ok().stdout);
    are_kept(&shown(farm, "audit.json"), &audit, "a request");
    eventually("the tables to go on", SOON, || {
        let (events, rows) =
            (farm.events().len() as u64, postgres.number("SELECT count(*) FROM events WHERE ordinal >= 0"));
        if events == rows { Ok(()) } else { Err(format!("{rows} rows for {events} events")) }
    });
    farm.cli(&["audit", "verify"]).ok();
    farm.cli(&["health", "database"]).ok();
    if needs_migration(release) {
        let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../migrations").read_dir().unwrap().count();
        assert_eq!(schema(), files as u64, "a migrated cluster has the newest tables");
    } else {
        assert_eq!(schema(), recorded_schema, "the release may lead again until the cluster is finalized");
    }
    assert_opened(farm, release);
    if release::with_sessions().iter().any(|other| other == release) {
        use_stub(farm);
    } else {
        farm.cli(&["token", "create", "--role", "user"]).ok().says(&["gives the role developer"]);
    }

    // The host is back. Its machine was off: work that may start again does, and what was written can be read.
    farm.start_agent(0);
    let named = |name: &str| {
        let runners = farm.runners();
        runners.into_iter().find(|runner| runner["name"] == name).unwrap_or_else(|| panic!("no {name}"))
    };
    // Once is enough: a machine that comes back with a new boot is trusted after the hold of its runners (P8).
    if later_s == 0 {
        eventually("what was stopped by the power cut to run again", HELD + SOON, || {
            let runner = named("stopped");
            if runner["state"] == "running" { Ok(()) } else { Err(runner) }
        });
    }
    eventually("the hold of what was kept to pass", 2 * HELD + SOON, || {
        let runner = named("kept");
        if runner["state"] == "failed" { Ok(()) } else { Err(runner) }
    });
    if later_s == 0 {
        assert!(farm.cli(&["logs", "kept"]).ok().stdout.contains("it lives"));
    }
    for project in LIKE_COMMANDS {
        let launched = farm.launch(project, &["--host", HOSTS[0]], &["true"]);
        farm.await_runner(&text(&launched, "id"), "terminated");
    }
}

fn a_backup_is_restored_today_and_after_years(release: &Path) {
    for later_s in [0, YEARS_LATER_S] {
        let mut stored = open(release, later_s);
        let (backup, data) = (stored.farm.path("backup"), stored.farm.path("restored"));
        let farm = &mut stored.farm;
        // At the address of the first node, which people know.
        farm.nodes.truncate(1);
        farm.nodes[0].data = data;
        farm.try_restore(&backup, &[]).ok();
        farm.start_node();
        let known = shown(farm, "runners.json");
        let now = farm.cli_until_ok(&["runners", "--all", "-o", "json"]).items("RunnerList");
        are_kept(known.iter().filter(|runner| is_ended(runner)), &now, "a runner");
        let projects = farm.cli(&["projects", "-o", "json"]).ok().items("ProjectList");
        assert!(LIKE_COMMANDS.iter().all(|name| projects.iter().any(|project| project["name"] == *name)));
        farm.cli(&["audit", "verify"]).ok();
        assert_opened(farm, release);
    }
}

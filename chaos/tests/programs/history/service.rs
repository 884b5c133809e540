//! Tests the paging, health reports and metrics of the event history, with and without Postgres.

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::http;

use super::checks::Stage;

fn history(farm: &LocalFarm, more: &[&str]) -> Vec<Value> {
    let mut arguments = vec!["history", "-o", "json"];
    arguments.extend_from_slice(more);
    farm.cli(&arguments).ok().json_lines()
}

/// Checks that pages and filters return the same events as the event log.
#[track_caller]
fn pages_are_the_log(farm: &LocalFarm) {
    let log = farm.events();
    let (mut paged, mut after) = (Vec::new(), "0".to_owned());
    loop {
        let page = history(farm, &["--limit", "3", "--after", &after]);
        let Some(last) = page.last() else { break };
        after = text(last, "id");
        paged.extend(page);
    }
    assert_eq!(paged, log);
    let mut page = history(farm, &["--limit", "7", "--last"]);
    while let Some(first) = page.first() {
        assert_eq!(paged.split_off(paged.len().saturating_sub(7)), page);
        page = history(farm, &["--limit", "7", "--before", &text(first, "id")]);
    }
    assert!(paged.is_empty(), "{paged:?}");
    let of_type = |wanted: &str| log.iter().filter(|event| text(event, "type").starts_with(wanted)).count();
    assert_eq!(history(farm, &["--type", "runner.*"]).len(), of_type("runner."));
    let some = history(farm, &["--type", "runner.started,quota.set", "--project", "demo", "--since", "1h"]);
    assert_eq!(some.len(), of_type("runner.started"));
    assert!(history(farm, &["--until", "1h"]).is_empty());
    assert!(history(farm, &["--type", "alerts"]).is_empty());
}

#[test]
fn without_postgres_history_comes_from_the_event_log_and_health_reports_the_servers_as_off() {
    let farm = LocalFarm::start();
    farm.project("demo");
    let runner = farm.launch("demo", &[], &["true"]);
    farm.await_runner(&text(&runner, "id"), "terminated");
    pages_are_the_log(&farm);
    let health = farm.cli(&["health", "-o", "json"]).ok().items("HealthList");
    let parts: Vec<_> = health.iter().map(|part| (text(part, "name"), text(part, "health"))).collect();
    let expected = [("api", "ok"), ("database", "off"), ("messaging", "off")];
    assert_eq!(parts, expected.map(|(name, health)| (name.to_owned(), health.to_owned())));
    farm.cli(&["test", "database"]).ok().says(&["nothing was tested"]);
    farm.cli(&["test", "database", "--required"]).exits(1).says(&["database.postgresql.host"]);
    let refused = farm.cli(&["history", "rebuild"]);
    assert!(refused.code != Some(0) && refused.stderr.contains("database.postgresql.host"), "{refused}");
}

#[test]
fn with_both_servers_pages_health_and_metrics_are_right() {
    let stage = Stage::start(Plan::default());
    stage.farm.project("demo");
    stage.launches(2);
    stage.agrees();
    pages_are_the_log(&stage.farm);
    let health = stage.farm.cli(&["health", "--verbose"]).ok();
    assert!(health.stdout.contains("projected_upto") && health.stdout.contains("outbox_depth"), "{health}");
    for part in ["api", "database", "messaging"] {
        stage.farm.cli(&["test", part]).ok();
    }
    let text = eventually("the metrics to have caught up", SOON, || {
        let (_, text) =
            http::get(stage.farm.ports().metrics, "/metrics").map_err(|error| error.to_string())?;
        let has = |line: &str| text.lines().any(|found| found == line);
        let caught_up =
            ["stratavore_projection_lag_index 0", "stratavore_outbox_depth 0", "stratavore_relay_held 0"];
        if caught_up.iter().all(|line| has(line)) { Ok(text) } else { Err(text) }
    });
    for name in
        ["stratavore_outbox_published_total{result=\"confirmed\"}", "stratavore_outbox_confirm_seconds_count"]
    {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let value: f64 = line.and_then(|value| value.trim().parse().ok()).expect(name);
        assert!(value > 0.0, "{name} {value}");
    }
    promtool_accepts(&text);
}

fn promtool_accepts(text: &str) {
    let tool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let Ok(mut tool) = tool else {
        return eprintln!("not tested: promtool is not installed (Debian: apt-get install prometheus)");
    };
    tool.stdin.take().expect("its stdin").write_all(text.as_bytes()).expect("write to promtool");
    let output = tool.wait_with_output().expect("wait for promtool");
    let printed =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.trim().is_empty(), "{printed}");
}

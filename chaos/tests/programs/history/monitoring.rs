//! Tests the shipped dashboards and Prometheus rules against the metrics that a node really exports.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::http;
use stratavore_chaos::ran::run;
use stratavore_needs as needs;

use super::checks::Stage;

const RULES: &str = include_str!("../../../../deploy/prometheus/rules.yaml");

fn queries() -> Vec<String> {
    let files = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/grafana")).unwrap();
    let boards: Vec<Value> =
        files.map(|file| serde_json::from_slice(&fs::read(file.unwrap().path()).unwrap()).unwrap()).collect();
    let panels = boards.iter().flat_map(|board| board["panels"].as_array().unwrap());
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    targets.map(|target| target["expr"].as_str().unwrap().to_owned()).collect()
}

fn values_of<'a>(key: &'static str) -> impl Iterator<Item = &'a str> {
    RULES.lines().filter_map(move |line| line.trim_start_matches([' ', '-']).strip_prefix(key))
}

#[test]
fn every_query_parses_and_uses_only_metrics_that_a_node_exports() {
    needs::require_programs(&["promtool"]);
    let stage = Stage::start(Plan::default());
    stage.farm.project("demo");
    stage.launches(1);
    let queries = queries();
    assert!(queries.len() > 20, "{queries:?}");
    let rules: Vec<_> = (0..)
        .zip(&queries)
        .map(|(at, query)| json!({"record": format!("panel_{at}"), "expr": query}))
        .collect();
    let file = stage.farm.path("panels.yaml");
    fs::write(&file, json!({"groups": [{"name": "panels", "rules": rules}]}).to_string()).unwrap();
    run(Command::new("promtool").args(["check", "rules"]).arg(file)).ok();

    let words = queries.iter().map(String::as_str).chain(values_of("expr: "));
    let words = words
        .flat_map(|query| query.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter)));
    let names: Vec<_> = words
        .filter(|word| {
            word.contains("stratavore_") && values_of("record: ").all(|recorded| recorded != *word)
        })
        .collect();
    eventually("every metric to be exported", SOON, || {
        let (_, scrape) =
            http::get(stage.farm.ports().metrics, "/metrics").map_err(|error| error.to_string())?;
        let exported: Vec<_> = scrape.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
        names.iter().find(|name| !exported.contains(name)).map_or(Ok(()), |name| Err(format!("no {name}")))
    });
}

#[test]
fn the_manual_says_what_to_do_about_every_alert() {
    let manual = include_str!("../../../../docs/guides/monitoring.md");
    let mut listed: Vec<_> =
        manual.lines().filter_map(|line| line.strip_prefix("| ")?.split(' ').next()).skip(1).collect();
    let mut alerts: Vec<_> = values_of("alert: ").collect();
    listed.sort_unstable();
    alerts.sort_unstable();
    assert_eq!(listed, alerts);
}

//! `stratavore doctor --bundle`: what it collects, and what it must never hold.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::ran::{Ran, run};

const SECRET: &str = "opensesame";
const PASSWORD: &str = "hunter2hunter2";
const PROMPT: &str = "rewrite the billing of our customer";

/// Runs `doctor --bundle` with a `journalctl` that prints `journal`, and with the metrics port of the farm's node.
fn make_bundle(farm: &LocalFarm, mut command: Command, file: &Path, journal: &str) -> Ran {
    let bin = farm.path("bundle-bin");
    fs::create_dir_all(&bin).unwrap();
    fs::write(bin.join("journal"), journal).unwrap();
    fs::write(bin.join("journalctl"), format!("#!/bin/sh\ncat '{}'\n", bin.join("journal").display()))
        .unwrap();
    fs::set_permissions(bin.join("journalctl"), fs::Permissions::from_mode(0o755)).unwrap();
    command.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
    command.env("STRATAVORE_DAEMON__METRICS_PORT", farm.ports().metrics.to_string());
    run(command.env("ANTHROPIC_API_KEY", SECRET).args(["doctor", "--bundle"]).arg(file))
}

/// The text of all files in the bundle whose names end with `end`.
fn unpacked(file: &Path, end: &str) -> String {
    run(Command::new("tar").arg("-xzOf").arg(file).args(["--wildcards", &format!("*{end}")])).ok().stdout
}

#[test]
fn a_bundle_has_no_secret_token_or_prompt() {
    let farm = Plan::default().label(&format!("note={SECRET}")).start();
    farm.project("web");
    farm.running("web", &["-e", &format!("KEY={SECRET}")], &["sh", "-c", "sleep 600", PROMPT]);
    let token =
        farm.cli(&["token", "create", "--role", "host"]).ok().stdout.lines().next().unwrap().to_owned();
    let configuration = farm.path("home/.config/stratavore");
    fs::create_dir_all(&configuration).unwrap();
    let yaml = format!(
        "raft:\n  kept_log_entries: 4321\ndatabase:\n  postgresql:\n    password: {PASSWORD}\n\
         web:\n  url: https://me:{PASSWORD}@farm.example\n"
    );
    fs::write(configuration.join("stratavore.yaml"), yaml).unwrap();
    let record = |error: &str| json!({"level": "WARN", "target": "stratavore_node", "message": "it broke", "error": error});
    let of_runner = json!({"level": "WARN", "target": "stratavore_agent", "message": "no start", "runner": "5f3a", "error": PROMPT});
    let journal = format!(
        "{}\n{}\n{of_runner}\n{PROMPT}\n",
        record(&format!("refused {token}, {SECRET} and {PASSWORD}")),
        record(&format!("cannot run {PROMPT:?}"))
    );

    let file = farm.path("bundle.tar.gz");
    let made = make_bundle(&farm, farm.cli_command(&[]), &file, &journal).ok();
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let all = unpacked(&file, "");
    for planted in [SECRET, PASSWORD, PROMPT, &token, "PRIVATE KEY"] {
        assert!(!all.contains(planted) && !made.stdout.contains(planted), "{planted} is in:\n{all}");
    }
    for (name, wanted) in [
        ("versions.txt", "stratavored "),
        ("configuration.txt", "raft.kept_log_entries = 4321"),
        ("status.json", "host-0"),
        ("checks.json", "control plane"),
        ("metrics/node.txt", "stratavore_raft_is_leader 1"),
        ("logs/stratavored.log", "it broke"),
    ] {
        assert!(
            made.stdout.contains(name) && unpacked(&file, name).contains(wanted),
            "{name}: {made}\n{all}"
        );
    }
    make_bundle(&farm, farm.cli_command(&[]), &file, "").refused(5, &["never overwrites"]);
    assert_eq!(unpacked(&file, ""), all);
}

#[test]
fn a_bundle_of_a_stopped_local_cluster_has_its_logs_and_names_what_is_missing() {
    let farm = LocalFarm::empty();
    farm.up(&[]).ok();
    farm.bare(&["down"]).ok();
    let log = farm.path("home/.local/state/stratavore/local/logs/node-1.log");
    writeln!(fs::OpenOptions::new().append(true).open(log).unwrap(), "{PROMPT}").unwrap();

    let file = farm.path("bundle.tar.gz");
    let made = make_bundle(&farm, farm.bare_command(&[]), &file, "").ok();
    let (_, missing) = made.stdout.split_once("not collected:").unwrap();
    for name in ["status.json: ", "metrics/local-node-1.txt: ", "logs/stratavored.log: "] {
        assert!(missing.contains(name) && unpacked(&file, "contents.txt").contains(name), "{name}: {made}");
    }
    let log = unpacked(&file, "logs/local-node-1.log");
    assert!(log.contains("node started") && !log.contains(PROMPT), "{log}");
}

//! The scenario for what release 0.6.0 added: warnings, updated tasks, a database in the sandbox and a preview with several servers.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use stratavore_test_forge::Kind;

use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually_true};
use crate::farm::LocalFarm;
use crate::previews::{Visitor, serve};
use crate::sessions::{KEY, SessionFarm};

use super::automation::{self, Scenario};
use super::life;
use super::sessions::PROJECT;

/// The name of the record, below the release's directory.
pub const DIRECTORY: &str = "changes";
/// The task with two open warnings: it changed a CI definition, and a suite of CI does not run.
pub const WARNED: &str = "warned";
/// The task that wrote `web/hours`, and was then updated with the commit that adds `web/prices`. Its warning is dismissed.
pub const UPDATED: &str = "updated";

/// File names, each with the command whose output is recorded in that file.
pub const SHOWN: [(&str, &str); 3] = [
    ("sessions.json", "sessions"),
    ("warned.json", "sessions show warned"),
    ("updated.json", "sessions show updated"),
];

/// The check passes only if the database runs, and has the one row that `refresh` adds. So does the preview's preparation.
const REPOSITORY: &str = r#"git config --global user.name Tester; git config --global user.email tester@example.invalid
mkdir web api; echo shop >web/index.html; echo api >api/index.html
cat >.stratavore.yaml <<'END'
workspace:
  services:
    redis: {version: 7, port: 6380}
  refresh: redis-cli -p 6380 incr rows
checks:
  commands: test "$(redis-cli -p 6380 get rows)" = 1
  not_run: [{suite: browser tests, reason: needs a browser}]
  port: false
  rounds: 0
preview:
  prepare: redis-cli -p 6380 get rows >api/rows
  note: Log in as demo.
  servers:
    web: {dir: web, command: python3 -m http.server $PORT, port: 5173}
    api: {dir: api, command: python3 -m http.server $PORT, port: 8000}
END"#;

/// Stands in for micromamba, so that nothing is downloaded and the record stays small. Its Redis has one counter.
const INSTALLER: &str = r#"#!/bin/sh -e
until [ "$1" = -p ]; do shift; done
mkdir -p "$2/bin" "$2/conda-meta"; cd "$2"
echo '{}' >conda-meta/redis-server-7.2.0-0.json
cat >bin/redis-server <<'END'
#!/usr/bin/env python3
import socket, sys
server, rows = socket.create_server(("127.0.0.1", int(sys.argv[2]))), 0
while True:
    with server.accept()[0] as client:
        command = client.recv(64)
        rows += command == b"incr"
        if command:
            client.sendall(b"%d" % rows)
END
cat >bin/redis-cli <<'END'
#!/usr/bin/env python3
import socket, sys
client = socket.create_connection(("127.0.0.1", int(sys.argv[2])))
client.sendall(sys.argv[3].encode())
print(client.recv(64).decode())
END
chmod +x bin/*
"#;

/// Gives the farm's hosts the installer of the database. Call this before a host starts.
///
/// # Panics
/// When the file cannot be written.
pub fn provide_installer(farm: &LocalFarm) {
    stratavore_needs::require_programs(&["python3"]);
    let file = farm.path("bin/micromamba");
    fs::write(&file, INSTALLER).expect("write the installer");
    fs::set_permissions(file, fs::Permissions::from_mode(0o755)).expect("make the installer executable");
}

/// Starts one node and one host from `programs`.
#[must_use]
#[track_caller]
pub fn found(programs: &Binaries) -> SessionFarm {
    let farm = life::empty(programs);
    provide_installer(&farm);
    life::configure_without_archive(&farm, "");
    automation::start(farm)
}

/// Runs the scenario on the cluster of [`found`]. Afterwards no runner is running.
///
/// # Panics
/// When a command has an unexpected result.
#[must_use]
pub fn run(farm: SessionFarm) -> Scenario {
    let mut scenario = Scenario::with_forge(farm, Kind::GitLab, &[("README", "first\n")]);
    scenario.farm.laptop(REPOSITORY);
    scenario.farm.repository();
    scenario.farm.line(&format!("new {PROJECT}"));
    scenario.farm.secret("ANTHROPIC_BASE_URL", &scenario.farm.stub.url());
    scenario.farm.secret("ANTHROPIC_API_KEY", KEY);
    run_tasks(&mut scenario);
    open_preview(&mut scenario);
    for (command, arguments) in [("sessions", ""), ("sessions show", WARNED), ("sessions show", UPDATED)] {
        scenario.does(command, arguments);
    }
    scenario.read_rest(&["sessions", "sessions/warned"]);
    scenario
}

fn run_tasks(scenario: &mut Scenario) {
    for (name, script) in
        [(WARNED, "run: echo 'test: {script: true}' >.gitlab-ci.yml"), (UPDATED, "run: echo 9-17 >web/hours")]
    {
        let prompt = format!("the-{name}-task");
        scenario.farm.stub.teach(&prompt, script);
        scenario.does("run", &format!("--project {PROJECT} --name {name} {prompt}"));
    }
    scenario.farm.laptop("echo 3 >web/prices; git add .; git commit -qm prices");
    scenario.does("sessions update", UPDATED);
    scenario.does("sessions accept", &format!("{UPDATED} --warnings"));
    scenario.does("sessions check", WARNED);
}

fn open_preview(scenario: &mut Scenario) {
    assert_preview_works(&scenario.farm);
    scenario.does("preview", "");
    scenario.farm.line(&format!("preview {UPDATED} --stop"));
    eventually_true("the preview to end", SOON, || {
        scenario.farm.runners().iter().all(|runner| runner["state"] == "terminated")
    });
    eventually_true("all work to be stored", SOON, || {
        let sessions = scenario.farm.line("sessions -o json").items("SessionList");
        sessions.iter().all(|session| session["closed"] == true)
    });
}

/// Opens the preview of [`UPDATED`], and reads from both of its servers.
///
/// # Panics
/// When a server lacks the work of the task, of the update or of the preparation.
#[track_caller]
pub fn assert_preview_works(farm: &LocalFarm) {
    let mut visitor = Visitor::new(&serve(farm, UPDATED));
    let pages = ["/hours", "/prices", "/.servers/api/rows"].map(|path| visitor.read(path));
    assert_eq!(pages, ["9-17", "3", "1"]);
}

//! The tools that an installation brings, and the test sessions.

use super::*;

/// Stands in for `npm install --global --prefix PREFIX PACKAGE`.
const NPM: &str = r#"cp /bin/true "$4/bin/claude""#;

#[track_caller]
fn nothing_is_left(machines: &Machines) {
    for (command, kind) in [("projects", "ProjectList"), ("sessions", "SessionList")] {
        let ran = machines.cli(&[command, "-o", "json"]).ok();
        assert!(ran.items(kind).is_empty(), "{ran}");
    }
}

#[test]
fn a_coding_agent_is_installed_only_on_request() {
    let machines = Machines::start(Plan::default().agents(0).start(), &["bare", "nvm"]);
    shell(&machines.home("nvm"), "install -D /bin/true .nvm/versions/node/v22/bin/claude");
    machines
        .cli(&["hosts", "add", "bare", "nvm"])
        .ok()
        .says(&["bare: it has no coding agent", "nvm: the service cannot run"]);
    assert!(machines.cli(&["doctor"]).stdout.contains("coding agents"));
    machines
        .cli(&["hosts", "add", "bare", "nvm", "--install", "claude"])
        .exits(1)
        .says(&["npm has not installed", "a copy of"]);

    machines.replace_tool("bare", "npm", NPM);
    let command = machines.with_ssh(machines.farm.cli_command(&["hosts", "add", "bare"]));
    let mut terminal = machines.farm.terminal_of(&command, 40, 200);
    terminal.shows("the host lacks claude");
    terminal.type_bytes(b"y\r");
    terminal.shows("installed: @anthropic-ai/claude-code");
    assert!(terminal.wait().success());
    let checked = machines.cli(&["doctor", "--sessions", "-o", "json"]).ok();
    assert_eq!(checked.stdout.matches("started git, claude,").count(), 2, "{checked}");
    nothing_is_left(&machines);
}

#[test]
fn a_host_on_which_sessions_fail_is_not_called_healthy() {
    let machines = Machines::start(Plan::default().agents(0).start(), &["one"]);
    let add = |more: &[&str]| machines.cli(&[&["hosts", "add", "one", "-o", "json"][..], more].concat());
    let verdict = |ran: Ran| ran.items("MachineList")[0]["session"].clone();
    let broken = machines.home("one").join(".local/bin/codex");
    script(&broken, "exit 1");
    assert_eq!(verdict(add(&[]).ok().says(&["codex does not run"])), "fails");
    add(&["--install", "git"]).exits(1).says(&["sessions do not work"]);
    machines.cli(&["doctor", "--sessions"]).exits(1);

    script(&broken, "exit 0");
    machines.cli(&["hosts", "taint", "one", "gpu"]).ok();
    assert!(["works", "no_sandbox"].contains(&verdict(add(&[]).ok()).as_str().unwrap()));
    machines.cli(&["hosts", "cordon", "one"]).ok();
    assert_eq!(verdict(add(&[]).ok()), "not_tested");
    nothing_is_left(&machines);
}

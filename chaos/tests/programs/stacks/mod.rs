//! Runs the projects of `chaos/stacks` with the real tools: as a process, in a sandbox, and in a container of a real image.

mod devcontainers;
mod docker;
mod farm;
mod init;
mod table;

use std::fs;

use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::text;
use stratavore_chaos::sessions::TIMEOUT;

use self::farm::Farm;
pub(crate) use self::farm::Toolset;
use self::table::{STACKS, Stack, Starts};
use crate::roles::words;

/// Runs its argument, prints the exit code and the tree's status, and stays so that it can be moved. The marks tell one run's
/// output from that of the setup and of earlier runs.
const REPORT: &str = r#"exec 2>&1; mark="[$STRATAVORE_RUNNER_ID $STRATAVORE_EPOCH]"
echo "$mark"; sh -c "$1" </dev/null; code=$?; echo "$mark$code$mark"; git status --short --ignored; echo "$mark"; exec sleep 3000"#;

fn launch(farm: &Farm, name: &str, flags: &str, script: &str) {
    let flags = format!("--name {name} --from . --no-tty {flags}");
    drop(farm.launch("web", &words(&flags), &["sh", "-c", REPORT, "sh", script]));
}

/// Waits for the script of a session's present run, which must succeed, print all of `summary` and leave `status`.
#[track_caller]
fn assert_outcome(farm: &Farm, name: &str, summary: &[&str], status: &str) {
    let session = farm.await_session(name, "running", |session| session["state"] == "running");
    let id = text(&session, "runner");
    eventually(&format!("the script of {name} to end"), TIMEOUT, || {
        let runner = farm.runner(&id);
        let logs = farm.cli(&["logs", &id]);
        assert!(runner["state"] != "failed" && runner["state"] != "terminated", "{name} has ended: {logs}");
        let parts = Vec::from_iter(logs.stdout.split(&format!("[{id} {}]", text(&runner, "epoch"))));
        let [_, output, code, changes, _] = parts[..] else { return Err(logs.to_string()) };
        assert!(code == "0" && summary.iter().all(|line| output.contains(line)), "{name}: {logs}");
        assert_eq!(changes.trim_start_matches('\n'), status, "git status of {name}: {logs}");
        Ok(())
    });
}

/// Most of the tools would make up for a failed setup when they test, and hide it.
#[track_caller]
fn assert_setup_succeeded(farm: &Farm, name: &str) {
    let session = farm.await_session(name, "started", |session| {
        session["start"].is_object() && session["start"]["waits_for"].is_null()
    });
    let notes = session["start"]["notes"].to_string();
    assert!(!notes.contains("has failed"), "{name}: {notes}: {}", farm.cli(&["logs", name]));
}

fn check(stack: &Stack) {
    let Some(mut farm) = Farm::start(stack.toolset, stack.project, stack.registry) else { return };
    fs::write(farm.work().join(".stratavore.yaml"), format!("workspace:\n  setup: {}\n", stack.setup))
        .unwrap();
    farm.laptop("git add .; git commit -qm setup");
    let variables = String::from_iter(stack.variables.iter().map(|variable| format!(" -e {variable}")));
    let levels = [
        ("process", format!("--isolation process{variables}")),
        ("sandbox", format!("--isolation sandbox{variables}")),
        ("container", format!("--image {}{variables}", stack.toolset.image())),
    ];
    // Returns how often the start has downloaded the dependency.
    let run = |farm: &Farm, name: &str, start: &dyn Fn()| {
        let before = farm.downloads();
        start();
        assert_outcome(farm, name, stack.summary, stack.status);
        assert_setup_succeeded(farm, name);
        farm.downloads() - before
    };

    for (name, flags) in &levels {
        let downloads = run(&farm, name, &|| launch(&farm, name, flags, stack.test));
        assert!(downloads > 0, "{name} has not got its dependency from nginx");
    }
    if stack.starts == Starts::Cold {
        return;
    }
    let isolated = &levels[1..];
    for (level, flags) in isolated {
        let name = format!("warm-{level}");
        let downloads = run(&farm, &name, &|| launch(&farm, &name, flags, stack.test));
        assert_eq!(downloads, 0, "{name} has not got its dependency from the environment");
    }
    farm.add_host();
    for (name, _) in isolated {
        let downloads = run(&farm, name, &|| {
            farm.cli(&["move", name, "--to", "host-1"]).ok();
            farm.await_session(name, "moved", |session| session["host"] == "host-1");
        });
        assert!(downloads > 0, "{name} has not got its dependency from nginx after the move");
    }
}

#[test]
fn npm_gives_the_same_at_every_level() {
    check(&table::NPM);
}

#[test]
fn pnpm_gives_the_same_at_every_level() {
    check(&table::PNPM);
}

#[test]
fn yarn_gives_the_same_at_every_level() {
    check(&table::YARN);
}

#[test]
fn pip_gives_the_same_at_every_level() {
    check(&table::PIP);
}

#[test]
fn uv_gives_the_same_at_every_level() {
    check(&table::UV);
}

#[test]
fn cargo_gives_the_same_at_every_level() {
    check(&table::CARGO);
}

#[test]
fn go_gives_the_same_at_every_level() {
    check(&table::GO);
}

#[test]
fn maven_gives_the_same_at_every_level() {
    check(&table::MAVEN);
}

#[test]
fn gradle_gives_the_same_at_every_level() {
    check(&table::GRADLE);
}

#[test]
fn bundler_gives_the_same_at_every_level() {
    check(&table::BUNDLER);
}

#[test]
fn apt_installs_under_sudo_in_a_container() {
    let Some(farm) = Farm::start(Toolset::Node, "apt", "apt") else { return };
    let script = "sudo apt-get update && sudo apt-get install -y tiny && echo result $(twice 21)";
    launch(&farm, "apt", &format!("--image {}", Toolset::Node.image()), script);
    assert_outcome(&farm, "apt", &["Setting up tiny", "result 42"], "");
}

#[test]
fn apt_installs_under_sudo_in_the_dockerfile_of_a_devcontainer() {
    let Some(farm) = Farm::start(Toolset::Node, "apt", "apt") else { return };
    launch(&farm, "apt", "--isolation container", "echo result $(twice 21)");
    assert_outcome(&farm, "apt", &["result 42"], "");
}

#[test]
fn the_manual_has_the_table_of_stacks() {
    let rows = STACKS.map(|Stack { name, setup, test, starts, .. }| {
        let starts = match starts {
            Starts::Cold => "cold",
            Starts::ColdWarmAndMoved => "cold, warm, after a move",
        };
        format!("| {name} | `{setup}` | `{test}` | {starts} |\n")
    });
    let compose = format!(
        "| PostgreSQL by Compose | none, but `services: compose.yaml` | `{}` | cold, warm, after a move |",
        docker::TEST
    );
    let table = format!(
        "| stack | `workspace.setup` | tests | starts |\n|---|---|---|---|\n{}{compose}\n\n",
        rows.concat()
    );
    let page = fs::read_to_string("../docs/reference/stacks.md").unwrap();
    assert!(page.contains(&table), "docs/reference/stacks.md must have this table:\n{table}");
}

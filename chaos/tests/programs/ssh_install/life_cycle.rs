//! Going back from an upgrade, restoring and uninstalling.

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::sessions::{KEY, TIMEOUT};
use stratavore_stub::Stub;

use super::*;
use crate::roles::words;

fn with_node(names: &[&str]) -> Machines {
    let machines = Machines::start(LocalFarm::empty(), names);
    names.iter().for_each(|name| machines.choose_ports(name));
    machines.bare(&["cluster", "create", "old", "--advertise", "old=127.0.0.1"]).ok();
    machines
}

fn files_of(machines: &Machines, name: &str) -> String {
    shell(&machines.home(name), "find . ! -type d")
}

#[test]
fn an_upgrade_goes_back_from_a_program_that_starts_but_never_serves() {
    let machines = with_node(&["old"]);
    let release = machines.release("1.0.1", r#"[ "$1" != run ] || exec sleep 100"#);
    let checksums = || {
        shell(
            &machines.home("old"),
            "sha256sum .local/bin/* .local/share/stratavore/* .config/systemd/user/*",
        )
    };
    let before = checksums();
    machines
        .bare(&["cluster", "upgrade", "--release", release.to_str().unwrap(), "--timeout", "10s"])
        .exits(8)
        .says(&["put back"]);
    assert_eq!(checksums(), before);
    eventually_true("the node to be back", SOON, || machines.bare(&["hosts"]).code == Some(0));
}

#[test]
fn a_failed_upgrade_of_its_host_agent_does_not_interrupt_a_task() {
    needs::require_programs(&["bwrap"]);
    let machines = with_node(&["old", "one"]);
    std::os::unix::fs::symlink(Binaries::scripted(), machines.root.join("bin/claude")).unwrap();
    machines.bare(&["hosts", "add", "one"]).ok();
    let stub = Stub::start().unwrap();
    for (name, value) in stub.environment().into_iter().chain([("ANTHROPIC_API_KEY".into(), KEY.into())]) {
        let file = machines.root.join("secret");
        fs::write(&file, value).unwrap();
        let mut command = machines.farm.bare_command(&["secrets", "set", &name]);
        assert!(command.stdin(fs::File::open(file).unwrap()).output().unwrap().status.success());
    }
    machines.bare(&["new", "web", "--path", "/"]).ok();
    let launch =
        "launch web -d --name task --workspace scratch --isolation sandbox --unattended --hold 45s --task";
    let task = "run: echo once >>starts; until [ -e go ]; do sleep 1; done";
    machines.bare(&[&words(launch)[..], &[task]].concat()).ok();
    let starts = || machines.bare(&words("exec task -- cat starts")).stdout;
    eventually_true("the task's command", TIMEOUT, || starts() == "once\n");
    let runner = || machines.bare(&words("runners -o json")).items("RunnerList").remove(0);
    let before = runner();

    // The host is without an agent for longer than the task's hold.
    let release = machines.release("1.0.1", r#"case "$0 $1" in *agent" run") exec sleep 200 ;; esac"#);
    machines
        .bare(&["cluster", "upgrade", "--release", release.to_str().unwrap(), "--timeout", "60s"])
        .exits(8)
        .says(&["put back"]);
    eventually_true("the host to be back", SOON, || starts() == "once\n");
    let after = runner();
    for field in ["id", "state", "epoch"] {
        assert_eq!(after[field], before[field], "{after}");
    }
    machines.bare(&words("exec task -- touch go")).ok();
    let shown = machines.bare(&words("wait task")).ok().stderr;
    assert!(shown.contains("succeeded") && !shown.contains("warning"), "{shown}");
    assert_eq!(stub.requests().len(), 2, "the model was not asked to continue");
}

#[test]
fn a_backup_is_restored_at_a_new_address() {
    let machines = with_node(&["old", "new"]);
    let file = |name: &str, text: &str| {
        fs::write(machines.root.join(name), text).unwrap();
        machines.root.join(name).display().to_string()
    };
    let backup = machines.root.join("it's $(a) backup").display().to_string();
    machines.bare(&["new", "kept", "--path", "/"]).ok();
    machines.bare(&["cluster", "snapshot", &backup]).ok();
    machines.bare(&["cluster", "restore", "old", "--from", &backup]).exits(5).says(&["has a node already"]);
    machines.bare(&["cluster", "uninstall", "old", "--yes", "--force", "--delete-data"]).ok();
    assert_eq!(files_of(&machines, "old"), "");

    let config = file("config", "log: {level: \"${LEVEL:?}\"}\r\n");
    let variables = file("variables", "LEVEL='info'\r\n");
    let start = [
        "cluster",
        "restore",
        "new",
        "--advertise",
        "127.0.0.2",
        "--node-config",
        &config,
        "--node-env",
        &variables,
    ];
    let restore = |more: &[&str]| machines.bare(&[&start[..], more].concat());
    for (from, code, message) in [
        (file("damaged", "no backup"), 1, "cannot restore"),
        (file("encrypted", "stratavore sealed 1\n"), 2, "other files"),
        ("newest".to_owned(), 1, "backup.to"),
        ("'; touch \"$HOME/ran\"; '".to_owned(), 1, "is no file here"),
    ] {
        restore(&["--from", &from]).exits(code).says(&[message]);
        machines.is_left_as_it_was("new");
    }
    restore(&["--from", "newest", "--trial"]).exits(1);
    assert!(machines.read("new", "commands").contains(" --trial "));

    restore(&["--from", &backup]).exits(1).says(&["user/admin", "--keep-logins"]);
    let ran = restore(&["--from", &backup, "--keep-logins", "-o", "json"])
        .ok()
        .says(&["is restored", "as admin (context"]);
    assert_eq!(results(&ran), ["new restored"]);
    assert!(machines.bare(&["projects"]).ok().stdout.contains("kept"));
    assert_eq!(results(&machines.bare(&["cluster", "create", "new", "-o", "json"]).ok()), ["new unchanged"]);
}

#[test]
fn only_a_removed_member_is_uninstalled_and_its_data_only_on_request() {
    let machines = with_node(&["old"]);
    machines.bare(&["hosts", "add", "old"]).ok();
    let uninstall =
        |more: &[&str]| machines.bare(&[&["cluster", "uninstall", "old", "-o", "json"][..], more].concat());
    uninstall(&[]).exits(2).says(&["--yes"]);
    uninstall(&["--yes"]).exits(5).says(&["hosts remove old"]);
    machines.bare(&["hosts", "remove", "old"]).ok();
    uninstall(&["--yes"]).exits(5).says(&["cluster remove 1"]);

    let command =
        machines.with_ssh(machines.farm.bare_command(&["cluster", "uninstall", "old", "--role", "host"]));
    let mut terminal = machines.farm.terminal_of(&command, 40, 200);
    terminal.shows("[y/N]");
    terminal.type_bytes(b"\r");
    assert!(!terminal.wait().success() && machines.home("old").join(AGENT).exists());

    assert_eq!(
        results(&uninstall(&["--yes", "--role", "host"]).ok().says(&["kept: the data"])),
        ["old uninstalled"]
    );
    let left = files_of(&machines, "old");
    assert!(
        left.contains("agent.json") && left.contains("bin/stratavore\n") && !left.contains(AGENT),
        "{left}"
    );
    machines.bare(&["hosts"]).ok();
    uninstall(&["--yes", "--force", "--delete-data"]).ok();
    assert_eq!(files_of(&machines, "old"), "");
    assert_eq!(results(&uninstall(&["--yes", "--force"]).ok()), ["old not installed"; 2]);
}

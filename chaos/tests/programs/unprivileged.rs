//! Repeats tests as an unprivileged user. When run as root, it copies this test program to a place that user can read
//! and runs the tests whose behaviour differs without root, or whole modules in a long test run. When not run as root,
//! it has nothing to add.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use stratavore_chaos::binaries::{Binaries, DIRECTORY_VARIABLE};
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::survival::{self, ROUNDS_VARIABLE};
use stratavore_needs as needs;

/// An ordinary user that every system has.
const USER: &str = "nobody";
/// The tests that differ without root, because the agent then contains, finds and kills a runner's processes
/// differently.
const DIFFERENT: [&str; 8] = [
    "sandbox::plain::",
    "first_week::local::",
    "kill_tree::",
    "survive_agent_kill::an_exit_while_no_agent_runs",
    "survive_agent_kill::a_long_outage",
    "node_kill::after_a_kill_of_everything",
    "node_kill::sigterm_ends_node_and_agent",
    "unprivileged::",
];
/// The modules that a long test run repeats. None of them needs root to mount anything.
const MODULES: [&str; 8] = [
    "sandbox::plain::",
    "survive_agent_kill::",
    "kill_tree::",
    "node_kill::",
    "join_login::",
    "attach_screen::",
    "request_id::",
    "unprivileged::",
];

/// Name of the copy of this test program.
const TESTS: &str = "tests";

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Copies all programs, including this test program, to `to` and makes them executable for every user.
fn copy_for_everybody(to: &Path) {
    let binaries = Binaries::locate();
    let tests = std::env::current_exe().expect("the path of this test program");
    let programs = [binaries.node(), binaries.agent(), binaries.cli(), binaries.probe()];
    let programs = programs.map(|p| (p.clone(), to.join(p.file_name().expect("a file name"))));
    for (from, to) in programs.into_iter().chain([(tests, to.join(TESTS))]) {
        fs::copy(&from, &to).expect("copy a program");
        fs::set_permissions(&to, PermissionsExt::from_mode(0o755)).expect("make it executable");
    }
}

fn as_user(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--reuid", USER, "--regid", "65534", "--clear-groups", "--"]).arg(program);
    command
}

#[test]
fn what_differs_for_an_ordinary_user_passes_there_too() {
    if !is_root() {
        return eprintln!("already an ordinary user: the other tests are this one");
    }
    needs::require_programs(&["setpriv", "bwrap", "curl"]);
    let directory = tempfile::Builder::new().prefix("svu-").tempdir_in("/tmp").unwrap();
    fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755)).unwrap();
    copy_for_everybody(directory.path());
    let wanted = survival::either(&DIFFERENT[..], &MODULES[..]);
    let mut command = as_user(&directory.path().join(TESTS));
    command.args(wanted).args(["--test-threads", "4"]).env_remove(ROUNDS_VARIABLE);
    command.env(DIRECTORY_VARIABLE, directory.path()).env("HOME", "/nonexistent").current_dir("/tmp");
    let output = command.output().expect("run the tests");
    let said =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "under {USER}:\n{said}");
    for name in wanted {
        assert!(said.contains(&format!("test {name}")), "there is no test {name}:\n{said}");
    }
}

#[test]
fn doctor_names_what_this_host_cannot_do() {
    let farm = LocalFarm::start();
    let ran = farm.cli(&["doctor"]);
    if std::env::var_os("STRATAVORE_CHAOS_BIN_DIR").is_none() {
        assert!(ran.stdout.contains("slower: this CLI, node 1, host "), "{ran}");
    }
    assert!(matches!(ran.code, Some(0 | 1)), "{ran}");
    let said = (ran.stdout.clone() + &ran.stderr).to_lowercase();
    assert!(said.contains("cgroup") && said.contains("namespaces"), "{ran}");
    farm.project("demo");
    let runner = farm.running("demo", &[], &["sleep", "100000"]);
    let described = farm.cli(&["describe", &runner]).ok().stdout;
    let weak = described.lines().any(|l| l.split_whitespace().eq(["fence", "weak"]));
    assert_eq!(
        said.contains("fence=weak"),
        weak,
        "doctor and the runner disagree about the fence: {ran}\n{described}"
    );
    if weak {
        assert!(said.contains("next:"), "doctor does not say how to get a stronger fence: {ran}");
    }
}

#[test]
fn a_starting_runner_reports_the_process_limit_and_starts_once_it_is_raised() {
    if is_root() {
        return eprintln!("root has no such limit: this runs again as {USER}");
    }
    let farm = LocalFarm::start();
    farm.project("demo");
    farm.running("demo", &[], &["cat"]);
    let processes = farm.processes();
    let zygote = processes.iter().find(|process| process.arguments.iter().any(|word| word == "zygote"));
    let (zygote, usual) = (Pid::from_raw(zygote.unwrap().pid), rustix::process::getrlimit(Resource::Nproc));
    prlimit(zygote, Resource::Nproc, Rlimit { current: Some(1), ..usual }).unwrap();
    let runner = text(&farm.launch("demo", &[], &["cat"]), "id");
    eventually("the cause to be shown", SOON, || {
        let reason = farm.runner(&runner)["reason"].to_string();
        if reason.contains("limit of processes") { Ok(()) } else { Err(reason) }
    });
    prlimit(zygote, Resource::Nproc, usual).unwrap();
    farm.await_runner(&runner, "running");
}

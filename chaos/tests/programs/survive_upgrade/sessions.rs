//! Upgrades a cluster of the previous release while a task is in mid-turn, chats work, and a question is open.

use std::sync::Mutex;

use rustix::process::Signal;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::processes::signal;
use stratavore_chaos::release::programs::{self, CURRENT_CLUSTER_VERSION, PREVIOUS_CLUSTER_VERSION};
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};
use stratavore_chaos::survival;

use super::{agree, node_with, version};

/// A turn that lasts until the test puts the file `go` into the hosts' homes.
const LONG_TURN: &str =
    "run: echo begun >>count; until [ -e ~/go ]; do sleep 0.2; done; echo ended >>count ;; say: whole";

/// Chats that get a numbered message after every step of the upgrade.
struct Talkers {
    names: [String; 2],
    messages: Vec<String>,
}

impl Talkers {
    /// `step` happens while their turns run.
    fn during(&mut self, farm: &mut SessionFarm, step: impl FnOnce(&mut SessionFarm)) {
        let number = self.messages.len() + 1;
        let message = format!("run: until [ -e ~/go-{number} ]; do sleep 0.2; done; echo {number} >>count");
        for name in &self.names {
            farm.say(name, &message);
            farm.await_session(name, "working", |session| session["state"] == "working");
        }
        step(farm);
        farm.put(&format!("go-{number}"), "");
        self.names.iter().for_each(|name| drop(farm.await_turn(name, number as u64)));
        self.messages.push(message);
    }
}

/// A directory of links, through which a host finds its programs.
struct Installation(tempfile::TempDir);

impl Installation {
    fn add_host(farm: &mut SessionFarm, programs: &Binaries) -> Self {
        let installation = Self(tempfile::tempdir().unwrap());
        installation.install(programs);
        farm.use_programs(&Binaries::of(installation.0.path()));
        farm.add_host();
        farm.use_programs(programs);
        installation
    }

    fn install(&self, programs: &Binaries) {
        for program in [programs.agent(), programs.cli()] {
            let link = self.0.path().join(program.file_name().unwrap());
            std::fs::remove_file(&link).ok();
            std::os::unix::fs::symlink(program, link).unwrap();
        }
    }

    /// Replaces only the agent, which the host's machine starts again. Its runners go on.
    fn change(&self, farm: &SessionFarm, at: usize, programs: &Binaries) {
        self.install(programs);
        signal(farm.agent_pid(at), Signal::KILL);
        eventually_true("the other agent", TIMEOUT, || {
            let running = std::fs::read_link(format!("/proc/{}/exe", farm.agent_pid(at)));
            running.ok() == programs.agent().canonicalize().ok()
        });
    }
}

#[test]
fn p22_sessions_of_the_previous_release_work_through_an_upgrade_and_its_open_question_is_answered() {
    let old = programs::previous();
    survival::each_round(|| upgrade(&old));
}

/// The previous release's nodes cannot start or continue a task for the new CLI.
fn assert_new_cli_needs_new_nodes(farm: &mut SessionFarm, task: &str, old: &Binaries) {
    let runners = farm.runners().len();
    farm.use_programs(&Binaries::locate());
    for line in [&["run", "-d", "--project", "web", "--isolation", "process", "hello"][..], &["resume", task]]
    {
        farm.cli(line).refused(1, &["upgrade all nodes first", "use the cli of release"]);
    }
    farm.use_programs(old);
    assert_eq!(farm.runners().len(), runners);
}

fn upgrade(old: &Binaries) {
    let new = Binaries::locate();
    let mut farm = SessionFarm::start(Plan::default().nodes(3).programs(old), 0);
    let hosts = [(); 2].map(|()| Installation::add_host(&mut farm, old));
    farm.repository();
    farm.project("web");
    let names = ["host-0", "host-1"].map(|host| farm.chat(&["--host", host]));
    let mut talkers = Talkers { names, messages: Vec::new() };
    let task =
        text(&farm.launch("web", &["--from", "."], &[&CLAUDE[..], &["-p", LONG_TURN]].concat()), "name");
    let asking = farm.asking_claude();
    let question = farm.ask(&asking, "quince");
    eventually_true("the task's turn", TIMEOUT, || !farm.said(&task, "transcript", "tool").is_empty());
    assert_new_cli_needs_new_nodes(&mut farm, &task, old);

    for (at, programs) in [(0, &new), (0, old), (0, &new), (1, &new), (2, &new)] {
        talkers.during(&mut farm, |farm| node_with(farm, at, programs));
    }
    for (at, programs) in [(0, &new), (0, old), (0, &new), (1, &new)] {
        talkers.during(&mut farm, |farm| hosts[at].change(farm, at, programs));
    }
    assert_eq!(version(&farm), PREVIOUS_CLUSTER_VERSION);
    talkers.during(&mut farm, |farm| drop(farm.cli_until_ok(&["cluster", "finalize"])));
    assert_eq!(version(&farm), CURRENT_CLUSTER_VERSION);
    // These messages go to runners that the old release has started.
    talkers.during(&mut farm, |_| {});
    assert!(farm.runners().iter().all(|runner| runner["restarts"] == 0), "{:?}", farm.runners());

    assert_eq!(farm.question(&question)["state"], "open");
    farm.cli(&["inbox", "answer", &question, "allow"]).ok();
    farm.went_on_once(&asking, &question, "quince");
    farm.put("go", "");
    farm.await_session(&task, "done", |it| it["closed"] == true && it["last_sentence"] == "whole");
    assert_eq!(farm.beside(&task, "cat count"), "begun\nended\n");

    for (at, name) in talkers.names.iter().enumerate() {
        farm.cli(&["move", name, "--to", &format!("host-{}", 1 - at)]).ok();
        let last = format!("the end of {name}");
        farm.turn(name, &last);
        let request = farm.request_with(&last);
        assert!(
            talkers.messages.iter().all(|it| request.matches(&format!("\"{it}\"")).count() == 1),
            "{request}"
        );
        assert_eq!(farm.said(name, "transcript", "person"), [&talkers.messages[..], &[last]].concat());
        assert_eq!(farm.beside(name, "cat count"), farm.laptop(&format!("seq {}", talkers.messages.len())));
    }
    farm.exact_bill("project");
    agree(&farm, &Mutex::new(()));
}

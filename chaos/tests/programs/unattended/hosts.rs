//! A host fails while it has a task in each phase.

use std::time::Duration;

use rustix::process::Signal;
use stratavore_chaos::processes;
use stratavore_chaos::sessions::SessionFarm;

use super::{Night, TASK, plan, words};

const PHASES: [&str; 4] = ["setup", "turn", "checks", "evidence"];

fn survives(event: impl FnOnce(&mut Night)) {
    let mut night = Night::start(SessionFarm::with_real_agents(plan(), 0), 2, &[]);
    night.farm.await_deadlines();
    night.farm.cli(&words("hosts cordon host-1")).ok();
    for phase in PHASES {
        let [setup, turn, checks, evidence] =
            PHASES.map(|step| if step == phase { night.server.gate(phase) } else { "true".into() });
        // The base lacks `made`, and only the session's own sandbox has the file in its home. A check that writes a file runs there too.
        night.configure(&format!("workspace:\n  setup: {setup}; touch ~/got\nchecks: test -e made || exit; test -e by-product || touch by-product; if test -e ~/own; then {checks}; else {evidence}; fi; test -e ~/got"));
        let task = format!("Stop in the {phase}.");
        night.farm.stub.teach_task(
            &task,
            &format!("run: touch ~/own; {turn} ;; run: touch made ;; say: It is written."),
        );
        night.run(phase, "", &task);
        night.server.await_request(phase);
    }
    event(&mut night);
    PHASES.iter().for_each(|phase| night.server.set(phase, 200));
    for phase in PHASES {
        let result = night.result(phase, "succeeded");
        assert!(
            result["evidence"]["change"]["holds"] == true && result["answer"] == "It is written.",
            "{phase}: {result}"
        );
        assert!(!result["remarks"].to_string().contains("missing"), "{phase}: {result}");
        night.await_notification(phase, "outcome", "succeeded");
    }
}

/// The processes of the first host, oldest first, without the shells that stand in for its operating system.
fn host_pids(night: &Night) -> Vec<i32> {
    let all = processes::family_of(&night.farm.disk(0).to_string_lossy()).into_iter();
    let mut pids = Vec::from_iter(
        all.filter(|process| !process.arguments.iter().any(|word| word == "machine"))
            .map(|process| process.pid),
    );
    pids.sort_unstable();
    pids
}

fn shut_down_and_boot(night: &mut Night, pids: impl Iterator<Item = i32>) {
    night.farm.stop_node_at(0);
    for pid in pids {
        processes::signal(pid, Signal::TERM);
        std::thread::sleep(Duration::from_millis(10));
    }
    std::thread::sleep(Duration::from_secs(5));
    night.farm.kill_agent(0);
    night.farm.start_node();
    night.farm.boot(0);
}

#[test]
fn the_host_dies_for_good() {
    survives(|night| {
        night.farm.destroy(0);
        night.await_wait("turn", "it continues elsewhere at");
        night.farm.cli(&words("hosts uncordon host-1")).ok();
    });
}

#[test]
fn the_host_crashes_and_boots() {
    survives(|night| {
        night.farm.kill_agent(0);
        std::fs::write(night.farm.disk(0).join("boot_id"), uuid::Uuid::new_v4().to_string()).unwrap();
        night.farm.boot(0);
        night.await_wait("turn", "has rebooted; it continues within 20s");
    });
}

#[test]
fn the_host_agent_is_killed() {
    survives(|night| processes::signal(night.farm.agent_pid(0), Signal::KILL));
}

#[test]
fn everything_is_suspended_beyond_the_hold() {
    survives(|night| {
        let pids = [host_pids(night), night.farm.node_pids()].concat();
        pids.iter().for_each(|pid| processes::signal(*pid, Signal::STOP));
        std::thread::sleep(Duration::from_secs(25));
        pids.iter().for_each(|pid| processes::signal(*pid, Signal::CONT));
    });
}

#[test]
fn everything_is_killed() {
    survives(|night| {
        night.farm.cut_power();
        night.farm.start_node();
        night.farm.boot(0);
    });
}

#[test]
fn everything_gets_term_oldest_first() {
    survives(|night| shut_down_and_boot(night, host_pids(night).into_iter()));
}

#[test]
fn everything_gets_term_newest_first() {
    survives(|night| shut_down_and_boot(night, host_pids(night).into_iter().rev()));
}

#[test]
fn the_host_dies_while_it_stores_the_result() {
    let mut night = Night::start(SessionFarm::start(plan(), 0), 2, &[]);
    night.farm.cli(&words("projects set web --evidence=false")).ok();
    night.farm.cli(&words("hosts cordon host-1")).ok();
    // The first check leaves so much that the last checkpoint takes a while.
    let litter = format!(
        "if curl -sf {}/litter; then for i in $(seq 12); do head -c 8000000 /dev/urandom >big$i; done; fi",
        night.server.address
    );
    night.configure(&format!("checks: {}; {litter}; test -e made", night.server.gate("check")));
    night.run("a", "", TASK);
    night.farm.await_session("a", "checkpointed", |session| session["files_changed"] == 1);
    night.server.set("check", 200);
    night.farm.await_session("a", "storing", |session| session["state"] == "storing");
    night.farm.destroy(0);
    night.server.set("litter", 404);
    night.server.requests.lock().clear();
    let requests = night.farm.stub.requests().len();
    night.farm.cli(&words("hosts uncordon host-1")).ok();
    let ran = night.farm.cli(&words("run -c a")).ok();
    assert!(ran.stderr.contains("another host takes over at") && !ran.stdout.contains("missing"), "{ran}");
    night.server.await_request("check");
    assert_eq!(night.farm.stub.requests().len(), requests);
    night.await_notification("a", "outcome", "succeeded");
}

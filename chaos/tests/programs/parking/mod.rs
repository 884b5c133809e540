//! Tests parking: a session gives up its host because of a higher priority, a budget or low memory, and later resumes
//! automatically.

mod memory;
mod preemption;

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::SessionFarm;

/// Starts a cluster with the project `web`.
fn farm(plan: Plan, hosts: usize) -> SessionFarm {
    let farm = SessionFarm::real_when_long(plan, hosts);
    farm.pad_requests();
    farm.repository();
    farm.project("web");
    // Plain commands need the project's directory to exist on the host.
    std::fs::create_dir_all(farm.disk(0).join(farm.work().strip_prefix(farm.root()).unwrap())).unwrap();
    farm
}

/// Waits until the session has released its host; returns the reason.
#[track_caller]
fn await_parked(farm: &SessionFarm, name: &str) -> String {
    let runner = text(&farm.session(name), "runner");
    let is_pending = || farm.runner(&runner)["state"] == "pending";
    text(&farm.await_session(name, "parked", |it| it["state"] == "parked" && is_pending()), "detail")
}

fn reasons(farm: &SessionFarm, kind: &str) -> Vec<String> {
    farm.events().iter().filter(|event| event["type"] == kind).map(|event| text(event, "reason")).collect()
}

#[track_caller]
fn shows(farm: &SessionFarm, command: &[&str], words: &[&str]) {
    let ran = farm.cli(command);
    assert!(words.iter().all(|word| ran.stdout.contains(word)), "not all of {words:?}: {ran}");
}

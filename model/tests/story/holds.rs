//! What version 10 adds to failover: the short hold of tasks, and fences that are taken back when their host returns.

use stratavore_model::command::{Assign, Placement};
use stratavore_model::session::Hold;

use stratavore_model::session::{Mode, STEP_CHECKPOINTS_FEATURE, Workspace};
use stratavore_model::workflow::Task;
use stratavore_model::{Command, HostId, Isolation, OnDisconnect, RunnerState, SessionSpec};

use super::super::lab::Lab;
use super::super::lab::tasks::{FEATURES, task};

const SESSION_HOLD_MS: u64 = 600_000;
const TASK_HOLD_MS: u64 = 45_000;

fn host(lab: &mut Lab, name: &str, features: &[&str]) -> HostId {
    let host = super::time::joined(lab, name);
    lab.connect_with_features(host, &[&FEATURES[..], features].concat());
    host
}

fn unattended(name: &str) -> Task {
    let mut task = task(name, &[]);
    let session = SessionSpec {
        agent: "claude".into(),
        needs: "sessions".into(),
        mode: Some(Mode::Task),
        workspace: Workspace::Worktree,
        hold: Hold::Default,
        ..SessionSpec::default()
    };
    task.spec.session = Some(session.into());
    task.spec.isolation = Isolation::Sandbox;
    task.spec.unattended = true;
    task.spec.on_disconnect = OnDisconnect::Stop;
    task.spec.hold_ms = SESSION_HOLD_MS;
    task
}

/// Returns the hold that the runner gets.
fn place(lab: &mut Lab, name: &str, host: HostId, task_hold_ms: Option<u64>) -> u64 {
    let placements = vec![Placement { runner: lab.runner_of(name).id, host }];
    lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms })).unwrap();
    lab.runner_of(name).hold_ms
}

fn end(lab: &mut Lab, name: &str, host: HostId) {
    let runner = lab.runner_of(name).clone();
    lab.kill(&[runner.id], false).unwrap();
    let ended = lab.build_observation(runner.id, runner.epoch.unwrap(), 2, RunnerState::Terminated);
    lab.report(host, vec![ended]).unwrap();
}

fn only_some_tasks_get_the_short_hold(lab: &mut Lab) {
    let new = host(lab, "stepping", &[STEP_CHECKPOINTS_FEATURE]);
    let old = host(lab, "timed", &[]);
    let offer = Some(TASK_HOLD_MS);
    for (name, host, offer, expected) in [
        ("short", new, offer, TASK_HOLD_MS),
        ("below-a-lease", new, Some(1), 15_000),
        ("no-offer", new, None, SESSION_HOLD_MS),
        ("old-host", old, offer, SESSION_HOLD_MS),
        ("chat", new, offer, SESSION_HOLD_MS),
        ("attended", new, offer, SESSION_HOLD_MS),
        ("own-hold", new, offer, SESSION_HOLD_MS),
    ] {
        let mut task = unattended(name);
        task.spec.unattended = name != "attended";
        let session = task.spec.session.as_mut().unwrap();
        session.chat = name == "chat";
        session.hold = if name == "own-hold" { Hold::Named } else { Hold::Default };
        lab.launch_tasks(vec![task]).unwrap();
        assert_eq!(place(lab, name, host, offer), expected, "{name}");
        end(lab, name, host);
    }
    // A resume sends the hold back, and only a different one is the user's own.
    for (hold_ms, expected) in [(SESSION_HOLD_MS, TASK_HOLD_MS), (300_000, 300_000)] {
        let mut launch = lab.launch_command("tasks", 1);
        launch.spec = (*lab.session_named("short").spec).clone();
        launch.spec.hold_ms = hold_ms;
        let session = launch.spec.session.as_mut().unwrap();
        session.resumes = true;
        session.hold = Hold::Named;
        lab.apply_as_admin(Command::Launch(launch)).unwrap();
        assert_eq!(place(lab, "short", new, offer), expected);
        end(lab, "short", new);
    }
}

fn a_host_that_returns_takes_its_fence_back(lab: &mut Lab) {
    for (name, boot, state) in
        [("cut-off", "boot-again", RunnerState::Pending), ("crashed", "other", RunnerState::Failed)]
    {
        lab.launch_tasks(vec![unattended(name)]).unwrap();
        let runner = lab.runner_of(name).id;
        let hosts =
            [1, 2, 3].map(|number| host(lab, &format!("{name}-{number}"), &[STEP_CHECKPOINTS_FEATURE]));
        for host in hosts {
            lab.advance_clock(60_000);
            place(lab, name, host, Some(TASK_HOLD_MS));
            lab.fence(host, SESSION_HOLD_MS * 4, &[runner]).unwrap();
        }
        assert_eq!(lab.runner_of(name).reason, "lost_three_hosts");
        lab.connect(hosts[0], boot, 9, Vec::new());
        assert_eq!(lab.runner_of(name).state, state, "{name}");
        assert_eq!(lab.session_named(name).losses.len(), if state == RunnerState::Pending { 2 } else { 3 });
        lab.kill(&[runner], false).ok();
    }
}

pub(super) fn play(lab: &mut Lab) {
    only_some_tasks_get_the_short_hold(lab);
    a_host_that_returns_takes_its_fence_back(lab);
}

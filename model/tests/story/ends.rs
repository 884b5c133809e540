//! The part of the fixed history (see `mod.rs`) in which runners end under cluster version 6: by every cause, with leftover
//! processes, and in orders that once caused bugs.

use stratavore_model::command::{
    AdoptRunner, ConfirmReboot, DeclareRunnerDead, DrainHost, Observation, RaiseIncarnation,
};
use stratavore_model::state::query;
use stratavore_model::{
    Command, Epoch, Exit, FencedRun, HostId, OnDisconnect, Reply, RestartPolicy, RunnerId, RunnerState,
};

use super::super::lab::{HOLD_EXPIRED_MS, Lab};

/// A runner in one of its epochs.
type Placed = (RunnerId, Epoch);

/// The two hosts of this part.
pub(super) fn hosts(lab: &Lab) -> [HostId; 2] {
    ["h", "r"].map(|name| lab.state.host_named(&name.parse().unwrap()).unwrap().id)
}

/// Starts work under version 5 that is unfinished at the upgrade. Returns a runner that has exited but has leftover processes.
pub(super) fn under_way(lab: &mut Lab) -> Placed {
    for host in lab.state.hosts_without_runner_list().collect::<Vec<_>>() {
        connect(lab, host, "boot-listed", vec![]);
    }
    lab.create_project("ends", 40).unwrap();
    let [p, q] = hosts(lab);
    let outstanding = place(lab, p, OnDisconnect::Stop, RestartPolicy::Always);
    end(lab, p, outstanding, exited(0), &["7 sh"]);
    place(lab, q, OnDisconnect::Stop, RestartPolicy::Never);
    let left = place(lab, q, OnDisconnect::Stop, RestartPolicy::Always);
    end(lab, q, left, exited(3), &["8 sh"]);
    connect(lab, q, "boot-q1", vec![]);
    outstanding
}

pub(super) fn story(lab: &mut Lab, outstanding: Placed) {
    let [p, q] = hosts(lab);
    end(lab, p, outstanding, exited(0), &[]);
    assert_eq!(
        lab.state.runner(outstanding.0).unwrap().state,
        RunnerState::Pending,
        "the runner restarts, as it would have without the upgrade"
    );
    assert_eq!(confirmed(lab, q), 2);
    lab.confirm_normal_deadlines(p).unwrap();
    reported(lab, p);
    restart_limit(lab, p);
    killed(lab, p);
    drained(lab, p, q);
    rebooted(lab, q);
    silent(lab, p, q);
    recovered(lab, p, q);
    removed(lab, p);
}

fn connect(lab: &mut Lab, host: HostId, boot: &str, list: Vec<Observation>) {
    let seen = Epoch { incarnation: lab.state.incarnation(), index: lab.index };
    connect_seen(lab, host, boot, seen, list);
}

pub(super) fn connect_seen(lab: &mut Lab, host: HostId, boot: &str, seen: Epoch, list: Vec<Observation>) {
    let connection = lab.state.host(host).unwrap().connection + 1;
    let mut connect = lab.connect_command(host, boot, connection, Some(seen), list);
    connect.facts.slots = 100;
    lab.as_host(host, Command::HostConnect(connect)).unwrap();
}

pub(super) fn place(
    lab: &mut Lab,
    host: HostId,
    on_disconnect: OnDisconnect,
    restart: RestartPolicy,
) -> Placed {
    let (runner, epoch) = order(lab, host, on_disconnect, restart);
    lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
    (runner, epoch)
}

/// Launches and places a runner, without a report that it runs.
fn order(lab: &mut Lab, host: HostId, on_disconnect: OnDisconnect, restart: RestartPolicy) -> Placed {
    let mut launch = lab.launch_command("ends", 1);
    (launch.spec.on_disconnect, launch.spec.restart) = (on_disconnect, restart);
    let runner = launch.ids[0];
    lab.apply_as_admin(Command::Launch(launch)).unwrap();
    (runner, lab.assign(runner, host).unwrap())
}

fn exited(code: i32) -> Exit {
    Exit { code: Some(code), ..because("exited") }
}

fn because(reason: &str) -> Exit {
    Exit { reason: reason.into(), ..Exit::default() }
}

fn end(lab: &mut Lab, host: HostId, (runner, epoch): Placed, exit: Exit, left: &[&str]) {
    let rev = lab.state.runner(runner).unwrap().rev + 1;
    let mut ended = lab.build_observation(runner, epoch, rev, RunnerState::Terminated);
    ended.started_at = ended.started_at.filter(|_| exit.reason != "workdir_missing");
    let leftovers = left.iter().map(ToString::to_string).collect();
    ended.exit = Some(Exit { leftovers, ..exit });
    lab.report(host, vec![ended]).unwrap();
}

fn reported(lab: &mut Lab, host: HostId) {
    let reasons = ["oom", "host_stopped", "host_shutdown", "lease_expired", "workdir_missing"].map(because);
    let policies = [
        (OnDisconnect::Keep, RestartPolicy::Never),
        (OnDisconnect::Stop, RestartPolicy::Never),
        (OnDisconnect::Stop, RestartPolicy::OnFailure),
        (OnDisconnect::Stop, RestartPolicy::Always),
    ];
    for exit in [exited(0), exited(3)].into_iter().chain(reasons) {
        for (on_disconnect, restart) in policies {
            let (runner, epoch) = place(lab, host, on_disconnect, restart);
            end(lab, host, (runner, epoch), exit.clone(), &[]);
            // A runner that did not exit on its own restarts immediately; only the second such restart in a
            // row is delayed.
            if let Ok(epoch) = lab.assign(runner, host) {
                end(lab, host, (runner, epoch), exit.clone(), &[]);
            }
            lab.kill(&[runner], false).ok();
        }
    }
}

fn restart_limit(lab: &mut Lab, host: HostId) {
    let (runner, mut epoch) = place(lab, host, OnDisconnect::Stop, RestartPolicy::OnFailure);
    for wait_ms in [1000, 2000, 4000] {
        end(lab, host, (runner, epoch), exited(3), &[]);
        lab.assign(runner, host).unwrap_err();
        lab.advance_clock(wait_ms);
        epoch = lab.assign(runner, host).unwrap();
    }
    end(lab, host, (runner, epoch), exited(3), &[]);
    assert_eq!(lab.state.runner(runner).unwrap().reason, "restart_limit");
    lab.restart(runner).unwrap();
    lab.kill(&[runner], false).unwrap();
}

fn killed(lab: &mut Lab, host: HostId) {
    // The first runner is killed while it waits for the leftover processes of its last start to end.
    let waits = place(lab, host, OnDisconnect::Stop, RestartPolicy::Always);
    end(lab, host, waits, exited(0), &["9 sh"]);
    lab.kill(&[waits.0], false).unwrap();
    end(lab, host, waits, exited(0), &[]);
    let restarting = place(lab, host, OnDisconnect::Stop, RestartPolicy::Always);
    lab.restart(restarting.0).unwrap();
    lab.kill(&[restarting.0], true).unwrap();
    end(lab, host, restarting, because("killed"), &[]);
    let lost = place(lab, host, OnDisconnect::Stop, RestartPolicy::Always);
    lab.mark_unreachable(host).unwrap();
    lab.kill(&[lost.0], true).unwrap();
    lab.reachable(host).unwrap();
    end(lab, host, lost, because("killed"), &[]);
    for (runner, _) in [waits, restarting, lost] {
        assert!(lab.state.runner(runner).unwrap().state.is_ended());
    }
}

fn drained(lab: &mut Lab, p: HostId, q: HostId) {
    let moved = place(lab, p, OnDisconnect::Stop, RestartPolicy::Never);
    let done = place(lab, p, OnDisconnect::Stop, RestartPolicy::Never);
    let left = place(lab, p, OnDisconnect::Stop, RestartPolicy::Never);
    lab.apply_as_admin(Command::DrainHost(DrainHost { host: "h".into(), accept_loss: false })).unwrap();
    end(lab, p, moved, because("restarted"), &[]);
    end(lab, p, done, exited(0), &[]);
    end(lab, p, left, because("restarted"), &["7 sh"]);
    lab.assign(moved.0, q).unwrap();
    lab.apply_as_admin(Command::DeclareRunnerDead(DeclareRunnerDead {
        runner: left.0.to_string(),
        seen: None,
    }))
    .unwrap();
    assert_eq!(lab.state.runner(left.0).unwrap().state, RunnerState::Pending);
    lab.restart(done.0).unwrap();
    lab.cordon("h", false).unwrap();
}

/// Applies `ConfirmReboot` for every earlier boot of the host, and returns how many runners are declared dead.
pub(super) fn confirmed(lab: &mut Lab, host: HostId) -> usize {
    let mut settled = 0;
    for old in query::earlier_boot_epochs(&lab.state, lab.state.host(host).unwrap()) {
        // On a cloned host, this includes runners that `apply` refuses to declare dead. A leader may propose them before it
        // knows of the clone.
        let mut waiting = query::runners_of_earlier_boots(&lab.state, host);
        waiting.retain(|line| {
            lab.state.runner(line.runner).unwrap().run_details.boot.unwrap().host_epoch == old
        });
        let runners =
            waiting.iter().map(|line| FencedRun { runner: line.runner, epoch: line.epoch }).collect();
        let confirm = ConfirmReboot { host, host_epoch: old, waited_ms: HOLD_EXPIRED_MS, runners };
        match lab.apply_as_system(Command::ConfirmReboot(confirm)).unwrap() {
            Reply::Fenced { covered, .. } => settled += covered.len(),
            other => panic!("{other:?}"),
        }
    }
    settled
}

fn rebooted(lab: &mut Lab, host: HostId) {
    let kept = place(lab, host, OnDisconnect::Keep, RestartPolicy::Never);
    let (killed, _) = place(lab, host, OnDisconnect::Stop, RestartPolicy::Never);
    lab.kill(&[killed], false).unwrap();
    // One start request has not arrived yet; the next one has, but was not carried out.
    let seen = Epoch { incarnation: lab.state.incarnation(), index: lab.index };
    let (unsent, first) = order(lab, host, OnDisconnect::Stop, RestartPolicy::Never);
    connect_seen(lab, host, "boot-q2", seen, vec![]);
    let second = lab.state.runner(unsent).unwrap().epoch.unwrap();
    assert!(second > first, "the runner gets a new epoch after the reboot");
    lab.report(host, vec![lab.build_observation(unsent, second, 1, RunnerState::Running)]).unwrap();
    let ordered = order(lab, host, OnDisconnect::Keep, RestartPolicy::Never);
    let mut listed = lab.build_observation(ordered.0, ordered.1, 0, RunnerState::Starting);
    (listed.pid, listed.started_at) = (0, None);
    connect(lab, host, "boot-q3", vec![listed]);
    lab.report(host, vec![lab.build_observation(ordered.0, ordered.1, 1, RunnerState::Running)]).unwrap();
    // The host cannot know what became of an earlier boot's runners, so its report proves nothing.
    end(lab, host, kept, because("host_rebooted"), &[]);
    assert!(confirmed(lab, host) >= 2);
    assert_eq!(lab.state.runner(ordered.0).unwrap().state, RunnerState::Running);
}

fn silent(lab: &mut Lab, p: HostId, q: HostId) {
    let fenced = place(lab, q, OnDisconnect::Stop, RestartPolicy::Never);
    let late = place(lab, q, OnDisconnect::Keep, RestartPolicy::Never);
    lab.mark_unreachable(p).unwrap();
    lab.mark_unreachable(q).unwrap();
    lab.report(q, vec![lab.build_observation(late.0, late.1, 2, RunnerState::Paused)]).unwrap();
    // Maintenance extends the lease of hosts that make contact while it is on, and delays no other host's fence.
    lab.set_maintenance(60_000).unwrap();
    lab.reachable(p).unwrap();
    lab.set_maintenance(0).unwrap();
    lab.confirm_normal_deadlines(p).unwrap();
    assert_eq!(lab.fence(q, HOLD_EXPIRED_MS, &[fenced.0]).unwrap(), [fenced.0]);
    // The fenced runner turns out to have finished by itself.
    let mut done = lab.build_observation(fenced.0, fenced.1, 3, RunnerState::Terminated);
    done.exit = Some(exited(0));
    connect(lab, q, "boot-q3", vec![done]);
    assert_eq!(lab.state.runner(fenced.0).unwrap().state, RunnerState::Terminated);
}

/// After a restore, hosts report runners that the backup does not know.
fn recovered(lab: &mut Lab, p: HostId, q: HostId) {
    let (killed, duplicate) = (lab.launch("ends", 1)[0], lab.launch("ends", 1)[0]);
    let n = lab.state.incarnation() + 1;
    let old_epoch = |index| Epoch { incarnation: n - 1, index };
    lab.apply_as_system(Command::RaiseIncarnation(RaiseIncarnation {
        n,
        nonce: [6; 16],
        reason: "restore".into(),
    }))
    .unwrap();
    lab.kill(&[killed], false).unwrap();
    let unknown = lab.fresh_runner_id();
    let list = [killed, duplicate, unknown]
        .map(|runner| lab.build_observation(runner, old_epoch(90_000), 3, RunnerState::Running));
    connect(lab, q, "boot-q3", list.to_vec());
    let elsewhere = lab.build_observation(duplicate, old_epoch(90_001), 3, RunnerState::Running);
    connect(lab, p, "boot-listed", vec![elsewhere]);
    assert_eq!(lab.state.runner(duplicate).unwrap().host, Some(q));
    end(lab, q, (killed, old_epoch(90_000)), because("killed"), &[]);
    lab.restart(unknown).unwrap_err();
    let adopt = AdoptRunner { runner: unknown.to_string(), project: "ends".parse().unwrap(), name: None };
    lab.apply_as_admin(Command::AdoptRunner(adopt)).unwrap();
    lab.restart(unknown).unwrap_err();
}

fn removed(lab: &mut Lab, host: HostId) {
    lab.confirm_normal_deadlines(host).unwrap();
    let (fenced, _) = place(lab, host, OnDisconnect::Stop, RestartPolicy::Never);
    let (kept, _) = place(lab, host, OnDisconnect::Keep, RestartPolicy::Never);
    let left = place(lab, host, OnDisconnect::Stop, RestartPolicy::Always);
    end(lab, host, left, exited(0), &["7 sh"]);
    lab.remove_host("h").unwrap();
    assert!(lab.state.runner(kept).unwrap().state.is_ended());
    lab.fence(host, HOLD_EXPIRED_MS, &[fenced]).unwrap();
    for runner in [fenced, left.0] {
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Pending);
    }
}

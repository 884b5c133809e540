//! Tests each cell of the table that decides whether an ended runner starts again: directly, through the commands, and with the
//! proofs of the end arriving in every order. `Lab` is an in-memory cluster.
//!
//! A cell holds one of four actions. With `Stays` the runner stays ended. With `Policy` it restarts after the back-off of `--restart`.
//! With `Elsewhere` it restarts on any host that fits, and with `AtOnce` it restarts without a back-off.

use super::Action::{AtOnce, Elsewhere, Policy, Stays};
use super::*;
use crate::command::{DeclareHostDead, DeclareRunnerDead, DrainHost, RaiseIncarnation};
use crate::lab::Lab;
use crate::state::invariant;
use crate::{Command, Epoch, HostId, HostState, RunnerId};

/// The columns of the table: what the launch requested with `--on-disconnect` and `--restart`.
const POLICIES: [(OnDisconnect, RestartPolicy); 4] = [
    (OnDisconnect::Keep, RestartPolicy::Never),
    (OnDisconnect::Stop, RestartPolicy::Never),
    (OnDisconnect::Stop, RestartPolicy::OnFailure),
    (OnDisconnect::Stop, RestartPolicy::Always),
];

/// The table from the documentation: for each cause, the action under each of [`POLICIES`].
const TABLE: [(Cause, [Action; 4]); 8] = [
    (Cause::Success, [Stays, Stays, Stays, Policy]),
    (Cause::Failure, [Stays, Stays, Policy, Policy]),
    (Cause::Person, [Stays, Stays, Stays, Stays]),
    (Cause::StartFailed, [Stays, Elsewhere, Elsewhere, Elsewhere]),
    (Cause::HostFailure, [Stays, Elsewhere, Elsewhere, Elsewhere]),
    (Cause::Deadline, [Elsewhere, Elsewhere, Elsewhere, Elsewhere]),
    (Cause::StoppedToRestart, [AtOnce, AtOnce, AtOnce, AtOnce]),
    (Cause::Memory, [Elsewhere, Elsewhere, Elsewhere, Elsewhere]),
];

#[test]
fn every_cell_is_what_the_documentation_says() {
    for (cause, row) in TABLE {
        for ((on_disconnect, restart), expected) in POLICIES.into_iter().zip(row) {
            let requested = |ran| Requested::Run { on_disconnect, restart, was_reported_running: ran };
            assert_eq!(action_for(cause, requested(true)), expected, "{cause:?} {restart:?}");
            // A runner that was never reported running has no work to lose, so it restarts (rule P10 in docs/internals/protocol.md).
            let if_never_ran = if cause == Cause::HostFailure { Elsewhere } else { expected };
            assert_eq!(action_for(cause, requested(false)), if_never_ran, "{cause:?} {restart:?}");
        }
        assert_eq!(action_for(cause, Requested::Kill), Stays);
        assert_eq!(action_for(cause, Requested::Restart), AtOnce);
    }
}

/// The exits that hosts report, and the cause of each.
fn reported() -> Vec<(Exit, Cause)> {
    let exit = |code, signal, reason: &str| Exit { code, signal, reason: reason.into(), ..Exit::default() };
    let killed = |reason: &str| exit(None, Some(9), reason);
    vec![
        (exit(Some(0), None, "exited"), Cause::Success),
        (exit(Some(3), None, "exited"), Cause::Failure),
        (killed("signaled"), Cause::Failure),
        (killed("oom"), Cause::Failure),
        (killed("host_stopped"), Cause::Person),
        (killed("restarted"), Cause::StoppedToRestart),
        (exit(Some(0), None, "killed"), Cause::Person),
        (exit(None, None, "start_failed: out of processes"), Cause::StartFailed),
        (exit(None, None, "workdir_missing"), Cause::StartFailed),
        (exit(None, None, "program_missing"), Cause::StartFailed),
        (killed("lease_expired"), Cause::Deadline),
        (killed("host_shutdown"), Cause::HostFailure),
        (exit(None, None, "shim_lost"), Cause::HostFailure),
    ]
}

/// A cluster with the project `web` and the hosts `a` and `b`.
fn lab() -> (Lab, HostId, HostId) {
    let mut lab = Lab::new();
    lab.create_project("web", 9).unwrap();
    let (a, b) = lab.two_hosts(9);
    (lab, a, b)
}

fn launch(lab: &mut Lab, (on_disconnect, restart): (OnDisconnect, RestartPolicy)) -> RunnerId {
    let mut launch = lab.launch_command("web", 1);
    (launch.spec.on_disconnect, launch.spec.restart) = (on_disconnect, restart);
    let runner = launch.ids[0];
    lab.apply_as_admin(Command::Launch(launch)).unwrap();
    runner
}

/// A host's report that this epoch has ended with `exit`.
fn ended_with(lab: &Lab, runner: RunnerId, epoch: Epoch, exit: &Exit) -> crate::command::Observation {
    let state = if exit.code.is_some() { RunnerState::Terminated } else { RunnerState::Failed };
    let mut ended = lab.build_observation(runner, epoch, 9, state);
    ended.exit = Some(exit.clone());
    ended
}

#[test]
fn every_reported_exit_leads_to_the_action_in_the_table() {
    for (exit, cause) in reported() {
        let row = TABLE.iter().find(|(of, _)| *of == cause).unwrap().1;
        for (requested, expected) in POLICIES.into_iter().zip(row) {
            for later_request in [None, Some(Requested::Kill), Some(Requested::Restart)] {
                let (mut lab, a, _) = lab();
                let runner = launch(&mut lab, requested);
                let epoch = lab.assign(runner, a).unwrap();
                lab.report(a, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
                let expected = match later_request {
                    Some(Requested::Kill) => lab.kill(&[runner], false).map(|_| Stays).unwrap(),
                    Some(_) => lab.restart(runner).map(|_| AtOnce).unwrap(),
                    None => expected,
                };
                lab.report(a, vec![ended_with(&lab, runner, epoch, &exit)]).unwrap();
                let record = lab.state.runner(runner).unwrap();
                let continues = record.state == RunnerState::Pending;
                assert_eq!(
                    continues,
                    expected != Stays,
                    "{exit:?} {requested:?} {later_request:?}: {record:?}"
                );
                let waits = record.backoff_until(lab.state.now()).is_some();
                let should_wait =
                    expected == Policy || (expected == Elsewhere && cause == Cause::StartFailed);
                assert_eq!(waits, should_wait, "{exit:?} {requested:?} {later_request:?}: {record:?}");
                if continues {
                    assert_eq!(
                        record.earlier.last().unwrap().exit.reason,
                        exit.reason,
                        "the reported reason is kept"
                    );
                }
            }
        }
    }
}

/// One way in which the cluster can come to know that an epoch is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Proof {
    /// The host sends the end in a report or, if the report is refused, in the list that it sends on reconnecting.
    Report,
    Fence,
    Reboot,
    Drain,
    /// The cluster is restored from a backup.
    Restore,
    /// A person declares the runner dead.
    RunnerDead,
    /// A person declares the host dead.
    HostDead,
    /// The host is removed from the cluster.
    Removal,
}

/// A runner that was running on a host which has since become unreachable.
struct Scenario {
    lab: Lab,
    host: HostId,
    runner: RunnerId,
    epoch: Epoch,
    /// How the runner ended on its host, or `None` if it died with the machine.
    exit: Option<Exit>,
    /// How often the host has rebooted.
    boots: u64,
}

impl Scenario {
    fn new(requested: (OnDisconnect, RestartPolicy), exit: Option<Exit>) -> Self {
        let (mut lab, host, _) = lab();
        let runner = launch(&mut lab, requested);
        let epoch = lab.assign(runner, host).unwrap();
        lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
        lab.mark_unreachable(host).unwrap();
        // Thousands of scenarios: each is checked only at its end.
        lab.checks_invariants = false;
        Self { lab, host, runner, epoch, exit, boots: 0 }
    }

    /// The reports that the host has to send: the end of the runner, if the host knows it.
    fn list(&self) -> Vec<crate::command::Observation> {
        let ended = |exit: &Exit| ended_with(&self.lab, self.runner, self.epoch, exit);
        self.exit.iter().map(ended).collect()
    }

    fn connect(&mut self) {
        let host = self.lab.state.host(self.host).unwrap();
        let (connection, removed) = (host.connection + 1, host.state == HostState::Removed);
        if !removed {
            self.lab.connect(self.host, &format!("boot-{}", self.boots), connection, self.list());
        }
    }

    /// Applies a proof. A refusal is ignored: it means that the proof no longer applies.
    fn prove(&mut self, proof: Proof) {
        match proof {
            Proof::Report => {
                let list = self.list();
                if !list.is_empty() && self.lab.report(self.host, list).is_err() {
                    self.connect();
                }
            }
            Proof::Fence => drop(self.lab.fence(self.host, u64::MAX, &[self.runner])),
            Proof::Reboot => {
                self.boots += 1;
                self.connect();
                self.lab.confirm_reboot(self.host, u64::MAX).ok();
            }
            Proof::Drain => drop(
                self.lab
                    .apply_as_admin(Command::DrainHost(DrainHost { host: "a".into(), accept_loss: false })),
            ),
            Proof::Restore => {
                let n = self.lab.state.incarnation() + 1;
                let raise = RaiseIncarnation { n, nonce: [9; 16], reason: "restore".into() };
                self.lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
            }
            Proof::RunnerDead => {
                let declaration = DeclareRunnerDead { runner: self.runner.to_string(), seen: None };
                self.lab.apply_as_admin(Command::DeclareRunnerDead(declaration)).ok();
            }
            Proof::HostDead => {
                let declaration = DeclareHostDead { host: "a".into(), seen: None };
                self.lab.apply_as_admin(Command::DeclareHostDead(declaration)).ok();
            }
            Proof::Removal => drop(self.lab.remove_host("a")),
        }
    }

    fn state(&self) -> RunnerState {
        self.lab.state.runner(self.runner).unwrap().state
    }
}

fn permutations(proofs: &[Proof]) -> Vec<Vec<Proof>> {
    if proofs.is_empty() {
        return vec![Vec::new()];
    }
    let mut all = Vec::new();
    for (at, first) in proofs.iter().enumerate() {
        let rest: Vec<_> = [&proofs[..at], &proofs[at + 1..]].concat();
        all.extend(permutations(&rest).into_iter().map(|order| [vec![*first], order].concat()));
    }
    all
}

/// Asserts that every order of `proofs` leads to the table's cell for `cause`.
fn in_every_order(proofs: &[Proof], exit: Option<&Exit>, cause: Cause) {
    let row = TABLE.iter().find(|(of, _)| *of == cause).unwrap().1;
    for (requested, expected) in POLICIES.into_iter().zip(row) {
        for order in permutations(proofs) {
            let mut scene = Scenario::new(requested, exit.cloned());
            order.iter().for_each(|proof| scene.prove(*proof));
            let state = scene.state();
            let continues = state == RunnerState::Pending;
            assert_eq!(continues, expected != Stays, "{order:?} {exit:?} {requested:?}");
            assert!(continues || state.is_ended(), "{order:?} {exit:?} {requested:?}: {state:?}");
            assert_eq!(invariant::check(&scene.lab.state), [], "{order:?} {exit:?} {requested:?}");
        }
    }
}

#[test]
fn a_reported_exit_decides_in_any_order_of_proofs() {
    let causes = [Cause::Success, Cause::Failure, Cause::Person, Cause::HostFailure];
    for cause in causes {
        let (exit, _) = reported().into_iter().find(|(_, of)| *of == cause).unwrap();
        in_every_order(&[Proof::Report, Proof::Fence, Proof::Drain, Proof::RunnerDead], Some(&exit), cause);
        in_every_order(&[Proof::Report, Proof::Reboot, Proof::Restore, Proof::Drain], Some(&exit), cause);
        in_every_order(&[Proof::Report, Proof::HostDead, Proof::Fence, Proof::Reboot], Some(&exit), cause);
    }
}

/// The outage can begin before the runner's first report is committed, or between that and its acknowledgement. A fence covers
/// only the first case, and can come before or after the host's report.
#[test]
fn p10_a_keep_runner_that_was_stopped_at_its_first_deadline_is_queued_again() {
    for (is_start_recorded, is_fenced) in [(false, false), (false, true), (true, false)] {
        let (mut lab, a, b) = lab();
        let (runner, epoch) = lab.place_runner(a, OnDisconnect::Keep, is_start_recorded);
        if is_fenced {
            assert_eq!(lab.fence(a, u64::MAX, &[runner]).unwrap(), [runner]);
        }
        let exit = Exit { signal: Some(15), reason: "lease_expired".into(), ..Exit::default() };
        lab.connect(a, "boot-a", 2, vec![ended_with(&lab, runner, epoch, &exit)]);
        assert_eq!(lab.assign(runner, b).err(), None, "{is_start_recorded} {is_fenced}");
    }
}

#[test]
fn a_machine_failure_has_the_same_result_in_any_order_of_proofs() {
    in_every_order(
        &[Proof::Fence, Proof::Drain, Proof::RunnerDead, Proof::HostDead],
        None,
        Cause::HostFailure,
    );
    in_every_order(&[Proof::Fence, Proof::Reboot, Proof::Drain, Proof::RunnerDead], None, Cause::HostFailure);
    in_every_order(&[Proof::Restore, Proof::Drain, Proof::HostDead, Proof::Reboot], None, Cause::HostFailure);
    in_every_order(
        &[Proof::Drain, Proof::Removal, Proof::Fence, Proof::RunnerDead],
        None,
        Cause::HostFailure,
    );
    in_every_order(&[Proof::Restore, Proof::Removal, Proof::Fence], None, Cause::HostFailure);
}

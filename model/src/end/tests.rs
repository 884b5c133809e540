//! Tests each cell of the decision table, directly and through the commands, and every order in which proofs can arrive.

use super::Follows::{AtOnce, Elsewhere, Policy, Stays};
use super::*;
use crate::command::{DeclareHostDead, DeclareRunnerDead, DrainHost, RaiseIncarnation};
use crate::lab::Lab;
use crate::{Command, Epoch, HostId, HostState, RunnerId, invariant};

const RUNS: [(OnDisconnect, RestartPolicy); 4] = [
    (OnDisconnect::Keep, RestartPolicy::Never),
    (OnDisconnect::Stop, RestartPolicy::Never),
    (OnDisconnect::Stop, RestartPolicy::OnFailure),
    (OnDisconnect::Stop, RestartPolicy::Always),
];

/// As the documentation has it: for each cause what follows under each of [`RUNS`].
const TABLE: [(Cause, [Follows; 4]); 7] = [
    (Cause::Success, [Stays, Stays, Stays, Policy]),
    (Cause::Failure, [Stays, Stays, Policy, Policy]),
    (Cause::Person, [Stays, Stays, Stays, Stays]),
    (Cause::NoStart, [Stays, Elsewhere, Elsewhere, Elsewhere]),
    (Cause::Machine, [Stays, Elsewhere, Elsewhere, Elsewhere]),
    (Cause::Drain, [AtOnce, AtOnce, AtOnce, AtOnce]),
    (Cause::Memory, [Elsewhere, Elsewhere, Elsewhere, Elsewhere]),
];

#[test]
fn every_cell_is_what_the_documentation_says() {
    for (cause, row) in TABLE {
        for ((on_disconnect, restart), expected) in RUNS.into_iter().zip(row) {
            let asked = |ran| Asked::Run { on_disconnect, restart, ran };
            assert_eq!(follows(cause, asked(true)), expected, "{cause:?} {restart:?}");
            // P10: a runner never known to run has nothing to lose.
            let unheard = if cause == Cause::Machine { Elsewhere } else { expected };
            assert_eq!(follows(cause, asked(false)), unheard, "{cause:?} {restart:?}");
        }
        assert_eq!(follows(cause, Asked::Kill), Stays);
        assert_eq!(follows(cause, Asked::Restart), AtOnce);
    }
}

/// The exits that hosts report, and the cause of each.
fn reported() -> Vec<(Exit, Cause)> {
    let exit = |code, signal, reason: &str| Exit { code, signal, reason: reason.into(), ..Exit::default() };
    let ended = |reason: &str| exit(None, Some(9), reason);
    vec![
        (exit(Some(0), None, "exited"), Cause::Success),
        (exit(Some(3), None, "exited"), Cause::Failure),
        (ended("signaled"), Cause::Failure),
        (ended("oom"), Cause::Failure),
        (ended("host_stopped"), Cause::Person),
        (ended("restarted"), Cause::Drain),
        (exit(Some(0), None, "killed"), Cause::Person),
        (exit(None, None, "start_failed: out of processes"), Cause::NoStart),
        (exit(None, None, "workdir_missing"), Cause::NoStart),
        (exit(None, None, "program_missing"), Cause::NoStart),
        (ended("lease_expired"), Cause::Machine),
        (ended("host_shutdown"), Cause::Machine),
        (exit(None, None, "shim_lost"), Cause::Machine),
    ]
}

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
    lab.user(Command::Launch(launch)).unwrap();
    runner
}

fn ended_with(lab: &Lab, runner: RunnerId, epoch: Epoch, exit: &Exit) -> crate::command::Observation {
    let state = if exit.code.is_some() { RunnerState::Terminated } else { RunnerState::Failed };
    let mut ended = lab.observed(runner, epoch, 9, state);
    ended.exit = Some(exit.clone());
    ended
}

#[test]
fn every_reported_end_leads_to_its_cell() {
    for (exit, cause) in reported() {
        let row = TABLE.iter().find(|(of, _)| *of == cause).unwrap().1;
        for (asked, expected) in RUNS.into_iter().zip(row) {
            for wish in [None, Some(Asked::Kill), Some(Asked::Restart)] {
                let (mut lab, a, _) = lab();
                let runner = launch(&mut lab, asked);
                let epoch = lab.assign(runner, a).unwrap();
                lab.report(a, vec![lab.observed(runner, epoch, 1, RunnerState::Running)]).unwrap();
                let expected = match wish {
                    Some(Asked::Kill) => lab.kill(&[runner], false).map(|_| Stays).unwrap(),
                    Some(_) => lab.restart(runner).map(|_| AtOnce).unwrap(),
                    None => expected,
                };
                lab.report(a, vec![ended_with(&lab, runner, epoch, &exit)]).unwrap();
                let record = lab.state.runner(runner).unwrap();
                let goes_on = record.state == RunnerState::Pending;
                assert_eq!(goes_on, expected != Stays, "{exit:?} {asked:?} {wish:?}: {record:?}");
                let waits = record.backs_off(lab.state.now()).is_some();
                let at_first = expected == Policy || (expected == Elsewhere && cause == Cause::NoStart);
                assert_eq!(waits, at_first, "{exit:?} {asked:?} {wish:?}: {record:?}");
                if goes_on {
                    assert_eq!(record.earlier.last().unwrap().exit.reason, exit.reason, "the true cause");
                }
            }
        }
    }
}

/// One way in which the cluster can come to know that an epoch is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Proof {
    /// The host reports the end, or lists it when it may not report.
    Report,
    Fence,
    Reboot,
    Drain,
    Restore,
    RunnerDead,
    HostDead,
    Removal,
}

struct Scene {
    lab: Lab,
    host: HostId,
    runner: RunnerId,
    epoch: Epoch,
    /// How it ended on its host; none: the machine died with it.
    exit: Option<Exit>,
    boots: u64,
}

impl Scene {
    fn new(asked: (OnDisconnect, RestartPolicy), exit: Option<Exit>) -> Self {
        let (mut lab, host, _) = lab();
        let runner = launch(&mut lab, asked);
        let epoch = lab.assign(runner, host).unwrap();
        lab.report(host, vec![lab.observed(runner, epoch, 1, RunnerState::Running)]).unwrap();
        lab.unreachable(host).unwrap();
        // Thousands of scenarios: each is checked only at its end.
        lab.checked = false;
        Self { lab, host, runner, epoch, exit, boots: 0 }
    }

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

    /// A refused proof is irrelevant at that point.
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
            Proof::Drain => drop(self.lab.user(Command::DrainHost(DrainHost { host: "a".into() }))),
            Proof::Restore => {
                let n = self.lab.state.incarnation() + 1;
                let raise = RaiseIncarnation { n, nonce: [9; 16], reason: "restore".into() };
                self.lab.system(Command::RaiseIncarnation(raise)).unwrap();
            }
            Proof::RunnerDead => {
                let word = DeclareRunnerDead { runner: self.runner.to_string(), seen: None };
                self.lab.user(Command::DeclareRunnerDead(word)).ok();
            }
            Proof::HostDead => {
                let word = DeclareHostDead { host: "a".into(), seen: None };
                self.lab.user(Command::DeclareHostDead(word)).ok();
            }
            Proof::Removal => drop(self.lab.remove_host("a")),
        }
    }

    fn state(&self) -> RunnerState {
        self.lab.state.runner(self.runner).unwrap().state
    }
}

fn orders(proofs: &[Proof]) -> Vec<Vec<Proof>> {
    if proofs.is_empty() {
        return vec![Vec::new()];
    }
    let mut all = Vec::new();
    for (at, first) in proofs.iter().enumerate() {
        let rest: Vec<_> = [&proofs[..at], &proofs[at + 1..]].concat();
        all.extend(orders(&rest).into_iter().map(|order| [vec![*first], order].concat()));
    }
    all
}

/// In every order of proofs, the outcome is the table cell of the real cause.
fn in_every_order(proofs: &[Proof], exit: Option<&Exit>, cause: Cause) {
    let row = TABLE.iter().find(|(of, _)| *of == cause).unwrap().1;
    for (asked, expected) in RUNS.into_iter().zip(row) {
        for order in orders(proofs) {
            let mut scene = Scene::new(asked, exit.cloned());
            order.iter().for_each(|proof| scene.prove(*proof));
            let state = scene.state();
            let goes_on = state == RunnerState::Pending;
            assert_eq!(goes_on, expected != Stays, "{order:?} {exit:?} {asked:?}");
            assert!(goes_on || state.is_ended(), "{order:?} {exit:?} {asked:?}: {state:?}");
            assert_eq!(invariant::check(&scene.lab.state), [], "{order:?} {exit:?} {asked:?}");
        }
    }
}

#[test]
fn what_a_host_reports_counts_whenever_it_comes() {
    let causes = [Cause::Success, Cause::Failure, Cause::Person, Cause::Machine];
    for cause in causes {
        let (exit, _) = reported().into_iter().find(|(_, of)| *of == cause).unwrap();
        in_every_order(&[Proof::Report, Proof::Fence, Proof::Drain, Proof::RunnerDead], Some(&exit), cause);
        in_every_order(&[Proof::Report, Proof::Reboot, Proof::Restore, Proof::Drain], Some(&exit), cause);
        in_every_order(&[Proof::Report, Proof::HostDead, Proof::Fence, Proof::Reboot], Some(&exit), cause);
    }
}

#[test]
fn the_end_of_a_machine_is_one_whoever_says_so_first() {
    in_every_order(&[Proof::Fence, Proof::Drain, Proof::RunnerDead, Proof::HostDead], None, Cause::Machine);
    in_every_order(&[Proof::Fence, Proof::Reboot, Proof::Drain, Proof::RunnerDead], None, Cause::Machine);
    in_every_order(&[Proof::Restore, Proof::Drain, Proof::HostDead, Proof::Reboot], None, Cause::Machine);
    in_every_order(&[Proof::Drain, Proof::Removal, Proof::Fence, Proof::RunnerDead], None, Cause::Machine);
    in_every_order(&[Proof::Restore, Proof::Removal, Proof::Fence], None, Cause::Machine);
}

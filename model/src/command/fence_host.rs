//! The replicated command `FenceHost` declares the runners on a silent host dead, so that they can be started elsewhere (rule P7
//! in docs/internals/protocol.md). The declaration is called a *fence*, and it *covers* the runners that it declares dead.
//!
//! When its host loses contact with the leader, a `keep` runner continues to run, and is never covered. A `stop` runner is killed
//! by its host after its hold. The leader proposes a fence once the host has been silent for longer than the hold.
//!
//! There is one exception. Until its host has reported it as running, a runner counts as `stop` even if its policy is `keep`. Its
//! hold is then the length of the host's lease (rule P10).

use super::host_unreachable::mark_unreachable;
use crate::apply::reply::{Code, FenceRefusal, FencedRun, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::lease::{effective_hold_ms, has_silence_outlasted, why_not_fenceable};
use crate::host::{HostRecord, HostState, LeaseBound};
use crate::id::{Epoch, HostId};
use crate::limits::DEAD_RUNNERS_PER_ENTRY_MAX;
use crate::runner::lifecycle::{HOST_FENCED, end_epoch_without_report};

/// Ends the host epoch and covers the listed runners. Runners whose holds have not expired yet are left to later `FenceHost` commands.
/// Those commands carry the same `host_epoch`, even though that host epoch has ended by then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceHost {
    pub host: HostId,
    pub host_epoch: Epoch,
    /// How long the host has been silent, measured by the leader's clock within the current Raft term.
    pub waited_ms: u64,
    /// The runners to cover, each with its epoch.
    pub runners: Vec<FencedRun>,
}

impl CommandHandler for FenceHost {
    const NAME: &'static str = "fence_host";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // The command is valid only in the Raft term in which the leader measured the silence.
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_runner_count(&self.runners)?;
        let host = self.require_fenceable_host(tx)?;
        let (covered, refused) = self.partition_runners(tx);
        if covered.is_empty() {
            let why = refused.first().map_or("", |first| first.reason.as_str());
            let message =
                format!("host {} was not fenced: none of its runners can be covered ({why})", host.name);
            return Err(Rejected::new(
                Code::NotCoverable,
                message,
                "the leader will check again automatically",
            ));
        }
        end_host_epoch(tx, host, &covered);
        for listed in &covered {
            self.cover(tx, *listed);
        }
        Ok(Success::done(Reply::Fenced { covered, refused }))
    }
}

impl FenceHost {
    /// Returns the host if it can be fenced. `self.host_epoch` must be its current host epoch or, if it has none, the one that
    /// ended last. The host must also be known to kill runners when their holds expire.
    fn require_fenceable_host(&self, tx: &Tx<'_>) -> Result<HostRecord, Rejected> {
        // A host that was removed from the cluster keeps its record, so this lookup finds it too. A fence is still needed to end
        // its `stop` runners (rule P18).
        let Some(host) = tx.state().host(self.host).cloned() else {
            return Err(Rejected::new(Code::HostNotFound, format!("there is no host {}", self.host), ""));
        };
        if host.host_epoch.or(host.ended_host_epoch) != Some(self.host_epoch) {
            let message = format!("host {} does not hold host epoch {} any more", host.name, self.host_epoch);
            return Err(Rejected::new(Code::Fenced, message, "the leader will check again automatically"));
        }
        // A fence is safe only if the host is known to enforce holds, which is what `Bounded` means. A host does not enforce them
        // while it is alone in the cluster, because no other host could take over its runners (rule P13). Also, after a restore or
        // a forced recovery, the cluster does not know what a host runs until that host has sent the full list of its runners.
        // Until then, `is_runner_list_missing` is set.
        if host.lease.bound != LeaseBound::Bounded || host.is_runner_list_missing {
            let message = format!("host {} cannot be fenced: its runners might have no deadline", host.name);
            let advice = "wait for the host, or declare it dead by running `stratavore hosts declare-dead`";
            return Err(Rejected::new(Code::LeaseUnbounded, message, advice));
        }
        Ok(host)
    }

    /// Splits the listed runners into those that can be covered and those that cannot. A runner is covered only once.
    fn partition_runners(&self, tx: &Tx<'_>) -> (Vec<FencedRun>, Vec<FenceRefusal>) {
        let (mut covered, mut refused) = (Vec::new(), Vec::new());
        for listed in &self.runners {
            match self.refusal_reason(tx, listed) {
                None if covered.contains(listed) => {}
                None => covered.push(*listed),
                Some(reason) => {
                    refused.push(FenceRefusal { runner: listed.runner, reason: reason.to_owned() });
                }
            }
        }
        (covered, refused)
    }

    /// Returns why the fence cannot cover this runner, or `None` if it can.
    fn refusal_reason(&self, tx: &Tx<'_>, listed: &FencedRun) -> Option<&'static str> {
        let state = tx.state();
        let runner = state.runner(listed.runner);
        let Some(runner) = runner.filter(|r| r.epoch == Some(listed.epoch) && r.host == Some(self.host))
        else {
            return Some("not_current");
        };
        let too_early = || {
            (!has_silence_outlasted(effective_hold_ms(state, runner), self.waited_ms)).then_some("too_early")
        };
        why_not_fenceable(state, runner).or_else(too_early)
    }

    /// Ends the runner's current epoch. This usually queues the runner to start again.
    fn cover(&self, tx: &mut Tx<'_>, listed: FencedRun) {
        let Some(runner) = tx.state().runner(listed.runner).cloned() else { return };
        tx.emit_runner_event(EventKind::RunnerFenced, &runner, HOST_FENCED);
        end_epoch_without_report(tx, runner, HOST_FENCED);
    }
}

/// Stores the covered runners and their epochs in the host's record, so that the host cannot reconnect while it still runs one
/// of them (rule P3). Also ends the host epoch, unless an earlier fence has already done so.
pub(super) fn end_host_epoch(tx: &mut Tx<'_>, mut host: HostRecord, covered: &[FencedRun]) {
    let id = host.id;
    host.covered.extend(covered.iter().map(|listed| (listed.runner, listed.epoch)));
    let ended = host.host_epoch.take();
    if let Some(ended) = ended {
        host.ended_host_epoch = Some(ended);
        tx.emit_host_event(EventKind::HostFenced, &host, &ended.to_string());
    }
    let was_ready = host.state == HostState::Ready;
    tx.put_host(host);
    if was_ready && let Some(host) = tx.state().host(id).cloned() {
        mark_unreachable(tx, host);
    }
}

/// Checks that a command lists at least one runner and at most [`DEAD_RUNNERS_PER_ENTRY_MAX`].
pub(super) fn check_runner_count(runners: &[FencedRun]) -> Result<(), Rejected> {
    if runners.is_empty() || runners.len() > DEAD_RUNNERS_PER_ENTRY_MAX {
        let message = format!(
            "the number of runners is {}, but must be between 1 and {DEAD_RUNNERS_PER_ENTRY_MAX}",
            runners.len()
        );
        return Err(Rejected::new(Code::TooMany, message, "split the runners over several commands"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::lab::{HOLD_EXPIRED_MS, Lab, WAIT_FOR_LEASE_MS, WAIT_JUST_TOO_SHORT_MS};
    use crate::state::query::{coverable_runners, desired_set};
    use crate::{Command, KillMechanism, LostReason, RunnerId, RunnerState, ShownState};

    /// Returns a simulated cluster and its two hosts.
    fn lab_with_two_hosts() -> (Lab, HostId, HostId) {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        (lab, a, b)
    }

    /// Applies a fence, and returns the reason for each runner that it did not cover.
    fn fence_and_get_refusals(
        lab: &mut Lab,
        host: HostId,
        waited_ms: u64,
        runners: &[RunnerId],
    ) -> Vec<String> {
        let fence = Command::FenceHost(lab.fence_command(host, waited_ms, runners));
        match lab.apply_as_system(fence).unwrap() {
            Reply::Fenced { refused, .. } => refused.into_iter().map(|refusal| refusal.reason).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn p7_a_fence_ends_the_host_epoch_and_its_stop_runners_are_queued_again() {
        let (mut lab, a, b) = lab_with_two_hosts();
        // The last argument says whether the host has reported the runner as running.
        let (runner, first_epoch) = lab.place_runner(a, Stop, true);
        let host_epoch = lab.state.host(a).unwrap().host_epoch;
        assert_eq!(coverable_runners(&lab.state, a).len(), 1);
        assert_eq!(lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap(), [runner]);
        let host = lab.state.host(a).unwrap();
        assert_eq!(
            (host.host_epoch, host.ended_host_epoch, host.state),
            (None, host_epoch, HostState::Unreachable)
        );
        assert_eq!(host.covered.get(&runner), Some(&first_epoch));
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.shown_state(), record.admitted, record.restarts), (ShownState::Pending, true, 1));
        let second_epoch = lab.assign(runner, b).unwrap();
        assert!(second_epoch > first_epoch);
        for kind in [EventKind::HostFenced, EventKind::RunnerFenced, EventKind::RunnerRestarted] {
            assert_eq!(lab.events_of(kind), 1, "{kind}");
        }
    }

    #[test]
    fn p7_no_runner_is_covered_before_its_hold_has_passed() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let (runner, _) = lab.place_runner(a, Stop, true);
        assert_eq!(lab.fence(a, WAIT_JUST_TOO_SHORT_MS, &[runner]).unwrap_err().code, Code::NotCoverable);
        assert!(
            lab.state.host(a).unwrap().host_epoch.is_some(),
            "a refused fence should not end the host epoch"
        );
        lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
    }

    #[test]
    fn p2_a_fence_covers_only_the_current_epoch_of_a_runner_on_the_fenced_host() {
        let (mut lab, a, b) = lab_with_two_hosts();
        let (runner, _) = lab.place_runner(a, Stop, true);
        let (elsewhere, _) = lab.place_runner(b, Stop, true);
        let mut fence = lab.fence_command(a, HOLD_EXPIRED_MS, &[runner]);
        fence.runners[0].epoch.index -= 1;
        assert_eq!(lab.apply_as_system(Command::FenceHost(fence)).unwrap_err().code, Code::NotCoverable);
        assert_eq!(lab.fence(a, HOLD_EXPIRED_MS, &[elsewhere]).unwrap_err().code, Code::NotCoverable);
        assert_eq!(
            lab.fence(a, HOLD_EXPIRED_MS, &[runner, runner]).unwrap(),
            [runner],
            "a runner that is listed twice should be covered once"
        );
    }

    #[test]
    fn p7_a_runner_with_a_longer_hold_is_covered_by_a_later_fence_of_the_same_host_epoch() {
        let (mut lab, a, _) = lab_with_two_hosts();
        // The first runner is not reported as running, so it counts as `stop`, and its hold is one lease of 15 s (rule P10).
        let (short_hold, _) = lab.place_runner(a, Keep, false);
        let (long_hold, _) = lab.place_runner(a, Stop, true);
        assert_eq!(
            fence_and_get_refusals(&mut lab, a, WAIT_FOR_LEASE_MS, &[short_hold, long_hold]),
            ["too_early"]
        );
        let record = lab.state.runner(long_hold).unwrap();
        assert_eq!((record.lost, record.state), (Some(LostReason::HostUnreachable), RunnerState::Running));
        assert_eq!(lab.state.host_load(a).runners, 1, "the uncovered runner should still count as load");
        lab.fence(a, HOLD_EXPIRED_MS, &[long_hold]).unwrap();
        assert_eq!(lab.events_of(EventKind::HostFenced), 1);
        assert_eq!(lab.state.host(a).unwrap().covered.len(), 2);
    }

    #[test]
    fn p7_a_fence_with_a_wrong_or_missing_raft_term_is_refused() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let (runner, _) = lab.place_runner(a, Stop, true);
        lab.entry_term = Some(lab.term - 1);
        assert_eq!(lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap_err().code, Code::StaleTerm);
        let command = Command::FenceHost(lab.fence_command(a, HOLD_EXPIRED_MS, &[runner]));
        let entry =
            crate::Entry { actor: crate::Actor::System, request_id: None, at: lab.now, term: None, command };
        let refused = lab.apply_entry(&entry).reply;
        assert_eq!(refused.rejected().unwrap().code, Code::StaleTerm);
    }

    #[test]
    fn p3_a_fence_of_an_older_host_epoch_is_refused() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let old = lab.state.host(a).unwrap().host_epoch.unwrap();
        // The host connects with a new boot id. This means that it has rebooted, so it gets a new host epoch.
        lab.connect(a, "boot-a2", 2, vec![]);
        let (runner, _) = lab.place_runner(a, Stop, true);
        let fence = FenceHost { host_epoch: old, ..lab.fence_command(a, HOLD_EXPIRED_MS, &[runner]) };
        assert_eq!(lab.apply_as_system(Command::FenceHost(fence)).unwrap_err().code, Code::Fenced);
    }

    #[test]
    fn p3_a_fenced_host_is_refused_until_it_reconnects() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let (runner, epoch) = lab.place_runner(a, Stop, true);
        let host_epoch = lab.state.host(a).unwrap().host_epoch.unwrap();
        lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
        let observations = vec![lab.build_observation(runner, epoch, 2, RunnerState::Running)];
        let report = crate::command::Report { host_epoch, ..lab.report_command(a, observations) };
        assert_eq!(lab.as_host(a, Command::Report(report)).unwrap_err().code, Code::Fenced);
        let renewed = Command::HostReachable(crate::command::HostReachable { host: a, host_epoch });
        assert_eq!(lab.apply_as_system(renewed).unwrap_err().code, Code::Fenced);
        assert_eq!(lab.assign(runner, a).unwrap_err(), "not_ready");
    }

    #[test]
    fn p9_a_keep_runner_is_never_covered_and_retains_its_epoch_and_its_place_on_the_host() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let (keep_runner, epoch) = lab.place_runner(a, Keep, true);
        let (stop_runner, _) = lab.place_runner(a, Stop, true);
        assert_eq!(lab.fence(a, u64::MAX, &[keep_runner]).unwrap_err().code, Code::NotCoverable);
        assert_eq!(fence_and_get_refusals(&mut lab, a, u64::MAX, &[keep_runner, stop_runner]), ["keep"]);
        let record = lab.state.runner(keep_runner).unwrap();
        assert_eq!((record.epoch, record.shown_state()), (Some(epoch), ShownState::Lost));
        assert_eq!(lab.state.host_load(a).runners, 1);
        // The `keep` runner continues when the host reconnects and gets a new host epoch (rule P3).
        lab.connect(a, "boot-a", 2, vec![lab.build_observation(keep_runner, epoch, 1, RunnerState::Running)]);
        let record = lab.state.runner(keep_runner).unwrap();
        assert_eq!((record.epoch, record.shown_state()), (Some(epoch), ShownState::Running));
    }

    #[test]
    fn p9_a_covered_runner_is_not_restarted_if_a_user_had_asked_to_kill_it() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let (runner, _) = lab.place_runner(a, Stop, true);
        let force = false;
        lab.kill(&[runner], force).unwrap();
        lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.reason.as_str()), (RunnerState::Failed, "host_fenced"));
        // `desired_set` lists the runners that the host should run.
        assert!(record.settled && desired_set(&lab.state, a).is_empty());
    }

    #[test]
    fn p10_a_runner_that_is_still_starting_can_be_covered_once_the_host_lease_has_expired() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let (runner, _) = lab.place_runner(a, Keep, false);
        assert_eq!(coverable_runners(&lab.state, a)[0].hold_ms, 15_000);
        assert_eq!(lab.fence(a, WAIT_FOR_LEASE_MS - 1, &[runner]).unwrap_err().code, Code::NotCoverable);
        lab.fence(a, WAIT_FOR_LEASE_MS, &[runner]).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Pending);
    }

    #[test]
    fn p11_a_host_that_cannot_reliably_kill_runners_treats_them_all_as_keep() {
        let (mut lab, a, _) = lab_with_two_hosts();
        for mechanism in [KillMechanism::Weak, KillMechanism::Unknown] {
            let connection = lab.state.host(a).unwrap().connection + 1;
            let mut connect = lab.connect_command(a, "boot-a", connection, None, vec![]);
            connect.facts.kill_mechanism = mechanism;
            lab.as_host(a, Command::HostConnect(connect)).unwrap();
            let (starting, _) = lab.place_runner(a, Stop, false);
            assert_eq!(lab.state.runner(starting).unwrap().on_disconnect, Keep);
            assert_eq!(lab.fence(a, u64::MAX, &[starting]).unwrap_err().code, Code::NotCoverable);
        }
    }

    #[test]
    fn p11_a_runner_that_cannot_be_killed_reliably_is_not_covered() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let (runner, epoch) = lab.place_runner(a, Stop, false);
        let mut observation = lab.build_observation(runner, epoch, 1, RunnerState::Running);
        observation.kill_mechanism = KillMechanism::Weak;
        lab.report(a, vec![observation]).unwrap();
        assert_eq!(lab.fence(a, u64::MAX, &[runner]).unwrap_err().code, Code::NotCoverable);
    }

    #[test]
    fn p15_a_runner_with_unkillable_processes_is_not_covered() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let (runner, epoch) = lab.place_runner(a, Stop, true);
        let mut exited = lab.build_observation(runner, epoch, 2, RunnerState::Terminated);
        exited.exit = Some(crate::Exit { leftovers: vec!["7 sh".into()], ..crate::Exit::default() });
        lab.report(a, vec![exited]).unwrap();
        assert_eq!(lab.fence(a, u64::MAX, &[runner]).unwrap_err().code, Code::NotCoverable);
    }

    #[test]
    fn p15_a_runner_killed_by_force_on_an_unreachable_host_can_be_restarted_after_a_fence() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let (runner, _) = lab.place_runner(a, Stop, true);
        lab.mark_unreachable(a).unwrap();
        let force = true;
        lab.kill(&[runner], force).unwrap();
        lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.settled), (RunnerState::Failed, true));
        lab.restart(runner).unwrap();
    }

    #[test]
    fn a_fence_needs_a_valid_number_of_runners_and_a_host_that_has_connected() {
        let (mut lab, a, _) = lab_with_two_hosts();
        assert_eq!(lab.fence(a, u64::MAX, &[]).unwrap_err().code, Code::TooMany);
        let many: Vec<_> = (0..=DEAD_RUNNERS_PER_ENTRY_MAX).map(|_| lab.fresh_runner_id()).collect();
        assert_eq!(lab.fence(a, u64::MAX, &many).unwrap_err().code, Code::TooMany);
        let unknown_runner = lab.fresh_runner_id();
        // A host that has never connected has no host epoch.
        let never_connected = lab.join_host("c", 1);
        assert_eq!(lab.fence(never_connected, 1, &[unknown_runner]).unwrap_err().code, Code::Fenced);
    }
}

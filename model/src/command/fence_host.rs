//! The replicated command `FenceHost` declares runners on a silent host dead, so that they may start elsewhere. The fence is said to cover
//! them (rule P7 in docs/protocol.md). A host shows that it is alive by renewing its lease. The leader proposes the fence once the host
//! has not done so for the length of the runners' holds.
//!
//! A runner's hold is how long it may keep running while its host has no contact with the leader. When its host loses contact, a `stop`
//! runner stops and may start elsewhere, while a `keep` runner runs on and is never replaced. A shim is the process on a host that
//! supervises one runner and kills it at its deadline. An epoch is one start of a runner. A host epoch is the period from a host's
//! admission until it reboots or is fenced.

use super::host_unreachable::mark_unreachable;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::{HostRecord, HostState, LeaseBound};
use crate::id::{Epoch, HostId};
use crate::lease::{hold_ms, waited_enough, why_not_coverable};
use crate::lifecycle::{HOST_FENCED, close_epoch};
use crate::limits::COVERED_MAX;
use crate::reply::{Code, Covered, RefusedCoverage, Rejected, Reply};
use crate::tx::Tx;

/// Ends the host epoch and covers the listed runners. Runners with longer holds are covered by later entries, which name the same host
/// epoch although it has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceHost {
    pub host: HostId,
    pub host_epoch: Epoch,
    /// How long the leader has had no renewal from this host, measured by its own clock and within its term.
    pub waited_ms: u64,
    pub runners: Vec<Covered>,
}

impl CommandHandler for FenceHost {
    const NAME: &'static str = "fence_host";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_runner_count(&self.runners)?;
        let host = self.fenceable(tx)?;
        let (covered, refused) = self.partition_runners(tx);
        if covered.is_empty() {
            let why = refused.first().map_or("", |first| first.reason.as_str());
            let message =
                format!("host {} was not fenced: none of its runners may be covered ({why})", host.name);
            return Err(Rejected::new(Code::NotCoverable, message, "the leader looks again by itself"));
        }
        end_host_epoch(tx, host, &covered);
        for named in &covered {
            self.cover(tx, *named);
        }
        Ok(Success::done(Reply::Fenced { covered, refused }))
    }
}

impl FenceHost {
    /// The host, if this host epoch is its current or most recently ended one, and its shims are known to enforce deadlines.
    fn fenceable(&self, tx: &Tx<'_>) -> Result<HostRecord, Rejected> {
        // A removed host is accepted too, because its `stop` runners also end by a fence (rule P18).
        let Some(host) = tx.state().host(self.host).cloned() else {
            return Err(Rejected::new(Code::HostNotFound, format!("there is no host {}", self.host), ""));
        };
        // `fenced` is the host epoch that ended last.
        if host.host_epoch.or(host.fenced) != Some(self.host_epoch) {
            let message = format!("host {} does not hold host epoch {} any more", host.name, self.host_epoch);
            return Err(Rejected::new(Code::Fenced, message, "the leader looks again by itself"));
        }
        // A host is `unlisted` from a recovery of the cluster until it has reported all its runners.
        if host.lease.bound != LeaseBound::Bounded || host.unlisted {
            let message = format!("host {} cannot be fenced: its runners may have no deadline", host.name);
            let next = "wait for it, or declare it dead with `stratavore hosts declare-dead`";
            return Err(Rejected::new(Code::LeaseUnbounded, message, next));
        }
        Ok(host)
    }

    /// Splits the listed runners into those that may be covered and those that may not. Duplicates of covered ones are dropped.
    fn partition_runners(&self, tx: &Tx<'_>) -> (Vec<Covered>, Vec<RefusedCoverage>) {
        let (mut covered, mut refused) = (Vec::new(), Vec::new());
        for named in &self.runners {
            match self.why_refused(tx, named) {
                None if covered.contains(named) => {}
                None => covered.push(*named),
                Some(reason) => {
                    refused.push(RefusedCoverage { runner: named.runner, reason: reason.to_owned() });
                }
            }
        }
        (covered, refused)
    }

    fn why_refused(&self, tx: &Tx<'_>, named: &Covered) -> Option<&'static str> {
        let state = tx.state();
        let runner = state.runner(named.runner);
        let Some(runner) = runner.filter(|r| r.epoch == Some(named.epoch) && r.host == Some(self.host))
        else {
            return Some("not_current");
        };
        let too_early = || (!waited_enough(hold_ms(state, runner), self.waited_ms)).then_some("too_early");
        why_not_coverable(state, runner).or_else(too_early)
    }

    fn cover(&self, tx: &mut Tx<'_>, named: Covered) {
        let Some(runner) = tx.state().runner(named.runner).cloned() else { return };
        tx.runner_event(EventKind::RunnerFenced, &runner, HOST_FENCED);
        close_epoch(tx, runner, HOST_FENCED);
    }
}

/// Records the covered epochs in the host's row, so that the host is not admitted again while it runs one of them (rule P3). Also ends
/// the host epoch, unless an earlier fence has.
pub(super) fn end_host_epoch(tx: &mut Tx<'_>, mut host: HostRecord, covered: &[Covered]) {
    let id = host.id;
    host.covered.extend(covered.iter().map(|named| (named.runner, named.epoch)));
    let ended = host.host_epoch.take();
    if let Some(ended) = ended {
        host.fenced = Some(ended);
        tx.host_event(EventKind::HostFenced, &host, &ended.to_string());
    }
    let was_ready = host.state == HostState::Ready;
    tx.put_host(host);
    if was_ready && let Some(host) = tx.state().host(id).cloned() {
        mark_unreachable(tx, host);
    }
}

/// Checks the number of epochs that one entry names.
pub(super) fn check_runner_count(runners: &[Covered]) -> Result<(), Rejected> {
    if runners.is_empty() || runners.len() > COVERED_MAX {
        let message = format!("{} runners is not between 1 and {COVERED_MAX}", runners.len());
        return Err(Rejected::new(Code::TooMany, message, "send several entries"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::lab::{HOLD_NOT_WAITED, HOLD_WAITED, LEASE_WAITED, Lab};
    use crate::query::{coverable, desired};
    use crate::{Command, Fence, Lost, RunnerId, RunnerState, ShownState};

    fn lab() -> (Lab, HostId, HostId) {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        (lab, a, b)
    }

    /// Applies a fence, and returns the reason for each runner that it did not cover.
    fn reasons(lab: &mut Lab, host: HostId, waited_ms: u64, runners: &[RunnerId]) -> Vec<String> {
        let fence = Command::FenceHost(lab.fence_command(host, waited_ms, runners));
        match lab.system(fence).unwrap() {
            Reply::Fenced { refused, .. } => refused.into_iter().map(|named| named.reason).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn p7_a_fence_ends_the_host_epoch_and_its_stop_runners_are_queued_again() {
        let (mut lab, a, b) = lab();
        let (runner, first) = lab.placed(a, Stop, true);
        let host_epoch = lab.state.host(a).unwrap().host_epoch;
        assert_eq!(coverable(&lab.state, a).len(), 1);
        assert_eq!(lab.fence(a, HOLD_WAITED, &[runner]).unwrap(), [runner]);
        let host = lab.state.host(a).unwrap();
        assert_eq!((host.host_epoch, host.fenced, host.state), (None, host_epoch, HostState::Unreachable));
        assert_eq!(host.covered.get(&runner), Some(&first));
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.shown_state(), record.admitted, record.restarts), (ShownState::Pending, true, 1));
        let second = lab.assign(runner, b).unwrap();
        assert!(second > first);
        for kind in [EventKind::HostFenced, EventKind::RunnerFenced, EventKind::RunnerRestarted] {
            assert_eq!(lab.events_of(kind), 1, "{kind}");
        }
    }

    #[test]
    fn p7_no_runner_is_covered_before_its_hold_has_passed() {
        let (mut lab, a, _) = lab();
        let (runner, _) = lab.placed(a, Stop, true);
        assert_eq!(lab.fence(a, HOLD_NOT_WAITED, &[runner]).unwrap_err().code, Code::NotCoverable);
        assert!(lab.state.host(a).unwrap().host_epoch.is_some(), "nothing was covered, nothing ended");
        lab.fence(a, HOLD_WAITED, &[runner]).unwrap();
    }

    #[test]
    fn p2_a_fence_covers_the_present_epoch_on_this_host_and_no_other() {
        let (mut lab, a, b) = lab();
        let (runner, _) = lab.placed(a, Stop, true);
        let (elsewhere, _) = lab.placed(b, Stop, true);
        let mut fence = lab.fence_command(a, HOLD_WAITED, &[runner]);
        fence.runners[0].epoch.index -= 1;
        assert_eq!(lab.system(Command::FenceHost(fence)).unwrap_err().code, Code::NotCoverable);
        assert_eq!(lab.fence(a, HOLD_WAITED, &[elsewhere]).unwrap_err().code, Code::NotCoverable);
        assert_eq!(
            lab.fence(a, HOLD_WAITED, &[runner, runner]).unwrap(),
            [runner],
            "named twice, ended once"
        );
    }

    #[test]
    fn p7_later_holds_are_covered_under_the_same_ended_host_epoch() {
        let (mut lab, a, _) = lab();
        let (short, _) = lab.placed(a, Keep, false);
        let (long, _) = lab.placed(a, Stop, true);
        assert_eq!(reasons(&mut lab, a, LEASE_WAITED, &[short, long]), ["too_early"]);
        let record = lab.state.runner(long).unwrap();
        assert_eq!((record.lost, record.state), (Some(Lost::HostUnreachable), RunnerState::Running));
        assert_eq!(lab.state.host_load(a).runners, 1, "the one that is not covered keeps its room");
        lab.fence(a, HOLD_WAITED, &[long]).unwrap();
        assert_eq!(lab.events_of(EventKind::HostFenced), 1);
        assert_eq!(lab.state.host(a).unwrap().covered.len(), 2);
    }

    #[test]
    fn p7_a_fence_of_another_term_or_of_none_is_refused() {
        let (mut lab, a, _) = lab();
        let (runner, _) = lab.placed(a, Stop, true);
        lab.entry_term = Some(lab.term - 1);
        assert_eq!(lab.fence(a, HOLD_WAITED, &[runner]).unwrap_err().code, Code::StaleTerm);
        let command = Command::FenceHost(lab.fence_command(a, HOLD_WAITED, &[runner]));
        let entry =
            crate::Entry { actor: crate::Actor::System, request_id: None, at: lab.now, term: None, command };
        let refused = lab.apply_entry(&entry).reply;
        assert_eq!(refused.rejected().unwrap().code, Code::StaleTerm);
    }

    #[test]
    fn p3_a_fence_of_an_older_host_epoch_is_refused() {
        let (mut lab, a, _) = lab();
        let old = lab.state.host(a).unwrap().host_epoch.unwrap();
        lab.connect(a, "boot-a2", 2, vec![]);
        let (runner, _) = lab.placed(a, Stop, true);
        let fence = FenceHost { host_epoch: old, ..lab.fence_command(a, HOLD_WAITED, &[runner]) };
        assert_eq!(lab.system(Command::FenceHost(fence)).unwrap_err().code, Code::Fenced);
    }

    #[test]
    fn p3_a_fenced_host_is_refused_until_it_reconnects() {
        let (mut lab, a, _) = lab();
        let (runner, epoch) = lab.placed(a, Stop, true);
        let host_epoch = lab.state.host(a).unwrap().host_epoch.unwrap();
        lab.fence(a, HOLD_WAITED, &[runner]).unwrap();
        let observations = vec![lab.observed(runner, epoch, 2, RunnerState::Running)];
        let report = crate::command::Report { host_epoch, ..lab.report_command(a, observations) };
        assert_eq!(lab.as_host(a, Command::Report(report)).unwrap_err().code, Code::Fenced);
        let renewed = Command::HostReachable(crate::command::HostReachable { host: a, host_epoch });
        assert_eq!(lab.system(renewed).unwrap_err().code, Code::Fenced);
        assert_eq!(lab.assign(runner, a).unwrap_err(), "not_ready");
    }

    #[test]
    fn p9_keep_runners_are_never_covered_and_keep_epoch_and_room() {
        let (mut lab, a, _) = lab();
        let (kept, epoch) = lab.placed(a, Keep, true);
        let (stopped, _) = lab.placed(a, Stop, true);
        assert_eq!(lab.fence(a, u64::MAX, &[kept]).unwrap_err().code, Code::NotCoverable);
        assert_eq!(reasons(&mut lab, a, u64::MAX, &[kept, stopped]), ["keep"]);
        let record = lab.state.runner(kept).unwrap();
        assert_eq!((record.epoch, record.shown_state()), (Some(epoch), ShownState::Lost));
        assert_eq!(lab.state.host_load(a).runners, 1);
        // The `keep` runner continues when the host reconnects and gets a new host epoch (rule P3).
        lab.connect(a, "boot-a", 2, vec![lab.observed(kept, epoch, 1, RunnerState::Running)]);
        let record = lab.state.runner(kept).unwrap();
        assert_eq!((record.epoch, record.shown_state()), (Some(epoch), ShownState::Running));
    }

    #[test]
    fn p9_a_covered_runner_that_was_to_stop_ends() {
        let (mut lab, a, _) = lab();
        let (runner, _) = lab.placed(a, Stop, true);
        lab.kill(&[runner], false).unwrap();
        lab.fence(a, HOLD_WAITED, &[runner]).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.reason.as_str()), (RunnerState::Failed, "host_fenced"));
        assert!(record.settled && desired(&lab.state, a).is_empty());
    }

    #[test]
    fn p10_until_it_is_known_to_run_every_runner_counts_as_stop_with_a_lease() {
        let (mut lab, a, _) = lab();
        let (runner, _) = lab.placed(a, Keep, false);
        assert_eq!(coverable(&lab.state, a)[0].hold_ms, 15_000);
        assert_eq!(lab.fence(a, LEASE_WAITED - 1, &[runner]).unwrap_err().code, Code::NotCoverable);
        lab.fence(a, LEASE_WAITED, &[runner]).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Pending);
    }

    #[test]
    fn p11_on_a_host_that_cannot_fence_everything_is_kept() {
        let (mut lab, a, _) = lab();
        for fence in [Fence::Weak, Fence::Unknown] {
            let connection = lab.state.host(a).unwrap().connection + 1;
            let mut connect = lab.connect_command(a, "boot-a", connection, None, vec![]);
            connect.facts.fence = fence;
            lab.as_host(a, Command::HostConnect(connect)).unwrap();
            let (starting, _) = lab.placed(a, Stop, false);
            assert_eq!(lab.state.runner(starting).unwrap().on_disconnect, Keep);
            assert_eq!(lab.fence(a, u64::MAX, &[starting]).unwrap_err().code, Code::NotCoverable);
        }
    }

    #[test]
    fn p11_a_runner_whose_own_fence_is_weak_is_kept() {
        let (mut lab, a, _) = lab();
        let (runner, epoch) = lab.placed(a, Stop, false);
        let mut weak = lab.observed(runner, epoch, 1, RunnerState::Running);
        weak.fence = Fence::Weak;
        lab.report(a, vec![weak]).unwrap();
        assert_eq!(lab.fence(a, u64::MAX, &[runner]).unwrap_err().code, Code::NotCoverable);
    }

    #[test]
    fn p15_a_runner_with_unkillable_processes_is_not_covered() {
        let (mut lab, a, _) = lab();
        let (runner, epoch) = lab.placed(a, Stop, true);
        let mut exited = lab.observed(runner, epoch, 2, RunnerState::Terminated);
        exited.exit = Some(crate::Exit { leftovers: vec!["7 sh".into()], ..crate::Exit::default() });
        lab.report(a, vec![exited]).unwrap();
        assert_eq!(lab.fence(a, u64::MAX, &[runner]).unwrap_err().code, Code::NotCoverable);
    }

    #[test]
    fn p15_a_fence_settles_what_was_closed_while_lost() {
        let (mut lab, a, _) = lab();
        let (runner, _) = lab.placed(a, Stop, true);
        lab.unreachable(a).unwrap();
        lab.kill(&[runner], true).unwrap();
        lab.fence(a, HOLD_WAITED, &[runner]).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.settled), (RunnerState::Failed, true));
        lab.restart(runner).unwrap();
    }

    #[test]
    fn a_fence_must_name_at_least_one_runner_and_not_too_many() {
        let (mut lab, a, _) = lab();
        assert_eq!(lab.fence(a, u64::MAX, &[]).unwrap_err().code, Code::TooMany);
        let many: Vec<_> = (0..=COVERED_MAX).map(|_| lab.fresh_runner_id()).collect();
        assert_eq!(lab.fence(a, u64::MAX, &many).unwrap_err().code, Code::TooMany);
        let unknown_runner = lab.fresh_runner_id();
        // A host that has never connected has no host epoch.
        let never_connected = lab.join_host("c", 1);
        assert_eq!(lab.fence(never_connected, 1, &[unknown_runner]).unwrap_err().code, Code::Fenced);
    }
}

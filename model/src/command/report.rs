//! The replicated command `Report` applies a host's observations of its runners.
//!
//! A host that seems to have rebooted might be a clone, with the original machine still running. Runners from before the reboot
//! are therefore only marked as belonging to an earlier boot (`run_details.boot`). They count as ended once the original machine
//! has been silent for long enough.

use std::sync::Arc;

use crate::apply::reply::{Code, ObservedKey, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::lease::{hold_at_placement, policy_at_placement};
use crate::host::{HostRecord, HostState, KillMechanism};
use crate::id::{Epoch, HostId, RunnerId};
use crate::identity::Actor;
use crate::limits::truncate_text;
use crate::migration::{OldRule, first_ends};
use crate::runner::end::{self, EndDecision};
use crate::runner::lifecycle::{
    self, DECLARED_DEAD, EpochEnd, HOST_FENCED, HOST_REBOOTED, clear_lost, end_epoch,
};
use crate::runner::restart::PastStart;
use crate::runner::{Exit, LostReason, RunDetails, RunnerRecord, RunnerState};
use crate::time::Millis;

/// The most observations in one report. The host agent splits more than this into several reports.
pub const OBSERVATIONS_MAX: usize = 4096;

/// One runner as its host sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    pub runner: RunnerId,
    pub epoch: Epoch,
    /// The revision: a higher one is newer within the epoch. The shim counts from 1; 0 means that it has not reported yet.
    pub rev: u64,
    /// The runner's state, which is never `Pending`.
    pub state: RunnerState,
    /// 0 until the process has started.
    pub pid: u32,
    /// Set if `state` is `Terminated` or `Failed`.
    pub exit: Option<Exit>,
    pub reason: String,
    pub started_at: Option<Millis>,
    /// The mechanism by which the host kills the runner's whole process tree.
    pub kill_mechanism: KillMechanism,
    /// In a hello: the hold of a runner that stops without contact. 0 if it keeps running, or if its host does not say.
    pub stops_after_ms: u64,
}

/// What one host has observed since its last report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    pub host: HostId,
    pub host_epoch: Epoch,
    /// The number of the connection on which the report was sent. The host agent numbers its connections.
    pub connection: u64,
    pub observations: Vec<Observation>,
}

impl CommandHandler for Report {
    const NAME: &'static str = "report";
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_observation_count(self.observations.len())?;
        let host = require_member_host(tx, self.host)?;
        if host.host_epoch != Some(self.host_epoch) {
            let message = format!("host epoch {} has ended", self.host_epoch);
            // A host begins a new host epoch by connecting again and listing all its runners.
            return Err(Rejected::new(Code::Fenced, message, "connect again with a full list"));
        }
        if host.connection != self.connection {
            let message = format!("connection {} is not the newest, {}", self.connection, host.connection);
            return Err(Rejected::new(Code::StaleConnection, message, "use the newest connection"));
        }
        let mut acknowledged = Vec::with_capacity(self.observations.len());
        for observation in &self.observations {
            if apply_observation(tx, self.host, observation) == ObserveResult::Acknowledge {
                acknowledged.push(observation.key());
            }
        }
        Ok(Success::done(Reply::Observed { acknowledged }))
    }
}

impl Observation {
    pub(crate) const fn key(&self) -> ObservedKey {
        ObservedKey { runner: self.runner, epoch: self.epoch, rev: self.rev }
    }
}

pub(super) fn check_observation_count(count: usize) -> Result<(), Rejected> {
    if count <= OBSERVATIONS_MAX {
        return Ok(());
    }
    let message = format!("{count} observations exceed the limit of {OBSERVATIONS_MAX}");
    Err(Rejected::new(Code::TooMany, message, "send them in several reports"))
}

pub(super) fn require_member_host(tx: &Tx<'_>, id: HostId) -> Result<HostRecord, Rejected> {
    match tx.state().host(id) {
        None => Err(Rejected::new(Code::HostNotFound, format!("there is no host {id}"), "")),
        Some(host) if host.state == HostState::Removed => {
            let message = format!("host {} was removed", host.name);
            Err(Rejected::new(Code::HostRemoved, message, "join again with a new token"))
        }
        Some(host) => Ok(host.clone()),
    }
}

/// Whether to acknowledge an observation to the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObserveResult {
    /// The observation was applied, or is stale and no longer needed.
    Acknowledge,
    /// Do not acknowledge: the cluster does not know the runner, and the runner has not ended (rule P14 in docs/internals/protocol.md).
    UnknownRunner,
}

/// Applies one observation. Stale ones are ignored (rules P2, P15), except as described at `correct_assumed_end`.
pub(super) fn apply_observation(tx: &mut Tx<'_>, host: HostId, observation: &Observation) -> ObserveResult {
    let is_old = tx.state().has_old_rule(OldRule::FirstEnds);
    if let Some(exit) = observation.exit.as_ref().filter(|exit| is_old && !exit.detail.is_empty()) {
        let exit = Some(Exit { detail: String::new(), ..exit.clone() });
        return apply_observation(tx, host, &Observation { exit, ..observation.clone() });
    }
    let has_ended = observation.state.is_ended();
    let Some(runner) = tx.state().runner(observation.runner).cloned() else {
        return if has_ended { ObserveResult::Acknowledge } else { ObserveResult::UnknownRunner };
    };
    if runner.epoch != Some(observation.epoch) || runner.host != Some(host) {
        if has_ended && !is_old {
            correct_assumed_end(tx, host, runner, observation);
        }
        return ObserveResult::Acknowledge;
    }
    if has_ended && is_only_due_to_reboot(tx, host, &runner, observation) {
        if is_old && runner.is_live() {
            first_ends::end_by_reboot(tx, runner);
        }
        return ObserveResult::Acknowledge;
    }
    if !runner.is_live() {
        apply_to_ended_runner(tx, runner, observation);
        return ObserveResult::Acknowledge;
    }
    if observation.rev < runner.rev {
        return ObserveResult::Acknowledge;
    }
    let mut runner = clear_lost_mark(tx, host, runner, observation);
    // Until the shim reports, the revision stays at 0. An equal revision therefore counts as newer if it is 0.
    if observation.rev > runner.rev || runner.rev == 0 {
        runner.lost = runner.lost.filter(|_| !has_ended);
        apply_to_live_runner(tx, runner, observation);
    }
    ObserveResult::Acknowledge
}

/// Clears the `lost` field of a runner that its host has reported (rule P15). The runner stays lost if the host is marked as
/// unreachable, because the report might have been sent before the leader lost contact with the host.
fn clear_lost_mark(
    tx: &mut Tx<'_>,
    host: HostId,
    runner: RunnerRecord,
    observation: &Observation,
) -> RunnerRecord {
    let is_unreachable = tx.state().host(host).is_some_and(|host| host.state == HostState::Unreachable);
    if is_unreachable && !tx.state().has_old_rule(OldRule::FirstEnds) {
        // Keep `HostRebooted`, because the cluster is still waiting to confirm the reboot.
        let lost = runner
            .lost
            .filter(|lost| *lost == LostReason::HostRebooted)
            .or(Some(LostReason::HostUnreachable));
        let runner = RunnerRecord { lost, ..runner };
        tx.put_runner(runner.clone());
        return runner;
    }
    // A running process shows that the runner's machine has not rebooted, so the mark of an earlier boot is removed (rule P8).
    let has_process = observation.rev > 0 && !observation.state.is_ended();
    let boot = runner.run_details.boot.filter(|_| !has_process);
    let found = RunnerRecord { run_details: RunDetails { boot, ..runner.run_details }, ..runner };
    clear_lost(tx, found.clone());
    let found = RunnerRecord { lost: None, ..found };
    if boot != runner.run_details.boot {
        tx.put_runner(found.clone());
    }
    found
}

/// Whether the reported end follows only from an apparent reboot. Such a report does not prove that the runner ended (rule P8).
fn is_only_due_to_reboot(
    tx: &Tx<'_>,
    host: HostId,
    runner: &RunnerRecord,
    observation: &Observation,
) -> bool {
    let exit_reason = observation.exit.as_ref().map(|exit| exit.reason.as_str());
    let has_reason = |reason: &str| observation.reason == reason || exit_reason == Some(reason);
    if tx.state().has_old_rule(OldRule::FirstHellos) {
        let reboot = tx.state().host(host).and_then(|host| host.rebooted);
        return has_reason(HOST_REBOOTED) && reboot.is_some_and(|reboot| observation.epoch < reboot.at);
    }
    runner.run_details.boot.is_some() && [HOST_REBOOTED, NOT_WANTED, SHIM_LOST].into_iter().any(has_reason)
}

/// The reason that a host reports for a runner that the cluster told it to remove, such as a runner from before an apparent reboot.
const NOT_WANTED: &str = "not_wanted";

/// The reason that a host reports if it cannot find a runner's shim. A clone reports it, as it has none of the original's processes.
const SHIM_LOST: &str = "shim_lost";

/// Settles a runner that has already ended, or records which of its processes are left (rule P15).
fn apply_to_ended_runner(tx: &mut Tx<'_>, runner: RunnerRecord, observation: &Observation) {
    if runner.settled || !observation.state.is_ended() || observation.rev < runner.rev {
        return;
    }
    let no_leftovers = observation.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
    let exit = observation.exit.as_ref().map(|exit| Arc::new(truncate_exit(exit)));
    let exit = exit.or_else(|| runner.exit.clone());
    if no_leftovers {
        let runner = RunnerRecord { exit, rev: observation.rev, ..runner };
        if tx.state().has_old_rule(OldRule::FirstEnds) {
            first_ends::settle_late(tx, RunnerRecord { settled: true, ..runner });
        } else {
            lifecycle::settle(tx, runner);
        }
    } else if exit != runner.exit {
        tx.put_runner(RunnerRecord { exit, rev: observation.rev, ..runner });
    }
}

/// Handles a late report of how an epoch really ended. The cluster had assumed that the runner died with its host, and had queued
/// it for a restart. If the runner is still queued, the reported end replaces the assumed one, unless the queued restart is correct
/// anyway: the runner left no processes behind, and would also be restarted after the reported end.
fn correct_assumed_end(tx: &mut Tx<'_>, host: HostId, runner: RunnerRecord, observation: &Observation) {
    let is_requeued = runner.state == RunnerState::Pending
        && runner.retry.as_ref().is_some_and(|retry| retry.involuntary_restarts > 0);
    let is_assumed_end = |last: &&PastStart| {
        let assumed = [HOST_FENCED, HOST_REBOOTED, DECLARED_DEAD].contains(&last.exit.reason.as_str());
        assumed && last.host == host && last.epoch == observation.epoch
    };
    let last_start = runner.earlier.last().filter(|_| is_requeued);
    let Some(last) = last_start.filter(is_assumed_end).cloned() else { return };
    let mut earlier_starts = runner.earlier.clone();
    earlier_starts.pop();
    let policy_at_start = tx.state().host(host).map(|host| policy_at_placement(tx.state(), &runner, host));
    // Rebuild the record as it was while the epoch ran. `on_disconnect` says whether the runner is stopped when its host loses
    // contact with the leader, and `hold_ms` says after how long. Both were reset when the runner was queued.
    let before_end = RunnerRecord {
        state: RunnerState::Running,
        epoch: Some(last.epoch),
        host: Some(last.host),
        on_disconnect: policy_at_start.unwrap_or(runner.on_disconnect),
        hold_ms: hold_at_placement(tx.state(), &runner.spec),
        rev: observation.rev,
        started_at: observation.started_at,
        earlier: earlier_starts,
        ..runner
    };
    let reported_end = extract_end(observation);
    let no_leftovers = reported_end.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
    let would_restart =
        matches!(end::decide(tx.state(), &before_end, &reported_end), EndDecision::Restarts { .. });
    if !(would_restart && no_leftovers) {
        end_epoch(tx, before_end, reported_end);
    }
}

fn extract_end(observation: &Observation) -> EpochEnd {
    let exit = observation.exit.as_ref().map(truncate_exit);
    let reason = match &exit {
        Some(exit) if observation.reason.is_empty() => exit.reason.clone(),
        _ => truncate_text(&observation.reason),
    };
    // Despite `settled: true`, `lifecycle::record_end` leaves the runner unsettled if `exit` lists leftover processes.
    EpochEnd { state: observation.state, exit, reason, settled: true }
}

/// Applies a newer observation to a live runner, unless the change of state is not allowed.
fn apply_to_live_runner(tx: &mut Tx<'_>, mut runner: RunnerRecord, observation: &Observation) {
    let (from, to) = (runner.state, observation.state);
    if from != to && !from.can_become(to) {
        return;
    }
    runner.rev = observation.rev;
    if observation.pid != 0 {
        runner.pid = observation.pid;
    }
    if observation.kill_mechanism != KillMechanism::Unknown {
        runner.kill_mechanism = observation.kill_mechanism;
    }
    let is_old = tx.state().has_old_rule(OldRule::FirstEnds);
    let started_at =
        observation.started_at.map(|at| if is_old { at } else { clamp_start_time(at, &runner, tx.now()) });
    runner.started_at = started_at.or(runner.started_at);
    // A host sends only its newest observation, so a runner that ran briefly can go straight from `Starting` to its end.
    let has_just_started = from == RunnerState::Starting && to != from && runner.started_at.is_some();
    if has_just_started {
        tx.emit_runner_event(EventKind::RunnerStarted, &runner, "");
    }
    if to.is_ended() {
        let reported_end = extract_end(observation);
        if is_old {
            return first_ends::end_as_reported(tx, runner, reported_end);
        }
        if has_just_started {
            // `end_epoch` must see that the runner ran. After a failure of the host, a runner that was launched with
            // `--on-disconnect keep` is restarted only if it never ran.
            runner.state = RunnerState::Running;
        }
        return end_epoch(tx, runner, reported_end);
    }
    runner.state = to;
    runner.reason = truncate_text(&observation.reason);
    let kind = match (from, to) {
        (RunnerState::Starting, RunnerState::Running | RunnerState::Paused) if !has_just_started => {
            Some(EventKind::RunnerStarted)
        }
        (RunnerState::Running, RunnerState::Paused) => Some(EventKind::RunnerPaused),
        (RunnerState::Paused, RunnerState::Running) => Some(EventKind::RunnerResumed),
        _ => None,
    };
    if let Some(kind) = kind {
        tx.emit_runner_event(kind, &runner, &runner.reason);
    }
    tx.put_runner(runner);
}

/// Clamps a reported start time to between the runner's creation and now, because a host's clock might be off by days.
fn clamp_start_time(started_at: Millis, runner: &RunnerRecord, now: Millis) -> Millis {
    started_at.max(runner.created_at).min(now)
}

/// The most names of leftover processes that are stored. The list comes from a host, so its length must be limited.
const LEFTOVERS_MAX: usize = 32;

fn truncate_exit(exit: &Exit) -> Exit {
    let leftovers = exit.leftovers.iter().take(LEFTOVERS_MAX).map(|text| truncate_text(text)).collect();
    Exit {
        reason: truncate_text(&exit.reason),
        detail: truncate_text(&exit.detail),
        leftovers,
        ..exit.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::{Command, ShownState};

    fn lab_with_runner() -> (Lab, HostId, RunnerId, Epoch) {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        lab.create_project("web", 1).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        (lab, host, runner, epoch)
    }

    #[test]
    fn reports_track_a_runner_from_start_to_exit() {
        use EventKind::{RunnerPaused, RunnerResumed, RunnerStarted, RunnerStopped};
        let (mut lab, host, runner, epoch) = lab_with_runner();
        lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
        lab.report(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Paused)]).unwrap();
        lab.report(host, vec![lab.build_observation(runner, epoch, 3, RunnerState::Running)]).unwrap();
        let mut exited = lab.build_observation(runner, epoch, 4, RunnerState::Terminated);
        exited.exit = Some(Exit { code: Some(3), reason: "exited".into(), ..Exit::default() });
        let acknowledged = lab.report(host, vec![exited]).unwrap();
        assert_eq!(acknowledged, [ObservedKey { runner, epoch, rev: 4 }]);
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.exit.as_ref().unwrap().code, record.reason.as_str()), (Some(3), "exited"));
        assert_eq!(lab.state.host_load(host).runners, 0);
        for kind in [RunnerStarted, RunnerPaused, RunnerResumed, RunnerStopped] {
            assert_eq!(lab.events_of(kind), 1, "{kind}");
        }
    }

    #[test]
    fn a_runner_first_reported_as_ended_gets_a_start_event_only_if_it_ran() {
        let (mut lab, host, runner, epoch) = lab_with_runner();
        let mut exited = lab.build_observation(runner, epoch, 3, RunnerState::Terminated);
        exited.exit = Some(Exit { code: Some(0), reason: "exited".into(), ..Exit::default() });
        lab.report(host, vec![exited]).unwrap();
        assert_eq!(lab.events_of(EventKind::RunnerStarted), 1);
        let other = lab.launch("web", 1)[0];
        let epoch = lab.assign(other, host).unwrap();
        let mut failed = lab.build_observation(other, epoch, 2, RunnerState::Failed);
        failed.started_at = None;
        failed.exit = Some(Exit { reason: "workdir_missing".into(), ..Exit::default() });
        lab.report(host, vec![failed]).unwrap();
        assert_eq!((lab.events_of(EventKind::RunnerStarted), lab.events_of(EventKind::RunnerFailed)), (1, 1));
    }

    #[test]
    fn p2_stale_observations_change_nothing_but_are_acknowledged() {
        let (mut lab, host, runner, epoch) = lab_with_runner();
        lab.report(host, vec![lab.build_observation(runner, epoch, 5, RunnerState::Running)]).unwrap();
        let before = lab.state.runner(runner).unwrap().clone();
        let old_epoch = Epoch { incarnation: 1, index: epoch.index - 1 };
        let unknown_runner = lab.fresh_runner_id();
        let stale = vec![
            lab.build_observation(runner, epoch, 4, RunnerState::Terminated),
            lab.build_observation(runner, epoch, 5, RunnerState::Terminated),
            lab.build_observation(runner, old_epoch, 9, RunnerState::Terminated),
            lab.build_observation(unknown_runner, old_epoch, 9, RunnerState::Terminated),
        ];
        assert_eq!(lab.report(host, stale).unwrap().len(), 4);
        assert_eq!(*lab.state.runner(runner).unwrap(), before);
    }

    #[test]
    fn p15_a_runner_state_never_goes_backwards_within_an_epoch() {
        let (mut lab, host, runner, epoch) = lab_with_runner();
        lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Stopping)]).unwrap();
        lab.report(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Running)]).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Stopping);
    }

    #[test]
    fn p15_only_an_up_to_date_report_clears_the_lost_mark() {
        let (mut lab, host, runner, epoch) = lab_with_runner();
        lab.report(host, vec![lab.build_observation(runner, epoch, 5, RunnerState::Running)]).unwrap();
        lab.connect(host, "boot-a", 2, vec![]);
        let is_lost = |lab: &Lab| lab.state.runner(runner).unwrap().lost.is_some();
        assert!(is_lost(&lab));
        lab.report(host, vec![lab.build_observation(runner, epoch, 4, RunnerState::Running)]).unwrap();
        assert!(is_lost(&lab), "revision 4 is older than the recorded revision 5");
        lab.report(host, vec![lab.build_observation(runner, epoch, 5, RunnerState::Running)]).unwrap();
        assert!(!is_lost(&lab));
    }

    #[test]
    fn p18_a_report_from_another_host_or_connection_is_refused() {
        let (mut lab, host, runner, epoch) = lab_with_runner();
        let observations = vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)];
        let host_epoch = lab.state.host(host).unwrap().host_epoch.unwrap();
        let mut report = Report { host, host_epoch, connection: 99, observations };
        let refused = lab.as_host(host, Command::Report(report.clone())).unwrap_err();
        assert_eq!(refused.code, Code::StaleConnection);
        report.host_epoch.index -= 1;
        let refused = lab.as_host(host, Command::Report(report.clone())).unwrap_err();
        assert_eq!(refused.code, Code::Fenced);
        let other = lab.add_connected_host("b", 1);
        let refused = lab.as_host(other, Command::Report(report)).unwrap_err();
        assert_eq!(refused.code, Code::NotAllowed);
    }

    #[test]
    fn when_a_runner_ends_the_longest_waiting_runner_takes_its_place_in_the_quota() {
        let (mut lab, host, runner, epoch) = lab_with_runner();
        let waiting = lab.launch("web", 2);
        lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Failed)]).unwrap();
        assert!(lab.state.runner(waiting[0]).unwrap().admitted);
        assert!(!lab.state.runner(waiting[1]).unwrap().admitted);
    }

    #[test]
    fn p15_leftovers_leave_the_runner_unsettled() {
        let (mut lab, host, runner, epoch) = lab_with_runner();
        let mut exited = lab.build_observation(runner, epoch, 1, RunnerState::Terminated);
        exited.exit = Some(Exit { leftovers: vec!["12 sleep".into()], ..Exit::default() });
        lab.report(host, vec![exited]).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.shown_state(), record.settled), (ShownState::Terminated, false));
        assert_eq!(lab.state.host_load(host).runners, 1, "it still counts towards the load");
        lab.report(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
        assert!(lab.state.runner(runner).unwrap().settled);
    }

    #[test]
    fn p15_leftover_processes_of_a_force_killed_runner_are_recorded() {
        let (mut lab, host, runner, epoch) = lab_with_runner();
        lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
        lab.mark_unreachable(host).unwrap();
        lab.kill(&[runner], true).unwrap();
        let mut exited = lab.build_observation(runner, epoch, 2, RunnerState::Terminated);
        exited.exit = Some(Exit { leftovers: vec!["12 sleep".into()], ..Exit::default() });
        lab.report(host, vec![exited]).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.settled), (RunnerState::Failed, false));
        assert_eq!(record.exit.as_ref().unwrap().leftovers, ["12 sleep"]);
        lab.report(host, vec![lab.build_observation(runner, epoch, 3, RunnerState::Terminated)]).unwrap();
        assert!(lab.state.runner(runner).unwrap().settled);
    }
}

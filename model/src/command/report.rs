//! The replicated command `Report` applies a host's observations of its runners: starts, pauses and ends.
//!
//! An *epoch* is one start of a runner. A *shim* is the process on a host that supervises one runner. A runner is *lost* while the cluster
//! cannot tell whether it runs. An ended runner is *settled* once it is proven that none of its processes is left. The leader *fences* a
//! silent host by declaring its runners dead, so that they may start elsewhere. A *host epoch* lasts from a host's admission until it
//! reboots or is fenced. What looks like a reboot may be a clone of the machine, so a runner of an earlier boot is marked (`marks.boot`),
//! and counts as ended only once that boot has stayed silent.
//!
//! Cluster version 6 fixed bugs of the first release. Below it the old behaviour stays, so that old and new nodes apply entries alike.

use std::sync::Arc;

use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::end::{self, Next, version_5};
use crate::event::EventKind;
use crate::host::{Fence, HostRecord, HostState};
use crate::id::{Epoch, HostId, RunnerId};
use crate::identity::Actor;
use crate::lease::{placed_hold, placed_policy};
use crate::lifecycle::{self, DECLARED_DEAD, End, HOST_FENCED, HOST_REBOOTED, clear_lost, end_epoch};
use crate::limits::truncate_text;
use crate::reply::{Code, ObservedKey, Rejected, Reply};
use crate::restart::LastStart;
use crate::runner::{Exit, Lost, Marks, RunnerRecord, RunnerState};
use crate::time::Millis;
use crate::tx::Tx;

/// Maximum observations per entry; an agent with more sends several entries.
pub const OBSERVATIONS_MAX: usize = 4096;

/// One runner as its host sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    pub runner: RunnerId,
    pub epoch: Epoch,
    /// The number of this observation within the epoch. The shim counts from 1, so a higher one is newer.
    pub rev: u64,
    /// The runner's state, which is never `Pending`.
    pub state: RunnerState,
    /// 0 until started.
    pub pid: u32,
    /// Set for terminated and failed.
    pub exit: Option<Exit>,
    pub reason: String,
    pub started_at: Option<Millis>,
    /// The mechanism by which the host kills the runner's whole process tree. It is unrelated to the leader's fencing of a host.
    pub fence: Fence,
}

/// Observations of one host, since its last report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    pub host: HostId,
    pub host_epoch: Epoch,
    /// The number that the agent gave the connection on which it sent the report.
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
        check_count(self.observations.len())?;
        let host = known_host(tx, self.host)?;
        if host.host_epoch != Some(self.host_epoch) {
            let message = format!("host epoch {} has ended", self.host_epoch);
            return Err(Rejected::new(Code::Fenced, message, "connect again with a full list"));
        }
        if host.connection != self.connection {
            let message = format!("connection {} is not the newest, {}", self.connection, host.connection);
            return Err(Rejected::new(Code::StaleConnection, message, "use the newest connection"));
        }
        let mut acknowledged = Vec::with_capacity(self.observations.len());
        for observation in &self.observations {
            if observe(tx, self.host, observation) == ObserveResult::Known {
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

pub(super) fn check_count(count: usize) -> Result<(), Rejected> {
    if count <= OBSERVATIONS_MAX {
        return Ok(());
    }
    let message = format!("{count} observations exceed the limit of {OBSERVATIONS_MAX}");
    Err(Rejected::new(Code::TooMany, message, "send them in several reports"))
}

pub(super) fn known_host(tx: &Tx<'_>, id: HostId) -> Result<HostRecord, Rejected> {
    match tx.state().host(id) {
        None => Err(Rejected::new(Code::HostNotFound, format!("there is no host {id}"), "")),
        Some(host) if host.state == HostState::Removed => {
            let message = format!("host {} was removed", host.name);
            Err(Rejected::new(Code::HostRemoved, message, "join again with a new token"))
        }
        Some(host) => Ok(host.clone()),
    }
}

/// Whether the cluster has recorded an observation or does not need it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObserveResult {
    /// To be acknowledged: applied, or stale and no longer useful.
    Known,
    /// A live runner that the cluster knows nothing about (rule P14 in docs/protocol.md).
    UnknownRunner,
}

/// Applies one observation; it changes nothing unless it is of the current epoch and newer (rules P2, P15).
pub(super) fn observe(tx: &mut Tx<'_>, host: HostId, observation: &Observation) -> ObserveResult {
    let is_version_6 = tx.state().is_at(VERSION_6);
    // Nodes of the first release would drop `detail`, so it is stored only from cluster version 6 on (rule P22).
    if let Some(exit) = observation.exit.as_ref().filter(|exit| !is_version_6 && !exit.detail.is_empty()) {
        let exit = Some(Exit { detail: String::new(), ..exit.clone() });
        return observe(tx, host, &Observation { exit, ..observation.clone() });
    }
    let Some(runner) = tx.state().runner(observation.runner).cloned() else {
        return if observation.state.is_ended() {
            ObserveResult::Known
        } else {
            ObserveResult::UnknownRunner
        };
    };
    if runner.epoch != Some(observation.epoch) || runner.host != Some(host) {
        if is_version_6 && observation.state.is_ended() {
            correct_assumed_end(tx, host, runner, observation);
        }
        return ObserveResult::Known;
    }
    if observation.state.is_ended() && claims_reboot(tx, host, &runner, observation) {
        if !is_version_6 && runner.is_live() {
            version_5::end_by_reboot(tx, runner);
        }
        return ObserveResult::Known;
    }
    if !runner.is_live() {
        settle(tx, runner, observation);
        return ObserveResult::Known;
    }
    if observation.rev < runner.rev {
        return ObserveResult::Known;
    }
    let mut runner = mark_found(tx, host, runner, observation);
    if observation.rev > runner.rev || runner.rev == 0 {
        runner.lost = runner.lost.filter(|_| !observation.state.is_ended());
        advance(tx, runner, observation);
    }
    ObserveResult::Known
}

/// Clears the lost mark of a runner that its host has reported (rule P15). The mark stays if the host is unreachable, since a delayed
/// report must not hide that.
fn mark_found(
    tx: &mut Tx<'_>,
    host: HostId,
    runner: RunnerRecord,
    observation: &Observation,
) -> RunnerRecord {
    let is_unreachable = tx.state().host(host).is_some_and(|host| host.state == HostState::Unreachable);
    if is_unreachable && tx.state().is_at(VERSION_6) {
        // A runner that waits for the silence of an earlier boot keeps waiting.
        let lost = runner.lost.filter(|lost| *lost == Lost::HostRebooted).or(Some(Lost::HostUnreachable));
        let runner = RunnerRecord { lost, ..runner };
        tx.put_runner(runner.clone());
        return runner;
    }
    // A running process shows that the boot that the runner ran under is still alive (rule P8).
    let has_process = observation.rev > 0 && !observation.state.is_ended();
    let boot = runner.marks.boot.filter(|_| !has_process);
    let found = RunnerRecord { marks: Marks { boot, ..runner.marks }, ..runner };
    clear_lost(tx, found.clone());
    let found = RunnerRecord { lost: None, ..found };
    if boot != runner.marks.boot {
        tx.put_runner(found.clone());
    }
    found
}

/// Whether the reported end says no more than that the host has rebooted, which does not prove that the runner has ended (rule P8).
fn claims_reboot(tx: &Tx<'_>, host: HostId, runner: &RunnerRecord, observation: &Observation) -> bool {
    let exit_reason = observation.exit.as_ref().map(|exit| exit.reason.as_str());
    let has_reason = |word: &str| observation.reason == word || exit_reason == Some(word);
    if tx.state().is_at(VERSION_6) {
        return runner.marks.boot.is_some()
            && [HOST_REBOOTED, NOT_WANTED, SHIM_LOST].into_iter().any(has_reason);
    }
    let reboot = tx.state().host(host).and_then(|host| host.rebooted);
    has_reason(HOST_REBOOTED) && reboot.is_some_and(|reboot| observation.epoch < reboot.at)
}

/// The reason that a host reports for an epoch that it was told to remove.
const NOT_WANTED: &str = "not_wanted";

/// The reason that a host reports for an epoch that ran but has left no trace: a clone of the machine sees none of the original's
/// processes.
const SHIM_LOST: &str = "shim_lost";

/// Applies an observation of a runner that has ended but is not settled. It either settles the runner or records which processes are left
/// (rule P15).
fn settle(tx: &mut Tx<'_>, runner: RunnerRecord, observation: &Observation) {
    if runner.settled || !observation.state.is_ended() || observation.rev < runner.rev {
        return;
    }
    let no_leftovers = observation.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
    let exit = observation.exit.as_ref().map(|exit| Arc::new(bounded_exit(exit)));
    let exit = exit.or_else(|| runner.exit.clone());
    if no_leftovers {
        let runner = RunnerRecord { exit, rev: observation.rev, ..runner };
        if tx.state().is_at(VERSION_6) {
            lifecycle::settle(tx, runner);
        } else {
            version_5::settled_late(tx, RunnerRecord { settled: true, ..runner });
        }
    } else if exit != runner.exit {
        tx.put_runner(RunnerRecord { exit, rev: observation.rev, ..runner });
    }
}

/// Handles a late report of how an epoch really ended. The cluster had assumed that the runner died with its host, and has queued it again.
/// If the real end would not restart it, that end replaces the assumption, unless the runner has been placed since.
fn correct_assumed_end(tx: &mut Tx<'_>, host: HostId, runner: RunnerRecord, observation: &Observation) {
    let is_requeued = runner.state == RunnerState::Pending
        && runner.retry.as_ref().is_some_and(|r| r.involuntary_restarts > 0);
    let is_assumed_end = |last: &&LastStart| {
        let assumed = [HOST_FENCED, HOST_REBOOTED, DECLARED_DEAD].contains(&last.exit.reason.as_str());
        assumed && last.host == host && last.epoch == observation.epoch
    };
    let last_start = runner.earlier.last().filter(|_| is_requeued);
    let Some(last) = last_start.filter(is_assumed_end).cloned() else { return };
    let mut earlier = runner.earlier.clone();
    earlier.pop();
    let started_at = observation.started_at;
    let before_end = RunnerRecord {
        state: RunnerState::Running,
        epoch: Some(last.epoch),
        host: Some(last.host),
        on_disconnect: tx
            .state()
            .host(host)
            .map_or(runner.on_disconnect, |host| placed_policy(&runner.spec, host)),
        hold_ms: placed_hold(tx.state(), &runner.spec),
        rev: observation.rev,
        started_at,
        earlier,
        ..runner
    };
    let reported_end = end_of(observation);
    let no_leftovers = reported_end.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
    let would_restart = matches!(end::decide(&before_end, &reported_end, tx.now()), Next::Again { .. });
    if !(would_restart && no_leftovers) {
        end_epoch(tx, before_end, reported_end);
    }
}

/// The end that a host reports.
fn end_of(observation: &Observation) -> End {
    let exit = observation.exit.as_ref().map(bounded_exit);
    let reason = match &exit {
        Some(exit) if observation.reason.is_empty() => exit.reason.clone(),
        _ => truncate_text(&observation.reason),
    };
    End { state: observation.state, exit, reason, settled: true }
}

/// Applies a newer observation to a live runner, unless the change of state is not allowed.
fn advance(tx: &mut Tx<'_>, mut runner: RunnerRecord, observation: &Observation) {
    let (from, to) = (runner.state, observation.state);
    if from != to && !from.may_become(to) {
        return;
    }
    runner.rev = observation.rev;
    if observation.pid != 0 {
        runner.pid = observation.pid;
    }
    if observation.fence != Fence::Unknown {
        runner.fence = observation.fence;
    }
    let is_version_6 = tx.state().is_at(VERSION_6);
    let started_at = observation
        .started_at
        .map(|at| if is_version_6 { clamp_start_time(at, &runner, tx.now()) } else { at });
    runner.started_at = started_at.or(runner.started_at);
    // Reports are coalesced: a short run is first reported at its end, but it did start.
    let has_just_started = from == RunnerState::Starting && to != from && runner.started_at.is_some();
    if has_just_started {
        tx.runner_event(EventKind::RunnerStarted, &runner, "");
    }
    if to.is_ended() {
        let reported_end = end_of(observation);
        if has_just_started && is_version_6 {
            // Only its end was reported, but it did run. That matters for a runner with the disconnect policy `keep`: it is normally never
            // replaced, but it is restarted if it never ran.
            runner.state = RunnerState::Running;
        }
        return if is_version_6 {
            end_epoch(tx, runner, reported_end)
        } else {
            version_5::end_as_reported(tx, runner, reported_end)
        };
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
        tx.runner_event(kind, &runner, &runner.reason);
    }
    tx.put_runner(runner);
}

/// Clamps a reported start time to between the launch and now, because a host's clock may be off by days.
fn clamp_start_time(started_at: Millis, runner: &RunnerRecord, now: Millis) -> Millis {
    started_at.max(runner.created_at).min(now)
}

/// Names of leftover processes are external input; at most this many are kept.
const LEFTOVERS_KEPT: usize = 32;

fn bounded_exit(exit: &Exit) -> Exit {
    let leftovers = exit.leftovers.iter().take(LEFTOVERS_KEPT).map(|text| truncate_text(text)).collect();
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

    fn placed() -> (Lab, HostId, RunnerId, Epoch) {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 1).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        (lab, host, runner, epoch)
    }

    #[test]
    fn a_runner_is_followed_from_start_to_exit() {
        let (mut lab, host, runner, epoch) = placed();
        lab.report(host, vec![lab.observed(runner, epoch, 1, RunnerState::Running)]).unwrap();
        lab.report(host, vec![lab.observed(runner, epoch, 2, RunnerState::Paused)]).unwrap();
        lab.report(host, vec![lab.observed(runner, epoch, 3, RunnerState::Running)]).unwrap();
        let mut exited = lab.observed(runner, epoch, 4, RunnerState::Terminated);
        exited.exit = Some(Exit { code: Some(3), reason: "exited".into(), ..Exit::default() });
        let acknowledged = lab.report(host, vec![exited]).unwrap();
        assert_eq!(acknowledged, [ObservedKey { runner, epoch, rev: 4 }]);
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.exit.as_ref().unwrap().code, record.reason.as_str()), (Some(3), "exited"));
        assert_eq!(lab.state.host_load(host).runners, 0);
        for kind in [
            EventKind::RunnerStarted,
            EventKind::RunnerPaused,
            EventKind::RunnerResumed,
            EventKind::RunnerStopped,
        ] {
            assert_eq!(lab.events_of(kind), 1, "{kind}");
        }
    }

    #[test]
    fn a_first_report_of_an_end_emits_a_start_event_only_if_it_started() {
        let (mut lab, host, runner, epoch) = placed();
        let mut exited = lab.observed(runner, epoch, 3, RunnerState::Terminated);
        exited.exit = Some(Exit { code: Some(0), reason: "exited".into(), ..Exit::default() });
        lab.report(host, vec![exited]).unwrap();
        assert_eq!(lab.events_of(EventKind::RunnerStarted), 1);
        let other = lab.launch("web", 1)[0];
        let epoch = lab.assign(other, host).unwrap();
        let mut failed = lab.observed(other, epoch, 2, RunnerState::Failed);
        failed.started_at = None;
        failed.exit = Some(Exit { reason: "workdir_missing".into(), ..Exit::default() });
        lab.report(host, vec![failed]).unwrap();
        assert_eq!((lab.events_of(EventKind::RunnerStarted), lab.events_of(EventKind::RunnerFailed)), (1, 1));
    }

    #[test]
    fn p2_stale_observations_change_nothing_but_are_acknowledged() {
        let (mut lab, host, runner, epoch) = placed();
        lab.report(host, vec![lab.observed(runner, epoch, 5, RunnerState::Running)]).unwrap();
        let before = lab.state.runner(runner).unwrap().clone();
        let old = Epoch { incarnation: 1, index: epoch.index - 1 };
        let unknown = lab.fresh_runner_id();
        let stale = vec![
            lab.observed(runner, epoch, 4, RunnerState::Terminated),
            lab.observed(runner, epoch, 5, RunnerState::Terminated),
            lab.observed(runner, old, 9, RunnerState::Terminated),
            lab.observed(unknown, old, 9, RunnerState::Terminated),
        ];
        assert_eq!(lab.report(host, stale).unwrap().len(), 4);
        assert_eq!(*lab.state.runner(runner).unwrap(), before);
    }

    #[test]
    fn p15_rank_never_falls_within_an_epoch() {
        let (mut lab, host, runner, epoch) = placed();
        lab.report(host, vec![lab.observed(runner, epoch, 1, RunnerState::Stopping)]).unwrap();
        lab.report(host, vec![lab.observed(runner, epoch, 2, RunnerState::Running)]).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Stopping);
    }

    #[test]
    fn p15_only_an_up_to_date_report_clears_the_lost_mark() {
        let (mut lab, host, runner, epoch) = placed();
        lab.report(host, vec![lab.observed(runner, epoch, 5, RunnerState::Running)]).unwrap();
        lab.connect(host, "boot-a", 2, vec![]);
        let lost = |lab: &Lab| lab.state.runner(runner).unwrap().lost.is_some();
        assert!(lost(&lab));
        lab.report(host, vec![lab.observed(runner, epoch, 4, RunnerState::Running)]).unwrap();
        assert!(lost(&lab), "it was sent before the newest");
        lab.report(host, vec![lab.observed(runner, epoch, 5, RunnerState::Running)]).unwrap();
        assert!(!lost(&lab));
    }

    #[test]
    fn p18_a_report_of_another_host_or_connection_is_refused() {
        let (mut lab, host, runner, epoch) = placed();
        let observations = vec![lab.observed(runner, epoch, 1, RunnerState::Running)];
        let host_epoch = lab.state.host(host).unwrap().host_epoch.unwrap();
        let mut report = Report { host, host_epoch, connection: 99, observations };
        let refused = lab.as_host(host, Command::Report(report.clone())).unwrap_err();
        assert_eq!(refused.code, Code::StaleConnection);
        report.host_epoch.index -= 1;
        let refused = lab.as_host(host, Command::Report(report.clone())).unwrap_err();
        assert_eq!(refused.code, Code::Fenced);
        let other = lab.host("b", 1);
        let refused = lab.as_host(other, Command::Report(report)).unwrap_err();
        assert_eq!(refused.code, Code::NotAllowed);
    }

    #[test]
    fn the_end_frees_a_quota_place_for_the_longest_waiting() {
        let (mut lab, host, runner, epoch) = placed();
        let waiting = lab.launch("web", 2);
        lab.report(host, vec![lab.observed(runner, epoch, 1, RunnerState::Failed)]).unwrap();
        assert!(lab.state.runner(waiting[0]).unwrap().admitted);
        assert!(!lab.state.runner(waiting[1]).unwrap().admitted);
    }

    #[test]
    fn p15_leftovers_leave_the_runner_unsettled() {
        let (mut lab, host, runner, epoch) = placed();
        let mut exited = lab.observed(runner, epoch, 1, RunnerState::Terminated);
        exited.exit = Some(Exit { leftovers: vec!["12 sleep".into()], ..Exit::default() });
        lab.report(host, vec![exited]).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.shown_state(), record.settled), (ShownState::Terminated, false));
        assert_eq!(lab.state.host_load(host).runners, 1, "it still takes room");
        lab.report(host, vec![lab.observed(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
        assert!(lab.state.runner(runner).unwrap().settled);
    }

    #[test]
    fn p15_leftover_processes_of_a_force_killed_runner_are_recorded() {
        let (mut lab, host, runner, epoch) = placed();
        lab.report(host, vec![lab.observed(runner, epoch, 1, RunnerState::Running)]).unwrap();
        lab.unreachable(host).unwrap();
        lab.kill(&[runner], true).unwrap();
        let mut exited = lab.observed(runner, epoch, 2, RunnerState::Terminated);
        exited.exit = Some(Exit { leftovers: vec!["12 sleep".into()], ..Exit::default() });
        lab.report(host, vec![exited]).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.settled), (RunnerState::Failed, false));
        assert_eq!(record.exit.as_ref().unwrap().leftovers, ["12 sleep"]);
        lab.report(host, vec![lab.observed(runner, epoch, 3, RunnerState::Terminated)]).unwrap();
        assert!(lab.state.runner(runner).unwrap().settled);
    }
}

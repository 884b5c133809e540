//! A host's report about its runners.

use std::sync::Arc;

use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::end::{self, Next, before};
use crate::event::EventKind;
use crate::host::{Fence, HostRecord, HostState};
use crate::id::{Epoch, HostId, RunnerId};
use crate::identity::Actor;
use crate::lease::{placed_hold, placed_policy};
use crate::lifecycle::{self, DECLARED_DEAD, End, HOST_FENCED, HOST_REBOOTED, conclude, recover};
use crate::limits::bounded;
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
    /// Counted by the shim, from 1; a higher one is newer.
    pub rev: u64,
    /// Never pending.
    pub state: RunnerState,
    /// 0 until started.
    pub pid: u32,
    /// Set for terminated and failed.
    pub exit: Option<Exit>,
    pub reason: String,
    pub started_at: Option<Millis>,
    pub fence: Fence,
}

/// Observations of one host, since its last report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    pub host: HostId,
    pub host_epoch: Epoch,
    pub connection: u64,
    pub observations: Vec<Observation>,
}

impl Body for Report {
    const NAME: &'static str = "report";
    const WHO: Who = Who::ByContent;

    fn may(&self, actor: &Actor) -> bool {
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
    let message = format!("{count} observations are more than {OBSERVATIONS_MAX}");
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
    /// A live runner that the cluster knows nothing about (P14).
    Stranger,
}

/// Applies one observation; it changes nothing unless it is of the current epoch and newer (P2, P15).
pub(super) fn observe(tx: &mut Tx<'_>, host: HostId, observation: &Observation) -> ObserveResult {
    let revised = tx.state().is_at(REVISED_SINCE);
    // P22: nodes of the first release would not keep it.
    if let Some(exit) = observation.exit.as_ref().filter(|exit| !revised && !exit.detail.is_empty()) {
        let exit = Some(Exit { detail: String::new(), ..exit.clone() });
        return observe(tx, host, &Observation { exit, ..observation.clone() });
    }
    let Some(runner) = tx.state().runner(observation.runner).cloned() else {
        return if observation.state.is_ended() { ObserveResult::Known } else { ObserveResult::Stranger };
    };
    if runner.epoch != Some(observation.epoch) || runner.host != Some(host) {
        if revised && observation.state.is_ended() {
            correct(tx, host, runner, observation);
        }
        return ObserveResult::Known;
    }
    if observation.state.is_ended() && claims_reboot(tx, host, &runner, observation) {
        if !revised && runner.is_live() {
            before::end_by_reboot(tx, runner);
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
    let mut runner = find(tx, host, runner, observation);
    if observation.rev > runner.rev || runner.rev == 0 {
        runner.lost = runner.lost.filter(|_| !observation.state.is_ended());
        advance(tx, runner, observation);
    }
    ObserveResult::Known
}

/// Its host reports the runner, so it is not lost (P15); but a delayed report must not hide that the host is not renewing.
fn find(tx: &mut Tx<'_>, host: HostId, runner: RunnerRecord, observation: &Observation) -> RunnerRecord {
    let silent = tx.state().host(host).is_some_and(|host| host.state == HostState::Unreachable);
    if silent && tx.state().is_at(REVISED_SINCE) {
        // A runner that waits for the silence of an earlier boot keeps waiting.
        let lost = runner.lost.filter(|lost| *lost == Lost::HostRebooted).or(Some(Lost::HostUnreachable));
        let runner = RunnerRecord { lost, ..runner };
        tx.put_runner(runner.clone());
        return runner;
    }
    // P8: a running process shows that its own boot is back.
    let lives = observation.rev > 0 && !observation.state.is_ended();
    let boot = runner.marks.boot.filter(|_| !lives);
    let found = RunnerRecord { marks: Marks { boot, ..runner.marks }, ..runner };
    recover(tx, found.clone());
    let found = RunnerRecord { lost: None, ..found };
    if boot != runner.marks.boot {
        tx.put_runner(found.clone());
    }
    found
}

/// P8: about an epoch of an earlier boot, the host only knows that it has rebooted.
fn claims_reboot(tx: &Tx<'_>, host: HostId, runner: &RunnerRecord, observation: &Observation) -> bool {
    let exit = observation.exit.as_ref().map(|exit| exit.reason.as_str());
    let says = |word: &str| observation.reason == word || exit == Some(word);
    if tx.state().is_at(REVISED_SINCE) {
        return runner.marks.boot.is_some() && [HOST_REBOOTED, NOT_WANTED, SHIM_LOST].into_iter().any(says);
    }
    let reboot = tx.state().host(host).and_then(|host| host.rebooted);
    says(HOST_REBOOTED) && reboot.is_some_and(|reboot| observation.epoch < reboot.at)
}

/// The reason that a host reports for an epoch that it was told to remove.
const NOT_WANTED: &str = "not_wanted";

/// The reason that a host reports for an epoch that ran but has left no trace: a clone of the machine sees none of the original's
/// processes.
const SHIM_LOST: &str = "shim_lost";

/// P15: records the fate of the process tree of an epoch that was closed without proof: it is gone, or its leftovers are named.
fn settle(tx: &mut Tx<'_>, runner: RunnerRecord, observation: &Observation) {
    if runner.settled || !observation.state.is_ended() || observation.rev < runner.rev {
        return;
    }
    let clean = observation.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
    let exit = observation.exit.as_ref().map(|exit| Arc::new(bounded_exit(exit)));
    let exit = exit.or_else(|| runner.exit.clone());
    if clean {
        let runner = RunnerRecord { exit, rev: observation.rev, ..runner };
        if tx.state().is_at(REVISED_SINCE) {
            lifecycle::settle(tx, runner);
        } else {
            before::settled_late(tx, RunnerRecord { settled: true, ..runner });
        }
    } else if exit != runner.exit {
        tx.put_runner(RunnerRecord { exit, rev: observation.rev, ..runner });
    }
}

/// The host was unresponsive, so its runner was closed as if that had ended it, and awaits its next start. Until that start, the host's
/// own report of how the runner ended takes precedence.
fn correct(tx: &mut Tx<'_>, host: HostId, runner: RunnerRecord, observation: &Observation) {
    let waits = runner.state == RunnerState::Pending && runner.retry.as_ref().is_some_and(|r| r.setbacks > 0);
    let guessed = |last: &&LastStart| {
        let guess = [HOST_FENCED, HOST_REBOOTED, DECLARED_DEAD].contains(&last.exit.reason.as_str());
        guess && last.host == host && last.epoch == observation.epoch
    };
    let Some(last) = runner.earlier.last().filter(|_| waits).filter(guessed).cloned() else { return };
    let mut earlier = runner.earlier.clone();
    earlier.pop();
    let started_at = observation.started_at;
    let as_it_was = RunnerRecord {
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
    let how = end_of(observation);
    let clean = how.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
    let goes_on = matches!(end::decide(&as_it_was, &how, tx.now()), Next::Again { .. });
    if !(goes_on && clean) {
        conclude(tx, as_it_was, how);
    }
}

/// The end that a host reports.
fn end_of(observation: &Observation) -> End {
    let exit = observation.exit.as_ref().map(bounded_exit);
    let reason = match &exit {
        Some(exit) if observation.reason.is_empty() => exit.reason.clone(),
        _ => bounded(&observation.reason),
    };
    End { state: observation.state, exit, reason, settled: true }
}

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
    let revised = tx.state().is_at(REVISED_SINCE);
    let started_at =
        observation.started_at.map(|at| if revised { plausible(at, &runner, tx.now()) } else { at });
    runner.started_at = started_at.or(runner.started_at);
    // Reports are coalesced: a short run is first reported at its end, but it did start.
    let began = from == RunnerState::Starting && to != from && runner.started_at.is_some();
    if began {
        tx.runner_event(EventKind::RunnerStarted, &runner, "");
    }
    if to.is_ended() {
        let how = end_of(observation);
        if began && revised {
            // Only its end was reported, but it did run: a `keep` runner has something to lose.
            runner.state = RunnerState::Running;
        }
        return if revised { conclude(tx, runner, how) } else { before::end_as_reported(tx, runner, how) };
    }
    runner.state = to;
    runner.reason = bounded(&observation.reason);
    let kind = match (from, to) {
        (RunnerState::Starting, RunnerState::Running | RunnerState::Paused) if !began => {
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

/// A host's clock may be off by days: nothing has started before it was asked for, or in the future.
fn plausible(started_at: Millis, runner: &RunnerRecord, now: Millis) -> Millis {
    started_at.max(runner.created_at).min(now)
}

/// Names of leftover processes are external input; at most this many are kept.
const LEFTOVERS_KEPT: usize = 32;

fn bounded_exit(exit: &Exit) -> Exit {
    let leftovers = exit.leftovers.iter().take(LEFTOVERS_KEPT).map(|text| bounded(text)).collect();
    Exit { reason: bounded(&exit.reason), detail: bounded(&exit.detail), leftovers, ..exit.clone() }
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
    fn a_life_from_start_to_exit() {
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
    fn a_life_heard_of_at_its_end_has_begun_and_one_without_a_start_has_not() {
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
    fn p2_stale_ones_change_nothing_but_are_acknowledged() {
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
    fn p15_only_a_report_that_is_as_new_takes_the_overlay_off() {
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
    fn p15_what_is_left_of_a_record_that_was_closed_by_force_has_a_name() {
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

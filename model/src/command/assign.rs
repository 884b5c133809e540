//! The replicated command `Assign` places runners on the hosts that the scheduler chose, after checking each placement again
//! against the newest state.
//!
//! A runner that counts towards its project's limit on runners is `admitted`: it has a quota place. It can get its quota place
//! while it is still pending. Other quotas, such as those on CPU and memory, count only the runners that have been placed on a
//! host.

use std::collections::BTreeMap;

use crate::apply::reply::{Code, RefusedPlacement, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::fit::{Need, first_misfit_reason, fits_nowhere};
use crate::host::lease::{hold_at_placement, policy_at_placement, task_hold_at_placement};
use crate::id::{Epoch, HostId, ProjectName, RunnerId};
use crate::identity::Actor;
use crate::migration::OldRule;
use crate::project::ProjectRecord;
use crate::quota::{self, Usage};
use crate::runner::lifecycle::{EpochEnd, admit_waiting, record_end};
use crate::runner::restart::RESTART_BACKOFF;
use crate::runner::{QUOTA_REACHED, RunDetails, RunnerRecord, RunnerState};
use crate::session::parking;
use crate::state::State;
use crate::time::Millis;

/// The maximum number of placements in one Raft log entry.
pub const PLACEMENTS_MAX: usize = 1024;

/// One runner on one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Placement {
    pub runner: RunnerId,
    pub host: HostId,
}

/// Places runners. They all get the same epoch: the position of the log entry that holds this command (rule P2 in docs/internals/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assign {
    pub placements: Vec<Placement>,
    /// The hold of tasks that lose little by moving (rule P9). The leader takes it from its configuration and the number of voters.
    pub task_hold_ms: Option<u64>,
}

impl CommandHandler for Assign {
    const NAME: &'static str = "assign";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // Each placement adds an event to the cluster's event log. The command is therefore refused while that log is full of
    // events that still have to be exported to external systems.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if self.placements.len() > PLACEMENTS_MAX {
            let message = format!("too many placements: {}, limit {PLACEMENTS_MAX}", self.placements.len());
            return Err(Rejected::new(Code::TooMany, message, "send several entries"));
        }
        let (mut placed, mut refused) = (Vec::new(), Vec::new());
        let mut batch_verdicts = BTreeMap::new();
        for (index, placement) in self.placements.iter().enumerate() {
            let Placement { runner, host } = *placement;
            // Each batch is checked once, at its first placement. The check is skipped for a runner that is in no batch, and for
            // an unknown runner, which `place` refuses below.
            let batch_ok = tx.state().runner(runner).is_none_or(|runner| {
                runner.batch().is_none_or(|batch| {
                    *batch_verdicts
                        .entry(batch)
                        .or_insert_with(|| whole_batch_fits(tx.state(), runner, &self.placements[index..]))
                })
            });
            let result = if batch_ok {
                place(tx, placement, self.task_hold_ms)
            } else {
                Err("the runners of its batch cannot all start together".into())
            };
            match result {
                Ok(epoch) => placed.push((runner, epoch)),
                Err(reason) => refused.push(RefusedPlacement { runner, host, reason }),
            }
        }
        Ok(Success::done(Reply::Assigned { placed, refused }))
    }
}

/// Whether all runners in the batch of `first` can start together. This is true if:
///
/// - the quotas and the shared resources (those that belong to the cluster and not to a host) are enough for the whole batch,
/// - `placements` begins with one placement for each runner, in the batch's order, and
/// - each runner is admitted and fits on its host.
fn whole_batch_fits(state: &State, first: &RunnerRecord, placements: &[Placement]) -> bool {
    // `need` is what one runner requires of a host. It is the same for all runners of a batch.
    let (need, mut loads, mut placements) = (Need::of(first), BTreeMap::new(), placements.iter());
    if Usage::from_state(state)
        .exceeded_quota(&first.project, &first.spec, state.batch_of(first).count())
        .is_some()
    {
        return false;
    }
    // `shared_capacity` is the number of additional such runners that the shared resources allow.
    state.batch_of(first).count() <= state.shared_capacity(need.constraints)
        && state.batch_of(first).all(|runner| {
            let placement =
                placements.next().filter(|placement| placement.runner == runner.id && runner.admitted);
            placement.and_then(|placement| state.host(placement.host)).is_some_and(|host| {
                let load = loads.entry(host.id).or_insert_with(|| state.host_load(host.id));
                let fits = first_misfit_reason(host, load, &need).is_none();
                // Add this runner to the host's load, so that the next one is checked against what is left.
                load.add_runner(&need);
                fits
            })
        })
}

/// Records in `served_at` when a runner of the project was last placed; the scheduler counts the project's waiting time from
/// then. The time is rounded down to the minute, so that most placements need not rewrite the project's record.
fn record_served_at(tx: &mut Tx<'_>, project: &ProjectName) {
    let served_at = Millis(tx.now().0 - tx.now().0 % 60_000);
    if let Some(project) = tx
        .state()
        .project(project)
        .filter(|project| project.served_at != served_at && !tx.state().has_old_rule(OldRule::NoFairShares))
    {
        tx.put(ProjectRecord { served_at, ..project.clone() }.into());
    }
}

/// Every start needs a placement, so this also covers successors, restarts and moves.
fn suspension_of_owner(state: &State, runner: &RunnerRecord) -> Option<String> {
    let Actor::User(name) = &runner.created_by else { return None };
    (!state.has_old_rule(OldRule::SuspendedUsersRun) && state.user(name)?.suspension.is_some())
        .then(|| format!("suspended: {name} has lost access, so nothing starts with their keys; resume or launch it to use your own"))
}

/// Places one runner and returns its new epoch, or the reason for refusing. The scheduler chose the host from an older state,
/// so everything is checked again.
fn place(tx: &mut Tx<'_>, placement: &Placement, task_hold_ms: Option<u64>) -> Result<Epoch, String> {
    let state = tx.state();
    let runner = state.runner(placement.runner).ok_or("there is no such runner")?;
    let host = state.host(placement.host).ok_or("there is no such host")?;
    if runner.state != RunnerState::Pending {
        return Err(format!("it is {}, not pending", runner.state.as_str()));
    }
    if runner.run_details.awaits_predecessors {
        return Err("it waits for other tasks".into());
    }
    // A runner without a quota place can start only by borrowing the quota place of another pending runner, the lender.
    let lender = match runner.admitted {
        true => None,
        false => Some(find_lender(state, &runner.project).ok_or(QUOTA_REACHED)?),
    };
    // One log entry can hold several commands. If an earlier command in this entry made the runner pending, this placement
    // is out of date: the scheduler chose it before that command was applied (rule P2). The check also stops one entry from
    // placing a runner, making it pending again and placing it a second time, which would give both starts the same epoch.
    if runner.queued.index == tx.position.index {
        return Err("it became pending in this entry".into());
    }
    if runner.backoff_until(tx.now()).is_some() {
        return Err(RESTART_BACKOFF.into());
    }
    if runner.run_details.is_paused {
        return Err("it is paused".into());
    }
    if parking::waits_for_budget(state, runner) {
        return Err("it is parked for a budget".into());
    }
    // After a recovery, such as a restore from a backup, the runner might still be running on a host that has not sent the list
    // of its runners yet (rule P30).
    if state.might_run_on_unreported_host(runner) {
        return Err("it might be running on a host that has not reported since the recovery".into());
    }
    if Usage::from_state(state).exceeded_quota(&runner.project, &runner.spec, 1).is_some() {
        return Err(QUOTA_REACHED.into());
    }
    if let Some(reason) = first_misfit_reason(host, &state.host_load(host.id), &Need::of(runner)) {
        return Err(reason.as_str().into());
    }
    if state.shared_capacity(Need::of(runner).constraints) == 0 {
        return Err("a shared resource is used up".into());
    }
    if let Some(reason) = suspension_of_owner(state, runner) {
        let end = EpochEnd { state: RunnerState::Failed, exit: None, reason: reason.clone(), settled: true };
        let runner = RunnerRecord { run_details: RunDetails::default(), ..runner.clone() };
        let ended = record_end(tx, runner, end);
        admit_waiting(tx, &ended.project);
        return Err(reason);
    }
    let epoch = tx.epoch();
    let runner = RunnerRecord {
        state: RunnerState::Starting,
        admitted: true,
        epoch: Some(epoch),
        host: Some(placement.host),
        on_disconnect: policy_at_placement(tx.state(), runner, host),
        hold_ms: task_hold_at_placement(state, &runner.spec, host, task_hold_ms)
            .unwrap_or_else(|| hold_at_placement(state, &runner.spec)),
        reason: String::new(),
        retry: runner.retry.clone().map(|retry| retry.after_placement(tx.now())),
        // If the cluster's incarnation later differs from this field, there has been a recovery since this placement (rule P30).
        placed_in_incarnation: Some(epoch.incarnation),
        // `RunDetails` holds extra facts about this start of the runner.
        run_details: RunDetails {
            deadline: (runner.spec.max_runtime_ms > 0).then(|| tx.now().plus(runner.spec.max_runtime_ms)),
            // The default CPU and memory limits, derived from the quotas, for a runner whose launch requested no amounts.
            share: quota::share_for(state, &runner.project, &runner.spec),
            parked: None,
            // While the runner was pending, this named the host on which room was being made for it.
            nominated: None,
            ..runner.run_details
        },
        ..runner.clone()
    };
    if let Some(lender) = lender {
        tx.emit_runner_event(EventKind::RunnerQueued, &lender, QUOTA_REACHED);
        tx.put_runner(RunnerRecord { admitted: false, reason: QUOTA_REACHED.into(), ..lender });
    }
    tx.emit_runner_event(EventKind::RunnerPlaced, &runner, "");
    record_served_at(tx, &runner.project);
    tx.put_runner(runner);
    Ok(epoch)
}

/// Finds a *lender*: a pending runner of the project that has a quota place but cannot start, because it fits no host or exceeds a
/// quota by itself. Another runner can use that quota place. The lender stays ahead of the other runners that wait for a quota
/// place, so it gets the next free one.
fn find_lender(state: &State, project: &ProjectName) -> Option<RunnerRecord> {
    if state.has_old_rule(OldRule::NoLending) {
        return None;
    }
    let is_pending_and_admitted =
        |runner: &&RunnerRecord| runner.state == RunnerState::Pending && runner.admitted;
    let mut candidates = state.live_runners_of(project).filter(is_pending_and_admitted);
    candidates
        .find(|runner| {
            // An exempt runner never lends its quota place.
            runner.spec.exemption.is_empty()
                && (quota::exceeds_quota_alone(state, runner)
                    || fits_nowhere(state.hosts(), &Need::of(runner)))
        })
        .cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    // `Lab` is a simulated cluster. The number passed with a new host is its slots (by default a runner takes one), and the
    // number passed with a new project is its number of quota places.
    use crate::lab::Lab;

    #[test]
    fn the_epoch_is_the_log_index_and_a_runner_is_placed_once() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        lab.create_project("web", 5).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        assert_eq!(epoch, Epoch { incarnation: 1, index: lab.index });
        assert_eq!(lab.assign(runner, host).unwrap_err(), "it is starting, not pending");
        assert_eq!(lab.state.host_load(host).slots, 1);
    }

    #[test]
    fn p9_placement_sets_the_policy_and_a_hold_between_one_lease_and_the_maximum() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 9);
        lab.create_project("web", 9).unwrap();
        let launch_with_hold = |lab: &mut Lab, hold_ms: u64| {
            let mut launch = lab.launch_command("web", 1);
            launch.spec.on_disconnect = crate::OnDisconnect::Stop;
            launch.spec.hold_ms = hold_ms;
            let runner = launch.ids[0];
            lab.apply_as_admin(Command::Launch(launch))?;
            lab.assign(runner, host).unwrap();
            let record = lab.state.runner(runner).unwrap();
            Ok::<_, Rejected>((record.on_disconnect, record.hold_ms))
        };
        assert_eq!(launch_with_hold(&mut lab, 0), Ok((crate::OnDisconnect::Stop, 120_000)));
        assert_eq!(launch_with_hold(&mut lab, 15_000), Ok((crate::OnDisconnect::Stop, 15_000)));
        assert_eq!(launch_with_hold(&mut lab, 600_000), Ok((crate::OnDisconnect::Stop, 600_000)));
        for hold_ms in [14_999, 600_001] {
            let refused = launch_with_hold(&mut lab, hold_ms).unwrap_err();
            assert_eq!((refused.code, refused.field.as_deref()), (Code::BadArgument, Some("spec.hold_ms")));
        }
    }

    #[test]
    fn p9_a_hold_is_at_least_one_lease_even_if_the_default_hold_is_shorter() {
        let Command::InitCluster(mut init) = crate::lab::init() else {
            panic!("expected an InitCluster command")
        };
        init.lease.hold_ms = 1000;
        let mut lab = Lab::empty();
        lab.apply_as_system(Command::InitCluster(init)).unwrap();
        let host = lab.add_connected_host("a", 4);
        lab.create_project("web", 3).unwrap();
        let running = false;
        let (runner, _) = lab.place_runner(host, crate::OnDisconnect::Stop, running);
        assert_eq!(lab.state.runner(runner).unwrap().hold_ms, 15_000);
    }

    #[test]
    fn p9_a_hold_is_never_above_the_maximum() {
        let Command::InitCluster(mut init) = crate::lab::init() else {
            panic!("expected an InitCluster command")
        };
        init.lease.hold_ms = 2 * init.lease.hold_max_ms;
        let longest = init.lease.hold_max_ms;
        let mut lab = Lab::empty();
        lab.apply_as_system(Command::InitCluster(init)).unwrap();
        let host = lab.add_connected_host("a", 4);
        lab.create_project("web", 3).unwrap();
        let running = false;
        let (runner, _) = lab.place_runner(host, crate::OnDisconnect::Stop, running);
        assert_eq!(lab.state.runner(runner).unwrap().hold_ms, longest);
    }

    #[test]
    fn p2_an_entry_does_not_place_a_runner_that_it_made_pending() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        lab.create_project("web", 3).unwrap();
        let running = true;
        let (runner, epoch) = lab.place_runner(host, crate::OnDisconnect::Keep, running);
        lab.restart(runner).unwrap();
        let entry = |lab: &Lab, actor, command| crate::Entry {
            actor,
            request_id: None,
            at: lab.now,
            term: None,
            command,
        };
        let ended =
            lab.report_command(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Terminated)]);
        let ended = entry(&lab, Actor::Host(host), Command::Report(ended));
        let assign =
            Command::Assign(Assign { placements: vec![Placement { runner, host }], task_hold_ms: None });
        let assign = entry(&lab, Actor::System, assign);
        // `Command::Batch` puts several commands into one log entry. It is unrelated to a batch of runners.
        let both = entry(&lab, Actor::System, Command::Batch(vec![ended, assign]));
        let Reply::Batch(replies) = lab.apply_entry(&both).reply else { panic!("expected a batch reply") };
        let Reply::Assigned { placed, refused } = &replies[1] else { panic!("{replies:?}") };
        assert!(placed.is_empty() && refused[0].reason.contains("in this entry"), "{replies:?}");
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Pending);
        assert!(lab.assign(runner, host).unwrap() > epoch);
    }

    #[test]
    fn every_placement_check_is_repeated_on_apply() {
        let mut lab = Lab::new();
        let full = lab.add_connected_host("full", 1);
        let never_connected = lab.join_host("away", 4);
        let cordoned = lab.add_connected_host("cordoned", 4);
        // A cordoned host accepts no new runners.
        lab.cordon("cordoned", true).unwrap();
        lab.create_project("web", 2).unwrap();
        let runners = lab.launch("web", 3);
        lab.assign(runners[0], full).unwrap();
        assert_eq!(lab.assign(runners[1], full).unwrap_err(), "slots");
        assert_eq!(lab.assign(runners[1], never_connected).unwrap_err(), "not_ready");
        assert_eq!(lab.assign(runners[1], cordoned).unwrap_err(), "cordoned");
        assert_eq!(lab.assign(runners[2], cordoned).unwrap_err(), QUOTA_REACHED);
    }

    #[test]
    fn a_runner_that_fits_no_host_lends_its_quota_place() {
        for (version, lent) in [(5, false), (6, true)] {
            let mut lab = crate::lab::lab_at_cluster_version(version);
            let host = lab.add_connected_host("a", 4);
            lab.create_project("web", 1).unwrap();
            let mut huge = lab.launch_command("web", 1);
            huge.spec.slots = 5;
            let id = huge.ids[0];
            lab.apply_as_admin(Command::Launch(huge)).unwrap();
            let runners = lab.launch("web", 2);
            assert_eq!(lab.assign(runners[0], host).is_ok(), lent);
            assert_eq!(lab.state.runner(id).unwrap().admitted, !lent);
            assert_eq!(
                lab.assign(runners[1], host).unwrap_err(),
                QUOTA_REACHED,
                "the project has only one quota place"
            );
        }
    }

    #[test]
    fn one_bad_placement_does_not_spoil_the_others() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 1);
        lab.create_project("web", 5).unwrap();
        let runners = lab.launch("web", 2);
        let placements = runners.iter().map(|&runner| Placement { runner, host }).collect();
        let reply = lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None })).unwrap();
        let Reply::Assigned { placed, refused } = reply else { panic!("{reply:?}") };
        assert_eq!((placed.len(), refused.len()), (1, 1));
        assert_eq!(refused[0].reason, "slots");
    }

    #[test]
    fn an_assign_command_from_an_old_raft_term_is_refused() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 1);
        lab.create_project("web", 5).unwrap();
        let runner = lab.launch("web", 1)[0];
        lab.entry_term = Some(lab.term - 1);
        assert!(lab.assign(runner, host).unwrap_err().contains("term"));
    }
}

//! The replicated command `Assign` places runners on the hosts that the scheduler chose, after checking each placement again against the
//! newest state.
//!
//! An epoch is one start of a runner. A project may have only so many runners at once; a runner that counts towards that limit is
//! `admitted` and holds a quota place. A parked session has released its host, and resumes later. A runner's disconnect policy says whether
//! it stops when its host loses contact with the cluster, and its hold says after how long.
//!
//! Cluster version 6 fixed bugs of the first release. Until an operator raises a cluster to that version, the old behaviour stays, so that
//! old and new nodes apply entries identically.

use std::collections::BTreeMap;

use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::fit::{Need, fits_nowhere, misfit};
use crate::id::{Epoch, HostId, ProjectName, RunnerId};
use crate::lease::{placed_hold, placed_policy};
use crate::parking;
use crate::project::ProjectRecord;
use crate::quota::{self, Usage};
use crate::reply::{Code, RefusedPlacement, Rejected, Reply};
use crate::restart::RESTART_BACKOFF;
use crate::runner::{Marks, QUOTA_REACHED, RunnerRecord, RunnerState};
use crate::state::State;
use crate::time::Millis;
use crate::tx::Tx;

/// Maximum placements per entry.
pub const PLACEMENTS_MAX: usize = 1024;

/// One runner on one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Placement {
    pub runner: RunnerId,
    pub host: HostId,
}

/// Places runners; the log index becomes their epoch (rule P2 in docs/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assign {
    pub placements: Vec<Placement>,
}

impl CommandHandler for Assign {
    const NAME: &'static str = "assign";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // Nothing is placed while the event log is full of events that have not been exported yet.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if self.placements.len() > PLACEMENTS_MAX {
            let message = format!("too many placements: {}, limit {PLACEMENTS_MAX}", self.placements.len());
            return Err(Rejected::new(Code::TooMany, message, "send several entries"));
        }
        let (mut placed, mut refused) = (Vec::new(), Vec::new());
        let mut batches = BTreeMap::new();
        for (at, placement) in self.placements.iter().enumerate() {
            let Placement { runner, host } = *placement;
            // A batch is a set of runners that must start together. It is checked once, at its first placement, and `batches` keeps the
            // result. A runner in no batch passes; so does an unknown one, which `place` refuses.
            let batch_ok = tx.state().runner(runner).is_none_or(|runner| {
                runner.batch().is_none_or(|batch| {
                    *batches
                        .entry(batch)
                        .or_insert_with(|| whole_batch_fits(tx.state(), runner, &self.placements[at..]))
                })
            });
            match if batch_ok { place(tx, placement) } else { Err("its batch does not start whole".into()) } {
                Ok(epoch) => placed.push((runner, epoch)),
                Err(reason) => refused.push(RefusedPlacement { runner, host, reason }),
            }
        }
        Ok(Success::done(Reply::Assigned { placed, refused }))
    }
}

/// Whether all runners in the batch of `first` can start together. The quotas and shared resources must allow them all. `placements` must
/// begin with one placement for each runner, in the batch's order. Each runner must be admitted and fit on its host.
fn whole_batch_fits(state: &State, first: &RunnerRecord, placements: &[Placement]) -> bool {
    let (need, mut loads, mut placements) = (Need::of(first), BTreeMap::new(), placements.iter());
    if Usage::of(state).excess(&first.project, &first.spec, state.batch_of(first).count()).is_some() {
        return false;
    }
    // `shared_capacity`: how many more such runners the cluster-wide resources, which belong to no single host, allow.
    state.batch_of(first).count() <= state.shared_capacity(need.constraints)
        && state.batch_of(first).all(|runner| {
            let placement =
                placements.next().filter(|placement| placement.runner == runner.id && runner.admitted);
            placement.and_then(|placement| state.host(placement.host)).is_some_and(|host| {
                let load = loads.entry(host.id).or_insert_with(|| state.host_load(host.id));
                let fits = misfit(host, load, &need).is_none();
                // Add this runner to the host's load, so that the next one is checked against what is left.
                load.take(&need);
                fits
            })
        })
}

/// Records in `served_at` when a runner of the project was last placed; the scheduler counts the project's waiting time from it. The
/// time is rounded down to the minute, so that most placements need not rewrite the project's record.
fn record_served_at(tx: &mut Tx<'_>, project: &ProjectName) {
    let served_at = Millis(tx.now().0 - tx.now().0 % 60_000);
    if let Some(project) = tx
        .state()
        .project(project)
        .filter(|project| project.served_at != served_at && tx.state().is_at(VERSION_6))
    {
        tx.put(ProjectRecord { served_at, ..project.clone() }.into());
    }
}

/// Places one runner and returns its new epoch, or the reason for refusing. The plan was made from an older state, so everything is
/// checked again.
fn place(tx: &mut Tx<'_>, placement: &Placement) -> Result<Epoch, String> {
    let state = tx.state();
    let runner = state.runner(placement.runner).ok_or("there is no such runner")?;
    let host = state.host(placement.host).ok_or("there is no such host")?;
    if runner.state != RunnerState::Pending {
        return Err(format!("it is {}, not pending", runner.state.as_str()));
    }
    // A runner without a quota place can start only by taking the place of another runner, the lender.
    let lender = match runner.admitted {
        true => None,
        false => Some(find_lender(state, &runner.project).ok_or(QUOTA_REACHED)?),
    };
    // The runner became pending in this same log entry, so no plan can have seen that yet (rule P2). Placing it now could also reuse the
    // epoch of its previous start, since an epoch is the entry's index.
    if runner.queued.index == tx.position.index {
        return Err("it became pending in this entry".into());
    }
    if runner.backoff_until(tx.now()).is_some() {
        return Err(RESTART_BACKOFF.into());
    }
    if parking::waits_for_budget(state, runner) {
        return Err("it is parked for a budget".into());
    }
    // After a restore, the runner may still be running on a host that has not yet sent its list of runners (rule P30).
    if state.may_run_on_unlisted_host(runner) {
        return Err("hosts that may have it have not reported since the recovery".into());
    }
    if Usage::of(state).excess(&runner.project, &runner.spec, 1).is_some() {
        return Err(QUOTA_REACHED.into());
    }
    if let Some(misfit) = misfit(host, &state.host_load(host.id), &Need::of(runner)) {
        return Err(misfit.as_str().into());
    }
    if state.shared_capacity(Need::of(runner).constraints) == 0 {
        return Err("a shared resource is used up".into());
    }
    let epoch = tx.epoch();
    let runner = RunnerRecord {
        state: RunnerState::Starting,
        admitted: true,
        epoch: Some(epoch),
        host: Some(placement.host),
        on_disconnect: placed_policy(&runner.spec, host),
        hold_ms: placed_hold(state, &runner.spec),
        reason: String::new(),
        retry: runner.retry.clone().map(|retry| retry.placed(tx.now())),
        launched_in: Some(epoch.incarnation),
        marks: Marks {
            deadline: (runner.spec.max_runtime_ms > 0).then(|| tx.now().plus(runner.spec.max_runtime_ms)),
            // The CPU and memory that the quotas allot to a runner that requested none.
            share: quota::share(state, &runner.project, &runner.spec),
            parked: None,
            nominated: None,
            ..runner.marks
        },
        ..runner.clone()
    };
    if let Some(lender) = lender {
        tx.runner_event(EventKind::RunnerQueued, &lender, QUOTA_REACHED);
        tx.put_runner(RunnerRecord { admitted: false, reason: QUOTA_REACHED.into(), ..lender });
    }
    tx.runner_event(EventKind::RunnerPlaced, &runner, "");
    record_served_at(tx, &runner.project);
    tx.put_runner(runner);
    Ok(epoch)
}

/// Finds a pending runner of the project that can lend its quota place to another, because it cannot start anyway: it fits no host, or
/// needs more than an entire quota. The lender stays ahead of the other waiting runners, so it gets the next free quota place.
fn find_lender(state: &State, project: &ProjectName) -> Option<RunnerRecord> {
    if !state.is_at(VERSION_6) {
        return None;
    }
    let is_queued = |runner: &&RunnerRecord| runner.state == RunnerState::Pending && runner.admitted;
    let mut queued = state.runners_of(project).filter(is_queued);
    queued
        .find(|runner| {
            // `god` is an operator's reason for exempting the runner from quotas and budgets. An exempt runner never lends.
            runner.spec.god.is_empty()
                && (quota::never_fits(state, runner) || fits_nowhere(state.hosts(), &Need::of(runner)))
        })
        .cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::lab::Lab;

    #[test]
    fn the_epoch_is_the_log_index_and_a_runner_is_placed_once() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 5).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        assert_eq!(epoch, Epoch { incarnation: 1, index: lab.index });
        assert_eq!(lab.assign(runner, host).unwrap_err(), "it is starting, not pending");
        assert_eq!(lab.state.host_load(host).slots, 1);
    }

    #[test]
    fn p9_policy_and_hold_are_fixed_by_the_placement_between_lease_and_longest_hold() {
        let mut lab = Lab::new();
        let host = lab.host("a", 9);
        lab.create_project("web", 9).unwrap();
        let placed = |lab: &mut Lab, hold_ms: u64| {
            let mut launch = lab.launch_command("web", 1);
            launch.spec.on_disconnect = crate::OnDisconnect::Stop;
            launch.spec.hold_ms = hold_ms;
            let runner = launch.ids[0];
            lab.user(Command::Launch(launch))?;
            lab.assign(runner, host).unwrap();
            let record = lab.state.runner(runner).unwrap();
            Ok::<_, Rejected>((record.on_disconnect, record.hold_ms))
        };
        assert_eq!(placed(&mut lab, 0), Ok((crate::OnDisconnect::Stop, 120_000)));
        assert_eq!(placed(&mut lab, 15_000), Ok((crate::OnDisconnect::Stop, 15_000)));
        assert_eq!(placed(&mut lab, 600_000), Ok((crate::OnDisconnect::Stop, 600_000)));
        for hold_ms in [14_999, 600_001] {
            let refused = placed(&mut lab, hold_ms).unwrap_err();
            assert_eq!((refused.code, refused.field.as_deref()), (Code::BadArgument, Some("spec.hold_ms")));
        }
    }

    #[test]
    fn p9_a_hold_is_never_below_a_lease_whatever_the_cluster_was_founded_with() {
        let Command::InitCluster(mut init) = crate::lab::init() else { panic!("not the first command") };
        init.lease.hold_ms = 1000;
        let mut lab = Lab::empty();
        lab.system(Command::InitCluster(init)).unwrap();
        let host = lab.host("a", 4);
        lab.create_project("web", 3).unwrap();
        let (runner, _) = lab.placed(host, crate::OnDisconnect::Stop, false);
        assert_eq!(lab.state.runner(runner).unwrap().hold_ms, 15_000);
    }

    #[test]
    fn p9_a_hold_is_never_above_the_maximum() {
        let Command::InitCluster(mut init) = crate::lab::init() else { panic!("not the first command") };
        init.lease.hold_ms = 2 * init.lease.hold_max_ms;
        let longest = init.lease.hold_max_ms;
        let mut lab = Lab::empty();
        lab.system(Command::InitCluster(init)).unwrap();
        let host = lab.host("a", 4);
        lab.create_project("web", 3).unwrap();
        let (runner, _) = lab.placed(host, crate::OnDisconnect::Stop, false);
        assert_eq!(lab.state.runner(runner).unwrap().hold_ms, longest);
    }

    #[test]
    fn p2_an_entry_does_not_place_a_runner_that_it_made_pending() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 3).unwrap();
        let (runner, epoch) = lab.placed(host, crate::OnDisconnect::Keep, true);
        lab.restart(runner).unwrap();
        let entry = |lab: &Lab, actor, command| crate::Entry {
            actor,
            request_id: None,
            at: lab.now,
            term: None,
            command,
        };
        let ended = lab.report_command(host, vec![lab.observed(runner, epoch, 2, RunnerState::Terminated)]);
        let ended = entry(&lab, crate::Actor::Host(host), Command::Report(ended));
        let assign = Command::Assign(Assign { placements: vec![Placement { runner, host }] });
        let assign = entry(&lab, crate::Actor::System, assign);
        let both = entry(&lab, crate::Actor::System, Command::Batch(vec![ended, assign]));
        let Reply::Batch(replies) = lab.apply_entry(&both).reply else { panic!("no batch") };
        let Reply::Assigned { placed, refused } = &replies[1] else { panic!("{replies:?}") };
        assert!(placed.is_empty() && refused[0].reason.contains("in this entry"), "{replies:?}");
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Pending);
        assert!(lab.assign(runner, host).unwrap() > epoch);
    }

    #[test]
    fn every_placement_check_is_repeated_on_apply() {
        let mut lab = Lab::new();
        let full = lab.host("full", 1);
        let away = lab.join_host("away", 4);
        let cordoned = lab.host("cordoned", 4);
        lab.cordon("cordoned", true).unwrap();
        lab.create_project("web", 2).unwrap();
        let runners = lab.launch("web", 3);
        lab.assign(runners[0], full).unwrap();
        assert_eq!(lab.assign(runners[1], full).unwrap_err(), "slots");
        assert_eq!(lab.assign(runners[1], away).unwrap_err(), "not_ready");
        assert_eq!(lab.assign(runners[1], cordoned).unwrap_err(), "cordoned");
        assert_eq!(lab.assign(runners[2], cordoned).unwrap_err(), QUOTA_REACHED);
    }

    #[test]
    fn a_runner_that_fits_no_host_lends_its_quota_place() {
        for (version, lent) in [(5, false), (VERSION_6, true)] {
            let mut lab = crate::lab::founded_at(version);
            let host = lab.host("a", 4);
            lab.create_project("web", 1).unwrap();
            let mut huge = lab.launch_command("web", 1);
            huge.spec.slots = 5;
            let id = huge.ids[0];
            lab.user(Command::Launch(huge)).unwrap();
            let runners = lab.launch("web", 2);
            assert_eq!(lab.assign(runners[0], host).is_ok(), lent);
            assert_eq!(lab.state.runner(id).unwrap().admitted, !lent);
            assert_eq!(lab.assign(runners[1], host).unwrap_err(), QUOTA_REACHED, "there is one place only");
        }
    }

    #[test]
    fn one_bad_placement_does_not_spoil_the_others() {
        let mut lab = Lab::new();
        let host = lab.host("a", 1);
        lab.create_project("web", 5).unwrap();
        let runners = lab.launch("web", 2);
        let placements = runners.iter().map(|&runner| Placement { runner, host }).collect();
        let reply = lab.system(Command::Assign(Assign { placements })).unwrap();
        let Reply::Assigned { placed, refused } = reply else { panic!("{reply:?}") };
        assert_eq!((placed.len(), refused.len()), (1, 1));
        assert_eq!(refused[0].reason, "slots");
    }

    #[test]
    fn a_plan_of_an_old_term_is_refused_whole() {
        let mut lab = Lab::new();
        let host = lab.host("a", 1);
        lab.create_project("web", 5).unwrap();
        let runner = lab.launch("web", 1)[0];
        lab.entry_term = Some(lab.term - 1);
        assert!(lab.assign(runner, host).unwrap_err().contains("term"));
    }
}

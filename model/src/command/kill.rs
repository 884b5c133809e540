//! The replicated command `Kill`, which implements `stratavore kill`. For a running runner, `Kill` only requests the stop; the
//! runner is recorded as ended when its host reports the end (rule P15 in docs/internals/protocol.md).

use std::collections::BTreeMap;

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::identity::role::{Roles, UserRole};
use crate::limits::KILLED_MAX;
use crate::migration::{OldRule, first_ends};
use crate::runner::lifecycle::{AfterStop, CLOSED_WHILE_LOST, EpochEnd, KILLED, ask_to_stop, end_epoch};
use crate::runner::restart::Retry;
use crate::runner::{RunDetails, RunnerRecord, RunnerState, Want};
use crate::state::State;
use crate::state::canonical::Format;
use crate::state::query::{require_project, resolve_runner};

/// Which runners to kill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Selector {
    /// Ids, unique id prefixes or names. Each must identify a runner, or the whole command fails.
    Runners(Vec<String>),
    /// All live runners of a project.
    Project(ProjectName),
    /// All live runners of the projects in which the caller has at least the developer role.
    All,
}

/// Requests that runners stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Kill {
    pub selector: Selector,
    /// Send SIGKILL without a grace period. With this flag, a lost runner is recorded as ended at once, and its processes are
    /// killed when its host reconnects.
    pub force: bool,
}

impl CommandHandler for Kill {
    const NAME: &'static str = "kill";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn project(&self) -> Option<&ProjectName> {
        match &self.selector {
            Selector::Project(project) => Some(project),
            Selector::Runners(_) | Selector::All => None,
        }
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        match &self.selector {
            Selector::Runners(runners) => audit.add_quoted("runner", runners),
            Selector::Project(project) => audit.add("project", project),
            Selector::All => audit.add("runner", "all"),
        }
        audit.add("force", self.force);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let runners = self.select_runners(tx)?;
        let ids: Vec<_> = runners.iter().map(|runner| runner.id).collect();
        for runner in runners {
            self.stop_runner(tx, runner);
        }
        Ok(Success::stopping(ids))
    }
}

impl Kill {
    fn select_runners(&self, tx: &Tx<'_>) -> Result<Vec<RunnerRecord>, Rejected> {
        let state = tx.state();
        match &self.selector {
            Selector::All => {
                let roles = Roles::of(state, tx.actor);
                let permitted =
                    state.runners().filter(|runner| roles.has(UserRole::Developer, Some(&runner.project)));
                collect_killable(state, permitted)
            }
            Selector::Project(project) => {
                require_project(state, project)?;
                let of_project = state.runners().filter(|runner| runner.project == *project);
                collect_killable(state, of_project)
            }
            Selector::Runners(names) => {
                if names.is_empty() {
                    let message = "no runner was specified";
                    return Err(Rejected::bad_argument(
                        "runners",
                        message,
                        "specify a runner, a project, or `all`",
                    ));
                }
                let mut runners = BTreeMap::new();
                for name in names {
                    let runner = resolve_runner(state, name)?;
                    if !is_killable(runner) {
                        return Err(already_ended_error(runner));
                    }
                    runners.insert(runner.id, runner.clone());
                }
                Ok(runners.into_values().collect())
            }
        }
    }

    fn stop_runner(&self, tx: &mut Tx<'_>, runner: RunnerRecord) {
        if tx.state().has_old_rule(OldRule::FirstEnds) {
            return first_ends::kill(tx, runner, self.force);
        }
        let end_as =
            |state, reason: &str, settled| EpochEnd { state, exit: None, reason: reason.into(), settled };
        // After a restore from a backup, each host must send the list of its runners (rule P30). A host that has not sent it yet
        // might be running this runner without the cluster's knowledge. So the kill is recorded in `killed_in_incarnation`, and a
        // host that later reports the runner is told to stop it.
        let are_runner_lists_missing = tx.state().hosts_without_runner_list().len() > 0;
        let killed_in_incarnation = are_runner_lists_missing
            .then(|| tx.state().incarnation())
            .or(runner.run_details.killed_in_incarnation);
        // The record after the kill. `want` is what the runner's host should do with it, and `stop_request_id` identifies the
        // last request to stop or restart it.
        let killed = RunnerRecord {
            want: Want::Stop { force: self.force },
            restart_wanted: false,
            stop_request_id: tx.request_id.or(runner.stop_request_id),
            run_details: RunDetails { killed_in_incarnation, ..runner.run_details },
            ..runner.clone()
        };
        if !runner.is_live() {
            // The runner has ended, and was going to restart once its leftover processes had exited. Storing `killed` cancels
            // that restart, because its `restart_wanted` is false. The counts of earlier restarts and the back-off are reset too.
            tx.put_runner(RunnerRecord { retry: killed.retry.clone().map(Retry::reset_counts), ..killed });
        } else if runner.state == RunnerState::Pending {
            let settled = true;
            end_epoch(tx, killed, end_as(RunnerState::Terminated, KILLED, settled));
        } else if runner.lost.is_some() && self.force {
            // End the runner without proof that its processes are gone. When its host reconnects, the host is told to stop them
            // (rule P15). `CLOSED_WHILE_LOST` is the end reason that means "killed with `--force` while lost".
            let settled = false;
            end_epoch(tx, killed, end_as(RunnerState::Failed, CLOSED_WHILE_LOST, settled));
        } else {
            // The runner is on a host, which must stop it. Take only `run_details.killed_in_incarnation` from `killed`, because
            // `ask_to_stop` makes the other changes itself.
            let runner = RunnerRecord { run_details: killed.run_details, ..runner };
            if are_runner_lists_missing {
                // Store `killed_in_incarnation` here, because `ask_to_stop` writes nothing if the runner was already stopping.
                tx.put_runner(runner.clone());
            }
            ask_to_stop(tx, runner, self.force, AfterStop::End);
        }
    }
}

fn collect_killable<'a>(
    state: &State,
    runners: impl Iterator<Item = &'a RunnerRecord>,
) -> Result<Vec<RunnerRecord>, Rejected> {
    let runners_max = if state.has_old_rule(OldRule::FirstLimits) { usize::MAX } else { KILLED_MAX };
    let mut runners = runners.filter(|runner| is_killable(runner));
    let killable: Vec<_> = runners.by_ref().take(runners_max).collect();
    if runners.next().is_some() {
        let message = format!("one request kills at most {KILLED_MAX} runners");
        // `KILLED_MAX` is far more than a cluster is meant to run at once, so most of these runners are pending. A pending runner
        // has no host yet, so a kill ends it at once, and the repeated request no longer selects it.
        let next_step = "reduce the number by killing the pending runners by id, in batches, then repeat this request; \
                         `stratavore kill` does that automatically";
        return Err(Rejected::new(Code::TooMany, message, next_step));
    }
    Ok(killable.into_iter().cloned().collect())
}

/// Whether the runner is live, or has ended but will restart once its leftover processes have exited.
const fn is_killable(runner: &RunnerRecord) -> bool {
    runner.is_live() || runner.restart_wanted
}

fn already_ended_error(runner: &RunnerRecord) -> Rejected {
    let state = runner.shown_state().as_str();
    let message = format!("runner {} ({}) has ended already: it is {state}", runner.name, runner.id);
    let next_step = format!("to see how it ended, run `stratavore describe {}`", runner.id);
    Rejected::new(Code::RunnerEnded, message, next_step).with_field("runners")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::state::query::{RequiredHostAction, desired_set};
    use crate::{Command, EventKind, HostId, RunnerId, ShownState};

    fn lab_with_running_runner() -> (Lab, HostId, RunnerId) {
        let mut lab = Lab::new();
        let (host_slots, quota, runner_count, report_number) = (4, 3, 1, 1);
        let host = lab.add_connected_host("a", host_slots);
        lab.create_project("web", quota).unwrap();
        let runner = lab.launch("web", runner_count)[0];
        let epoch = lab.assign(runner, host).unwrap();
        let observation = lab.build_observation(runner, epoch, report_number, RunnerState::Running);
        lab.report(host, vec![observation]).unwrap();
        (lab, host, runner)
    }

    #[test]
    fn a_pending_runner_ends_at_once_and_frees_quota_for_the_next_runner() {
        let mut lab = Lab::new();
        lab.create_project("web", 1).unwrap();
        let runners = lab.launch("web", 2);
        // The second argument of `lab.kill` is `force`.
        lab.kill(&runners[..1], false).unwrap();
        assert_eq!(lab.state.runner(runners[0]).unwrap().state, RunnerState::Terminated);
        assert!(lab.state.runner(runners[1]).unwrap().admitted);
    }

    #[test]
    fn a_running_runner_is_asked_to_stop_once_and_a_later_kill_does_not_undo_force() {
        let (mut lab, host, runner) = lab_with_running_runner();
        lab.kill(&[runner], false).unwrap();
        lab.kill(&[runner], false).unwrap();
        assert_eq!(lab.events_of(EventKind::RunnerStopRequested), 1);
        lab.kill(&[runner], true).unwrap();
        lab.kill(&[runner], false).unwrap();
        let want = RequiredHostAction::Stop { force: true, reason: "killed".into() };
        // `desired_set` lists what the host must do with each of its runners.
        assert_eq!(desired_set(&lab.state, host)[0].want, want);
        assert_eq!(lab.state.runner(runner).unwrap().shown_state(), ShownState::Stopping);
    }

    #[test]
    fn force_ends_a_lost_runner_but_its_host_must_still_report_the_end() {
        let (mut lab, host, runner) = lab_with_running_runner();
        let epoch = lab.state.runner(runner).unwrap().epoch.unwrap();
        lab.mark_unreachable(host).unwrap();
        lab.kill(&[runner], true).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.settled), (RunnerState::Failed, false));
        // `Gone` tells the host to make sure that no process of the runner is left.
        assert_eq!(desired_set(&lab.state, host)[0].want, RequiredHostAction::Gone);
        lab.reachable(host).unwrap();
        lab.mark_unreachable(host).unwrap();
        assert_eq!(
            lab.state.runner(runner).unwrap().lost,
            None,
            "an ended runner must not be marked as lost again"
        );
        lab.report(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
        assert!(desired_set(&lab.state, host).is_empty());
    }

    #[test]
    fn a_kill_can_select_a_project_or_all_runners() {
        let (mut lab, ..) = lab_with_running_runner();
        lab.create_project("other", 3).unwrap();
        lab.launch("other", 2);
        let kill = |selector| Command::Kill(Kill { selector, force: false });
        lab.apply_as_admin(kill(Selector::Project("other".parse().unwrap()))).unwrap();
        assert_eq!(lab.state.live_runner_count(), 1);
        let refused = lab.apply_as_admin(kill(Selector::Project("nope".parse().unwrap()))).unwrap_err();
        assert_eq!(refused.code, Code::ProjectNotFound);
        lab.apply_as_admin(kill(Selector::All)).unwrap();
        assert_eq!(lab.state.runner_count_in(ShownState::Stopping), 1);
        assert_eq!(lab.apply_as_admin(kill(Selector::Runners(vec![]))).unwrap_err().code, Code::BadArgument);
    }

    #[test]
    fn the_whole_kill_is_refused_if_it_names_an_ended_or_unknown_runner() {
        let (mut lab, _, runner) = lab_with_running_runner();
        let ended = lab.launch("web", 1)[0];
        lab.kill(&[ended], false).unwrap();
        assert_eq!(lab.kill(&[runner, ended], false).unwrap_err().code, Code::RunnerEnded);
        assert_eq!(lab.state.runner(runner).unwrap().shown_state(), ShownState::Running);
        let unknown = lab.fresh_runner_id();
        assert_eq!(lab.kill(&[unknown], false).unwrap_err().code, Code::RunnerNotFound);
    }
}

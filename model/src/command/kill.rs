//! The replicated command `Kill`, behind `stratavore kill`. For a running runner it only requests the stop; the runner ends when its host
//! reports that (rule P15 in docs/protocol.md).
//!
//! A runner is lost while the cluster cannot tell whether it runs. An ended runner is settled once it is proven that none of its processes
//! is left. An epoch is one start of a runner.
//!
//! Cluster version 6 fixed bugs of the first release. Until an operator raises a cluster to that version, the old behaviour stays, so that
//! old and new nodes apply entries identically.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::end::version_5;
use crate::id::ProjectName;
use crate::lifecycle::{AfterStop, CLOSED_WHILE_LOST, End, KILLED, ask_to_stop, end_epoch};
use crate::limits::KILLED_MAX;
use crate::query::{known_project, resolve_runner};
use crate::reply::{Code, Rejected};
use crate::restart::Retry;
use crate::role::{Roles, UserRole};
use crate::runner::{Marks, RunnerRecord, RunnerState, Want};
use crate::state::State;
use crate::tx::Tx;

/// Which runners to kill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Selector {
    /// Ids, unique id prefixes or names; all must resolve.
    Runners(Vec<String>),
    /// All live ones of a project.
    Project(ProjectName),
    /// All live ones in the projects in which the caller is at least a developer.
    All,
}

/// Requests that runners stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Kill {
    pub selector: Selector,
    /// Send SIGKILL without a grace period. A lost runner is recorded as ended at once, and its processes are killed when its host returns.
    pub force: bool,
}

impl CommandHandler for Kill {
    const NAME: &'static str = "kill";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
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
        let runners = self.selected(tx)?;
        let ids: Vec<_> = runners.iter().map(|runner| runner.id).collect();
        for runner in runners {
            self.stop(tx, runner);
        }
        Ok(Success::stopping(ids))
    }
}

impl Kill {
    fn selected(&self, tx: &Tx<'_>) -> Result<Vec<RunnerRecord>, Rejected> {
        let state = tx.state();
        match &self.selector {
            Selector::All => {
                let roles = Roles::of(state, tx.actor);
                let permitted =
                    state.runners().filter(|runner| roles.has(UserRole::Developer, Some(&runner.project)));
                collect_killable(state, permitted)
            }
            Selector::Project(project) => {
                known_project(state, project)?;
                let of_project = state.runners().filter(|runner| runner.project == *project);
                collect_killable(state, of_project)
            }
            Selector::Runners(names) => {
                if names.is_empty() {
                    let message = "no runner is named";
                    return Err(Rejected::bad_argument("runners", message, "name one, a project, or all"));
                }
                let mut runners = BTreeMap::new();
                for name in names {
                    let runner = resolve_runner(state, name)?;
                    if !is_killable(runner) {
                        return Err(already_ended(runner));
                    }
                    runners.insert(runner.id, runner.clone());
                }
                Ok(runners.into_values().collect())
            }
        }
    }

    fn stop(&self, tx: &mut Tx<'_>, runner: RunnerRecord) {
        if !tx.state().is_at(VERSION_6) {
            return version_5::kill(tx, runner, self.force);
        }
        let end_as = |state, reason: &str, settled| End { state, exit: None, reason: reason.into(), settled };
        // After a restore, a host that has not reported its runners yet may be running this one. `killed_in` records the current
        // incarnation (a number that each restore raises), which makes that host stop the runner (rule P30).
        let has_unlisted_hosts = tx.state().unlisted_hosts().len() > 0;
        let killed_in = has_unlisted_hosts.then(|| tx.state().incarnation()).or(runner.marks.killed_in);
        let killed = RunnerRecord {
            want: Want::Stop { force: self.force },
            restart_wanted: false,
            stop_request_id: tx.request_id.or(runner.stop_request_id),
            marks: Marks { killed_in, ..runner.marks },
            ..runner.clone()
        };
        if !runner.is_live() {
            // The runner was waiting for its last start's leftover processes to exit, and is now not restarted.
            tx.put_runner(RunnerRecord { retry: killed.retry.clone().map(Retry::reset_counts), ..killed });
        } else if runner.state == RunnerState::Pending {
            let settled = true;
            end_epoch(tx, killed, end_as(RunnerState::Terminated, KILLED, settled));
        } else if runner.lost.is_some() && self.force {
            // End the runner without proof. Its host is told to stop any remaining processes when it returns (rule P15).
            let settled = false;
            end_epoch(tx, killed, end_as(RunnerState::Failed, CLOSED_WHILE_LOST, settled));
        } else {
            let runner = RunnerRecord { marks: killed.marks, ..runner };
            if has_unlisted_hosts {
                // Store `killed_in` here, because `ask_to_stop` writes nothing if the runner was already stopping.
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
    let max = if state.is_at(VERSION_6) { KILLED_MAX } else { usize::MAX };
    let mut runners = runners.filter(|runner| is_killable(runner));
    let killable: Vec<_> = runners.by_ref().take(max).collect();
    if runners.next().is_some() {
        let message = format!("one request kills at most {KILLED_MAX} runners");
        let next = "kill the pending runners by id first, as the newest `stratavore kill` does";
        return Err(Rejected::new(Code::TooMany, message, next));
    }
    Ok(killable.into_iter().cloned().collect())
}

/// The runner has not ended, or only waits for its last start's processes to exit before it restarts.
const fn is_killable(runner: &RunnerRecord) -> bool {
    runner.is_live() || runner.restart_wanted
}

fn already_ended(runner: &RunnerRecord) -> Rejected {
    let state = runner.shown_state().as_str();
    let message = format!("runner {} ({}) has ended already: it is {state}", runner.name, runner.id);
    let next = format!("see how with `stratavore describe {}`", runner.id);
    Rejected::new(Code::RunnerEnded, message, next).field("runners")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::query::{DesiredWant, desired};
    use crate::{Command, EventKind, HostId, RunnerId, ShownState};

    fn running() -> (Lab, HostId, RunnerId) {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 3).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        lab.report(host, vec![lab.observed(runner, epoch, 1, RunnerState::Running)]).unwrap();
        (lab, host, runner)
    }

    #[test]
    fn a_pending_runner_ends_at_once_and_frees_its_quota_place() {
        let mut lab = Lab::new();
        lab.create_project("web", 1).unwrap();
        let runners = lab.launch("web", 2);
        lab.kill(&runners[..1], false).unwrap();
        assert_eq!(lab.state.runner(runners[0]).unwrap().state, RunnerState::Terminated);
        assert!(lab.state.runner(runners[1]).unwrap().admitted);
    }

    #[test]
    fn a_running_runner_is_asked_to_stop_and_force_escalates_once() {
        let (mut lab, host, runner) = running();
        lab.kill(&[runner], false).unwrap();
        lab.kill(&[runner], false).unwrap();
        assert_eq!(lab.events_of(EventKind::RunnerStopRequested), 1);
        lab.kill(&[runner], true).unwrap();
        lab.kill(&[runner], false).unwrap();
        let want = DesiredWant::Stop { force: true, reason: "killed".into() };
        assert_eq!(desired(&lab.state, host)[0].want, want);
        assert_eq!(lab.state.runner(runner).unwrap().shown_state(), ShownState::Stopping);
    }

    #[test]
    fn force_ends_a_lost_runner_but_its_host_must_still_confirm() {
        let (mut lab, host, runner) = running();
        let epoch = lab.state.runner(runner).unwrap().epoch.unwrap();
        lab.unreachable(host).unwrap();
        lab.kill(&[runner], true).unwrap();
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.settled), (RunnerState::Failed, false));
        assert_eq!(desired(&lab.state, host)[0].want, DesiredWant::Gone);
        lab.reachable(host).unwrap();
        lab.unreachable(host).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().lost, None, "what has ended is not lost");
        lab.report(host, vec![lab.observed(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
        assert!(desired(&lab.state, host).is_empty());
    }

    #[test]
    fn selects_a_project_or_everything() {
        let (mut lab, ..) = running();
        lab.create_project("other", 3).unwrap();
        lab.launch("other", 2);
        let kill = |selector| Command::Kill(Kill { selector, force: false });
        lab.user(kill(Selector::Project("other".parse().unwrap()))).unwrap();
        assert_eq!(lab.state.live_runners(), 1);
        let refused = lab.user(kill(Selector::Project("nope".parse().unwrap()))).unwrap_err();
        assert_eq!(refused.code, Code::ProjectNotFound);
        lab.user(kill(Selector::All)).unwrap();
        assert_eq!(lab.state.count(ShownState::Stopping), 1);
        assert_eq!(lab.user(kill(Selector::Runners(vec![]))).unwrap_err().code, Code::BadArgument);
    }

    #[test]
    fn naming_an_ended_or_unknown_runner_refuses_the_whole_kill() {
        let (mut lab, _, runner) = running();
        let dead = lab.launch("web", 1)[0];
        lab.kill(&[dead], false).unwrap();
        assert_eq!(lab.kill(&[runner, dead], false).unwrap_err().code, Code::RunnerEnded);
        assert_eq!(lab.state.runner(runner).unwrap().shown_state(), ShownState::Running);
        let unknown = lab.fresh_runner_id();
        assert_eq!(lab.kill(&[unknown], false).unwrap_err().code, Code::RunnerNotFound);
    }
}

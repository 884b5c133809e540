//! The replicated command `DeclareRunnerDead`, behind `stratavore runners declare-dead`: an operator declares that no process
//! of a runner is left (rule P15 in docs/internals/protocol.md).

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::StatePosition;
use crate::runner::RunnerRecord;
use crate::runner::lifecycle::{DECLARED_DEAD, end_epoch_without_report};
use crate::state::canonical::Format;
use crate::state::query::resolve_runner;

/// Ends the runner's current epoch and settles the runner. An event records which operator made the declaration.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct DeclareRunnerDead {
    /// The runner's id, a unique prefix of the id, or the runner's name.
    pub runner: String,
    /// The Raft log position of the cluster state that the operator saw. The command fails if the runner was placed after that
    /// position. `None` skips this check.
    ///
    /// A request with the same id and hash as an earlier one counts as a retry (rule P25). This field is left out of the hash,
    /// so that a retry is recognized even if the operator has seen newer state in between.
    #[serde(skip)]
    pub seen: Option<StatePosition>,
}

impl CommandHandler for DeclareRunnerDead {
    const NAME: &'static str = "declare_runner_dead";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("runner", [&self.runner]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let runner = resolve_runner(tx.state(), &self.runner)?.clone();
        let id = runner.id;
        check_lost_or_unsettled(&runner)?;
        check_not_placed_since(self.seen, [&runner])?;
        tx.emit_runner_event(EventKind::RunnerDeclaredDead, &runner, "");
        end_epoch_without_report(tx, runner, DECLARED_DEAD);
        // This command reuses the reply `Stopping`, although the runner's epoch has already ended.
        Ok(Success::stopping(vec![id]))
    }
}

/// Refuses unless the runner is lost, or has ended without being settled.
fn check_lost_or_unsettled(runner: &RunnerRecord) -> Result<(), Rejected> {
    let refuse = |code, problem: &str, next_step: String| {
        let message = format!("runner {} ({}) {problem}", runner.name, runner.id);
        Err(Rejected::new(code, message, next_step).with_field("runner"))
    };
    match (runner.state.is_placed(), runner.lost, runner.settled) {
        // Placed and lost, or ended and not settled.
        (true, Some(_), _) | (false, _, false) => Ok(()),
        (true, None, _) => {
            let next_step = format!("end it with `stratavore kill {}`", runner.id);
            refuse(Code::HostReachable, "is still reported by its host", next_step)
        }
        (false, _, true) => {
            let next_step = format!("see its state with `stratavore describe {}`", runner.id);
            refuse(Code::RunnerEnded, "is not on any host", next_step)
        }
    }
}

/// Refuses if any of `runners` was placed after the operator looked at the state. A declaration can arrive late, for example when
/// it is retried across a leader election. It must not end an epoch that began in the meantime (rule P2). `seen` is described at
/// [`DeclareRunnerDead::seen`].
pub(super) fn check_not_placed_since<'a>(
    seen: Option<StatePosition>,
    runners: impl IntoIterator<Item = &'a RunnerRecord>,
) -> Result<(), Rejected> {
    let Some(seen) = seen else { return Ok(()) };
    let Some(placed_again) = runners.into_iter().find(|runner| runner.epoch > Some(seen)) else {
        return Ok(());
    };
    let message =
        format!("runner {} ({}) was started again in the meantime", placed_again.name, placed_again.id);
    let next_step = format!(
        "look again with `stratavore describe {}`, and repeat if none of its processes runs",
        placed_again.id
    );
    Err(Rejected::new(Code::HostReachable, message, next_step))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::lab::{Lab, admin};
    use crate::{Command, RunnerId, RunnerState};

    fn declare_dead(lab: &mut Lab, runner: RunnerId) -> Result<crate::Reply, Rejected> {
        lab.apply_as_admin(Command::DeclareRunnerDead(DeclareRunnerDead {
            runner: runner.to_string(),
            seen: None,
        }))
    }

    #[test]
    fn p15_only_a_lost_runner_can_be_declared_dead() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (host, _) = lab.two_hosts(4);
        // When its host loses contact with the cluster, a `Keep` runner runs on and is never replaced. A `Stop` runner stops and
        // is queued to start again. The argument `true` makes the host report the new runner as running.
        let (keep_runner, epoch) = lab.place_runner(host, Keep, true);
        let (stop_runner, _) = lab.place_runner(host, Stop, true);
        assert_eq!(declare_dead(&mut lab, keep_runner).unwrap_err().code, Code::HostReachable);
        lab.mark_unreachable(host).unwrap();
        declare_dead(&mut lab, keep_runner).unwrap();
        let record = lab.state.runner(keep_runner).unwrap();
        let outcome = (record.state, record.reason.as_str(), record.settled);
        assert_eq!(outcome, (RunnerState::Failed, "declared_dead", true));
        declare_dead(&mut lab, stop_runner).unwrap();
        assert_eq!(lab.state.runner(stop_runner).unwrap().state, RunnerState::Pending);
        assert_eq!(declare_dead(&mut lab, keep_runner).unwrap_err().code, Code::RunnerEnded);
        assert_eq!(declare_dead(&mut lab, stop_runner).unwrap_err().code, Code::RunnerEnded);
        let mut declarations =
            lab.changes.events().iter().filter(|event| event.kind == EventKind::RunnerDeclaredDead);
        let first = declarations.next().unwrap();
        assert_eq!((first.actor.clone(), first.epoch), (admin(), Some(epoch)));
    }

    #[test]
    fn p15_a_declaration_settles_a_runner_that_was_killed_while_lost() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (host, _) = lab.two_hosts(4);
        let (keep_runner, _) = lab.place_runner(host, Keep, true);
        lab.mark_unreachable(host).unwrap();
        let force = true;
        lab.kill(&[keep_runner], force).unwrap();
        assert_eq!(lab.restart(keep_runner).unwrap_err().code, Code::RunnerUnsettled);
        declare_dead(&mut lab, keep_runner).unwrap();
        lab.restart(keep_runner).unwrap();
    }

    #[test]
    fn p25_a_retry_gets_the_first_answer() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (host, _) = lab.two_hosts(4);
        let (keep_runner, _) = lab.place_runner(host, Keep, true);
        lab.mark_unreachable(host).unwrap();
        let request_id = lab.request_id_with_age(0);
        let command =
            Command::DeclareRunnerDead(DeclareRunnerDead { runner: keep_runner.to_string(), seen: None });
        let first_reply = lab.apply(admin(), Some(request_id), command.clone()).reply;
        assert_eq!(lab.apply(admin(), Some(request_id), command).reply, first_reply);
        assert_eq!(first_reply, crate::Reply::Stopping { runners: vec![keep_runner] });
    }
}

//! The replicated command `DeclareRunnerDead`, behind `stratavore runners declare-dead`: an operator declares that no process of a runner
//! is left (rule P15 in docs/protocol.md).
//!
//! An epoch is one start of a runner. A runner is lost while the cluster cannot tell whether it runs. An ended runner is settled once it is
//! proven that none of its processes is left.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash};
use crate::event::EventKind;
use crate::id::Epoch;
use crate::lifecycle::{DECLARED_DEAD, close_epoch};
use crate::query::resolve_runner;
use crate::reply::{Code, Rejected};
use crate::runner::RunnerRecord;
use crate::tx::Tx;

/// Ends and settles the runner's epoch. The event names the operator.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct DeclareRunnerDead {
    /// Id, unique id prefix or name.
    pub runner: String,
    /// The log position of the state that the operator saw; a later placement makes the command fail. `None` skips this check. The field
    /// is left out of the request's hash, so that a repetition counts as a retry even if the operator has seen newer state (rule P25).
    #[serde(skip)]
    pub seen: Option<Epoch>,
}

impl CommandHandler for DeclareRunnerDead {
    const NAME: &'static str = "declare_runner_dead";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("runner", [&self.runner]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let runner = resolve_runner(tx.state(), &self.runner)?.clone();
        let id = runner.id;
        check_lost_or_unsettled(&runner)?;
        check_not_placed_since(self.seen, [&runner])?;
        tx.runner_event(EventKind::RunnerDeclaredDead, &runner, "");
        close_epoch(tx, runner, DECLARED_DEAD);
        Ok(Success::stopping(vec![id]))
    }
}

/// Refuses unless the runner is lost, or has ended without being settled.
fn check_lost_or_unsettled(runner: &RunnerRecord) -> Result<(), Rejected> {
    let refuse = |code, what: &str, next: String| {
        let message = format!("runner {} ({}) {what}", runner.name, runner.id);
        Err(Rejected::new(code, message, next).field("runner"))
    };
    match (runner.state.is_placed(), runner.lost, runner.settled) {
        (true, Some(_), _) | (false, _, false) => Ok(()),
        (true, None, _) => {
            let next = format!("end it with `stratavore kill {}`", runner.id);
            refuse(Code::HostReachable, "is still reported by its host", next)
        }
        (false, _, true) => {
            let next = format!("see its state with `stratavore describe {}`", runner.id);
            refuse(Code::RunnerEnded, "is not on any host", next)
        }
    }
}

/// Refuses if a runner was placed after the operator looked. A declaration can arrive late, for example when it is retried across an
/// election (rule P2). An epoch is the log position of its placement, so it can be compared with `seen`.
pub(super) fn check_not_placed_since<'a>(
    seen: Option<Epoch>,
    runners: impl IntoIterator<Item = &'a RunnerRecord>,
) -> Result<(), Rejected> {
    let Some(seen) = seen else { return Ok(()) };
    let Some(newer) = runners.into_iter().find(|runner| runner.epoch > Some(seen)) else { return Ok(()) };
    let message = format!("runner {} ({}) was started again in the meantime", newer.name, newer.id);
    let next = format!(
        "look again with `stratavore describe {}`, and repeat if none of its processes runs",
        newer.id
    );
    Err(Rejected::new(Code::HostReachable, message, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::lab::{Lab, admin};
    use crate::{Command, RunnerId, RunnerState};

    fn declare(lab: &mut Lab, runner: RunnerId) -> Result<crate::Reply, Rejected> {
        lab.user(Command::DeclareRunnerDead(DeclareRunnerDead { runner: runner.to_string(), seen: None }))
    }

    #[test]
    fn p15_only_a_lost_runner_can_be_declared_dead() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        // `Keep` and `Stop` say what a runner does when its host loses contact. `true` makes it a running one.
        let (kept, epoch) = lab.placed(a, Keep, true);
        let (stopped, _) = lab.placed(a, Stop, true);
        assert_eq!(declare(&mut lab, kept).unwrap_err().code, Code::HostReachable);
        lab.unreachable(a).unwrap();
        declare(&mut lab, kept).unwrap();
        let record = lab.state.runner(kept).unwrap();
        let outcome = (record.state, record.reason.as_str(), record.settled);
        assert_eq!(outcome, (RunnerState::Failed, "declared_dead", true));
        declare(&mut lab, stopped).unwrap();
        assert_eq!(lab.state.runner(stopped).unwrap().state, RunnerState::Pending);
        assert_eq!(declare(&mut lab, kept).unwrap_err().code, Code::RunnerEnded);
        assert_eq!(declare(&mut lab, stopped).unwrap_err().code, Code::RunnerEnded);
        let mut declarations =
            lab.changes.events().iter().filter(|event| event.kind == EventKind::RunnerDeclaredDead);
        let first = declarations.next().unwrap();
        assert_eq!((first.actor.clone(), first.epoch), (admin(), Some(epoch)));
    }

    #[test]
    fn p15_a_declaration_settles_a_runner_that_was_killed_while_lost() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (kept, _) = lab.placed(a, Keep, true);
        lab.unreachable(a).unwrap();
        let force = true;
        lab.kill(&[kept], force).unwrap();
        assert_eq!(lab.restart(kept).unwrap_err().code, Code::RunnerUnsettled);
        declare(&mut lab, kept).unwrap();
        lab.restart(kept).unwrap();
    }

    #[test]
    fn p25_a_retry_gets_the_first_answer() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (kept, _) = lab.placed(a, Keep, true);
        lab.unreachable(a).unwrap();
        let request_id = lab.v7(0);
        let command = Command::DeclareRunnerDead(DeclareRunnerDead { runner: kept.to_string(), seen: None });
        let first = lab.apply(admin(), Some(request_id), command.clone()).reply;
        assert_eq!(lab.apply(admin(), Some(request_id), command).reply, first);
        assert_eq!(first, crate::Reply::Stopping { runners: vec![kept] });
    }
}

//! The replicated command `DeclareHostDead`, behind `stratavore hosts declare-dead`: an operator declares that nothing runs on an
//! unresponsive host (rule P30 in docs/protocol.md).
//!
//! An epoch is one start of a runner. A host epoch is the period from a host's admission until it reboots or its runners are declared dead.
//! To cover a runner's epoch is to record it as dead: the host is not admitted again while it reports that epoch as running.

use serde::Serialize;

use super::declare_runner_dead::check_not_placed_since;
use super::fence_host::end_host_epoch;
use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash};
use crate::event::EventKind;
use crate::host::{HostRecord, HostState};
use crate::id::Epoch;
use crate::lifecycle::{DECLARED_DEAD, close_epoch};
use crate::query::resolve_host;
use crate::reply::{Code, Covered, Rejected};
use crate::tx::Tx;

/// Ends the host epoch and covers all of the host's runners. The event names the operator.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct DeclareHostDead {
    /// Name or id.
    pub host: String,
    /// The log position of the state that the operator saw; runners placed later make the command fail. `None` skips this check. The field
    /// is left out of the request's hash, so that a repetition counts as a retry even if the operator has seen newer state (rule P25).
    #[serde(skip)]
    pub seen: Option<Epoch>,
}

impl CommandHandler for DeclareHostDead {
    const NAME: &'static str = "declare_host_dead";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        if host.state == HostState::Ready {
            let message = format!("host {} answers", host.name);
            let next = format!("empty it with `stratavore hosts drain {}`", host.name);
            return Err(Rejected::new(Code::HostReachable, message, next).field("host"));
        }
        let runners: Vec<_> = tx.state().runners_on(id).cloned().collect();
        check_not_placed_since(self.seen, &runners)?;
        tx.host_event(EventKind::HostDeclaredDead, &host, "");
        let covered =
            runners.iter().filter_map(|runner| Some(Covered { runner: runner.id, epoch: runner.epoch? }));
        let covered: Vec<_> = covered.collect();
        // The cluster also stops waiting for the host's list of runners (`unlisted`) and for the confirmation of a reboot.
        end_host_epoch(tx, HostRecord { unlisted: false, rebooted: None, ..host }, &covered);
        for runner in runners {
            tx.runner_event(EventKind::RunnerDeclaredDead, &runner, "");
            close_epoch(tx, runner, DECLARED_DEAD);
        }
        Ok(Success::host(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::command::DeclareRunnerDead;
    use crate::lab::Lab;
    use crate::{Command, Reply, RunnerState};

    /// Declares the host named "a" dead.
    fn declare(lab: &mut Lab) -> Result<Reply, Rejected> {
        lab.user(Command::DeclareHostDead(DeclareHostDead { host: "a".into(), seen: None }))
    }

    #[test]
    fn p30_everything_on_a_dead_host_is_covered_and_may_never_come_back() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        // `Keep` and `Stop` say what a runner does when its host loses contact. `true` makes it a running one.
        let (kept, epoch) = lab.placed(a, Keep, true);
        let (stopped, _) = lab.placed(a, Stop, true);
        assert_eq!(declare(&mut lab).unwrap_err().code, Code::HostReachable);
        lab.unreachable(a).unwrap();
        declare(&mut lab).unwrap();
        assert_eq!(lab.state.runner(kept).unwrap().reason, "declared_dead");
        lab.assign(stopped, b).unwrap();
        let alive = vec![lab.observed(kept, epoch, 2, RunnerState::Running)];
        let connect = Command::HostConnect(lab.connect_command(a, "boot-a", 2, None, alive));
        assert_eq!(lab.as_host(a, connect).unwrap_err().code, Code::CoveredAlive);
        lab.connect(a, "boot-a", 3, vec![]);
        assert_eq!(lab.events_of(EventKind::HostDeclaredDead), 1);
    }

    #[test]
    fn p2_a_delayed_declaration_does_not_end_runners_started_after_it() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        lab.placed(a, Stop, true);
        let seen = Some(Epoch { incarnation: 1, index: lab.index });
        let declaration = Command::DeclareHostDead(DeclareHostDead { host: "a".into(), seen });
        lab.connect(a, "boot-a2", 2, vec![]);
        let (later, epoch) = lab.placed(a, Stop, true);
        lab.unreachable(a).unwrap();
        assert_eq!(lab.user(declaration).unwrap_err().code, Code::HostReachable);
        assert_eq!(lab.state.runner(later).unwrap().epoch, Some(epoch));
        let declaration = |index| {
            let (runner, seen) = (later.to_string(), Some(Epoch { incarnation: 1, index }));
            Command::DeclareRunnerDead(DeclareRunnerDead { runner, seen })
        };
        assert_eq!(lab.user(declaration(epoch.index - 1)).unwrap_err().code, Code::HostReachable);
        lab.user(declaration(epoch.index)).unwrap();
    }
}

//! The replicated command `DeclareHostDead`, which implements `stratavore hosts declare-dead`. With it, an operator declares that
//! nothing is running on an unresponsive host any more (rule P30 in docs/internals/protocol.md).
//!
//! To *cover* an epoch is to record it as dead: the cluster refuses the host's connections for as long as the host reports that
//! epoch as running.

use serde::Serialize;

use super::declare_runner_dead::check_not_placed_since;
use super::fence_host::end_host_epoch;
use crate::apply::reply::{Code, FencedRun, Rejected};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::host::{HostRecord, HostState};
use crate::id::StatePosition;
use crate::runner::lifecycle::{DECLARED_DEAD, end_epoch_without_report};
use crate::state::canonical::Format;
use crate::state::query::resolve_host;

/// Ends the host epoch and covers the epochs of all of the host's runners. The resulting event records which operator did this.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct DeclareHostDead {
    /// The host's name or id.
    pub host: String,
    /// The Raft log position of the state that the operator saw. The command fails if a runner was placed on the host after that
    /// position; `None` skips this check.
    ///
    /// The cluster recognises a retried request by its `request_hash`. This field is left out of that hash, so a repeated request
    /// counts as a retry even if it has a newer `seen` (rule P25).
    #[serde(skip)]
    pub seen: Option<StatePosition>,
}

impl CommandHandler for DeclareHostDead {
    const NAME: &'static str = "declare_host_dead";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        if host.state == HostState::Ready {
            let message = format!("host {} is still reachable", host.name);
            let next_step = format!("to move its runners away, run `stratavore hosts drain {}`", host.name);
            return Err(Rejected::new(Code::HostReachable, message, next_step).with_field("host"));
        }
        let runners: Vec<_> = tx.state().runners_on(id).cloned().collect();
        check_not_placed_since(self.seen, &runners)?;
        tx.emit_host_event(EventKind::HostDeclaredDead, &host, "");
        let covered =
            runners.iter().filter_map(|runner| Some(FencedRun { runner: runner.id, epoch: runner.epoch? }));
        let covered: Vec<_> = covered.collect();
        // After a recovery, the cluster waits for each host to send the list of its runners. After a host has reported a reboot
        // (`rebooted`), the cluster waits to confirm that reboot. The declaration ends both waits for this host.
        end_host_epoch(tx, HostRecord { is_runner_list_missing: false, rebooted: None, ..host }, &covered);
        for runner in runners {
            tx.emit_runner_event(EventKind::RunnerDeclaredDead, &runner, "");
            end_epoch_without_report(tx, runner, DECLARED_DEAD);
        }
        Ok(Success::with_host_id(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::command::DeclareRunnerDead;
    use crate::lab::Lab;
    use crate::{Command, Reply, RunnerState};

    fn declare_host_a_dead(lab: &mut Lab) -> Result<Reply, Rejected> {
        lab.apply_as_admin(Command::DeclareHostDead(DeclareHostDead { host: "a".into(), seen: None }))
    }

    #[test]
    fn p30_a_host_declared_dead_is_refused_while_it_reports_a_covered_epoch_as_running() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        // When its host loses contact, a `Keep` runner keeps running, and a `Stop` runner stops and can be started elsewhere. The
        // argument `true` makes the host report the runner as running.
        let (keep_runner, epoch) = lab.place_runner(a, Keep, true);
        let (stop_runner, _) = lab.place_runner(a, Stop, true);
        assert_eq!(declare_host_a_dead(&mut lab).unwrap_err().code, Code::HostReachable);
        lab.mark_unreachable(a).unwrap();
        declare_host_a_dead(&mut lab).unwrap();
        assert_eq!(lab.state.runner(keep_runner).unwrap().reason, "declared_dead");
        lab.assign(stop_runner, b).unwrap();
        let (revision, connection_number) = (2, 2);
        let reports = vec![lab.build_observation(keep_runner, epoch, revision, RunnerState::Running)];
        let connect =
            Command::HostConnect(lab.connect_command(a, "boot-a", connection_number, None, reports));
        assert_eq!(lab.as_host(a, connect).unwrap_err().code, Code::FencedRunnerAlive);
        // The host is accepted once it reports no runners.
        lab.connect(a, "boot-a", connection_number + 1, vec![]);
        assert_eq!(lab.events_of(EventKind::HostDeclaredDead), 1);
    }

    #[test]
    fn p2_a_delayed_declaration_does_not_end_runners_started_after_it() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        lab.place_runner(a, Stop, true);
        let seen = Some(StatePosition { incarnation: 1, index: lab.index });
        let declaration = Command::DeclareHostDead(DeclareHostDead { host: "a".into(), seen });
        // Before the declaration is applied, the host reboots, gets a new runner, and becomes unreachable.
        lab.connect(a, "boot-a2", 2, vec![]);
        let (later_runner, epoch) = lab.place_runner(a, Stop, true);
        lab.mark_unreachable(a).unwrap();
        // The code `HostReachable` is also used when a declaration is outdated.
        assert_eq!(lab.apply_as_admin(declaration).unwrap_err().code, Code::HostReachable);
        assert_eq!(lab.state.runner(later_runner).unwrap().epoch, Some(epoch));
        let declare_runner_dead = |index| {
            let (runner, seen) = (later_runner.to_string(), Some(StatePosition { incarnation: 1, index }));
            Command::DeclareRunnerDead(DeclareRunnerDead { runner, seen })
        };
        assert_eq!(
            lab.apply_as_admin(declare_runner_dead(epoch.index - 1)).unwrap_err().code,
            Code::HostReachable
        );
        lab.apply_as_admin(declare_runner_dead(epoch.index)).unwrap();
    }
}

//! The replicated command `DrainHost`, which implements `stratavore hosts drain`. It cordons a host and moves its runners away.
//!
//! A drain uses a runner's `--on-disconnect` policy to decide whether the runner moves.

use serde::Serialize;

use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::host::HostRecord;
use crate::runner::lifecycle::{AfterStop, ask_to_stop};
use crate::runner::{OnDisconnect, RunnerRecord, Want};
use crate::session::{SessionRecord, session_of_runner};
use crate::state::canonical::Format;
use crate::state::query::resolve_host;

/// Runners with the policy `stop` are stopped gracefully and restarted elsewhere. Runners with the policy `keep` stay until
/// they exit. Uncordoning cancels the drain, but moves that were already requested still happen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DrainHost {
    /// The host's name or id.
    pub host: String,
    /// Also move the sessions whose newest work only this host has.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub accept_loss: bool,
}

impl CommandHandler for DrainHost {
    const NAME: &'static str = "drain_host";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
        if self.accept_loss {
            audit.add("accept_loss", true);
        }
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        if !host.draining {
            tx.emit_host_event(EventKind::HostDraining, &host, "");
            tx.put_host(HostRecord { cordoned: true, draining: true, ..host });
        }
        if self.accept_loss {
            let is_at_risk = |session: &&SessionRecord| {
                session.owning_runner(tx.state()).is_some() || session.summary.has_unsaved_work()
            };
            let here: Vec<_> = tx.state().sessions_last_on(id).filter(is_at_risk).cloned().collect();
            for mut session in here {
                session.accept_loss(tx.state());
                tx.put(session.into());
            }
        }
        let state = tx.state();
        let leaves_work = |runner| {
            session_of_runner(state, runner)
                .is_some_and(|session| session.unsaved_work(state, None).is_some())
        };
        let movable = state.runners_on(id).filter(|runner| should_move(runner) && !leaves_work(runner));
        let movable: Vec<_> = movable.cloned().collect();
        let force = false;
        for runner in movable {
            ask_to_stop(tx, runner, force, AfterStop::Move);
        }
        Ok(Success::with_host_id(id))
    }
}

/// Whether a drain moves this runner. A runner is not moved if it has ended or was already asked to stop. A pinned runner, whose
/// launch named its host, also stays.
///
/// This checks the policy that the launch requested, and not the policy in effect. The two differ on a host that cannot
/// guarantee to kill its runners after losing contact with the leader: there, every runner gets the policy `keep`. A drain does
/// not need that guarantee, because it waits until the host reports that the runner has stopped.
fn should_move(runner: &RunnerRecord) -> bool {
    runner.state.is_placed()
        && runner.want == Want::Run
        && runner.pinned.is_none()
        && runner.spec.on_disconnect == OnDisconnect::Stop
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::lab::Lab;
    use crate::{Command, RunnerState};

    fn drain(lab: &mut Lab) {
        lab.apply_as_admin(Command::DrainHost(DrainHost { host: "a".into(), accept_loss: false })).unwrap();
    }

    #[test]
    fn a_drain_moves_runners_with_policy_stop_but_not_with_policy_keep() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        let running = true;
        let (kept, _) = lab.place_runner(a, Keep, running);
        let (moved, epoch) = lab.place_runner(a, Stop, running);
        let (killed, _) = lab.place_runner(a, Stop, running);
        let force = false;
        lab.kill(&[killed], force).unwrap();
        drain(&mut lab);
        // A second drain changes nothing.
        drain(&mut lab);
        let desired_state = |lab: &Lab, id| {
            let runner = lab.state.runner(id).unwrap();
            (runner.want, runner.restart_wanted)
        };
        assert_eq!(desired_state(&lab, kept), (Want::Run, false));
        assert_eq!(desired_state(&lab, moved), (Want::Stop { force: false }, true));
        assert_eq!(
            desired_state(&lab, killed),
            (Want::Stop { force: false }, false),
            "a killed runner is not restarted"
        );
        lab.report(a, vec![lab.build_observation(moved, epoch, 2, RunnerState::Terminated)]).unwrap();
        assert_eq!(lab.assign(moved, a).unwrap_err(), "cordoned");
        lab.assign(moved, b).unwrap();
        assert_eq!(lab.events_of(EventKind::HostDraining), 1);
    }

    #[test]
    fn a_pinned_runner_stays_and_uncordoning_ends_the_drain() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        let mut launch = lab.launch_command("web", 1);
        launch.spec.on_disconnect = Stop;
        launch.spec.host = "a".into();
        let pinned = launch.ids[0];
        lab.apply_as_admin(Command::Launch(launch)).unwrap();
        lab.assign(pinned, a).unwrap();
        drain(&mut lab);
        assert_eq!(lab.state.runner(pinned).unwrap().want, Want::Run);
        lab.cordon("a", false).unwrap();
        let host = lab.state.host(a).unwrap();
        assert_eq!((host.cordoned, host.draining), (false, false));
    }
}

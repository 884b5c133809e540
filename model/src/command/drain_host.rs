//! The replicated command `DrainHost`, behind `stratavore hosts drain`. It cordons a host, which closes it to new runners, and moves
//! runners away. A `stop` runner, one launched with `--on-disconnect stop`, may be restarted elsewhere. A `keep` runner must not be.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash};
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::lifecycle::{AfterStop, ask_to_stop};
use crate::query::resolve_host;
use crate::runner::{OnDisconnect, RunnerRecord, Want};
use crate::tx::Tx;

/// `stop` runners are stopped gracefully and restarted elsewhere; `keep` runners stay until they exit. Uncordoning cancels the drain,
/// but moves already requested still happen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DrainHost {
    /// Name or id.
    pub host: String,
}

impl CommandHandler for DrainHost {
    const NAME: &'static str = "drain_host";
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
        if !host.draining {
            tx.host_event(EventKind::HostDraining, &host, "");
            tx.put_host(HostRecord { cordoned: true, draining: true, ..host });
        }
        let movable = tx.state().runners_on(id).filter(|runner| may_move(runner));
        let movable: Vec<_> = movable.cloned().collect();
        let force = false;
        for runner in movable {
            ask_to_stop(tx, runner, force, AfterStop::Move);
        }
        Ok(Success::host(id))
    }
}

/// Whether a drain moves this runner. A pinned runner, whose launch named its host, stays.
///
/// This uses the policy that the launch requested, and not the one in effect. A host that cannot guarantee to kill its runners runs them
/// all as `keep`, but an orderly stop does not need that guarantee.
fn may_move(runner: &RunnerRecord) -> bool {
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
        lab.user(Command::DrainHost(DrainHost { host: "a".into() })).unwrap();
    }

    #[test]
    fn stop_runners_move_and_keep_runners_stay() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        let (kept, _) = lab.placed(a, Keep, true);
        let (moved, epoch) = lab.placed(a, Stop, true);
        let (killed, _) = lab.placed(a, Stop, true);
        lab.kill(&[killed], false).unwrap();
        drain(&mut lab);
        drain(&mut lab);
        let requested = |lab: &Lab, id| {
            let runner = lab.state.runner(id).unwrap();
            (runner.want, runner.restart_wanted)
        };
        assert_eq!(requested(&lab, kept), (Want::Run, false));
        assert_eq!(requested(&lab, moved), (Want::Stop { force: false }, true));
        assert_eq!(requested(&lab, killed), (Want::Stop { force: false }, false), "it was not to run on");
        lab.report(a, vec![lab.observed(moved, epoch, 2, RunnerState::Terminated)]).unwrap();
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
        lab.user(Command::Launch(launch)).unwrap();
        lab.assign(pinned, a).unwrap();
        drain(&mut lab);
        assert_eq!(lab.state.runner(pinned).unwrap().want, Want::Run);
        lab.cordon("a", false).unwrap();
        let host = lab.state.host(a).unwrap();
        assert_eq!((host.cordoned, host.draining), (false, false));
    }
}

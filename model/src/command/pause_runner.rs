//! The replicated command `PauseRunner`, which implements `stratavore pause` and `stratavore unpause`. It records only the wish. The
//! state `paused` and its events follow from the host's report.

use serde::Serialize;

use crate::apply::dedup::StoredReply;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::identity::account::check_may_drive;
use crate::runner::isolation::Isolation;
use crate::runner::{PAUSED, RunnerRecord, Want};
use crate::state::State;
use crate::state::canonical::Format;
use crate::state::query::resolve_runner;

/// Docker's daemon starts a container, so its processes need not be among the runner's.
const DOCKER_FEATURE: &str = "container:docker";

/// Suspends all processes of a runner, or lets them continue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PauseRunner {
    /// The runner's id, unique id prefix or name.
    pub runner: String,
    pub paused: bool,
}

impl CommandHandler for PauseRunner {
    const NAME: &'static str = "pause_runner";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("runner", [&self.runner]);
        audit.add("paused", self.paused);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut runner = resolve_runner(tx.state(), &self.runner)?.clone();
        let (id, name) = (runner.id, &runner.name);
        let is_ending = !runner.is_live() || runner.want != Want::Run;
        if is_ending && !runner.restart_wanted {
            let message = format!("runner {name} is {}", runner.shown_state().as_str());
            return Err(Rejected::new(Code::RunnerEnded, message, format!("stratavore describe {id}")));
        }
        if !self.paused {
            check_may_drive(tx.state(), Some(&runner))?;
            unpause(tx, runner);
        } else if !runner.run_details.is_paused {
            check_can_pause(tx.state(), &runner)?;
            runner.run_details.is_paused = true;
            tx.put_runner(runner);
        }
        Ok(Success { reply: Reply::Restarted(id), stored: StoredReply::Restarted(id) })
    }
}

fn check_can_pause(state: &State, runner: &RunnerRecord) -> Result<(), Rejected> {
    let name = &runner.name;
    let Some(host) = runner.host.and_then(|id| state.host(id)) else {
        let message = format!("runner {name} has not started, so it has no processes to pause");
        return Err(Rejected::new(Code::RunnerPending, message, format!("stratavore explain {name}")));
    };
    crate::migration::hosts::check_can_pause(host)?;
    if runner.spec.isolation == Isolation::Container && host.features.iter().any(|own| own == DOCKER_FEATURE)
    {
        let message =
            format!("host {} runs containers with Docker, where a pause would not reach them", host.name);
        let next =
            format!("install podman there; or run `stratavore kill {name}`, and resume the session later");
        return Err(Rejected::new(Code::HostRefused, message, next));
    }
    Ok(())
}

/// Withdraws the pause, if there is one, and returns the runner as it is stored then.
pub(super) fn unpause(tx: &mut Tx<'_>, mut runner: RunnerRecord) -> RunnerRecord {
    if std::mem::take(&mut runner.run_details.is_paused) {
        if runner.reason == PAUSED {
            runner.reason.clear();
        }
        tx.put_runner(runner.clone());
    }
    runner
}

impl RunnerRecord {
    /// For what needs the runner's processes to run.
    ///
    /// # Errors
    /// `runner_paused`.
    pub fn check_not_paused(&self) -> Result<(), Rejected> {
        if !self.run_details.is_paused || !self.is_live() {
            return Ok(());
        }
        let name = &self.name;
        Err(Rejected::new(
            Code::RunnerPaused,
            format!("runner {name} is paused"),
            format!("stratavore unpause {name}"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::DrainHost;
    use crate::lab::Lab;
    use crate::state::query::desired_set;
    use crate::{Command, Epoch, Exit, HostId, OnDisconnect, RunnerId, RunnerState};

    fn set(lab: &mut Lab, runner: RunnerId, paused: bool) -> Result<(), Code> {
        let command = Command::PauseRunner(PauseRunner { runner: runner.to_string(), paused });
        lab.apply_as_admin(command).map(drop).map_err(|rejected| rejected.code)
    }

    /// A runner that may move, on the first of two hosts.
    fn running(features: &[&str]) -> (Lab, RunnerId, Epoch, [HostId; 2]) {
        let mut lab = Lab::new();
        let hosts = ["a", "b"].map(|name| lab.add_connected_host(name, 4));
        lab.connect_with_features(hosts[0], features);
        lab.create_project("web", 4).unwrap();
        let mut launch = lab.launch_command("web", 1);
        launch.spec.on_disconnect = OnDisconnect::Stop;
        let runner = launch.ids[0];
        lab.apply_as_admin(Command::Launch(launch)).unwrap();
        assert_eq!(set(&mut lab, runner, true), Err(Code::RunnerPending));
        let epoch = lab.assign(runner, hosts[0]).unwrap();
        lab.report(hosts[0], vec![lab.build_observation(runner, epoch, 2, RunnerState::Running)]).unwrap();
        (lab, runner, epoch, hosts)
    }

    #[test]
    fn the_host_is_told_unless_its_agent_would_ignore_it() {
        let (mut lab, runner, ..) = running(&[]);
        assert_eq!(set(&mut lab, runner, true), Err(Code::VersionTooOld));
        let (mut lab, runner, _, [host, _]) = running(&["pause"]);
        for paused in [true, true, false, false] {
            set(&mut lab, runner, paused).unwrap();
            assert_eq!(desired_set(&lab.state, host)[0].is_paused, paused);
        }
        lab.kill(&[runner], false).unwrap();
        assert_eq!(set(&mut lab, runner, true), Err(Code::RunnerEnded));
    }

    #[test]
    fn a_paused_runner_that_leaves_its_host_waits_for_unpause_or_restart() {
        for restarts in [false, true] {
            let (mut lab, runner, epoch, [host, other]) = running(&["pause"]);
            set(&mut lab, runner, true).unwrap();
            lab.apply_as_admin(Command::DrainHost(DrainHost { host: "a".into(), accept_loss: false }))
                .unwrap();
            let mut ended = lab.build_observation(runner, epoch, 5, RunnerState::Terminated);
            ended.exit = Some(Exit { reason: "restarted".into(), ..Exit::default() });
            lab.report(host, vec![ended]).unwrap();
            assert_eq!(lab.state.runner(runner).unwrap().reason, PAUSED);
            assert_eq!(lab.assign(runner, other), Err("it is paused".into()));
            if restarts {
                lab.restart(runner).unwrap();
            } else {
                set(&mut lab, runner, false).unwrap();
            }
            lab.assign(runner, other).unwrap();
            assert!(!desired_set(&lab.state, other)[0].is_paused);
        }
    }
}

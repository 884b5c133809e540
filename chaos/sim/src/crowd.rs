//! Gives one host thousands of runners, to test a lost connection, a restart and a reboot at that scale. This
//! fault runs only on request, since it costs as much as a hundred ordinary simulations.

use stratavore_model::command::{CreateProject, LAUNCH_COUNT_MAX, Launch};
use stratavore_model::{Command, OnDisconnect, RunnerId, RunnerSpec};

use super::clock::SECOND;
use super::world::{SimEvent, World};

/// The largest value that a host's `--slots` has in practice.
const RUNNERS: u32 = 5_000;

const PROJECT: &str = "crowd";

/// Simulation events per second that each runner slot may cause.
const BUSY_PER_SLOT: u64 = 50;

impl World {
    /// Restarts the host's agent with `RUNNERS` slots, and creates a project for those runners.
    pub(super) fn prepare_crowd(&mut self, machine: usize) {
        self.machines[machine].plan.slots = RUNNERS;
        self.crash_agent(machine, SECOND);
        let Ok(name) = PROJECT.parse() else { return };
        let create = CreateProject {
            name,
            path: "/srv".into(),
            command: vec!["run".into()],
            max_runners: RUNNERS,
            agent: String::new(),
            max_memory_bytes: 0,
            time_zone: String::new(),
            repository: None,
        };
        self.ask_until_done(Command::CreateProject(create));
        self.at(self.now + 3 * SECOND, SimEvent::Crowd(machine));
    }

    /// Launches the runners, or tries again in a second if the project or the host's slots are not there yet.
    pub(super) fn launch_crowd(&mut self, machine: usize) {
        let state = &self.log.mirror;
        let Ok(project) = PROJECT.parse() else { return };
        let ready = state.host(self.machines[machine].host).is_some_and(|host| host.slots >= RUNNERS);
        if state.project(&project).is_none() || !ready {
            return self.at(self.now + SECOND, SimEvent::Crowd(machine));
        }
        let host = self.machines[machine].host.to_string();
        for batch in 0..RUNNERS as usize / LAUNCH_COUNT_MAX {
            let on_disconnect = if batch % 2 == 0 { OnDisconnect::Keep } else { OnDisconnect::Stop };
            let spec = RunnerSpec { on_disconnect, host: host.clone(), ..RunnerSpec::default() };
            let ids = vec![RunnerId::from_random([0; RunnerId::LENGTH]); LAUNCH_COUNT_MAX];
            let launch = Launch { project: project.clone(), ids, name: None, spec, no_queue: false };
            self.ask_until_done(Command::Launch(launch));
        }
    }

    /// Maximum simulation events per second: higher where thousands of runners run.
    pub(super) fn busy_max(&self) -> u64 {
        self.machines.iter().map(|machine| u64::from(machine.plan.slots) * BUSY_PER_SLOT).sum()
    }
}

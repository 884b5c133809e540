//! Simulates machines that shut down cleanly, and machines that keep rebooting.

use stratavore_agent::epoch::RunnerKey;
use stratavore_agent::supervisor::{HaltCause, on_halt};

use super::clock::{MS, Ns, SECOND};
use super::ill::Ill;
use super::mutant::Mutant;
use super::world::{SimEvent, World};

/// The time that a machine gives its services at shutdown, before the power goes off.
const ORDERLY_MAX: Ns = 30 * SECOND;

/// The same where no agent runs: the shims are notified directly, and nothing waits for the cluster.
const ALONE: Ns = 8 * SECOND;

/// The shortest time that a machine is up: enough for its agent to connect to the cluster.
const UP_MIN: Ns = 6 * SECOND;

/// A reboot loop: how long the machine is up and down each time, and when the loop ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Loop {
    up: Ns,
    down: Ns,
    until: Ns,
}

/// A machine's power state.
#[derive(Debug, Default)]
pub(super) struct Power {
    pub(super) looping: Option<Loop>,
    /// The machine is shutting down cleanly, and will stay off for this long.
    pub(super) going_down: Option<Ns>,
    pub(super) ill: Option<Ill>,
}

impl World {
    /// Starts a reboot loop that lasts until `until`: the machine is off for a third of the hold, then on for a quarter.
    pub(super) fn boot_again(&mut self, machine: usize, until: Ns) {
        let hold = self.plan.lease.hold_ms * MS;
        let looping = Loop { up: (hold / 4).max(UP_MIN), down: (hold / 3).max(SECOND), until };
        self.machines[machine].power.looping = Some(looping);
        let name = self.machines[machine].name.clone();
        self.note(|| format!("{name} does not stay up any more"));
        self.stay_up(machine);
    }

    /// When a reboot loop that starts now ends: after about two to six boots.
    pub(super) fn boots_until(&self, random: u64) -> Ns {
        let hold = self.plan.lease.hold_ms * MS;
        self.now + (2 + random % 5) * (hold * 7 / 12).max(UP_MIN + SECOND)
    }

    /// Schedules the next power cut of a machine that has just booted, if it is in a reboot loop.
    pub(super) fn stay_up(&mut self, machine: usize) {
        let subject = &mut self.machines[machine];
        match subject.power.looping {
            Some(looping) if self.now < looping.until => {
                self.at_machine(machine, looping.up, SimEvent::PowerGoes)
            }
            _ => subject.power.looping = None,
        }
    }

    pub(super) fn power_goes(&mut self, machine: usize) {
        let is_healed = self.now >= self.plan.heals_at;
        let power = &mut self.machines[machine].power;
        // A machine that was shut down when everything healed is switched on again immediately.
        let shut_down = power.going_down.take().map(|off| if is_healed { off.min(SECOND) } else { off });
        let off = shut_down.or_else(|| power.looping.map(|looping| looping.down));
        if let Some(off) = off {
            self.power_off(machine, off);
        }
    }

    /// Shuts the machine down cleanly: its runners are stopped and reported as ended while the network is up.
    pub(super) fn shut_down(&mut self, machine: usize, lasts: Ns) {
        let subject = &mut self.machines[machine];
        if !subject.powered || subject.power.going_down.is_some() {
            return;
        }
        subject.power.going_down = Some(lasts);
        let (name, supervised) = (subject.name.clone(), subject.agent.is_some());
        self.note(|| format!("{name} is shut down"));
        if supervised {
            self.at_agent(machine, MS, SimEvent::Halt);
            return self.at_machine(machine, ORDERLY_MAX, SimEvent::PowerGoes);
        }
        let keys: Vec<RunnerKey> = self.machines[machine].shims.keys().cloned().collect();
        let reason = self.shutdown().reason();
        keys.iter().for_each(|key| self.stop_shim(machine, key, false, reason));
        self.at_machine(machine, ALONE, SimEvent::PowerGoes);
    }

    /// The cause with which runners end at a shutdown.
    fn shutdown(&self) -> HaltCause {
        if self.is(Mutant::ShutdownIsAWish) { HaltCause::StopCommand } else { HaltCause::HostShutdown }
    }

    pub(super) fn halt(&mut self, machine: usize) {
        let reason = self.shutdown().reason();
        self.core(machine, |core, out| on_halt(core, HaltCause::HostShutdown, reason, out));
    }

    /// Ends the agent process after it has stopped all its runners.
    pub(super) fn finished(&mut self, machine: usize, cause: HaltCause) {
        self.agent_dies(machine);
        if cause == HaltCause::Removed {
            self.machines[machine].retired = true;
            let name = self.machines[machine].name.clone();
            self.note(|| format!("the agent of {name} ends: the host was removed"));
        } else {
            self.at_machine(machine, SECOND, SimEvent::PowerGoes);
        }
    }
}

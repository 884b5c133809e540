//! Reinstalls a machine: it is removed from the cluster, wiped, and joined again under its old name. A request for that name
//! must then refer to the new host.

use stratavore_model::command::{Joiner, RedeemToken, RemoveHost};
use stratavore_model::{Command, HostState, Role};

use super::clients::Question;
use super::clock::{Ns, SECOND};
use super::machine::Disk;
use super::world::{SimEvent, World};

/// The duration of an installation, and the pause between two attempts to join.
const INSTALLING: Ns = 10 * SECOND;

impl World {
    pub(super) fn reinstall(&mut self, target: u64) {
        let machine = self.machine_of(target);
        let subject = &self.machines[machine];
        let present = self.log.mirror.host(subject.host).is_some_and(|host| host.state != HostState::Removed);
        if !present || subject.retired || subject.cloned || self.log.mirror.registered_host_count() < 2 {
            return;
        }
        let (name, host) = (subject.name.clone(), subject.host.to_string());
        self.note(|| format!("{name} is removed, and installed anew"));
        self.ask(Command::RemoveHost(RemoveHost { host, force: true }));
        self.power_off(machine, SECOND);
        self.machines[machine].retired = true;
        self.machines[machine].disk = Disk::default();
        self.at(self.now + INSTALLING, SimEvent::JoinAgain(machine));
    }

    /// Tries to join the machine again, and repeats until a machine with its name exists.
    pub(super) fn join_again(&mut self, machine: usize) {
        let subject = &self.machines[machine];
        let rejoined = self.machines.iter().any(|other| other.name == subject.name && !other.retired);
        if rejoined || self.healed {
            return;
        }
        let (name, slots) = (subject.name.parse().ok(), subject.plan.slots);
        let host = subject.host;
        if self.log.mirror.host(host).is_some_and(|host| host.state != HostState::Removed) {
            self.ask(Command::RemoveHost(RemoveHost { host: host.to_string(), force: true }));
        } else {
            let token = self.fresh_token(Role::Host);
            let (id, spki, fresh) = (token.id, self.fresh_spki(), self.fresh_host_id());
            self.ask(Command::CreateToken(token));
            let joiner = Joiner::Host { id: fresh, name, labels: Default::default(), slots };
            self.question(Question::Join(RedeemToken { token: id, secret_sha256: [7; 32], spki, joiner }));
        }
        self.at(self.now + INSTALLING, SimEvent::JoinAgain(machine));
    }
}

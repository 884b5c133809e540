//! Faults that target a specific moment or role. Random faults hit these only once in thousands of seeds.

use stratavore_model::Command;
use stratavore_model::command::{DrainHost, HostConnect};

use super::clock::{MS, SECOND};
use super::faults::{Fault, FaultKind};
use super::node::Done;
use super::world::World;

impl World {
    /// Returns the planned fault with the target and duration that it needs at this moment.
    pub(super) fn aim(&self, fault: Fault) -> Fault {
        let hold = self.plan.lease.hold_ms * MS;
        // Resolve the target now, so that the fault ends on the same machine even if others join meanwhile.
        let machine = self.machine_of(fault.whom) as u64;
        match fault.kind {
            FaultKind::SplitLeader => {
                let leader = self.log.leader.unwrap_or_default() as u64;
                Fault { whom: leader, lasts: hold + 4 * SECOND + fault.lasts, ..fault }
            }
            FaultKind::BackAtFence => {
                Fault { whom: machine, lasts: hold + hold / 100 + fault.other % SECOND, ..fault }
            }
            FaultKind::Blackout => Fault { lasts: hold + 4 * SECOND, ..fault },
            FaultKind::DoneUnheard => Fault { whom: machine, ..fault },
            _ => fault,
        }
    }

    /// A host's commands finish while its agent is frozen, and an operator drains the host.
    pub(super) fn finish_unheard(&mut self, machine: usize, on: bool) {
        self.pause_agent(machine, on);
        if !on {
            return;
        }
        let keys: Vec<_> = self.machines[machine].shims.keys().cloned().collect();
        keys.iter().for_each(|key| self.finish_command(machine, key));
        self.ask(Command::DrainHost(DrainHost {
            host: self.machines[machine].host.to_string(),
            accept_loss: false,
        }));
    }

    /// Proposes the hello of an earlier boot again, which must not pass for a reboot (rule P8).
    pub(super) fn repeat_old_hello(&mut self, node: usize, machine: usize) {
        let Some(host) = self.log.mirror.host(self.machines[machine].host) else { return };
        let is_old = |hello: &HostConnect| {
            hello.host == host.id
                && hello.connection < host.connection
                && ![&host.boot_id, &host.previous_boot_id].contains(&&hello.boot_id)
        };
        let mut entries = self.log.slots.iter().rev().filter_map(|slot| slot.entry.as_deref());
        let old = entries
            .find(|entry| matches!(&entry.command, Command::HostConnect(hello) if is_old(hello)))
            .cloned();
        if let Some(entry) = old.filter(|_| self.can_serve(node)) {
            self.propose(node, entry, Done::Nobody);
        }
    }
}

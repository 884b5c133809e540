//! Plays a restore to the end of its wait for a silent host (rule P30 in docs/internals/protocol.md). That takes more than half an
//! hour under one leader, so it comes after the other faults. A second restore then loses a fence (rule P31).

use stratavore_model::command::SetMaintenance;
use stratavore_model::{Command, MAINTENANCE_MS_MAX};

use super::clock::{MS, Ns, SECOND};
use super::faults::{Fault, FaultKind};
use super::network::Endpoint;
use super::world::World;

/// Enough for an election, and for the hosts to find the leader.
const RECOVERY: Ns = 60 * SECOND;

impl World {
    pub(super) fn silent_restore(&self) -> Option<Fault> {
        self.plan.faults.iter().copied().find(|fault| fault.kind == FaultKind::SilentRestore)
    }

    pub(super) fn play_silent_restore(&mut self) {
        let Some(fault) = self.silent_restore().filter(|_| !self.is_over()) else { return };
        self.heal();
        self.play(self.now + RECOVERY);
        self.undo_operator_changes();
        self.play(self.now + RECOVERY);
        let backup = self.log.committed();
        // The backup does not know that the host's deadlines are extended.
        if fault.other.is_multiple_of(2) {
            self.ask(Command::SetMaintenance(SetMaintenance { for_ms: MAINTENANCE_MS_MAX }));
        }
        self.play(self.now + self.plan.lease.ttl_ms * MS);
        self.cut_off_busiest_host();
        self.restore(self.backup_at(backup));
        let wait = (MAINTENANCE_MS_MAX + self.plan.lease.hold_max_ms) * MS;
        self.play(self.now + wait / 100 * 103 + RECOVERY);
        if !self.is_over() {
            self.restore_after_fence();
        }
        self.plan.heals_at = self.now;
    }

    /// A host's frozen runners are replaced. It then returns to a restored cluster, which still has them on that host.
    pub(super) fn restore_after_fence(&mut self) {
        self.heal();
        self.play(self.now + RECOVERY);
        let backup = self.log.committed();
        self.cut_off_busiest_host();
        self.play(self.now + self.plan.lease.hold_max_ms * MS + RECOVERY);
        self.restore(self.backup_at(backup));
    }

    fn cut_off_busiest_host(&mut self) {
        let busiest = (0..self.machines.len()).max_by_key(|machine| {
            self.machines[*machine].shims.values().filter(|shim| shim.tree_lives()).count()
        });
        self.cut_off(Endpoint::Machine(busiest.unwrap_or_default()), [true, true], true);
    }
}

//! The replicated command `HostUnreachable`, which the leader proposes when the renewal of a host's lease is overdue (rule P7 in
//! docs/internals/protocol.md).

use super::report::require_member_host;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::{HostRecord, HostState};
use crate::id::{Epoch, HostId};
use crate::runner::LostReason;
use crate::runner::lifecycle::mark_lost;

/// Marks the host as unreachable and its runners as lost. This does not end the host epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostUnreachable {
    pub host: HostId,
    pub host_epoch: Epoch,
}

impl CommandHandler for HostUnreachable {
    const NAME: &'static str = "host_unreachable";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = host_with_epoch(tx, self.host, self.host_epoch)?;
        if host.state == HostState::Ready {
            mark_unreachable(tx, host);
        }
        Ok(Success::done(Reply::Host(self.host)))
    }
}

/// Returns the host's record. Fails if the host is unknown, or if `host_epoch` is not its current host epoch.
pub(super) fn host_with_epoch(tx: &Tx<'_>, id: HostId, host_epoch: Epoch) -> Result<HostRecord, Rejected> {
    let host = require_member_host(tx, id)?;
    if host.host_epoch != Some(host_epoch) {
        // The error code is always `Fenced`, even if the host epoch was ended by a reboot.
        let message = format!("host {} does not hold host epoch {host_epoch} any more", host.name);
        return Err(Rejected::new(Code::Fenced, message, ""));
    }
    Ok(host)
}

/// Marks the host as unreachable and its runners as lost.
pub(super) fn mark_unreachable(tx: &mut Tx<'_>, host: HostRecord) {
    let id = host.id;
    tx.emit_host_event(EventKind::HostUnreachable, &host, "");
    let since = tx.now();
    tx.put_host(HostRecord { state: HostState::Unreachable, since, ..host });
    let runners: Vec<_> = tx.state().runners_on(id).cloned().collect();
    for runner in runners {
        mark_lost(tx, runner, LostReason::HostUnreachable);
    }
}

#[cfg(test)]
mod tests {
    use crate::lab::Lab;
    use crate::{Code, Command, EventKind, HostState, ShownState};

    use super::*;

    #[test]
    fn runners_show_as_lost_and_come_back_with_the_host() {
        // `Lab` is a state machine for tests. Set up a host with room for 4 runners, and place one runner on it.
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        lab.create_project("web", 3).unwrap();
        let runner = lab.launch("web", 1)[0];
        lab.assign(runner, host).unwrap();
        lab.mark_unreachable(host).unwrap();
        // Repeating the command changes nothing.
        lab.mark_unreachable(host).unwrap();
        let shown_state = |lab: &Lab| lab.state.runner(runner).unwrap().shown_state();
        assert_eq!(shown_state(&lab), ShownState::Lost);
        assert_eq!(lab.state.runner_count_in(ShownState::Lost), 1);
        assert_eq!(lab.events_of(EventKind::RunnerLost), 1);
        let hosts_taking_runners = lab.state.placeable_hosts().count();
        assert_eq!(hosts_taking_runners, 0);
        // Mark the host as reachable again.
        lab.reachable(host).unwrap();
        assert_eq!(shown_state(&lab), ShownState::Starting);
        assert_eq!(lab.state.host(host).unwrap().state, HostState::Ready);
    }

    #[test]
    fn a_command_for_an_earlier_host_epoch_is_refused() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        let old_epoch = lab.state.host(host).unwrap().host_epoch.unwrap();
        // The host connects with a new boot id, as after a reboot. That begins a new host epoch.
        lab.connect(host, "boot-b", 2, vec![]);
        let command = Command::HostUnreachable(HostUnreachable { host, host_epoch: old_epoch });
        assert_eq!(lab.apply_as_system(command).unwrap_err().code, Code::Fenced);
    }
}

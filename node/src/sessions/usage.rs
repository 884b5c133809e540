//! A host reports what its sessions have spent, and learns what they may spend (S9, S10).

use stratavore_model::{Actor, Command, HostId, State};
use stratavore_proto::v1::{UsageAnswer, UsageReports};

use super::Sessions;
use crate::api::error::ApiError;
use crate::convert::id;
use crate::spending::reports::Reports;

impl Sessions {
    pub(super) async fn charge(&self, host: HostId, said: UsageReports) -> Result<UsageAnswer, ApiError> {
        // An old state would hand out a grant that the host has returned through another node.
        self.raft.linearize().await?;
        let now = || self.raft.stamped(id::now()).max(self.raft.read(State::now));
        let (reports, time) = (Reports::new(host, said), now());
        for command in self.raft.read(|state| reports.commands(state, time)) {
            let is_hosts = matches!(command, Command::ChargeUsage(_));
            self.propose(if is_hosts { Actor::Host(host) } else { Actor::Node(self.node) }, command).await?;
        }
        let time = now();
        Ok(self.raft.read(|state| reports.answer(state, time)))
    }
}

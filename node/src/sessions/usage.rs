//! Commits a host's report of the tokens that its sessions have used, and answers with the sessions' *grants*. A
//! grant is a part of a budget that a session may spend without asking again (rules S9, S10 in docs/protocol.md).

use stratavore_model::{Actor, Command, HostId, State};
use stratavore_proto::v1::{UsageAnswer, UsageReports};

use super::Sessions;
use crate::api::error::ApiError;
use crate::convert::id;
use crate::spending::reports::Reports;

impl Sessions {
    pub(super) async fn charge(&self, host: HostId, usage: UsageReports) -> Result<UsageAnswer, ApiError> {
        // Catch up first. An outdated state could hand out a grant that the host has already returned through
        // another node.
        self.raft.linearize().await?;
        // The leader's clock, or else this node's, but never earlier than the time in the replicated state.
        let now = || self.raft.leader_time_or(id::now()).max(self.raft.read(State::now));
        let (reports, time) = (Reports::new(host, usage), now());
        for command in self.raft.read(|state| reports.commands(state, time)) {
            // The other commands renew budgets whose period has ended. That is this node's doing, not the host's.
            let is_from_host = matches!(command, Command::ChargeUsage(_));
            self.propose(if is_from_host { Actor::Host(host) } else { Actor::Node(self.node) }, command)
                .await?;
        }
        let time = now();
        Ok(self.raft.read(|state| reports.answer(state, time)))
    }
}

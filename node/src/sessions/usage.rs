//! Commits a host's report of the model tokens that its coding-agent sessions have used, and answers with the sessions' *grants*.
//! A grant is a part of a budget that a session is allowed to spend without asking again (rules S9, S10 in docs/protocol.md).

use stratavore_model::{Actor, Command, HostId, State};
use stratavore_proto::v1::{UsageAnswer, UsageReports};

use super::Sessions;
use crate::api::error::ApiError;
use crate::convert::id;
use crate::spending::reports::HostUsageReports;

impl Sessions {
    pub(super) async fn charge_usage(
        &self,
        host: HostId,
        usage: UsageReports,
    ) -> Result<UsageAnswer, ApiError> {
        // Bring this node's state up to date first. Otherwise the answer could contain a grant that the host has already given
        // back through another node.
        self.raft.linearize().await?;
        // Use the clock with which this node timestamps Raft entries when it leads. If none is set, use the wall clock
        // (`id::now`). The result is never earlier than the time in the replicated state.
        let now = || self.raft.leader_time_or(id::now()).max(self.raft.read(State::now));
        let (reports, time) = (HostUsageReports::new(host, usage), now());
        for command in self.raft.read(|state| reports.commands(state, time)) {
            // `ChargeUsage` is attributed to the host. Any other command renews a budget whose period has ended, and is
            // attributed to this node.
            let is_from_host = matches!(command, Command::ChargeUsage(_));
            self.propose(if is_from_host { Actor::Host(host) } else { Actor::Node(self.node) }, command)
                .await?;
        }
        let time = now();
        Ok(self.raft.read(|state| reports.answer(state, time)))
    }
}

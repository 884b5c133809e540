//! Commits a host's report of the model tokens that its coding-agent sessions have used, and answers with the sessions' grants
//! (rules S9, S10 in docs/internals/protocol.md).

use stratavore_model::{Actor, Command, HostId, State};
use stratavore_proto::v1::{UsageAnswer, UsageReports};

use super::Sessions;
use crate::convert::id;
use crate::error::ApiError;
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
        // `leader_time_or` reads the clock that this node uses for the timestamps of Raft entries while it is the leader. If that
        // clock has not been installed yet, the wall clock (`id::now`) is used. `State::now` is the time in the replicated state.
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

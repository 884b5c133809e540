//! When this node has been out of contact with the Raft leader for a while, it advises the host agents that are connected to it
//! to use another node (rule P17 in docs/internals/protocol.md). This node keeps the connections open, and a host agent switches only
//! after another node has answered it.

use std::convert::Infallible;
use std::time::Duration;

use stratavore_proto::v1::{self, node_message};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::hub::Hub;

/// How often the contact is checked. This is short compared with the three election timeouts after which a node counts as out of
/// contact.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The task that watches the contact with the leader.
pub(crate) struct LeaderContactWatch {
    pub(crate) raft: Handle,
    /// The connections (*links*) of the host agents that are connected to this node.
    pub(crate) hub: Hub,
}

impl LeaderContactWatch {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut advised = false;
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
            let has_links = self.hub.len() > 0;
            let should_advise = has_links && self.raft.is_cut_off();
            if should_advise && !advised {
                tracing::warn!("no contact with a leader: agents are advised to use another node");
                let reason = "this node has lost touch with the rest of the cluster".to_owned();
                let code = "no_leader".to_owned();
                let advice = v1::GoAway { reason, code };
                for link in self.hub.all() {
                    link.send(node_message::Message::GoAway(advice.clone()));
                }
            }
            advised = should_advise;
        }
    }
}

//! The replicated command `OpenStore` records that the session store is in use. The session store holds the conversations and
//! files of coding agents, and each node keeps a copy of it. Until it is in use, the nodes skip its background tasks.

use crate::cluster::ClusterRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::reply::{Code, Rejected, Reply};
use crate::tx::Tx;

/// This command succeeds only once in a cluster. The node that proposed it successfully therefore knows that the nodes' copies
/// are empty because the store is new, not because they have lost data (rule S4 in docs/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenStore {}

impl CommandHandler for OpenStore {
    const NAME: &'static str = "open_store";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(cluster) = tx.state().cluster().filter(|cluster| !cluster.has_store).cloned() else {
            return Err(Rejected::new(Code::AlreadyInitialized, "the store is in use already", ""));
        };
        tx.put(ClusterRecord { has_store: true, ..cluster }.into());
        Ok(Success::done(Reply::Done))
    }
}

//! The replicated command `InitStore` records that the session store is in use. The nodes skip the store's background tasks until
//! it is in use.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::ClusterRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success};

/// A copy of the store can be empty because the store is new, or because the node has lost its data (rule S4 in docs/internals/protocol.md).
/// This command succeeds only once in a cluster, so the node whose proposal succeeds knows that the store is new.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitStore {}

impl CommandHandler for InitStore {
    const NAME: &'static str = "open_store";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(cluster) = tx.state().cluster().filter(|cluster| !cluster.has_store).cloned() else {
            return Err(Rejected::new(Code::AlreadyInitialized, "the store is in use already", ""));
        };
        tx.put(ClusterRecord { has_store: true, ..cluster }.into());
        Ok(Success::done(Reply::Done))
    }
}

//! The first use of the store. Until then nodes do nothing for it.

use crate::cluster::ClusterRecord;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::reply::{Code, Rejected, Reply};
use crate::tx::Tx;

/// Succeeds only once, so its proposer knows that every store is legitimately empty (S4).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenStore {}

impl Body for OpenStore {
    const NAME: &'static str = "open_store";
    const WHO: Who = Who::Nodes;
    const SINCE: u32 = REVISED_SINCE;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(cluster) = tx.state().cluster().filter(|cluster| !cluster.has_store).cloned() else {
            return Err(Rejected::new(Code::AlreadyInitialized, "the store is in use already", ""));
        };
        tx.put(ClusterRecord { has_store: true, ..cluster }.into());
        Ok(Success::done(Reply::Done))
    }
}

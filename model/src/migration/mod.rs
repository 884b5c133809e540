//! Everything that the state machine knows of earlier cluster versions.
//!
//! Nodes stop at different log indexes, so a node that opens old data might still have to apply entries that were committed under
//! old rules. It must get what the other nodes got: other rules could refuse an entry that was acknowledged, or emit other events
//! than those already exported. So a node replays such entries with the [`OldRule`]s of their version. It serves nothing until the
//! command [`Migrate`] has raised the version, at the same index on every node (rule P22 in docs/internals/protocol.md).

pub(crate) mod commands;
pub(crate) mod first_ends;
pub(crate) mod first_hellos;
pub(crate) mod hosts;
pub(crate) mod presets;
mod rules;
pub(crate) mod summaries;
pub(crate) mod tasks;

use std::sync::Arc;

pub use self::hosts::{OldNeeds, RequiredFeatures};
pub(crate) use self::rules::OldRule;
use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::cluster::{ClusterRecord, NodeRecord};
use crate::command::{
    CommandHandler, CommandResult, OLDEST_CLUSTER_VERSION, Senders, Success, mark_ca_exposed,
};
use crate::event::EventKind;
use crate::state::State;
use crate::state::row::Row;

/// The limits of [`OldRule::FirstLimits`].
pub(crate) mod limits {
    pub(crate) const SPEC_BYTES_MAX: usize = 48 * 1024;
    pub(crate) const ARGV_MAX: usize = 256;
    pub(crate) const RUNNERS_LIVE_MAX: usize = 200_000;
    pub(crate) const USERS_MAX: usize = 10_000;
}

/// Whether the state is too old to be served, and waits for [`Migrate`].
#[must_use]
pub fn is_needed(state: &State) -> bool {
    state.cluster().is_some_and(|cluster| cluster.version < OLDEST_CLUSTER_VERSION)
}

/// Raises a cluster version that is too old to be served. Unlike `Finalize`, it does not wait for nodes that are down. No older
/// program knows this command, so such a node stops in front of it until it is upgraded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Migrate {
    pub version: u32,
}

impl CommandHandler for Migrate {
    const NAME: &'static str = "migrate";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if is_needed(tx.state()) {
            // An older program can get past this entry by a snapshot. It then finds that its row differs, announces its version,
            // and is refused.
            let behind = tx.state().nodes().filter(|node| !node.removed && node.max_version < self.version);
            for node in Vec::from_iter(behind.cloned()) {
                tx.put(NodeRecord { max_version: self.version, ..node }.into());
            }
            raise_version(tx, self.version);
        }
        Ok(Success::done(Reply::Done))
    }
}

/// Puts a later cluster version into force, and brings the rows in line with it. Any other version changes nothing.
pub(crate) fn raise_version(tx: &mut Tx<'_>, version: u32) {
    let Some(cluster) = tx.state().cluster().filter(|cluster| cluster.version < version).cloned() else {
        return;
    };
    let previous = cluster.version;
    let ends = |rule: OldRule| rule.holds_at(previous) && !rule.holds_at(version);
    if ends(OldRule::FirstEnds) {
        first_ends::migrate_to_version_6(tx);
    }
    tx.emit_event(EventKind::ClusterFinalized, &format!("version {previous} -> {version}"));
    tx.put(Row::Cluster(Arc::new(ClusterRecord { version, ..cluster })));
    // A removed node still knows the private key of the CA.
    if ends(OldRule::UnchangingCa) && tx.state().nodes().any(|node| node.removed) {
        mark_ca_exposed(tx);
    }
}

#[cfg(test)]
mod tests;

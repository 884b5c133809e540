//! Raft consensus and storage for a node, behind one [`Handle`]. The crate is built on openraft and RocksDB, but none of their
//! types appears in its interface.
//!
//! A proposed entry is encoded once and appended to the Raft log. One thread syncs all recent appends to disk together. Once the
//! entry is committed, each node applies it to the replicated state: the crate `stratavore_model` computes the changes, and the
//! proposer gets its reply. One RocksDB write batch then stores the changed rows of the state, the events that describe the
//! changes, and the entry's position in the log. Reads are served from a copy of the state in memory.

mod client;
mod cluster;
mod codec;
mod db;
mod error;
mod fatal;
// Fault injection for the tests of other crates.
pub mod fault;
mod layout;
mod log;
mod metrics;
mod network;
mod open;
mod record;
mod state;
// Decoders for stored data and for messages between nodes, exposed for fuzz tests.
pub mod stored;
#[cfg(test)]
mod tests;
mod types;

pub use client::core::LeaderClock;
pub use client::forward::serve::Caller;
pub use client::handle::{Applied, ENTRY_BYTES_MAX, Handle, Leadership};
pub use client::linearize::FRESHNESS_PERIOD;
pub use client::propose::set_entry_timestamp;
pub use cluster::backup::{BackupHeader, ReservedNode, open_backup_tail};
pub use cluster::bootstrap::{BootstrapParams, bootstrap, prepare_learner};
pub use cluster::inspect::read_applied_state;
pub use cluster::lost_quorum::recover_lost_quorum;
pub use cluster::membership::{MemberInfo, MemberProgress, MembershipView};
pub use cluster::presence::Presence;
pub use cluster::recover::{RecoverParams, Recovered, recover_accepting_data_loss};
pub use cluster::recovering::is_half_recovered;
pub use cluster::restore::{RestoreParams, Restored, read_backup_header, restore_from_file};
pub use cluster::timings::{HEARTBEAT_MS, KEPT_LOG_ENTRIES, RaftTimings};
pub use error::{
    BackupError, EventError, MembershipError, OpenError, ProposeError, ReadError, RebuildError, TransferError,
};
pub use metrics::{LATENCY_BUCKETS_US, LatencySnapshot, RaftMetrics, Role};
pub use network::server::RaftServer;
pub use network::{Connector, Peer, Transport};
pub use open::{OpenParams, open};
pub use state::digests::DigestReport;
pub use state::events::EVENTS_READ_MAX;
pub use state::store::AppliedBatch;

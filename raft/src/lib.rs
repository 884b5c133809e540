//! Consensus and storage behind one handle: openraft and RocksDB do not show outside this crate.
//!
//! A proposal is encoded once, appended to the log database, synced together with its neighbours by one
//! thread, replicated, and applied: the model decides what changes, one RocksDB batch records it with the
//! events and the position, and the answer goes back. State is read from memory.

mod client;
mod cluster;
mod codec;
mod db;
mod error;
mod fatal;
pub mod fault;
mod layout;
mod log;
mod metrics;
mod network;
mod open;
mod record;
mod state;
pub mod stored;
#[cfg(test)]
mod tests;
mod types;

pub use client::core::Stamp;
pub use client::forward::serve::Caller;
pub use client::handle::{Applied, ENTRY_BYTES_MAX, Handle, Leadership};
pub use client::linearize::FRESH;
pub use client::propose::stamp;
pub use cluster::backup::{BackupHeader, ReservedNode};
pub use cluster::bootstrap::{BootstrapParams, bootstrap, prepare_learner};
pub use cluster::inspect::known;
pub use cluster::lost_quorum::recover_lost_quorum;
pub use cluster::membership::{MemberInfo, MemberProgress, MembershipView};
pub use cluster::presence::Presence;
pub use cluster::recover::{RecoverParams, Recovered, recover_accept_loss};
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

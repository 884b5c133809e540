//! The cluster's replicated state and the commands that change it. Every node applies the same Raft log entries with this crate.
//!
//! The [`State`] consists of tables of records, called *rows*, and of indexes that are derived from the rows. [`apply()`] applies
//! one [`Entry`] to the state and returns an [`Outcome`]: the command's reply, and the events that describe what changed. It also
//! collects the changed rows and the events in [`Changes`], so that the caller can persist several entries with one write to
//! disk. Each command has its own file in `command/`.
//!
//! The state holds the cluster's settings and current time, nodes, users, hosts, the public keys that are allowed to connect, the
//! tokens for joining the cluster, projects, runners, sessions, secrets, and recent request ids with their replies. It also holds
//! the size of the event log; the `raft` crate stores the events themselves. Three things are not replicated: data that changes
//! periodically (hosts' heartbeats and load), large data (terminal output), and the indexes, which each node derives for itself.
//!
//! The crate reads no clock, and uses no randomness, I/O, async or hash maps. Each entry carries the time and any new ids that it
//! needs, so the same entries in the same order give the same state and events on every node. If a command is refused, the
//! refusal is an ordinary reply, not an error of `apply`.

pub mod apply;
pub mod cluster;
pub mod command;
pub mod constraints;
pub mod event;
pub mod forge;
pub mod host;
mod id;
pub mod identity;
pub mod inbox; // Questions that coding agents ask people.
pub mod limits;
pub mod migration;
pub mod pool;
pub mod profile;
pub mod project;
pub mod quota;
pub mod repository;
pub mod runner;
pub mod session;
pub mod setup;
pub mod spending;
pub mod state;
mod time;
pub mod workflow;

pub use apply::apply;
pub use apply::changes::{Change, Changes, Rows};
pub use apply::dedup::{DedupRecord, StoredReply};
pub use apply::entry::{Entry, LogPosition};
pub use apply::reply::{
    Code, FenceRefusal, FencedRun, ObservedKey, Outcome, RefusedPlacement, Rejected, Reply,
};
pub use cluster::{
    ClockRecord, ClusterRecord, FormerCa, LeaseSettings, Maintenance, NodeAddresses, NodeRecord, SecretBytes,
};
pub use command::{Command, NEWEST_CLUSTER_VERSION, OLDEST_CLUSTER_VERSION};
pub use event::audit::{AuditRecord, CHAIN_START, ChainRecord, Link};
pub use event::history::{Backlog, ExportRecord, Held, RelayCursor};
pub use event::{EventKind, RecordedEvent, SegmentRecord};
pub use host::fit::{Misfit, Need, all_misfit_reasons, first_misfit_reason, fits_nowhere};
pub use host::lease::{has_silence_outlasted, might_run_on_clone};
pub use host::load::HostLoad;
pub use host::recovery::LostPeriod;
pub use host::{HostFacts, HostLease, HostRecord, HostState, KillMechanism, Labels, LeaseBound, Reboot};
pub use id::{
    ClusterId, Epoch, EventId, HostId, HostName, ID_ALPHABET, IdError, Incarnation, NAME_BYTES_MAX, NodeId,
    ProjectName, RunnerId, RunnerName, StatePosition, TokenId, UserName,
};
pub use identity::secret::SecretRecord;
pub use identity::token::{TokenRecord, TokenState};
pub use identity::{Actor, KeyRecord, Role, SpkiHash, UserRecord};
pub use limits::*;
pub use migration::OldNeeds;
pub use project::ProjectRecord;
pub use quota::{ProjectFile, Quotas};
pub use runner::isolation::Isolation;
pub use runner::parent::Parent;
pub use runner::restart::{PastStart, Retry};
pub use runner::{
    EarlierBoot, Exit, LostReason, OnDisconnect, QueuePlace, RestartPolicy, RunDetails, RunnerRecord,
    RunnerSpec, RunnerState, ShownState, Want,
};
pub use session::run::RunOrders;
pub use session::task::TaskRecord;
pub use session::{SessionRecord, SessionSpec};
pub use state::row::{Row, RowKey, Table};
pub use state::{EventTotals, State};
pub use time::{DAY_MS, Millis};

// `lab` holds test helpers that the unit tests share with the integration tests. The helpers refer to this crate by its external
// name.
#[cfg(test)]
extern crate self as stratavore_model;

#[cfg(test)]
#[path = "../tests/lab/mod.rs"]
mod lab;

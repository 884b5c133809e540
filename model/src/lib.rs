//! The cluster's replicated state and the commands that change it. Every node applies the same Raft entries with this crate.
//!
//! ```text
//! Entry ──> apply(State, Changes, LogPosition) ──> Outcome{reply, events}
//!             │ rows by table, derived indexes        Changes: rows + events of the batch, persisted as one write
//!             └ command/<name>.rs: one file per command
//! ```
//!
//! A row is one record of the state, and a batch is the entries that are applied between two writes to disk.
//!
//! Replicated: the cluster and its clock, nodes, users, hosts, registered keys, join tokens, projects, runners, sessions,
//! secrets, recent request ids with their replies, and the size of the event log (the `raft` crate stores the events themselves).
//! Not replicated: anything periodic (lease renewals, load), anything large (terminal output), anything derived (indexes).
//!
//! The crate uses no clocks, randomness, I/O, async or hash maps. Time and ids come in with the entry; the same entries in the same
//! order give the same state and events on every node. A refused command is an ordinary reply, not an error of `apply`.

mod apply;
mod audit;
pub mod bearer;
pub mod canonical;
mod changes;
pub mod channel;
pub mod cluster;
pub mod command;
pub mod constraints;
pub mod dedup;
mod end;
mod entry;
pub mod event;
mod fit;
pub mod history;
pub mod host;
mod id;
pub mod identity;
pub mod inbox;
pub mod invariant;
pub mod isolation;
mod lease;
mod lifecycle;
pub mod limits;
mod load;
mod parent;
pub mod parking;
pub mod project;
pub mod query;
pub mod queue;
pub mod quota;
mod recovery;
mod reply;
pub mod restart;
pub mod role;
mod room;
mod row;
pub mod runner;
pub mod schedule;
pub mod secret;
pub mod session;
pub mod spending;
mod state;
mod time;
pub mod token;
mod tx;

pub use apply::apply;
pub use audit::{AuditRecord, CHAIN_START, ChainRecord, Link};
pub use changes::{Change, Changes, Rows};
pub use cluster::{
    ClockRecord, ClusterRecord, FormerCa, LeaseSettings, Maintenance, NodeAddresses, NodeRecord, SecretBytes,
};
pub use command::{Command, NEWEST_CLUSTER_VERSION, VERSION_6};
pub use dedup::{DedupRecord, StoredReply};
pub use entry::{Entry, LogPosition};
pub use event::{EventKind, RecordedEvent, SegmentRecord};
pub use fit::{Misfit, Need, fits_nowhere, misfit, misfits};
pub use history::{Backlog, Held, HistoryRecord, RelayCursor};
pub use host::{Fence, HostFacts, HostLease, HostRecord, HostState, Labels, LeaseBound, Reboot};
pub use id::{
    ClusterId, Epoch, EventId, HostId, HostName, ID_ALPHABET, IdError, Incarnation, NAME_BYTES_MAX, NodeId,
    ProjectName, RunnerId, RunnerName, TokenId, UserName,
};
pub use identity::{Actor, KeyRecord, Role, SpkiHash, UserRecord};
pub use isolation::Isolation;
pub use lease::waited_enough;
pub use limits::*;
pub use load::HostLoad;
pub use parent::Parent;
pub use project::ProjectRecord;
pub use quota::{ProjectFile, Quotas};
pub use reply::{Code, Covered, ObservedKey, Outcome, RefusedCoverage, RefusedPlacement, Rejected, Reply};
pub use restart::{LastStart, Retry};
pub use row::{Row, RowKey, Table};
pub use runner::{
    EarlierBoot, Exit, Lost, Marks, OnDisconnect, QueuePlace, RestartPolicy, RunnerRecord, RunnerSpec,
    RunnerState, ShownState, Want,
};
pub use secret::SecretRecord;
pub use session::{SessionRecord, SessionSpec};
pub use state::{EventTotals, State};
pub use time::{DAY_MS, Millis};
pub use token::{TokenRecord, TokenState};

#[cfg(test)]
extern crate self as stratavore_model;

#[cfg(test)]
#[path = "../tests/lab/mod.rs"]
mod lab;

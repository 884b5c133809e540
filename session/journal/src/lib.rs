//! The format of a session in the session store on the nodes: one journal (a file of JSON records) for each start of the session,
//! and the git packs of its checkpoints. Nodes, hosts and the command line all read and write it, each through its own
//! [`Remote`]. `docs/internals/formats.md` describes the format.

pub mod assessment;
pub mod change;
pub mod commit_message;
pub mod conversation;
mod doubts;
pub mod handing_on;
pub mod inheritance;
pub mod memory;
pub mod names;
pub mod preview;
pub mod progress;
pub mod publishing;
pub mod push;
mod record;
pub mod remote;
pub mod restoring;
pub mod setup;
pub mod test_list;
mod transfer;
pub mod trees;

pub use record::{
    Begin, CheckResult, CheckpointReason, CheckpointRecord, Ending, Handover, MessageRecord, MessageSource,
    Pinned, Point, Predecessor, Record, Stop, Strays, Terms, Totals, Traffic, Verdict, searchable,
};
pub use remote::{Remote, RemoteError};
pub use stratavore_checkpoint::{History, Pack};

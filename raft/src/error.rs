//! This crate's public errors. A command that is committed and then refused is not an error here: the refusal is its reply.

use std::io;
use std::path::PathBuf;

use stratavore_model::NodeId;

/// Why a data directory was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Stored data is damaged; nothing was changed. `way_out` tells the operator what to do.
    #[error("{} is damaged: {detail}; {way_out}", file.display())]
    Corrupt { file: PathBuf, detail: String, way_out: String },
    /// Another process has the databases open.
    #[error("{} is in use by another process; stop it first", dir.display())]
    Locked { dir: PathBuf },
    /// The directory belongs to another node or cluster.
    #[error("{} belongs to {found}, not to {expected}; use this node's own data directory", dir.display())]
    Foreign { dir: PathBuf, expected: String, found: String },
    /// The log has lost entries that this node had acknowledged, so the node must not vote again under this id (rule P19 in
    /// docs/protocol.md). The high-water mark is the file that records how far the log had been synced.
    #[error(
        "{} has lost data that this node acknowledged: it has {have}, the high-water mark says {mark}; \
         {way_out}",
        dir.display()
    )]
    BelowHighWaterMark { dir: PathBuf, have: String, mark: String, way_out: String },
    /// A newer program wrote the directory.
    #[error(
        "{} has storage format {found}, this program reads up to {known}; run the newer version",
        dir.display()
    )]
    UnknownFormat { dir: PathBuf, found: u32, known: u32 },
    /// `cluster finalize` has raised the cluster version above what this program supports (rule P22).
    #[error(
        "{} belongs to a cluster with version {found}, this program knows up to {known}: after \
         `cluster finalize` there is no way back; run the newer version",
        dir.display()
    )]
    NewerCluster { dir: PathBuf, found: u32, known: u32 },
    /// There is no cluster in the directory yet.
    #[error("{} holds no cluster; run `stratavored init` or `stratavored join` first", dir.display())]
    NotInitialized { dir: PathBuf },
    /// A new node was to be created in a directory that already holds cluster data.
    #[error("{} already holds a cluster; choose an empty directory", dir.display())]
    AlreadyInitialized { dir: PathBuf },
    /// A single-node recovery was refused, because other voters may still have the entries that this node lost.
    #[error(
        "{} belongs to a cluster with {voters} voters: the others may have the entries that this node \
         lost, and recovering it alone discards those",
        dir.display()
    )]
    OtherVoters { dir: PathBuf, voters: usize },
    /// There is no data from which a forced recovery could continue.
    #[error("nothing was recovered: {0}")]
    NotRecoverable(String),
    /// A forced recovery was interrupted (rule P1). `flags` are the command-line flags with which to run the recovery again.
    #[error(
        "{} is half recovered, so neither its old state nor the new one can be run: the recovery was interrupted",
        dir.display()
    )]
    HalfRecovered { dir: PathBuf, flags: &'static str },
    /// The configured Raft intervals and timeouts contradict each other.
    #[error("the raft timings are not valid: {0}")]
    Timings(String),
    /// openraft did not start.
    #[error("consensus did not start: {0}")]
    Core(String),
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl OpenError {
    pub(crate) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { path, source }
    }
}

/// Why a proposal has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was written. The caller can retry on the leader.
    #[error("this node does not lead{}", leader.map_or_else(String::new, |id| format!("; node {id} does")))]
    NotLeader { leader: Option<NodeId> },
    /// The entry may or may not take effect. The caller can check the state, or retry with the same request id.
    #[error("the outcome is unknown: {0}; retry with the same request id")]
    Unknown(String),
    /// The node is stopping or its storage failed; nothing more will be accepted.
    #[error("this node has stopped: {0}")]
    Stopped(String),
    /// The leader cannot accept the entry; nothing was written, and retrying does not help.
    #[error("{0}")]
    Refused(String),
    /// The entry is larger than [`crate::ENTRY_BYTES_MAX`]. Nothing was written.
    #[error("the command has {bytes} bytes, at most {max} are allowed")]
    TooLarge { bytes: usize, max: usize },
}

/// Why a linearizable read was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader was reached, or the operation needs this node to be the leader.
    #[error("this node does not lead{}", leader.map_or_else(String::new, |id| format!("; node {id} does")))]
    NotLeader { leader: Option<NodeId> },
    /// No quorum answered in time.
    #[error("no quorum confirmed the read in time: {0}")]
    Unavailable(String),
    /// The node is stopping or its storage failed.
    #[error("this node has stopped: {0}")]
    Stopped(String),
}

/// Why leadership was not handed over.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Only the leader can transfer leadership.
    #[error("this node does not lead{}", leader.map_or_else(String::new, |id| format!("; node {id} does")))]
    NotLeader { leader: Option<NodeId> },
    /// Nothing was changed: no node can take over.
    #[error("leadership was not handed over: {0}")]
    Refused(String),
    /// Leadership was handed over, but no node was seen to take it.
    #[error("the hand-over failed: {0}")]
    Failed(String),
}

/// Why a backup was not made or not restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The state could not be confirmed as current.
    #[error("no backup was made: {0}")]
    Read(#[from] ReadError),
    /// The file is not a backup, or is incomplete; or the state to back up is damaged.
    #[error("{} cannot be used: {detail}", path.display())]
    Damaged { path: PathBuf, detail: String },
    /// A newer program wrote the backup.
    #[error("{} was made by a newer version; use that one to restore it", path.display())]
    Newer { path: PathBuf },
    /// The backup belongs to another cluster.
    #[error("{} is a backup of cluster {found}, not of {expected}", path.display())]
    OtherCluster { path: PathBuf, expected: String, found: String },
    /// The check that the caller passed to the restore refused the backup's content.
    #[error("{0}")]
    Refused(String),
    /// The data directory was refused, or the restored node did not start.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl BackupError {
    pub(crate) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { path, source }
    }
}

/// Why this node's state could not be checked or replaced with a peer's copy. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The peer is unknown or unreachable, or its state is damaged too. The caller should try another peer.
    #[error("{0}")]
    Peer(String),
    /// This node did not catch up with the peer's log position in time, probably because it is cut off from the leader.
    #[error(
        "this node has not caught up to the peer's state at entry {at}; check its connection to the leader"
    )]
    Behind { at: u64 },
    /// The node is stopping.
    #[error("this node has stopped: {0}")]
    Stopped(String),
    /// The disk failed, or the log entries after the peer's state are gone.
    #[error("the state was not rebuilt: {0}")]
    Storage(#[from] io::Error),
}

/// Why stored events could not be read.
#[derive(Debug, thiserror::Error)]
pub enum EventError {
    /// Some of the requested events have been deleted. `oldest` is the oldest event that is still stored.
    #[error("events before {oldest} have been deleted by retention; ask again from {oldest}")]
    Trimmed { oldest: stratavore_model::EventId },
    /// The state database cannot be read.
    #[error("the event log cannot be read: {0}")]
    Storage(#[from] io::Error),
}

/// Why the membership was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only the leader can change the membership.
    #[error("this node does not lead{}", leader.map_or_else(String::new, |id| format!("; node {id} does")))]
    NotLeader { leader: Option<NodeId> },
    /// Another change is in progress, or the membership has changed since the caller read it (rule P21).
    #[error("the membership was not changed: {0}")]
    Conflict(String),
    /// The outcome is unknown, or the node stopped.
    #[error("the membership change failed: {0}")]
    Failed(String),
}

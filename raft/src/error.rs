//! This crate's public errors. If a command is committed to the Raft log and the state machine then refuses it, that is not one
//! of these errors: the caller gets the refusal as an ordinary reply.

use std::io;
use std::path::PathBuf;

use stratavore_model::NodeId;

/// Why a node's data directory could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Stored data is damaged. Nothing was changed. `way_out` is the advice that tells the operator how to recover.
    #[error("{} is damaged: {detail}; {way_out}", file.display())]
    Corrupt { file: PathBuf, detail: String, way_out: String },
    /// Another process has opened the databases in the directory.
    #[error("{} is in use by another process; stop it first", dir.display())]
    Locked { dir: PathBuf },
    /// The directory belongs to another node or cluster. `expected` and `found` each name a node and its cluster.
    #[error("{} belongs to {found}, not to {expected}; use this node's own data directory", dir.display())]
    Foreign { dir: PathBuf, expected: String, found: String },
    /// The Raft log has lost entries that this node had acknowledged, so the node must not vote again under its current node id
    /// (rule P19 in docs/internals/protocol.md). The high-water mark is a file that records how far the log had been synced to disk. `have`
    /// describes what the directory contains, and `mark` describes what that file recorded.
    #[error(
        "{} has lost data that this node acknowledged: it has {have}, but the high-water mark says {mark}; \
         {way_out}",
        dir.display()
    )]
    BelowHighWaterMark { dir: PathBuf, have: String, mark: String, way_out: String },
    /// A newer release of this program wrote the directory.
    #[error(
        "{} has storage format {found}, but this program only reads formats up to {known}; run the newer version",
        dir.display()
    )]
    UnknownFormat { dir: PathBuf, found: u32, known: u32 },
    /// The cluster version is higher than this program supports (rule P22). An operator raises it after an upgrade by running
    /// `cluster finalize`.
    #[error(
        "{} belongs to a cluster with version {found}, but this program only supports versions up to {known}: \
         `cluster finalize` cannot be undone; run the newer version",
        dir.display()
    )]
    NewerCluster { dir: PathBuf, found: u32, known: u32 },
    /// There is no cluster in the directory yet.
    #[error("{} holds no cluster; run `stratavored init` or `stratavored join` first", dir.display())]
    NotInitialized { dir: PathBuf },
    /// A new node cannot be created in the directory, because the directory already holds cluster data.
    #[error("{} already holds a cluster; choose an empty directory", dir.display())]
    AlreadyInitialized { dir: PathBuf },
    /// This node has lost log entries, and the operator asked to continue without them. That is allowed only if this node is the
    /// cluster's only voter. Here there are other voters, and they might still have the entries.
    #[error(
        "{} belongs to a cluster with {voters} voters: the others might have the entries that this node \
         lost, and recovering this node alone would discard those entries",
        dir.display()
    )]
    OtherVoters { dir: PathBuf, voters: usize },
    /// A forced recovery is not possible from this directory. In a forced recovery (`stratavored recover`), the operator restarts
    /// the cluster from whatever data is left.
    #[error("nothing was recovered: {0}")]
    NotRecoverable(String),
    /// A forced recovery was interrupted (rule P1). `flags` are the command-line flags with which to run the recovery again.
    #[error(
        "{} is half recovered, so the node can start from neither its old state nor the new one: the recovery was interrupted",
        dir.display()
    )]
    HalfRecovered { dir: PathBuf, flags: &'static str },
    /// The configured Raft intervals and timeouts contradict each other.
    #[error("the raft timings are not valid: {0}")]
    Timings(String),
    /// The Raft library, openraft, did not start.
    #[error("consensus did not start: {0}")]
    Core(String),
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl OpenError {
    /// Returns a function for `map_err` that wraps an I/O error together with `path`.
    pub(crate) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { path, source }
    }
}

/// Why proposing a command to the Raft log failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was written. The caller can retry on the leader.
    #[error("this node is not the leader{}", leader.map_or_else(String::new, |id| format!("; node {id} is")))]
    NotLeader { leader: Option<NodeId> },
    /// The command might or might not take effect. The caller can check the replicated state, or retry with the same request id,
    /// which ensures that the command takes effect only once.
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

/// Why a linearizable read failed. Such a read needs a quorum's confirmation that this node's state is current.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader was reached, or the operation needs this node to be the leader.
    #[error("this node is not the leader{}", leader.map_or_else(String::new, |id| format!("; node {id} is")))]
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
    #[error("this node is not the leader{}", leader.map_or_else(String::new, |id| format!("; node {id} is")))]
    NotLeader { leader: Option<NodeId> },
    /// Nothing was changed: no node can take over.
    #[error("leadership was not handed over: {0}")]
    Refused(String),
    /// The transfer was attempted, but no other node was seen to become the leader. The leader might still change.
    #[error("the hand-over failed: {0}")]
    Failed(String),
}

/// Why a backup was not made or not restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// No quorum confirmed that this node's state is current.
    #[error("no backup was made: {0}")]
    Read(#[from] ReadError),
    /// The file to restore is incomplete or is not a backup, or the state to back up is damaged.
    #[error("{} cannot be used: {detail}", path.display())]
    Damaged { path: PathBuf, detail: String },
    /// A newer release of this program wrote the backup.
    #[error("{} was made by a newer version; use that version to restore it", path.display())]
    Newer { path: PathBuf },
    /// The backup belongs to another cluster.
    #[error("{} is a backup of cluster {found}, not of {expected}", path.display())]
    OtherCluster { path: PathBuf, expected: String, found: String },
    /// The caller supplied a function that validates the backup's content, and that function returned an error.
    #[error("{0}")]
    Refused(String),
    /// The data directory could not be opened, or the restored node did not start.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl BackupError {
    /// Returns a function for `map_err` that wraps an I/O error together with `path`.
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
    /// The peer's copy includes the log entries up to index `at`. This node did not apply that many entries in time, probably
    /// because it is cut off from the leader.
    #[error(
        "this node has not caught up to the peer's state at entry {at}; check its connection to the leader"
    )]
    Behind { at: u64 },
    /// The node is stopping.
    #[error("this node has stopped: {0}")]
    Stopped(String),
    /// The disk failed, or this node no longer has the log entries that must be applied on top of the peer's copy.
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
    #[error("this node is not the leader{}", leader.map_or_else(String::new, |id| format!("; node {id} is")))]
    NotLeader { leader: Option<NodeId> },
    /// Another change is in progress, or the membership has changed since the caller read it (rule P21).
    #[error("the membership was not changed: {0}")]
    Conflict(String),
    /// The outcome is unknown, or the node stopped.
    #[error("the membership change failed: {0}")]
    Failed(String),
}

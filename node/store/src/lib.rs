//! The session store, in which the nodes keep the transcripts and checkpoints of coding-agent sessions. It holds streams: byte
//! sequences that only grow, each with one writer. Every node holds a prefix of each stream, and an append is acknowledged once a
//! majority of the nodes has it. An optional archive keeps a copy in object storage. `docs/concepts/store.md` has the rules and formats.

mod answer;
mod archive;
pub mod backup;
mod disk;
mod feed;
mod machine;
mod majority;
mod node;
mod removal;
mod repair;
pub mod sealed;
mod search;
mod store;
mod streams;
mod upkeep;
mod wire;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

pub use archive::{ArchiveConfig, Shelf};
pub use feed::{Change, Feed};
pub use machine::{DiskSpace, Machine};
pub use removal::Removal;
pub use store::Store;

/// Maximum bytes per append and per read.
pub const CHUNK_MAX: usize = 1 << 20;
/// Maximum bytes in a request or response between nodes.
pub const MESSAGE_MAX: usize = 3 << 20;
/// The value of [`Key::file`] for journals, the streams that hold transcripts. Journals are indexed for search. When space runs
/// low, the store refuses appends to other streams before it refuses appends to journals.
pub const JOURNAL: &str = "journal";

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Conflict(String),
    #[error("this was deleted from the store, and its name cannot be used again")]
    Deleted,
    #[error("{0}")]
    Full(String),
    /// A write that fails with this error might still take effect. Every operation is safe to retry.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Io(String),
}

/// How the message about an unusable object of the archive begins. It stays an [`Error::Io`], which nodes of every release understand.
const DAMAGED_OBJECT: &str = "the archive's object";

impl Error {
    /// Whether the archive has answered with unusable bytes, so that trying again does not help.
    #[must_use]
    pub fn is_damaged_archive(&self) -> bool {
        matches!(self, Self::Io(text) | Self::Unavailable(text) if text.contains(DAMAGED_OBJECT))
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        match error.kind() {
            StorageFull | QuotaExceeded => Self::Full(format!("the store cannot write: {error}; make room")),
            _ => Self::Io(format!("the store cannot use its files: {error}; check the node's disk")),
        }
    }
}

/// Names a stream. `scope` groups streams, such as those of one session. `scope` and `file` each have 1 to 128 characters of
/// `A-Za-z0-9._-`.
#[derive(
    Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message, serde::Serialize, serde::Deserialize,
)]
pub struct Key {
    #[prost(string, tag = "1")]
    pub scope: String,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    #[prost(string, tag = "3")]
    pub file: String,
}

impl Key {
    pub fn new(scope: impl Into<String>, epoch: u64, file: impl Into<String>) -> Self {
        Self { scope: scope.into(), epoch, file: file.into() }
    }

    pub fn check(&self) -> Result<()> {
        check_name(&self.scope).and_then(|()| check_name(&self.file))
    }

    /// The stream's path under `streams/`, on a node and in the archive.
    pub fn path(&self) -> String {
        // The prefix `s-` keeps a scope named `..` from referring to the parent directory.
        match self.is_scope() {
            true => format!("s-{}", self.scope),
            false => format!("s-{}/{}-{}", self.scope, self.epoch, self.file),
        }
    }

    fn from_path(path: &str) -> Option<Self> {
        let rest = path.strip_prefix("s-")?;
        let key = match rest.split_once('/') {
            None => Self::of_scope(rest),
            Some((scope, name)) => {
                let (epoch, file) = name.split_once('-')?;
                Self::new(scope, epoch.parse().ok()?, file)
            }
        };
        (key.check_stream_or_scope().is_ok() && key.path() == path).then_some(key)
    }

    /// Returns the special key that stands for a whole scope, for example to record that the scope was deleted. It sorts before
    /// the keys of the scope's streams.
    fn of_scope(scope: &str) -> Self {
        Self::new(scope, 0, "")
    }

    fn is_scope(&self) -> bool {
        self.epoch == 0 && self.file.is_empty()
    }

    fn check_stream_or_scope(&self) -> Result<()> {
        if self.is_scope() { check_name(&self.scope) } else { self.check() }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}/{}", self.scope, self.epoch, self.file)
    }
}

fn check_name(name: &str) -> Result<()> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=128).contains(&name.len()) && name.bytes().all(allowed) {
        return Ok(());
    }
    let truncated: String = name.chars().take(140).collect();
    Err(Error::Invalid(format!(
        "{truncated:?} is not a valid name in the store; use 1 to 128 characters of A-Za-z0-9._-"
    )))
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StreamInfo {
    pub key: Key,
    pub length: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SearchHit {
    pub scope: String,
    pub excerpt: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// Whether this node has caught up with all acknowledged data, and so counts towards majorities (rule S4 in
    /// docs/internals/protocol.md).
    pub is_caught_up: bool,
    /// The bytes that the streams occupy on this node's disk.
    pub bytes: u64,
    pub bytes_max: u64,
    /// Set while the free space of this node's file system needs an operator's attention.
    pub disk_shortage: Option<DiskShortage>,
    /// The bytes that the archive lacks, before compression; 0 without an archive.
    pub unarchived_bytes: u64,
    /// Why this node cannot use the archive. If this node has no such error, the leader's error is reported.
    pub archive_error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskShortage {
    pub free: u64,
    /// With less free space than this, the node takes nothing but journals.
    pub blobs_stop_at: u64,
}

/// What the store needs to know about the cluster. All methods except `call` are called often and must not block.
pub trait Cluster: Send + Sync + 'static {
    fn own_node_id(&self) -> u64;
    /// The ids of the Raft voters. There is normally one set of voters. During a membership change there are two, the old and the
    /// new. The result is empty while the voters are unknown.
    fn voters(&self) -> Vec<Vec<u64>>;
    fn is_leader(&self) -> bool;
    /// Whether the store has never been used, according to the cluster's Raft state. While this is true, the store sends no
    /// requests to other nodes.
    fn is_unused(&self) -> bool;
    /// The keys that encrypt the archive, the newest last.
    fn archive_keys(&self) -> Vec<[u8; 32]>;
    /// False while the archive may belong to another cluster, as after a restore. It is then only read.
    fn may_write_archive(&self) -> bool;
    /// Sends `request` to another node, which passes it to its [`Store::handle_request`], and returns the response.
    fn call(&self, node: u64, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;
}

#[derive(Debug, Clone)]
pub struct Config {
    pub dir: PathBuf,
    pub bytes_max: u64,
    pub archive: Option<ArchiveConfig>,
    /// Extracts the searchable text from one line of a journal. The line is passed without its newline.
    pub searchable_text: fn(&[u8]) -> Option<String>,
}

/// The store's intervals and timeouts. Only tests change the defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The time between two rounds of fetching missing data from peers. The other background loops use multiples of it.
    pub round_interval: Duration,
    /// How long an operation keeps retrying after failures.
    pub max_wait: Duration,
    /// How long to wait for the response of another node.
    pub call_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            round_interval: Duration::from_secs(1),
            max_wait: Duration::from_secs(5),
            call_timeout: Duration::from_secs(10),
        }
    }
}

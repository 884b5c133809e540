//! Writes and reads backup files. A backup holds the replicated state as of one Raft log index, with checksums. It contains the
//! private key of the cluster's certificate authority (CA), so only the file's owner is allowed to read it.
//!
//! The file starts with the line [`MAGIC`], followed by frames. Each frame has a length, a checksum and a body. The first frame
//! holds the [`BackupHeader`]. Each later frame holds one *part* of a Raft snapshot, that is, one of the messages in which a
//! node would send the snapshot to a peer.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use model::{ClusterId, Millis, NodeId, SecretBytes};
use prost::Message;
use stratavore_model as model;
use stratavore_proto::raft as pb;
use stratavore_proto::raft::snapshot_request::Part;

use crate::client::handle::Handle;
use crate::db::FORMAT_VERSION;
use crate::error::BackupError;
use crate::layout::sync_dir;
use crate::state::db::StateDb;
use crate::state::snapshot::{self, SnapshotDir};
use crate::state::snapshot_stream;
use crate::state::store::StateStore;
use crate::types::{SnapshotMeta, Vote};

const MAGIC: &[u8] = b"stratavore backup 1\n";

/// The size limit of a frame. A larger frame must be corrupt, because the writer puts at most one megabyte of data plus one
/// database row into a frame.
const FRAME_BYTES_MAX: u32 = 16 << 20;

/// Only the owner can read or write the file.
const FILE_MODE: u32 = 0o600;

/// A backup's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupHeader {
    pub cluster_id: ClusterId,
    /// The cluster's incarnation at the time of the backup. This number is raised whenever the cluster is restored from a
    /// backup or recovered after data loss (rule P1 in docs/internals/protocol.md).
    pub incarnation: u64,
    /// A random value that accompanies the incarnation number. If one backup is restored twice, both new clusters can have the
    /// same number, and this value tells them apart.
    pub nonce: [u8; 16],
    /// The backup includes every Raft log entry up to this index.
    pub index: u64,
    /// The Raft term of the entry at `index`.
    pub term: u64,
    /// The cluster version, which determines the features that are enabled. To restore the backup, a release of Stratavore must
    /// support this version (rule P22).
    pub cluster_version: u32,
    /// The node that wrote the backup.
    pub node_id: NodeId,
    /// When the backup was taken, according to the clock in the replicated state.
    pub at: Millis,
    /// The identity that is set aside for the first node after a restore. `None` if the cluster version did not support reserving one.
    pub reserved: Option<ReservedNode>,
}

/// The identity that the first node of a restored cluster takes. Host agents connect only to nodes whose public keys they have
/// received from the cluster (rule P18). So this identity is registered in the cluster before the backup is made, and the host
/// agents already know its key when the backup is restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReservedNode {
    pub node: NodeId,
    /// The node's private key, as PKCS #8 in DER. Only the backup contains it.
    pub key: SecretBytes,
    /// The metrics port of the node that wrote the backup. The replicated state has only its other ports.
    pub metrics_port: Option<u16>,
}

impl BackupHeader {
    fn to_pb(&self) -> pb::BackupHeader {
        pb::BackupHeader {
            format: FORMAT_VERSION,
            cluster_id: self.cluster_id.to_string(),
            incarnation: self.incarnation,
            nonce: bytes::Bytes::copy_from_slice(&self.nonce),
            index: self.index,
            term: self.term,
            cluster_version: self.cluster_version,
            node_id: self.node_id.0,
            made_at_ms: self.at.0,
            reserved_node: self.reserved.as_ref().map_or(0, |reserved| reserved.node.0),
            reserved_key_der: self
                .reserved
                .as_ref()
                .map(|reserved| bytes::Bytes::copy_from_slice(reserved.key.reveal()))
                .unwrap_or_default(),
            metrics_port: self
                .reserved
                .as_ref()
                .and_then(|reserved| reserved.metrics_port)
                .map_or(0, u32::from),
        }
    }

    fn from_pb(header: &pb::BackupHeader) -> Option<Self> {
        Some(Self {
            cluster_id: header.cluster_id.parse().ok()?,
            incarnation: header.incarnation,
            nonce: header.nonce.as_ref().try_into().ok()?,
            index: header.index,
            term: header.term,
            cluster_version: header.cluster_version,
            node_id: NodeId(header.node_id),
            at: Millis(header.made_at_ms),
            reserved: (header.reserved_node > 0).then(|| ReservedNode {
                node: NodeId(header.reserved_node),
                key: SecretBytes::new(header.reserved_key_der.to_vec()),
                metrics_port: u16::try_from(header.metrics_port).ok().filter(|port| *port != 0),
            }),
        })
    }
}

impl Handle {
    /// Writes a backup to `path` that includes every write acknowledged before the call. The file is synced and then renamed
    /// into place, so `path` never holds a partial backup. This works on any node that can reach the leader. `reserved` is
    /// stored in the header, and must already be registered in the replicated state.
    ///
    /// # Errors
    /// Fails if this node cannot confirm with the leader that it is up to date, if its state is damaged, or if a disk operation
    /// fails. `path` is then unchanged.
    pub async fn snapshot_to_file(
        &self,
        path: &Path,
        reserved: Option<ReservedNode>,
    ) -> Result<BackupHeader, BackupError> {
        // Wait until this node has applied every acknowledged write.
        self.linearize().await?;
        if let Some(damage) = self.state_damage() {
            return Err(BackupError::Damaged { path: path.to_path_buf(), detail: damage });
        }
        let (store, path) = (self.shared.state.clone(), path.to_path_buf());
        tokio::task::spawn_blocking(move || write_file(&store, &path, reserved))
            .await
            .map_err(|error| BackupError::Io { path: PathBuf::new(), source: io::Error::other(error) })?
    }
}

/// Writes the backup to a temporary file next to `path`, and then renames that file to `path`. This function does blocking I/O.
fn write_file(
    store: &StateStore,
    path: &Path,
    reserved: Option<ReservedNode>,
) -> Result<BackupHeader, BackupError> {
    let to_backup_error = BackupError::io(path);
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".part");
    let temporary = PathBuf::from(temporary);
    let write = || -> io::Result<BackupHeader> {
        let (meta, exported) = snapshot::export(store)?;
        let header = BackupHeader { reserved: reserved.clone(), ..build_header(store, &meta, &exported)? };
        // A temporary file from an earlier crash might have wider permissions, so it is not reused.
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&temporary)?;
        let mut out = BufWriter::new(file);
        out.write_all(MAGIC)?;
        write_frame(&mut out, &header.to_pb().encode_to_vec())?;
        // The snapshot format requires the sender's Raft vote. Any value will do here, because a restore records a new vote.
        let placeholder_vote = Vote::new(0, 0);
        snapshot_stream::read_parts(&placeholder_vote, &meta, &exported, |part| {
            write_frame(&mut out, &pb::SnapshotRequest { part: Some(part) }.encode_to_vec())
        })?;
        out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        fs::rename(&temporary, path)?;
        sync_dir(
            path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new(".")),
        )?;
        Ok(header)
    };
    write().map_err(to_backup_error).inspect_err(|_| {
        // An error from the removal is ignored, because the temporary file might not have been created.
        drop(fs::remove_file(&temporary));
    })
}

/// Builds the header from the exported snapshot, since the live state might have changed after the export.
fn build_header(store: &StateStore, meta: &SnapshotMeta, exported: &SnapshotDir) -> io::Result<BackupHeader> {
    let state = StateDb::open_snapshot(exported.path())?.load()?;
    let no_cluster_error = || io::Error::new(io::ErrorKind::InvalidData, "the state holds no cluster");
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    let last = meta.last_log_id.ok_or_else(no_cluster_error)?;
    Ok(BackupHeader {
        cluster_id: cluster.id,
        incarnation: cluster.incarnation.n,
        nonce: cluster.incarnation.nonce,
        index: last.index(),
        term: last.committed_leader_id().term,
        cluster_version: cluster.version,
        node_id: store.identity().node_id,
        at: state.now(),
        reserved: None,
    })
}

fn write_frame(out: &mut impl Write, body: &[u8]) -> io::Result<()> {
    let length = u32::try_from(body.len()).map_err(|_| io::Error::other("a frame is too large"))?;
    out.write_all(&length.to_le_bytes())?;
    out.write_all(&crc32fast::hash(body).to_le_bytes())?;
    out.write_all(body)
}

/// A backup file that is being read.
pub(crate) struct BackupReader {
    pub(crate) path: PathBuf,
    input: BufReader<File>,
    pub(crate) header: BackupHeader,
}

impl BackupReader {
    /// Opens the file and reads its header.
    pub(crate) fn open(path: &Path) -> Result<Self, BackupError> {
        let mut input = BufReader::new(File::open(path).map_err(BackupError::io(path))?);
        let damaged =
            |detail: &str| BackupError::Damaged { path: path.to_path_buf(), detail: detail.to_string() };
        let mut magic = [0; MAGIC.len()];
        if input.read_exact(&mut magic).is_err() || magic != MAGIC {
            return Err(damaged("it does not start like a backup file"));
        }
        let body = read_frame(&mut input).map_err(|error| damaged(&error.to_string()))?;
        Ok(Self { path: path.to_path_buf(), input, header: decode_header(path, &body)? })
    }

    /// Reads the next part of the snapshot. The parts are the snapshot's own header, chunks of data, and finally a trailer.
    pub(crate) fn read_next_part(&mut self) -> Result<Part, BackupError> {
        let damaged = |detail: String| BackupError::Damaged { path: self.path.clone(), detail };
        let body = read_frame(&mut self.input).map_err(|error| damaged(error.to_string()))?;
        let request =
            pb::SnapshotRequest::decode(body.as_slice()).map_err(|error| damaged(error.to_string()))?;
        request.part.ok_or_else(|| damaged("a frame holds no snapshot part".into()))
    }
}

/// Opens a backup at the end of its state. What follows there is not this crate's.
///
/// # Errors
/// When the file is not a backup, is damaged, or was written by a newer release of Stratavore.
pub fn open_backup_tail(file: &Path) -> Result<BufReader<File>, BackupError> {
    let mut reader = BackupReader::open(file)?;
    while !matches!(reader.read_next_part()?, Part::Trailer(_)) {}
    Ok(reader.input)
}

/// Decodes the header from `body`, the first frame of a backup. `path` is used only in errors.
pub(crate) fn decode_header(path: &Path, body: &[u8]) -> Result<BackupHeader, BackupError> {
    let damaged =
        |detail: &str| BackupError::Damaged { path: path.to_path_buf(), detail: detail.to_string() };
    let header = pb::BackupHeader::decode(body).map_err(|error| damaged(&error.to_string()))?;
    if header.format > FORMAT_VERSION {
        return Err(BackupError::Newer { path: path.to_path_buf() });
    }
    let header = BackupHeader::from_pb(&header).ok_or_else(|| damaged("its header is not valid"))?;
    if header.cluster_version > model::NEWEST_CLUSTER_VERSION {
        return Err(BackupError::Newer { path: path.to_path_buf() });
    }
    Ok(header)
}

fn read_frame(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let invalid_data = |detail: &str| io::Error::new(io::ErrorKind::InvalidData, detail.to_string());
    let (mut length, mut checksum) = ([0; 4], [0; 4]);
    input.read_exact(&mut length).map_err(|_| invalid_data("the file is truncated"))?;
    input.read_exact(&mut checksum).map_err(|_| invalid_data("the file is truncated"))?;
    let length = u32::from_le_bytes(length);
    if length > FRAME_BYTES_MAX {
        return Err(invalid_data("a frame has an impossible length"));
    }
    let mut body = vec![0; length as usize];
    input.read_exact(&mut body).map_err(|_| invalid_data("the file is truncated"))?;
    if crc32fast::hash(&body) != u32::from_le_bytes(checksum) {
        return Err(invalid_data("a checksum does not match"));
    }
    Ok(body)
}

//! Decoders for stored data and node-to-node messages that work without a node: for the fuzz targets in `chaos/sim`.

use prost::Message;
use stratavore_proto::raft as pb;
use stratavore_proto::raft::snapshot_request::Part;

use crate::cluster::backup;
pub use crate::codec::{CodecError, Record, open, seal};
pub use crate::network::wire::peer_messages;
pub use crate::record::{
    RecordError, decode_entry, decode_event, decode_row, encode_entry, encode_event, encode_row,
};
use crate::state::snapshot_stream;

/// One part of a snapshot, header, rows or trailer.
///
/// # Errors
/// Says what is wrong with it.
pub fn check_snapshot_part(bytes: &[u8]) -> Result<(), String> {
    let request = pb::SnapshotRequest::decode(bytes).map_err(|error| error.to_string())?;
    match request.part.ok_or("an empty part")? {
        Part::Header(header) => {
            snapshot_stream::Opening::of(header).map(drop).map_err(|status| status.message().to_owned())
        }
        Part::Chunk(chunk) => {
            chunk.rows.iter().try_for_each(snapshot_stream::check_row).map_err(|error| error.to_string())
        }
        Part::Trailer(_) => Ok(()),
    }
}

/// The header of a backup, without the frame around it.
///
/// # Errors
/// Says what is wrong with it.
pub fn check_backup_header(body: &[u8]) -> Result<backup::BackupHeader, String> {
    backup::header_of(std::path::Path::new("backup"), body).map_err(|error| error.to_string())
}

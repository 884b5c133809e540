//! Exposes the encoders and decoders for stored data and for messages between nodes, so that the fuzz targets in `chaos/sim` can
//! call them without running a node. A node also encodes the rows that it puts into a journal with them.

use prost::Message;
use stratavore_proto::raft as pb;
use stratavore_proto::raft::snapshot_request::Part;

use crate::cluster::backup;
pub use crate::codec::{CodecError, Record, verify_and_unwrap, wrap_with_checksum};
pub use crate::network::wire::reencode_as_each_message;
pub use crate::record::{
    RecordError, decode_entry, decode_event, decode_row, encode_entry, encode_event, encode_row,
};
use crate::state::snapshot_stream;

/// Checks that `bytes` decode as one part of a Raft snapshot: the header, a chunk of table rows, or the trailer.
pub fn check_snapshot_part(bytes: &[u8]) -> Result<(), String> {
    let request = pb::SnapshotRequest::decode(bytes).map_err(|error| error.to_string())?;
    match request.part.ok_or("the request contains no snapshot part")? {
        Part::Header(header) => snapshot_stream::DecodedHeader::from_pb(header)
            .map(drop)
            .map_err(|status| status.message().to_owned()),
        Part::Chunk(chunk) => {
            chunk.rows.iter().try_for_each(snapshot_stream::check_row).map_err(|error| error.to_string())
        }
        Part::Trailer(_) => Ok(()),
    }
}

/// Decodes the header of a backup file. `body` is the encoded header, without the length and checksum that precede it in the
/// file.
pub fn decode_backup_header(body: &[u8]) -> Result<backup::BackupHeader, String> {
    // The path appears only in error messages.
    backup::decode_header(std::path::Path::new("backup"), body).map_err(|error| error.to_string())
}

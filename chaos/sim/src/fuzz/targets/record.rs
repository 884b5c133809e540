//! Fuzzes data that is stored on a node's disk or comes from another node: entries, rows, events, snapshot parts, backup headers, and
//! the envelope around log values.

use prost::{Message, Oneof};
use stratavore_raft::stored::{
    check_snapshot_part, decode_backup_header, decode_entry, decode_event, decode_row, encode_entry,
    encode_event, encode_row, verify_and_unwrap, wrap_with_checksum,
};

use super::cluster::{CLUSTER, stored_log};
use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "record",
    about: "stored entries, rows, events, snapshots and backups: what is read is written the same, the rest is refused",
    form: Form::Protobuf,
    run,
    examples,
};

/// The log index at which an envelope is read.
const PLACE: u64 = 7;

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(oneof = "Record", tags = "1, 2, 3, 4, 5, 6")]
    record: Option<Record>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Record {
    #[prost(bytes, tag = "1")]
    Entry(Vec<u8>),
    #[prost(bytes, tag = "2")]
    Row(Vec<u8>),
    #[prost(bytes, tag = "3")]
    Event(Vec<u8>),
    #[prost(bytes, tag = "4")]
    SnapshotPart(Vec<u8>),
    #[prost(bytes, tag = "5")]
    BackupHeader(Vec<u8>),
    /// An envelope without its checksum. `run` appends a valid one, so that mutated input passes that check.
    #[prost(bytes, tag = "6")]
    Envelope(Vec<u8>),
}

fn run(input: &[u8]) -> u64 {
    match Stored::decode(input).ok().and_then(|stored| stored.record) {
        None => 0,
        Some(Record::Entry(bytes)) => read(decode_entry(bytes.into()), |entry| {
            assert_eq!(decode_entry(encode_entry(entry)).as_ref(), Ok(entry));
        }),
        Some(Record::Row(bytes)) => read(decode_row(&bytes), |row| {
            assert_eq!(decode_row(&encode_row(row)).as_ref(), Ok(row));
        }),
        Some(Record::Event(bytes)) => read(decode_event(&bytes), |event| {
            assert_eq!(decode_event(&encode_event(event)).as_ref(), Ok(event));
        }),
        Some(Record::SnapshotPart(bytes)) => read(check_snapshot_part(&bytes), |_| {}),
        Some(Record::BackupHeader(bytes)) => read(decode_backup_header(&bytes), |_| {}),
        Some(Record::Envelope(mut bytes)) => {
            let checksum = crc32fast::hash(&bytes);
            bytes.extend_from_slice(&checksum.to_le_bytes());
            read(verify_and_unwrap(PLACE, &bytes), |record| {
                assert_eq!(
                    wrap_with_checksum(PLACE, record.previous_checksum, record.body),
                    (bytes.clone(), checksum)
                );
            })
        }
    }
}

fn read<T, E: std::fmt::Display>(result: Result<T, E>, check: impl FnOnce(&T)) -> u64 {
    match result {
        Ok(record) => {
            check(&record);
            1
        }
        Err(error) => {
            let text = error.to_string();
            assert!(!text.is_empty());
            // Only the start of the message is hashed: the rest quotes values that differ for each input.
            hash(&text.bytes().take(24).collect::<Vec<u8>>())
        }
    }
}

fn examples() -> Vec<Vec<u8>> {
    let stored = |record| Stored { record: Some(record) }.encode_to_vec();
    let entries = stored_log().into_iter().map(|entry| Record::Entry(entry.to_vec()));
    // One row of each table is enough to begin with.
    let mut tables = std::collections::BTreeMap::new();
    for row in CLUSTER.state.rows() {
        tables.entry(row.key().table() as u8).or_insert_with(|| Record::Row(encode_row(&row)));
    }
    let mut envelope = wrap_with_checksum(PLACE, 5, b"abc").0;
    envelope.truncate(envelope.len() - 4);
    entries.step_by(3).chain(tables.into_values()).chain([Record::Envelope(envelope)]).map(stored).collect()
}

//! Stores and reads the event log, the cluster's history of changes. The log is part of the database that holds the replicated
//! state, and an event is written in the same batch as the change that caused it. A Raft entry can order that old events be
//! deleted (*trimmed*).
//!
//! The RocksDB column family `EVENTS` holds the events. `RUNNER_EVENTS` indexes them by the runner that they concern.

use std::io;

use model::{Changes, EventId, RecordedEvent, RunnerId};
use rocksdb::{DB, Direction, IteratorMode, WriteBatch};
use stratavore_model as model;

use crate::db::{EVENTS, RUNNER_EVENTS, column_family, to_io_error};
use crate::error::EventError;
use crate::record::{decode_event, encode_event};
use crate::state::db::{StateDb, put_trimmed_upto};

/// The maximum number of events that one read returns. It keeps the result below a megabyte.
pub const EVENTS_READ_MAX: usize = 1024;

/// The length of an event's key. The key holds the three numbers of the event's id in big-endian order, so that keys sort like
/// ids. The numbers are the incarnation, the index of the Raft entry that caused the event, and the event's ordinal within that
/// entry.
const KEY_BYTES: usize = 20;

pub(crate) fn event_key(id: EventId) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..8].copy_from_slice(&id.incarnation.to_be_bytes());
    key[8..16].copy_from_slice(&id.index.to_be_bytes());
    key[16..].copy_from_slice(&id.ordinal.to_be_bytes());
    key
}

fn parse_event_key(key: &[u8]) -> io::Result<EventId> {
    let wrong_length = || io::Error::new(io::ErrorKind::InvalidData, "an event key has the wrong length");
    let key: &[u8; KEY_BYTES] = key.try_into().map_err(|_| wrong_length())?;
    let (incarnation, rest) = key.split_first_chunk().ok_or_else(wrong_length)?;
    let (index, rest) = rest.split_first_chunk().ok_or_else(wrong_length)?;
    let ordinal = rest.try_into().map_err(|_| wrong_length())?;
    Ok(EventId {
        incarnation: u64::from_be_bytes(*incarnation),
        index: u64::from_be_bytes(*index),
        ordinal: u32::from_be_bytes(ordinal),
    })
}

/// A key in `RUNNER_EVENTS`: the runner's id, followed by the key of the event.
fn runner_index_key(runner: RunnerId, key_of_event: &[u8]) -> Vec<u8> {
    [runner.as_str().as_bytes(), key_of_event].concat()
}

/// Adds an event to the batch, together with its `RUNNER_EVENTS` entry if the event concerns a runner.
pub(crate) fn put_event(db: &DB, batch: &mut WriteBatch, event: &RecordedEvent) -> io::Result<()> {
    let key = event_key(event.id);
    batch.put_cf(column_family(db, EVENTS)?, key, encode_event(event));
    if let Some(runner) = event.runner {
        batch.put_cf(column_family(db, RUNNER_EVENTS)?, runner_index_key(runner, &key), []);
    }
    Ok(())
}

/// Adds the new events in `changes` to the batch. If `changes` orders a trim, also deletes all events before
/// [`Changes::first_kept_event`], even those that were just added.
pub(crate) fn write_changes(db: &DB, batch: &mut WriteBatch, changes: &Changes) -> io::Result<()> {
    for event in changes.events() {
        put_event(db, batch, event)?;
    }
    let Some(trim_before) = changes.first_kept_event() else {
        return Ok(());
    };
    let mut newest_trimmed = None;
    for item in db.iterator_cf(column_family(db, EVENTS)?, IteratorMode::Start) {
        let (key, value) = item.map_err(to_io_error)?;
        let id = parse_event_key(&key)?;
        if id >= trim_before {
            break;
        }
        remove_from_runner_index(db, batch, &decode_event(&value)?)?;
        newest_trimmed = Some(id);
    }
    for event in changes.events().iter().filter(|event| event.id < trim_before) {
        remove_from_runner_index(db, batch, event)?;
        newest_trimmed = newest_trimmed.max(Some(event.id));
    }
    // This deletion comes after the puts in the same batch, so it also removes new events.
    batch.delete_range_cf(column_family(db, EVENTS)?, [0; KEY_BYTES], event_key(trim_before));
    // Record how far the log is trimmed, so that a reader can tell that it has missed events.
    match newest_trimmed {
        Some(newest) => put_trimmed_upto(db, batch, &newest),
        None => Ok(()),
    }
}

fn remove_from_runner_index(db: &DB, batch: &mut WriteBatch, event: &RecordedEvent) -> io::Result<()> {
    if let Some(runner) = event.runner {
        batch.delete_cf(column_family(db, RUNNER_EVENTS)?, runner_index_key(runner, &event_key(event.id)));
    }
    Ok(())
}

/// Returns the events after `after`, oldest first: at most `limit`, and never more than [`EVENTS_READ_MAX`]. If `after` is
/// `None`, starts at the oldest stored event. Fails with `Trimmed` if an event after `after` has already been deleted.
pub(crate) fn read_after(
    store: &StateDb,
    after: Option<EventId>,
    limit: usize,
) -> Result<Vec<RecordedEvent>, EventError> {
    let db = store.db()?;
    if let (Some(after), Some(trimmed)) = (after, store.trimmed_upto()?)
        && after < trimmed
    {
        return Err(EventError::Trimmed { oldest: oldest_id(store)?.unwrap_or(trimmed) });
    }
    // Appending a zero byte gives the smallest key that sorts after the key of `after`.
    let start = after.map(|after| [event_key(after).as_slice(), &[0]].concat()).unwrap_or_default();
    let items = db.iterator_cf(column_family(db, EVENTS)?, IteratorMode::From(&start, Direction::Forward));
    let mut events = Vec::new();
    for item in items.take(limit.min(EVENTS_READ_MAX)) {
        let (_, value) = item.map_err(to_io_error)?;
        events.push(decode_event(&value).map_err(io::Error::from)?);
    }
    Ok(events)
}

/// Returns the stored events up to and including `upto`, newest first: at most `limit`, and never more than [`EVENTS_READ_MAX`].
pub(crate) fn read_upto(
    store: &StateDb,
    upto: EventId,
    limit: usize,
) -> Result<Vec<RecordedEvent>, EventError> {
    let db = store.db()?;
    let items =
        db.iterator_cf(column_family(db, EVENTS)?, IteratorMode::From(&event_key(upto), Direction::Reverse));
    items
        .take(limit.min(EVENTS_READ_MAX))
        .map(|item| Ok(decode_event(&item.map_err(to_io_error)?.1).map_err(io::Error::from)?))
        .collect()
}

/// The id of the oldest stored event.
pub(crate) fn oldest_id(store: &StateDb) -> io::Result<Option<EventId>> {
    first_id(store, IteratorMode::Start)
}

/// The id of the newest event.
pub(crate) fn newest_id(store: &StateDb) -> io::Result<Option<EventId>> {
    first_id(store, IteratorMode::End)
}

/// Returns the id of the newest stored event at or before `id`. If there is none, returns the id of the newest trimmed event,
/// provided that it is at or before `id`. Otherwise returns `None`.
pub(crate) fn newest_id_upto(store: &StateDb, id: EventId) -> io::Result<Option<EventId>> {
    match first_id(store, IteratorMode::From(&event_key(id), Direction::Reverse))? {
        None => Ok(store.trimmed_upto()?.filter(|trimmed| *trimmed <= id)),
        stored => Ok(stored),
    }
}

/// The id of the first event that an iteration in `mode` yields.
fn first_id(store: &StateDb, mode: IteratorMode<'_>) -> io::Result<Option<EventId>> {
    let db = store.db()?;
    let first = db.iterator_cf(column_family(db, EVENTS)?, mode).next().transpose().map_err(to_io_error)?;
    first.map(|(key, _)| parse_event_key(&key)).transpose()
}

/// Returns a runner's newest events, newest first: at most `limit`, and never more than [`EVENTS_READ_MAX`].
pub(crate) fn read_for_runner(
    store: &StateDb,
    runner: RunnerId,
    limit: usize,
) -> Result<Vec<RecordedEvent>, EventError> {
    let db = store.db()?;
    let prefix = runner.as_str().as_bytes();
    let end = runner_index_key(runner, &[0xff; KEY_BYTES]);
    let items =
        db.iterator_cf(column_family(db, RUNNER_EVENTS)?, IteratorMode::From(&end, Direction::Reverse));
    let mut events = Vec::new();
    for item in items.take(limit.min(EVENTS_READ_MAX)) {
        let (key, _) = item.map_err(to_io_error)?;
        let Some(key_of_event) = key.strip_prefix(prefix) else { break };
        if let Some(value) = db.get_cf(column_family(db, EVENTS)?, key_of_event).map_err(to_io_error)? {
            events.push(decode_event(&value).map_err(io::Error::from)?);
        }
    }
    Ok(events)
}

//! Reads a session's conversation from the session store on the nodes. Each epoch writes its own journal, and the journals of one
//! session share a name, the scope. A journal's first record names the point in an earlier journal from which it resumed, so the
//! conversation is a chain of journals, each read up to that point (rule S2 in docs/internals/protocol.md). Anything that a cut-off host
//! wrote after that point is not part of the conversation.

use std::collections::{BTreeMap, VecDeque};

use bytes::BytesMut;

use crate::names;
use crate::record::{Begin, CheckpointReason, CheckpointRecord, Point, Record, Traffic};
use crate::remote::{self, Remote, RemoteError};
use crate::restoring::Definition;

/// How much of a journal to fetch at first when only its first record is needed. Most first records are shorter.
const FIRST_READ_BYTES: u64 = 2048;

/// Whether `record` is a better start than `found` for the change since `turn`. If that turn has no checkpoint, an earlier one is
/// taken, which hides nothing.
#[must_use]
pub fn is_closer_to_turn(record: &CheckpointRecord, found: Option<&CheckpointRecord>, turn: u32) -> bool {
    found.is_none_or(|found| {
        found.turn < record.turn && record.turn <= turn && record.why != CheckpointReason::Work
    })
}

/// What a session's sandbox has reached or was refused, by destination, over all of its runs.
pub async fn traffic<R: Remote>(remote: &R, scope: &str) -> Result<BTreeMap<String, Traffic>, R::Error> {
    // Whole journals, because what a cut-off host has reached counts too.
    let mut records = Records::from_parts(scope, journal_ends(remote, scope).await?);
    let mut by_run = BTreeMap::new();
    while let Some(record) = records.next(remote).await? {
        if let Record::Traffic(hosts) = record {
            let run = records.position().epoch;
            by_run.extend(hosts.into_iter().map(|(host, traffic)| ((host, run), traffic)));
        }
    }
    let mut hosts = BTreeMap::<String, Traffic>::new();
    for ((host, _), traffic) in by_run {
        hosts.entry(host).or_default().add(traffic);
    }
    Ok(hosts)
}

/// The ends of all journals of a scope, the oldest first. The last one is the end of the conversation.
pub async fn journal_ends<R: Remote>(remote: &R, scope: &str) -> Result<Vec<Point>, R::Error> {
    let streams = remote::list(remote, &names::journal(scope, 0)).await?;
    let mut ends: Vec<_> =
        streams.iter().map(|stream| Point { epoch: stream.epoch, offset: stream.length }).collect();
    ends.retain(|end| end.offset > 0);
    ends.sort_by_key(|end| end.epoch);
    Ok(ends)
}

/// Reads the first record of the journal that ends at `end`.
pub async fn read_begin_record<R: Remote>(remote: &R, scope: &str, end: Point) -> Result<Begin, R::Error> {
    for offset in [end.offset.min(FIRST_READ_BYTES), end.offset] {
        if let Some(Record::Begin(begin)) =
            Records::from_parts(scope, vec![Point { offset, ..end }]).next(remote).await?
        {
            return Ok(*begin);
        }
    }
    Err(RemoteError(format!("a journal of {scope} has no beginning")).into())
}

/// Reads the second record of the journal that ends at `end`, if that is a definition.
pub async fn read_definition<R: Remote>(
    remote: &R,
    scope: &str,
    end: Point,
) -> Result<Option<Definition>, R::Error> {
    for offset in [end.offset.min(8 * FIRST_READ_BYTES), end.offset] {
        let mut records = Records::from_parts(scope, vec![Point { offset, ..end }]);
        records.next(remote).await?;
        match records.next(remote).await? {
            Some(Record::Definition(definition)) => return Ok(Some(*definition)),
            Some(_) => break,
            None => {}
        }
    }
    Ok(None)
}

/// The parts of the conversation that ends at `end`, the oldest first.
pub async fn parts<R: Remote>(remote: &R, scope: &str, end: Option<Point>) -> Result<Vec<Point>, R::Error> {
    let (mut parts, mut next) = (Vec::new(), end);
    while let Some(part) = next {
        parts.push(part);
        next = read_begin_record(remote, scope, part).await?.after.filter(|before| before.epoch < part.epoch);
    }
    parts.reverse();
    Ok(parts)
}

/// Whether the checkpoint in `record` holds the files as of the end of `turn`, provided that no earlier checkpoint does.
#[must_use]
pub fn covers_turn(record: &CheckpointRecord, turn: u32) -> bool {
    record.turn >= turn && record.why != CheckpointReason::Work
}

/// Reads records, a piece at a time.
#[derive(Debug)]
pub struct Records {
    scope: String,
    parts: VecDeque<Point>,
    /// The offset up to which the first of `parts` has been fetched.
    fetched: u64,
    buffer: BytesMut,
    /// How many bytes at the start of the buffer are known to contain no newline.
    searched: usize,
}

impl Records {
    /// The records of these journals, each from its beginning.
    #[must_use]
    pub fn from_parts(scope: &str, parts: Vec<Point>) -> Self {
        Self { scope: scope.into(), parts: parts.into(), fetched: 0, buffer: BytesMut::new(), searched: 0 }
    }

    /// The records of the conversation that ends at `end`.
    pub async fn until<R: Remote>(remote: &R, scope: &str, end: Option<Point>) -> Result<Self, R::Error> {
        Ok(Self::from_parts(scope, parts(remote, scope, end).await?))
    }

    /// Skips the first `bytes` of the first journal. A line that this cuts in two is left out.
    #[must_use]
    pub fn skipping(self, bytes: u64) -> Self {
        Self { fetched: bytes, ..self }
    }

    /// The position after the record that was read last.
    #[must_use]
    pub fn position(&self) -> Point {
        let epoch = self.parts.front().map_or(0, |part| part.epoch);
        Point { epoch, offset: self.fetched - self.buffer.len() as u64 }
    }

    /// Returns the next record, or `None` at the end.
    pub async fn next<R: Remote>(&mut self, remote: &R) -> Result<Option<Record>, R::Error> {
        while let Some(part) = self.parts.front().copied() {
            if let Some(at) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(std::mem::take(&mut self.searched) + at + 1);
                if let Some(record) = Record::read(&line) {
                    return Ok(Some(record));
                }
            } else if self.fetched < part.offset {
                let key = names::journal(&self.scope, part.epoch);
                let data = remote::read_piece(remote, &key, self.fetched, part.offset).await?;
                self.searched = self.buffer.len();
                self.fetched += data.len() as u64;
                self.buffer.extend_from_slice(&data);
                remote.report_progress(self.fetched, part.offset);
            } else {
                self.parts.pop_front();
                self.buffer.clear();
                (self.fetched, self.searched) = (0, 0);
            }
        }
        Ok(None)
    }
}

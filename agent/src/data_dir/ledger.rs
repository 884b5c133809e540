//! The *ledger* writes the host agent's on-disk records about runners. The *supervisor*, the part of the agent that decides
//! what to start and stop, requests these writes. The ledger performs them in order and in batches.
//!
//! Before an epoch starts, the ledger records a *start intent*: it creates a directory for that epoch. It then saves the
//! *watermark*, the Raft log position up to which it has created a directory for every requested start. The directories ensure
//! that no start is forgotten if the agent is killed.
//!
//! The watermark is synced to disk, but the directories are not, so a power cut can lose them. If a start's log position is at or
//! below the watermark and the start has no directory, the directory might have been lost after the command ran. The agent
//! refuses such a start, so that nothing runs twice.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use stratavore_proto::v1;
use stratavore_settings::clock::signed_unix_ms;
use tracing::{error, warn};

use crate::data_dir::DataDir;
use crate::data_dir::dir_pool::DirPool;
use crate::data_dir::missing_intents::MissingIntents;
use crate::data_dir::watermarks::{CounterFile, DurableCounters};
use crate::epoch::{RunnerKey, StatePosition};
use crate::machine::clock;
use crate::machine::disk::{Disk, is_no_space};
use crate::machine::facts::boot_id;
use crate::runner;
use crate::supervisor::{RunnerEvent, blank_report};

/// The file that records the end of an epoch whose command never started. It is the only file in that epoch's directory.
const UNSTARTED_FILE: &str = "unstarted.json";

/// When an epoch ends without having started, the agent reports the end to the cluster with this revision number. A report
/// replaces those with lower revisions, and the agent uses revision 0 while a start is pending.
const UNSTARTED_REV: u64 = 1;

/// One write, or other blocking operation.
#[derive(Debug, Clone)]
pub(crate) enum Op {
    /// Create the directories of `keys`, and raise the watermark towards `received_until`. The agent has received all start
    /// requests up to that position.
    RecordIntents { keys: Vec<RunnerKey>, received_until: StatePosition },
    /// Record that an epoch ended without having started.
    EndUnstarted { key: RunnerKey, state: v1::RunnerState, reason: String },
    /// Record that the cluster has acknowledged the end of an epoch.
    RecordAcknowledgedEnd { key: RunnerKey },
    /// Remove the directory of a cancelled start.
    Discard { key: RunnerKey },
    /// Choose the number of the agent's next connection to the cluster, and sync that number to disk (rule P14 in
    /// docs/internals/protocol.md). The new number exceeds both the previous number and `above`, which is the highest number that the
    /// cluster is known to have seen.
    NextConnection { above: u64 },
    /// Check whether the disk is full.
    CheckDisk,
    /// Create one spare directory for a future start.
    RefillDirPool,
}

/// The result of a batch.
#[derive(Debug, Default)]
pub(crate) struct BatchResult {
    /// What the supervisor must learn about each runner.
    pub(crate) events: Vec<(RunnerKey, RunnerEvent)>,
    /// Operations that failed and must be retried.
    pub(crate) retries: Vec<Op>,
    /// Whether the disk is full. `None` if the batch neither checked the disk nor ran out of space.
    pub(crate) disk_full: Option<bool>,
    /// The result of [`Op::NextConnection`], if the batch had one.
    pub(crate) connection: Option<io::Result<u64>>,
    /// Whether another spare directory should be created when there is time.
    pub(crate) dir_pool_low: bool,
}

/// Performs the writes in the agent's data directory, one batch at a time.
#[derive(Debug)]
pub(crate) struct RunnerLedger {
    dir: DataDir,
    /// Stores the watermark (`applied_position`) and the number of the agent's latest connection attempt (`connection`).
    watermarks: CounterFile,
    disk: Disk,
    /// Spare directories, prepared in advance so that a start is fast.
    dir_pool: DirPool,
    /// The starts that could not be recorded on disk. The watermark stays below them.
    missing_intents: MissingIntents,
}

/// The content of [`UNSTARTED_FILE`].
#[derive(Debug, Serialize, Deserialize)]
struct Unstarted {
    state: String,
    reason: String,
    ended_at_unix_ms: i64,
}

impl RunnerLedger {
    /// Opens the files of `dir`, whose lock the caller holds.
    ///
    /// # Errors
    /// When [`CounterFile::open`] fails.
    pub(crate) fn open(dir: DataDir) -> io::Result<Self> {
        let watermarks = CounterFile::open(dir.root())?;
        let mut disk = Disk::new(dir.root());
        disk.check_if_full();
        let dir_pool = DirPool::open(dir.dir_pool());
        Ok(Self { dir, watermarks, disk, dir_pool, missing_intents: MissingIntents::default() })
    }

    /// The two counters as they are on disk: the watermark (`applied_position`) and the latest connection number.
    pub(crate) fn saved_counters(&self) -> DurableCounters {
        self.watermarks.value()
    }

    /// Executes a batch in order, with one fdatasync for all watermark updates.
    pub(crate) fn run(&mut self, ops: Vec<Op>) -> BatchResult {
        let mut result = BatchResult::default();
        let mut created = Vec::new();
        let mut received_until = self.watermarks.value().applied_position;
        let mut refill_succeeded = true;
        for op in ops {
            match op {
                Op::RecordIntents { keys, received_until: position } => {
                    received_until = received_until.max(position);
                    for key in keys {
                        self.create_intent_dir(key, &mut created, &mut result);
                    }
                }
                Op::EndUnstarted { key, state, reason } => {
                    self.end_unstarted(key, state, reason, &mut result)
                }
                Op::RecordAcknowledgedEnd { key } => self.acknowledge(&key),
                Op::Discard { key } => self.discard(&key),
                Op::NextConnection { above } => result.connection = Some(self.next_connection(above)),
                Op::CheckDisk => result.disk_full = Some(self.disk.check_if_full()),
                Op::RefillDirPool => refill_succeeded = self.dir_pool.add_spare(),
            }
        }
        result.dir_pool_low = refill_succeeded && self.dir_pool.needs_spare();
        self.save_watermark(received_until, created, &mut result);
        result
    }

    fn next_connection(&mut self, above: u64) -> io::Result<u64> {
        let current = self.watermarks.value();
        let connection = current.connection.max(above).saturating_add(1);
        self.watermarks.save(DurableCounters { connection, ..current })?;
        Ok(connection)
    }

    fn create_intent_dir(&mut self, key: RunnerKey, created: &mut Vec<RunnerKey>, result: &mut BatchResult) {
        let path = self.dir.epoch_dir(&key);
        let outcome = if self.dir_pool.move_spare_to(&path) {
            Ok(())
        } else {
            self.retry_if_disk_full(result, || make_dir(&path))
        };
        match outcome {
            Ok(()) => {
                self.missing_intents.clear_missing(&key);
                created.push(key);
            }
            Err(error) => {
                self.missing_intents.mark_missing(&key);
                let cause = describe_failure(&error, "the runner's directory cannot be made");
                result.events.push((key, RunnerEvent::IntentFailed { cause }));
            }
        }
    }

    /// Raises the watermark as far towards `received_until` as is safe. `created` lists the starts whose directories this batch
    /// has created. For each of them, adds an event that says whether the start can go ahead.
    fn save_watermark(
        &mut self,
        received_until: StatePosition,
        created: Vec<RunnerKey>,
        result: &mut BatchResult,
    ) {
        let safe_watermark = self.missing_intents.safe_watermark(received_until);
        let current = self.watermarks.value();
        let saved = if safe_watermark > current.applied_position {
            self.watermarks.save(DurableCounters { applied_position: safe_watermark, ..current })
        } else {
            Ok(())
        };
        if let Err(error) = &saved {
            error!(%error, "the record of received start requests cannot be synced to disk, so no runner is started");
        }
        let watermark_on_disk = self.watermarks.value().applied_position;
        for key in created {
            let event = match &saved {
                Ok(()) => self.missing_intents.on_directory_created(&key, watermark_on_disk),
                Err(error) => RunnerEvent::IntentFailed {
                    cause: describe_failure(error, "the start request cannot be synced to disk"),
                },
            };
            result.events.push((key, event));
        }
    }

    fn end_unstarted(
        &mut self,
        key: RunnerKey,
        state: v1::RunnerState,
        reason: String,
        result: &mut BatchResult,
    ) {
        let path = self.dir.epoch_dir(&key);
        let record =
            Unstarted { state: state.as_str_name().to_owned(), reason, ended_at_unix_ms: signed_unix_ms() };
        match self.retry_if_disk_full(result, || make_dir(&path).and_then(|()| write_record(&path, &record)))
        {
            Ok(()) => {
                self.missing_intents.clear_missing(&key);
                result
                    .events
                    .push((key.clone(), RunnerEvent::EndedUnstarted(unstarted_report(&key, &record))));
            }
            Err(error) => {
                warn!(runner = %key, %error, "the end of a runner that never started cannot be recorded yet");
                self.missing_intents.mark_missing(&key);
                result.retries.push(Op::EndUnstarted { key, state, reason: record.reason });
            }
        }
    }

    /// Writes the file that marks the epoch's end as acknowledged. The file is not synced: losing it only makes the agent
    /// report the end once more.
    fn acknowledge(&mut self, key: &RunnerKey) {
        let marker_path = self.dir.acknowledged_marker(key);
        if let Err(error) = std::fs::write(marker_path, marker_content()) {
            warn!(runner = %key, %error, "cannot record the acknowledgement of the runner's end; a restart will report the end again");
        }
    }

    fn discard(&mut self, key: &RunnerKey) {
        self.missing_intents.clear_missing(key);
        if let Err(error) = runner::remove_dir(&self.dir.epoch_dir(key)) {
            warn!(runner = %key, %error, "the directory of a cancelled start cannot be removed");
        }
    }

    /// Runs `write`. If the disk is full, deletes a file that is kept only to reserve space, and tries once more.
    fn retry_if_disk_full(
        &mut self,
        result: &mut BatchResult,
        mut write: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        match write() {
            Err(error) if is_no_space(&error) => {
                result.disk_full = Some(true);
                if self.disk.free_reserve() { write() } else { Err(error) }
            }
            other => other,
        }
    }
}

/// The content of the marker of an acknowledged end: the boot id and the milliseconds since boot.
pub(crate) fn marker_content() -> String {
    format!("{} {}\n", boot_id(), clock::boottime_ns() / 1_000_000)
}

/// Reads an epoch's [`UNSTARTED_FILE`], and returns it as a report for the cluster. Returns `None` if the file is missing or only
/// partly written. After a `None`, the agent handles the cluster's request for this epoch again.
pub(crate) fn read_unstarted_exit(dir: &DataDir, key: &RunnerKey) -> Option<v1::Observation> {
    let bytes = std::fs::read(dir.epoch_dir(key).join(UNSTARTED_FILE)).ok()?;
    let record: Unstarted = serde_json::from_slice(&bytes).ok()?;
    Some(unstarted_report(key, &record))
}

fn unstarted_report(key: &RunnerKey, record: &Unstarted) -> v1::Observation {
    let state = v1::RunnerState::from_str_name(&record.state).unwrap_or(v1::RunnerState::Failed);
    v1::Observation {
        rev: UNSTARTED_REV,
        reason: record.reason.clone(),
        exit: Some(v1::Exit { reason: reason_code(&record.reason).to_owned(), ..Default::default() }),
        ended_at_unix_ms: record.ended_at_unix_ms,
        ..blank_report(key, state)
    }
}

/// Returns the part before the colon, such as `start_failed` for `start_failed: cause`.
fn reason_code(reason: &str) -> &str {
    reason.split_once(':').map_or(reason, |(code, _)| code)
}

fn make_dir(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

fn write_record(dir: &Path, record: &Unstarted) -> io::Result<()> {
    let mut file = File::create(dir.join(UNSTARTED_FILE))?;
    file.write_all(&serde_json::to_vec(record)?)?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

fn describe_failure(error: &io::Error, what: &str) -> String {
    if is_no_space(error) {
        "disk_full: no space under the agent's data directory".into()
    } else {
        format!("{what}: {error}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::epoch::Epoch;

    fn key(index: u64) -> RunnerKey {
        RunnerKey::new("0000000001", Epoch::new(1, index)).unwrap()
    }

    fn ledger() -> (tempfile::TempDir, RunnerLedger) {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path()).unwrap();
        dir.create().unwrap();
        (temp, RunnerLedger::open(dir).unwrap())
    }

    #[test]
    fn recording_an_intent_creates_the_directory_and_saves_the_watermark() {
        let (_temp, mut ledger) = ledger();
        let result = ledger
            .run(vec![Op::RecordIntents { keys: vec![key(5)], received_until: StatePosition::new(1, 7) }]);
        assert_eq!(result.events, vec![(key(5), RunnerEvent::IntentRecorded)]);
        assert!(ledger.dir.epoch_dir(&key(5)).is_dir());
        assert_eq!(CounterFile::open(ledger.dir.root()).unwrap().value().applied_position, Epoch::new(1, 7));
    }

    #[test]
    fn the_watermark_stays_below_a_start_without_a_directory() {
        let (_temp, mut ledger) = ledger();
        // Removing the parent directory simulates a failing file system.
        let runners = ledger.dir.runners();
        std::fs::remove_dir(&runners).unwrap();
        let result = ledger
            .run(vec![Op::RecordIntents { keys: vec![key(5)], received_until: StatePosition::new(1, 7) }]);
        assert!(matches!(result.events[..], [(_, RunnerEvent::IntentFailed { .. })]));
        ledger.run(vec![Op::RecordIntents { keys: vec![], received_until: StatePosition::new(1, 9) }]);
        assert_eq!(ledger.saved_counters().applied_position, Epoch::new(1, 4));
        std::fs::create_dir(&runners).unwrap();
        ledger.run(vec![Op::RecordIntents { keys: vec![key(5)], received_until: StatePosition::new(1, 9) }]);
        assert_eq!(ledger.saved_counters().applied_position, Epoch::new(1, 9));
    }

    /// Under rule P14, a runner is `lost` if its host has seen the start request but does not report the runner. A request at
    /// or below the watermark counts as seen. So the watermark must not pass a request that has left no record on disk.
    #[test]
    fn p14_the_watermark_stays_below_an_end_that_is_not_recorded() {
        let (_temp, mut ledger) = ledger();
        let runners = ledger.dir.runners();
        std::fs::remove_dir(&runners).unwrap();
        let end_unstarted =
            Op::EndUnstarted { key: key(5), state: v1::RunnerState::Terminated, reason: "stopped".into() };
        let received_until =
            |index| Op::RecordIntents { keys: vec![], received_until: StatePosition::new(1, index) };
        let result = ledger.run(vec![end_unstarted, received_until(7)]);
        // The watermark stays below epoch 5, so an agent that restarts now treats the request for that epoch as new.
        assert_eq!(ledger.saved_counters().applied_position, Epoch::new(1, 4));
        std::fs::create_dir(&runners).unwrap();
        ledger.run(result.retries);
        ledger.run(vec![received_until(9)]);
        assert_eq!(ledger.saved_counters().applied_position, Epoch::new(1, 9));
    }

    #[test]
    fn the_end_of_an_unstarted_epoch_can_be_read_back() {
        let (_temp, mut ledger) = ledger();
        let state = v1::RunnerState::Terminated;
        let result = ledger.run(vec![Op::EndUnstarted { key: key(5), state, reason: "stopped".into() }]);
        let report = read_unstarted_exit(&ledger.dir, &key(5)).unwrap();
        assert_eq!(result.events, vec![(key(5), RunnerEvent::EndedUnstarted(report.clone()))]);
        assert_eq!((report.state(), report.reason.as_str(), report.rev), (state, "stopped", UNSTARTED_REV));
    }

    #[test]
    fn connection_numbers_only_grow() {
        let (temp, mut ledger) = ledger();
        assert_eq!(ledger.run(vec![Op::NextConnection { above: 0 }]).connection.unwrap().unwrap(), 1);
        drop(ledger);
        let mut reopened = RunnerLedger::open(DataDir::new(temp.path()).unwrap()).unwrap();
        assert_eq!(reopened.run(vec![Op::NextConnection { above: 0 }]).connection.unwrap().unwrap(), 2);
        assert_eq!(reopened.run(vec![Op::NextConnection { above: 16 }]).connection.unwrap().unwrap(), 17);
    }
}

//! The *ledger* performs all of the agent's own writes about runners, in the order in which the supervisor decided them. Each batch of
//! writes shares one fdatasync.
//!
//! Before a runner starts, the ledger records a *start intent*: it creates the runner's directory. It then syncs the *watermark*, the
//! highest Raft index for which every requested start has its directory. So after `kill -9` of the agent no requested start is
//! forgotten, and after a power cut nothing that may have run is started again. An *epoch* is one start of a runner. It is
//! identified by a position in the Raft log, so the type `Epoch` also serves for the watermark.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use stratavore_proto::v1;
use tracing::{error, warn};

use crate::clock;
use crate::data_dir::DataDir;
use crate::dir_pool::DirPool;
use crate::disk::{Disk, is_no_space};
use crate::epoch::{Epoch, RunnerKey};
use crate::missing_intents::MissingIntents;
use crate::retention;
use crate::runner;
use crate::supervisor::{RunnerEvent, blank_report};
use crate::watermarks::{WatermarkFile, Watermarks};

/// The exit record of an epoch that ended before it started, in its otherwise empty directory.
const UNSTARTED_FILE: &str = "unstarted.json";

/// The revision number of that record. It supersedes revision 0, which the agent reports while a start is pending.
const UNSTARTED_REV: u64 = 1;

/// One write, or other blocking operation.
#[derive(Debug, Clone)]
pub(crate) enum Op {
    /// Create the directories of `keys`, and raise the watermark towards `seen`, the index up to which all requests have been received.
    RecordIntents { keys: Vec<RunnerKey>, seen: Epoch },
    /// Record that an epoch ended without having started.
    EndUnstarted { key: RunnerKey, state: v1::RunnerState, reason: String },
    /// Mark that the cluster has acknowledged the end of an epoch.
    Acknowledge { key: RunnerKey },
    /// Remove the directory of a cancelled start.
    Discard { key: RunnerKey },
    /// Increment the number that identifies the agent's next connection to a node, and sync it before it is used (rule P14 in
    /// docs/protocol.md). The result is greater than `above`, the highest number that the cluster is known to have seen.
    NextConnection { above: u64 },
    /// Check the free space again.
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
    /// Set when the batch checked the disk, or ran out of space.
    pub(crate) disk_full: Option<bool>,
    /// The result of [`Op::NextConnection`], if the batch had one.
    pub(crate) connection: Option<io::Result<u64>>,
    /// Whether another spare directory should be created when there is time.
    pub(crate) dir_pool_low: bool,
}

/// Owns the files, and runs one batch at a time.
#[derive(Debug)]
pub(crate) struct Ledger {
    dir: DataDir,
    /// Holds the watermark and the number of the latest connection.
    watermarks: WatermarkFile,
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

impl Ledger {
    /// Opens the files of `dir`, whose lock the caller holds.
    ///
    /// # Errors
    /// Those of [`WatermarkFile::open`].
    pub(crate) fn open(dir: DataDir) -> io::Result<Self> {
        let watermarks = WatermarkFile::open(dir.root())?;
        let mut disk = Disk::new(dir.root());
        disk.check();
        let dir_pool = DirPool::open(dir.dir_pool());
        Ok(Self { dir, watermarks, disk, dir_pool, missing_intents: MissingIntents::default() })
    }

    /// The watermarks that are on disk.
    pub(crate) fn seen(&self) -> Watermarks {
        self.watermarks.value()
    }

    /// Executes a batch in order, with one fdatasync for all watermark updates.
    pub(crate) fn run(&mut self, ops: Vec<Op>) -> BatchResult {
        let mut result = BatchResult::default();
        let mut intended = Vec::new();
        let mut seen = self.watermarks.value().index;
        let mut refill_works = true;
        for op in ops {
            match op {
                Op::RecordIntents { keys, seen: requested } => {
                    seen = seen.max(requested);
                    for key in keys {
                        self.create_intent_dir(key, &mut intended, &mut result);
                    }
                }
                Op::EndUnstarted { key, state, reason } => {
                    self.end_unstarted(key, state, reason, &mut result)
                }
                Op::Acknowledge { key } => self.acknowledge(&key),
                Op::Discard { key } => self.discard(&key),
                Op::NextConnection { above } => result.connection = Some(self.next_connection(above)),
                Op::CheckDisk => result.disk_full = Some(self.disk.check()),
                Op::RefillDirPool => refill_works = self.dir_pool.fill(),
            }
        }
        result.dir_pool_low = refill_works && self.dir_pool.is_low();
        self.save_watermark(seen, intended, &mut result);
        result
    }

    fn next_connection(&mut self, above: u64) -> io::Result<u64> {
        let value = self.watermarks.value();
        let connection = value.connection.max(above).saturating_add(1);
        self.watermarks.save(Watermarks { connection, ..value })?;
        Ok(connection)
    }

    fn create_intent_dir(&mut self, key: RunnerKey, intended: &mut Vec<RunnerKey>, result: &mut BatchResult) {
        let path = self.dir.runner(&key);
        let made =
            if self.dir_pool.take(&path) { Ok(()) } else { self.with_reserve(result, || make_dir(&path)) };
        match made {
            Ok(()) => {
                self.missing_intents.resolve(&key);
                intended.push(key);
            }
            Err(error) => {
                self.missing_intents.mark_missing(&key);
                let cause = cause(&error, "the runner's directory cannot be made");
                result.events.push((key, RunnerEvent::IntentFailed { cause }));
            }
        }
    }

    /// Raises the watermark as far towards `seen` as is safe. Then reports for each start in `intended`, whose directory this batch has
    /// created, whether it may go ahead.
    fn save_watermark(&mut self, seen: Epoch, intended: Vec<RunnerKey>, result: &mut BatchResult) {
        let index = self.missing_intents.safe_watermark(seen);
        let value = self.watermarks.value();
        let saved =
            if index > value.index { self.watermarks.save(Watermarks { index, ..value }) } else { Ok(()) };
        if let Err(error) = &saved {
            error!(%error, "the last seen state index cannot be synced to disk; nothing is started");
        }
        let durable = self.watermarks.value().index;
        for key in intended {
            let event = match &saved {
                Ok(()) => self.missing_intents.on_directory_created(&key, durable),
                Err(error) => RunnerEvent::IntentFailed {
                    cause: cause(error, "the start request cannot be synced to disk"),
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
        let path = self.dir.runner(&key);
        let record =
            Unstarted { state: state.as_str_name().to_owned(), reason, ended_at_unix_ms: clock::unix_ms() };
        match self.with_reserve(result, || make_dir(&path).and_then(|()| write_record(&path, &record))) {
            Ok(()) => {
                self.missing_intents.resolve(&key);
                result.events.push((key.clone(), RunnerEvent::EndedUnstarted(report_of(&key, &record))));
            }
            Err(error) => {
                warn!(runner = %key, %error, "the end of a runner that never started cannot be recorded yet");
                self.missing_intents.mark_missing(&key);
                result.retries.push(Op::EndUnstarted { key, state, reason: record.reason });
            }
        }
    }

    /// Writes the file that marks the epoch's end as acknowledged. It is not synced: if it is lost, the end is only reported once more.
    fn acknowledge(&mut self, key: &RunnerKey) {
        let marker_path = self.dir.acknowledged(key);
        if let Err(error) = std::fs::write(marker_path, retention::marker_content()) {
            warn!(runner = %key, %error, "the acknowledged end cannot be marked; it will be reported again after a restart");
        }
    }

    fn discard(&mut self, key: &RunnerKey) {
        self.missing_intents.resolve(key);
        if let Err(error) = runner::remove_dir(&self.dir.runner(key)) {
            warn!(runner = %key, %error, "the directory of a cancelled start cannot be removed");
        }
    }

    /// Runs `write`. If the disk is full, this deletes the file that reserves space for that case, and tries once more.
    fn with_reserve(
        &mut self,
        result: &mut BatchResult,
        mut write: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        match write() {
            Err(error) if is_no_space(&error) => {
                result.disk_full = Some(true);
                if self.disk.release() { write() } else { Err(error) }
            }
            other => other,
        }
    }
}

/// The report about an epoch that never started, if its directory has such a record. A torn record counts as none, so the cluster's
/// request is executed again.
pub(crate) fn read_unstarted_exit(dir: &DataDir, key: &RunnerKey) -> Option<v1::Observation> {
    let bytes = std::fs::read(dir.runner(key).join(UNSTARTED_FILE)).ok()?;
    let record: Unstarted = serde_json::from_slice(&bytes).ok()?;
    Some(report_of(key, &record))
}

fn report_of(key: &RunnerKey, record: &Unstarted) -> v1::Observation {
    let state = v1::RunnerState::from_str_name(&record.state).unwrap_or(v1::RunnerState::Failed);
    v1::Observation {
        rev: UNSTARTED_REV,
        reason: record.reason.clone(),
        exit: Some(v1::Exit { reason: code_of(&record.reason).to_owned(), ..Default::default() }),
        ended_at_unix_ms: record.ended_at_unix_ms,
        ..blank_report(key, state)
    }
}

/// The reason code: `start_failed` in `start_failed: cause`.
fn code_of(reason: &str) -> &str {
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

fn cause(error: &io::Error, what: &str) -> String {
    if is_no_space(error) {
        "disk_full: no space under the agent's data directory".into()
    } else {
        format!("{what}: {error}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(index: u64) -> RunnerKey {
        RunnerKey::new("0000000001", Epoch::new(1, index)).unwrap()
    }

    fn ledger() -> (tempfile::TempDir, Ledger) {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path()).unwrap();
        dir.create().unwrap();
        (temp, Ledger::open(dir).unwrap())
    }

    #[test]
    fn an_intent_is_a_directory_and_a_durable_index() {
        let (_temp, mut ledger) = ledger();
        let result = ledger.run(vec![Op::RecordIntents { keys: vec![key(5)], seen: Epoch::new(1, 7) }]);
        assert_eq!(result.events, vec![(key(5), RunnerEvent::IntentRecorded)]);
        assert!(ledger.dir.runner(&key(5)).is_dir());
        assert_eq!(WatermarkFile::open(ledger.dir.root()).unwrap().value().index, Epoch::new(1, 7));
    }

    #[test]
    fn the_watermark_stays_below_a_start_without_a_directory() {
        let (_temp, mut ledger) = ledger();
        // Removing the parent directory simulates a failing file system.
        let runners = ledger.dir.runners();
        std::fs::remove_dir(&runners).unwrap();
        let result = ledger.run(vec![Op::RecordIntents { keys: vec![key(5)], seen: Epoch::new(1, 7) }]);
        assert!(matches!(result.events[..], [(_, RunnerEvent::IntentFailed { .. })]));
        ledger.run(vec![Op::RecordIntents { keys: vec![], seen: Epoch::new(1, 9) }]);
        assert_eq!(ledger.seen().index, Epoch::new(1, 4));
        std::fs::create_dir(&runners).unwrap();
        ledger.run(vec![Op::RecordIntents { keys: vec![key(5)], seen: Epoch::new(1, 9) }]);
        assert_eq!(ledger.seen().index, Epoch::new(1, 9));
    }

    #[test]
    fn p14_the_watermark_stays_below_an_end_that_is_not_recorded() {
        let (_temp, mut ledger) = ledger();
        let runners = ledger.dir.runners();
        std::fs::remove_dir(&runners).unwrap();
        let end_unstarted =
            Op::EndUnstarted { key: key(5), state: v1::RunnerState::Terminated, reason: "stopped".into() };
        let seen = |index| Op::RecordIntents { keys: vec![], seen: Epoch::new(1, index) };
        let result = ledger.run(vec![end_unstarted, seen(7)]);
        // An agent that restarts now must be sent the start again, and treat it as new.
        assert_eq!(ledger.seen().index, Epoch::new(1, 4));
        std::fs::create_dir(&runners).unwrap();
        ledger.run(result.retries);
        ledger.run(vec![seen(9)]);
        assert_eq!(ledger.seen().index, Epoch::new(1, 9));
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
        let mut reopened = Ledger::open(DataDir::new(temp.path()).unwrap()).unwrap();
        assert_eq!(reopened.run(vec![Op::NextConnection { above: 0 }]).connection.unwrap().unwrap(), 2);
        assert_eq!(reopened.run(vec![Op::NextConnection { above: 16 }]).connection.unwrap().unwrap(), 17);
    }
}

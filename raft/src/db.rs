//! Opens a node's two RocksDB databases, one for the Raft log and one for the state. This file has their options and column families, and
//! converts RocksDB's errors.

use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, DB, DBCompressionType, DBRecoveryMode, ErrorKind, LogLevel,
    Options,
};

use crate::error::OpenError;

/// The storage format of both databases. A node refuses to open a database with a higher number (rule P22 in docs/protocol.md).
pub(crate) const FORMAT: u32 = 1;

// The names of the column families.
pub(crate) const LOGS: &str = "logs";
pub(crate) const META: &str = "meta";
pub(crate) const ROWS: &str = "rows";
pub(crate) const EVENTS: &str = "events";
pub(crate) const RUNNER_EVENTS: &str = "runner_events";

const LOG_FAMILIES: [&str; 2] = [LOGS, META];
pub(crate) const STATE_FAMILIES: [&str; 4] = [ROWS, EVENTS, RUNNER_EVENTS, META];

/// The size of each column family's memtable. With this size an idle node stays under 60 MiB, and a background flush takes only tens of
/// milliseconds.
const WRITE_BUFFER_BYTES: usize = 8 << 20;

/// Limits the write-ahead log (WAL) files of unflushed memtables, and so the time that RocksDB needs to replay them at startup.
const WAL_BYTES_MAX: u64 = 64 << 20;

/// RocksDB asks the kernel to write out a growing file each time it has grown by this much. A slow disk needs a millisecond for that.
const BYTES_PER_SYNC: u64 = 256 << 10;

/// The cache of uncompressed blocks. It can be small, because the log store keeps the newest entries in a cache of its own.
const BLOCK_CACHE_BYTES: usize = 4 << 20;

/// Maximum open table files. A log at its size limit of 1 GiB has far fewer.
const OPEN_FILES_MAX: i32 = 256;

/// What to do if a write-ahead log cannot be read to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// Accept a partial record at the very end, which a crash leaves. Treat anything else as damage, and fail to open (rule P19).
    RefuseDamage,
    /// Keep everything before the first bad record. This is for `recover --accept-loss`, and for the state database, whose lost writes
    /// are applied again from the Raft log.
    KeepPrefix,
}

fn options(create: bool, recovery: Recovery) -> Options {
    let mut options = Options::default();
    options.create_if_missing(create);
    options.create_missing_column_families(create);
    options.set_wal_recovery_mode(match recovery {
        Recovery::RefuseDamage => DBRecoveryMode::TolerateCorruptedTailRecords,
        Recovery::KeepPrefix => DBRecoveryMode::PointInTime,
    });
    // Never reuse a WAL file. It would have old records after its end, which `RefuseDamage` cannot tell from damage.
    options.set_recycle_log_file_num(0);
    options.set_paranoid_checks(true);
    options.set_use_fsync(false);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(2);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    // Write files out in small steps, because a sync of the Raft log also waits for other pending writes on its file system.
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    options.set_wal_bytes_per_sync(BYTES_PER_SYNC);
    options
}

fn family_options(compression: DBCompressionType, cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_compression_type(compression);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options
}

fn open(path: &Path, families: &[&str], options: &Options) -> Result<DB, OpenError> {
    let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
    let compression =
        |name: &str| if name == LOGS { DBCompressionType::None } else { DBCompressionType::Lz4 };
    let families: Vec<(&str, Options)> =
        families.iter().map(|name| (*name, family_options(compression(name), &cache))).collect();
    DB::open_cf_with_opts(options, path, families).map_err(|error| open_error(path, &error))
}

/// Opens the log database.
pub(crate) fn open_log(path: &Path, create: bool, recovery: Recovery) -> Result<DB, OpenError> {
    let mut options = options(create, recovery);
    // Buffer writes in memory, so that all writes of one sync reach the file in one system call.
    options.set_manual_wal_flush(true);
    open(path, &LOG_FAMILIES, &options)
}

/// Opens a state database. Its write-ahead log is written immediately, so that it can be read after a crash, but never synced: entries
/// lost in a power failure are applied again.
pub(crate) fn open_state(path: &Path, create: bool) -> Result<DB, OpenError> {
    open(path, &STATE_FAMILIES, &options(create, Recovery::KeepPrefix))
}

/// Opens a finished snapshot for reading.
pub(crate) fn open_snapshot(path: &Path) -> io::Result<DB> {
    let (create, refuse_wal) = (false, false);
    DB::open_cf_for_read_only(&options(create, Recovery::KeepPrefix), path, STATE_FAMILIES, refuse_wal)
        .map_err(to_io)
}

/// The handle of the column family `name`.
pub(crate) fn family<'db>(db: &'db DB, name: &str) -> io::Result<&'db ColumnFamily> {
    db.cf_handle(name).ok_or_else(|| io::Error::other(format!("column family {name} is not open")))
}

/// Converts RocksDB's error, with the operating system's error kind where it can be determined.
pub(crate) fn to_io(error: rocksdb::Error) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        ErrorKind::NotFound => io::ErrorKind::NotFound,
        _ if error.as_ref().contains("No space left") => io::ErrorKind::StorageFull,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error.into_string())
}

fn open_error(path: &Path, error: &rocksdb::Error) -> OpenError {
    let message = error.as_ref();
    if error.kind() == ErrorKind::Corruption {
        return corrupt(file_to_blame(path, message), message);
    }
    if message.contains("LOCK") || message.contains("lock ") {
        return OpenError::Locked { dir: path.to_path_buf() };
    }
    if error.kind() == ErrorKind::InvalidArgument && message.contains("does not exist") {
        return corrupt(path.to_path_buf(), "the database is missing or incomplete");
    }
    OpenError::Io { path: path.to_path_buf(), source: to_io(error.clone()) }
}

/// Builds the error for a damaged file, with advice on how to recover.
pub(crate) fn corrupt(file: PathBuf, detail: impl Into<String>) -> OpenError {
    OpenError::Corrupt { file, detail: detail.into(), way_out: RECOVERY_ADVICE.into() }
}

/// What a person can do about a damaged or shortened log.
pub(crate) const RECOVERY_ADVICE: &str = "nothing was changed: restore the data directory from a copy; or, in a \
     cluster of one node, keep what is readable with `stratavored recover --accept-loss --data-dir DIR`; or, in a \
     larger cluster, remove this node and let it join again with an empty directory";

/// The file to blame for an error: the one that RocksDB's message names, otherwise the newest write-ahead log, otherwise the directory.
fn file_to_blame(dir: &Path, message: &str) -> PathBuf {
    let is_name = |word: &&str| {
        [".log", ".sst", "CURRENT"].iter().any(|end| word.ends_with(end)) || word.contains("MANIFEST-")
    };
    let word = message.split(|c: char| c.is_whitespace() || c == ':' || c == ',').find(is_name);
    if let Some(name) = word.and_then(|word| Path::new(word).file_name()) {
        return dir.join(name);
    }
    newest_wal(dir).unwrap_or_else(|| dir.to_path_buf())
}

/// The write-ahead log with the highest number.
pub(crate) fn newest_wal(dir: &Path) -> Option<PathBuf> {
    let files = std::fs::read_dir(dir).ok()?;
    files
        .filter_map(|file| Some(file.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .max()
}

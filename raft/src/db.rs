//! Opens a node's two RocksDB databases: one for the Raft log, and one for the replicated state that results from applying the
//! log. This file defines their options and column families, and converts RocksDB's errors.

use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, DB, DBCompressionType, DBRecoveryMode, ErrorKind, LogLevel,
    Options,
};

use crate::error::OpenError;

/// The version of the storage format of both databases. A node refuses to open a database with a higher version (rule P22 in
/// docs/internals/protocol.md).
pub(crate) const FORMAT_VERSION: u32 = 1;

// The names of the column families. `LOGS` holds the Raft log entries, and `META` holds single values in either database. `ROWS`
// holds the records of the replicated state. `EVENTS` lists what has happened in the cluster, and `RUNNER_EVENTS` indexes those
// events by runner.
pub(crate) const LOGS: &str = "logs";
pub(crate) const META: &str = "meta";
pub(crate) const ROWS: &str = "rows";
pub(crate) const EVENTS: &str = "events";
pub(crate) const RUNNER_EVENTS: &str = "runner_events";

const LOG_FAMILIES: [&str; 2] = [LOGS, META];
pub(crate) const STATE_FAMILIES: [&str; 4] = [ROWS, EVENTS, RUNNER_EVENTS, META];

/// The size of each column family's memtable. With this size an idle node uses less than 60 MiB of memory, and a background flush
/// takes only tens of milliseconds.
const WRITE_BUFFER_BYTES: usize = 8 << 20;

/// The maximum total size of the write-ahead log (WAL) files. It limits the time that RocksDB needs to replay them at startup.
const WAL_BYTES_MAX: u64 = 64 << 20;

/// RocksDB asks the kernel to write a growing file to disk each time the file has grown by this much. The amount is small enough
/// that even a slow disk writes it in a millisecond.
const BYTES_PER_SYNC: u64 = 256 << 10;

/// The size of RocksDB's cache of uncompressed blocks. It can be small, because this crate caches the newest Raft log entries
/// separately.
const BLOCK_CACHE_BYTES: usize = 4 << 20;

/// The maximum number of data (`.sst`) files that RocksDB keeps open. Even a Raft log at its size limit of 1 GiB has far fewer.
const OPEN_FILES_MAX: i32 = 256;

/// What to do if a write-ahead log cannot be read to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// Accept a partial record at the very end, which a crash leaves. Treat anything else as damage, and fail to open (rule P19).
    RefuseDamage,
    /// Keep everything before the first bad record. The command `stratavored recover --accept-loss` uses this mode. So does the
    /// state database, whose lost writes are applied again from the Raft log.
    KeepPrefix,
}

fn database_options(create_if_missing: bool, recovery: Recovery) -> Options {
    let mut options = Options::default();
    options.create_if_missing(create_if_missing);
    options.create_missing_column_families(create_if_missing);
    options.set_wal_recovery_mode(match recovery {
        Recovery::RefuseDamage => DBRecoveryMode::TolerateCorruptedTailRecords,
        Recovery::KeepPrefix => DBRecoveryMode::PointInTime,
    });
    // Never reuse a WAL file. A reused file has old records after the new ones, and `RefuseDamage` cannot tell those from damage.
    options.set_recycle_log_file_num(0);
    options.set_paranoid_checks(true);
    // Sync with `fdatasync` rather than `fsync`.
    options.set_use_fsync(false);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_max_background_jobs(2);
    // The next four options concern RocksDB's own diagnostic log.
    options.set_keep_log_file_num(2);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    // An fsync of the Raft log also waits for other pending writes on the same file system. To keep that wait short, write files
    // to disk in small steps.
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
    DB::open_cf_with_opts(options, path, families).map_err(|error| to_open_error(path, &error))
}

/// Opens the database of the Raft log.
pub(crate) fn open_log(path: &Path, create_if_missing: bool, recovery: Recovery) -> Result<DB, OpenError> {
    let mut options = database_options(create_if_missing, recovery);
    // Buffer writes in memory, so that all writes between two syncs reach the file in one system call.
    options.set_manual_wal_flush(true);
    open(path, &LOG_FAMILIES, &options)
}

/// Opens a state database. Writes to its WAL go to the operating system immediately, so they survive a crash of the process. The
/// WAL is never synced: writes that are lost in a power failure are applied again from the Raft log.
pub(crate) fn open_state(path: &Path, create_if_missing: bool) -> Result<DB, OpenError> {
    open(path, &STATE_FAMILIES, &database_options(create_if_missing, Recovery::KeepPrefix))
}

/// Opens a snapshot (a complete copy of the state database) for reading.
pub(crate) fn open_snapshot(path: &Path) -> io::Result<DB> {
    let (create_if_missing, fail_if_wal_exists) = (false, false);
    DB::open_cf_for_read_only(
        &database_options(create_if_missing, Recovery::KeepPrefix),
        path,
        STATE_FAMILIES,
        fail_if_wal_exists,
    )
    .map_err(to_io_error)
}

/// The handle of the column family `name`.
pub(crate) fn column_family<'db>(db: &'db DB, name: &str) -> io::Result<&'db ColumnFamily> {
    db.cf_handle(name).ok_or_else(|| io::Error::other(format!("column family {name} is not open")))
}

/// Converts RocksDB's error, with the operating system's error kind where it can be determined.
pub(crate) fn to_io_error(error: rocksdb::Error) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        ErrorKind::NotFound => io::ErrorKind::NotFound,
        _ if error.as_ref().contains("No space left") => io::ErrorKind::StorageFull,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error.into_string())
}

fn to_open_error(path: &Path, error: &rocksdb::Error) -> OpenError {
    let message = error.as_ref();
    if error.kind() == ErrorKind::Corruption {
        return corruption_error(file_to_blame(path, message), message);
    }
    if message.contains("LOCK") || message.contains("lock ") {
        return OpenError::Locked { dir: path.to_path_buf() };
    }
    if error.kind() == ErrorKind::InvalidArgument && message.contains("does not exist") {
        return corruption_error(path.to_path_buf(), "the database is missing or incomplete");
    }
    OpenError::Io { path: path.to_path_buf(), source: to_io_error(error.clone()) }
}

/// Builds the error for a damaged file, with advice on how to recover.
pub(crate) fn corruption_error(file: PathBuf, detail: impl Into<String>) -> OpenError {
    OpenError::Corrupt { file, detail: detail.into(), way_out: RECOVERY_ADVICE.into() }
}

/// What a person can do about a damaged or truncated Raft log.
pub(crate) const RECOVERY_ADVICE: &str = "nothing was changed. To recover, restore the data directory from a copy; or, in a \
     cluster of one node, keep what is readable with `stratavored recover --accept-loss --data-dir DIR`; or, in a \
     larger cluster, remove this node and let it join again with an empty directory";

/// The file to blame for an error: the one that RocksDB's message names, otherwise the newest write-ahead log, otherwise the
/// directory.
fn file_to_blame(dir: &Path, message: &str) -> PathBuf {
    let is_file_name = |word: &&str| {
        [".log", ".sst", "CURRENT"].iter().any(|suffix| word.ends_with(suffix)) || word.contains("MANIFEST-")
    };
    let word = message.split(|c: char| c.is_whitespace() || c == ':' || c == ',').find(is_file_name);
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

//! Finds the *home* of a running shim: the directory in which it writes its files. A *shim* is the process that owns one runner's
//! terminal and outlives the agent.
//!
//! A shim keeps writing to the directory that it was started in, even when the agent's data directory has since been moved to another
//! disk, or replaced by a backup. The lock file that the shim holds open reveals that directory. While the runner runs, its directory in
//! the new data directory (`dir` below) links to the output log in the home. When the runner ends, the log is copied over.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;

use crate::epoch::RunnerKey;
use crate::shim::exit::{self, ExitFile};
use crate::shim::fence::descendants::{Stat, all};
use crate::shim::identity::{LOCK, PROCESS_NAME};
use crate::shim::log;
use crate::shim::wire::Record;

/// The suffix that the kernel appends to the name of an open file that was removed.
const DELETED_SUFFIX: &str = " (deleted)";

/// A moved or restored data directory has an outdated copy of the log. [`link_log`] renames it to this, and puts a symlink in its place.
const COPIED_LOG: &str = "log.copied";

/// The home of the shim `pid`; `None` when the process holds no shim lock, or belongs to another user.
pub(super) fn of_shim(pid: i32) -> Option<PathBuf> {
    let open_files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    open_files.flatten().find_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?;
        let target = PathBuf::from(target.to_str()?.trim_end_matches(DELETED_SUFFIX));
        (target.file_name()? == LOCK).then(|| target.parent().map(Path::to_path_buf)).flatten()
    })
}

/// Whether both paths lead to the same directory.
pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).map(|meta| (meta.dev(), meta.ino())).ok();
    one == other || id(one).is_some_and(|one| id(other) == Some(one))
}

/// Whether an agent is running on the data directory that contains `home`. If so, our data directory is a copy of that one.
pub(super) fn is_supervised(home: &Path) -> bool {
    let Some(root) = home.parent().and_then(Path::parent) else { return false };
    let Ok(lock) = File::open(root.join(crate::data_dir::LOCK)) else { return false };
    rustix::fs::flock(&lock, FlockOperation::NonBlockingLockShared).is_err()
}

/// The pid, runner key and home of each running shim of this user.
pub(super) fn shims() -> Vec<(i32, RunnerKey, PathBuf)> {
    let is_shim = |pid: &i32| {
        Stat::read(*pid).is_some_and(|stat| stat.name.as_bytes() == PROCESS_NAME.to_bytes() && stat.alive())
    };
    let describe = |pid: i32| {
        let home = of_shim(pid)?;
        let key = home.file_name()?.to_str()?.parse().ok()?;
        Some((pid, key, home))
    };
    // `all` lists the ids of all visible processes.
    all().into_iter().filter(is_shim).filter_map(describe).collect()
}

/// Makes the log in `dir` a symlink to the log that the shim writes in `home`.
///
/// # Errors
/// File system errors.
pub(super) fn link_log(dir: &Path, home: &Path) -> io::Result<()> {
    let (local_log, home_log) = (log::dir(dir), log::dir(home));
    if !home_log.is_dir() || fs::read_link(&local_log).is_ok_and(|target| target == home_log) {
        return Ok(());
    }
    match fs::symlink_metadata(&local_log) {
        Ok(meta) if meta.is_symlink() => fs::remove_file(&local_log)?,
        Ok(_) => fs::rename(&local_log, dir.join(COPIED_LOG))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    symlink(home_log, local_log)
}

/// Copies the log and exit record of an ended runner from its shim's home into `dir`, and returns the record. `reported` is the record
/// if the caller already has it. Returns `None` if `dir` links to no home, or if there is no record.
///
/// # Errors
/// File system errors.
pub(super) fn import_files(dir: &Path, reported: Option<&Record>) -> io::Result<Option<Record>> {
    let local_log = log::dir(dir);
    let Ok(home_log) = fs::read_link(&local_log) else { return Ok(None) };
    let record = match reported {
        Some(record) => Some(record.clone()),
        None => home_log.parent().and_then(|home| exit::read(home).ok().flatten()),
    };
    let Some(record) = record else { return Ok(None) };
    let new_log = dir.join("log.new");
    super::adopt::remove_dir(&new_log)?;
    let outdated_log = dir.join(COPIED_LOG);
    if copy_log(&home_log, &new_log).is_ok() {
        fs::remove_file(&local_log)?;
        fs::rename(&new_log, &local_log)?;
        super::adopt::remove_dir(&outdated_log)?;
    } else {
        // The home cannot be read, so the outdated copy of the log is put back.
        super::adopt::remove_dir(&new_log)?;
        fs::remove_file(&local_log)?;
        if outdated_log.exists() {
            fs::rename(&outdated_log, &local_log)?;
        }
    }
    let exit_file = ExitFile::create(dir)?;
    exit_file.write(&record)?;
    exit_file.sync()?;
    Ok(Some(record))
}

fn copy_log(from: &Path, to: &Path) -> io::Result<()> {
    let segments = log::segments(from)?;
    if segments.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    fs::create_dir(to)?;
    // A log is a directory of files, its segments. Each is named by the offset of its first byte of output.
    for offset in segments {
        fs::copy(log::segment_path(from, offset), log::segment_path(to, offset))?;
    }
    Ok(())
}

/// Whether the runner of `dir` has a running shim that writes into another directory.
pub(crate) fn lives_elsewhere(dir: &Path) -> bool {
    shims().iter().any(|(_, _, home)| home.file_name() == dir.file_name() && !is_same(home, dir))
}

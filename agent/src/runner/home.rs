//! Finds where a running shim keeps its files. It keeps writing to the directory that it was started in, even when the data directory
//! has since been moved to another disk, or replaced by a backup. The lock file that it holds open reveals that directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;

use crate::epoch::RunnerKey;
use crate::shim::exit::{self, Reserved};
use crate::shim::fence::descendants::{Stat, all};
use crate::shim::identity::{LOCK, PROCESS_NAME};
use crate::shim::log;
use crate::shim::wire::Record;

/// The suffix that the kernel appends to the name of an open file that was removed.
const REMOVED: &str = " (deleted)";

/// The output up to the copy, while [`follow`] shows what the shim writes.
const COPIED_LOG: &str = "log.copied";

/// The directory that the process keeps locked; `None` when it holds none (any more), or belongs to another user.
pub(super) fn of(pid: i32) -> Option<PathBuf> {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    open.flatten().find_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?;
        let target = PathBuf::from(target.to_str()?.trim_end_matches(REMOVED));
        (target.file_name()? == LOCK).then(|| target.parent().map(Path::to_path_buf)).flatten()
    })
}

/// Whether both names lead to one directory.
pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).map(|meta| (meta.dev(), meta.ino())).ok();
    one == other || id(one).is_some_and(|one| id(other) == Some(one))
}

/// Whether an agent runs on the data directory that `home` is in: then ours is a copy of it.
pub(super) fn is_supervised(home: &Path) -> bool {
    let Some(root) = home.parent().and_then(Path::parent) else { return false };
    let Ok(lock) = File::open(root.join(crate::data_dir::LOCK)) else { return false };
    rustix::fs::flock(&lock, FlockOperation::NonBlockingLockShared).is_err()
}

/// This user's running shims, each with its epoch and its directory.
pub(super) fn shims() -> Vec<(i32, RunnerKey, PathBuf)> {
    let is_shim = |pid: &i32| {
        Stat::read(*pid).is_some_and(|stat| stat.name.as_bytes() == PROCESS_NAME.to_bytes() && stat.alive())
    };
    let named = |pid: i32| {
        let home = of(pid)?;
        let key = home.file_name()?.to_str()?.parse().ok()?;
        Some((pid, key, home))
    };
    all().into_iter().filter(is_shim).filter_map(named).collect()
}

/// Makes the output that a shim writes at `home` visible in `dir`.
///
/// # Errors
/// File system errors.
pub(super) fn follow(dir: &Path, home: &Path) -> io::Result<()> {
    let (shown, written) = (log::dir(dir), log::dir(home));
    if !written.is_dir() || fs::read_link(&shown).is_ok_and(|target| target == written) {
        return Ok(());
    }
    match fs::symlink_metadata(&shown) {
        Ok(meta) if meta.is_symlink() => fs::remove_file(&shown)?,
        Ok(_) => fs::rename(&shown, dir.join(COPIED_LOG))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    symlink(written, shown)
}

/// The runner has ended: brings the files that its shim wrote elsewhere into `dir`. Returns its record, if there is one.
///
/// # Errors
/// File system errors.
pub(super) fn bring(dir: &Path, told: Option<&Record>) -> io::Result<Option<Record>> {
    let shown = log::dir(dir);
    let Ok(written) = fs::read_link(&shown) else { return Ok(None) };
    let record = match told {
        Some(record) => Some(record.clone()),
        None => written.parent().and_then(|home| exit::read(home).ok().flatten()),
    };
    let Some(record) = record else { return Ok(None) };
    let fresh = dir.join("log.new");
    super::adopt::forget(&fresh)?;
    let copied = dir.join(COPIED_LOG);
    if copy(&written, &fresh).is_ok() {
        fs::remove_file(&shown)?;
        fs::rename(&fresh, &shown)?;
        super::adopt::forget(&copied)?;
    } else {
        // The old disk is gone: only the copy remains.
        super::adopt::forget(&fresh)?;
        fs::remove_file(&shown)?;
        if copied.exists() {
            fs::rename(&copied, &shown)?;
        }
    }
    let reserved = Reserved::create(dir)?;
    reserved.write(&record)?;
    reserved.sync()?;
    Ok(Some(record))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let segments = log::segments(from)?;
    if segments.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    fs::create_dir(to)?;
    for first in segments {
        fs::copy(log::segment_path(from, first), log::segment_path(to, first))?;
    }
    Ok(())
}

/// Whether the runner of `dir` has a running shim that writes into another directory.
pub(crate) fn lives_elsewhere(dir: &Path) -> bool {
    shims().iter().any(|(_, _, home)| home.file_name() == dir.file_name() && !is_same(home, dir))
}

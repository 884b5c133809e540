//! Finds the *home* of a running shim: the directory in which the shim writes its files. The host agent starts the shims, and
//! they keep running when the agent exits.
//!
//! Each runner has a directory within the agent's data directory, called `dir` below. Normally `dir` is also the shim's home.
//!
//! If the data directory is moved to another disk or replaced by a backup, a running shim keeps writing to its original
//! directory. The home and `dir` are then two different directories, and the agent finds the home through the lock file that the
//! shim holds open in it. While the runner is running, `dir` gets a symlink to the output log in the home. When the runner ends,
//! the log is copied into `dir`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;
use stratavore_proxy::Life;

use crate::epoch::RunnerKey;
use crate::shim::deadline;
use crate::shim::exit::{self, ExitFile};
use crate::shim::fence::descendants::{Stat, all_pids};
use crate::shim::identity::{LOCK_FILE_NAME, PROCESS_NAME};
use crate::shim::log;
use crate::shim::wire::EpochStatus;

/// The suffix that the kernel appends to the name of an open file that was removed.
const DELETED_SUFFIX: &str = " (deleted)";

/// The name to which [`link_log`] renames the log in `dir`, to make room for the symlink. In a moved or restored data directory,
/// that log is an outdated copy.
const OUTDATED_LOG: &str = "log.copied";

/// The home of the shim with this pid. `None` if the process does not have a shim's lock file open, or if the process belongs to
/// another Unix user.
pub(super) fn find_for_shim(pid: i32) -> Option<PathBuf> {
    let open_files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    open_files.flatten().find_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?;
        let target = PathBuf::from(target.to_str()?.trim_end_matches(DELETED_SUFFIX));
        (target.file_name()? == LOCK_FILE_NAME).then(|| target.parent().map(Path::to_path_buf)).flatten()
    })
}

/// Whether both paths lead to the same directory.
pub(super) fn is_same_dir(left: &Path, right: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).map(|meta| (meta.dev(), meta.ino())).ok();
    left == right || id(left).is_some_and(|left_id| id(right) == Some(left_id))
}

/// Whether some agent is running on the data directory that contains `home`, and so holds that directory's lock.
///
/// The caller asks this about a home outside this agent's data directory. If another agent is running there, the shim belongs to
/// that agent, and this agent's data directory is only a copy.
pub(super) fn is_used_by_an_agent(home: &Path) -> bool {
    let Some(data_dir) = home.parent().and_then(Path::parent) else { return false };
    let Ok(lock) = File::open(data_dir.join(crate::data_dir::LOCK)) else { return false };
    rustix::fs::flock(&lock, FlockOperation::NonBlockingLockShared).is_err()
}

/// The pid, runner key and home of each running shim of this Unix user. A runner key is also the name of the home.
pub(super) fn running_shims() -> Vec<(i32, RunnerKey, PathBuf)> {
    let is_shim = |pid: &i32| {
        Stat::read(*pid)
            .is_some_and(|stat| stat.name.as_bytes() == PROCESS_NAME.to_bytes() && stat.is_alive())
    };
    let describe = |pid: i32| {
        let home = find_for_shim(pid)?;
        let key = home.file_name()?.to_str()?.parse().ok()?;
        Some((pid, key, home))
    };
    all_pids().into_iter().filter(is_shim).filter_map(describe).collect()
}

/// Makes the log in `dir` a symlink to the log that the shim writes in `home`.
pub(super) fn link_log(dir: &Path, home: &Path) -> io::Result<()> {
    let (local_log, home_log) = (log::dir(dir), log::dir(home));
    if !home_log.is_dir() || fs::read_link(&local_log).is_ok_and(|target| target == home_log) {
        return Ok(());
    }
    match fs::symlink_metadata(&local_log) {
        Ok(meta) if meta.is_symlink() => fs::remove_file(&local_log)?,
        Ok(_) => fs::rename(&local_log, dir.join(OUTDATED_LOG))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    symlink(home_log, local_log)
}

/// Copies the output log and the exit record of an ended runner from its shim's home into `dir`, and returns that record. The
/// exit record says how the runner ended. A caller that already has the record passes it as `known_record`; otherwise the record
/// is read from the home. Returns `None` if the log in `dir` is not a symlink into a home, or if there is no record.
pub(super) fn import_files(
    dir: &Path,
    known_record: Option<&EpochStatus>,
) -> io::Result<Option<EpochStatus>> {
    let local_log = log::dir(dir);
    let Ok(home_log) = fs::read_link(&local_log) else { return Ok(None) };
    let record = match known_record {
        Some(record) => Some(record.clone()),
        None => home_log.parent().and_then(|home| exit::read(home).ok().flatten()),
    };
    let Some(record) = record else { return Ok(None) };
    let new_log = dir.join("log.new");
    super::adopt::remove_dir(&new_log)?;
    let outdated_log = dir.join(OUTDATED_LOG);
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
    let segments = log::list_segment_offsets(from)?;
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

/// Whether the runner with this directory may act. A runner that is past its deadline is over, unless its shim has frozen it.
pub(crate) fn read_life(runner_dir: &Path) -> Life {
    if !runner_dir.exists() || matches!(exit::read(runner_dir), Ok(Some(_))) {
        return Life::Over;
    }
    // The shim can freeze or thaw the runner between two reads. In this order, neither makes the runner seem to be over.
    let was_frozen = deadline::is_frozen(runner_dir);
    let has_passed = deadline::has_passed(runner_dir);
    let is_frozen = was_frozen || deadline::is_frozen(runner_dir);
    // If the host agent's data directory was replaced by a copy, the shim keeps writing to the original directory. The deadline
    // in the copy is then out of date, so it is ignored.
    if !(has_passed || is_frozen) || shim_writes_elsewhere(runner_dir) {
        Life::Running
    } else if is_frozen {
        Life::Frozen
    } else {
        Life::Over
    }
}

/// Whether the runner that `dir` belongs to has a running shim whose home is not `dir`.
fn shim_writes_elsewhere(dir: &Path) -> bool {
    running_shims().iter().any(|(_, _, home)| home.file_name() == dir.file_name() && !is_same_dir(home, dir))
}

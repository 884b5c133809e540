//! Keeps a service's data directory usable after root has run a command in it, by giving the new files to the service's user. systemd does
//! not do that, since it checks only the owner of the top directory.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{Dir, Gid, Mode, OFlags, Uid, openat};
use rustix::thread::{capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid};

/// How many directory levels are changed. Runner records lie within them; sessions' work trees lie deeper and must not be
/// changed.
const DEPTH: u32 = 3;

/// Returns the user and group of `file` if this process is root and the file belongs to another user.
fn non_root_owner(file: &Path) -> Option<(u32, u32)> {
    let found = file.symlink_metadata().ok()?;
    (found.uid() != 0 && rustix::process::geteuid().is_root()).then(|| (found.uid(), found.gid()))
}

/// If this process is root, makes every file that it creates from now on belong to the owner of `file`. Changing owners afterwards
/// would not do for a node: it might be killed first, and its database has hard links, which are unsafe to give away.
///
/// Call this before any other thread is started, since Linux keeps user ids for each thread.
///
/// # Errors
/// Fails if the kernel refuses the change, for example in a container without `CAP_SETUID`.
pub fn create_files_as_owner_of(file: &Path) -> io::Result<()> {
    let Some((user, group)) = non_root_owner(file) else { return Ok(()) };
    let root_capabilities = capabilities(None)?;
    set_thread_res_gid(None, Gid::from_raw(group), None)?;
    set_thread_res_uid(None, Uid::from_raw(user), None)?;
    // The new effective user id has switched root's capabilities off. They are still needed: systemd keeps the data directory below
    // `/var/lib/private`, which only root can enter.
    Ok(set_capabilities(None, root_capabilities)?)
}

/// Runs `work`. If this process is root, it then gives root's files in `dir` to the user who owned the file `dir/identity` beforehand.
/// This is for the host agent, which must remain root to start runners under other accounts.
pub fn with_ownership_preserved<T>(dir: &Path, identity: &str, work: impl FnOnce() -> T) -> T {
    let owner = non_root_owner(&dir.join(identity));
    let result = work();
    if let Some(owner) = owner
        && let Err(error) = File::open(dir).and_then(|dir| chown_tree(&dir, owner, DEPTH))
    {
        tracing::warn!(%error, "files in {} may belong to root; give them to user {} with chown -R", dir.display(), owner.0);
    }
    result
}

/// Changes the owner of root's files. It uses descriptors and follows no links, since the service's user can change the directory
/// meanwhile.
fn chown_tree(dir: &File, (user, group): (u32, u32), depth: u32) -> io::Result<()> {
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        if [c".", c".."].contains(&entry.file_name()) {
            continue;
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let Ok(file) = openat(dir, entry.file_name(), flags, Mode::empty()).map(File::from) else { continue };
        let found = file.metadata()?;
        if found.uid() == 0 && (found.is_dir() || (found.is_file() && found.nlink() == 1)) {
            fchown(&file, Some(user), Some(group))?;
        }
        if found.is_dir() && depth > 1 {
            chown_tree(&file, (user, group), depth - 1)?;
        }
    }
    Ok(())
}

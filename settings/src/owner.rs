//! When root works in a service's data directory, the service must be able to read the files that root created. systemd does not ensure
//! that: it only checks the top directory.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{Dir, Mode, OFlags, openat};

/// Databases and runner records are stored no deeper than this. Work trees are, and are not ours to change.
const DEPTH: u32 = 3;

/// Runs `work`, then gives the files that it created in `dir` as root to the previous owner of the file `identity` there.
pub fn keeping<T>(dir: &Path, identity: &str, work: impl FnOnce() -> T) -> T {
    let owner = dir.join(identity).symlink_metadata().ok().map(|found| (found.uid(), found.gid()));
    let done = work();
    if let Some(owner) = owner.filter(|(user, _)| *user != 0 && rustix::process::geteuid().is_root())
        && let Err(error) = File::open(dir).and_then(|dir| give(&dir, owner, DEPTH))
    {
        tracing::warn!(%error, "files in {} may belong to root; give them to user {} with chown -R", dir.display(), owner.0);
    }
    done
}

/// Uses descriptors and follows no links, since the owner can change the directory meanwhile.
fn give(dir: &File, (user, group): (u32, u32), depth: u32) -> io::Result<()> {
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
            give(&file, (user, group), depth - 1)?;
        }
    }
    Ok(())
}

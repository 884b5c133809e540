//! Keeps a service's data directory usable after root has run a command in it, by giving the new files to the service's user. systemd does
//! not do that, since it checks only the owner of the top directory.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{Dir, Mode, OFlags, openat};

/// How many directory levels are changed. Databases and runner records lie within them; sessions' work trees lie deeper and must not be
/// changed.
const DEPTH: u32 = 3;

/// Runs `work`. If this process is root, it then gives root's files in `dir` to the user who owned the file `dir/identity` beforehand.
pub fn with_ownership_preserved<T>(dir: &Path, identity: &str, work: impl FnOnce() -> T) -> T {
    let owner = dir.join(identity).symlink_metadata().ok().map(|found| (found.uid(), found.gid()));
    let result = work();
    if let Some(owner) = owner.filter(|(user, _)| *user != 0 && rustix::process::geteuid().is_root())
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

//! Finds the files that still have their committed bytes, without reading them.
//!
//! Git's index says that a file is unchanged once it is converted, but a checkpoint has it as it is on the disk. Other line endings show in
//! the size. Files with any other conversion are left to be read.

use std::collections::HashSet;

use crate::error::Result;
use crate::git::split_at_nul;
use crate::parallel;
use crate::repository::Repository;
use crate::stat_cache::IndexFile;
use crate::store::Store;
use crate::survey::DiskEntry;

/// Less than this is read sooner than the index.
const FILES_MIN: usize = 50;
const BYTES_MIN: u64 = 8 << 20;
/// Narrows a pathspec to the files with a conversion that can keep their size.
pub(crate) const CONVERTED_FILES: &str = ":(exclude,attr:!filter !ident !working-tree-encoding)";

/// Gives those files below `prefix` their ids for which the repository's index vouches. `files` is sorted by path.
pub(crate) fn identify(
    store: &Store,
    repository: &Repository,
    prefix: &[u8],
    files: &mut [DiskEntry],
) -> Result<()> {
    let start = files.partition_point(|file| file.path[..] < *prefix);
    let below = files[start..].iter_mut().take_while(|file| file.path.starts_with(prefix));
    let unknown = Vec::from_iter(
        below.filter(|file| file.id.is_empty() && file.committed.is_some() && file.stamp.is_some()),
    );
    if unknown.len() < FILES_MIN && unknown.iter().map(|file| file.size).sum::<u64>() < BYTES_MIN {
        return Ok(());
    }
    let Some(index) = IndexFile::read(&repository.git_dir, repository.format) else { return Ok(()) };
    let mut unknown = unknown.into_iter().peekable();
    let mut current = Vec::new();
    index.for_each(|entry| {
        while let Some(file) = unknown.next_if(|file| file.path[prefix.len()..] <= *entry.path) {
            if file.path[prefix.len()..] == *entry.path
                && entry.is_current(&file.stat)
                && let id = entry.id()
                && file.committed.as_ref().is_some_and(|(_, committed)| *committed == id)
            {
                current.push((file, id));
            }
        }
    });
    // With a sparse index, git can write trees.
    let list = repository
        .query("ls-files -z -- .")
        .with_user_config()
        .env("GIT_OBJECT_DIRECTORY", store.dir.join("objects"));
    let (sizes, converted) = parallel::both(
        || store.sizes(current.iter().map(|(_, id)| id)),
        || list.args([CONVERTED_FILES]).run(),
    );
    let Ok(converted) = converted else { return Ok(()) };
    let converted: HashSet<_> = split_at_nul(&converted).collect();
    for ((file, id), size) in current.into_iter().zip(sizes?) {
        if size == Some(file.size) && !converted.contains(&file.path[prefix.len()..]) {
            file.id = id;
        }
    }
    Ok(())
}

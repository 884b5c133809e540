//! A pool of spare runner directories. Each start of a runner needs a directory with a few files in it. The host agent prepares
//! such directories while it is idle, so that a start costs only one rename.

use std::path::{Path, PathBuf};

use tracing::debug;

use crate::runner;
use crate::shim::prepared_dir;

/// How many directories are kept ready. Each takes 20 KiB of disk. If the pool is empty, a starting runner gets a newly created
/// directory.
const DIR_POOL_MAX: usize = 16;

/// The directories that have been prepared in advance.
#[derive(Debug)]
pub(crate) struct DirPool {
    /// The parent of the prepared directories. It is on the same file system as the directories of the runners.
    root: PathBuf,
    ready: Vec<PathBuf>,
    /// How many directories have been created; a new directory is named after this counter.
    created_count: u64,
}

impl DirPool {
    /// Opens an empty pool and removes the directories that an earlier run of the agent left. This never fails, because the agent
    /// must start even on a full disk.
    pub(crate) fn open(root: PathBuf) -> Self {
        if let Err(error) = runner::remove_dir(&root) {
            debug!(%error, "old prepared directories cannot be removed");
        }
        Self { root, ready: Vec::new(), created_count: 0 }
    }

    /// Whether the pool needs another directory.
    pub(crate) fn needs_spare(&self) -> bool {
        self.ready.len() < DIR_POOL_MAX
    }

    /// Prepares one more directory, unless the pool is full. Returns false on failure. A retry can wait, since an empty pool only
    /// slows the next start.
    pub(crate) fn add_spare(&mut self) -> bool {
        if !self.needs_spare() {
            return true;
        }
        self.created_count += 1;
        let dir = self.root.join(self.created_count.to_string());
        match std::fs::create_dir_all(&self.root).and_then(|()| prepared_dir::create(&dir)) {
            Ok(()) => self.ready.push(dir),
            Err(error) => {
                debug!(%error, "cannot prepare a runner directory in advance");
                // If this fails too, the next agent startup removes the incomplete directory.
                drop(runner::remove_dir(&dir));
                return false;
            }
        }
        true
    }

    /// Moves a prepared directory to `destination`. Returns false if the pool is empty, or if `destination` already exists.
    pub(crate) fn move_spare_to(&mut self, destination: &Path) -> bool {
        let Some(dir) = self.ready.pop() else { return false };
        let moved = std::fs::rename(&dir, destination).is_ok();
        if !moved {
            self.ready.push(dir);
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_fills_up_to_its_limit_and_hands_out_each_directory_once() {
        let temp = tempfile::tempdir().unwrap();
        let mut dir_pool = DirPool::open(temp.path().join("pool"));
        assert!(!dir_pool.move_spare_to(&temp.path().join("a")), "nothing is ready");
        for _ in 0..2 * DIR_POOL_MAX {
            assert!(dir_pool.add_spare());
        }
        assert!(!dir_pool.needs_spare());
        for n in 0..DIR_POOL_MAX {
            assert!(dir_pool.move_spare_to(&temp.path().join(n.to_string())));
        }
        assert!(!dir_pool.move_spare_to(&temp.path().join("a")));
        assert_eq!(std::fs::read_dir(temp.path().join("pool")).unwrap().count(), 0);
    }

    #[test]
    fn an_existing_destination_is_not_overwritten() {
        let temp = tempfile::tempdir().unwrap();
        let mut dir_pool = DirPool::open(temp.path().join("pool"));
        assert!(dir_pool.add_spare());
        let used = temp.path().join("used");
        std::fs::create_dir(&used).unwrap();
        std::fs::write(used.join("exit"), "ended").unwrap();
        assert!(!dir_pool.move_spare_to(&used));
        assert_eq!(std::fs::read(used.join("exit")).unwrap(), b"ended");
        assert!(
            dir_pool.move_spare_to(&temp.path().join("new")),
            "the prepared directory is still in the pool"
        );
    }

    #[test]
    fn leftovers_of_an_earlier_agent_are_removed() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(temp.path().join("pool/1/log")).unwrap();
        DirPool::open(temp.path().join("pool"));
        assert!(!temp.path().join("pool/1").exists());
    }
}

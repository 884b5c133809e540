//! A pool of spare runner directories. Each start of a runner needs a directory with a few files in it. The agent creates these while it
//! is idle, so that a start costs only one rename.

use std::path::{Path, PathBuf};

use tracing::debug;

use crate::runner;
use crate::shim::prepared_dir;

/// How many directories are kept ready, at 20 KiB of disk each. In a larger burst of starts the rest create their own files.
const DIR_POOL_MAX: usize = 16;

/// The directories that have been prepared in advance.
#[derive(Debug)]
pub(crate) struct DirPool {
    /// The parent of the prepared directories. It is on the same file system as the directories of the runners.
    root: PathBuf,
    ready: Vec<PathBuf>,
    /// How many directories have been created; the count is used as the name of the next.
    created: u64,
}

impl DirPool {
    /// Opens an empty pool and removes an earlier agent's leftovers. It never fails, because the agent must start even on a full disk.
    pub(crate) fn open(root: PathBuf) -> Self {
        if let Err(error) = runner::remove_dir(&root) {
            debug!(%error, "old prepared directories cannot be removed");
        }
        Self { root, ready: Vec::new(), created: 0 }
    }

    /// Whether the pool needs another directory.
    pub(crate) fn is_low(&self) -> bool {
        self.ready.len() < DIR_POOL_MAX
    }

    /// Prepares one more directory. Returns false on failure. A retry can wait, since an empty pool only slows the next start.
    pub(crate) fn fill(&mut self) -> bool {
        if !self.is_low() {
            return true;
        }
        self.created += 1;
        let dir = self.root.join(self.created.to_string());
        match std::fs::create_dir_all(&self.root).and_then(|()| prepared_dir::make(&dir)) {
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

    /// Moves a prepared directory to `to`; false when there is none, or when `to` already exists.
    pub(crate) fn take(&mut self, to: &Path) -> bool {
        let Some(dir) = self.ready.pop() else { return false };
        let moved = std::fs::rename(&dir, to).is_ok();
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
        let mut dir_pool = DirPool::open(temp.path().join("stock"));
        assert!(!dir_pool.take(&temp.path().join("a")), "nothing is ready");
        for _ in 0..2 * DIR_POOL_MAX {
            assert!(dir_pool.fill());
        }
        assert!(!dir_pool.is_low());
        for n in 0..DIR_POOL_MAX {
            assert!(dir_pool.take(&temp.path().join(n.to_string())));
        }
        assert!(!dir_pool.take(&temp.path().join("a")));
        assert_eq!(std::fs::read_dir(temp.path().join("stock")).unwrap().count(), 0);
    }

    #[test]
    fn an_existing_destination_is_not_overwritten() {
        let temp = tempfile::tempdir().unwrap();
        let mut dir_pool = DirPool::open(temp.path().join("stock"));
        assert!(dir_pool.fill());
        let used = temp.path().join("used");
        std::fs::create_dir(&used).unwrap();
        std::fs::write(used.join("exit"), "ended").unwrap();
        assert!(!dir_pool.take(&used));
        assert_eq!(std::fs::read(used.join("exit")).unwrap(), b"ended");
        assert!(dir_pool.take(&temp.path().join("new")), "it is still there");
    }

    #[test]
    fn leftovers_of_an_earlier_agent_are_removed() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(temp.path().join("stock/1/log")).unwrap();
        DirPool::open(temp.path().join("stock"));
        assert!(!temp.path().join("stock/1").exists());
    }
}

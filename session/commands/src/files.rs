//! Access to a work tree.

use std::path::{Component, Path, PathBuf};

/// The files of a work tree, and the environment in which its commands run. All paths are absolute.
pub trait Files {
    fn top(&self) -> &Path;

    /// Returns `None` for a file that is missing, too large or outside the tree.
    fn read(&self, path: &Path) -> Option<String>;

    fn is_file(&self, path: &Path) -> bool;

    /// The names in a directory, in ascending order.
    fn entries(&self, dir: &Path) -> Vec<String>;

    fn has_variable(&self, name: &str) -> bool;
}

/// Resolves `.` and `..` without following links.
pub fn join(dir: &Path, path: impl AsRef<Path>) -> PathBuf {
    let mut joined = PathBuf::new();
    for component in dir.join(path).components() {
        if component == Component::ParentDir {
            joined.pop();
        } else {
            joined.push(component);
        }
    }
    joined
}

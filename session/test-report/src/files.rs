//! Reads untrusted files.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use stratavore_commands::Files;
pub(crate) use stratavore_commands::join;

const SOURCE_BYTES_MAX: usize = 1 << 20;
const O_NONBLOCK: i32 = if cfg!(target_os = "linux") { 0o4000 } else { 4 };

/// Does not block, since the file could have been replaced by a FIFO.
pub(crate) fn open(path: &Path) -> Option<File> {
    File::options().read(true).custom_flags(O_NONBLOCK).open(path).ok()
}

/// Reads a regular file of at most `limit` bytes.
pub(crate) fn read(path: &Path, limit: usize) -> Option<Vec<u8>> {
    let size = path.metadata().ok().filter(|file| file.is_file() && file.len() <= limit as u64)?.len();
    let file = open(path)?;
    let mut bytes = Vec::with_capacity(size as usize);
    file.take(limit as u64 + 1).read_to_end(&mut bytes).ok()?;
    (bytes.len() <= limit).then_some(bytes)
}

/// The scripts and settings in a work tree.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tree<'a> {
    pub top: &'a Path,
}

impl Tree<'_> {
    /// Reads a file, unless it is outside the tree.
    pub(crate) fn read(self, path: &Path) -> Option<String> {
        let top = self.top.canonicalize().ok()?;
        let path = path.canonicalize().ok().filter(|path| path.starts_with(top))?;
        Some(
            String::from_utf8_lossy(&read(&path, SOURCE_BYTES_MAX)?)
                .trim_start_matches('\u{feff}')
                .to_owned(),
        )
    }

    /// `dir` and its parents within the tree.
    pub(crate) fn ancestors(self, dir: &Path) -> impl Iterator<Item = &Path> {
        let count = dir.ancestors().take_while(|dir| dir.starts_with(self.top)).count();
        dir.ancestors().take(count)
    }

    /// Joins the files in `dir` and its parents whose names begin with one of `prefixes`.
    pub(crate) fn settings(self, dir: &Path, prefixes: &[&str]) -> String {
        self.files_named(dir, |name| crate::text::starts_with_any(name, prefixes))
    }

    /// Joins the files in `dir` and its parents whose names are wanted.
    pub(crate) fn files_named(self, dir: &Path, is_wanted: impl Fn(&str) -> bool) -> String {
        let entries = self.ancestors(dir).filter_map(|dir| dir.read_dir().ok()).flatten().flatten();
        let files = entries.filter(|entry| is_wanted(&entry.file_name().to_string_lossy()));
        files.take(32).filter_map(|entry| Some(self.read(&entry.path())? + "\n")).collect()
    }

    /// The nearest `package.json`, and its directory.
    pub(crate) fn package(self, dir: &Path) -> Option<(PathBuf, serde_json::Value)> {
        let dir = self.ancestors(dir).find(|dir| dir.join("package.json").exists())?;
        Some((dir.to_owned(), serde_json::from_str(&self.read(&dir.join("package.json"))?).ok()?))
    }
}

impl Files for Tree<'_> {
    fn top(&self) -> &Path {
        self.top
    }

    fn read(&self, path: &Path) -> Option<String> {
        Tree::read(*self, path)
    }

    fn is_file(&self, path: &Path) -> bool {
        path.is_file()
    }

    fn entries(&self, dir: &Path) -> Vec<String> {
        let entries = dir.read_dir().into_iter().flatten().flatten().filter(|_| dir.starts_with(self.top));
        let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        names
    }

    fn has_variable(&self, name: &str) -> bool {
        std::env::var_os(name).is_some()
    }
}

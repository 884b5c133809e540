//! Finds JUnit and coverage files, and tells new ones from those of an earlier run.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern};

use crate::report::Builder;
use crate::{Doubt, Listing, Report, files, junit, text};

const ENTRIES_MAX: usize = 200_000;
const TOTAL_BYTES_MAX: u64 = 256 << 20;

/// Changes whenever a file is written, even if its modification time is restored.
#[derive(Debug, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: u64,
    changed: (i64, i64),
}

/// The report files that exist at one moment.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    files: BTreeMap<PathBuf, Stamp>,
    doubt: Option<Doubt>,
    visited: usize,
}

pub(crate) fn matches(pattern: &Pattern, path: &Path) -> bool {
    pattern.matches_path_with(path, MatchOptions { require_literal_separator: true, ..MatchOptions::new() })
}

pub(crate) fn files_under(dir: &Path) -> Vec<PathBuf> {
    Snapshot::default().walk(dir, usize::MAX, |_| true)
}

impl Snapshot {
    pub(crate) fn of_globs(dir: &Path, globs: &[String]) -> Self {
        let mut snapshot = Self::default();
        for glob in globs {
            let found = snapshot.expand(dir, glob);
            if found.is_empty() {
                snapshot.doubt.get_or_insert(Doubt::MissingFile);
            }
            found.into_iter().for_each(|path| snapshot.add(path));
        }
        snapshot
    }

    /// Finds the files of Maven and Gradle, without walking through sources or compiled classes.
    pub(crate) fn of_java(dir: &Path) -> Self {
        let mut snapshot = Self::default();
        let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let is_reports =
            |path: &Path| text::is_in(&name(path), "surefire-reports failsafe-reports test-results");
        let found = snapshot.walk(dir, 9, |path| {
            let is_output = path
                .parent()
                .is_some_and(|parent| parent != dir && text::is_in(&name(parent), "target build"));
            if is_output { is_reports(path) } else { name(path) != "src" && !name(path).starts_with('.') }
        });
        for path in found {
            if name(&path).starts_with("TEST-")
                && name(&path).ends_with(".xml")
                && path.ancestors().take(3).any(is_reports)
                && !path.parent().is_some_and(|dir| dir.ends_with("junitreports"))
            {
                snapshot.add(path);
            }
        }
        snapshot
    }

    /// The files below `dir` for which `is_wanted` holds, in the directories that it `enters`.
    pub(crate) fn of_matching(
        dir: &Path,
        enters: impl Fn(&Path) -> bool,
        is_wanted: impl Fn(&Path) -> bool,
    ) -> Self {
        let mut snapshot = Self::default();
        let found = snapshot.walk(dir, usize::MAX, enters);
        found.into_iter().filter(|path| is_wanted(path)).for_each(|path| snapshot.add(path));
        snapshot
    }

    /// Each file with its size, and whether it was written since `before`.
    pub(crate) fn compared_with<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (&'a Path, u64, bool)> {
        self.files
            .iter()
            .map(|(path, stamp)| (path.as_path(), stamp.size, before.files.get(path) != Some(stamp)))
    }

    fn expand(&mut self, dir: &Path, glob: &str) -> Vec<PathBuf> {
        let Some(wildcard) = glob.find(['*', '?', '[']) else {
            return Some(files::join(dir, glob)).filter(|path| path.exists()).into_iter().collect();
        };
        let (base, rest) = glob.split_at(glob[..wildcard].rfind('/').map_or(0, |slash| slash + 1));
        let Ok(pattern) = Pattern::new(rest) else { return Vec::new() };
        let base = files::join(dir, base);
        let depth = if rest.contains("**") { usize::MAX } else { rest.matches('/').count() };
        let mut found = self.walk(&base, depth, |_| true);
        found.retain(|path| path.strip_prefix(&base).is_ok_and(|path| matches(&pattern, path)));
        found
    }

    /// Lists files without following links, which could form a loop.
    fn walk(&mut self, root: &Path, depth: usize, enters: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut pending = vec![(root.to_owned(), depth)];
        while let Some((dir, depth)) = pending.pop() {
            for entry in dir.read_dir().into_iter().flatten().flatten() {
                self.visited += 1;
                if self.visited > ENTRIES_MAX {
                    self.doubt = Some(Doubt::TooLarge);
                    return found;
                }
                let path = entry.path();
                if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    found.push(path);
                } else if depth > 0
                    && !path.ends_with(".git")
                    && !path.ends_with("node_modules")
                    && enters(&path)
                {
                    pending.push((path, depth - 1));
                }
            }
        }
        found
    }

    fn add(&mut self, path: PathBuf) {
        match path.symlink_metadata() {
            Ok(file) if file.is_file() => {
                self.files.insert(
                    path,
                    Stamp { inode: file.ino(), size: file.len(), changed: (file.ctime(), file.ctime_nsec()) },
                );
            }
            _ => self.doubt = Some(Doubt::MalformedFile),
        }
    }

    pub(crate) fn has_new_files(&self, before: &Self) -> bool {
        self.files.iter().any(|(path, stamp)| before.files.get(path) != Some(stamp))
    }

    /// Reads the files that were written since `before`. Any other file causes the doubt `if_stale`.
    pub(crate) fn read(self, before: &Self, if_stale: Option<&Doubt>) -> Report {
        let unread = |doubt| Report { doubt, listing: Listing::Failures, ..Report::default() };
        let mut merged = Builder::default();
        let mut bytes = 0_u64;
        for (path, stamp) in &self.files {
            bytes = bytes.saturating_add(stamp.size);
            merged.merge(if before.files.get(path) == Some(stamp) {
                unread(if_stale.cloned())
            } else if bytes > TOTAL_BYTES_MAX || stamp.size > junit::BYTES_MAX as u64 {
                unread(Some(Doubt::TooLarge))
            } else {
                junit::from_junit(&files::read(path, junit::BYTES_MAX).unwrap_or_default())
            });
        }
        if let Some(doubt) =
            self.doubt.or_else(|| before.doubt.clone().filter(|doubt| *doubt == Doubt::TooLarge))
        {
            merged.merge(unread(Some(doubt)));
        }
        merged.report
    }
}

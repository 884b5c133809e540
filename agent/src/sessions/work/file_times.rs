//! Notices the files that checks write.

use std::collections::BTreeSet;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::git::Git;

/// The files of a tree that git does not ignore, each with the time of its last change.
pub(super) struct Files<'a> {
    top: &'a Path,
    times: Vec<(PathBuf, Option<SystemTime>)>,
}

impl<'a> Files<'a> {
    pub(super) fn of(top: &'a Path) -> Self {
        let mut paths = Git(top).paths("ls-files -zco --exclude-standard", &[]).unwrap_or_else(|_| walk(top));
        paths.retain(|path| !stratavore_checkpoint::is_cache(path));
        let mut files = Self { top, times: paths.into_iter().map(|path| (path, None)).collect() };
        files.take_changed();
        files
    }

    pub(super) fn digest(mut self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.times.sort();
        self.times.hash(&mut hasher);
        hasher.finish()
    }

    /// Whether any file was added, removed, or written with other content than git has for it.
    pub(super) fn have_changed(&self) -> bool {
        let now = Self::of(self.top).times;
        if now == self.times {
            return false;
        }
        let Ok(differing) = Git(self.top).paths("ls-files -zmo --exclude-standard", &[]) else { return true };
        let differing = BTreeSet::from_iter(differing);
        let is_staged = Git(self.top).run("diff --cached --quiet", &[]).is_err();
        let mut pairs = now.iter().zip(&self.times);
        is_staged
            || now.len() != self.times.len()
            || pairs.any(|(new, old)| new.0 != old.0 || (new.1 != old.1 && differing.contains(&new.0)))
    }

    /// Those that were written or removed since the last call.
    pub(super) fn take_changed(&mut self) -> Vec<PathBuf> {
        let mut changed = Vec::new();
        for (path, known) in &mut self.times {
            let file = self.top.join(&path).symlink_metadata().ok().filter(|found| !found.is_dir());
            let time = file.and_then(|file| file.modified().ok());
            changed.extend((std::mem::replace(known, time) != time).then(|| path.clone()));
        }
        changed
    }
}

/// For a tree without a repository. Nothing says there what is a product of the build, so the usual folders for those are left out.
pub(super) fn walk(top: &Path) -> Vec<PathBuf> {
    const PRODUCTS: [&str; 5] = ["node_modules", "target", "build", "dist", "__pycache__"];
    let mut files = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(top.join(&folder)).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                files.push(folder.join(name));
            } else if name.to_str().is_none_or(|name| !name.starts_with('.') && !PRODUCTS.contains(&name)) {
                folders.push(folder.join(name));
            }
        }
    }
    files
}

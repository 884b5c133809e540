//! Finds the file of the work tree that a path in a coverage report stands for.

use std::path::{Path, PathBuf};

use super::formats::Format;
use crate::files::{self, Tree};

pub(super) struct Resolver {
    /// The root of the work tree, as given and without links.
    tops: [PathBuf; 2],
    /// What a relative path may be relative to, the likeliest first.
    bases: Vec<PathBuf>,
    /// The names of Go modules, each with its directory.
    modules: Vec<(String, PathBuf)>,
    format: Format,
}

impl Resolver {
    /// The check has run in `dir`. A package of a monorepo writes its `report` below its own directory.
    pub(super) fn new(top: &Path, dir: &Path, report: &Path, format: Format) -> Self {
        let tree = Tree { top };
        let above_report = tree.ancestors(report).skip(1);
        let bases = Vec::from_iter(above_report.chain([dir]).map(Path::to_owned));
        let module = |base: &PathBuf| {
            let text = tree.read(&base.join("go.mod"))?;
            let name = text.lines().find_map(|line| line.trim().strip_prefix("module "))?;
            Some((format!("{}/", name.split_whitespace().next()?.trim_matches('"')), base.clone()))
        };
        Self {
            tops: [top.to_owned(), top.canonicalize().unwrap_or_else(|_| top.to_owned())],
            modules: bases.iter().filter(|_| format == Format::Go).filter_map(module).collect(),
            bases,
            format,
        }
    }

    fn existing(&self, path: &Path) -> Option<String> {
        let inside = self.tops.iter().find_map(|top| path.strip_prefix(top).ok())?;
        path.is_file().then(|| inside.to_string_lossy().into_owned())
    }

    fn below_bases(&self, path: &Path) -> Option<String> {
        self.bases.iter().find_map(|base| self.existing(&files::join(base, path)))
    }

    /// The files that `path` can mean, relative to the work tree. There are several if it exists below several `roots`.
    pub(super) fn resolve(&self, path: &str, roots: &[String]) -> Vec<String> {
        let path = path.replace('\\', "/");
        if self.format == Format::Go && !path.starts_with('/') {
            let in_module =
                |(name, dir): &(String, PathBuf)| self.existing(&files::join(dir, path.strip_prefix(name)?));
            // The other modules of a Go workspace are usually named like their directories.
            let by_suffix = || {
                let mut suffixes = path.match_indices('/').map(|(slash, _)| &path[slash + 1..]);
                suffixes
                    .find_map(|suffix| self.below_bases(Path::new(suffix)).filter(|_| suffix.contains('/')))
            };
            return Vec::from_iter(self.modules.iter().find_map(in_module).or_else(by_suffix));
        }
        let mut found =
            Vec::from_iter(roots.iter().filter_map(|root| self.below_bases(&Path::new(root).join(&path))));
        found.sort();
        found.dedup();
        if roots.is_empty() {
            found.extend(self.below_bases(Path::new(&path)));
        }
        found
    }
}

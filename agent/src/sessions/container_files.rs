//! The job that reads the files which describe a session's container.

use std::io;
use std::path::{Path, PathBuf};

use super::Error;
use super::work::Git;
use crate::isolation::devcontainer::{self, Source};

/// Reads them from the `trusted` commit, or without one from the tree.
pub(super) fn container_files(tree: PathBuf, trusted: Option<String>) -> Result<devcontainer::Files, Error> {
    // Invalid settings are reported with the setup.
    let chosen = super::terms::settings(tree.clone(), trusted.clone(), None)
        .ok()
        .and_then(|settings| settings.devcontainer);
    let files = match trusted {
        Some(id) => devcontainer::read_files(&Commit { git: Git(&tree), id }, chosen),
        None => devcontainer::read_files(&tree, chosen),
    };
    files.map_err(|error| {
        Error::Failed(format!("{error}; next: correct that and launch again, or add --image REF"))
    })
}

struct Commit<'a> {
    git: Git<'a>,
    id: String,
}

impl Source for Commit<'_> {
    fn text(&self, path: &str) -> io::Result<Option<String>> {
        let content = self.git.file(&self.id, path)?.ok_or(io::ErrorKind::NotFound)?;
        Ok(Some(String::from_utf8_lossy(&content).trim_start_matches('\u{feff}').into()))
    }

    fn files_below(&self, dir: &str) -> io::Result<Vec<String>> {
        Ok(self
            .git
            .run("ls-tree -rz --name-only", &[&self.id, "--", dir])?
            .split_terminator('\0')
            .map(Into::into)
            .collect())
    }

    fn show_to_compose(&self, dir: &Path) -> io::Result<()> {
        let is_for_compose =
            |path: &String| path.ends_with(".yml") || path.ends_with(".yaml") || path.contains(".env");
        for path in self.files_below(".")?.into_iter().filter(is_for_compose) {
            if let Some(file) = super::session_dir::join_inside(dir, &path) {
                std::fs::create_dir_all(file.with_file_name(""))?;
                std::fs::write(file, self.git.file(&self.id, &path)?.unwrap_or_default())?;
            }
        }
        Ok(())
    }
}

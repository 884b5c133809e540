//! Where an upgrade keeps its backup. The file has all secrets, so by default each upgrade replaces the last one's.

use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::app::App;
use crate::context::contexts_file;
use crate::errors::{Exit, Failure, Result};
use crate::view;

#[derive(Debug)]
pub(crate) enum Backup {
    Named(PathBuf),
    /// It is written in `staging`, and replaces `target` only when it is whole.
    Latest {
        staging: TempDir,
        target: PathBuf,
        cluster: String,
    },
}

/// An upgrade that is continued must not replace the only backup that the earlier release has written.
#[derive(Debug, Clone, Copy)]
pub(super) enum Moment {
    Before,
    During,
}

impl Backup {
    pub(super) fn prepare(app: &App, cluster: &str, moment: Moment, named: Option<&Path>) -> Result<Self> {
        if let Some(file) = named {
            return Ok(Self::Named(file.to_owned()));
        }
        let directory = contexts_file(&app.globals)?.with_file_name("backups");
        let staging = std::fs::create_dir_all(&directory)
            .and_then(|()| tempfile::tempdir_in(&directory))
            .map_err(|error| unwritable(&directory, &error))?;
        Ok(Self::Latest {
            staging,
            target: directory.join(match moment {
                Moment::Before => format!("{cluster}-before-upgrade.backup"),
                Moment::During => format!("{cluster}-during-upgrade.backup"),
            }),
            cluster: cluster.to_owned(),
        })
    }

    /// The file to write.
    pub(crate) fn file(&self) -> PathBuf {
        match self {
            Self::Named(file) => file.clone(),
            Self::Latest { staging, .. } => staging.path().join("backup"),
        }
    }

    /// Puts the written file in its place, and tells the person.
    pub(crate) fn finish(self) -> Result<()> {
        let (Self::Named(target) | Self::Latest { target, .. }) = &self;
        std::fs::rename(self.file(), target).map_err(|error| unwritable(target, &error))?;
        view::print_message(&format!(
            "backup: {}; it contains the cluster's private CA key",
            target.display()
        ));
        if let Self::Latest { cluster, .. } = &self {
            view::print_message("each upgrade replaces that file; --backup FILE keeps one");
            let mut entries = target.with_file_name("").read_dir().into_iter().flatten().flatten();
            if entries.any(|entry| {
                entry.path() != *target && entry.file_name().to_string_lossy().starts_with(cluster)
            }) {
                view::print_message(
                    "earlier backups beside it are not encrypted either; delete those that you do not need",
                );
            }
        }
        Ok(())
    }
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Generic, format!("cannot write {}", path.display()))
        .cause(error.to_string())
        .advise("give --backup FILE")
}

//! Where an upgrade keeps its backup. The file has all secrets, so by default each upgrade replaces the last one's, and
//! `cluster finalize` offers to delete it.

use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::app::App;
use crate::context::contexts_file;
use crate::errors::{Exit, Failure, Result};
use crate::term::prompt::{Usually, offer};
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
        let directory = directory(app)?;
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
            "backup: {}; it is not encrypted, and has the CA's key and all secrets",
            target.display()
        ));
        if let Self::Latest { cluster, .. } = &self {
            view::print_message("each upgrade replaces that file; --backup FILE keeps one");
            if backups_in(&target.with_file_name(""), cluster).iter().any(|file| file != target) {
                view::print_message(
                    "earlier backups beside it are not encrypted either; delete those that you do not need",
                );
            }
        }
        Ok(())
    }
}

fn directory(app: &App) -> Result<PathBuf> {
    Ok(contexts_file(&app.globals)?.with_file_name("backups"))
}

fn backups_in(directory: &Path, cluster: &str) -> Vec<PathBuf> {
    let is_backup = |name: &str| name.starts_with(&format!("{cluster}-")) && name.ends_with(".backup");
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let backups = entries.filter(|entry| is_backup(&entry.file_name().to_string_lossy()));
    let mut files = Vec::from_iter(backups.map(|entry| entry.path()));
    files.sort();
    files
}

/// Offers to delete the backups that upgrades of the selected cluster have left, and says how to delete those that stay.
pub(crate) fn offer_removal(app: &App) -> Result<()> {
    // Without a place for contexts, no upgrade has left a backup.
    let Ok(directory) = directory(app) else { return Ok(()) };
    for file in backups_in(&directory, &app.target()?.context.cluster_id) {
        let name = file.to_string_lossy();
        view::print_message(&format!(
            "the upgrade's backup {name} is not encrypted, and has the CA's key and all secrets"
        ));
        if !offer(app, "Delete it? It is the only way back to the earlier release.", Usually::No)? {
            let quoted = shlex::try_quote(&name).unwrap_or_default();
            view::print_message(&format!("to delete it, run: rm {quoted}"));
        } else if let Err(error) = std::fs::remove_file(&file) {
            view::print_message(&format!("warning: it cannot be deleted: {error}"));
        }
    }
    Ok(())
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Generic, format!("cannot write {}", path.display()))
        .cause(error.to_string())
        .advise("give --backup FILE")
}

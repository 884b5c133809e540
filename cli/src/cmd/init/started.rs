//! Remembers the setup task that `init` has started, so that the next `init` can take its result after a Ctrl-C.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use sha2::{Digest, Sha256};
use stratavore_proto::v1::Session;

use super::setup::Setup;
use crate::cmd::shared::repository::Repository;
use crate::errors::{Exit, Result};
use crate::session::{self, failed_to};

pub(super) struct Started {
    file: PathBuf,
    /// Of the files and options of this `init`.
    digest: String,
}

pub(super) enum Earlier {
    None,
    /// It has the same files and options.
    Same(Session),
    Other(Session),
}

impl Started {
    pub(super) fn of(setup: &Setup<'_>, repository: &Repository) -> Result<Self> {
        let status = repository.list_with_git(&[
            "--no-optional-locks",
            "status",
            "--porcelain",
            "-z",
            "--no-renames",
            "--untracked-files=all",
        ])?;
        let with_stamp = |line: &String| {
            let found = repository.root.join(line.get(3..).unwrap_or_default()).symlink_metadata().ok();
            (line.clone(), found.map(|file| (file.len(), file.ctime(), file.ctime_nsec())))
        };
        let uncommitted = Vec::from_iter(status.iter().map(with_stamp));
        // A script that is told to add `--yes` gets the same result, although it may then use the coding agent.
        let Setup { project, level, order, files, args, .. } = setup;
        let options =
            (args.repair, args.no_repair, args.repair_limit, args.record_failures, &args.allow, &args.waive);
        let all = (project, level, &order.workspace_lines, files, options, head(repository), uncommitted);
        let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(format!("{all:?}")));
        Ok(Self { file: super::files::git_dir(repository)?.join("stratavore-setup"), digest })
    }

    pub(super) async fn earlier(&self, setup: &Setup<'_>) -> Result<Earlier> {
        let record = fs::read_to_string(&self.file).unwrap_or_default();
        let Some((id, digest)) = record.trim().split_once(' ') else { return Ok(Earlier::None) };
        match session::get(setup.app, id).await {
            Ok(task) if digest == self.digest => Ok(Earlier::Same(task)),
            Ok(task) => Ok(Earlier::Other(task)),
            Err(failure) if failure.exit_status() == Exit::NotFound => Ok(Earlier::None),
            Err(failure) => Err(failure),
        }
    }

    pub(super) fn remember(&self, task: &Session) -> Result<()> {
        fs::write(&self.file, format!("{} {}\n", task.id, self.digest))
            .map_err(failed_to(format!("write {}", self.file.display())))
    }

    pub(super) fn forget(&self) {
        fs::remove_file(&self.file).ok();
    }
}

/// `None` before the first commit.
pub(super) fn head(repository: &Repository) -> Option<String> {
    Some(repository.list_with_git(&["rev-parse", "--verify", "HEAD"]).ok()?.concat().trim().into())
}

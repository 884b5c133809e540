//! The crate's errors, with messages for the user.

use std::io;
use std::path::{Path, PathBuf};

pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation on a checkpoint failed. Each message names the cause and the next step.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("checkpoints need the program git, which is not on the PATH; install git 2.39 or newer")]
    NoGit,
    #[error("{} is not in a git repository; go to one, or run `git init` there", path.display())]
    NoRepository { path: PathBuf },
    #[error("{} is a bare repository and has no files to work on; use a clone of it", path.display())]
    Bare { path: PathBuf },
    #[error("the disk is full at {}; make room there, stored checkpoints are not harmed", path.display())]
    DiskFull { path: PathBuf },
    #[error("cannot use {}: {cause}; check the path and its permissions", path.display())]
    File { path: PathBuf, cause: io::Error },
    #[error("`git {command}` failed in {}: {stderr_text}; fix that and try again", path.display())]
    Git { command: String, path: PathBuf, stderr_text: String },
    #[error("`git {command}` timed out in {}; look for a hung disk, or a pipe in place of a file", path.display())]
    Stuck { command: String, path: PathBuf },
    /// After this error, [`crate::Vault::missing`] lists the packs to fetch.
    #[error("pack {name} of the checkpoint is not on this machine, or arrived damaged; fetch it again")]
    MissingPack { name: String },
    #[error("the checkpoint cannot be used: {why}; use an earlier one")]
    Damaged { why: String },
    #[error("{} already exists and is not empty; choose another directory", path.display())]
    Occupied { path: PathBuf },
    #[error("cannot set the branch {branch}: {why}; choose another name for it")]
    Branch { branch: String, why: &'static str },
    #[error(
        "the session's commits are in another object format; pull into a repository made by `git init --object-format={format}`"
    )]
    Format { format: &'static str },
    #[error("{} cannot be used: {why}; correct it, as in `workspace: {{carry: [.env], setup: npm ci}}`", path.display())]
    Settings { path: PathBuf, why: String },
}

pub(crate) fn damaged(why: impl Into<String>) -> Error {
    Error::Damaged { why: why.into() }
}

/// Adds the path to an I/O error.
pub(crate) trait At<T> {
    fn at(self, path: &Path) -> Result<T>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, path: &Path) -> Result<T> {
        self.map_err(|cause| match cause.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Error::DiskFull { path: path.into() }
            }
            _ => Error::File { path: path.into(), cause },
        })
    }
}

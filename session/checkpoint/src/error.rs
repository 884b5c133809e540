//! The crate's errors, with messages for the user. A checkpoint is stored and transferred as git pack files (packs).

use std::io;
use std::path::{Path, PathBuf};

pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation on a checkpoint failed. Each message names the cause and the next step.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The text says why a task's files cannot be compared with its base.
    #[error("{0}")]
    Incomparable(&'static str),
    #[error("checkpoints need the program git, which is not on the PATH; install git 2.39 or newer")]
    NoGit,
    #[error("git {found} is too old for trial merges; install git 2.39 or newer")]
    OldGit { found: String },
    #[error("{} is not in a git repository; change to a repository, or run `git init` in that directory", path.display())]
    NoRepository { path: PathBuf },
    #[error("{} is a bare repository and has no files to work on; use a clone of it", path.display())]
    BareRepository { path: PathBuf },
    #[error("the disk is full at {}; free some space there (the stored checkpoints are intact)", path.display())]
    DiskFull { path: PathBuf },
    #[error("cannot use {}: {cause}; check the path and its permissions", path.display())]
    File { path: PathBuf, cause: io::Error },
    #[error("`git {command}` failed in {}: {stderr_text}; fix that and try again", path.display())]
    Git { command: String, path: PathBuf, stderr_text: String },
    #[error("`git {command}` timed out in {}; check whether the disk hangs, or a file there is a named pipe", path.display())]
    GitTimedOut { command: String, path: PathBuf },
    /// After this error, [`crate::Vault::missing_packs`] lists the packs to fetch.
    #[error("pack {name} of the checkpoint is not on this machine, or arrived damaged; fetch it again")]
    MissingPack { name: String },
    #[error("the checkpoint cannot be used: {why}; use an earlier one")]
    Damaged { why: String },
    #[error("{} already exists and is not empty; choose another directory", path.display())]
    DirectoryNotEmpty { path: PathBuf },
    #[error("cannot set the branch {branch}: {why}")]
    CannotSetBranch { branch: String, why: &'static str },
    #[error("cannot set the branch {branch}: it is checked out, and {obstacle}")]
    BranchCheckedOut { branch: String, obstacle: CheckoutObstacle },
    #[error(
        "the session's commits are in another object format than this repository's; pull into a repository made by \
         `git init --object-format={format}`"
    )]
    ObjectFormatMismatch { format: &'static str },
    #[error("{url} cannot be reached ({why})")]
    RemoteAway { url: String, why: String },
    #[error("{url} refuses the login, or does not exist ({why})")]
    RemoteRefuses { url: String, why: String },
    #[error(
        "{url} has the branch {branch}, but git does not fetch it; check whether `git clone` gets that branch"
    )]
    BranchNotFetched { url: String, branch: String },
    #[error("the submodule {path} cannot follow the merge, because {why}")]
    SubmoduleCannotFollow { path: String, why: &'static str },
    #[error("the push to {branch} is refused ({why}); check the repository's rules for that branch")]
    PushRefused { branch: String, why: String },
    /// `answer` is in GitHub's words.
    #[error("the push to {branch} is refused ({answer}); let the login change workflows")]
    WorkflowRefused { branch: String, answer: String, cause: crate::WorkflowRefusal },
    #[error("the branch {branch}, or the node's copy of it, has changed since the work was examined")]
    PushOutdated { branch: String },
    #[error(
        "the work has new Git LFS files, and the leading node cannot upload them; install git-lfs on every node"
    )]
    NoGitLfs,
    #[error(
        "the new Git LFS files cannot be uploaded ({why}); check that the repository has LFS enabled and quota left"
    )]
    LfsUpload { why: String },
    /// The settings file `.stratavore.yaml` cannot be read or is invalid.
    #[error(transparent)]
    InvalidSettings(#[from] stratavore_settings::project::InvalidSettings),
}

/// Why a pull leaves a checked-out branch where it is.
#[derive(Debug, thiserror::Error)]
pub enum CheckoutObstacle {
    #[error("its files are in another worktree")]
    OtherWorktree,
    #[error("a merge, rebase or similar operation is unfinished")]
    Operation,
    #[error("it has commits that the session lacks")]
    Diverged,
    #[error("one of your git filters could run a script that the session has written")]
    Filter,
    #[error("the session has changed a submodule")]
    Submodule,
    #[error("you have uncommitted changes")]
    Uncommitted,
    #[error("git does not move it forward ({0})")]
    Git(String),
}

pub(crate) fn damaged_error(why: impl Into<String>) -> Error {
    Error::Damaged { why: why.into() }
}

/// Adds the path to an I/O error.
pub(crate) trait WithPath<T> {
    fn with_path(self, path: &Path) -> Result<T>;
}

impl<T> WithPath<T> for io::Result<T> {
    fn with_path(self, path: &Path) -> Result<T> {
        self.map_err(|cause| match cause.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Error::DiskFull { path: path.into() }
            }
            _ => Error::File { path: path.into(), cause },
        })
    }
}

//! Finds the backup that `restore` or `backup verify` names, and decrypts it.

use std::cmp::Reverse;
use std::fs::File;
use std::path::{Path, PathBuf};

use stratavore_store::Shelf;
use stratavore_store::backup::Segments;
use stratavore_store::sealed::{self, OpenError};

use crate::backups::name::BackupName;
use crate::backups::scratch::Scratch;
use crate::config::Config;
use crate::exit::{Code, Failure};
use crate::program::restore::Request;

const NEWEST: &str = "newest";
const PASSWORD_ADVICE: &str =
    "pass --password-file FILE, with what backup.password was when the backup was taken";

/// An encrypted backup.
pub(super) enum Source {
    File(PathBuf),
    Named(String),
    Newest,
}

impl Source {
    /// `None` for anything else, which is read as a file of `cluster snapshot`.
    pub(super) fn of(path: &Path) -> Option<Self> {
        if path.is_file() {
            return File::open(path).is_ok_and(sealed::is_sealed).then(|| Self::File(path.to_owned()));
        }
        match path.to_str()? {
            NEWEST => Some(Self::Newest),
            name => BackupName::parse(name).map(|_| Self::Named(name.to_owned())),
        }
    }
}

/// A backup that is ready to be restored.
pub(super) struct Fetched {
    pub(super) request: Request,
    /// A line that says which backup it is.
    pub(super) notes: String,
}

pub(super) fn configured_shelf(config: &Config) -> Result<Shelf, Failure> {
    config.backup.shelf(&config.sessions).ok_or_else(|| {
        Failure::new(
            Code::Usage,
            "cannot tell where the backups are",
            "backup.to is not set",
            "pass the nodes' configuration with --config, or set STRATAVORE_BACKUP__TO to the directory",
        )
    })
}

pub(super) async fn list(shelf: &Shelf) -> Result<Vec<(String, u64)>, Failure> {
    shelf.list().await.map_err(|error| shelf_failure("cannot list the backups", &error))
}

/// The backups among `files` with their sizes, newest first.
pub(super) fn backups_among(files: &[(String, u64)]) -> Vec<(BackupName, u64)> {
    let mut backups: Vec<_> =
        files.iter().filter_map(|(name, size)| Some((BackupName::parse(name)?, *size))).collect();
    backups.sort_by_key(|(name, _)| Reverse(name.at_ms));
    backups
}

fn newest(shelf: &Shelf, files: &[(String, u64)]) -> Result<String, Failure> {
    let backups = backups_among(files);
    let refusal =
        |cause: String, next: &str| Failure::new(Code::Usage, "cannot choose a backup", cause, next);
    let Some((newest, _)) = backups.first() else {
        return Err(refusal(format!("{shelf} holds none"), "check backup.to, or name a file"));
    };
    if backups.iter().any(|(name, _)| name.series.cluster != newest.series.cluster) {
        let cause = format!("{shelf} holds backups of several clusters");
        return Err(refusal(cause, "name one of those that `stratavored backup list` shows"));
    }
    Ok(newest.to_string())
}

/// Returns `request` with files in `scratch` that a restore can read.
pub(super) async fn fetch(
    source: Source,
    mut request: Request,
    config: &Config,
    scratch: &Scratch,
) -> Result<Fetched, Failure> {
    let shelf = match &source {
        Source::File(path) => Shelf::in_directory(Path::new(".").join(path).with_file_name("")),
        Source::Named(_) | Source::Newest => configured_shelf(config)?,
    };
    let files = list(&shelf).await?;
    let (name, encrypted) = match source {
        Source::File(path) => (path.display().to_string(), path),
        Source::Named(name) if files.iter().all(|(file, _)| *file != name) => {
            let next = "name one of those that `stratavored backup list` shows";
            return Err(Failure::new(
                Code::Usage,
                format!("cannot find {name}"),
                format!("it is not in {shelf}"),
                next,
            ));
        }
        Source::Named(name) => download(&shelf, name, scratch).await?,
        Source::Newest => download(&shelf, newest(&shelf, &files)?, scratch).await?,
    };
    request.file = scratch.join("backup");
    decrypt(&name, &encrypted, &request.file, config)?;
    let header = stratavore_raft::read_backup_header(&request.file)
        .map_err(|error| crate::program::restore::backup_failure(&error))?;
    let cluster = header.cluster_id.to_string();
    // The cluster may have been restored since this backup, and an incarnation must not be used twice.
    let own = backups_among(&files).into_iter().filter(|(name, _)| name.series.cluster == cluster);
    let unused = own.map(|(name, _)| name.series.incarnation.saturating_add(1)).max();
    request.incarnation_min = request.incarnation_min.max(unused.unwrap_or(0));
    let password = config.backup.password.reveal().to_owned();
    request.segments = Some(Segments { shelf, password, scratch_file: scratch.join("download") });
    Ok(Fetched { request, notes: format!("backup: {name}\n") })
}

pub(super) async fn download(
    shelf: &Shelf,
    name: String,
    scratch: &Scratch,
) -> Result<(String, PathBuf), Failure> {
    let path = scratch.join("download");
    shelf.get(&name, &path).await.map_err(|error| shelf_failure(&format!("cannot fetch {name}"), &error))?;
    Ok((name, path))
}

pub(super) fn decrypt(name: &str, from: &Path, to: &Path, config: &Config) -> Result<(), Failure> {
    let what = format!("cannot decrypt {name}");
    let password = &config.backup.password;
    if password.is_empty() {
        return Err(Failure::new(Code::Usage, what, "no password was given", PASSWORD_ADVICE));
    }
    let open =
        || -> Result<(), OpenError> { sealed::open(password.reveal(), File::open(from)?, File::create(to)?) };
    open().map_err(|error| {
        let (code, next) = match error {
            OpenError::WrongPassword => (Code::Usage, PASSWORD_ADVICE),
            OpenError::Newer => (Code::Usage, "install the version that made the backup"),
            OpenError::NotSealed | OpenError::Truncated | OpenError::Damaged => (
                Code::Corrupt,
                "use another copy, or an older backup of those that `stratavored backup list` shows",
            ),
            OpenError::Io(_) => (Code::Generic, "check that the file is readable and that the disk has room"),
        };
        Failure::new(code, what, error.to_string(), next)
    })
}

fn shelf_failure(what: &str, error: &stratavore_store::Error) -> Failure {
    Failure::new(
        Code::Generic,
        what,
        error.to_string(),
        "check backup.to, and this user's access to that place",
    )
}

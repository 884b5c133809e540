//! What `init` reads from the repository, and writes to it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use stratavore_proposal::{COMPOSE_FILE, Draft, FILE_BYTES_MAX, NewFiles, Proposal, UpdateError};
use stratavore_proto::v1::SetupReport;
use stratavore_settings::file;
use stratavore_settings::project::{NAME, ProjectFile};

use super::mirrors::CA_FILE;
use crate::cmd::shared::repository::Repository;
use crate::errors::{Exit, Failure, Result};
use crate::session::failed_to;

pub(super) fn invalid(why: impl ToString) -> Failure {
    Failure::usage(format!("cannot use {NAME}"))
        .cause(why.to_string())
        .advise("correct that file, or remove it")
}

pub(super) fn cannot_update(error: UpdateError) -> Failure {
    let next = match error {
        UpdateError::Unreadable(_) => "correct that file, and run `stratavore init`",
        UpdateError::Invalid(_) => "begin each of its sections at the start of a line, without braces",
        UpdateError::Layout(_) => {
            "write it with one key on each line and without anchors, or make those edits yourself; then run `stratavore init`"
        }
    };
    Failure::usage(format!("cannot add to {NAME}")).cause(error.to_string()).advise(next)
}

/// A file that is missing is empty.
pub(super) fn read_existing(repository: &Repository) -> Result<String> {
    // This refuses links, pipes and large files.
    ProjectFile::read(&repository.root).map_err(invalid)?;
    match fs::read(repository.settings_file()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => file::decode(&read.map_err(invalid)?).map_err(invalid),
    }
}

pub(super) fn propose(repository: &Repository) -> Result<Proposal> {
    let root = &repository.root;
    let names =
        repository.list_with_git(&["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
    let paths = BTreeSet::from_iter(names.into_iter().filter(|path| root.join(path).is_file()));
    let read = |path: &str| {
        let path = root.join(path).canonicalize()?;
        if !path.starts_with(root) {
            return Err(io::Error::other("it is a link to a file outside the repository"));
        }
        let mut content = Vec::new();
        File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut content).map(|_| content)
    };
    Ok(Proposal::of(&paths, &read))
}

/// No task reads this directory, and no commit includes it.
pub(super) fn git_dir(repository: &Repository) -> Result<PathBuf> {
    Ok(repository.list_with_git(&["rev-parse", "--absolute-git-dir"])?.concat().trim_end_matches('\n').into())
}

/// The draft in a host's `report`, with those of its files and the `sent` ones that the repository lacks.
pub(super) fn reported(report: &SetupReport, sent: &NewFiles, repository: &Repository) -> Result<Draft> {
    let refused = |why: String| Failure::new(Exit::Generic, "the setup's files cannot be used").cause(why);
    let mut new_files = sent.clone();
    for (name, content) in &report.files {
        if ![COMPOSE_FILE, CA_FILE].contains(&name.as_str()) {
            return Err(refused(format!("init does not write {name}")).advise("upgrade the command line"));
        }
        new_files.insert(name.clone(), content.clone());
    }
    new_files.retain(|name, content| {
        !fs::read(repository.root.join(name)).is_ok_and(|own| own == content.as_bytes())
    });
    Draft::parse(report.text.clone(), new_files)
        .map_err(|why| refused(why).advise("upgrade the command line"))
}

/// A file is never half written, and only the project file replaces one.
pub(super) fn write_into(dir: &Path, files: &NewFiles) -> io::Result<()> {
    let prepare = |name: &str, content: &str| {
        let permissions = dir
            .join(name)
            .metadata()
            .map_or_else(|_| fs::Permissions::from_mode(0o666), |old| old.permissions());
        let mut new = tempfile::Builder::new().permissions(permissions).tempfile_in(dir)?;
        new.write_all(content.as_bytes()).map(|()| new)
    };
    for (name, content) in files.iter().filter(|(name, _)| *name != NAME) {
        prepare(name, content)?.persist_noclobber(dir.join(name))?;
    }
    if let Some(text) = files.get(NAME) {
        prepare(NAME, text)?.persist(dir.join(NAME))?;
    }
    Ok(())
}

/// Returns the names of the files that it has written.
pub(super) fn save(draft: &Draft, repository: &Repository, existing: &str) -> Result<Vec<String>> {
    if read_existing(repository)? != existing {
        return Err(Failure::new(Exit::Conflict, format!("{NAME} was not written"))
            .cause("it was edited during the proof")
            .advise("stratavore init"));
    }
    if draft.text == existing && draft.new_files.is_empty() {
        return Ok(Vec::new());
    }
    write_into(&repository.root, &draft.files()).map_err(failed_to(format!("write {NAME}")))?;
    Ok([NAME.into()].into_iter().chain(draft.new_files.keys().cloned()).collect())
}

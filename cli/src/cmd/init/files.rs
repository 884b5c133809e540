//! What `init` reads from the repository, and writes to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use stratavore_checkpoint::{CheckSettings, Settings};
use stratavore_proposal::{FILE_BYTES_MAX, Proposal, UpdateError};
use stratavore_settings::file;
use stratavore_settings::project::{NAME, PreviewSettings, ProjectFile, Sources};

use crate::cmd::shared::repository::Repository;
use crate::errors::{Exit, Failure, Result};
use crate::session::failed_to;

/// Only a new file gets a limit.
const COST_LIMIT: &str =
    "quotas:\n  # A task pauses and asks when it has spent this many dollars.\n  max_cost_per_task: 25\n";

/// The contents of files to create beside `.stratavore.yaml`, by name.
pub(super) type NewFiles = BTreeMap<String, String>;

/// A valid `.stratavore.yaml` that is not written yet.
#[derive(Debug, Clone)]
pub(super) struct Draft {
    pub(super) text: String,
    pub(super) project: ProjectFile,
    pub(super) workspace: Settings,
    pub(super) checks: CheckSettings,
    pub(super) preview: Option<PreviewSettings>,
    pub(super) sources: Option<Sources>,
    pub(super) new_files: NewFiles,
}

fn invalid(why: impl ToString) -> Failure {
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

impl Draft {
    pub(super) fn of(proposal: &Proposal, existing: &str, mut new_files: NewFiles) -> Result<Self> {
        Self::parse(existing.into(), NewFiles::new()).map_err(invalid)?;
        new_files.extend(
            proposal.compose().cloned().and_then(|services| Some((services.file, services.new_content?))),
        );
        let mut text = proposal.update(existing).map_err(cannot_update)?.text;
        if existing.is_empty() && !text.is_empty() {
            text += COST_LIMIT;
        }
        Self::parse(text, new_files).map_err(|why| cannot_update(UpdateError::Invalid(why)))
    }

    /// Reads it as a node and a host will. The error says what they would refuse.
    pub(super) fn parse(text: String, mut new_files: NewFiles) -> std::result::Result<Self, String> {
        let workspace = Settings::parse(text.as_bytes()).map_err(|error| error.to_string())?;
        let mut project = ProjectFile::parse(&text)?;
        project.warnings.clear();
        new_files.retain(|name, _| {
            workspace.ca_file.as_ref() == Some(name)
                || workspace.services.iter().any(|services| services.files.contains(name))
        });
        let preview = PreviewSettings::parse(text.as_bytes()).map_err(|error| error.to_string())?;
        Ok(Self {
            project,
            preview,
            checks: CheckSettings::parse(text.as_bytes())?,
            sources: Sources::parse(text.as_bytes()).ok().flatten(),
            new_files,
            workspace,
            text,
        })
    }

    /// Gives a repaired file the default cost limit, if the `original` had that or was empty. A model often writes the file anew.
    pub(super) fn with_cost_limit_of(self, original: &Self) -> Self {
        if self.project.cost_per_task.is_some()
            || !(original.text.is_empty() || original.text.contains(COST_LIMIT))
        {
            return self;
        }
        Self::parse(format!("{}\n{COST_LIMIT}", self.text.trim_end()), self.new_files.clone()).unwrap_or(self)
    }

    /// Gives a repaired file its record again, because a model may not choose what counts as out of date.
    pub(super) fn with_record_of(
        self,
        proposal: &Proposal,
        original: &Self,
    ) -> std::result::Result<Self, String> {
        if original.sources.is_none() && self.sources.is_none() && !original.text.is_empty() {
            return Ok(self);
        }
        let text = proposal
            .with_record(&self.text)
            .ok_or("its sections do not each begin at the start of a line")?;
        Self::parse(text, self.new_files)
    }

    /// Whether both mean the same, whatever their layout.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        let data = |draft: &Self| {
            Vec::from_iter(draft.new_files.values().map(|text| stratavore_proposal::yaml_value(text)))
        };
        (&self.project, &self.workspace, &self.checks, &self.preview, &self.sources)
            == (&other.project, &other.workspace, &other.checks, &other.preview, &other.sources)
            && data(self) == data(other)
    }

    /// Whether there is nothing to prove.
    pub(super) fn is_empty(&self) -> bool {
        let Settings { setup, refresh, devcontainer, services, servers, .. } = &self.workspace;
        self.checks.commands.is_empty()
            && services.is_none()
            && servers.is_empty()
            && self.checks.not_run.is_empty()
            && [setup, refresh, devcontainer].iter().all(|key| key.is_none())
    }

    /// A file is never half written, and a new file replaces none.
    pub(super) fn write_into(&self, dir: &Path) -> io::Result<()> {
        let prepare = |name: &str, content: &str| {
            let permissions = dir
                .join(name)
                .metadata()
                .map_or_else(|_| fs::Permissions::from_mode(0o666), |old| old.permissions());
            let mut new = tempfile::Builder::new().permissions(permissions).tempfile_in(dir)?;
            new.write_all(content.as_bytes()).map(|()| new)
        };
        for (name, content) in &self.new_files {
            prepare(name, content)?.persist_noclobber(dir.join(name))?;
        }
        prepare(NAME, &self.text)?.persist(dir.join(NAME))?;
        Ok(())
    }

    /// Returns the names of the files that it has written.
    pub(super) fn save(&self, repository: &Repository, existing: &str) -> Result<Vec<String>> {
        if read_existing(repository)? != existing {
            return Err(Failure::new(Exit::Conflict, format!("{NAME} was not written"))
                .cause("it was edited during the proof")
                .advise("stratavore init"));
        }
        if self.text == existing && self.new_files.is_empty() {
            return Ok(Vec::new());
        }
        self.write_into(&repository.root).map_err(failed_to(format!("write {NAME}")))?;
        Ok([NAME.into()].into_iter().chain(self.new_files.keys().cloned()).collect())
    }
}

//! Keeps the draft of a failed `init` in the repository's git directory, where no task reads it and no commit includes it.

use std::fs;
use std::io;
use std::path::PathBuf;

use stratavore_proposal::{Draft, NewFiles};
use stratavore_settings::file;
use stratavore_settings::project::NAME;

use super::files;
use crate::cmd::shared::repository::Repository;
use crate::errors::{Exit, Failure, Result};

pub(super) struct KeptDraft {
    dir: PathBuf,
}

impl KeptDraft {
    pub(super) fn of(repository: &Repository) -> Result<Self> {
        Ok(Self { dir: files::git_dir(repository)?.join("stratavore-draft") })
    }

    /// The path for the user to edit.
    pub(super) fn shown(&self) -> String {
        let file = self.dir.join(NAME);
        file.strip_prefix(std::env::current_dir().unwrap_or_default()).unwrap_or(&file).display().to_string()
    }

    /// The draft before it may have the user's edits, so it stays as a backup.
    pub(super) fn save(&self, draft: &Draft) -> io::Result<()> {
        fs::write(self.unedited_file(), &draft.text)?;
        if self.load().is_ok_and(|old| (&old.text, &old.new_files) == (&draft.text, &draft.new_files)) {
            return Ok(());
        }
        if self.dir.exists() {
            let backup = self.dir.with_extension("old");
            fs::remove_dir_all(&backup).ok();
            fs::rename(&self.dir, &backup)?;
            super::say(&format!("note: the previous draft was moved to {}", backup.display()));
        }
        fs::create_dir(&self.dir).and_then(|()| files::write_into(&self.dir, &draft.files()))
    }

    pub(super) fn load(&self) -> Result<Draft> {
        let invalid = |why: String| {
            Failure::usage(format!("cannot use {}", self.shown()))
                .cause(why)
                .advise("correct that file, and run `stratavore init --resume`")
        };
        let missing = || {
            Failure::new(Exit::NotFound, "there is no draft to resume")
                .cause("only a failed `init` leaves one")
                .advise("stratavore init")
        };
        if !self.dir.exists() {
            return Err(missing());
        }
        let text = file::read(&self.dir.join(NAME))
            .map_err(|error| invalid(error.to_string()))?
            .ok_or_else(|| invalid("it is too large".into()))?;
        let files = self.dir.read_dir()?.flatten().filter_map(|entry| {
            Some((entry.file_name().into_string().ok()?, file::read(&entry.path()).ok()??))
        });
        Draft::parse(text, NewFiles::from_iter(files)).map_err(invalid)
    }

    /// The draft as it was saved.
    pub(super) fn unedited(&self) -> Option<Draft> {
        Draft::parse(fs::read_to_string(self.unedited_file()).ok()?, NewFiles::new()).ok()
    }

    fn unedited_file(&self) -> PathBuf {
        self.dir.with_extension("unedited")
    }

    pub(super) fn remove(&self) {
        fs::remove_file(self.unedited_file()).ok();
        fs::remove_dir_all(&self.dir).ok();
    }
}

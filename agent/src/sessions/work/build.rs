//! Runs the setup again before checks in the session, if the work has changed files that the setup reads (rule G8). Otherwise the
//! checks could pass on a build of other files. A fresh sandbox does the same by itself.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_adapter::Start;
use stratavore_checkpoint::SetupWatch;

use super::git::{Git, names};
use super::{Steward, base_trial, checks, committed_view, setup_edits};
use crate::isolation::say;
use crate::isolation::setup::Recipe;
use crate::sessions::core::verdict::end_of;

/// In the session's private home. It lasts as long as the tree.
const FILE: &str = "build.json";

/// What the setup's output was made from.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Build {
    setup: String,
    timeout: Duration,
    /// The names of the secrets that the setup needs.
    secrets: Vec<String>,
    /// The files that the setup has opened, and the directories that it has listed.
    read: BTreeSet<PathBuf>,
    /// The id of a git tree. `None` if the output comes from files that this tree never had, or from a run that failed.
    pub(crate) sources: Option<String>,
}

/// Why the setup's output is older than its sources.
#[derive(Debug, thiserror::Error)]
enum Outdated {
    #[error("the setup cannot run again beside the coding agent")]
    ProgramRuns,
    #[error("the setup cannot run again without the secret {0}")]
    LacksSecret(String),
    #[error("the setup {failure} when it ran again{}", last_line.iter().map(|line| format!(" ({line})")).collect::<String>())]
    Failed { failure: String, last_line: Option<String> },
    #[error("the setup cannot run again on a full disk")]
    DiskFull,
    #[error("git cannot compare the files ({0})")]
    Git(#[from] io::Error),
    #[error("the record of the setup's inputs cannot be read ({0})")]
    Unreadable(io::Error),
    #[error("the record of the setup's inputs cannot be written ({0})")]
    Unwritten(io::Error),
}

impl Build {
    /// For a tree whose setup has just ended. `None` without a setup or a repository.
    pub(crate) fn new(recipe: &Recipe, start: &Start, read: BTreeSet<PathBuf>) -> Option<Self> {
        Some(Self {
            setup: recipe.settings.setup.clone()?,
            timeout: recipe.timeout(),
            secrets: recipe.settings.secrets.clone(),
            read,
            sources: Some(committed_view::tree_on_disk(Git(&start.tree), &start.dir).ok()?),
        })
    }

    pub(crate) fn save(&self, home: &Path) -> io::Result<()> {
        fs::write(home.join(FILE), serde_json::to_vec(self)?)
    }

    pub(crate) fn forget(home: &Path) {
        fs::remove_file(home.join(FILE)).ok();
    }

    /// `None` if the session has no build to follow.
    fn load(home: &Path) -> io::Result<Option<Self>> {
        match fs::read(home.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            content => Ok(Some(serde_json::from_slice(&content?)?)),
        }
    }

    /// The files that the setup has read, or would now find in a directory that it lists, and that differ between two trees.
    fn changed_inputs(&self, git: Git<'_>, trees: [&str; 2]) -> io::Result<Vec<PathBuf>> {
        let edited = git.paths("diff-tree -r -z --name-only --diff-filter=a", &trees)?;
        // With `-t`, a new directory is listed too.
        let added = git.paths("diff-tree -r -t -z --name-only --diff-filter=AD", &trees)?;
        let is_listed = |path: &PathBuf| path.parent().is_some_and(|dir| self.read.contains(dir));
        let edited = edited.into_iter().filter(|path| self.read.contains(path));
        Ok(BTreeSet::from_iter(edited.chain(added.into_iter().filter(is_listed))).into_iter().collect())
    }
}

impl Steward<'_> {
    /// Call it before checks. What it cannot bring up to date becomes a warning of the result.
    pub(super) fn update_build(&self) {
        let problem = self
            .rebuild_and_record()
            .err()
            .map(|why| format!("the checks may have used an outdated build, because {why}"));
        problem.iter().for_each(|text| say(text));
        self.outdated_build.replace(problem);
    }

    pub(super) fn setup_watch(&self) -> SetupWatch<'_> {
        SetupWatch { top: &self.start.tree, home: &self.start.dir }
    }

    fn rebuild_and_record(&self) -> Result<(), Outdated> {
        let Some(mut build) = Build::load(&self.start.dir).map_err(Outdated::Unreadable)? else {
            return Ok(());
        };
        let sources = build.sources.clone();
        let rebuilt = self.rebuild(&mut build);
        let saved = if build.sources == sources { Ok(()) } else { build.save(&self.start.dir) };
        rebuilt.and_then(|()| saved.map_err(Outdated::Unwritten))
    }

    fn rebuild(&self, build: &mut Build) -> Result<(), Outdated> {
        let git = Git(&self.start.tree);
        let current = || committed_view::tree_on_disk(git, &self.start.dir);
        let changed = match &build.sources {
            Some(sources) => build.changed_inputs(git, [sources, &current()?]).ok(),
            None => None,
        };
        if changed.as_ref().is_some_and(Vec::is_empty) {
            return Ok(());
        } else if self.is_beside_program {
            return Err(Outdated::ProgramRuns);
        } else if let Some(name) = build.secrets.iter().find(|name| std::env::var_os(name).is_none()) {
            // A failed `npm ci` would also leave the tree without its dependencies.
            return Err(Outdated::LacksSecret(name.clone()));
        }
        let inputs = changed.map_or_else(|| "its inputs".into(), |files| names(&files));
        say(&format!("running the setup again, because {inputs} changed"));
        build.sources = None;
        // As at the start, only the script's last command decides.
        let run = || checks::run(&format!("set +e\n{}", build.setup), git.0, build.timeout, &self.secrets);
        // What it does to the base's files is undone with them.
        let mut found = None;
        if base_trial::is_running(git) {
            found = Some(run());
        } else if let Err(problem) = setup_edits::watch(self.setup_watch(), || found = Some(run())) {
            say(&problem.to_string());
        }
        let found = found.ok_or(Outdated::DiskFull)?;
        if found.has_failed() {
            let lines = found.output.as_deref().and_then(end_of).unwrap_or_default();
            lines.lines().for_each(|line| say(&format!("  {line}")));
            let last_line = lines.lines().next_back().map(String::from);
            return Err(Outdated::Failed { failure: found.result.failure, last_line });
        }
        build.sources = Some(current()?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_a_full_disk_has_cut_is_not_taken_for_a_missing_one() {
        let home = tempfile::tempdir().unwrap();
        assert!(Build::load(home.path()).unwrap().is_none());
        for content in ["", r#"{"setup": "npm"#] {
            fs::write(home.path().join(FILE), content).unwrap();
            assert!(Build::load(home.path()).is_err(), "{content}");
        }
    }
}

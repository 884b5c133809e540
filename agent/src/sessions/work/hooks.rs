//! Runs the repository's hooks for a commit, like checks: with a time limit, and with their output for the model.

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use rustix::fs::{Access, access};
use stratavore_journal::publishing::STATEMENT_FILE;

use super::checks;
use super::git::Git;
use crate::sessions::core::verdict::Finding;

const MESSAGE_FILE: &str = ".git/COMMIT_EDITMSG";
const PRE_COMMIT: &str = "pre-commit";
/// Each with what follows the file among its arguments.
const MESSAGE_HOOKS: [(&str, &str); 2] = [("prepare-commit-msg", "message"), ("commit-msg", "")];
const QUOTE_BYTES_MAX: usize = 160;

#[derive(Debug)]
pub(super) struct Hooks {
    pub(super) are_on: bool,
    pub(super) timeout: Duration,
    pub(super) secrets: Vec<String>,
    /// The tree that `pre-commit` has last let pass.
    pub(super) passed: RefCell<Option<String>>,
}

fn find(git: Git<'_>, name: &str) -> Option<PathBuf> {
    let values = git.run("config --type=path --get-all core.hooksPath", &[]).ok()?;
    // The last value is our own override.
    let file = git.0.join(values.lines().nth_back(1).unwrap_or(".git/hooks")).join(name);
    access(&file, Access::EXEC_OK).is_ok().then_some(file)
}

pub(super) fn describe(refusal: &Finding) -> String {
    let output = refusal.output.as_deref().unwrap_or_default().trim();
    let end = &output[output.ceil_char_boundary(output.len().saturating_sub(QUOTE_BYTES_MAX))..];
    format!("the {} {}: {end}", refusal.result.command, refusal.result.failure)
}

impl Hooks {
    pub(super) fn exist(&self, git: Git<'_>) -> bool {
        let mut names = MESSAGE_HOOKS.iter().map(|(name, _)| *name).chain([PRE_COMMIT]);
        self.are_on && names.any(|name| find(git, name).is_some())
    }

    /// Returns the message as the hooks have left it, or why one refuses.
    pub(super) fn run(
        &self,
        git: Git<'_>,
        message: &[u8],
        stage: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<Result<String, Finding>> {
        let tree = || git.run("write-tree", &[]);
        let before = tree()?;
        if self.passed.borrow().as_ref() != Some(&before) {
            let mut refusal = self.refusal_of(git, PRE_COMMIT, "");
            stage()?;
            // A formatter fails when it has mended something.
            if refusal.is_some() && tree()? != before {
                refusal = self.refusal_of(git, PRE_COMMIT, "");
                stage()?;
            }
            if let Some(refusal) = refusal {
                return Ok(Err(refusal));
            }
            self.passed.replace(Some(tree()?));
        }
        fs::write(git.0.join(MESSAGE_FILE), message)?;
        for (name, more) in MESSAGE_HOOKS {
            if let Some(mut refusal) = self.refusal_of(git, name, &format!("{MESSAGE_FILE} {more}")) {
                let subject = String::from_iter(String::from_utf8_lossy(message).lines().take(1));
                refusal.result.failure +=
                    &format!(" for \"{subject:.100}\" (commit_message in {STATEMENT_FILE} replaces it)");
                return Ok(Err(refusal));
            }
        }
        Ok(Ok(String::from_utf8_lossy(&fs::read(git.0.join(MESSAGE_FILE))?).into()))
    }

    fn refusal_of(&self, git: Git<'_>, name: &str, arguments: &str) -> Option<Finding> {
        let file = find(git, name)?.display().to_string();
        let command = format!("GIT_EDITOR=: {} {arguments}", stratavore_adapter::shell::quote(&file));
        let mut found = checks::run(&command, git.0, self.timeout, &self.secrets);
        found.result.command = format!("{name} hook");
        (!found.result.failure.is_empty()).then_some(found)
    }
}

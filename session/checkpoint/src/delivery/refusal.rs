//! What the guards have against a delivery, and what to do about it.

use std::fmt;

use crate::git::printable_tail;

const REWRITE: &str =
    "rewrite the unpublished commits without it, since a later commit does not take it out of the history";

/// How the work leaves the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// It becomes a branch in the user's clone, which has their filters and submodules.
    Pull,
    /// The session's commits are pushed as they are.
    Publish,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    NestedRepository,
    UncommittedInSubmodule,
    UnpushedSubmodule,
    /// The file has the text of a Git LFS pointer, and more.
    EditedPointer,
    EditedCiphertext,
    /// A commit has the file without its filter.
    InClear {
        filter: String,
    },
    /// The file has a filter that the session lacks. Of a checkpoint, it is not known whether the session has it.
    NeedsFilter {
        filter: String,
    },
    /// The base has git-crypt encrypt the file, and the work has taken that rule away.
    Unprotected,
    /// A commit has a file that the session carries.
    Carried,
    CopyOfCarried,
    /// A commit has a new file of the kind that the base ignores and carries.
    MatchesCarry,
    HiddenEdit,
    /// The checkpoint lacks the file's content.
    Unsaved,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// From the top of the tree.
    pub path: Vec<u8>,
    /// The commit that has the file. `None` if the refusal is about the newest files.
    pub commit: Option<String>,
    pub cause: Cause,
}

impl Refusal {
    /// Whether work with this refusal must not take the route. `pull` can run filters, fold commits and make branches in submodules.
    #[must_use]
    pub fn blocks(&self, route: Route) -> bool {
        let pull_copes = matches!(
            self.cause,
            Cause::InClear { .. }
                | Cause::NeedsFilter { .. }
                | Cause::UncommittedInSubmodule
                | Cause::UnpushedSubmodule
                | Cause::Unsaved
        );
        route == Route::Publish || !pull_copes
    }

    /// Whether one new commit through the user's filters, in place of the session's commits, does away with it.
    #[must_use]
    pub const fn needs_folding(&self) -> bool {
        self.commit.is_some()
            && matches!(self.cause, Cause::Carried | Cause::InClear { .. } | Cause::NeedsFilter { .. })
    }

    /// Whether the coding agent can put it right. Only a person can set up a filter.
    #[must_use]
    pub const fn is_repairable(&self) -> bool {
        !matches!(self.cause, Cause::NeedsFilter { .. })
    }

    /// The path for a command that somebody will run. It is a placeholder if `name` is cut or hides a part.
    fn shell_word(&self, name: &str) -> String {
        if name.as_bytes() != self.path {
            return "PATH".into();
        }
        let path = if name.starts_with('-') { format!("./{name}") } else { name.into() };
        shlex::try_quote(&path).map_or_else(|_| "PATH".into(), Into::into)
    }

    /// The cause and the next step. `name` stands for the path.
    pub(crate) fn describe(&self, name: &str) -> String {
        let place = match &self.commit {
            Some(commit) => format!("{name} in commit {commit:.10}"),
            None => name.into(),
        };
        let word = self.shell_word(name);
        let undo = if self.commit.is_some() { REWRITE } else { "undo that change" };
        match &self.cause {
            Cause::NestedRepository => format!(
                "{name} is a repository of its own, so a commit would lack its files; make them ordinary files with `rm -rf {word}/.git && git rm -rfq --cached --ignore-unmatch {word}`, or let git ignore the folder"
            ),
            Cause::UncommittedInSubmodule => format!(
                "{name}/ is a repository of its own, whose changes the branch would lack; commit and push them there, or undo them"
            ),
            Cause::UnpushedSubmodule => format!(
                "{place} is a repository of its own, at a commit that only the session has; push that commit, or take it out of the commits"
            ),
            Cause::EditedPointer => format!(
                "{place} is an edited Git LFS pointer, which would take the place of the real data; {undo}, get the real file with `git lfs pull`, and edit that"
            ),
            Cause::EditedCiphertext => format!(
                "{place} is encrypted by git-crypt, and an edit of the encrypted bytes destroys it; {undo}, and leave the file to somebody who has the key"
            ),
            Cause::InClear { filter } if filter == "lfs" => format!(
                "{place} belongs to Git LFS but was committed without its filter; run `git lfs install --local`, and rewrite the unpublished commits with `git add --renormalize`"
            ),
            Cause::InClear { filter } => format!("{place} belongs to {filter:.40} but is in clear; {undo}"),
            Cause::NeedsFilter { filter } => format!(
                "the git filter {filter:.40} is not configured, and {place} needs it; next: set it up in workspace.setup"
            ),
            Cause::Unprotected => format!(
                "{place} is in clear, although the base has git-crypt encrypt it; put its rule back into .gitattributes, and {undo}"
            ),
            Cause::Carried => format!("{place} is a file that the session only carries; {undo}"),
            Cause::CopyOfCarried => {
                format!("{place} is a copy of a file that the session only carries; {undo}")
            }
            Cause::MatchesCarry => {
                format!("{place} is an ignored file of a kind that the session only carries; {undo}")
            }
            Cause::HiddenEdit => format!(
                "git's index hides the edit of {name}, so a commit would lack it; run `git update-index --no-skip-worktree {word}` and `git update-index --no-assume-unchanged {word}`, or undo the edit"
            ),
            Cause::Unsaved => format!(
                "{name} is left out of the checkpoint, so the branch would lack it; change or remove it, or let git ignore it"
            ),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(&printable_tail(&self.path, 100)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_in_the_command_that_repairs_it() {
        let long = "d/".repeat(99) + "gen";
        for (path, word) in
            [("gen", "gen"), ("my gen", "'my gen'"), ("-rf", "./-rf"), ("$(id)", "'$(id)'"), (&long, "PATH")]
        {
            let refusal = Refusal { path: path.into(), commit: None, cause: Cause::NestedRepository };
            assert!(refusal.to_string().contains(&format!("`rm -rf {word}/.git && ")), "{refusal}");
        }
    }
}

//! Implements `stratavore pull`: turns a checkpoint into a branch in the user's own repository, which is named `local` here. What
//! the branch has is decided by [`crate::delivery`]. The git configuration in the checkpoint is not trusted, and is never read here.
//!
//! A `Vault` holds the checkpoints of one session, and its `Store` is the git object database behind it. A checkpoint can contain
//! several repositories, such as submodules. Each has a `RepositoryState`, and a `prefix`, which is its path in the session's
//! work tree.

mod branch;
mod changes;
mod checkout;
mod commit;
mod history;
mod migration;
mod other_work;
mod outgoing;
mod tree;

use std::path::Path;

pub use self::branch::HAS_OWN_COMMITS;
pub use self::commit::PULLED_TRAILER;
use self::history::History;
pub use self::outgoing::{OutgoingBranch, OutgoingCommit, SessionClone};
use self::tree::NewTree;
use crate::delivery::Work;
use crate::error::Result;
use crate::git::{bytes_to_path, printable_tail};
use crate::repository::Repository;
use crate::state::RepositoryState;
use crate::store::{Entry, Store};
use crate::vault::{Need, find_user_repository};
use crate::{Checkpoint, Progress, PulledBranch, Vault};

/// For each pulled branch, a ref under this prefix records the commit that the last pull set it to. A later pull uses the ref to
/// detect commits that the user has added.
const PULLED_REF_PREFIX: &str = "refs/stratavore/pulled/";

/// How many paths a note names.
pub(crate) const NAMES_MAX: usize = 8;

/// Whether a ref only records what was pulled or pushed.
pub(crate) fn is_bookkeeping(name: &[u8]) -> bool {
    [PULLED_REF_PREFIX, branch::OWNER_REF_PREFIX, outgoing::SENT_REF_PREFIX]
        .iter()
        .any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// The first `count` of `names`, and how many others there are.
pub(crate) fn name_first(names: &[impl AsRef<[u8]>], count: usize) -> String {
    let first =
        Vec::from_iter(names.iter().take(count).map(|name| printable_tail(name.as_ref(), 80))).join(", ");
    match names.len().saturating_sub(count) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// The name of the branch to set, and what happens if another session's work has it.
#[derive(Debug, Clone)]
pub enum BranchName {
    /// The pull fails.
    Exact(String),
    /// A number is appended. If git cannot have the name beside one of the person's branches, its slashes become hyphens.
    Preferred(String),
}

/// The arguments of [`Vault::pull`].
#[derive(Debug, Clone)]
pub struct PullOptions {
    /// The session's id.
    pub session: String,
    pub branch: BranchName,
    /// For the commit of the uncommitted work.
    pub message: String,
    /// What the session or its chain of tasks began with. `None` if the store has lost that.
    pub root: Option<Checkpoint>,
}

#[derive(Clone, Copy)]
struct Pull<'a> {
    session: &'a str,
    /// See [`PullOptions::root`].
    root: Option<&'a Work<'a>>,
    store: &'a Store,
    work: &'a Work<'a>,
    checkpoint: &'a Checkpoint,
    branch: &'a str,
    /// The linked worktree whose work this is, if `branch` is one of the further branches.
    further_worktree: Option<&'a str>,
    /// The message for the commit of the uncommitted work.
    message: &'a str,
    progress: Progress<'a>,
}

impl Vault {
    /// Sets a branch to the session's commits, plus one commit for its uncommitted work. It leaves the user's work tree, index
    /// and HEAD unchanged, unless that branch is checked out there and can safely move forward.
    pub fn pull(
        &self,
        checkpoint: &Checkpoint,
        repository: &Path,
        options: &PullOptions,
        progress: Progress<'_>,
    ) -> Result<PulledBranch> {
        let _lock = self.lock()?;
        let local = find_user_repository(repository)?;
        let (BranchName::Exact(branch) | BranchName::Preferred(branch)) = &options.branch;
        // Fail early if the branch name is invalid.
        local.branch_ref(branch)?;
        // `Need::Heads` loads the files and the history of each repository's HEAD.
        let (store, _) = self.load(checkpoint, Need::Heads)?;
        let work = Work::read(&store, checkpoint)?;
        let root = options.root.as_ref().filter(|root| self.load(root, Need::Files).is_ok());
        let root = root.and_then(|root| Work::read(&store, root).ok());
        // The first `unsaved` entries of `left_out` are paths that the checkpoint lacks although git does not ignore them.
        let unsaved = checkpoint.left_out.iter().take(checkpoint.unsaved as usize);
        let mut notes = unsaved
            .map(|what| format!("Not in the checkpoint: {}.", printable_tail(what.as_bytes(), 120)))
            .collect();
        let may_rename = matches!(options.branch, BranchName::Preferred(_));
        let branch =
            &if may_rename { branch::possible_name(&local, branch, &mut notes)? } else { branch.clone() };
        let pull = Pull {
            session: &options.session,
            root: root.as_ref(),
            store: &store,
            work: &work,
            checkpoint,
            branch,
            further_worktree: None,
            message: &options.message,
            progress,
        };
        let name = if may_rename { pull.known_name(&local, branch)? } else { branch.clone() };
        let pull = Pull { branch: &name, ..pull };
        let place = pull.find_work(&local)?;
        let commit = pull.create_commit(&local, &place, &mut notes)?;
        let name = if may_rename { pull.free_name(&local, &commit)? } else { branch.clone() };
        if name != *branch {
            notes.push(format!(
                "An earlier pull has put other work in {branch}, so the branch is called {name}."
            ));
        }
        let pull = Pull { branch: &name, ..pull };
        notes.extend(pull.set_branch(&local, &commit)?);
        pull.name_inner_worktrees(&mut notes);
        notes.extend(pull.warn_of_other_history(&local, &commit)?);
        let changes = root.as_ref().map(|root| pull.changes(&local, root, &place, &commit)).transpose()?;
        let files_changed = changes.as_ref().map_or(checkpoint.files_changed, |changes| changes.of_session);
        if let Some(changes) = changes {
            notes.extend(changes.name_earlier_work(&local, &commit)?);
        }
        let mut pulled =
            PulledBranch { branch: name.clone(), commit, files_changed, others: Vec::new(), notes };
        pull.set_other_branches(&local, &place, &mut pulled)?;
        Ok(pulled)
    }
}

impl Pull<'_> {
    /// Returns the position in the manifest and the state of the repository at `prefix`.
    fn find_repository(&self, prefix: &[u8]) -> Option<(usize, &RepositoryState)> {
        self.work.manifest.repositories.iter().enumerate().find(|(_, state)| state.prefix.0 == prefix)
    }

    /// The top repository when the session began.
    fn at_start(&self) -> Option<&RepositoryState> {
        self.root?.manifest.repositories.iter().find(|state| state.prefix.0.is_empty())
    }

    /// Creates the commit in `local` for the part of the work tree below `prefix`, and returns its id.
    fn create_commit(&self, local: &Repository, prefix: &[u8], notes: &mut Vec<String>) -> Result<String> {
        // `line.within` is set if the session's work tree is only a subdirectory of a repository, and holds that repository's HEAD.
        let within = self.checkpoint.line.within.as_ref().filter(|_| prefix.is_empty());
        let delivery = self.work.deliver(prefix)?;
        let history = match self.find_repository(prefix).filter(|_| within.is_none()) {
            Some((position, state)) => self.copy_history(local, position, state, &delivery, notes)?,
            None => {
                let refusals = self.work.file_refusals(prefix, &delivery, &[])?;
                let mut history = History { refusals, ..History::default() };
                if let Some(head) = within.and_then(|within| within.head.as_ref()) {
                    history.heads.extend(local.resolve(&format!("{head}^{{commit}}"))?);
                }
                history
            }
        };
        notes.extend(self.work.describe_left_out(prefix, &delivery)?);
        let mut tree =
            NewTree::new(self, local, prefix, history.heads.first().map(String::as_str), &delivery)?;
        tree.leave_out_hidden_edits(notes)?;
        tree.leave_out_refused(&history.refusals, notes)?;
        tree.leave_out_ignored(notes)?;
        tree.pull_submodules(notes)?;
        let tree = tree.write(&history.refusals, notes)?;
        self.commit_tree(local, &tree, &history, notes)
    }

    /// Pulls the session's work in a submodule to the branch `self.branch` in the user's copy of that submodule. `gitlink` is the
    /// submodule's entry in the outer repository. Returns the commit that the entry should point to.
    fn pull_submodule(
        &self,
        local: &Repository,
        gitlink: &Entry,
        prefix: &[u8],
        notes: &mut Vec<String>,
    ) -> Result<String> {
        let Some((_, state)) = self.find_repository(prefix) else { return Ok(gitlink.id.clone()) };
        let dir = local.top.join(bytes_to_path(&gitlink.path));
        let exists_without_symlinks = dir.canonicalize().is_ok_and(|real| real == dir);
        let Some(submodule) =
            exists_without_symlinks.then(|| Repository::open_work_tree(&dir)).transpose()?.flatten()
        else {
            let name = printable_tail(prefix, 80);
            notes.push(format!(
                "The submodule {name} is not checked out here; to fetch its changes, check it out and pull again."
            ));
            return Ok(state.head.as_ref().unwrap_or(&gitlink.id).clone());
        };
        let commit = self.create_commit(&submodule, prefix, notes)?;
        if submodule.resolve("HEAD")?.as_ref() != Some(&commit) {
            let branch = self.free_name(&submodule, &commit)?;
            notes.extend(Pull { branch: &branch, ..*self }.set_branch(&submodule, &commit)?);
        }
        Ok(commit)
    }
}

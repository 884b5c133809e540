//! Implements `stratavore pull`: turns a checkpoint into a branch in the user's own repository, which is named `local` here. The
//! git configuration in the checkpoint is not trusted, and is never read here.
//!
//! A `Vault` holds the checkpoints of one session, and its `Store` is the git object database behind it. A checkpoint can contain
//! several repositories, such as submodules. Each has a `RepositoryState`, and a `prefix`, which is its path in the session's
//! work tree.

mod branch;
mod changes;
mod checkout;
mod commit;
mod other_work;

use std::fs;
use std::io::Write;
use std::path::Path;

use crate::error::{Error, Result, WithPath};
use crate::git::{Git, bytes_to_path, join_terminated, printable_tail, split_at_nul};
use crate::manifest::{Manifest, SUBMODULE_MODE, TreeMetadata};
use crate::repository::Repository;
use crate::restore::{copy_lfs, repository_objects};
use crate::state::RepositoryState;
use crate::store::{Entry, Files, Store, list_tree_files};
use crate::tree_writer::{TreeWriter, ancestors, check_path_allowed};
use crate::vault::{Need, find_user_repository};
use crate::{Checkpoint, Progress, PulledBranch, ReachableObjects, Vault, config};

/// For each pulled branch, a ref under this prefix records the commit that the last pull set it to. A later pull uses the ref to
/// detect commits that the user has added.
const PULLED_REF_PREFIX: &str = "refs/stratavore/pulled/";

/// How many paths a note names.
const NAMES_MAX: usize = 8;

/// Whether a ref only records what was pulled.
pub(crate) fn is_bookkeeping(name: &[u8]) -> bool {
    [PULLED_REF_PREFIX, branch::OWNER_REF_PREFIX].iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// The first `count` of `names`, and how many others there are.
fn name_first(names: &[impl AsRef<[u8]>], count: usize) -> String {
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
    /// A number is appended.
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
    /// The top repository in [`PullOptions::root`].
    at_start: Option<&'a RepositoryState>,
    store: &'a Store,
    manifest: &'a Manifest,
    checkpoint: &'a Checkpoint,
    /// The files of the session's work tree, without those that git ignores.
    files: &'a [Entry],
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
        let (store, manifest) = self.load(checkpoint, Need::Heads)?;
        let mut files = store.list_folder(&checkpoint.commit, "tree")?;
        // `carried` lists files that git ignores but that the checkpoint includes anyway. They must not enter a commit.
        files.retain(|file| {
            !ancestors(&file.path).chain([&file.path[..]]).any(|name| manifest.carried.contains(name))
        });
        let root = options.root.as_ref().and_then(|root| Some((root, self.load(root, Need::Files).ok()?.1)));
        let pull = Pull {
            session: &options.session,
            at_start: root
                .iter()
                .flat_map(|(_, manifest)| &manifest.repositories)
                .find(|state| state.prefix.0.is_empty()),
            store: &store,
            manifest: &manifest,
            checkpoint,
            files: &files,
            branch,
            further_worktree: None,
            message: &options.message,
            progress,
        };
        // The first `unsaved` entries of `left_out` are paths that the checkpoint lacks although git does not ignore them.
        let unsaved = checkpoint.left_out.iter().take(checkpoint.unsaved as usize);
        let mut notes = unsaved
            .map(|what| format!("Not in the checkpoint: {}.", printable_tail(what.as_bytes(), 120)))
            .collect();
        let may_rename = matches!(options.branch, BranchName::Preferred(_));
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
        let changes =
            root.as_ref().map(|(root, _)| pull.changes(&local, root, &place, &commit)).transpose()?;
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
        self.manifest.repositories.iter().enumerate().find(|(_, state)| state.prefix.0 == prefix)
    }

    /// Creates the commit in `local` for the part of the work tree below `prefix`, and returns its id.
    fn create_commit(&self, local: &Repository, prefix: &[u8], notes: &mut Vec<String>) -> Result<String> {
        // `line.within` is set if the session's work tree is only a subdirectory of a repository. It holds that repository's HEAD
        // and, in its own field `prefix`, the subdirectory's path in the repository. It does not apply to submodules.
        let subdirectory = self.checkpoint.line.within.as_ref().filter(|_| prefix.is_empty());
        let state = self.find_repository(prefix).filter(|_| subdirectory.is_none());
        let parent = match (state, subdirectory.and_then(|subdirectory| subdirectory.head.as_ref())) {
            (Some((position, state)), _) => self.copy_commits(local, position, state)?,
            (None, Some(head)) => local.resolve(&format!("{head}^{{commit}}"))?,
            (None, None) => None,
        };
        let state = state.map(|(_, state)| state);
        let subdirectory_path = subdirectory.map_or(&[][..], |subdirectory| &subdirectory.prefix.0);
        let parent_files =
            parent.as_ref().map(|parent| list_tree_files(local.git("ls-tree"), parent)).transpose()?;
        let parent_files: Files =
            parent_files.into_iter().flatten().map(|entry| (entry.path.clone(), entry)).collect();
        let with_repository_path = |file: &Entry| {
            Some(Entry {
                path: [subdirectory_path, file.path.strip_prefix(prefix)?].concat(),
                ..file.clone()
            })
        };
        // A linked worktree gets a branch of its own.
        let worktrees = self
            .manifest
            .repositories
            .iter()
            .filter(|other| other.link.is_some() && other.prefix.0.len() > prefix.len());
        let worktrees: Vec<_> = worktrees.map(|other| &other.prefix.0).collect();
        let mut new_files: Files = self
            .files
            .iter()
            .filter(|file| !worktrees.iter().any(|worktree| file.path.starts_with(worktree)))
            .filter_map(with_repository_path)
            .map(|entry| (entry.path.clone(), entry))
            .collect();
        // A file that the session has staged is wanted, even against an ignore rule.
        let is_staged = |name: &[u8]| state.is_some_and(|state| state.index.staged.contains_key(name));
        let added = new_files.keys().filter(|name| !parent_files.contains_key(*name));
        let mut ignored = self.find_ignored(local, subdirectory.is_some(), &new_files, added)?;
        ignored.retain(|name| !is_staged(name));
        if !ignored.is_empty() {
            notes.push(format!("Not committed, because git ignores it here: {}.", name_first(&ignored, 1)));
        }
        ignored.iter().for_each(|name| drop(new_files.remove(name)));
        let gitlinks = submodule_gitlinks(&parent_files, state);
        new_files.retain(|name, _| !ancestors(name).any(|parent| gitlinks.contains_key(parent)));
        for (name, mut gitlink) in gitlinks {
            let Some(relative) = name.strip_prefix(subdirectory_path) else { continue };
            check_path_allowed(&name)?;
            gitlink.id = self.pull_submodule(local, &gitlink, &[prefix, relative, b"/"].concat(), notes)?;
            new_files.entry(name).or_insert(gitlink);
        }
        // Some files are absent from the checkpoint although the session did not delete them: those outside its subdirectory,
        // those with git's `skip-worktree` flag (`skipped`), and those whose content was left out (`withheld`). The branch keeps
        // them.
        let must_keep = |name: &[u8]| {
            let Some(relative) = name.strip_prefix(subdirectory_path) else { return true };
            let session_path = [prefix, relative].concat();
            state.is_some_and(|state| state.index.skipped.contains(name))
                || ancestors(&session_path)
                    .chain([&session_path[..]])
                    .any(|name| self.manifest.withheld.contains(name))
        };
        let deleted = parent_files.keys().filter(|name| !new_files.contains_key(*name) && !must_keep(name));
        let mut index_records: Vec<_> = deleted.map(|name| local.format.removal_record(name)).collect();
        let changed = new_files.into_values().filter(|entry| parent_files.get(&entry.path) != Some(entry));
        let (gitlinks, files): (Vec<_>, Vec<_>) = changed.partition(|entry| entry.mode == SUBMODULE_MODE);
        index_records.extend(
            gitlinks
                .iter()
                .map(|gitlink| [format!("160000 {}\t", gitlink.id).as_bytes(), &gitlink.path].concat()),
        );
        let tree = self.write_tree(
            local,
            parent.as_deref(),
            &index_records,
            &files,
            state.is_some_and(|state| state.lfs),
        )?;
        self.commit_tree(local, &tree, parent, notes)
    }

    /// The names that `local` ignores by rules which the session's host might have lacked: the person's own, and for a session in a
    /// subdirectory those of the directories above it.
    fn find_ignored<'a>(
        &self,
        local: &Repository,
        in_subdirectory: bool,
        files: &Files,
        names: impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>> {
        const CHECK: &str = "check-ignore --no-index -z --stdin";
        // The session's `.gitignore` files might be newer than those here, and can admit what the person's rules ignore.
        let rules = tempfile::tempdir_in(&self.store.scratch).with_path(&self.store.scratch)?;
        let rule_files: Vec<_> = files
            .values()
            .filter(|file| bytes_to_path(&file.path).ends_with(".gitignore"))
            .cloned()
            .collect();
        TreeWriter::for_private_directory(rules.path()).write_entries(
            self.store,
            &rule_files,
            &TreeMetadata::with_default_permissions(),
            &|_| (),
        )?;
        let git = if in_subdirectory { local.query(CHECK) } else { local.git_in(rules.path(), CHECK) };
        let input = join_terminated(names.map(|name| [b"./", &name[..]].concat()), 0);
        let ignored = git.with_user_config().accept_exit_code(1).run_with_input(&input)?;
        Ok(split_at_nul(&ignored).filter_map(|name| name.get(2..)).map(<[u8]>::to_vec).collect())
    }

    /// Copies the session's commits into `local`, and returns the session's HEAD.
    fn copy_commits(
        &self,
        local: &Repository,
        position: usize,
        state: &RepositoryState,
    ) -> Result<Option<String>> {
        if state.lfs {
            copy_lfs(self.store, self.checkpoint, position, local)?;
        }
        let Some(head) = &state.head else { return Ok(None) };
        if state.format != local.format {
            return Err(Error::ObjectFormatMismatch { format: state.format.name() });
        }
        let (store, local_objects) =
            (repository_objects(self.store, self.checkpoint, position, state)?, local.objects_dir());
        store.add_alternate(&local_objects)?;
        let local_tips = local.query("for-each-ref --format=%(objectname)").run_to_string()?;
        let local_tips: Vec<_> = local_tips.lines().map(str::to_owned).collect();
        // `reach.shallow` lists the commits at which the session's history is cut off, if its repository is a shallow clone.
        let already_local = store.existing_ids(&state.reach.shallow, Some(&local_objects))?;
        let mut shallow = local.shallow_commits();
        let new_shallow = state.reach.shallow.iter().filter(|id| !already_local.contains(*id));
        shallow.extend(new_shallow.clone().cloned());
        // Copy all objects that are reachable from the session's HEAD, except those that the user's refs already reach.
        let reach = ReachableObjects {
            tips: vec![head.clone()],
            shallow,
            partial: state.reach.partial && local.is_partial_clone(),
        };
        store.export_pack(&reach, &local_tips, &local_objects)?;
        let copied_shallow = store.existing_ids(new_shallow, Some(&local_objects))?;
        if !copied_shallow.is_empty() {
            // These commits were copied without their parents, so mark them as shallow. Otherwise git would look for the parents
            // and report the repository as broken.
            let file = local.common_dir.join("shallow");
            let opened = fs::File::options().create(true).append(true).open(&file);
            opened
                .and_then(|mut file| file.write_all(&join_terminated(copied_shallow, b'\n')))
                .with_path(&file)?;
        }
        Ok(Some(head.clone()))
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

    /// Writes a git tree, and returns its id. It starts from the tree of `parent`, applies `index_records` (input for
    /// `update-index --index-info`), and adds `files`.
    ///
    /// Only `files` are written to a temporary work tree. Git still applies every `.gitattributes` file, since it reads those
    /// that are missing there from the index.
    fn write_tree(
        &self,
        local: &Repository,
        parent: Option<&str>,
        index_records: &[Vec<u8>],
        files: &[Entry],
        lfs: bool,
    ) -> Result<String> {
        let scratch = tempfile::tempdir_in(&self.store.scratch).with_path(&self.store.scratch)?;
        let dir = scratch.path().join("tree");
        fs::create_dir(&dir).with_path(&dir)?;
        TreeWriter::for_private_directory(&dir).write_entries(
            self.store,
            files,
            &TreeMetadata::with_default_permissions(),
            self.progress,
        )?;
        let user_config = config::read(local.query("config").with_user_config())?;
        let git = |arguments| {
            let git = local
                .git_in(&dir, arguments)
                .with_user_config()
                .env("GIT_INDEX_FILE", scratch.path().join("index"));
            // Every git command here needs the filters, not only the one that adds files. Whenever git writes the index, it can
            // run the filters again on files that were modified in the same second as the index.
            with_filters(git, local, &user_config, lfs)
                .with_config("core.sparseCheckout", "false")
                .with_config("core.safecrlf", "false")
                .with_config("core.ignoreStat", "false")
        };
        git("read-tree").args([parent.unwrap_or("--empty")]).run()?;
        git("update-index -z --index-info").run_with_input(&join_terminated(index_records, 0))?;
        let add = git("update-index --add --replace -z --stdin");
        add.run_with_input(&join_terminated(files.iter().map(|file| &file.path), 0))?;
        git("write-tree").args(local.is_partial_clone().then_some("--missing-ok")).run_to_string()
    }
}

/// Returns the gitlinks (entries for submodules) in the session's index: those in `committed`, with the staged changes applied.
pub(crate) fn submodule_gitlinks(committed: &Files, state: Option<&RepositoryState>) -> Files {
    let gitlinks = committed.values().filter(|entry| entry.mode == SUBMODULE_MODE);
    let mut gitlinks: Files = gitlinks.map(|entry| (entry.path.clone(), entry.clone())).collect();
    for (name, versions) in state.iter().flat_map(|state| &state.index.staged) {
        gitlinks.remove(&name.0);
        if let Some((kind, id, _)) = versions.iter().rfind(|(kind, ..)| *kind == SUBMODULE_MODE) {
            gitlinks.insert(name.0.clone(), Entry { path: name.0.clone(), mode: *kind, id: id.clone() });
        }
    }
    gitlinks
}

/// Configures `git` so that the user's `clean` filters run in the user's own work tree, and not in the temporary one. Otherwise a
/// filter command such as `./tools/clean` would run a script that the session wrote.
fn with_filters(mut git: Git, local: &Repository, user_config: &config::Config, lfs: bool) -> Git {
    for (key, command) in user_config {
        if key.starts_with("filter.") && (key.ends_with(".clean") || key.ends_with(".process")) {
            // Git-lfs opens the filtered file itself, so git-lfs must run in the temporary work tree.
            let runs_in_temporary_tree = command.is_empty() || command.starts_with("git-lfs ");
            let enter_user_tree = "cd \"$STRATAVORE_TOP\" || exit; export GIT_WORK_TREE=\"$PWD\"; ";
            git = git.with_config(
                key,
                [if runs_in_temporary_tree { "" } else { enter_user_tree }, command].concat(),
            );
        }
    }
    if lfs && config::get(user_config, "filter.lfs.clean").is_none() {
        git = config::LFS_FILTER_ENTRIES.iter().fold(git, |git, (key, value)| git.with_config(key, value));
    }
    git.env("STRATAVORE_TOP", &local.top)
}

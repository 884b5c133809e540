//! Gives a coding-agent session a private copy of a git work tree, by cloning a repository on the same machine. This module does
//! not use `git worktree`, because all worktrees of a repository share one stash.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::as_committed::{self, TreeKind};
use crate::checkout::{Checkout, Destination, Written};
use crate::config;
use crate::error::{Error, Result, WithPath};
use crate::git::{bytes_to_path, join_terminated, path_to_bytes};
use crate::hash::open_content;
use crate::index::{Index, TrackedPaths};
use crate::manifest::TreeMetadata;
use crate::repository::{Repository, read_regular_file};
use crate::shared::SharedHistory;
use crate::state::{RepositoryState, STASH_REF};
use crate::store::{Entry, Store};
use crate::survey::{DiskEntry, Listing, Survey};
use crate::tree_writer::{TreeWriter, create_directory_atomically};

/// Makes `dest` a clone of `source` on a new branch. The clone includes uncommitted work. Of the files that git ignores, it
/// includes only those that match the `carry` setting in `.stratavore.yaml`. If git is not installed or `source` is not in a
/// repository, `dest` is a plain copy. Returns a [notice](crate::NewCheckpoint::notice) for the person.
pub fn clone_work_tree(source: &Path, dest: impl Into<Destination>, branch: &str) -> Result<Option<String>> {
    clone_as(source, &dest.into(), branch, Sharing::WithSource)
}

/// Like [`clone_work_tree`], but the clone has none of the source's credentials. It shares no file with the source either, since
/// a write through a hard link would change both. The links go into `shared`, which the sandbox can only read.
pub fn clone_for_sandbox(
    source: &Path,
    dest: &Destination,
    branch: &str,
    shared: &SharedHistory,
) -> Result<Option<String>> {
    clone_as(source, dest, branch, Sharing::ReadOnly(shared))
}

/// The URLs of the remotes of the repository at `tree`, without credentials. There are none if it is no repository.
pub fn remote_urls(tree: &Path) -> Result<Vec<String>> {
    let repository = match Repository::open_work_tree(tree) {
        Err(Error::NoGit) => None,
        other => other?,
    };
    let entries =
        repository.map(|repository| config::for_other_machine(&repository.config)).unwrap_or_default();
    let is_url =
        |key: &str| key.starts_with("remote.") && (key.ends_with(".url") || key.ends_with(".pushurl"));
    Ok(entries.into_iter().filter(|(key, _)| is_url(key)).map(|(_, url)| url).collect())
}

/// The first work tree of the repository at `tree`, to which its linked worktrees belong. For a submodule or a bare repository, that
/// is its git directory.
pub fn main_work_tree(tree: &Path) -> Result<Option<PathBuf>> {
    Ok(Repository::open_work_tree(tree)?.map(|repository| match repository.common_dir.parent() {
        Some(parent) if repository.common_dir.ends_with(".git") => parent.into(),
        _ => repository.common_dir,
    }))
}

/// What a clone has in common with its source.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sharing<'a> {
    WithSource,
    ReadOnly(&'a SharedHistory),
}

fn clone_as(
    source: &Path,
    destination: &Destination,
    branch: &str,
    sharing: Sharing<'_>,
) -> Result<Option<String>> {
    let dest = &destination.tree;
    let source = source.canonicalize().with_path(source)?;
    let enclosing = match Repository::find_enclosing(&source) {
        Err(Error::NoGit) => None,
        other => other?,
    };
    let Some(repository) = enclosing else {
        create_directory_atomically(dest, |dir| {
            copy_directory(&source, dir, &dir.canonicalize().with_path(dir)?)
        })?;
        return Ok(None);
    };
    let branch_ref = repository.branch_ref(branch)?;
    let mut notice = None;
    create_directory_atomically(dest, |dir| {
        // Reading a repository's state needs a `Store`, a private git directory for objects. A temporary one is enough here.
        let scratch = crate::tree_writer::temporary_sibling(dir)?;
        let scratch_store = Store::open(&scratch.path().canonicalize().with_path(dir)?, repository.format)?;
        // The source is a bare repository, so it has no work tree to copy.
        if repository.git_dir == source {
            let state = RepositoryState {
                index: Index::default(),
                ..RepositoryState::read(&repository, b"", &scratch_store)?.0
            };
            let clone = clone_repository(&repository, state, dir, &branch_ref, sharing, &Written::default())?;
            if config::get(&repository.config, "remote.origin.url").is_none() {
                clone.git("remote add origin").args([&source]).run()?;
            }
            return clone.git("checkout-index -a -u").run().map(drop);
        }
        // List the files to copy, and find the repositories: the outer one and any that are nested in it.
        let mut survey =
            Survey::scan(&source, Some(repository), TrackedPaths::new(), &[], &scratch_store, false)?;
        let replaced = as_committed::replace_files(&mut survey, &scratch_store, TreeKind::HostDirectory)?;
        notice = replaced.notice();
        let Survey { mut listing, repositories, .. } = survey;
        listing.files.extend(replaced.files);
        listing.sort();
        // The destination might lie inside the source, and must not be copied into itself.
        let canonical_dir = dir.canonicalize().with_path(dir)?;
        listing.directories.retain(|directory| source.join(bytes_to_path(&directory.path)) != canonical_dir);
        for (repository, state) in &repositories {
            crate::unchanged::identify(&scratch_store, repository, &state.prefix.0, &mut listing.files)?;
        }
        let metadata = &TreeMetadata::from_entries(&listing.files, &listing.directories);
        let entry =
            |file: &DiskEntry| Entry { path: file.path.clone(), mode: file.kind, id: file.id.clone() };
        let files = &Vec::from_iter(listing.files.iter().map(entry));
        let (mut writer, written) = Checkout { root: dir, destination, files, metadata }.write_with(
            &|_| (),
            |writer, positions| {
                // A file with an id comes from git, since the one in the source can change meanwhile.
                let (edited, committed): (Vec<_>, Vec<_>) =
                    positions.iter().map(|at| &listing.files[*at]).partition(|file| file.id.is_empty());
                writer.write_files(
                    &scratch_store,
                    &Vec::from_iter(committed.into_iter().map(entry)),
                    metadata,
                )?;
                edited.into_iter().try_for_each(|file| copy_file(&source, file, writer))
            },
        )?;
        for (repository, state) in repositories {
            let root = writer.create_repository_root(&state.prefix.0)?;
            clone_repository(&repository, state, &root, &branch_ref, sharing, &written)?;
        }
        // Set the directories' permissions last, because they might forbid writing.
        writer.finish(metadata)
    })?;
    Ok(notice)
}

fn copy_file(source: &Path, file: &DiskEntry, writer: &mut TreeWriter) -> Result<()> {
    match open_content(source, file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        opened => {
            let (_size, mut content) = opened.with_path(&source.join(bytes_to_path(&file.path)))?;
            writer.write_file(&file.path, file.kind, file.mode, &mut content)
        }
    }
}

/// Creates a repository in `root` with the objects of `source`, and with the refs and git index from `state`. Only the outer
/// repository, whose `state.prefix` (its path within the work tree) is empty, is put on `branch_ref`.
fn clone_repository(
    source: &Repository,
    mut state: RepositoryState,
    root: &Path,
    branch_ref: &str,
    sharing: Sharing<'_>,
    written: &Written<'_>,
) -> Result<Repository> {
    // `state.files` holds files from `.git`, including those that record an unfinished operation. A merge is kept, since it can
    // be completed on any branch. A rebase is dropped, since completing it would switch back to the source's branch.
    state.files.retain(|name, _| name.0.starts_with(b"info/") || name.0.starts_with(b"MERGE_"));
    state.refs.retain(|name, _| name.0 != STASH_REF && !name.0.starts_with(b"refs/bisect/"));
    if state.prefix.0.is_empty() {
        // Git cannot have both the branches `a` and `a/b`. Drop those that conflict with the new branch; the source still has
        // them.
        state.refs.retain(|name, _| {
            !Path::new(branch_ref).starts_with(bytes_to_path(&name.0))
                && !bytes_to_path(&name.0).starts_with(branch_ref)
        });
        state.set_branch(branch_ref.as_bytes());
    }
    let entries = match sharing {
        Sharing::WithSource => config::for_same_machine(&source.config),
        Sharing::ReadOnly(_) => config::for_other_machine(&source.config),
    };
    let clone = state.create_repository(root, &entries)?;
    let is_whole = !source.is_partial_clone() && !source.objects_dir().join("info/alternates").exists();
    let shared = match sharing {
        Sharing::ReadOnly(shared) if state.prefix.0.is_empty() && is_whole => Some(shared),
        _ => None,
    };
    // Try three times: an attempt fails if a concurrent `git gc` moves objects into a new pack, and the next one finds that pack.
    let link_all = || match shared {
        Some(shared) => shared.packs.link_objects_of(&source.objects_dir()),
        None => link_objects(&source.objects_dir(), &clone.objects_dir(), sharing),
    };
    link_all().or_else(|_| link_all()).or_else(|_| link_all())?;
    link_objects(&source.lfs_objects_dir(), &clone.lfs_objects_dir(), sharing)?;
    if let Some(shared) = shared {
        // This process is outside, where the directory has another path.
        SharedHistory { seen_at: Some(shared.packs.0.clone()), ..shared.clone() }
            .give_to(&clone.objects_dir())?;
        state.index.write(&clone, state.head.as_deref(), written, &state.prefix.0)?;
        return shared.give_to(&clone.objects_dir()).map(|()| clone);
    }
    // `info/alternates` lists other directories from which git reads objects. Make its relative paths absolute, so that they work
    // from the clone. Empty lines, comments and quoted paths are copied unchanged.
    if let Some(alternates) = read_regular_file(&source.objects_dir().join("info/alternates")) {
        let lines = alternates.split(|byte| *byte == b'\n');
        let absolute = lines.map(|line| match line {
            [] | [b'#' | b'"', ..] => line.to_vec(),
            _ => path_to_bytes(&source.objects_dir().join(bytes_to_path(line))).to_vec(),
        });
        fs::write(clone.objects_dir().join("info/alternates"), join_terminated(absolute, b'\n'))
            .with_path(root)?;
    }
    state.index.write(&clone, state.head.as_deref(), written, &state.prefix.0)?;
    // Those directories do not exist inside a sandbox.
    let alternates = clone.objects_dir().join("info/alternates");
    if sharing != Sharing::WithSource && alternates.exists() {
        clone.git("repack -a -q").run()?;
        fs::remove_file(&alternates).with_path(&alternates)?;
    }
    Ok(clone)
}

/// Hard-links the object files, or copies them if that fails. Objects never change, so two repositories can share the files.
fn link_objects(from: &Path, to: &Path, sharing: Sharing<'_>) -> Result<()> {
    let listing = Listing::scan(from, [Path::new("")]);
    listing
        .directories
        .iter()
        .try_for_each(|directory| fs::create_dir_all(to.join(bytes_to_path(&directory.path))))
        .with_path(to)?;
    for file in listing.files.iter().filter(|file| !file.path.starts_with(b"info/")) {
        let (from, to) = (from.join(bytes_to_path(&file.path)), to.join(bytes_to_path(&file.path)));
        let must_copy = match sharing {
            Sharing::WithSource => {
                fs::hard_link(&from, &to).is_err_and(|error| error.kind() != ErrorKind::AlreadyExists)
            }
            Sharing::ReadOnly(_) => !to.exists(),
        };
        if must_copy {
            fs::copy(&from, &to).inspect_err(|_| drop(fs::remove_file(&to))).with_path(&to)?;
        }
    }
    Ok(())
}

/// Copies a directory recursively, except for `skip` and special files such as sockets.
fn copy_directory(from: &Path, to: &Path, skip: &Path) -> Result<()> {
    for entry in fs::read_dir(from).with_path(from)? {
        let entry = entry.with_path(from)?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        let result: io::Result<()> = match entry.metadata() {
            Ok(metadata) if metadata.is_dir() && from != skip => {
                fs::create_dir(&to).with_path(&to)?;
                copy_directory(&from, &to, skip)?;
                fs::set_permissions(&to, metadata.permissions())
            }
            Ok(metadata) if metadata.is_symlink() => {
                fs::read_link(&from).and_then(|target| std::os::unix::fs::symlink(target, &to))
            }
            Ok(metadata) if metadata.is_file() => fs::copy(&from, &to).map(drop),
            other => other.map(drop),
        };
        match result {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error).with_path(&from),
            other => other.with_path(&to)?,
        }
    }
    Ok(())
}

/// Puts the work tree `tree`, which was restored from a saved copy, on a new branch without changing any file. Does nothing if
/// git or the repository is missing, or if an operation such as a merge or rebase is in progress. If a branch called `name`
/// exists, it is moved to the current commit, and its previous commit stays in its reflog.
pub fn switch_to_new_branch(tree: &Path, name: &str) -> Result<()> {
    let repository = match Repository::open_work_tree(&tree.canonicalize().with_path(tree)?) {
        Ok(Some(repository)) => repository,
        Ok(None) | Err(Error::NoGit) => return Ok(()),
        Err(error) => return Err(error),
    };
    let branch_ref = repository.branch_ref(name)?;
    let in_progress_markers =
        "MERGE_HEAD CHERRY_PICK_HEAD REVERT_HEAD BISECT_START rebase-merge rebase-apply sequencer";
    if in_progress_markers.split(' ').any(|file| repository.git_dir.join(file).exists()) {
        return Ok(());
    }
    // Set a user name and an email address, so that git does not look up the machine's name in DNS to make up an address.
    let git = |arguments| {
        repository
            .query(arguments)
            .with_config("user.name", "Stratavore")
            .with_config("user.email", "stratavore@localhost")
    };
    let head = repository.resolve("HEAD")?;
    // Git cannot have both the branches `a` and `a/b`. The person's own clone still has the one that is dropped here.
    if let Some((folder, _)) = branch_ref.rsplit_once('/')
        && repository.resolve(folder)?.is_some()
    {
        git("update-ref --no-deref -d").args([folder]).run()?;
    }
    if let Some(head) = head {
        git("update-ref --create-reflog").args([&branch_ref, &head]).run()?;
    }
    git("symbolic-ref HEAD").args([&branch_ref]).run().map(drop)
}

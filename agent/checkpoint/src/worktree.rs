//! Creates a session's own work tree as a clone of one on the same machine. It does not use `git worktree`, because all worktrees
//! of a repository share one stash.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::config;
use crate::error::{At, Error, Result};
use crate::git::{bytes, list, path};
use crate::hash::open;
use crate::index::{Index, Tracked};
use crate::manifest::TreeMetadata;
use crate::place::{TreeWriter, atomically};
use crate::repository::{Repository, read_regular_file};
use crate::state::{STASH, State};
use crate::store::Store;
use crate::survey::{Listing, Survey};

/// Makes `dest` a clone of `source` on a new branch, with the uncommitted work and the ignored files that `.stratavore.yaml`
/// lists under `carry`. Without git or a repository, it makes a plain copy.
pub fn worktree(source: &Path, dest: &Path, branch: &str) -> Result<()> {
    let source = source.canonicalize().at(source)?;
    let around = match Repository::around(&source) {
        Err(Error::NoGit) => None,
        other => other?,
    };
    let Some(repository) = around else {
        return atomically(dest, |dir| copy(&source, dir, &dir.canonicalize().at(dir)?));
    };
    let name = repository.branch_ref(branch)?;
    atomically(dest, |dir| {
        let scratch = tempfile::tempdir_in(dir).at(dir)?;
        let store = Store::open(&scratch.path().canonicalize().at(dir)?, repository.format)?;
        if repository.git_dir == source {
            let state = State { index: Index::default(), ..State::read(&repository, b"", &store)?.0 };
            let clone = clone(&repository, state, dir, &name)?;
            if config::get(&repository.config, "remote.origin.url").is_none() {
                clone.git("remote add origin").args([&source]).run()?;
            }
            return clone.git("checkout-index -a -u").run().map(drop);
        }
        let Survey { mut listing, repositories, .. } =
            Survey::of(&source, Some(repository), Tracked::new(), &store)?;
        // The destination may lie inside the source.
        let real = dir.canonicalize().at(dir)?;
        listing.directories.retain(|found| source.join(path(&found.path)) != real);
        let mut place = TreeWriter::fresh(dir);
        listing.directories.iter().try_for_each(|found| place.directory(&found.path))?;
        for file in &listing.files {
            match open(&source, file) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                other => place.file(
                    &file.path,
                    file.kind,
                    file.mode,
                    &mut other.at(&source.join(path(&file.path)))?.1,
                )?,
            }
        }
        for (repository, state) in repositories {
            let top = place.top(&state.prefix.0)?;
            clone(&repository, state, &top, &name)?;
        }
        place.finish(&TreeMetadata::of(&[], &listing.directories))
    })
}

fn clone(source: &Repository, mut state: State, top: &Path, branch: &str) -> Result<Repository> {
    // An unfinished merge is kept, since it can end on any branch. A rebase is dropped, since it would return to the source's
    // branch.
    state.files.retain(|name, _| name.0.starts_with(b"info/") || name.0.starts_with(b"MERGE_"));
    state.refs.retain(|name, _| name.0 != STASH && !name.0.starts_with(b"refs/bisect/"));
    if state.prefix.0.is_empty() {
        // Git cannot have both the branches `a` and `a/b`. Drop the conflicting ones; the source still has them.
        state.refs.retain(|name, _| {
            !Path::new(branch).starts_with(path(&name.0)) && !path(&name.0).starts_with(branch)
        });
        state.set_branch(branch.as_bytes());
    }
    let clone = state.create(top, &config::for_same_machine(&source.config))?;
    // A concurrent `git gc` may move objects into a new pack, which the next attempt finds.
    let all = || link(&source.objects(), &clone.objects());
    all().or_else(|_| all()).or_else(|_| all())?;
    link(&source.lfs_objects(), &clone.lfs_objects())?;
    if let Some(alternates) = read_regular_file(&source.objects().join("info/alternates")) {
        let lines = alternates.split(|byte| *byte == b'\n');
        let absolute = lines.map(|line| match line {
            [] | [b'#' | b'"', ..] => line.to_vec(),
            _ => bytes(&source.objects().join(path(line))).to_vec(),
        });
        fs::write(clone.objects().join("info/alternates"), list(absolute, b'\n')).at(top)?;
    }
    state.index.write(&clone, state.head.as_deref())?;
    Ok(clone)
}

/// Hard-links the object files, or copies them if that fails. Objects never change, so two repositories can share the files.
fn link(from: &Path, to: &Path) -> Result<()> {
    let listing = Listing::of(from, [Path::new("")]);
    listing.directories.iter().try_for_each(|found| fs::create_dir_all(to.join(path(&found.path)))).at(to)?;
    for file in listing.files.iter().filter(|file| !file.path.starts_with(b"info/")) {
        let (from, to) = (from.join(path(&file.path)), to.join(path(&file.path)));
        if fs::hard_link(&from, &to).is_err_and(|error| error.kind() != ErrorKind::AlreadyExists) {
            fs::copy(&from, &to).inspect_err(|_| drop(fs::remove_file(&to))).at(&to)?;
        }
    }
    Ok(())
}

/// Copies a directory recursively, except for `skip` and special files such as sockets.
fn copy(from: &Path, to: &Path, skip: &Path) -> Result<()> {
    for entry in fs::read_dir(from).at(from)? {
        let entry = entry.at(from)?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        let result: io::Result<()> = match entry.metadata() {
            Ok(found) if found.is_dir() && from != skip => {
                fs::create_dir(&to).at(&to)?;
                copy(&from, &to, skip)?;
                fs::set_permissions(&to, found.permissions())
            }
            Ok(found) if found.is_symlink() => {
                fs::read_link(&from).and_then(|target| std::os::unix::fs::symlink(target, &to))
            }
            Ok(found) if found.is_file() => fs::copy(&from, &to).map(drop),
            other => other.map(drop),
        };
        match result {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error).at(&from),
            other => other.at(&to)?,
        }
    }
    Ok(())
}

/// Puts a restored tree on a new branch without touching files. Does nothing without git, or in a merge, rebase or the
/// like. If the name is taken, the commit that had it stays in the branch's reflog.
pub fn branch(tree: &Path, name: &str) -> Result<()> {
    let repository = match Repository::at(&tree.canonicalize().at(tree)?) {
        Ok(Some(repository)) => repository,
        Ok(None) | Err(Error::NoGit) => return Ok(()),
        Err(error) => return Err(error),
    };
    let full = repository.branch_ref(name)?;
    let busy = "MERGE_HEAD CHERRY_PICK_HEAD REVERT_HEAD BISECT_START rebase-merge rebase-apply sequencer";
    if busy.split(' ').any(|file| repository.git_dir.join(file).exists()) {
        return Ok(());
    }
    // Given a user name and address, git does not look up the machine's name in DNS.
    let git = |words| {
        repository.query(words).set("user.name", "Stratavore").set("user.email", "stratavore@localhost")
    };
    if let Some(head) = repository.resolve("HEAD")? {
        git("update-ref --create-reflog").args([&full, &head]).run()?;
    }
    git("symbolic-ref HEAD").args([&full]).run().map(drop)
}

//! The session's part: it brings what the host has supplied into a work tree. Each function can be repeated.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Contents;
use super::lfs::{LfsFile, POINTER_BYTES_MAX, Pointer};
use super::submodules::{Submodule, printable};
use crate::checkout::{self, Destination};
use crate::config::{self, LFS_FILTER_ENTRIES};
use crate::error::{Error, Result, WithPath};
use crate::git::{Git, bytes_to_path, join_terminated, lossy_string, split_at_nul};
use crate::manifest::FILE;
use crate::mirror::RemoteBranch;
use crate::repository::{Repository, read_regular_file};
use crate::shared::{PackDir, SharedHistory};
use crate::store::Store;
use crate::tree_writer::TreeWriter;

/// In `.git`. Holds the [`SharedHistory`] as the session's own programs see it.
const SUPPLY_FILE: &str = "stratavore-supply.json";
/// In `.git`. A submodule that a merge removes goes there, so that its ignored files are not lost.
const REMOVED_DIR: &str = "stratavore-removed-submodules";

/// Checks out the empty submodules of HEAD, and replaces its pointers by their files, as far as `shared` has them.
pub fn complete_tree(tree: &Path, shared: &SharedHistory) -> Result<()> {
    match open(tree)? {
        Some(repository) => complete(&repository, shared),
        None => Ok(()),
    }
}

/// Gives the tree what git needs to merge these commits without the network. No file changes.
pub fn prepare_merge(tree: &Path, shared: &SharedHistory, commits: &[String]) -> Result<()> {
    let Some(repository) = open(tree)? else { return Ok(()) };
    let inside = SharedHistory {
        packs: shared.seen_at.clone().map_or_else(|| shared.packs.clone(), PackDir),
        seen_at: shared.seen_at.clone(),
    };
    let json = serde_json::to_vec(&inside).map_err(std::io::Error::from).with_path(tree)?;
    TreeWriter::for_directory_in_use(&repository.git_dir)?.write_file(
        SUPPLY_FILE.as_bytes(),
        FILE,
        0o644,
        &mut &json[..],
    )?;
    for commit in commits {
        let contents = read_contents(&repository, commit)?;
        receive_lfs_objects(&repository, &contents, shared)?;
        // Git looks into a submodule that both sides have moved.
        for submodule in &contents.submodules {
            if let Some(inner) = open_below(&repository, &submodule.path)? {
                shared.add_to_objects(&inner.objects_dir())?;
            }
        }
    }
    Ok(())
}

/// Git leaves a submodule as it is when a merge moves or removes it, so the next commit would undo that change. This makes the
/// submodules follow the index, wherever it differs from the commit `before`. `incoming` is the commit that was merged.
pub fn follow_submodules(tree: &Path, before: &str, incoming: &str) -> Result<()> {
    let Some(repository) = open(tree)? else { return Ok(()) };
    let supply = read_regular_file(&repository.git_dir.join(SUPPLY_FILE));
    let shared: Option<SharedHistory> = supply.and_then(|json| serde_json::from_slice(&json).ok());
    follow(&repository, before, incoming, shared.as_ref())
}

/// For a place without git-lfs, such as a container, in which git would fail on the configured filter. Removes the filter, and
/// turns the unchanged files into pointers again. Returns whether there was a filter.
pub fn withdraw_lfs(tree: &Path) -> Result<bool> {
    let Some(repository) = open(tree)? else { return Ok(false) };
    let contents = read_head(&repository)?;
    let mut had_filter = config::get(&repository.config, "filter.lfs.process").is_some();
    if had_filter {
        let is_unchanged = |file: &&LfsFile| file.pointer.matches(&on_disk(&repository, &file.entry.path));
        let unchanged = Vec::from_iter(contents.lfs_files.iter().filter(is_unchanged));
        rewrite(&repository, &unchanged, repository.git_without_filters(CHECKOUT_INDEX))?;
        repository.git("config --local --remove-section filter.lfs").run()?;
    }
    for submodule in &contents.submodules {
        if let Some(inner) = open_below(&repository, &submodule.path)? {
            had_filter |= withdraw_lfs(&inner.top)?;
        }
    }
    Ok(had_filter)
}

fn open(tree: &Path) -> Result<Option<Repository>> {
    Repository::open_work_tree(&tree.canonicalize().with_path(tree)?)
}

fn on_disk(repository: &Repository, path: &[u8]) -> PathBuf {
    repository.top.join(bytes_to_path(path))
}

/// The file or directory at `path`, unless it is missing or a link leads to it.
fn without_links(repository: &Repository, path: &[u8]) -> Option<PathBuf> {
    Some(on_disk(repository, path)).filter(|full| full.canonicalize().is_ok_and(|real| real == *full))
}

fn open_below(repository: &Repository, path: &[u8]) -> Result<Option<Repository>> {
    without_links(repository, path).map_or(Ok(None), |dir| Repository::open_work_tree(&dir))
}

fn read_contents(repository: &Repository, commit: &str) -> Result<Contents> {
    let scratch = tempfile::tempdir_in(&repository.git_dir).with_path(&repository.git_dir)?;
    let store = Store::open(scratch.path(), repository.format)?;
    store.add_alternate(&repository.objects_dir())?;
    Contents::read(&store, commit)
}

fn read_head(repository: &Repository) -> Result<Contents> {
    match repository.resolve("HEAD")? {
        Some(head) => read_contents(repository, &head),
        None => Ok(Contents::default()),
    }
}

fn complete(repository: &Repository, shared: &SharedHistory) -> Result<()> {
    let contents = read_head(repository)?;
    receive_lfs_objects(repository, &contents, shared)?;
    replace_pointers(repository, &contents.lfs_files)?;
    for submodule in &contents.submodules {
        complete_submodule(repository, submodule, shared)?;
    }
    Ok(())
}

fn complete_submodule(outer: &Repository, submodule: &Submodule, shared: &SharedHistory) -> Result<()> {
    let Some(dir) = without_links(outer, &submodule.path) else { return Ok(()) };
    let is_empty = dir.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    let source = fs::read(shared.packs.submodule_file(&submodule.commit)).ok();
    let source: Option<RemoteBranch> = source.and_then(|json| serde_json::from_slice(&json).ok());
    if is_empty && let (Some(source), Some(declared)) = (source, &submodule.declaration) {
        for (key, value) in [("url", source.url.as_str()), ("active", "true")] {
            let key = format!("submodule.{}.{key}", declared.name);
            outer.git("config --local --replace-all --").args([key.as_str(), value]).run()?;
        }
        // The directory has the time of the files around it.
        let modified = checkout::modified(&dir.metadata().with_path(&dir)?);
        source.check_out_commit(
            &Destination { modified, ..Destination::from(&dir) },
            &submodule.commit,
            shared,
        )?;
    }
    match Repository::open_work_tree(&dir)? {
        Some(inner) => complete(&inner, shared),
        None => Ok(()),
    }
}

/// Also configures the filter, so that git commits an edited file as a new pointer.
fn receive_lfs_objects(repository: &Repository, contents: &Contents, shared: &SharedHistory) -> Result<()> {
    if !contents.uses_lfs || !crate::has_git_lfs() {
        return Ok(());
    }
    let dir = repository.lfs_objects_dir();
    let mut writer = TreeWriter::for_directory_in_use(&dir)?;
    for file in &contents.lfs_files {
        let name = file.pointer.object_name();
        if !dir.join(&name).exists()
            && let Ok(mut object) = File::open(shared.packs.lfs_dir().join(&name))
        {
            writer.write_file(name.as_bytes(), FILE, 0o644, &mut object)?;
        }
    }
    for (key, value) in LFS_FILTER_ENTRIES {
        if config::get(&repository.config, key).is_none() {
            repository.git("config --local").args([key, value]).run()?;
        }
    }
    Ok(())
}

/// Replaces the pointers on the disk by their files, as far as the repository has the objects.
pub(crate) fn restore_lfs_files(repository: &Repository) -> Result<()> {
    if !repository.lfs_objects_dir().is_dir() {
        return Ok(());
    }
    replace_pointers(repository, &read_head(repository)?.lfs_files)
}

fn replace_pointers(repository: &Repository, files: &[LfsFile]) -> Result<()> {
    let is_replaceable = |file: &&LfsFile| {
        let path = on_disk(repository, &file.entry.path);
        let is_small = path.symlink_metadata().is_ok_and(|found| found.len() <= POINTER_BYTES_MAX);
        is_small
            && read_regular_file(&path).and_then(|text| Pointer::parse(&text)).as_ref() == Some(&file.pointer)
            && repository.lfs_objects_dir().join(file.pointer.object_name()).is_file()
    };
    let pointers = Vec::from_iter(files.iter().filter(is_replaceable));
    if pointers.is_empty() || !crate::has_git_lfs() {
        return Ok(());
    }
    rewrite(repository, &pointers, git_with_lfs_filter(repository, CHECKOUT_INDEX))
}

const CHECKOUT_INDEX: &str = "checkout-index -f -u -z --stdin";

/// Lets `checkout` write those of the files again that the index has as HEAD has them, and that git does not hide.
fn rewrite(repository: &Repository, files: &[&LfsFile], checkout: Git) -> Result<()> {
    let listing = repository.query("ls-files -z -s -v").run()?;
    let indexed = std::collections::HashSet::<&[u8]>::from_iter(split_at_nul(&listing));
    let mut paths = Vec::new();
    for LfsFile { entry, .. } in files {
        let record = [format!("H {:o} {} 0\t", entry.mode, entry.id).as_bytes(), &entry.path].concat();
        if let Some(file) = without_links(repository, &entry.path).filter(|_| indexed.contains(&record[..])) {
            // Git leaves a file alone whose time its index knows.
            checkout::set_modified(&file, Duration::from_secs(1)).with_path(&file)?;
            paths.push(&entry.path);
        }
    }
    checkout.run_with_input(&join_terminated(paths, 0)).map(drop)
}

/// Runs the filter of Git LFS, if this machine has it, and none that the repository configures.
pub(crate) fn git_with_lfs_filter(repository: &Repository, arguments: &str) -> Git {
    let mut git = repository.git_without_filters(arguments);
    if repository.lfs_objects_dir().is_dir() && crate::has_git_lfs() {
        for (key, value) in LFS_FILTER_ENTRIES {
            git = git.with_config(key, value);
        }
    }
    git
}

/// A submodule whose entry in the index differs from a commit's. An id is `None` where the path is no submodule.
struct Move {
    path: Vec<u8>,
    from: Option<String>,
    to: Option<String>,
}

fn list_moves(repository: &Repository, before: &str) -> Result<Vec<Move>> {
    let git =
        repository.query("diff-index --cached --raw -z --no-renames --no-abbrev --ignore-submodules=none");
    let output = git.args([before, "--"]).run()?;
    let mut records = split_at_nul(&output);
    let mut moves = Vec::new();
    while let (Some(status), Some(path)) = (records.next(), records.next()) {
        let status = lossy_string(status);
        let words = Vec::from_iter(status.trim_start_matches(':').split(' '));
        let [old_mode, new_mode, old_id, new_id, kind] = words[..] else { continue };
        let from = (old_mode == "160000").then(|| old_id.to_owned());
        let to = (new_mode == "160000").then(|| new_id.to_owned());
        // The model resolves a conflict.
        if kind != "U" && (from.is_some() || to.is_some()) {
            moves.push(Move { path: path.into(), from, to });
        }
    }
    Ok(moves)
}

fn follow(
    repository: &Repository,
    before: &str,
    incoming: &str,
    shared: Option<&SharedHistory>,
) -> Result<()> {
    let moves = list_moves(repository, before)?;
    if moves.is_empty() {
        return Ok(());
    }
    // All are examined before one is touched, so that a refusal leaves them as they were.
    let mut due = Vec::new();
    for change in &moves {
        let Some(inner) = open_below(repository, &change.path)? else { continue };
        if let Some(shared) = shared {
            shared.add_to_objects(&inner.objects_dir())?;
        }
        let head = inner.resolve("HEAD")?;
        if head != change.to {
            check_may_follow(repository, &inner, head.as_ref(), change)?;
            due.push((inner, change));
        }
    }
    for (inner, change) in due {
        match (&change.from, &change.to) {
            (Some(from), Some(to)) => move_submodule(&inner, from, to, shared)?,
            _ => set_aside(repository, &inner)?,
        }
    }
    if let Some(shared) = shared {
        for submodule in read_contents(repository, incoming)?.submodules {
            let is_it = |change: &Move| {
                change.path == submodule.path && change.to.as_ref() == Some(&submodule.commit)
            };
            if moves.iter().any(is_it) {
                complete_submodule(repository, &submodule, shared)?;
            }
        }
    }
    Ok(())
}

fn check_may_follow(
    outer: &Repository,
    inner: &Repository,
    head: Option<&String>,
    change: &Move,
) -> Result<()> {
    let refuse = |why| Err(Error::SubmoduleCannotFollow { path: printable(&change.path), why });
    let status = git_with_lfs_filter(inner, "status --porcelain --ignore-submodules=none").run()?;
    if head != change.from.as_ref() || !status.is_empty() {
        return refuse("it holds work of its own; next: undo that work, or merge by hand");
    }
    if let Some(commit) = &change.to {
        if inner.resolve(&format!("{commit}^{{commit}}"))?.is_none() {
            return refuse(
                "its new commit was not fetched; next: add its repository with `stratavore projects set PROJECT --remote URL`",
            );
        }
    } else {
        let literal = [b":(literal)", &change.path[..]].concat();
        if !outer.query("ls-files -z --").args([bytes_to_path(&literal)]).run()?.is_empty() {
            return refuse("files take its place; next: merge by hand");
        }
    }
    Ok(())
}

fn move_submodule(inner: &Repository, from: &str, to: &str, shared: Option<&SharedHistory>) -> Result<()> {
    if let Some(shared) = shared {
        receive_lfs_objects(inner, &read_contents(inner, to)?, shared)?;
    }
    // The filter would try to download an object that is missing.
    git_with_lfs_filter(inner, "checkout -q --detach --no-recurse-submodules")
        .args([to])
        .env("GIT_LFS_SKIP_SMUDGE", "1")
        .with_config("user.name", "Stratavore")
        .with_config("user.email", "stratavore@localhost")
        .run()?;
    restore_lfs_files(inner)?;
    follow(inner, from, to, shared)
}

fn set_aside(outer: &Repository, inner: &Repository) -> Result<()> {
    let dir = outer.git_dir.join(REMOVED_DIR);
    fs::create_dir_all(&dir).with_path(&dir)?;
    let place = tempfile::tempdir_in(&dir).with_path(&dir)?.keep();
    fs::rename(&inner.top, place).with_path(&inner.top)
}

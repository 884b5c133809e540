//! Copies an environment into a session's tree and home. This runs inside, and can be repeated after an interruption.
//!
//! The kernel shares the blocks of a copied file where the file system can. A hard link would let one session write into the
//! files of all.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use stratavore_checkpoint::{LAYER_MARKER, SetupWatch, Sources, file_hash};

use super::builder::{Contents, RESULT_FILE, TIMES_FILE};
use super::{ENVIRONMENT, some_of, spare};
use crate::isolation::sandbox::{AGENT_HOME, HOME, WORKSPACE};
use crate::isolation::skeleton::Skeleton;
use crate::isolation::workspace_dir;

/// In the coding agent's home, from the creation of a tree until its setup has ended.
pub(crate) const SETUP_MARKER: &str = "setup-unfinished";

/// The entry point. It starts in the tree, its arguments are the mounted layers, and it prints a `Result<Option<String>, String>`.
pub fn main() -> ExitCode {
    let result = std::env::current_dir().and_then(|tree| deliver(&tree, std::env::args().skip(2).collect()));
    let printed = serde_json::to_writer(io::stdout(), &result.map_err(|error| error.to_string()));
    ExitCode::from(u8::from(printed.is_err()))
}

/// Moves the spare's layers to their places, where those are free. Returns the names of those that it has moved.
fn take_spare(tree: &Path, layers: &[(u64, String)]) -> Vec<String> {
    let spare = Path::new(WORKSPACE).join(spare::CLAIMED);
    let is_moved = |name: &&String| {
        let to = name
            .strip_prefix("home/")
            .map(|rest| Path::new(HOME).join(rest))
            .or_else(|| Some(tree.join(name.strip_prefix("tree/")?)));
        to.is_some_and(|to| fs::rename(spare.join(name), to).is_ok())
    };
    let moved = layers.iter().map(|(_, name)| name).filter(is_moved).cloned().collect();
    stratavore_settings::remove::force_remove_dir(&spare).ok();
    moved
}

/// Copies all but the `layers`, which are mounted. Returns what the session must be told.
fn deliver(tree: &Path, mut layers: Vec<String>) -> io::Result<Option<String>> {
    let (environment, result_file) =
        (Path::new(ENVIRONMENT), Path::new(ENVIRONMENT).join("agent").join(RESULT_FILE));
    let result: Result<Contents, String> = serde_json::from_slice(&fs::read(&result_file)?)?;
    let Contents { changed, mut removed, git_settings, layers: large, .. } =
        result.map_err(io::Error::other)?;
    let in_tree = |name: &String| name.strip_prefix("tree/").map(|name| tree.join(name));
    if Path::new(AGENT_HOME).join(SETUP_MARKER).exists() {
        // The entry point records the edits, and reports a tree that cannot be read.
        SetupWatch { top: tree, home: Path::new(AGENT_HOME) }.begin().ok();
        // An environment of an earlier release has no times, so all files count as changed.
        let times = fs::read(result_file.with_file_name(TIMES_FILE)).unwrap_or_default();
        Sources::read(tree, &Vec::from_iter(layers.iter().filter_map(in_tree)))
            .and_then(|sources| sources.align_times(&times, &environment.join("tree")))
            .map_err(io::Error::other)?;
    }
    // What the setup has changed of the skeleton, as with `rustup default`, is no conflict.
    let skeleton = Skeleton::load();
    skeleton.remove_unchanged(Path::new(HOME))?;
    layers.extend(take_spare(tree, &large));
    let mut copier = Copier { layers, changed, conflicts: Vec::new() };
    copier.merge(&environment.join("tree"), tree, "tree")?;
    copier.merge(&environment.join("home"), Path::new(HOME), "home")?;
    skeleton.create(Path::new(HOME)).ok();
    // The environments of earlier releases have nothing beside the tree.
    if environment.join(workspace_dir::NAME).exists() {
        copier.merge(&environment.join(workspace_dir::NAME), Path::new(WORKSPACE), WORKSPACE)?;
    }
    for (name, changes) in git_settings {
        if in_tree(&name).is_none_or(|file| super::git_settings::apply(&file, &changes).is_err()) {
            copier.conflicts.push(name);
        }
    }
    // A tree need not be a repository.
    reset_index_sizes(tree, &copier.changed).ok();
    removed.retain(|name| in_tree(name).is_some_and(|path| path.symlink_metadata().is_ok()));
    let shown =
        |name: &String| name.strip_prefix("tree/").map_or_else(|| name.replacen("home", "~", 1), Into::into);
    let kept = Vec::from_iter(copier.conflicts.iter().chain(&removed).map(shown));
    Ok((!kept.is_empty()).then(|| {
        format!("the setup changes or removes {}, and this session keeps its own version", some_of(&kept))
    }))
}

/// Makes git compare the contents of the files that the setup has changed. It takes another size for an edit, even where a filter
/// such as Git LFS gives back what is committed.
fn reset_index_sizes(tree: &Path, changed: &BTreeMap<String, String>) -> io::Result<()> {
    if changed.is_empty() {
        return Ok(());
    }
    let filtered = ["ls-files", "-zsv", "--", super::reads::FILTERED_FILES];
    let listed = Command::new("git").current_dir(tree).args(filtered).output()?.stdout;
    let is_changed = |entry: &&[u8]| {
        String::from_utf8_lossy(entry)
            .split_once(" 0\t")
            .is_some_and(|(_, name)| changed.contains_key(&format!("tree/{name}")))
    };
    // Any other letter stands for a flag, which the entry would lose.
    let entries = listed.split(|byte| *byte == 0).filter_map(|entry| entry.strip_prefix(b"H "));
    let input = Vec::from_iter(entries.filter(is_changed).flat_map(|entry| [entry, b"\0"].concat()));
    if input.is_empty() {
        return Ok(());
    }
    let mut update = Command::new("git")
        .current_dir(tree)
        .args(["update-index", "-z", "--index-info"])
        .stdin(Stdio::piped())
        .spawn()?;
    let written = update.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(&input));
    update.wait().and(written)
}

/// Calls `visit` for `top` and all below it, and enters the directories for which it returns true. No link is followed.
pub(crate) fn walk(top: &Path, visit: &mut dyn FnMut(&Path, &Metadata) -> bool) {
    let mut unvisited = vec![top.to_owned()];
    while let Some(path) = unvisited.pop() {
        if path.symlink_metadata().is_ok_and(|found| visit(&path, &found) && found.is_dir()) {
            unvisited.extend(path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()));
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Copier {
    layers: Vec<String>,
    /// See [`Contents::changed`].
    changed: BTreeMap<String, String>,
    /// The paths at which something else was in the way.
    conflicts: Vec<String>,
}

impl Copier {
    /// Adds the entries of `from` to `to`, with their permissions and times. It replaces no work.
    pub(crate) fn merge(&mut self, from: &Path, to: &Path, dir_name: &str) -> io::Result<()> {
        for entry in from.read_dir()? {
            let entry = entry?;
            let (name, found) = (format!("{dir_name}/{}", entry.file_name().display()), entry.metadata()?);
            let (from, to) = (entry.path(), to.join(entry.file_name()));
            match to.symlink_metadata() {
                _ if self.layers.contains(&name) => {}
                Err(_) if found.is_dir() => {
                    fs::create_dir(&to)?;
                    self.merge(&from, &to, &name)?;
                    fs::set_permissions(&to, found.permissions())?;
                }
                Err(_) if found.is_symlink() => symlink(from.read_link()?, &to)?,
                Err(_) if found.is_file() => copy_file(&from, &found, &to)?,
                // A socket or pipe is of no use without its process.
                Err(_) => {}
                // A submodule that has come along in a checkpoint.
                Ok(_) if from.join(".git").is_file() && to.join(".git").is_dir() => {}
                Ok(there) if there.is_dir() && found.is_dir() => {
                    fs::remove_file(to.join(LAYER_MARKER)).ok();
                    self.merge(&from, &to, &name)?;
                }
                Ok(there) if there.is_file() && found.is_file() => {
                    let is_half_copied = there.mode() & 0o777 == 0;
                    let hash = file_hash(&to).unwrap_or_default();
                    if is_half_copied || self.changed.get(&name) == Some(&hash) {
                        fs::remove_file(&to)?;
                        copy_file(&from, &found, &to)?;
                    } else if file_hash(&from)? != hash {
                        self.conflicts.push(name);
                    }
                }
                Ok(_) if found.is_symlink() && from.read_link().ok() == to.read_link().ok() => {}
                Ok(_) => self.conflicts.push(name),
            }
        }
        Ok(())
    }
}

/// The file gets its permissions last, so that one without any is known to be incomplete.
fn copy_file(from: &Path, found: &Metadata, to: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o000).open(to)?;
    io::copy(&mut File::open(from)?, &mut file)?;
    file.set_modified(found.modified()?)?;
    file.set_permissions(Permissions::from_mode(found.mode() & 0o777))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_completes_an_interrupted_one_and_replaces_no_work() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (from, to, names) = (from.path(), to.path(), ["new", "half", "lock", "edited"]);
        names.iter().for_each(|name| fs::write(from.join(name), "built").unwrap());
        [("half", "bu"), ("lock", "old"), ("edited", "work")]
            .iter()
            .for_each(|(name, text)| fs::write(to.join(name), text).unwrap());
        fs::set_permissions(to.join("half"), Permissions::from_mode(0o000)).unwrap();
        let old = file_hash(&to.join("lock")).unwrap();
        let changed = ["tree/lock", "tree/edited"].map(|name| (name.into(), old.clone())).into();

        let mut copier = Copier { changed, ..Copier::default() };
        copier.merge(from, to, "tree").unwrap();
        assert_eq!(
            names.map(|name| fs::read_to_string(to.join(name)).unwrap()),
            ["built", "built", "built", "work"]
        );
        assert_eq!(copier.conflicts, ["tree/edited"]);
        let [original, copy] = [from, to].map(|dir| dir.join("new").metadata().unwrap());
        assert_eq!((copy.modified().unwrap(), copy.nlink()), (original.modified().unwrap(), 1));
    }
}

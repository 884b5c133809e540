//! Tries a failed check without the session's changes (rule G6). That happens in the tree itself, because an editable install or a
//! build directory names the tree's path, and would lead a check in a copy back to the changed code.
//!
//! The session's files are in git meanwhile. Its host takes no checkpoint, and brings them back if the session is stopped.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use stratavore_checkpoint::LiveTree;

use super::git::{Git, join, output_of, text_of};
use super::setup_edits;

/// In the private home. A trial locks it exclusively, and a checkpoint shared.
pub(crate) const LOCK_FILE: &str = "base-trial.lock";
/// Has the copies of [`SAVED`], and the file [`WORK`].
const FOLDER: &str = ".git/stratavore-base-trial";
const SAVED: [&str; 2] = ["HEAD", "index"];
/// Names the git tree with the session's files, for as long as the work tree may lack them.
const WORK: &str = "work";
/// Python takes a file for unchanged if it has the same size, and the same time in whole seconds.
const CLOCK_STEP: Duration = Duration::from_millis(1020);

/// Runs `trial` with the files of `base`. After an error, call [`recover`].
pub(super) fn run<T>(git: Git<'_>, home: &Path, base: &str, trial: impl FnOnce() -> T) -> io::Result<T> {
    let lock = File::options().create(true).append(true).open(home.join(LOCK_FILE))?;
    lock.lock()?;
    let outcome = switch_to(git, base).map(|()| trial());
    recover(git).and(outcome)
}

/// Whether the tree may have the base's files.
pub(super) fn is_running(git: Git<'_>) -> bool {
    git.0.join(FOLDER).join(WORK).is_file()
}

fn switch_to(git: Git<'_>, base: &str) -> io::Result<()> {
    let changes = git.run("diff --raw --no-renames --ignore-submodules=untracked", &[base, "--"])?;
    if changes.lines().any(|line| line.split('\t').next().is_some_and(|modes| modes.contains("160000 "))) {
        return Err(io::Error::other("a submodule has changed"));
    }
    let folder = git.0.join(FOLDER);
    let repository = git.0.join(".git");
    fs::remove_dir_all(&folder).ok();
    fs::create_dir(&folder)?;
    for name in SAVED {
        fs::hard_link(repository.join(name), folder.join(name))?;
    }
    let index = folder.join("snapshot");
    let snapshot =
        |words: &str, input: &[u8]| text_of(git.command(words).env("GIT_INDEX_FILE", &index), input);
    // An ignored file belongs to the snapshot if either side tracks it.
    snapshot(&format!("read-tree {base}"), b"")?;
    // A power cut must not take the only copy of the work.
    snapshot("-c core.fsync=loose-object add -A", b"")?;
    let forced = output_of(&mut git.command("ls-files -zci --exclude-standard"), b"")?;
    snapshot("update-index -z --add --remove --stdin", &forced)?;
    let work = snapshot("-c core.fsync=loose-object write-tree", b"")?;
    let files = with_setup_edits(git, base, &work, &folder.join("base"))?;
    replace(&folder.join(WORK), &work)?;
    fs::rename(&index, repository.join("index"))?;
    replace(&repository.join("HEAD"), &format!("{base}\n"))?;
    check_out(git, &files)
}

/// The files of `base` with the setup's edits from `work`, which the checks need on both sides. `index` is a scratch file.
fn with_setup_edits(git: Git<'_>, base: &str, work: &str, index: &Path) -> io::Result<String> {
    let live = LiveTree::read(git.0, &[]).map_err(io::Error::other)?;
    let mut paths = live.as_ref().map(setup_edits::paths).unwrap_or_default();
    // Such an edit was made to another version of the file.
    for differing in git.paths("diff-tree -r -z --name-only", &[base, "HEAD"])? {
        paths.remove(&differing);
    }
    if paths.is_empty() {
        return Ok(base.into());
    }
    let run = |words: &str, input: &[u8]| {
        text_of(git.command(words).env("GIT_INDEX_FILE", index).env("GIT_LITERAL_PATHSPECS", "1"), input)
    };
    run(&format!("read-tree {base}"), b"")?;
    run(&format!("reset -q --pathspec-from-file=- --pathspec-file-nul {work}"), &join(&paths))?;
    run("write-tree", b"")
}

/// Brings the session's files back, unless the tree has them. It can be repeated wherever it is interrupted.
pub(crate) fn recover(git: Git<'_>) -> io::Result<()> {
    let folder = git.0.join(FOLDER);
    if !is_running(git) {
        return Ok(());
    }
    fs::remove_file(git.0.join(".git/index.lock")).ok();
    // The index is the last to be put back.
    if folder.join("index").exists() {
        check_out(git, &fs::read_to_string(folder.join(WORK))?)?;
        // Not `git clean`, which would also remove the session's empty folders.
        for path in git.paths("ls-files -zo --exclude-standard", &[])? {
            fs::remove_file(git.0.join(path)).ok();
        }
    }
    for name in SAVED.iter().filter(|name| folder.join(name).exists()) {
        fs::rename(folder.join(name), git.0.join(".git").join(name))?;
    }
    git.run("update-index -q --unmerged --refresh", &[]).ok();
    fs::remove_dir_all(folder)
}

fn check_out(git: Git<'_>, tree: &str) -> io::Result<()> {
    std::thread::sleep(CLOCK_STEP);
    git.run("read-tree --reset -u --no-recurse-submodules --end-of-options", &[tree]).map(drop)
}

fn replace(file: &Path, text: &str) -> io::Result<()> {
    let new = file.with_extension("new");
    fs::write(&new, text)?;
    File::open(&new)?.sync_all()?;
    fs::rename(new, file)
}

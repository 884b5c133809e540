//! Remembers a tree, and undoes what happens to it afterwards: to its files, its index, its branches and the repositories in it.
//! Files that git ignores are left alone.
//!
//! Git can write an unchanged tracked file again. All other files are copied, so they come back byte for byte, and no uncommitted
//! content reaches the repository's objects.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::file_hash;
use stratavore_settings::remove::force_remove_dir;

use super::file_times;
use super::git::{Git, bytes_of, join, output_of, path_of, split};
use crate::machine::disk::is_no_space;

/// In the git directory. The newest discarded version of each file is kept there.
const DISCARDED: &str = "stratavore/discarded";
/// Those in the git directory that are put back.
const GIT_FILES: [&str; 9] = [
    "index",
    "info/exclude",
    "info/sparse-checkout",
    "logs/refs/stash",
    "MERGE_HEAD",
    "MERGE_MODE",
    "MERGE_MSG",
    "CHERRY_PICK_HEAD",
    "REVERT_HEAD",
];
/// The folders in the git directory of an unfinished operation.
const OPERATIONS: [&str; 3] = ["rebase-merge", "rebase-apply", "sequencer"];

/// The contents of a snapshot's directory. The first two list paths, each followed by a null byte.
const COPIED_LIST: &str = "copied";
const NESTED_LIST: &str = "nested";
const FILE_COPIES: &str = "files";
const GIT_COPIES: &str = "git";
const REFS_FILE: &str = "refs.json";

/// What a repository has besides its files.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Refs {
    /// The branch that is checked out.
    branch: Option<String>,
    head: Option<String>,
    /// The branches, the tags and the stash.
    ids: BTreeMap<String, String>,
    worktrees: BTreeSet<String>,
    operations: BTreeSet<String>,
}

impl Refs {
    fn read(git: Git<'_>, git_dir: &Path) -> io::Result<Self> {
        let refs =
            git.run("for-each-ref --format=%(refname):%(objectname) refs/heads refs/tags refs/stash", &[])?;
        let worktrees = git.run("worktree list --porcelain", &[])?;
        Ok(Self {
            branch: git.run("symbolic-ref -q HEAD", &[]).ok(),
            head: git.commit_of("HEAD"),
            ids: refs
                .lines()
                .filter_map(|line| line.split_once(':'))
                .map(|(name, id)| (name.into(), id.into()))
                .collect(),
            // The first is the main one.
            worktrees: worktrees
                .lines()
                .filter_map(|line| line.strip_prefix("worktree "))
                .skip(1)
                .map(Into::into)
                .collect(),
            operations: OPERATIONS
                .into_iter()
                .filter(|name| git_dir.join(name).exists())
                .map(Into::into)
                .collect(),
        })
    }

    fn restore(&self, git: Git<'_>, git_dir: &Path, now: &Self) -> io::Result<()> {
        for name in now.operations.difference(&self.operations) {
            force_remove_dir(&git_dir.join(name))?;
        }
        for path in now.worktrees.difference(&self.worktrees) {
            git.run("worktree remove --force --force", &[path])?;
        }
        for name in now.ids.keys().filter(|name| !self.ids.contains_key(*name)) {
            git.run("update-ref -d", &[name])?;
        }
        for (name, id) in self.ids.iter().filter(|(name, id)| now.ids.get(*name) != Some(*id)) {
            git.run("update-ref --create-reflog", &[name, id])?;
        }
        match (&self.branch, &self.head) {
            (Some(branch), _) => git.run("symbolic-ref HEAD", &[branch]).map(drop),
            (None, Some(commit)) => git.run("update-ref --no-deref HEAD", &[commit]).map(drop),
            (None, None) => Ok(()),
        }
    }
}

/// What differs from a snapshot.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Edits {
    pub(super) files: BTreeSet<PathBuf>,
    /// A branch, a tag, the stash or HEAD has moved.
    pub(super) has_moved_refs: bool,
}

/// One repository of a tree, or a tree that has none.
#[derive(Debug)]
pub(super) struct Snapshot {
    top: PathBuf,
    /// Where the copies are.
    dir: PathBuf,
    git_dir: Option<PathBuf>,
    /// The paths that git could not write again. One without a copy did not exist.
    copied: BTreeSet<PathBuf>,
    /// The submodules and other repositories, each of which has a snapshot of its own.
    nested: BTreeSet<PathBuf>,
}

impl Snapshot {
    /// `dir` must not exist.
    pub(super) fn take(top: &Path, dir: &Path) -> io::Result<()> {
        let git = Git(top);
        fs::create_dir_all(dir)?;
        let mut paths = BTreeSet::new();
        if let Some(git_dir) = git_dir_of(top) {
            fs::write(dir.join(REFS_FILE), serde_json::to_vec(&Refs::read(git, &git_dir)?)?)?;
            for name in GIT_FILES {
                copy_with_time(&git_dir.join(name), &dir.join(GIT_COPIES).join(name))?;
            }
            paths.extend(git.paths("ls-files -zmo --exclude-standard", &[])?);
            // Git does not look at a file that has a flag, or that is not merged.
            for (path, words) in git.entries("ls-files -zsv", &[])? {
                if !matches!(&words[..], [tag, mode, ..] if tag == "H" && mode != "160000") {
                    paths.insert(path);
                }
            }
        } else {
            paths.extend(file_times::walk(top));
        }
        let is_repository =
            |path: &PathBuf| is_directory(&top.join(path)) && git_dir_of(&top.join(path)).is_some();
        let (nested, copied): (BTreeSet<_>, BTreeSet<_>) = paths.into_iter().partition(is_repository);
        for path in &copied {
            copy(top, &dir.join(FILE_COPIES), path)?;
        }
        for (number, path) in nested.iter().enumerate() {
            Self::take(&top.join(path), &dir.join(number.to_string()))?;
        }
        fs::write(dir.join(COPIED_LIST), join(&copied))?;
        fs::write(dir.join(NESTED_LIST), join(&nested))
    }

    pub(super) fn open(top: &Path, dir: &Path) -> io::Result<Self> {
        let list = |name| fs::read(dir.join(name)).map(|content| BTreeSet::from_iter(split(&content)));
        let mut git_dir = None;
        if dir.join(REFS_FILE).exists() {
            let gone = || io::Error::other(format!("the repository in {} is gone", top.display()));
            git_dir = Some(git_dir_of(top).ok_or_else(gone)?);
        }
        Ok(Self {
            top: top.into(),
            dir: dir.into(),
            git_dir,
            copied: list(COPIED_LIST)?,
            nested: list(NESTED_LIST)?,
        })
    }

    pub(super) fn has_edits(&self) -> io::Result<bool> {
        for (_, nested) in self.open_nested()? {
            if nested.has_edits()? {
                return Ok(true);
            }
        }
        Ok(!self.edited_files()?.is_empty() || self.moved_refs()?.is_some())
    }

    /// It can be repeated wherever it is interrupted. `edits` gets what was undone, also before an error.
    pub(super) fn restore(&self, edits: &mut Edits) -> io::Result<()> {
        if let Some(git_dir) = &self.git_dir {
            // A killed command leaves it behind.
            fs::remove_file(git_dir.join("index.lock")).ok();
            if let Some([before, now]) = self.moved_refs()? {
                before.restore(Git(&self.top), git_dir, &now)?;
                edits.has_moved_refs = true;
            }
            for name in GIT_FILES {
                copy_with_time(&self.dir.join(GIT_COPIES).join(name), &git_dir.join(name))?;
            }
        }
        let mut done = BTreeSet::new();
        loop {
            let mut files = &self.edited_files()? - &done;
            // Without its ignore rules, the tree's dependencies would look like new files.
            if files.iter().any(|path| path.ends_with(".gitignore")) {
                files.retain(|path| path.ends_with(".gitignore"));
            }
            if files.is_empty() {
                break;
            }
            self.restore_files(&files)?;
            edits.files.extend(files.iter().cloned());
            done.extend(files);
        }
        for (path, nested) in self.open_nested()? {
            let mut inner = Edits::default();
            let restored = nested.restore(&mut inner);
            edits.files.extend(inner.files.iter().map(|file| path.join(file)));
            edits.has_moved_refs |= inner.has_moved_refs;
            restored?;
        }
        Ok(())
    }

    /// Deletes the edited files instead of keeping them, since they may be what fills the disk. [`Self::restore`] must follow.
    pub(super) fn make_room(&self, edits: &mut Edits) -> io::Result<()> {
        let files = self.edited_files()?;
        if !files.iter().any(|path| path.ends_with(".gitignore")) {
            for path in files {
                self.set_aside(&path)?;
                edits.files.insert(path);
            }
        }
        self.git_dir.as_ref().map_or(Ok(()), |git_dir| remove(&git_dir.join(DISCARDED)))
    }

    fn open_nested(&self) -> io::Result<Vec<(&PathBuf, Self)>> {
        let mut all = Vec::new();
        for (number, path) in self.nested.iter().enumerate() {
            all.push((path, Self::open(&self.top.join(path), &self.dir.join(number.to_string()))?));
        }
        Ok(all)
    }

    /// Those of the snapshot and those of now, if they differ.
    fn moved_refs(&self) -> io::Result<Option<[Refs; 2]>> {
        let Some(git_dir) = &self.git_dir else { return Ok(None) };
        let before: Refs = serde_json::from_slice(&fs::read(self.dir.join(REFS_FILE))?)?;
        let now = Refs::read(Git(&self.top), git_dir)?;
        Ok((before != now).then_some([before, now]))
    }

    /// Runs git with the snapshot's index.
    fn run_git(&self, words: &str, input: &[u8]) -> io::Result<Vec<u8>> {
        let index = self.dir.join(GIT_COPIES).join("index");
        output_of(Git(&self.top).command(words).env("GIT_INDEX_FILE", index), input)
    }

    pub(super) fn edited_files(&self) -> io::Result<BTreeSet<PathBuf>> {
        let listed = if self.git_dir.is_some() {
            split(&self.run_git("ls-files -zmo --exclude-standard", b"")?)
        } else {
            let repository = self.top.join(".git").exists().then(|| PathBuf::from(".git"));
            file_times::walk(&self.top).into_iter().chain(repository).collect()
        };
        let mut edited = BTreeSet::new();
        for path in listed {
            if self.copied.contains(&path) || self.nested.contains(&path) {
                continue;
            }
            // A new repository can be around files that were there before.
            edited.insert(if bytes_of(&path).ends_with(b"/") { path.join(".git") } else { path });
        }
        for path in &self.copied {
            if !is_same(&self.top, &self.dir.join(FILE_COPIES), path) {
                edited.insert(path.clone());
            }
        }
        Ok(edited)
    }

    fn restore_files(&self, files: &BTreeSet<PathBuf>) -> io::Result<()> {
        for path in files {
            self.set_aside(path)?;
        }
        for path in files.intersection(&self.copied) {
            copy(&self.dir.join(FILE_COPIES), &self.top, path)?;
        }
        if self.git_dir.is_some() {
            let tracked = BTreeSet::from_iter(split(&self.run_git("ls-files -z", b"")?));
            self.run_git("checkout-index -f -z --stdin", &join(&(&(files - &self.copied) & &tracked)))?;
        }
        Ok(())
    }

    /// Takes away what is at `path`, or the file or link that stands in place of one of its folders.
    fn set_aside(&self, path: &Path) -> io::Result<()> {
        let mut name = PathBuf::new();
        for part in path {
            name.push(part);
            if !is_directory(&self.top.join(&name)) {
                break;
            }
        }
        let file = self.top.join(&name);
        if let Some(git_dir) = self.git_dir.as_ref().filter(|_| file.symlink_metadata().is_ok()) {
            let kept = git_dir.join(DISCARDED).join(&name);
            let has_place = remove(&kept).and_then(|()| create_parent(&kept)).is_ok();
            if has_place && fs::rename(&file, kept).is_ok() {
                return Ok(());
            }
        }
        remove(&file)
    }
}

/// Whether there is no room in `dir`. Git does not always say why it cannot write a file.
pub(super) fn is_disk_full(dir: &Path) -> bool {
    let write = |mut file: File| file.write_all(&vec![1; 1 << 20]);
    tempfile::tempfile_in(dir).and_then(write).is_err_and(|error| is_no_space(&error))
}

fn git_dir_of(top: &Path) -> Option<PathBuf> {
    Git(top).run("rev-parse --absolute-git-dir", &[]).ok().map(PathBuf::from)
}

fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_dir())
}

/// The file or link at `path` below `root`. Like git, this follows no link on the way.
fn find(root: &Path, path: &Path) -> Option<Metadata> {
    let found =
        root.join(path).symlink_metadata().ok().filter(|found| found.is_file() || found.is_symlink())?;
    let mut folders = path.ancestors().skip(1).filter(|folder| !folder.as_os_str().is_empty());
    folders.all(|folder| is_directory(&root.join(folder))).then_some(found)
}

fn is_same(top: &Path, copies: &Path, path: &Path) -> bool {
    let (file, copy) = (top.join(path), copies.join(path));
    match (find(top, path), find(copies, path)) {
        (None, None) => true,
        (Some(found), Some(saved)) if found.mode() != saved.mode() || found.len() != saved.len() => false,
        (Some(found), Some(_)) if found.is_symlink() => file.read_link().ok() == copy.read_link().ok(),
        (Some(_), Some(_)) => file_hash(&file).ok() == file_hash(&copy).ok(),
        _ => false,
    }
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => force_remove_dir(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

/// Copies `path` from one root to another, where its place is free. There may be nothing to copy.
pub(super) fn copy(from: &Path, to: &Path, path: &Path) -> io::Result<()> {
    let Some(found) = find(from, path) else { return Ok(()) };
    let (from, to) = (from.join(path), to.join(path));
    create_parent(&to)?;
    if found.is_symlink() { symlink(from.read_link()?, to) } else { fs::copy(from, to).map(drop) }
}

/// Makes `to` what `from` is, or removes it. Git distrusts the entries that are as new as their index, so the time matters.
pub(super) fn copy_with_time(from: &Path, to: &Path) -> io::Result<()> {
    let Ok(found) = from.metadata() else { return remove(to) };
    let new = path_of(&[bytes_of(to), b".new"].concat());
    create_parent(to)?;
    fs::copy(from, &new)?;
    File::open(&new)?.set_modified(found.modified()?)?;
    fs::rename(new, to)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Has every kind of state that is not the planning turn's.
    const EARLIER_WORK: &str = r"
        mkdir -p src notes deps lib; echo deps >.gitignore; echo '*.bat eol=crlf' >.gitattributes
        printf 'a\r\n' >run.bat; for name in src/clean staged edited gone hidden lib/a; do echo 1 >$name; done
        (cd lib; git init -q; git add .; git commit -qm first)
        git init -qb main; git add -A; git commit -qm first
        echo stashed >edited; git stash -q
        echo 2 >staged; git add staged; echo 3 >staged; echo 2 >edited; rm gone; echo 2 >lib/a
        git update-index --skip-worktree hidden; echo 2 >hidden
        echo mine >notes/draft; ln -s draft notes/link; echo tool >deps/tool";
    const STATE: &str = r"
        find . -name .git -prune -o ! -type d -printf '%p %m %l\n' -type f -exec cksum {} \; | sort
        for dir in . lib; do
            [ -e $dir/.git ] || continue
            (cd $dir; git status -sb; git ls-files -sv; git for-each-ref; git worktree list; git stash list --format=%H)
        done";

    fn sh(dir: &Path, script: &str) -> String {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(dir).env("GIT_CONFIG_GLOBAL", "/dev/null");
        for role in ["AUTHOR", "COMMITTER"] {
            shell.env(format!("GIT_{role}_NAME"), "T").env(format!("GIT_{role}_EMAIL"), "t@example.test");
        }
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into()
    }

    #[test]
    fn every_edit_is_undone_and_named_and_earlier_work_stays() {
        let plain = "mkdir src; echo 1 >src/a; echo 1 >b";
        for (earlier, turn, files, has_moved_refs) in [
            (EARLIER_WORK, "cat edited; touch src/clean edited", "", false),
            (
                EARLIER_WORK,
                "echo 9 | tee src/clean edited hidden gone >new",
                "edited gone hidden new src/clean",
                false,
            ),
            (EARLIER_WORK, "rm -r src notes run.bat", "notes/draft notes/link run.bat src/clean", false),
            (EARLIER_WORK, "chmod +x edited src/clean", "edited src/clean", false),
            (EARLIER_WORK, "rm -r src edited; ln -s notes src; mkdir edited", "edited src src/clean", false),
            (EARLIER_WORK, "echo new >.gitignore; touch new", ".gitignore new", false),
            (EARLIER_WORK, "git checkout -qb other; touch new; git add -A; git commit -qm own", "new", true),
            (EARLIER_WORK, "git stash -q", "edited gone staged", true),
            (EARLIER_WORK, "git worktree add -q deps/other", "", true),
            (EARLIER_WORK, "git init -q notes; touch notes/new", "notes/.git notes/new", false),
            (EARLIER_WORK, "cd lib; echo 9 >a; git commit -qam own", "lib/a", true),
            (plain, "echo 2 >src/a; rm b; touch c; git init -q", ".git b c src/a", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let (top, dir) = (root.path().join("tree"), root.path().join("snapshot"));
            fs::create_dir(&top).unwrap();
            sh(&top, earlier);
            let before = sh(&top, STATE);
            Snapshot::take(&top, &dir).unwrap();
            sh(&top, turn);

            let snapshot = Snapshot::open(&top, &dir).unwrap();
            assert_eq!(snapshot.has_edits().unwrap(), has_moved_refs || !files.is_empty(), "{turn}");
            let mut edits = Edits::default();
            snapshot.restore(&mut edits).unwrap();
            let files = files.split_whitespace().map(PathBuf::from).collect();
            assert_eq!(edits, Edits { files, has_moved_refs }, "{turn}");
            assert_eq!(sh(&top, STATE), before, "{turn}");
            assert!(!snapshot.has_edits().unwrap(), "{turn}");

            // As on a full disk.
            sh(&top, turn);
            snapshot.make_room(&mut edits).unwrap();
            assert!(!top.join(".git").join(DISCARDED).exists(), "{turn}");
            snapshot.restore(&mut edits).unwrap();
            assert_eq!(sh(&top, STATE), before, "{turn}");
        }
    }
}

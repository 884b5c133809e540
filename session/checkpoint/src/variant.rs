//! Writes a task's files as a clone of its commit has them, with some of them as its base has them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::checkout::Destination;
use crate::comparison::{Diff, Sides};
use crate::contents::tree::{git_with_lfs_filter, restore_lfs_files};
use crate::delivery::{ABSENT, Work};
use crate::error::Result;
use crate::git::{bytes_to_path, is_object_id, join_terminated};
use crate::manifest::{FILE, SUBMODULE_MODE, TreeMetadata};
use crate::repository::Repository;
use crate::store::Entry;
use crate::tree_writer::{TreeWriter, ancestors, check_path_allowed};
use crate::{Checkpoint, SharedHistory, Vault};

/// In the reviewer's copy of the tree, like the next two.
pub const REVIEW_PATCH: &str = ".stratavore-review/change.patch";
pub const REVIEW_TASK: &str = ".stratavore-review/task.md";
pub const REVIEW_GUIDE: &str = "REVIEW.md";

/// A *variant* is one of the trees on which a task's checks are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Variant {
    /// Exactly the files that are handed on or published.
    Change,
    Base,
    /// The base, with the tests and the dependencies of the change.
    NewTests,
    /// The change, with the test files, scripts of checks and settings of the test runner that the base has.
    OldTests,
}

impl Variant {
    pub const ALL: [Self; 4] = [Self::Change, Self::Base, Self::NewTests, Self::OldTests];
}

/// How the blobs of a comparison hold their files. Line endings and Git LFS make the two differ.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Form {
    #[default]
    OnDisk,
    Committed,
}

/// The paths in which a tree differs from what a checkpoint delivers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlay {
    /// Of two entries for one path, the last counts.
    files: Vec<(Vec<u8>, Content)>,
    /// That of the blobs which are put from now on.
    pub(crate) form: Form,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    Absent,
    Blob { mode: u32, id: String, form: Form },
    Text(String),
}

impl Overlay {
    pub(crate) fn of<'a>(form: Form, files: impl IntoIterator<Item = &'a Entry>) -> Self {
        let mut overlay = Self { files: Vec::new(), form };
        for file in files {
            overlay.put(file);
        }
        overlay
    }

    pub(crate) fn put(&mut self, file: &Entry) {
        let content = match file.mode {
            ABSENT | SUBMODULE_MODE => Content::Absent,
            mode => Content::Blob { mode, id: file.id.clone(), form: self.form },
        };
        self.files.push((file.path.clone(), content));
    }

    pub fn put_text(&mut self, path: &[u8], text: String) {
        self.files.push((path.into(), Content::Text(text)));
    }
}

impl Vault {
    /// Restores what the checkpoint [delivers](Self::as_delivered), with `overlay` on top.
    fn restore_with(
        &self,
        checkpoint: &Checkpoint,
        overlay: &Overlay,
        destination: &Destination,
        shared: Option<&SharedHistory>,
    ) -> Result<()> {
        let tree = &destination.tree;
        self.restore_sharing(&self.as_delivered(checkpoint)?, destination.clone(), shared, &|_| ())?;
        if overlay.files.is_empty() {
            return Ok(());
        }
        let _lock = self.lock()?;
        let files = BTreeMap::from_iter(overlay.files.iter().cloned());
        files.keys().try_for_each(|path| remove(tree, path))?;
        let mut writer = TreeWriter::for_directory_in_use(tree)?;
        let (mut blobs, mut committed) = (Vec::new(), Vec::new());
        for (path, content) in files {
            match content {
                Content::Absent => {}
                Content::Blob { mode, id, form: Form::OnDisk } => blobs.push(Entry { path, mode, id }),
                Content::Blob { mode, id, form: Form::Committed } => committed.push(Entry { path, mode, id }),
                Content::Text(text) => writer.write_file(&path, FILE, 0o644, &mut text.as_bytes())?,
            }
        }
        let store = self.open_store_for(checkpoint)?;
        if !committed.is_empty() {
            Work::read(&store, checkpoint)?.check_out(b"", &checkpoint.tree, &mut committed)?;
            blobs.extend(committed);
        }
        writer.write_entries(&store, &blobs, &TreeMetadata::with_default_permissions(), &|_| ())
    }

    /// Writes a variant. All its files are committed, as on a pulled branch, since a check may ask git for the files, or whether any has
    /// changed.
    pub fn restore_variant(
        &self,
        checkpoint: &Checkpoint,
        overlay: &Overlay,
        destination: &Destination,
        shared: Option<&SharedHistory>,
    ) -> Result<()> {
        let tree = &destination.tree;
        self.restore_with(checkpoint, overlay, destination, shared)?;
        let Some(repository) = Repository::open_work_tree(tree)? else { return Ok(()) };
        commit(&repository, overlay)?;
        restore_lfs_files(&repository)
    }

    /// Writes the change for a reviewer, with the task and the patch. The author's edits of the files for which `is_setting` is true are
    /// undone, and [`REVIEW_GUIDE`] is that of the `trusted` commit or else of the base.
    pub fn restore_for_review(
        &self,
        sides: &Sides,
        task: String,
        trusted: Option<&str>,
        is_setting: &dyn Fn(&Path) -> bool,
        destination: &Destination,
        shared: Option<&SharedHistory>,
    ) -> Result<()> {
        let tree = &destination.tree;
        let lock = self.lock()?;
        let Diff { store, old, new, files, form } = self.read_diff(sides)?;
        let is_guide = |path: &[u8]| path.eq_ignore_ascii_case(REVIEW_GUIDE.as_bytes());
        let undone = files
            .iter()
            .map(|file| &file.old)
            .filter(|file| is_setting(bytes_to_path(&file.path)) || is_guide(&file.path));
        let mut overlay = Overlay::of(form, undone);
        overlay.files.push((REVIEW_GUIDE.into(), Content::Absent));
        let of_base = store.files(trusted.filter(|id| is_object_id(id)).unwrap_or(&old))?;
        if let Some(mut guide) = of_base.values().find(|file| is_guide(&file.path)) {
            // A link would lead to the author's version of its target.
            if guide.mode == crate::manifest::LINK {
                let target = store.git("cat-file blob").args([&guide.id]).run()?;
                guide = of_base.get(target.strip_prefix(b"./").unwrap_or(&target)).unwrap_or(guide);
            }
            overlay.put(&Entry { path: REVIEW_GUIDE.into(), mode: FILE, id: guide.id.clone() });
        }
        overlay.put_text(REVIEW_TASK.as_bytes(), task);
        overlay.put_text(REVIEW_PATCH.as_bytes(), String::new());
        drop(lock);
        self.restore_with(&sides.last, &overlay, destination, shared)?;
        let patch = store.git("diff-tree -r -M --no-ext-diff --no-textconv --patch").args([old, new]);
        patch.append_stdout_to(&tree.join(REVIEW_PATCH))?.run().map(drop)
    }
}

/// Removes a file and the folders that are empty then. It follows no link.
fn remove(tree: &Path, path: &[u8]) -> Result<()> {
    check_path_allowed(path)?;
    let folders = Vec::from_iter(ancestors(path).map(|folder| tree.join(bytes_to_path(folder))));
    if folders.iter().all(|folder| folder.symlink_metadata().is_ok_and(|found| found.is_dir())) {
        let file = tree.join(bytes_to_path(path));
        fs::remove_file(&file).or_else(|_| fs::remove_dir(&file)).ok();
        folders.iter().try_for_each(fs::remove_dir).ok();
    }
    Ok(())
}

fn commit(repository: &Repository, overlay: &Overlay) -> Result<()> {
    let git = |arguments| git_with_lfs_filter(repository, arguments);
    let update = "update-index --add --remove --replace -z --stdin";
    if !overlay.files.is_empty() {
        // These can be ignored files. Git refuses a path inside a submodule, whose checks then see it as changed.
        git(update).run_with_input(&join_terminated(overlay.files.iter().map(|(path, _)| path), 0)).ok();
    }
    let changed = git("ls-files -z --modified --others --deduplicate --exclude-standard").run()?;
    if !changed.is_empty() {
        git(update).run_with_input(&changed)?;
    }
    let has_head = repository.resolve("HEAD")?.is_some();
    if git("diff --cached --name-only --no-renames --no-ext-diff").run()?.is_empty() {
        return Ok(());
    }
    git("commit -q -uno --no-verify --no-gpg-sign --allow-empty --allow-empty-message")
        .args([if has_head { "--reuse-message=HEAD" } else { "--message=Add the files" }])
        .with_config("user.name", "Stratavore")
        .with_config("user.email", "stratavore@localhost")
        .with_config("maintenance.auto", "false")
        .run()
        .map(drop)
}

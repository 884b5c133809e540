//! Writes a task's files with some of them as its base has them.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::checkout::Destination;
use crate::comparison::{Diff, Sides};
use crate::error::Result;
use crate::git::{bytes_to_path, is_object_id, join_terminated};
use crate::manifest::{FILE, SUBMODULE_MODE, TreeMetadata};
use crate::repository::Repository;
use crate::store::Entry;
use crate::tree_writer::{TreeWriter, ancestors, check_path_allowed};
use crate::workbench::ABSENT;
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

/// The paths in which a tree differs from a checkpoint. Of two entries for one path, the last counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlay(Vec<(Vec<u8>, Content)>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    Absent,
    Blob { mode: u32, id: String },
    Text(String),
}

impl Overlay {
    pub(crate) fn of<'a>(files: impl IntoIterator<Item = &'a Entry>) -> Self {
        let mut overlay = Self::default();
        files.into_iter().for_each(|file| overlay.put(file));
        overlay
    }

    pub(crate) fn put(&mut self, file: &Entry) {
        let content = match file.mode {
            ABSENT | SUBMODULE_MODE => Content::Absent,
            mode => Content::Blob { mode, id: file.id.clone() },
        };
        self.0.push((file.path.clone(), content));
    }

    pub fn put_text(&mut self, path: &[u8], text: String) {
        self.0.push((path.into(), Content::Text(text)));
    }
}

impl Vault {
    /// Like [`Self::restore_sharing`], with `overlay` on top.
    fn restore_with(
        &self,
        checkpoint: &Checkpoint,
        overlay: &Overlay,
        destination: &Destination,
        shared: Option<&SharedHistory>,
    ) -> Result<()> {
        let tree = &destination.tree;
        self.restore_sharing(checkpoint, destination.clone(), shared, &|_| ())?;
        if overlay.0.is_empty() {
            return Ok(());
        }
        let _lock = self.lock()?;
        let files = std::collections::BTreeMap::from_iter(overlay.0.iter().cloned());
        files.keys().try_for_each(|path| remove(tree, path))?;
        let mut writer = TreeWriter::for_directory_in_use(tree)?;
        let mut blobs = Vec::new();
        for (path, content) in files {
            match content {
                Content::Absent => {}
                Content::Blob { mode, id } => blobs.push(Entry { path, mode, id }),
                Content::Text(text) => writer.write_file(&path, FILE, 0o644, &mut text.as_bytes())?,
            }
        }
        let store = self.open_store_for(checkpoint)?;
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
        Repository::open_work_tree(tree)?.map_or(Ok(()), |repository| commit(&repository, overlay))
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
        let Diff { store, old, new, files, unpublished } = self.read_diff(sides)?;
        let is_guide = |path: &[u8]| path.eq_ignore_ascii_case(REVIEW_GUIDE.as_bytes());
        let undone = files
            .iter()
            .map(|file| &file.old)
            .filter(|file| is_setting(bytes_to_path(&file.path)) || is_guide(&file.path));
        let mut overlay = Overlay::of(unpublished.iter().chain(undone));
        overlay.0.push((REVIEW_GUIDE.into(), Content::Absent));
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
    let git = |arguments| repository.git_without_filters(arguments);
    let update = "update-index --add --remove --replace -z --stdin";
    if !overlay.0.is_empty() {
        // These can be ignored files. Git refuses a path inside a submodule, whose checks then see it as changed.
        git(update).run_with_input(&join_terminated(overlay.0.iter().map(|(path, _)| path), 0)).ok();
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

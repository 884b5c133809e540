//! Decides what a session delivers, for `pull`, publishing, the evidence, diffs, previews and successors alike (rule G2).
//!
//! The *delivered tree* is what `git add -A && git commit` would give in the user's clone, without the carried files and the setup's
//! edits. It follows from the checkpoint alone. `place` sorts the differences from HEAD, `conversions` has git convert them, and
//! `view` takes what is left out off the files again. The *guards* name what must not be delivered as it is. `live` runs all of this
//! on a work tree, through a temporary snapshot.

mod content;
mod conversions;
mod count;
mod first_files;
mod guards;
mod live;
mod place;
mod plain;
mod refusal;
mod setup;
mod setup_watch;
mod stage;
mod start;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use self::content::{CRYPT_EXTRA_BYTES, is_crypt_filter};
pub(crate) use self::content::{Content, is_ciphertext, object_path, parse_pointer, read_beginnings};
use self::conversions::Conversions;
pub(crate) use self::count::count_changed_files;
pub(crate) use self::first_files::KeptFirst;
pub(crate) use self::guards::Guard;
pub use self::live::{LiveTree, note_start};
pub(crate) use self::place::fetched_commits;
use self::place::{Place, is_masked};
pub use self::plain::{PlainTree, STAND_IN_FOLDER};
pub use self::refusal::{Cause, Refusal, Route};
pub(crate) use self::setup::SetupEdits;
pub use self::setup::{BeforeSetup, forget_setup_edits};
pub use self::setup_watch::SetupWatch;
pub(crate) use self::setup_watch::Taken;
use self::stage::entries_at;
pub(crate) use self::stage::{ABSENT, Difference, Stage, differences, edited_tree, is_plain};
pub(crate) use self::start::Start;
pub(crate) use self::view::{DERIVED, Likeness};
use crate::error::Result;
use crate::git::{bytes_to_path, printable_tail};
use crate::manifest::{DIRECTORY, Manifest};
use crate::state::RepositoryState;
use crate::store::{Entry, Files, Store};
use crate::tree_writer::{ancestors, is_path_allowed};
use crate::vault::Need;
use crate::{Checkpoint, Vault};

/// Begins a line of `.git/info/exclude` that has the path of a masked setting, in hex (rule G5).
pub const MASK_MARK: &str = "# masked by Stratavore: ";
/// Begins the sentence that names the setup's edits, which a task's result does too.
pub const SETUP_NOTE: &str = "The setup's changes are";
/// How many paths a sentence names.
const NAMES_MAX: usize = 5;

/// Why a path is not delivered as it is on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Carried,
    /// It is still as the setup has left it.
    Setup,
    /// The index marks it `skip-worktree` or `assume-unchanged`.
    Hidden,
    /// A repository that is no submodule, or the folder of a submodule that is not checked out.
    NestedRepository,
    Worktree,
    /// The checkpoint lacks its content.
    Unsaved,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftOut {
    pub path: Vec<u8>,
    pub reason: Reason,
}

/// What a checkpoint delivers in its top repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
    /// The id of the git tree. It is that of the user's commit, unless a changed file still needs a filter.
    pub tree: String,
    pub left_out: Vec<LeftOut>,
    pub refusals: Vec<Refusal>,
}

impl Vault {
    /// Commits that one of `known` contains are not the session's. The first is the base.
    pub fn delivered(&self, checkpoint: &Checkpoint, known: &[&str]) -> Result<Delivered> {
        let _lock = self.lock()?;
        let (store, _) = self.load(checkpoint, Need::Heads)?;
        let work = Work::read(&store, checkpoint)?;
        let delivery = work.deliver(b"")?;
        Ok(Delivered {
            tree: delivery.tree(&store)?,
            refusals: work.refusals(b"", known)?,
            left_out: delivery.left_out,
        })
    }
}

/// What one repository of a checkpoint delivers. The paths are relative to that repository.
pub(crate) struct Delivery {
    /// The commit that `changes` apply to. Without one, they list every file.
    pub(crate) head: Option<String>,
    /// The new sides are as git stores them, except that a filter's file is in clear.
    pub(crate) changes: Vec<Difference>,
    /// Bytes from the disk that only the user's git can convert. They take the place of `changes`, and can turn out to be unchanged.
    pub(crate) unfiltered: Vec<Entry>,
    /// The gitlinks of the submodules whose repositories the checkpoint has.
    pub(crate) submodules: Vec<Entry>,
    pub(crate) left_out: Vec<LeftOut>,
    /// The tree of the files on the disk.
    files: String,
}

impl Delivery {
    /// The id of the delivered tree. A filter's changed files are in clear, so it must not be published.
    pub(crate) fn tree(&self, store: &Store) -> Result<String> {
        let base = match &self.head {
            Some(head) => store.git("rev-parse").args([format!("{head}^{{tree}}")]).run_to_string()?,
            None => store.write_tree(&[])?,
        };
        edited_tree(store, &base, &Vec::from_iter(self.changes.iter().map(|change| change.new.clone())))
    }

    /// Turns the files of `head` into those of [`Self::tree`]. As in git's index, a file replaces whatever is in its way.
    pub(crate) fn apply_to(&self, files: &mut Files) {
        for Difference { new, .. } in self.changes.iter().filter(|change| is_path_allowed(&change.new.path)) {
            if new.mode == ABSENT {
                files.remove(&new.path);
                continue;
            }
            for folder in ancestors(&new.path) {
                files.remove(folder);
            }
            let prefix = [&new.path[..], b"/"].concat();
            let below = files.range(prefix.clone()..).map(|(path, _)| path);
            for path in Vec::from_iter(below.take_while(|path| path.starts_with(&prefix)).cloned()) {
                files.remove(&path);
            }
            files.insert(new.path.clone(), new.clone());
        }
    }

    /// Taking a carried file out of HEAD does not count, since no further commit takes it out of the history.
    pub(crate) fn has_uncommitted(&self) -> bool {
        let carried = self.left_out.iter().filter(|left| left.reason == Reason::Carried);
        let carried = BTreeSet::from_iter(carried.map(|left| &left.path));
        self.changes.iter().any(|change| !carried.contains(&change.new.path))
    }
}

/// What only a work tree can tell.
struct Live {
    /// The filters that git would run there.
    filters: BTreeSet<String>,
    /// The commits that other people have.
    known: Vec<String>,
    lfs_objects_dir: PathBuf,
}

/// A checkpoint whose objects are in a store.
pub(crate) struct Work<'a> {
    pub(crate) store: &'a Store,
    pub(crate) checkpoint: &'a Checkpoint,
    pub(crate) manifest: Manifest,
    start: Start,
    live: Option<Live>,
}

impl<'a> Work<'a> {
    pub(crate) fn read(store: &'a Store, checkpoint: &'a Checkpoint) -> Result<Self> {
        let manifest = store.read_manifest(&checkpoint.commit)?;
        Ok(Self { store, checkpoint, manifest, start: Start::read(store, checkpoint)?, live: None })
    }

    /// The repository at `prefix`, if its objects are in the store. In a subdirectory of the user's repository, one that the session
    /// has made does not count.
    fn state(&self, prefix: &[u8]) -> Option<&RepositoryState> {
        let state = self.manifest.repositories.iter().find(|state| state.prefix.0 == prefix)?;
        let is_subdirectory = prefix.is_empty() && self.checkpoint.line.within.is_some();
        (state.format == self.store.format && !is_subdirectory).then_some(state)
    }

    /// The repository at `prefix` and its HEAD, if it has a commit.
    pub(crate) fn repository(&self, prefix: &[u8]) -> Option<(&RepositoryState, &str)> {
        let state = self.state(prefix)?;
        Some((state, state.head.as_deref()?))
    }

    pub(crate) fn is_carried(&self, path: &[u8]) -> bool {
        ancestors(path).chain([path]).any(|name| self.manifest.carried.contains(name))
    }

    fn is_withheld(&self, path: &[u8]) -> bool {
        ancestors(path).chain([path]).any(|name| self.manifest.withheld.contains(name))
    }

    /// Whether a committed file stays as it is, whatever the checkpoint has at its path.
    pub(crate) fn keeps(&self, prefix: &[u8], path: &[u8]) -> bool {
        let whole = [prefix, path].concat();
        let state = self.manifest.repositories.iter().find(|state| state.prefix.0 == prefix);
        state.is_some_and(|state| state.index.skipped.contains(path))
            || self.is_withheld(&whole)
            || self.is_carried(&whole)
            || self.start.carries(&whole)
    }

    pub(crate) fn find(&self, tree: &str, path: &[u8]) -> Result<Option<String>> {
        let name = [tree.as_bytes(), b":", path].concat();
        self.store.git("rev-parse -q --verify").args([bytes_to_path(&name)]).run_to_optional_string()
    }

    /// `prefix` is empty for the top of the tree, and otherwise the path of a submodule or linked worktree with a slash at the end.
    pub(crate) fn deliver(&self, prefix: &[u8]) -> Result<Delivery> {
        let mut place = Place::read(self, prefix)?;
        let mut edits = std::mem::take(&mut place.edits);
        let mut unfiltered = Vec::new();
        if let Some(state) = place.state {
            let plain = edits.iter().map(|file| &file.new).filter(|file| is_plain(file));
            let conversions =
                Conversions::read(self.store, state, &place.files, plain.map(|file| &file.path))?;
            let needs_git =
                |file: &&Entry| place.head.is_none() || conversions.filter_of(&file.path).is_some();
            let plain = edits.iter().map(|file| &file.new).filter(|file| is_plain(file));
            unfiltered.extend(plain.filter(needs_git).cloned());
            conversions.clean(&mut edits)?;
            let unedited = self.keep_unedited_contents(&place, &conversions, &mut edits)?;
            edits.retain(|file| file.old != file.new);
            let changed = BTreeSet::from_iter(edits.iter().map(|file| &file.new.path));
            unfiltered.retain(|file| !unedited.contains(&file.path) || changed.contains(&file.path));
        } else {
            unfiltered.extend(edits.iter().map(|file| file.new.clone()).filter(is_plain));
        }

        let mut changes = std::mem::take(&mut place.settled);
        changes.extend(edits);
        changes.sort_by(|one, other| one.new.path.cmp(&other.new.path));
        let has_repository = |gitlink: &&Entry| self.state(&[prefix, &gitlink.path, b"/"].concat()).is_some();
        let submodules = place.gitlinks.iter().filter(has_repository).cloned().collect();
        let mut left_out = Vec::from_iter(
            place
                .omissions
                .iter()
                .map(|omission| LeftOut { path: omission.path.clone(), reason: omission.reason }),
        );
        let omitted = BTreeSet::from_iter(place.omissions.iter().map(|omission| &omission.path[..]));
        for whole in self.manifest.withheld.iter().filter(|whole| !self.is_carried(&whole.0)) {
            if let Some(path) = whole.0.strip_prefix(prefix)
                && !ancestors(path).any(|folder| omitted.contains(folder))
            {
                left_out.push(LeftOut { path: path.into(), reason: Reason::Unsaved });
            }
        }
        let head = place.head.map(String::from);
        Ok(Delivery { head, changes, unfiltered, submodules, left_out, files: place.files })
    }

    /// A filter makes a file differ from its committed version although nobody has edited it. This gives the committed id to the files
    /// that show no sign of an edit. Returns the paths of those that are certainly unedited.
    fn keep_unedited_contents(
        &self,
        place: &Place<'_>,
        conversions: &Conversions<'_>,
        edits: &mut [Difference],
    ) -> Result<BTreeSet<Vec<u8>>> {
        let is_in_doubt = |file: &&mut Difference| {
            is_plain(&file.old)
                && is_plain(&file.new)
                && file.old.id != file.new.id
                && conversions.filter_of(&file.new.path).is_some()
        };
        let files = Vec::from_iter(edits.iter_mut().filter(is_in_doubt));
        let contents = Content::read_pairs(self.store, files.iter().map(|file| [&file.old, &file.new]))?;
        let others =
            files.iter().map(|file| &file.new.path).filter(|path| conversions.filter_of(path) != Some("lfs"));
        let others = Vec::from_iter(others.cloned());
        let first_bytes = self.first_files(others.iter().map(|path| place.whole(path)))?;
        let first_commit = match place.first_head() {
            Some(head) => entries_at(self.store.git("ls-tree"), head, &others)?,
            None => Files::new(),
        };

        let mut unedited = BTreeSet::new();
        for (file, [old, new]) in files.into_iter().zip(contents.as_chunks().0) {
            let path = &file.new.path;
            let first = first_bytes.get(&place.whole(path)).map(|first| &first.id);
            let began_as_committed = first == Some(&file.old.id);
            let is_rewritten = first.is_some_and(|first| *first != file.new.id)
                && first_commit.get(path).is_some_and(|first| first.id == file.old.id);
            let is_edited = if parse_pointer(&old.beginning).is_some() {
                if old.points_to(new) {
                    unedited.insert(path.clone());
                }
                !old.points_to(new)
            } else if is_ciphertext(&new.beginning) || (self.live.is_some() && place.prefix.is_empty()) {
                // The snapshot of a work tree has the committed bytes wherever git sees no change.
                true
            } else if is_ciphertext(&old.beginning) {
                // The setup can have unlocked the repository.
                old.bytes != new.bytes + CRYPT_EXTRA_BYTES as u64 || (is_rewritten && !began_as_committed)
            } else {
                let filter = conversions.filter_of(path).unwrap_or_default();
                began_as_committed || is_rewritten || filter == "lfs" || is_crypt_filter(filter)
            };
            if !is_edited {
                file.new.id.clone_from(&file.old.id);
            }
        }
        Ok(unedited)
    }

    /// A name for the tree of the session's first checkpoint.
    pub(crate) fn first_tree(&self) -> &str {
        self.start.files.as_ref().map_or(&self.checkpoint.tree, |files| &files.tree)
    }

    /// What the session's first checkpoint has at these paths.
    fn first_files(&self, paths: impl Iterator<Item = Vec<u8>>) -> Result<Files> {
        match &self.start.files {
            Some(files) => entries_at(self.store.git("ls-tree"), &files.tree, paths),
            None => Ok(Files::new()),
        }
    }

    /// Those of the paths that are left out which the session or its setup has made or changed. Of carried files, only those count
    /// that the session was given: nobody expects a new ignored file in a commit.
    fn changed_left_out<'d>(&self, prefix: &[u8], delivery: &'d Delivery) -> Result<Vec<&'d LeftOut>> {
        if delivery.left_out.is_empty() {
            return Ok(Vec::new());
        }
        let first_ids = self.start.ids(self.store)?;
        let paths = delivery.left_out.iter().map(|left| &left.path);
        let on_disk = entries_at(self.store.git("ls-tree"), &delivery.files, paths)?;
        let is_changed = |left: &&LeftOut| {
            let whole = [prefix, &left.path].concat();
            let now = on_disk.get(&left.path);
            let differs =
                first_ids.get(&whole[..]).is_some_and(|first| now.is_none_or(|now| now.id != *first));
            match left.reason {
                Reason::Carried => {
                    differs
                        && now.is_some_and(|now| now.mode != DIRECTORY)
                        && !bytes_to_path(&whole).ends_with(crate::personal::LOCAL_SETTINGS)
                }
                Reason::NestedRepository => differs || !self.start.repositories.contains(&whole[..]),
                Reason::Hidden => self.state(prefix).is_some_and(|state| !is_masked(state, &left.path)),
                Reason::Setup | Reason::Unsaved => true,
                Reason::Worktree => false,
            }
        };
        Ok(delivery.left_out.iter().filter(is_changed).collect())
    }

    /// Sentences that name what the session or its setup has changed, and what is not delivered.
    pub(crate) fn describe_left_out(&self, prefix: &[u8], delivery: &Delivery) -> Result<Vec<String>> {
        let mut by_reason = BTreeMap::<_, Vec<_>>::new();
        for left in self.changed_left_out(prefix, delivery)? {
            by_reason
                .entry(left.reason)
                .or_default()
                .push(printable_tail(&[prefix, &left.path].concat(), 80));
        }
        let mut sentences = Vec::new();
        for (reason, mut names) in by_reason {
            let what = match reason {
                Reason::Carried => "The changes to carried files are",
                Reason::Setup => SETUP_NOTE,
                Reason::Hidden => "Edits that git's index hides are",
                Reason::NestedRepository => "The files of nested repositories are",
                // The checkpoint names these by itself.
                Reason::Worktree | Reason::Unsaved => continue,
            };
            let more = names.len().saturating_sub(NAMES_MAX);
            names.truncate(NAMES_MAX);
            let rest = if more == 0 { String::new() } else { format!(" and {more} more") };
            sentences.push(format!("{what} left out: {}{rest}.", names.join(", ")));
        }
        Ok(sentences)
    }
}

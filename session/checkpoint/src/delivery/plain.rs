//! A *plain tree* has no repository of its own: it is a subdirectory of one, or a directory without git.
//!
//! All its files are delivered, even those of nested repositories, and no index can hide an edit. Its attributes are unknown, so the
//! guards go by content. A git directory in the session's private home, the *stand-in*, has the notes that others keep in `.git`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::content::{BEGINNING_BYTES_MAX, is_ciphertext, is_edited_pointer, parse_pointer, read_beginnings};
use super::guards::COPY_BYTES_MIN;
use super::setup::{Contents, SetupEdits, open_repository, read_note, read_versions, write_note};
use super::stage::is_plain;
use super::{Cause, Delivery, Likeness, Refusal, Work};
use crate::error::{Result, WithPath};
use crate::git::bytes_to_path;
use crate::manifest::ByteString;
use crate::repository::Repository;
use crate::store::{Entry, Format, Store};
use crate::survey::Survey;
use crate::tree_writer::create_directory_atomically;
use crate::vault::Need;
use crate::{Checkpoint, ReachableObjects, Vault};

/// The folder in a session's private home that has the stand-in. Remove it with the tree.
pub const STAND_IN_FOLDER: &str = "plain-tree";
const NOTE: &str = "given";

/// What the session began with.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Given {
    is_subdirectory: bool,
    /// See [`crate::manifest::SubtreeLocation::ignore_rules`].
    outer_rules: Vec<String>,
    paths: BTreeSet<ByteString>,
    carried: BTreeSet<ByteString>,
    /// The contents that only carried files had.
    carried_ids: BTreeSet<String>,
    /// The ids of the pointers of Git LFS and of what git-crypt has encrypted.
    placeholders: BTreeMap<ByteString, String>,
}

impl Given {
    fn of(work: &Work<'_>) -> Result<Self> {
        let within = work.checkpoint.line.within.as_ref();
        let outer_rules = within.map(|within| within.ignore_rules.clone()).unwrap_or_default();
        let mut given = Self { is_subdirectory: within.is_some(), outer_rules, ..Self::default() };
        let files = work.store.files(work.first_tree())?;
        let beginnings = read_beginnings(work.store, files.values().filter(|file| is_plain(file)))?;
        let mut open_ids = BTreeSet::new();
        for Entry { path, id, .. } in files.into_values() {
            let beginning = beginnings.get(&id).map_or(&[][..], Vec::as_slice);
            let path = ByteString(path);
            if work.start.carries(&path.0) {
                given.carried.insert(path.clone());
                given.carried_ids.extend((beginning.len() >= COPY_BYTES_MIN).then_some(id));
            } else {
                if is_ciphertext(beginning) || parse_pointer(beginning).is_some() {
                    given.placeholders.insert(path.clone(), id.clone());
                }
                open_ids.insert(id);
            }
            given.paths.insert(path);
        }
        given.carried_ids.retain(|id| !open_ids.contains(id));
        Ok(given)
    }

    fn has_guards(&self) -> bool {
        !self.carried_ids.is_empty() || !self.placeholders.is_empty()
    }

    /// Judges a file that would be delivered.
    fn judge(&self, file: &Entry, beginning: impl FnOnce() -> Result<Vec<u8>>) -> Result<Option<Refusal>> {
        let mut cause = None;
        if self.carried_ids.contains(&file.id) {
            cause = Some(Cause::CopyOfCarried);
        } else if self.placeholders.get(&file.path[..]).is_some_and(|first| *first != file.id)
            && !self.placeholders.values().any(|id| *id == file.id)
        {
            let beginning = beginning()?;
            if is_ciphertext(&beginning) {
                cause = Some(Cause::EditedCiphertext);
            } else if is_edited_pointer(&beginning) {
                cause = Some(Cause::EditedPointer);
            }
        }
        Ok(cause.map(|cause| Refusal { path: file.path.clone(), commit: None, cause }))
    }

    /// The files that a checkpoint would have, and which of them it would only carry.
    fn list(&self, stand_in: &Repository) -> Result<(Vec<ByteString>, BTreeSet<ByteString>)> {
        let dir = tempfile::tempdir().with_path(&std::env::temp_dir())?;
        let store = Store::open(dir.path(), stand_in.format)?;
        let tracked = self.paths.iter().map(|path| (path.0.clone(), None)).collect();
        let survey = Survey::scan(&stand_in.top, None, tracked, &self.outer_rules, &store, true)?;
        let paths = survey.listing.files.into_iter().map(|file| ByteString(file.path)).collect();
        Ok((paths, &survey.carried | &self.carried))
    }
}

impl Work<'_> {
    pub(super) fn plain_refusals(&self, delivery: &Delivery) -> Result<Vec<Refusal>> {
        let given = Given::of(self)?;
        let mut refusals = Vec::new();
        for file in delivery.changes.iter().map(|change| &change.new) {
            // Git itself has encrypted those.
            if is_plain(file) && !self.manifest.encrypted.contains(&file.path[..]) {
                let beginning = || {
                    Ok(read_beginnings(self.store, [file].into_iter())?.remove(&file.id).unwrap_or_default())
                };
                refusals.extend(given.judge(file, beginning)?);
            }
        }
        Ok(refusals)
    }
}

impl Vault {
    /// A checkpoint of a plain tree without what is not delivered, if its setup has edited files. Otherwise it is `checkpoint`.
    pub fn without_setup_edits(&self, checkpoint: &Checkpoint) -> Result<Checkpoint> {
        let _lock = self.lock()?;
        let (store, manifest) = self.load(checkpoint, Need::Files)?;
        if manifest.setup_edits.is_empty() {
            return Ok(checkpoint.clone());
        }
        Work::read(&store, checkpoint)?.derive(Likeness::Work)
    }

    /// Makes the stand-in of a plain tree, unless `home` has one. `checkpoint` is the tree's newest.
    pub fn note_plain_tree(&self, checkpoint: &Checkpoint, home: &Path) -> Result<()> {
        let folder = home.join(STAND_IN_FOLDER);
        if folder.exists() {
            return Ok(());
        }
        let _lock = self.lock()?;
        let (store, _) = self.load(checkpoint, Need::Files)?;
        let work = Work::read(&store, checkpoint)?;
        let edits = &work.manifest.setup_edits;
        // A repository that the session has made since knows nothing of the earlier edits.
        if work.state(b"").is_some() && edits.is_empty() {
            return Ok(());
        }
        create_directory_atomically(&folder, |dir| {
            let stand_in = at(dir, Store::open(dir, store.format)?.dir, store.format);
            let tips = Vec::from_iter(edits.blobs().map(|blob| blob.id));
            if !tips.is_empty() {
                let blobs = ReachableObjects { tips, ..ReachableObjects::default() };
                store.export_pack(&blobs, &[], &stand_in.objects_dir())?;
            }
            edits.write(&stand_in)?;
            write_note(&stand_in, NOTE, &Given::of(&work)?)
        })
    }
}

fn at(top: &Path, git_dir: PathBuf, format: Format) -> Repository {
    Repository { top: top.into(), common_dir: git_dir.clone(), git_dir, config: Vec::new(), format }
}

/// `top` must be a canonical path.
pub(super) fn open_stand_in(top: &Path, home: &Path) -> Option<Repository> {
    let folder = home.join(STAND_IN_FOLDER);
    let format =
        [Format::Sha1, Format::Sha256].into_iter().find(|format| folder.join(format.name()).is_dir())?;
    Some(at(top, folder.join(format.name()), format))
}

pub(super) fn is_subdirectory(stand_in: &Repository) -> Result<bool> {
    Ok(read_note::<Given>(stand_in, NOTE)?.is_subdirectory)
}

/// The paths of the files that would be delivered.
pub(super) fn list_files(stand_in: &Repository) -> Result<Vec<ByteString>> {
    let (mut paths, carried) = read_note::<Given>(stand_in, NOTE)?.list(stand_in)?;
    paths.retain(|path| !carried.contains(path));
    Ok(paths)
}

/// A plain tree in which a session works. It answers as its next checkpoint would.
pub struct PlainTree {
    stand_in: Repository,
    given: Given,
}

impl std::fmt::Debug for PlainTree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PlainTree").field("top", &self.stand_in.top).finish_non_exhaustive()
    }
}

impl PlainTree {
    /// Returns `None` if the session's private `home` has no [stand-in](Vault::note_plain_tree).
    pub fn open(top: &Path, home: &Path) -> Result<Option<Self>> {
        let Some(stand_in) = open_stand_in(&top.canonicalize().with_path(top)?, home) else {
            return Ok(None);
        };
        Ok(Some(Self { given: read_note(&stand_in, NOTE)?, stand_in }))
    }

    /// Whether any edit could be refused.
    #[must_use]
    pub fn has_guards(&self) -> bool {
        self.given.has_guards()
    }

    pub fn refusals(&self) -> Result<Vec<Refusal>> {
        let mut refusals = Vec::new();
        if !self.has_guards() {
            return Ok(refusals);
        }
        let edits = SetupEdits::read(&self.stand_in);
        for (path, version) in read_versions(&self.stand_in, list_files(&self.stand_in)?, Contents::Hashed)? {
            let is_of_setup = edits.0.get(&path).is_some_and(|edit| edit.after == version);
            let Some(version) = version.filter(|_| !is_of_setup) else { continue };
            let on_disk = self.stand_in.top.join(bytes_to_path(&path.0));
            let file = Entry { path: path.0, mode: version.mode, id: version.id };
            let beginning = || {
                let mut bytes = Vec::new();
                let read = |file: File| file.take(BEGINNING_BYTES_MAX).read_to_end(&mut bytes);
                File::open(&on_disk).and_then(read).with_path(&on_disk)?;
                Ok(bytes)
            };
            if is_plain(&file) {
                refusals.extend(self.given.judge(&file, beginning)?);
            }
        }
        Ok(refusals)
    }

    /// The files that still are as the setup has left them.
    pub fn setup_edits(&self) -> Result<Vec<PathBuf>> {
        let mut edits = SetupEdits::read(&self.stand_in).0;
        if let Some(repository) = open_repository(&self.stand_in.top)? {
            edits.extend(SetupEdits::read(&repository).0);
        }
        let mut paths = Vec::new();
        for (path, now) in read_versions(&self.stand_in, edits.keys().cloned().collect(), Contents::Hashed)? {
            if edits.get(&path).is_some_and(|edit| edit.after == now && edit.before != now) {
                paths.push(bytes_to_path(&path.0).to_owned());
            }
        }
        Ok(paths)
    }
}

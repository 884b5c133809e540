//! Follows a run of the setup from its beginning until its edits are recorded. Several processes can take part, and any can die, so the
//! state is a note beside the record. A checkpoint that is taken meanwhile has the edits so far as the setup's, since its host can be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use super::plain::{is_subdirectory, open_stand_in};
use super::setup::{
    BeforeSetup, NOTES, SetupEdits, Site, Version, open_repository, read_note, with_submodules, write_note,
};
use crate::error::{Result, WithPath};
use crate::git::bytes_to_path;
use crate::manifest::{ByteString, SUBMODULE_MODE};
use crate::repository::Repository;
use crate::secrets::Secrets;
use crate::state::RepositoryState;
use crate::store::Store;
use crate::survey::Listing;
use crate::tree_writer::ancestors;

/// Has a [`BeforeSetup`].
const NOTE: &str = "before-setup.json";

type Versions = BTreeMap<ByteString, Option<Version>>;

/// The setup of one session's tree.
#[derive(Debug, Clone, Copy)]
pub struct SetupWatch<'a> {
    pub top: &'a Path,
    /// The session's private home.
    pub home: &'a Path,
}

impl SetupWatch<'_> {
    /// Call it before a setup runs, or before its stored result is copied into the tree. An earlier call stands until it is
    /// [recorded](Self::record) or [forgotten](Self::forget).
    pub fn begin(self) -> Result<()> {
        let Some(top) = self.open()?.filter(|top| !note_of(&top.repository).exists()) else { return Ok(()) };
        write_note(&top.repository, NOTE, &BeforeSetup::of(self.sites(&top)?)?)
    }

    /// Records what has changed since [`Self::begin`], and returns those files. After an error, call it again or [`Self::forget`] before
    /// anything else edits the tree.
    pub fn record(self) -> Result<Vec<PathBuf>> {
        let Some(top) = self.open()?.filter(|top| note_of(&top.repository).exists()) else {
            return Ok(Vec::new());
        };
        let edited = read_note::<BeforeSetup>(&top.repository, NOTE)?.record_in(self.sites(&top)?)?;
        self.forget()?;
        Ok(edited)
    }

    /// The edits since [`Self::begin`] then count as the session's own.
    pub fn forget(self) -> Result<()> {
        for note in self.notes_dirs().map(|dir| dir.join(NOTE)).filter(|note| note.exists()) {
            fs::remove_file(&note).with_path(&note)?;
        }
        Ok(())
    }

    /// Whether a setup has begun, and is not recorded. This runs no program.
    #[must_use]
    pub fn is_open(self) -> bool {
        self.notes_dirs().any(|dir| dir.join(NOTE).exists())
    }

    /// Changes when a setup begins or is recorded.
    pub(crate) fn changed_at(self) -> Option<SystemTime> {
        self.notes_dirs().filter_map(|dir| dir.metadata().ok()?.modified().ok()).max()
    }

    fn notes_dirs(self) -> impl Iterator<Item = PathBuf> {
        let stand_in = open_stand_in(self.top, self.home).map(|stand_in| stand_in.git_dir);
        stand_in.into_iter().chain([self.top.join(".git")]).map(|git_dir| git_dir.join(NOTES))
    }

    /// The site that has the note. Once the session has made a plain tree a repository, that is what it delivers from, unless the tree
    /// is a subdirectory.
    fn open(self) -> Result<Option<Site>> {
        let has_git = self.top.join(".git").is_dir();
        if let Some(stand_in) = open_stand_in(&self.top.canonicalize().with_path(self.top)?, self.home)
            && (!has_git || note_of(&stand_in).exists() || is_subdirectory(&stand_in)?)
        {
            return Ok(Some(Site { prefix: ByteString::default(), repository: stand_in, is_plain: true }));
        }
        let repository = if has_git { open_repository(self.top)? } else { None };
        Ok(repository.map(|repository| Site { prefix: ByteString::default(), repository, is_plain: false }))
    }

    fn sites(self, top: &Site) -> Result<Vec<Site>> {
        if top.is_plain { Ok(vec![top.clone()]) } else { with_submodules(self.top) }
    }

    /// Completes a checkpoint whose files have been stored. Adds the edits of an open setup to `states`, and returns all edits of a plain
    /// tree.
    pub(crate) fn complete(self, taken: &Taken<'_>, states: &mut [RepositoryState]) -> Result<SetupEdits> {
        let store = taken.store;
        let stand_in = open_stand_in(self.top, self.home).filter(|stand_in| stand_in.format == store.format);
        let mut edits = SetupEdits::default();
        if let Some(stand_in) = stand_in {
            store.add_alternate(&stand_in.objects_dir())?;
            edits = SetupEdits::read(&stand_in);
            if let Some(open) = Open::read(&stand_in.git_dir) {
                let earlier = open.before.repositories.get(&b""[..]).cloned().unwrap_or_default();
                open.add(&mut edits, taken, b"", [Versions::new(), earlier, taken.versions(b"", &[])]);
            }
            taken.forget_unusable(&mut edits)?;
        }
        if let Some(open) = Open::read(&self.top.join(".git")) {
            let prefixes = Vec::from_iter(states.iter().map(|state| state.prefix.0.clone()));
            for state in states.iter_mut().filter(|state| state.format == store.format) {
                open.add_to_repository(state, taken, &prefixes)?;
            }
        }
        Ok(edits)
    }
}

fn note_of(repository: &Repository) -> PathBuf {
    repository.git_dir.join(NOTES).join(NOTE)
}

/// The files of a checkpoint that is being taken. The setup goes on writing, so these count, and not those on the disk.
pub(crate) struct Taken<'a> {
    pub(crate) store: &'a Store,
    pub(crate) secrets: &'a Secrets,
    pub(crate) listing: &'a Listing,
    pub(crate) carried: &'a BTreeSet<ByteString>,
}

impl Taken<'_> {
    /// The files below `prefix`. One of the `repositories` inside it takes the place of its files.
    fn versions(&self, prefix: &[u8], repositories: &[Vec<u8>]) -> Versions {
        let inner = repositories.iter().filter_map(|other| other.strip_prefix(prefix)?.strip_suffix(b"/"));
        let inner = BTreeSet::from_iter(inner);
        let nested = inner.iter().map(|path| (*path, Version { mode: SUBMODULE_MODE, id: String::new() }));
        let files = self.listing.files.iter().filter_map(|file| {
            Some((file.path.strip_prefix(prefix)?, Version { mode: file.kind, id: file.id.clone() }))
        });
        let own = files.chain(nested).filter(|(path, _)| !ancestors(path).any(|outer| inner.contains(outer)));
        own.map(|(path, version)| (ByteString(path.into()), Some(version))).collect()
    }

    /// Drops the edits whose earlier content is gone, or must not be stored.
    fn forget_unusable(&self, edits: &mut SetupEdits) -> Result<()> {
        let blobs = Vec::from_iter(edits.blobs());
        if blobs.is_empty() {
            return Ok(());
        }
        let existing = self.store.existing_ids(blobs.iter().map(|blob| &blob.id), None)?;
        let (present, missing): (Vec<_>, Vec<_>) =
            blobs.into_iter().partition(|blob| existing.contains(&blob.id));
        for blob in missing {
            edits.forget(&blob.path);
        }
        self.store.read_contents(&present, |blob, content| {
            if self.secrets.copy_and_scan(content, &mut io::sink()).with_path(&self.store.dir)?.1 {
                edits.forget(&blob.path);
            }
            Ok(())
        })
    }
}

/// A setup that is not recorded yet.
struct Open {
    before: BeforeSetup,
    /// In seconds and nanoseconds, by the clock of the file system.
    began_at: (i64, i64),
}

impl Open {
    /// The session can damage the note, which must not keep its files from being saved.
    fn read(git_dir: &Path) -> Option<Self> {
        let note = git_dir.join(NOTES).join(NOTE);
        let found = note.symlink_metadata().ok()?;
        let before = serde_json::from_slice(&crate::repository::read_regular_file(&note)?).ok()?;
        Some(Self { before, began_at: (found.mtime(), found.mtime_nsec()) })
    }

    fn add_to_repository(
        &self,
        state: &mut RepositoryState,
        taken: &Taken<'_>,
        prefixes: &[Vec<u8>],
    ) -> Result<()> {
        let Some(earlier) = self.before.repositories.get(&state.prefix) else { return Ok(()) };
        let mut now = taken.versions(&state.prefix.0, prefixes);
        let mut committed = Versions::new();
        let files = state.head.as_ref().map(|head| taken.store.files(head)).transpose()?;
        for (path, file) in files.into_iter().flatten() {
            let path = ByteString(path);
            let is_flagged = state.index.skipped.contains(&path) || state.index.assumed.contains(&path);
            if file.mode == SUBMODULE_MODE {
                now.remove(&path);
            } else if !is_flagged || now.contains_key(&path) || earlier.contains_key(&path) {
                committed.insert(path, Some(Version { mode: file.mode, id: file.id }));
            }
        }
        let edits = &mut state.index.setup_edits;
        self.add(edits, taken, &state.prefix.0, [committed, earlier.clone(), now]);
        taken.forget_unusable(edits)?;
        state.reach.tips.extend(edits.blobs().map(|blob| blob.id));
        state.reach.tips.sort();
        state.reach.tips.dedup();
        Ok(())
    }

    /// `versions` are those in HEAD, those that were uncommitted when the setup began, and those in the checkpoint.
    fn add(&self, edits: &mut SetupEdits, taken: &Taken<'_>, prefix: &[u8], versions: [Versions; 3]) {
        let [committed, earlier, now] = &versions;
        for path in BTreeSet::from_iter(versions.iter().flat_map(BTreeMap::keys)) {
            let in_head = committed.get(path).cloned().flatten();
            let before = earlier.get(path).unwrap_or(&in_head).clone();
            let after = now.get(path).cloned().flatten();
            let whole = [prefix, &path.0].concat();
            if before == after || taken.carried.contains(&whole[..]) {
                continue;
            }
            // Line endings and filters make a file differ from its commit although nobody has written it.
            let found = taken.listing.root.join(bytes_to_path(&whole)).symlink_metadata();
            if !found.is_ok_and(|found| (found.ctime(), found.ctime_nsec()) < self.began_at) {
                edits.add(path.clone(), in_head, before, after);
            }
        }
    }
}

//! Stores the files of a work tree so that a large or busy one holds back no other.
//!
//! A [`Unit`] that has to wait for a later checkpoint, or that never stands still, keeps the version of the last checkpoint. It is then
//! *outdated*, and named in [`crate::Checkpoint::left_out`].

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use crate::databases::{Observer, Unit, Units, find};
use crate::error::{Result, WithPath};
use crate::git::is_object_id;
use crate::hash::Hasher;
use crate::manifest::{ByteString, EXECUTABLE, Manifest};
use crate::stat_cache::Stat;
use crate::store::{Files, Store};
use crate::survey::{DiskEntry, LeftOutReason, Listing, Survey, digest};
use crate::{CheckpointRequest, FILE_BYTES_MAX, LargeFiles};

/// Git needs about a tenth of a second to store and pack this much.
const LARGE_BYTES: u64 = 1_000_000;
const COPIES_MAX: usize = 8;
const COPY_PAUSE: Duration = Duration::from_millis(5);

/// The last checkpoint.
#[derive(Default)]
struct Earlier {
    files: Files,
    manifest: Manifest,
}

/// Like [`Hasher::store_files`], for the survey's listing. `replaced` are the files that come from git instead.
pub(crate) fn store_files(
    store: &Store,
    request: &CheckpointRequest<'_>,
    hasher: &mut Hasher<'_>,
    survey: &mut Survey,
    replaced: &[DiskEntry],
) -> Result<()> {
    let defers = request.large_files == LargeFiles::Defer && request.base.is_some();
    let units = Units::of(&survey.listing);
    let unknown = || survey.listing.files.iter().filter(|file| !hasher.knows(file));
    let to_read: HashSet<u64> = unknown().map(|file| digest(&file.path)).collect();
    let mut large = BTreeMap::<Unit, u64>::new();
    for file in unknown().filter(|_| defers) {
        *large.entry(units.containing(&survey.listing, file)).or_default() += file.size;
    }
    large.retain(|_, bytes| *bytes >= LARGE_BYTES);

    let mut earlier = if large.is_empty() { None } else { Earlier::read(store, request) };
    let mut outdated = Vec::new();
    if let Some(earlier) = &earlier {
        for unit in earlier.select_deferred(store, survey, large.into_keys())? {
            outdated.extend(earlier.set_back(survey, &unit, LeftOutReason::Deferred));
        }
    }
    hasher.store_files(&mut survey.listing, FILE_BYTES_MAX)?;

    let listing = &survey.listing;
    let is_new = |file: &&DiskEntry| {
        to_read.contains(&digest(&file.path)) && file.committed.as_ref().is_none_or(|(_, id)| *id != file.id)
    };
    let mut busy: BTreeSet<_> =
        listing.files.iter().filter(is_new).map(|file| units.containing(listing, file)).collect();
    let observer = Observer { listing, replaced };
    // No copy helps a unit of which a part is withheld, and that part is named already.
    let withheld = || listing.left_out.iter().take_while(|(why, _)| why.is_unsaved());
    busy.retain(|unit| !observer.is_unchanged(unit) && !withheld().any(|(_, name)| unit.contains(name)));
    let size_of = |unit: &Unit| unit.members(listing).iter().map(|file| file.size).sum::<u64>();
    let (deferred, busy): (Vec<_>, Vec<_>) =
        busy.into_iter().partition(|unit| defers && size_of(unit) >= LARGE_BYTES);
    let restless = read_again(store, hasher, &mut survey.listing, replaced, busy)?;
    for (why, units) in [(LeftOutReason::Deferred, deferred), (LeftOutReason::BeingWritten, restless)] {
        for unit in units {
            let earlier = earlier.get_or_insert_with(|| Earlier::read(store, request).unwrap_or_default());
            outdated.extend(earlier.set_back(survey, &unit, why));
        }
    }
    outdated.retain(|file| replaced.iter().all(|other| other.path != file.path));
    survey.listing.files.extend(outdated);
    survey.listing.sort();
    Ok(())
}

/// Gives the listing sound copies of units that have changed while they were read. Returns those that never stood still.
fn read_again(
    store: &Store,
    hasher: &mut Hasher<'_>,
    listing: &mut Listing,
    replaced: &[DiskEntry],
    busy: Vec<Unit>,
) -> Result<Vec<Unit>> {
    if busy.is_empty() {
        return Ok(busy);
    }
    // Copying is much quicker than storing, so it fits between two writes.
    let folder = tempfile::tempdir_in(&store.scratch).with_path(&store.scratch)?;
    let observer = Observer { listing, replaced };
    let mut copied = Vec::new();
    let mut restless = Vec::new();
    'units: for (number, unit) in busy.into_iter().enumerate() {
        let name = |position: usize| format!("{number}-{position}");
        for _ in 0..COPIES_MAX {
            if let Some(files) = observer.copy(&unit, |position| folder.path().join(name(position)))? {
                copied.push((unit, Vec::from_iter((0..).map(name).zip(files))));
                continue 'units;
            }
            std::thread::sleep(COPY_PAUSE);
        }
        restless.push(unit);
    }
    let names = copied.iter().flat_map(|(_, files)| files).map(|(name, _)| Path::new(name));
    let mut copies = Listing::scan(folder.path(), names);
    hasher.store_files(&mut copies, FILE_BYTES_MAX)?;

    // By path, the kind and id. `None` for a file that is gone.
    let mut versions = HashMap::new();
    for (unit, files) in copied {
        let version = |(name, file): (String, DiskEntry)| {
            Some((file.path, Some((file.kind, find(&copies, name.as_bytes())?.id.clone()))))
        };
        match files.into_iter().map(version).collect::<Option<Vec<_>>>() {
            Some(stored) => {
                versions.extend(unit.members(listing).into_iter().map(|file| (file.path.clone(), None)));
                versions.extend(stored);
            }
            // A file has got a secret meanwhile, or has become too large.
            None => restless.push(unit),
        }
    }
    for file in &mut listing.files {
        if let Some(version) = versions.remove(&file.path) {
            (file.kind, file.id) = version.unwrap_or_default();
        }
    }
    listing.files.retain(|file| !file.id.is_empty());
    Ok(restless)
}

impl Earlier {
    /// `None` if there is none, or if this machine lacks it.
    fn read(store: &Store, request: &CheckpointRequest<'_>) -> Option<Self> {
        let last = request.last.or(request.base)?;
        if !is_object_id(&last.commit) || !is_object_id(&last.tree) {
            return None;
        }
        Some(Self { files: store.files(&last.tree).ok()?, manifest: store.read_manifest(&last.commit).ok()? })
    }

    /// Those of the large changes that can wait without misleading anybody.
    fn select_deferred(
        &self,
        store: &Store,
        survey: &Survey,
        large: impl Iterator<Item = Unit>,
    ) -> Result<Vec<Unit>> {
        let heads = survey.repositories.iter().map(|(_, state)| &state.head);
        let has_head_moved = !heads.eq(self.manifest.repositories.iter().map(|state| &state.head));
        let gone = self.files.values().filter(|file| find(&survey.listing, &file.path).is_none());
        let gone_ids = Vec::from_iter(gone.map(|file| &file.id));
        let gone_sizes = if gone_ids.is_empty() { Vec::new() } else { store.sizes(gone_ids)? };
        let must_be_read = |file: &DiskEntry| {
            // Its earlier version would look like an edit that undoes the commit.
            let may_be_committed = has_head_moved && file.committed.is_some();
            // The checkpoint would have it under neither name.
            let may_be_renamed = file.size >= LARGE_BYTES && gone_sizes.contains(&Some(file.size));
            // It must go on counting as unsaved work.
            let is_withheld = file.size > FILE_BYTES_MAX || self.manifest.withheld.contains(&file.path[..]);
            may_be_committed || may_be_renamed || is_withheld
        };
        Ok(large.filter(|unit| !unit.members(&survey.listing).into_iter().any(must_be_read)).collect())
    }

    /// Takes the unit out of the listing, and names it. Returns its files as this checkpoint has them, or else as they are committed.
    fn set_back(&self, survey: &mut Survey, unit: &Unit, why: LeftOutReason) -> Vec<DiskEntry> {
        let listing = &mut survey.listing;
        let is_directory = |path: &[u8]| listing.directories.iter().any(|directory| directory.path == path);
        let own = self.files.values().filter(|file| unit.contains(&file.path) && !is_directory(&file.path));
        let mut versions = Vec::from_iter(own.map(|file| (file.path.clone(), (file.mode, file.id.clone()))));
        if versions.is_empty() {
            let members = unit.members(listing).into_iter();
            versions.extend(members.filter_map(|file| Some((file.path.clone(), file.committed.clone()?))));
        }
        let mut files = Vec::new();
        for (path, (kind, id)) in versions {
            if self.manifest.carried.contains(&path[..]) {
                survey.carried.insert(ByteString(path.clone()));
            }
            let current = find(listing, &path);
            let usual_mode = if kind == EXECUTABLE { 0o755 } else { 0o644 };
            let mode = current.filter(|file| file.kind == kind).map_or(usual_mode, |file| file.mode);
            let committed = current.and_then(|file| file.committed.clone());
            files.push(DiskEntry {
                path,
                kind,
                mode,
                size: 0,
                stamp: None,
                stat: Stat::default(),
                committed,
                id,
            });
        }
        listing.files.retain(|file| !unit.contains(&file.path));
        listing.left_out.insert((why, unit.path().to_vec()));
        files
    }
}

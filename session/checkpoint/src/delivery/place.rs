//! Sorts the differences between one repository's HEAD and its files into those that are delivered and those that are left out. It
//! reads no content for that, except where the index hides a difference.

use std::collections::{BTreeMap, BTreeSet};

use super::conversions::{Conversions, is_false};
use super::setup::{SetupEdit, SetupEdits, entry_of};
use super::stage::{ABSENT, Difference, absent, differences, entries_at};
use super::{MASK_MARK, Reason, Work};
use crate::ReachableObjects;
use crate::commit::SEEN_REF;
use crate::config;
use crate::error::Result;
use crate::git::{is_object_id, join_terminated, lossy_string, split_at_nul, to_hex};
use crate::manifest::{DIRECTORY, SUBMODULE_MODE};
use crate::state::RepositoryState;
use crate::store::{Entry, Files};
use crate::tree_writer::ancestors;

/// What is delivered in place of a path that is left out.
#[derive(Clone)]
pub(super) enum Instead {
    /// A version as git stores it, or none.
    Committed(Entry),
    /// Earlier bytes from the disk.
    Bytes(Entry),
    /// The path is a folder, and nothing in it is delivered.
    NoFolder,
}

pub(super) struct Omission {
    pub(super) path: Vec<u8>,
    pub(super) reason: Reason,
    pub(super) instead: Instead,
}

/// The top of a tree, a submodule or a linked worktree. The paths are relative to `prefix`.
pub(super) struct Place<'a> {
    work: &'a Work<'a>,
    pub(super) prefix: Vec<u8>,
    pub(super) state: Option<&'a RepositoryState>,
    pub(super) head: Option<&'a str>,
    /// The tree of the files on the disk.
    pub(super) files: String,
    /// Changes whose new side is as on the disk.
    pub(super) edits: Vec<Difference>,
    /// Changes whose new side is as git stores it.
    pub(super) settled: Vec<Difference>,
    /// All delivered gitlinks.
    pub(super) gitlinks: Vec<Entry>,
    pub(super) omissions: Vec<Omission>,
    /// The files that a sparse checkout lacks.
    pub(super) skipped: Vec<Entry>,
    /// Files that were carried at first, and that other people have committed since.
    pub(super) released: BTreeSet<Vec<u8>>,
    /// What the session's own commits have changed. It is read when first needed.
    own_paths: Option<BTreeSet<Vec<u8>>>,
}

type Differences = BTreeMap<Vec<u8>, Difference>;

impl<'a> Place<'a> {
    pub(super) fn read(work: &'a Work<'a>, prefix: &[u8]) -> Result<Self> {
        let store = work.store;
        let state = work.state(prefix);
        let head = state.and_then(|state| state.head.as_deref());
        let files = match prefix {
            [] => Some(work.checkpoint.tree.clone()),
            _ => work.find(&work.checkpoint.tree, prefix)?,
        };
        let empty_tree = || store.write_tree(&[]);
        let files = files.map_or_else(empty_tree, Ok)?;
        let base = head.map_or_else(empty_tree, |head| Ok(head.into()))?;
        let mut all: Differences = differences(store, &[&base, &files])?
            .into_iter()
            .map(|file| (file.new.path.clone(), file))
            .collect();
        let mut place = Self {
            work,
            prefix: prefix.into(),
            state,
            head,
            files,
            edits: Vec::new(),
            settled: Vec::new(),
            gitlinks: Vec::new(),
            omissions: Vec::new(),
            skipped: Vec::new(),
            released: BTreeSet::new(),
            own_paths: None,
        };
        place.add_equal_files_of_note(&base, &mut all)?;
        place.sort_folders(&base, &mut all)?;
        let mut hidden = Vec::new();
        for file in all.into_values() {
            place.sort_file(file, &mut hidden)?;
        }
        place.omit_hidden_edits(hidden)?;
        Ok(place)
    }

    pub(super) fn whole(&self, path: &[u8]) -> Vec<u8> {
        [&self.prefix[..], path].concat()
    }

    /// The records that apply here. The top has two if the session has made it a repository.
    fn setup_edits(&self) -> impl Iterator<Item = &'a SetupEdits> + use<'a> {
        let of_plain_tree = self.prefix.is_empty().then_some(&self.work.manifest.setup_edits);
        self.state.map(|state| &state.index.setup_edits).into_iter().chain(of_plain_tree)
    }

    /// A file that is equal to HEAD's can still need a change, if HEAD has the setup's edit or a carried file, or the index
    /// has another version.
    fn add_equal_files_of_note(&self, base: &str, all: &mut Differences) -> Result<()> {
        let (store, start) = (self.work.store, &self.work.start);
        let of_setup = self.setup_edits().flat_map(|edits| edits.0.keys());
        let staged = self.state.into_iter().flat_map(|state| state.index.staged.keys());
        let mut paths = BTreeSet::from_iter(of_setup.chain(staged).map(|path| &path.0[..]));
        if self.head != self.first_head() {
            let carried = start.ignored.iter().chain(&start.tracked);
            paths.extend(carried.filter_map(|path| path.0.strip_prefix(&self.prefix[..])));
        }
        paths.retain(|path| !all.contains_key(*path));
        let mut committed = entries_at(store.git("ls-tree"), base, &paths)?;
        for path in paths {
            let file = committed.remove(path).filter(|file| file.mode != DIRECTORY);
            let file = file.unwrap_or_else(|| absent(store, path));
            all.insert(path.into(), Difference { old: file.clone(), new: file });
        }
        Ok(())
    }

    /// Decides about the repositories inside this one, and takes them and their files out of `all`.
    fn sort_folders(&mut self, base: &str, all: &mut Differences) -> Result<()> {
        let Some(state) = self.state else { return Ok(()) };
        let (work, store) = (self.work, self.work.store);
        let mut folders = BTreeSet::new();
        for other in &work.manifest.repositories {
            let folder =
                other.prefix.0.strip_prefix(&self.prefix[..]).and_then(|rest| rest.strip_suffix(b"/"));
            folders.extend(folder.map(Vec::from));
        }
        folders.extend(
            all.values().filter(|file| file.old.mode == SUBMODULE_MODE).map(|file| file.old.path.clone()),
        );
        for (path, entries) in &state.index.staged {
            if entries.iter().any(|(mode, ..)| *mode == SUBMODULE_MODE) {
                folders.insert(path.0.clone());
            }
        }
        folders.retain(|path| all.get(path).is_none_or(|file| file.new.mode == ABSENT));
        if folders.is_empty() {
            return Ok(());
        }

        let listed = self.listed_submodules()?;
        let in_head = entries_at(store.git("ls-tree"), base, &folders)?;
        let mut sorted = BTreeSet::<Vec<u8>>::new();
        for path in folders {
            if ancestors(&path).any(|outer| sorted.contains(outer)) {
                continue;
            }
            let folder = [&path[..], b"/"].concat();
            let has_files =
                all.range(folder.clone()..).next().is_some_and(|(next, _)| next.starts_with(&folder));
            let is_tracked_folder = in_head.get(&path).is_some_and(|entry| entry.mode == DIRECTORY);
            let old = in_head.get(&path).filter(|_| !is_tracked_folder).cloned();
            let old = old.unwrap_or_else(|| absent(store, &path));
            let facts = Folder { old, is_listed: listed.contains(&path), is_tracked_folder, has_files };
            if self.sort_folder(state, facts)? {
                sorted.insert(path);
            }
        }
        all.retain(|path, file| {
            if !ancestors(path).any(|outer| sorted.contains(outer)) {
                return !sorted.contains(path);
            }
            if file.old.mode != ABSENT {
                self.settled.push(Difference { old: file.old.clone(), new: absent(store, path) });
            }
            false
        });
        Ok(())
    }

    /// Returns false if the files in the folder are ordinary files.
    fn sort_folder(&mut self, state: &RepositoryState, folder: Folder) -> Result<bool> {
        let Folder { old, is_listed, is_tracked_folder, has_files } = folder;
        let (work, path) = (self.work, old.path.clone());
        let (whole, inner_prefix) = (self.whole(&path), self.whole(&[&path[..], b"/"].concat()));
        let inner = work.manifest.repositories.iter().find(|other| other.prefix.0 == inner_prefix);
        let gitlink = Some(indexed_version(state, &old)).filter(|entry| entry.mode == SUBMODULE_MODE);
        let is_worktree = inner.is_some_and(|inner| inner.link.is_some());
        let is_submodule = if is_worktree {
            false
        } else if gitlink.is_some() {
            is_listed || (old.mode == SUBMODULE_MODE && !self.was_added_here(&path)?)
        } else {
            is_listed && inner.is_some() && !is_tracked_folder && !work.is_carried(&whole)
        };
        if is_submodule {
            let exists = inner.is_some() || has_files || work.manifest.tree.empty.contains(&whole[..]);
            let mut new = gitlink.filter(|_| exists || work.keeps(&self.prefix, &path));
            if let Some((_, head)) = work.repository(&inner_prefix) {
                new = Some(Entry { path: path.clone(), mode: SUBMODULE_MODE, id: head.into() });
            } else if has_files {
                self.omit_folder(&path, Reason::NestedRepository);
            }
            self.gitlinks.extend(new.clone());
            self.settle(old, new.unwrap_or_else(|| absent(work.store, &path)));
            return Ok(true);
        }

        let made_by_setup = state.index.setup_edits.0.get(&path[..]).and_then(|edit| edit.after.as_ref());
        let reason = if is_worktree {
            Reason::Worktree
        } else if inner.is_none() || is_tracked_folder {
            return Ok(false);
        } else if work.is_carried(&whole) {
            Reason::Carried
        } else if made_by_setup.is_some_and(|version| version.mode == SUBMODULE_MODE) {
            Reason::Setup
        } else {
            Reason::NestedRepository
        };
        self.omit_folder(&path, reason);
        self.settle(old, absent(work.store, &path));
        Ok(true)
    }

    /// The paths that `.gitmodules` has.
    fn listed_submodules(&self) -> Result<BTreeSet<Vec<u8>>> {
        let store = self.work.store;
        let Some(id) = self.work.find(&self.files, b".gitmodules")? else { return Ok(BTreeSet::new()) };
        // A file that git cannot read lists nothing.
        let entries = config::read(store.git("config --no-includes --blob").args([id])).unwrap_or_default();
        let paths = entries.iter().filter(|(key, _)| key.starts_with("submodule.") && key.ends_with(".path"));
        Ok(paths.map(|(_, path)| path.trim_end_matches('/').into()).collect())
    }

    /// Edits that the index hides are added to `hidden`, with the version in the index as their old side.
    fn sort_file(&mut self, file: Difference, hidden: &mut Vec<Difference>) -> Result<()> {
        let (work, path) = (self.work, &file.new.path[..]);
        let whole = self.whole(path);
        if work.is_withheld(&whole) {
            return Ok(());
        }
        if let Some(version) = self.in_place_of_carried(&file.old)? {
            self.omit(file, Reason::Carried, Instead::Committed(version));
            return Ok(());
        }
        let setup_edit = self
            .setup_edits()
            .filter_map(|edits| edits.0.get(path))
            .find(|edit| entry_of(work.store, path, edit.after.as_ref()) == file.new);
        if let Some(state) = self.state.filter(|state| is_flagged(state, path) || is_masked(state, path)) {
            let indexed = indexed_version(state, &file.old);
            if setup_edit.is_some() {
                self.omit(file, Reason::Setup, Instead::Committed(indexed));
                return Ok(());
            }
            if file.new.mode == ABSENT
                && is_sparse(state)
                && state.index.skipped.contains(path)
                && !is_masked(state, path)
            {
                self.skipped.push(indexed.clone());
            } else if indexed != file.new {
                hidden.push(Difference { old: indexed.clone(), new: file.new });
            }
            self.settle(file.old, indexed);
        } else if let Some(edit) = setup_edit {
            let instead = self.before_setup(edit, &file.old)?;
            self.omit(file, Reason::Setup, instead);
        } else if file.old != file.new
            || self.state.is_some_and(|state| state.index.staged.contains_key(path))
        {
            self.edits.push(file);
        }
        Ok(())
    }

    /// The version to deliver if the file is carried. `committed` is HEAD's.
    fn in_place_of_carried(&mut self, committed: &Entry) -> Result<Option<Entry>> {
        let (work, path) = (self.work, &committed.path[..]);
        let whole = self.whole(path);
        if work.start.carries(&whole) && committed.mode != ABSENT && self.is_own_change(path)? {
            // The session has committed it.
            let first = self.first_files([path])?.remove(path).filter(|file| file.mode != DIRECTORY);
            return Ok(Some(first.unwrap_or_else(|| absent(work.store, path))));
        }
        if work.is_carried(&whole) || work.start.tracked.contains(&whole[..]) {
            let is_removed = self.state.is_some_and(|state| indexed_version(state, committed).mode == ABSENT);
            return Ok(Some(if is_removed { absent(work.store, path) } else { committed.clone() }));
        }
        if !work.start.ignored.contains(&whole[..]) {
            return Ok(None);
        }
        if committed.mode != ABSENT {
            self.released.insert(path.into());
            return Ok(None);
        }
        Ok(Some(committed.clone()))
    }

    fn before_setup(&mut self, edit: &SetupEdit, committed: &Entry) -> Result<Instead> {
        let version = |version| entry_of(self.work.store, &committed.path, version);
        let (committed_then, before) = (version(edit.committed.as_ref()), version(edit.before.as_ref()));
        Ok(if *committed != committed_then && !self.is_own_change(&committed.path)? {
            // A merge has brought a newer version.
            Instead::Committed(committed.clone())
        } else if before == committed_then {
            Instead::Committed(before)
        } else {
            Instead::Bytes(before)
        })
    }

    fn omit_hidden_edits(&mut self, hidden: Vec<Difference>) -> Result<()> {
        let Some(state) = self.state else { return Ok(()) };
        let paths = hidden.iter().map(|file| &file.new.path);
        let equal = Conversions::read(self.work.store, state, &self.files, paths)?.find_equal(&hidden)?;
        for Difference { old, new } in hidden.into_iter().filter(|file| !equal.contains(&file.new.path)) {
            self.omissions.push(Omission {
                path: new.path,
                reason: Reason::Hidden,
                instead: Instead::Committed(old),
            });
        }
        Ok(())
    }

    fn omit(&mut self, file: Difference, reason: Reason, instead: Instead) {
        let Difference { old, new: on_disk } = file;
        let delivered = match &instead {
            Instead::Committed(version) => {
                self.settle(old, version.clone());
                Some(version)
            }
            Instead::Bytes(version) => {
                if old != *version {
                    self.edits.push(Difference { old, new: version.clone() });
                }
                Some(version)
            }
            Instead::NoFolder => None,
        };
        if delivered != Some(&on_disk) {
            self.omissions.push(Omission { path: on_disk.path, reason, instead });
        }
    }

    fn omit_folder(&mut self, path: &[u8], reason: Reason) {
        self.omissions.push(Omission { path: path.into(), reason, instead: Instead::NoFolder });
    }

    fn settle(&mut self, old: Entry, new: Entry) {
        if old != new {
            self.settled.push(Difference { old, new });
        }
    }

    /// The commit at which the session began. A worktree shares it with the top.
    pub(super) fn first_head(&self) -> Option<&'a str> {
        let is_top = self
            .state
            .is_some_and(|state| state.link.as_ref().map_or(&state.prefix, |link| &link.main).0.is_empty());
        self.work.start.head.as_deref().filter(|_| is_top)
    }

    fn first_files(&self, paths: [&[u8]; 1]) -> Result<Files> {
        match self.first_head() {
            Some(head) => entries_at(self.work.store.git("ls-tree"), head, paths),
            None => Ok(Files::new()),
        }
    }

    fn was_added_here(&mut self, path: &[u8]) -> Result<bool> {
        Ok(self.is_own_change(path)?
            && self.first_files([path])?.get(path).is_none_or(|file| file.mode != SUBMODULE_MODE))
    }

    /// Whether a commit that nobody else has changes the path.
    fn is_own_change(&mut self, path: &[u8]) -> Result<bool> {
        if self.own_paths.is_none() {
            self.own_paths = Some(self.read_own_paths()?);
        }
        Ok(self.own_paths.as_ref().is_some_and(|paths| paths.contains(path)))
    }

    fn read_own_paths(&self) -> Result<BTreeSet<Vec<u8>>> {
        let Some((state, head)) = self.state.zip(self.head).filter(|_| self.head != self.first_head()) else {
            return Ok(BTreeSet::new());
        };
        let (work, store) = (self.work, self.work.store);
        let mut known = fetched_commits(state);
        known.extend(self.first_head().map(String::from));
        known.extend(work.checkpoint.line.base.iter().map(|base| base.commit.clone()));
        known.extend(work.live.iter().flat_map(|live| live.known.clone()));
        known.retain(|id| is_object_id(id));
        let reach = ReachableObjects { tips: vec![head.into()], ..state.reach.clone() };
        let commits = lossy_string(&store.walk(store.git("rev-list"), &reach, &known)?);
        let commits = commits.lines().filter(|id| !state.reach.shallow.iter().any(|cut| cut == id));
        let paths = store
            .git("diff-tree --stdin -r -z -c --root --name-only --no-commit-id --no-renames --ignore-submodules=none")
            .run_with_input(&join_terminated(commits, b'\n'))?;
        Ok(split_at_nul(&paths).map(Vec::from).collect())
    }
}

/// What is known of a folder that is a repository, or that has a gitlink.
struct Folder {
    /// What HEAD has at its path, unless that is a folder.
    old: Entry,
    /// Whether `.gitmodules` has it.
    is_listed: bool,
    /// HEAD has files in it. Git then takes no notice of a `.git` there.
    is_tracked_folder: bool,
    has_files: bool,
}

/// The tips of what the repository has from other people.
pub(crate) fn fetched_commits(state: &RepositoryState) -> Vec<String> {
    let is_fetched = |name: &[u8]| name.starts_with(b"refs/remotes/") || name == SEEN_REF.as_bytes();
    let refs = state.refs.iter().filter(|(name, id)| is_fetched(&name.0) && is_object_id(id));
    refs.map(|(_, id)| id.clone()).collect()
}

/// The entry in the index, given HEAD's.
pub(super) fn indexed_version(state: &RepositoryState, committed: &Entry) -> Entry {
    let path = committed.path.clone();
    match state.index.staged.get(&path[..]).map(|entries| entries.last()) {
        Some(Some((mode, id, _))) if is_object_id(id) => Entry { path, mode: *mode, id: id.clone() },
        Some(None) => Entry { path, mode: ABSENT, id: "0".repeat(committed.id.len()) },
        _ => committed.clone(),
    }
}

/// In a sparse checkout, a missing file with the flag `skip-worktree` is no deletion that the flag hides.
pub(super) fn is_sparse(state: &RepositoryState) -> bool {
    config::get(&state.config, "core.sparsecheckout").is_some_and(|value| !is_false(value))
}

fn is_flagged(state: &RepositoryState, path: &[u8]) -> bool {
    state.index.skipped.contains(path) || state.index.assumed.contains(path)
}

/// Whether the host shows the coding agent another version of this setting than the branch has (rule G5).
pub(super) fn is_masked(state: &RepositoryState, path: &[u8]) -> bool {
    let Some(rules) = state.files.get(&b"info/exclude"[..]) else { return false };
    let mut masked =
        rules.0.split(|byte| *byte == b'\n').filter_map(|line| line.strip_prefix(MASK_MARK.as_bytes()));
    masked.any(|name| name == to_hex(path).as_bytes())
}

//! Takes what is not delivered off a checkpoint's files. The result is still a work tree: it has the files of submodules, the contents
//! of Git LFS, and the carried files as the session was given them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;

use super::content::{object_path, parse_pointer, read_beginnings};
use super::conversions::Conversions;
use super::place::{Instead, Place, is_masked};
use super::stage::{ABSENT, Difference, absent, below, differences, edited_tree, entries_at, is_plain};
use super::{Reason, SetupEdits, Work};
use crate::error::{Result, WithPath};
use crate::git::{is_object_id, lossy_string};
use crate::manifest::{ByteString, DIRECTORY, FILE, SUBMODULE_MODE};
use crate::store::{Entry, Files};
use crate::tree_writer::ancestors;
use crate::vault::Need;
use crate::{Checkpoint, Vault};

/// The file in a store that names the newest derived checkpoint, so that pruning spares it.
pub(crate) const DERIVED: &str = "derived";

/// How close a derived checkpoint is to a clone of the delivered commit.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Likeness {
    /// Only what is left out is undone, so a diff that begins here shows nothing else.
    Work,
    /// The files that the session has written are as a checkout writes them. Its worktrees and empty folders are gone.
    Clone,
}

/// The way from a checkpoint's files to the delivered ones. All paths are from the top of the tree.
#[derive(Default)]
struct Undo {
    /// What the session has changed since its first checkpoint.
    touched: BTreeMap<Vec<u8>, Difference>,
    files: Files,
    /// The branch's versions of the masked settings.
    masked: Vec<Entry>,
    /// The folders of which nothing is delivered.
    folders: BTreeSet<Vec<u8>>,
    /// The submodules that are not checked out. Without its folder, git takes one for deleted.
    empty_submodules: BTreeSet<Vec<u8>>,
}

impl Undo {
    fn touched_below<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Difference> {
        let rest = self.touched.range(prefix.to_vec()..);
        rest.take_while(move |(path, _)| path.starts_with(prefix)).map(|(_, file)| file)
    }

    fn put(&mut self, files: impl IntoIterator<Item = Entry>) {
        self.files.extend(files.into_iter().map(|file| (file.path.clone(), file)));
    }

    fn drop_folder(&mut self, folder: Vec<u8>) {
        let prefix = [&folder[..], b"/"].concat();
        let first = Vec::from_iter(self.touched_below(&prefix).map(|file| file.old.clone()));
        self.put(first);
        self.folders.insert(folder);
    }
}

impl Vault {
    /// A checkpoint with what a clone of the delivered commit has, plus the carried files as the session was given them. It exists only
    /// in this vault.
    pub fn as_delivered(&self, checkpoint: &Checkpoint) -> Result<Checkpoint> {
        let _lock = self.lock()?;
        let (store, _) = self.load(checkpoint, Need::Everything)?;
        Work::read(&store, checkpoint)?.derive(Likeness::Clone)
    }
}

impl Work<'_> {
    /// The tree that diffs compare.
    pub(crate) fn delivered_files(&self) -> Result<String> {
        let Undo { files, masked, .. } = self.undo(Likeness::Work)?;
        edited_tree(self.store, &self.checkpoint.tree, &Vec::from_iter(files.into_values().chain(masked)))
    }

    /// The branch's versions of the masked settings. A derived checkpoint keeps the mask, since a coding agent may start in it.
    pub(crate) fn masked_files(&self) -> Result<Vec<Entry>> {
        Ok(self.undo(Likeness::Work)?.masked)
    }

    /// Returns `later` without its changes to `earlier` that git would not commit, such as other line endings. Both are trees of files.
    pub(crate) fn without_idle_changes(&self, earlier: &str, later: &str) -> Result<String> {
        let Some(((state, head), first_head)) = self.repository(b"").zip(self.start.head.as_ref()) else {
            return Ok(later.into());
        };
        let store = self.store;
        let mut files = differences(store, &[earlier, later])?;
        files.retain(|file| is_plain(&file.old) && is_plain(&file.new));
        let conversions = Conversions::read(store, state, later, files.iter().map(|file| &file.new.path))?;
        if conversions.are_idle() {
            return Ok(later.into());
        }
        let mut committed = entries_at(store.git("ls-tree"), head, files.iter().map(|file| &file.new.path))?;
        if head != first_head {
            let first = entries_at(store.git("ls-tree"), first_head, committed.keys())?;
            committed.retain(|path, file| first.get(path) == Some(file));
        }
        let against_head =
            |side: &Entry| Some(Difference { old: committed.get(&side.path)?.clone(), new: side.clone() });
        let equal = conversions
            .find_equal(&Vec::from_iter(files.iter().filter_map(|file| against_head(&file.new))))?;
        files.retain(|file| equal.contains(&file.new.path));
        let equal = conversions
            .find_equal(&Vec::from_iter(files.iter().filter_map(|file| against_head(&file.old))))?;
        let idle = files.into_iter().map(|file| file.old).filter(|file| equal.contains(&file.path));
        edited_tree(store, later, &Vec::from_iter(idle))
    }

    fn undo(&self, likeness: Likeness) -> Result<Undo> {
        let mut undo = Undo::default();
        if let Some(first) = &self.start.files {
            let touched = differences(self.store, &[&first.tree, &self.checkpoint.tree])?;
            undo.touched = touched.into_iter().map(|file| (file.new.path.clone(), file)).collect();
        }
        let mut released = BTreeSet::new();
        let mut open = vec![Vec::new()];
        while let Some(prefix) = open.pop() {
            let mut states =
                self.manifest.repositories.iter().filter(|state| state.prefix.0.starts_with(&prefix));
            let has_notes = !self.manifest.setup_edits.is_empty()
                || states.any(|state| !state.index.setup_edits.is_empty() || !state.index.skipped.is_empty());
            if likeness == Likeness::Work && !has_notes && undo.touched_below(&prefix).next().is_none() {
                continue;
            }
            let place = Place::read(self, &prefix)?;
            released.extend(place.released.iter().map(|path| place.whole(path)));
            for gitlink in &place.gitlinks {
                let whole = place.whole(&gitlink.path);
                let inner_prefix = [&whole[..], b"/"].concat();
                if self.repository(&inner_prefix).is_some() {
                    open.push(inner_prefix);
                } else if !self.keeps(&prefix, &gitlink.path) {
                    undo.empty_submodules.insert(whole);
                }
            }
            for worktree in place.omissions.iter().filter(|omission| omission.reason == Reason::Worktree) {
                let whole = place.whole(&worktree.path);
                if likeness == Likeness::Clone && self.checkpoint.worktree().is_none() {
                    undo.drop_folder(whole);
                } else {
                    open.push([&whole[..], b"/"].concat());
                }
            }
            self.undo_omissions(&place, &mut undo)?;
            if likeness == Likeness::Clone {
                self.check_out_again(&place, &mut undo)?;
            }
        }
        let is_carried =
            |file: &&Difference| self.start.carries(&file.old.path) && !released.contains(&file.old.path);
        let carried = Vec::from_iter(undo.touched.values().filter(is_carried).map(|file| file.old.clone()));
        undo.put(carried);
        Ok(undo)
    }

    fn undo_omissions(&self, place: &Place<'_>, undo: &mut Undo) -> Result<()> {
        let mut committed = Vec::new();
        for omission in &place.omissions {
            let whole = place.whole(&omission.path);
            match &omission.instead {
                _ if omission.reason == Reason::Worktree => {}
                Instead::NoFolder => undo.drop_folder(whole),
                _ if omission.reason == Reason::Carried && self.start.carries(&whole) => {}
                Instead::Bytes(file) => undo.put([below(&place.prefix, file)]),
                Instead::Committed(file) if file.mode == SUBMODULE_MODE => {
                    undo.put([absent(self.store, &whole)])
                }
                Instead::Committed(file) => committed.push(file.clone()),
            }
        }
        self.check_out(&place.prefix, &place.files, &mut committed)?;
        for file in committed {
            if place.state.is_some_and(|state| is_masked(state, &file.path)) {
                undo.masked.push(below(&place.prefix, &file));
            } else {
                undo.put([below(&place.prefix, &file)]);
            }
        }
        Ok(())
    }

    /// Replaces the files that the session has written with what a commit and a checkout make of them. Brings back those that it has
    /// taken out of its sparse checkout.
    fn check_out_again(&self, place: &Place<'_>, undo: &mut Undo) -> Result<()> {
        let Some(state) = place.state else { return Ok(()) };
        let inner = place.gitlinks.iter().map(|gitlink| &gitlink.path[..]);
        let omitted =
            BTreeSet::from_iter(inner.chain(place.omissions.iter().map(|omission| &omission.path[..])));
        let in_head = BTreeMap::from_iter(place.edits.iter().map(|file| (&file.old.path, &file.old)));
        let mut written = Vec::new();
        for file in undo.touched_below(&place.prefix).filter(|file| is_plain(&file.new)) {
            let (path, new) = file.new.moved_to(file.new.path[place.prefix.len()..].into());
            if !ancestors(&path).chain([&path[..]]).any(|name| omitted.contains(name)) {
                written.push(Difference { old: in_head.get(&path).copied().unwrap_or(&new).clone(), new });
            }
        }
        let paths = written.iter().map(|file| &file.new.path);
        let conversions = Conversions::read(self.store, state, &place.files, paths)?;
        conversions.clean(&mut written)?;
        let mut files = Vec::from_iter(written.into_iter().map(|file| file.new).filter(is_plain));
        conversions.smudge(&mut files)?;

        let was_there = |file: &&Entry| is_file(file) && undo.touched.contains_key(&place.whole(&file.path));
        let mut skipped = Vec::from_iter(place.skipped.iter().filter(was_there).cloned());
        self.check_out(&place.prefix, &place.files, &mut skipped)?;
        let files = files.iter().chain(&skipped).map(|file| below(&place.prefix, file));
        let changed = Vec::from_iter(
            files.filter(|file| undo.touched.get(&file.path).is_none_or(|it| it.new != *file)),
        );
        undo.put(changed);
        Ok(())
    }

    /// Replaces committed files with what a checkout writes for them. `tree` has the attributes that apply. A pointer of Git LFS stays
    /// if the checkpoint lacks its object.
    pub(crate) fn check_out(&self, prefix: &[u8], tree: &str, files: &mut [Entry]) -> Result<()> {
        let Some(state) = self.state(prefix) else { return Ok(()) };
        let paths = files.iter().filter(|file| is_plain(file)).map(|file| &file.path);
        let conversions = Conversions::read(self.store, state, tree, paths)?;
        conversions.smudge(files)?;
        let is_in_lfs = |file: &&mut Entry| conversions.filter_of(&file.path) == Some("lfs");
        let in_lfs = Vec::from_iter(files.iter_mut().filter(is_in_lfs));
        let objects =
            self.lfs_objects(prefix, &read_beginnings(self.store, in_lfs.iter().map(|file| &**file))?)?;
        for file in in_lfs {
            if let Some(object) = objects.get(&file.id) {
                file.id.clone_from(&object.id);
            }
        }
        Ok(())
    }

    /// The blobs of the checkpoint that hold the Git LFS objects, by the ids of those files that point to one.
    pub(super) fn lfs_objects(
        &self,
        prefix: &[u8],
        beginnings: &HashMap<String, Vec<u8>>,
    ) -> Result<BTreeMap<String, Entry>> {
        let number = self.manifest.repositories.iter().position(|state| state.prefix.0 == prefix);
        let Some(number) = number.filter(|_| is_object_id(&self.checkpoint.commit)) else {
            return Ok(BTreeMap::new());
        };
        let mut paths = BTreeMap::new();
        for (id, beginning) in beginnings {
            if let Some(sha256) = parse_pointer(beginning) {
                paths.insert(id, format!("lfs/{number}/{}", object_path(sha256)));
            }
        }
        let found = entries_at(self.store.git("ls-tree"), &self.checkpoint.commit, paths.values())?;
        Ok(paths
            .into_iter()
            .filter_map(|(id, path)| Some((id.clone(), found.get(path.as_bytes())?.clone())))
            .collect())
    }

    /// Writes a checkpoint without what is left out. It exists only in this store.
    pub(crate) fn derive(self, likeness: Likeness) -> Result<Checkpoint> {
        let undo = self.undo(likeness)?;
        let Self { store, checkpoint, mut manifest, start, .. } = self;
        let tree = edited_tree(store, &checkpoint.tree, &Vec::from_iter(undo.files.values().cloned()))?;
        let is_dropped = |path: &[u8]| ancestors(path).chain([path]).any(|name| undo.folders.contains(name));
        let is_undone = |path: &[u8]| ancestors(path).chain([path]).any(|name| undo.files.contains_key(name));
        manifest.tree = match start.files.as_ref().filter(|_| likeness == Likeness::Clone) {
            Some(first) => {
                let mut metadata =
                    first.metadata.select(|path| (!undo.touched.contains_key(path)).then(|| path.into()));
                metadata.empty.retain(|path| manifest.tree.empty.contains(path));
                metadata
            }
            None => manifest.tree.select(|path| (!is_dropped(path) && !is_undone(path)).then(|| path.into())),
        };
        manifest.tree.empty.extend(undo.empty_submodules.iter().cloned().map(ByteString));

        manifest.setup_edits = SetupEdits::default();

        // The folders of a checkpoint's commit are numbered like its repositories.
        let mut moves = BTreeMap::new();
        for (number, mut state) in std::mem::take(&mut manifest.repositories).into_iter().enumerate() {
            let folder = state.prefix.0.strip_suffix(b"/").unwrap_or_default();
            if is_dropped(folder) && !start.repositories.contains(folder) {
                continue;
            }
            state.index.setup_edits = SetupEdits::default();
            let index = &mut state.index;
            index.staged.retain(|path, _| {
                let whole = [&state.prefix.0[..], &path.0].concat();
                let is_left_out =
                    start.carries(&whole) || undo.files.get(&whole).is_some_and(|file| file.mode == ABSENT);
                index.skipped.contains(path)
                    || index.assumed.contains(path)
                    || !(is_left_out || undo.folders.contains(&whole))
            });
            index.intended.retain(|path| index.staged.contains_key(path));
            for name in ["lfs", "foreign"] {
                moves.insert(format!("{name}/{number}"), format!("{name}/{}", manifest.repositories.len()));
            }
            manifest.repositories.push(state);
        }
        moves.insert("agent".into(), "agent".into());
        let found = entries_at(store.git("ls-tree"), &checkpoint.commit, moves.keys())?;
        let mut entries = Files::new();
        for (from, to) in moves {
            entries.extend(found.get(from.as_bytes()).map(|entry| entry.moved_to(to.into())));
        }
        let write_object = |kind: &str, content: &[u8]| {
            let id = store.git("hash-object -w --stdin -t").args([kind]).run_with_input(content)?;
            Result::Ok(lossy_string(id.trim_ascii()))
        };
        let json = serde_json::to_vec(&manifest).map_err(io::Error::from).with_path(&store.dir)?;
        for (name, mode, id) in
            [("manifest", FILE, write_object("blob", &json)?), ("tree", DIRECTORY, tree.clone())]
        {
            entries.insert(name.into(), Entry { path: name.into(), mode, id });
        }
        let top = store.write_tree(&Vec::from_iter(entries.into_values()))?;
        let signature = "Stratavore <> 0 +0000";
        let text = format!("tree {top}\nauthor {signature}\ncommitter {signature}\n\nCheckpoint\n");
        let commit = write_object("commit", text.as_bytes())?;
        store.write(DERIVED, commit.as_bytes())?;
        Ok(Checkpoint { commit, tree, ..checkpoint.clone() })
    }
}

fn is_file(entry: &Entry) -> bool {
    ![ABSENT, SUBMODULE_MODE].contains(&entry.mode)
}

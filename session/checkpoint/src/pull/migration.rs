//! Reads the checkpoints of subdirectories that releases up to 0.6.0 have taken. They have the bytes on the person's disk and no index,
//! so an edit that git hid there looks like any other uncommitted edit.

use std::collections::{BTreeSet, HashMap};

use super::{NAMES_MAX, Pull, name_first};
use crate::delivery::{Content, is_ciphertext, is_plain, parse_pointer};
use crate::error::{Error, Result, WithPath};
use crate::git::{bytes_to_path, lossy_string, split_at_nul};
use crate::repository::{Repository, read_regular_file};
use crate::store::{Entry, Files, Store};

impl Pull<'_> {
    /// The versions to pull in place of those `files` that may have a hidden edit. That is every file which was edited at the start,
    /// unless `local` shows the same edit openly. All paths are those in `local`.
    pub(super) fn without_hidden_edits(
        &self,
        local: &Repository,
        committed: &Files,
        files: &Files,
        notes: &mut Vec<String>,
    ) -> Result<Vec<Entry>> {
        let first = self.root.unwrap_or(self.work);
        let within = first.checkpoint.line.within.as_ref();
        let Some(within) = within.filter(|within| !within.is_as_committed && !committed.is_empty()) else {
            return Ok(Vec::new());
        };
        let store = self.store;
        store.add_alternate(&local.objects_dir())?;
        let first_tree = self.root.map_or_else(|| self.work.first_tree(), |root| &root.checkpoint.tree);
        let mut pairs = Vec::new();
        for file in store.files(first_tree)?.values() {
            let (path, uploaded) = file.moved_to([&within.prefix.0[..], &file.path].concat());
            if let Some(old) = committed.get(&path)
                && old.id != uploaded.id
                && files.contains_key(&path)
            {
                pairs.push([old.clone(), uploaded]);
            }
        }
        let pairs = without_conversions(store, pairs)?;
        let known = store.existing_ids(pairs.iter().map(|[_, new]| &new.id), Some(&local.objects_dir()))?;
        let index = local.query("ls-files -z -v").run()?;
        let flagged =
            split_at_nul(&index).filter(|record| matches!(record.first(), Some(b'h' | b's' | b'S')));
        let flagged = BTreeSet::from_iter(flagged.filter_map(|record| record.get(2..)));

        let (mut versions, mut doubtful, mut unmerged) = (Vec::new(), Vec::new(), Vec::new());
        for [old, uploaded] in &pairs {
            let (path, now) = (&old.path, &files[&old.path]);
            if !flagged.contains(&path[..]) {
                if known.contains(&uploaded.id) || is_on_disk(store, local, uploaded)? {
                    continue;
                }
                doubtful.push(path);
            }
            let mut merged = None;
            if now.id != uploaded.id {
                merged = merge(store, [old, uploaded, now])?;
                unmerged.extend(merged.is_none().then_some(path));
            }
            versions.push(merged.unwrap_or_else(|| old.clone()));
        }
        if !doubtful.is_empty() {
            notes.push(format!(
                "Not pulled: the edits that {} had before the session, since they may be private. The clone that they came from can pull them.",
                name_first(&doubtful, NAMES_MAX)
            ));
        }
        if !unmerged.is_empty() {
            notes.push(format!(
                "Not pulled: the session's changes to {}, which overlap an edit that may be private. `--into DIR` fetches the session's files as they are.",
                name_first(&unmerged, NAMES_MAX)
            ));
        }
        Ok(versions)
    }
}

/// Drops the pairs of a committed and an uploaded file that line endings or Git LFS explain, and those that git-crypt will encrypt.
fn without_conversions(store: &Store, mut pairs: Vec<[Entry; 2]>) -> Result<Vec<[Entry; 2]>> {
    // By id, the hashes that say what a file stands for. `None` if it is encrypted.
    let mut meanings = HashMap::new();
    let files = Vec::from_iter(pairs.iter().flatten().filter(|file| is_plain(file)).cloned());
    store.read_contents(&files, |file, reader| {
        let mut content = Vec::new();
        reader.read_to_end(&mut content).with_path(&store.dir)?;
        let hash = |mut bytes: &[u8]| Content::read(&mut bytes).map(|read| read.sha256).with_path(&store.dir);
        let exact = parse_pointer(&content).map_or_else(|| hash(&content), |sha256| Ok(sha256.into()))?;
        content.retain(|byte| *byte != b'\r');
        meanings.insert(file.id.clone(), (!is_ciphertext(&content)).then_some([exact, hash(&content)?]));
        Ok(())
    })?;
    pairs.retain(|[old, new]| match (meanings.get(&old.id), meanings.get(&new.id)) {
        (Some(None), _) => false,
        (Some(Some(old)), Some(Some(new))) => old[0] != new[0] && old[1] != new[1],
        _ => true,
    });
    Ok(pairs)
}

fn is_on_disk(store: &Store, local: &Repository, file: &Entry) -> Result<bool> {
    let path = local.top.join(bytes_to_path(&file.path));
    let target = || Some(path.read_link().ok()?.into_os_string().into_encoded_bytes());
    let Some(content) = read_regular_file(&path).or_else(target) else { return Ok(false) };
    Ok(store.git("hash-object --stdin").run_with_input(&content)?.trim_ascii() == file.id.as_bytes())
}

/// Applies the change from `uploaded` to `now` to the committed file. Returns `None` if they conflict.
fn merge(store: &Store, [committed, uploaded, now]: [&Entry; 3]) -> Result<Option<Entry>> {
    let mut copies = Vec::new();
    for file in [committed, uploaded, now] {
        if !is_plain(file) {
            return Ok(None);
        }
        copies.push(store.create_temporary_file(&store.git("cat-file blob").args([&file.id]).run()?)?);
    }
    let merged = match store.git("merge-file -q -p").args(&copies).run() {
        Err(Error::Git { .. }) => return Ok(None),
        other => other?,
    };
    let id = store.git("hash-object -w --stdin").run_with_input(&merged)?;
    Ok(Some(Entry { id: lossy_string(id.trim_ascii()), ..now.clone() }))
}

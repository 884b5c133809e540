//! Returns changed files as full texts, for editors, which compute the diff themselves.

use std::collections::BTreeMap;
use std::io::Read;

use crate::error::{At, Result};
use crate::git::text;
use crate::store::{Store, entries};
use crate::vault::{Need, changes};
use crate::{Change, Checkpoint, Vault};

const TEXT_BYTES_MAX: u64 = 512 << 10;
/// The limit for all texts on one side of a comparison together.
const ALL_BYTES_MAX: usize = 4 << 20;
const FILES_MAX: usize = 200;
/// The bits of a git file mode that give the type: regular file, symlink or submodule.
const KIND: u32 = 0o170_000;
const REGULAR: u32 = 0o100_000;

/// A changed file. `old` or `new` is `None` if that version is absent, is not text, or exceeds the size limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedText {
    pub change: Change,
    pub old: Option<String>,
    pub new: Option<String>,
}

impl Vault {
    /// The files that differ between the work trees, the first 200 with their contents.
    pub fn texts(&self, from: &Checkpoint, to: &Checkpoint) -> Result<Vec<ChangedText>> {
        let _lock = self.lock()?;
        self.load(from, Need::Files)?;
        let (store, _) = self.load(to, Need::Files)?;
        let all = changes(&store, &from.tree, &to.tree)?;
        let wanted = &all[..all.len().min(FILES_MAX)];
        let (mut old, mut new) = (read(&store, &from.tree, wanted)?, read(&store, &to.tree, wanted)?);
        let with_texts = |change: Change| ChangedText {
            old: old.remove(&change.path),
            new: new.remove(&change.path),
            change,
        };
        Ok(all.into_iter().map(with_texts).collect())
    }
}

fn read(store: &Store, tree: &str, wanted: &[Change]) -> Result<BTreeMap<String, String>> {
    let mut files = entries(store.git("ls-tree"), tree)?;
    files.retain(|file| {
        file.kind & KIND == REGULAR && wanted.iter().any(|change| change.path.as_bytes() == file.path)
    });
    let (mut texts, mut total) = (BTreeMap::new(), 0);
    store.contents(&files, |file, content| {
        let mut bytes = Vec::new();
        content.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes).at(&store.dir)?;
        let fits = bytes.len() as u64 <= TEXT_BYTES_MAX && total + bytes.len() <= ALL_BYTES_MAX;
        if let Some(whole) = String::from_utf8(bytes).ok().filter(|whole| fits && !whole.contains('\0')) {
            total += whole.len();
            texts.insert(text(&file.path), whole);
        }
        Ok(())
    })?;
    Ok(texts)
}

//! Compares checkpoints whose sparse checkouts differ. A checkpoint has only the files on the disk, but one that the checkout leaves out
//! is neither deleted nor yet to be added.

use crate::error::Result;
use crate::git::is_object_id;
use crate::manifest::SUBMODULE_MODE;
use crate::state::RepositoryState;
use crate::store::{Entry, Store};
use crate::tree_writer::ancestors;

/// The files of a checkpoint, and its repositories.
#[derive(Clone, Copy)]
pub(crate) struct Side<'a> {
    pub(crate) tree: &'a str,
    pub(crate) repositories: &'a [RepositoryState],
}

impl Side<'_> {
    /// Returns this tree with the committed version of each file that it skips and `other` does not.
    pub(crate) fn widened_to(self, other: Side<'_>, store: &Store) -> Result<String> {
        let skipped = self.skipped_only_here(other, store)?;
        if skipped.is_empty() {
            return Ok(self.tree.into());
        }
        // A partial clone can lack them.
        let available = store.existing_ids(skipped.iter().map(|file| &file.id), None)?;
        let mut files = store.files(self.tree)?;
        for file in skipped.into_iter().filter(|file| available.contains(&file.id)) {
            let below = [&file.path[..], b"/"].concat();
            let is_directory =
                files.range(below.clone()..).next().is_some_and(|(path, _)| path.starts_with(&below));
            if !is_directory && !ancestors(&file.path).any(|parent| files.contains_key(parent)) {
                files.entry(file.path.clone()).or_insert(file);
            }
        }
        store.write_tree(&Vec::from_iter(files.into_values()))
    }

    fn skipped_only_here(self, other: Side<'_>, store: &Store) -> Result<Vec<Entry>> {
        let mut all = Vec::new();
        for own in self.repositories.iter().filter(|own| own.format == store.format) {
            if let Some(same) = other.repositories.iter().find(|same| same.prefix == own.prefix)
                && !own.index.skipped.is_subset(&same.index.skipped)
                && let Some(head) = own.head.as_ref().filter(|head| is_object_id(head))
            {
                let mut committed = store.files(head)?;
                let skipped = own
                    .index
                    .skipped
                    .difference(&same.index.skipped)
                    .filter_map(|path| committed.remove(&path.0));
                let files = skipped.filter(|file| file.mode != SUBMODULE_MODE);
                all.extend(
                    files.map(|file| Entry { path: [&own.prefix.0[..], &file.path].concat(), ..file }),
                );
            }
        }
        Ok(all)
    }
}

//! What git does to a file between the disk and a commit: line endings, encodings and modes. Git itself converts, in a stage that
//! has only the files in question, so the cost follows their number. Filters are named, but never run.

use std::collections::{BTreeMap, BTreeSet};

use super::content::Content;
use super::stage::{ABSENT, Difference, Stage, entries_at, is_plain};
use crate::config;
use crate::error::{Result, damaged_error};
use crate::git::{join_terminated, lossy_string, quote_for_git, split_at_nul};
use crate::index::parse_entry;
use crate::manifest::{EXECUTABLE, FILE, LINK};
use crate::state::RepositoryState;
use crate::store::{Entry, Store};
use crate::tree_writer::ancestors;

const CHECK_ATTRIBUTES: &str =
    "check-attr --cached -z --stdin filter text eol crlf ident working-tree-encoding";

/// The rules for some paths of one repository.
pub(super) struct Conversions<'a> {
    store: &'a Store,
    state: &'a RepositoryState,
    attribute_files: Vec<Entry>,
    filters: BTreeMap<Vec<u8>, String>,
    /// The paths without a filter whose content git may convert.
    converted: BTreeSet<Vec<u8>>,
}

impl<'a> Conversions<'a> {
    /// `tree` has the files `.gitattributes` that apply.
    pub(super) fn read<'p>(
        store: &'a Store,
        state: &'a RepositoryState,
        tree: &str,
        paths: impl Iterator<Item = &'p Vec<u8>>,
    ) -> Result<Self> {
        let paths = Vec::from_iter(paths);
        let mut names = BTreeSet::new();
        for path in &paths {
            names.insert(b".gitattributes".to_vec());
            names.extend(ancestors(path).map(|folder| [folder, b"/.gitattributes"].concat()));
        }
        let attribute_files =
            entries_at(store.git("ls-tree"), tree, names)?.into_values().filter(is_plain).collect();
        let mut rules =
            Self { store, state, attribute_files, filters: BTreeMap::new(), converted: BTreeSet::new() };
        if config::get(&state.config, "core.autocrlf").is_some_and(|value| !is_false(value)) {
            rules.converted.extend(paths.iter().map(|path| path.to_vec()));
        }
        let has_attributes =
            !rules.attribute_files.is_empty() || state.files.contains_key(&b"info/attributes"[..]);
        if paths.is_empty() || !has_attributes {
            return Ok(rules);
        }

        let stage = Stage::like(store, state)?;
        stage.set(rules.attribute_files.iter())?;
        let output = stage.git(CHECK_ATTRIBUTES).run_with_input(&join_terminated(paths, 0))?;
        let fields = Vec::from_iter(output.split(|byte| *byte == 0));
        for [path, attribute, value] in fields.as_chunks().0 {
            let value = lossy_string(value);
            if ["unspecified", "unset", ""].contains(&value.as_str()) {
                continue;
            }
            if *attribute != b"filter" {
                rules.converted.insert(path.to_vec());
            } else if value != "set" {
                rules.filters.insert(path.to_vec(), value);
            }
        }
        rules.converted.retain(|path| !rules.filters.contains_key(path));
        Ok(rules)
    }

    pub(super) fn filter_of(&self, path: &[u8]) -> Option<&str> {
        self.filters.get(path).map(String::as_str)
    }

    /// Whether git commits all these files as they are on the disk, filters aside.
    pub(super) fn are_idle(&self) -> bool {
        self.converted.is_empty() && !self.is_off("core.filemode")
    }

    fn is_off(&self, key: &str) -> bool {
        config::get(&self.state.config, key).is_some_and(is_false)
    }

    /// Replaces the new side of each difference, which is as on the disk, with what `git add` makes of it.
    pub(super) fn clean(&self, files: &mut [Difference]) -> Result<()> {
        for file in files.iter_mut().filter(|file| is_plain(&file.new)) {
            file.new.mode = self.mode_to_commit(file);
        }
        let is_converted =
            |file: &&mut Difference| is_plain(&file.new) && self.converted.contains(&file.new.path);
        let files = Vec::from_iter(files.iter_mut().filter(is_converted));
        if files.is_empty() {
            return Ok(());
        }
        // Git keeps CRLF in a file whose committed version has it.
        let stage = Stage::like(self.store, self.state)?;
        let committed = files.iter().map(|file| &file.old).filter(|old| is_plain(old));
        // So a `.gitattributes` that is converted itself must not be in the index with the bytes from the disk. Git reads its file.
        let is_among_files = |rules: &Entry| files.iter().any(|file| file.new.path == rules.path);
        stage.set(committed.chain(self.attribute_files.iter().filter(|rules| !is_among_files(rules))))?;
        stage.write(&Vec::from_iter(files.iter().map(|file| file.new.clone())))?;
        let paths = join_terminated(files.iter().map(|file| &file.new.path), 0);
        stage.git("update-index --add --replace -z --stdin").run_with_input(&paths)?;
        let index = stage.git("ls-files -z --stage").run()?;
        let mut ids: BTreeMap<_, _> =
            split_at_nul(&index).filter_map(parse_entry).map(|(path, (_, id, _))| (path, id)).collect();
        for file in files {
            file.new.id =
                ids.remove(&file.new.path[..]).ok_or_else(|| damaged_error("git cannot add its files"))?;
        }
        Ok(())
    }

    /// Where the file system is not trusted with links or executable bits, git keeps the mode that the index has.
    fn mode_to_commit(&self, file: &Difference) -> u32 {
        let indexed = match self.state.index.staged.get(&file.new.path[..]) {
            Some(entries) => entries.last().map_or(ABSENT, |(mode, ..)| *mode),
            None => file.old.mode,
        };
        if indexed == LINK && self.is_off("core.symlinks") {
            LINK
        } else if !self.is_off("core.filemode") {
            file.new.mode
        } else if matches!(indexed, FILE | EXECUTABLE) {
            indexed
        } else {
            FILE
        }
    }

    /// Replaces each committed file with what a checkout makes of it.
    pub(super) fn smudge(&self, files: &mut [Entry]) -> Result<()> {
        let is_converted = |file: &&mut Entry| is_plain(file) && self.converted.contains(&file.path);
        let files = Vec::from_iter(files.iter_mut().filter(is_converted));
        if files.is_empty() {
            return Ok(());
        }
        let stage = Stage::like(self.store, self.state)?;
        stage.set(self.attribute_files.iter().chain(files.iter().map(|file| &**file)))?;
        let paths = || files.iter().map(|file| &file.path);
        stage.git("checkout-index -z --stdin").run_with_input(&join_terminated(paths(), 0))?;
        let quoted = join_terminated(paths().map(|path| quote_for_git(path)), b'\n');
        let ids = stage.git("hash-object -w --no-filters --stdin-paths").run_with_input(&quoted)?;
        for (file, id) in files.into_iter().zip(lossy_string(&ids).lines()) {
            file.id = id.into();
        }
        Ok(())
    }

    /// The paths of those files whose bytes on the disk, the new side, stand for the old side.
    pub(super) fn find_equal(&self, files: &[Difference]) -> Result<BTreeSet<Vec<u8>>> {
        let mut files = Vec::from_iter(files.iter().filter(|file| is_plain(&file.new)).cloned());
        self.clean(&mut files)?;
        files.retain(|file| file.old.mode == file.new.mode);
        let is_in_lfs = |file: &mut Difference| {
            file.old.id != file.new.id && self.filter_of(&file.new.path) == Some("lfs")
        };
        let in_lfs = Vec::from_iter(files.extract_if(.., is_in_lfs));
        let mut equal: BTreeSet<_> =
            files.into_iter().filter(|file| file.old == file.new).map(|file| file.new.path).collect();
        let contents = Content::read_pairs(self.store, in_lfs.iter().map(|file| [&file.old, &file.new]))?;
        for (file, [old, new]) in in_lfs.into_iter().zip(contents.as_chunks().0) {
            if old.points_to(new) {
                equal.insert(file.new.path);
            }
        }
        Ok(equal)
    }
}

pub(super) fn is_false(value: &str) -> bool {
    ["false", "no", "off", "0", ""].contains(&value.to_lowercase().as_str())
}

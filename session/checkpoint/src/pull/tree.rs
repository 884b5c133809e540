//! Writes the [delivered files](crate::delivery) as a tree in the person's repository. It adds only what nobody else knows: that
//! repository's filters and ignore rules, and the files around a session that has only a subdirectory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use super::{NAMES_MAX, Pull, name_first};
use crate::as_committed::is_known_to_encrypt;
use crate::delivery::{ABSENT, Cause, Delivery, Refusal, Route, is_ciphertext, is_plain, read_beginnings};
use crate::error::{Result, WithPath};
use crate::git::{Git, bytes_to_path, join_terminated, lossy_string, split_at_nul};
use crate::manifest::{SUBMODULE_MODE, TreeMetadata};
use crate::repository::Repository;
use crate::store::{Entry, Files, Store, list_tree_files};
use crate::tree_writer::{TreeWriter, ancestors, check_path_allowed};
use crate::{Progress, ReachableObjects, config};

/// The files of a commit that is being made, by their paths in the person's repository.
pub(super) struct NewTree<'a> {
    pull: &'a Pull<'a>,
    local: &'a Repository,
    /// The repository's path in the session's tree.
    prefix: &'a [u8],
    /// The path of the session's tree in the repository, if it is only a subdirectory.
    subdirectory: &'a [u8],
    parent: Option<&'a str>,
    parent_files: Files,
    files: Files,
    /// The files that are as they were on the session's disk, and not yet as git stores them.
    unconverted: BTreeSet<Vec<u8>>,
    /// The files that the session has not committed, and that its HEAD lacks.
    added: Vec<Vec<u8>>,
}

impl<'a> NewTree<'a> {
    pub(super) fn new(
        pull: &'a Pull<'a>,
        local: &'a Repository,
        prefix: &'a [u8],
        parent: Option<&'a str>,
        delivery: &Delivery,
    ) -> Result<Self> {
        let within = pull.checkpoint.line.within.as_ref().filter(|_| prefix.is_empty());
        let subdirectory = within.map_or(&[][..], |within| &within.prefix.0);
        let mut parent_files = Files::new();
        if let Some(parent) = parent {
            let entries = list_tree_files(local.git("ls-tree"), parent)?;
            parent_files.extend(entries.into_iter().map(|entry| (entry.path.clone(), entry)));
        }
        let mut tree = Self {
            pull,
            local,
            prefix,
            subdirectory,
            parent,
            parent_files,
            files: Files::new(),
            unconverted: BTreeSet::new(),
            added: Vec::new(),
        };
        let moved = |file: &Entry| file.moved_to([subdirectory, &file.path].concat());
        if let Some(head) = delivery.head.as_deref() {
            tree.files =
                if parent == Some(head) { tree.parent_files.clone() } else { pull.store.files(head)? };
            delivery.apply_to(&mut tree.files);
        } else {
            tree.files.extend(delivery.changes.iter().map(|change| moved(&change.new)));
            // The store's ids can be of another hash function.
            tree.unconverted.extend(tree.files.keys().cloned());
        }
        for (path, mut file) in delivery.unfiltered.iter().map(moved) {
            file.mode = tree.files.get(&path).map_or(file.mode, |delivered| delivered.mode);
            tree.unconverted.insert(path.clone());
            tree.files.insert(path, file);
        }
        let added =
            delivery.changes.iter().filter(|change| change.old.mode == ABSENT || delivery.head.is_none());
        tree.added.extend(added.map(|change| moved(&change.new).0));
        if delivery.head.is_none() {
            tree.graft()?;
        }
        Ok(tree)
    }

    /// Adds those files of the parent that the session has not deleted, although it does not deliver them.
    fn graft(&mut self) -> Result<()> {
        let mut kept = Vec::new();
        for (path, file) in &self.parent_files {
            let is_kept = path
                .strip_prefix(self.subdirectory)
                .is_none_or(|relative| self.pull.work.keeps(self.prefix, relative));
            if !self.files.contains_key(path) && (is_kept || file.mode == SUBMODULE_MODE) {
                kept.push(path.clone());
            }
        }
        for path in &kept {
            self.keep_committed(path);
        }
        let submodules = self.files.values().filter(|file| file.mode == SUBMODULE_MODE);
        let submodules = BTreeSet::from_iter(submodules.map(|file| file.path.clone()));
        self.files.retain(|path, _| !ancestors(path).any(|parent| submodules.contains(parent)));
        Ok(())
    }

    pub(super) fn leave_out_hidden_edits(&mut self, notes: &mut Vec<String>) -> Result<()> {
        if self.subdirectory.is_empty() {
            return Ok(());
        }
        for file in self.pull.without_hidden_edits(self.local, &self.parent_files, &self.files, notes)? {
            if self.parent_files.get(&file.path) == Some(&file) {
                self.keep_committed(&file.path);
            } else {
                self.files.insert(file.path.clone(), file);
            }
        }
        Ok(())
    }

    /// Leaves `path` as the parent has it. Returns whether that makes a difference.
    fn keep_committed(&mut self, path: &[u8]) -> bool {
        self.unconverted.remove(path);
        let before = match self.parent_files.get(path) {
            Some(committed) => self.files.insert(path.into(), committed.clone()),
            None => self.files.remove(path),
        };
        before.as_ref() != self.parent_files.get(path)
    }

    fn path_of(&self, refusal: &Refusal) -> Option<Vec<u8>> {
        Some([self.subdirectory, refusal.path.strip_prefix(self.prefix)?].concat())
    }

    /// Takes out what must not be delivered. To fail instead would strand the rest of the work.
    pub(super) fn leave_out_refused(&mut self, refusals: &[Refusal], notes: &mut Vec<String>) -> Result<()> {
        for refusal in
            refusals.iter().filter(|refusal| refusal.blocks(Route::Pull) && !refusal.needs_folding())
        {
            let Some(path) = self.path_of(refusal) else { continue };
            // A later commit can have repaired it.
            if let Some(commit) = &refusal.commit
                && self.pull.store.files(commit)?.get(&path) != self.files.get(&path)
            {
                continue;
            }
            if self.keep_committed(&path) {
                notes.push(format!(
                    "Not pulled: {refusal}. `--into DIR` fetches the session's files as they are."
                ));
            }
        }
        Ok(())
    }

    /// Takes out the new files that the person's repository ignores by rules which the session's host might have lacked: the person's
    /// own, and for a session in a subdirectory those of the directories above it.
    pub(super) fn leave_out_ignored(&mut self, notes: &mut Vec<String>) -> Result<()> {
        const CHECK: &str = "check-ignore --no-index -z --stdin";
        let (store, state) = (self.pull.store, self.pull.find_repository(self.prefix));
        // A file that the session has staged is wanted, even against an ignore rule.
        let is_staged = |path: &[u8]| state.is_some_and(|(_, state)| state.index.staged.contains_key(path));
        let mut names = Vec::new();
        for path in &self.added {
            if self.files.contains_key(path) && !self.parent_files.contains_key(path) && !is_staged(path) {
                names.push([b"./", &path[..]].concat());
            }
        }
        if names.is_empty() {
            return Ok(());
        }
        let rules = tempfile::tempdir_in(&store.scratch).with_path(&store.scratch)?;
        let git = if self.subdirectory.is_empty() {
            // The session's `.gitignore` files might be newer than those here, and can admit what the person's rules ignore.
            let mut files = store.list_folder(&self.pull.checkpoint.commit, "tree")?;
            files.retain(|file| {
                file.path.starts_with(self.prefix) && bytes_to_path(&file.path).ends_with(".gitignore")
            });
            let files = Vec::from_iter(
                files.iter().map(|file| file.moved_to(file.path[self.prefix.len()..].into()).1),
            );
            let permissions = TreeMetadata::with_default_permissions();
            TreeWriter::for_private_directory(rules.path()).write_entries(
                store,
                &files,
                &permissions,
                &|_| (),
            )?;
            self.local.git_in(rules.path(), CHECK)
        } else {
            self.local.query(CHECK)
        };
        let output = git.with_user_config().accept_exit_code(1).run_with_input(&join_terminated(names, 0))?;
        let ignored = Vec::from_iter(split_at_nul(&output).filter_map(|name| name.get(2..)));
        if !ignored.is_empty() {
            notes.push(format!("Not committed, because git ignores it here: {}.", name_first(&ignored, 1)));
        }
        for path in ignored {
            self.files.remove(path);
        }
        Ok(())
    }

    /// Pulls the work in each submodule, and points the tree at the result.
    pub(super) fn pull_submodules(&mut self, notes: &mut Vec<String>) -> Result<()> {
        for gitlink in self.files.values_mut().filter(|file| file.mode == SUBMODULE_MODE) {
            let Some(relative) = gitlink.path.strip_prefix(self.subdirectory) else { continue };
            check_path_allowed(&gitlink.path)?;
            let prefix = [self.prefix, relative, b"/"].concat();
            gitlink.id = self.pull.pull_submodule(self.local, gitlink, &prefix, notes)?;
        }
        Ok(())
    }

    /// Writes the tree, and returns its id. A file that has a filter goes through the person's filter.
    pub(super) fn write(self, refusals: &[Refusal], notes: &mut Vec<String>) -> Result<String> {
        let (store, local) = (self.pull.store, self.local);
        let uses_lfs = self.pull.find_repository(self.prefix).is_some_and(|(_, state)| state.lfs);
        let stage = LocalStage::new(store, local, uses_lfs)?;
        let changed = self.files.values().filter(|file| self.parent_files.get(&file.path) != Some(*file));
        let changed = Vec::from_iter(changed.cloned());
        for file in &changed {
            check_path_allowed(&file.path)?;
        }
        stage.git("read-tree").args([self.parent.unwrap_or("--empty")]).run()?;
        // The parent's attributes count too, or removing them would lift the protection.
        let mut secrets = BTreeSet::new();
        let old_filters = stage.filters(&changed)?;
        secrets.extend(
            old_filters.into_iter().filter(|(_, filter)| is_known_to_encrypt(filter)).map(|(path, _)| path),
        );
        for refusal in refusals {
            if matches!(&refusal.cause, Cause::InClear { filter } if is_known_to_encrypt(filter)) {
                secrets.extend(self.path_of(refusal));
            }
        }

        let deleted = self.parent_files.keys().filter(|path| !self.files.contains_key(*path));
        stage.update_index(deleted.map(|path| local.format.removal_record(path)))?;
        // Git reads the other `.gitattributes` files from the index.
        let is_attributes =
            |file: &Entry| is_plain(file) && bytes_to_path(&file.path).ends_with(".gitattributes");
        stage.write_files(changed.iter().filter(|file| is_attributes(file)), &|_| ())?;
        let filters = stage.filters(&changed)?;
        secrets.extend(
            filters.iter().filter(|(_, filter)| is_known_to_encrypt(filter)).map(|(path, _)| path.clone()),
        );
        let is_secret = |file: &Entry| is_plain(file) && secrets.contains(&file.path);
        let beginnings = read_beginnings(store, changed.iter().filter(|file| is_secret(file)))?;

        let (mut stored, mut to_add, mut in_clear) = (Vec::new(), Vec::new(), Vec::new());
        for file in &changed {
            let filter = filters.get(&file.path);
            let can_encrypt =
                filter.is_some_and(|filter| is_known_to_encrypt(filter) && stage.has_filter(filter));
            // Git-crypt would encrypt its own output again.
            let is_encrypted = beginnings.get(&file.id).is_some_and(|beginning| is_ciphertext(beginning));
            let is_converted = is_encrypted || (!is_secret(file) && self.is_from_persons_git(file));
            if file.mode == SUBMODULE_MODE || is_converted {
                stored.push(file);
            } else if is_secret(file) && !can_encrypt {
                in_clear.push(&file.path);
            } else if filter.is_some() || self.unconverted.contains(&file.path) {
                to_add.push(file);
            } else {
                stored.push(file);
            }
        }
        if !in_clear.is_empty() {
            notes.push(format!(
                "Not pulled, because git would not encrypt it here: {}. Pull in an unlocked clone, or use `--into DIR`.",
                name_first(&in_clear, NAMES_MAX)
            ));
        }
        notes.extend(self.warn_of_converting_twice(&stage, &to_add, &filters)?);

        let blobs = stored.iter().filter(|file| file.mode != SUBMODULE_MODE).map(|file| file.id.clone());
        let reach = ReachableObjects { tips: blobs.collect(), ..ReachableObjects::default() };
        if !reach.tips.is_empty() {
            store.export_pack(&reach, &[], &local.objects_dir())?;
        }
        let record =
            |file: &&Entry| [format!("{:o} {}\t", file.mode, file.id).as_bytes(), &file.path].concat();
        stage.update_index(stored.iter().map(record))?;
        stage.write_files(to_add.iter().copied().filter(|file| !is_attributes(file)), self.pull.progress)?;
        let paths = join_terminated(to_add.iter().map(|file| &file.path), 0);
        stage.git("update-index --add --replace -z --stdin").run_with_input(&paths)?;
        stage.git("write-tree").args(local.is_partial_clone().then_some("--missing-ok")).run_to_string()
    }

    /// Whether this content is committed, or was staged when the session began. The person's filter has converted it already.
    fn is_from_persons_git(&self, file: &Entry) -> bool {
        if self.parent_files.get(&file.path).is_some_and(|committed| committed.id == file.id) {
            return true;
        }
        let Some(state) = self.pull.at_start().filter(|_| self.prefix.is_empty()) else { return false };
        let entries = state.index.staged.get(&file.path[..]);
        entries.is_some_and(|entries| entries.iter().any(|(_, id, _)| *id == file.id))
    }

    /// A session gets a filter's file as it is committed. Most filters leave such content alone, but one that encrypts does not, so an
    /// edit of it gives nonsense. Only for git-crypt can an edit be told from new content.
    fn warn_of_converting_twice(
        &self,
        stage: &LocalStage<'_>,
        files: &[&Entry],
        filters: &BTreeMap<Vec<u8>, String>,
    ) -> Result<Option<String>> {
        let Some(root) = self.pull.root else { return Ok(None) };
        let is_other =
            |filter: &String| filter != "lfs" && !filter.starts_with("git-crypt") && stage.has_filter(filter);
        let files = Vec::from_iter(files.iter().filter(|file| filters.get(&file.path).is_some_and(is_other)));
        if files.is_empty() {
            return Ok(None);
        }
        let (at_start, mut paths) = (self.pull.store.files(&root.checkpoint.tree)?, Vec::new());
        for Entry { path, .. } in files {
            if let Some(relative) = path.strip_prefix(self.subdirectory)
                && let Some(uploaded) = at_start.get(&[self.prefix, relative].concat())
                && self.parent_files.get(path).is_some_and(|committed| committed.id == uploaded.id)
            {
                let content = self.local.git("cat-file blob").args([&uploaded.id]).run()?;
                let hash =
                    stage.git("hash-object --stdin").args([bytes_to_path(&[b"--path=", &path[..]].concat())]);
                if hash.run_with_input(&content)?.trim_ascii_end() != uploaded.id.as_bytes() {
                    paths.push(path);
                }
            }
        }
        Ok((!paths.is_empty()).then(|| {
            format!(
                "Check {} before you merge: the session changed it as git stores it, and your filter has converted that again.",
                name_first(&paths, NAMES_MAX)
            )
        }))
    }
}

/// A temporary index and work tree for the person's repository, with their configuration.
struct LocalStage<'a> {
    store: &'a Store,
    local: &'a Repository,
    dir: tempfile::TempDir,
    config: config::Config,
}

impl<'a> LocalStage<'a> {
    fn new(store: &'a Store, local: &'a Repository, uses_lfs: bool) -> Result<Self> {
        let mut config = config::read(local.query("config").with_user_config())?;
        if uses_lfs && config::get(&config, "filter.lfs.clean").is_none() {
            config.extend(config::LFS_FILTER_ENTRIES.map(|(key, value)| (key.into(), value.into())));
        }
        let dir = tempfile::tempdir_in(&store.scratch).with_path(&store.scratch)?;
        let stage = Self { store, local, dir, config };
        fs::create_dir(stage.top()).with_path(&store.scratch)?;
        Ok(stage)
    }

    fn top(&self) -> PathBuf {
        self.dir.path().join("tree")
    }

    fn has_filter(&self, filter: &str) -> bool {
        config::has_clean_filter(&self.config, filter)
    }

    /// Every command gets the filters, not only the one that adds files. Whenever git writes the index, it can run the filters again on
    /// files that were modified in the same second as the index.
    fn git(&self, arguments: &str) -> Git {
        let mut git = self
            .local
            .git_in(&self.top(), arguments)
            .with_user_config()
            .env("GIT_INDEX_FILE", self.dir.path().join("index"))
            .env("STRATAVORE_TOP", &self.local.top)
            .with_config("core.sparseCheckout", "false")
            .with_config("core.safecrlf", "false")
            .with_config("core.ignoreStat", "false");
        for (key, command) in &self.config {
            let Some((filter, "clean" | "process")) =
                key.strip_prefix("filter.").and_then(|key| key.rsplit_once('.'))
            else {
                continue;
            };
            // A filter runs in the person's own work tree. Otherwise a command such as `./tools/clean` would run a script that the
            // session wrote. Git-lfs opens the filtered file itself, so it must run in the temporary one.
            if command.is_empty() || command.starts_with("git-lfs ") {
                git = git.with_config(key, command);
            } else {
                let enter = "cd \"$STRATAVORE_TOP\" || exit; export GIT_WORK_TREE=\"$PWD\"; ";
                git = git.with_config(key, format!("{enter}{command}"));
            }
            // Otherwise git takes the plain text when a filter fails.
            if !command.is_empty() && (filter == "lfs" || is_known_to_encrypt(filter)) {
                git = git.with_config(&format!("filter.{filter}.required"), "true");
            }
        }
        git
    }

    /// The filters that the attributes give to the plain ones of these files.
    fn filters(&self, files: &[Entry]) -> Result<BTreeMap<Vec<u8>, String>> {
        let paths = join_terminated(files.iter().filter(|file| is_plain(file)).map(|file| &file.path), 0);
        if paths.is_empty() {
            return Ok(BTreeMap::new());
        }
        let output = self.git("check-attr -z --stdin filter").run_with_input(&paths)?;
        let fields = Vec::from_iter(output.split(|byte| *byte == 0));
        let all = fields.as_chunks().0.iter().map(|[path, _, filter]| (path.to_vec(), lossy_string(filter)));
        Ok(all
            .filter(|(_, filter)| !["unspecified", "unset", "set", ""].contains(&filter.as_str()))
            .collect())
    }

    /// `records` are input for `update-index --index-info`.
    fn update_index(&self, records: impl Iterator<Item = Vec<u8>>) -> Result<()> {
        let input = join_terminated(records, 0);
        if !input.is_empty() {
            self.git("update-index -z --index-info").run_with_input(&input)?;
        }
        Ok(())
    }

    fn write_files<'e>(&self, files: impl Iterator<Item = &'e Entry>, progress: Progress<'_>) -> Result<()> {
        let (files, permissions) = (Vec::from_iter(files.cloned()), TreeMetadata::with_default_permissions());
        TreeWriter::for_private_directory(&self.top()).write_entries(
            self.store,
            &files,
            &permissions,
            progress,
        )
    }
}

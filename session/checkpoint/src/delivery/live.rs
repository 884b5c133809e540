//! Tells what a session's work tree would deliver now. It takes a temporary snapshot, to which the rules for checkpoints apply.

use std::collections::BTreeSet;
use std::path::Path;

use super::conversions::Conversions;
use super::guards::without_repetitions;
use super::setup::open_repository;
use super::stage::{ABSENT, index_records};
use super::{Delivery, LeftOut, Live, Reason, Refusal, Route, Start, Work};
use crate::error::{Result, WithPath};
use crate::git::{Git, bytes_to_path, join_terminated, lossy_string, split_at_nul};
use crate::hash::Hasher;
use crate::index::TrackedPaths;
use crate::manifest::{ByteString, LINK, Manifest, SUBMODULE_MODE, TreeMetadata};
use crate::repository::Repository;
use crate::secrets::Secrets;
use crate::store::{Entry, Store};
use crate::survey::{DiskEntry, LeftOutReason, Survey};
use crate::{Checkpoint, FILE_BYTES_MAX, config};

/// A work tree at one moment. Reading and staging run the repository's filters, so only the session's own user may do either.
pub struct LiveTree {
    repository: Repository,
    delivery: Delivery,
    refusals: Vec<Refusal>,
    notes: Vec<String>,
    /// Files of a filter that are too large for a snapshot, and that git can commit all the same.
    large_files: Vec<Vec<u8>>,
    store: Store,
    _dir: tempfile::TempDir,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Delivery,
    Comparison,
}

impl std::fmt::Debug for LiveTree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LiveTree").field("top", &self.repository.top).finish_non_exhaustive()
    }
}

impl LiveTree {
    /// Returns `None` if `top` is no repository. `known` names the commits that other people have, and first the one that the session
    /// began with. A name that the repository lacks is ignored. If none is left, no commit is searched.
    pub fn read(top: &Path, known: &[&str]) -> Result<Option<Self>> {
        Self::read_for(Purpose::Delivery, top, known)
    }

    /// Like [`Self::tree`], for a caller that delivers nothing and so needs no guards.
    pub fn read_tree(top: &Path) -> Result<Option<String>> {
        Self::read_for(Purpose::Comparison, top, &[])?.map(|live| live.tree()).transpose()
    }

    fn read_for(purpose: Purpose, top: &Path, known: &[&str]) -> Result<Option<Self>> {
        let Some(repository) = open_repository(top)? else { return Ok(None) };
        let dir = tempfile::tempdir().with_path(&std::env::temp_dir())?;
        let store = Store::open(dir.path(), repository.format)?;
        let mut commits = Vec::new();
        for name in known.iter().filter(|name| !name.is_empty() && !name.starts_with('-')) {
            commits.extend(repository.resolve(&format!("{name}^{{commit}}"))?);
        }
        let mut start = Start::of_work_tree(&repository)?;
        if start
            .head
            .as_ref()
            .is_none_or(|head| !matches!(repository.resolve(&format!("{head}^{{tree}}")), Ok(Some(_))))
        {
            start.head = commits.first().cloned();
        }
        let filters = configured_filters(&repository)?;
        let (tree, manifest) = take_snapshot(&repository, &store, &filters)?;
        let checkpoint = Checkpoint { tree, ..Checkpoint::default() };
        let live =
            Some(Live { filters, known: commits.clone(), lfs_objects_dir: repository.lfs_objects_dir() });
        let work = Work { store: &store, checkpoint: &checkpoint, manifest, start, live };

        let known = Vec::from_iter(commits.iter().map(String::as_str));
        let delivery = work.deliver(b"")?;
        let (mut refusals, mut notes) = (Vec::new(), Vec::new());
        if purpose == Purpose::Delivery {
            refusals = work.file_refusals(b"", &delivery, &known)?;
            if let Some(head) = delivery.head.as_ref().filter(|_| !known.is_empty()) {
                refusals.extend(work.commit_refusals(b"", head, &known)?);
            }
            refusals = without_repetitions(refusals);
            notes = work.describe_left_out(b"", &delivery)?;
        }
        let large_files = find_large_files(&work, &delivery)?;
        Ok(Some(Self { repository, delivery, refusals, notes, large_files, store, _dir: dir }))
    }

    /// The refusals that keep the work from taking this route.
    #[must_use]
    pub fn refusals(&self, route: Route) -> Vec<Refusal> {
        self.refusals.iter().filter(|refusal| refusal.blocks(route)).cloned().collect()
    }

    #[must_use]
    pub fn left_out(&self) -> &[LeftOut] {
        &self.delivery.left_out
    }

    /// Sentences that name what the session or its setup has changed, and what is not delivered.
    #[must_use]
    pub fn describe_left_out(&self) -> &[String] {
        &self.notes
    }

    /// Whether the delivered tree differs from HEAD.
    #[must_use]
    pub fn has_uncommitted(&self) -> bool {
        self.delivery.has_uncommitted() || !self.large_files.is_empty()
    }

    /// Writes the delivered tree into the repository's objects, and returns its id. The index and HEAD stay as they are.
    pub fn tree(&self) -> Result<String> {
        if self.delivery.changes.is_empty()
            && self.large_files.is_empty()
            && let Some(head) = &self.delivery.head
        {
            return self.repository.query("rev-parse").args([format!("{head}^{{tree}}")]).run_to_string();
        }
        let index = tempfile::tempdir_in(&self.store.scratch).with_path(&self.store.scratch)?;
        let git = |arguments| self.git(arguments).env("GIT_INDEX_FILE", index.path().join("index"));
        git("read-tree").args([self.delivery.head.as_deref().unwrap_or("--empty")]).run()?;

        // Git adds a filter's files itself. It takes their modes from the entries that they replace.
        let left_out = BTreeSet::from_iter(self.delivery.left_out.iter().map(|left| &left.path));
        let unfiltered = BTreeSet::from_iter(self.delivery.unfiltered.iter().map(|file| &file.path));
        let (mut entries, mut blobs, mut from_disk) = (Vec::new(), Vec::new(), self.large_files.clone());
        for change in &self.delivery.changes {
            let mut file = change.new.clone();
            if !unfiltered.contains(&file.path) {
                blobs.extend((![ABSENT, SUBMODULE_MODE].contains(&file.mode)).then(|| file.id.clone()));
            } else if left_out.contains(&file.path) {
                file.id = self.add_through_filter(&file)?;
            } else {
                from_disk.push(file.path.clone());
            }
            entries.push(file);
        }
        if !blobs.is_empty() {
            let pack = self.store.create_temporary_file(b"")?;
            let pack_objects =
                self.store.git("pack-objects -q --stdout --window=0").append_stdout_to(&pack)?;
            pack_objects.run_with_input(&join_terminated(blobs, b'\n'))?;
            self.repository.git("unpack-objects -q").stdin_from(&pack)?.run()?;
        }
        git("update-index -z --index-info").run_with_input(&index_records(entries.iter()))?;
        if !from_disk.is_empty() {
            git("update-index --add --replace -z --stdin").run_with_input(&join_terminated(from_disk, 0))?;
        }
        git("write-tree --missing-ok").run_to_string()
    }

    /// Makes the index the delivered tree. The files stay as they are, and so do the flags in the index.
    pub fn stage(&self) -> Result<()> {
        self.git("read-tree --reset -i").args([self.tree()?]).run()?;
        self.git("update-index -q --ignore-submodules --refresh").accept_exit_code(1).run().map(drop)
    }

    /// For earlier bytes that are no longer on the disk.
    fn add_through_filter(&self, file: &Entry) -> Result<String> {
        let content = self.store.git("cat-file blob").args([&file.id]).run()?;
        let git =
            self.git("hash-object -w --stdin").args([bytes_to_path(&[b"--path=", &file.path[..]].concat())]);
        Ok(lossy_string(git.run_with_input(&content)?.trim_ascii()))
    }

    fn git(&self, arguments: &str) -> Git {
        self.repository.git(arguments).with_user_config().with_config("core.sparseCheckout", "false")
    }
}

/// Notes the carried files, nested repositories and hidden edits that a work tree has before its session begins. A restored tree has
/// the note already.
pub fn note_start(top: &Path) -> Result<()> {
    let Some(repository) = open_repository(top)? else { return Ok(()) };
    if Start::of_work_tree(&repository)?.is_from_checkpoint {
        return Ok(());
    }
    let dir = tempfile::tempdir().with_path(&std::env::temp_dir())?;
    let store = Store::open(dir.path(), repository.format)?;
    let (tree, manifest) = take_snapshot(&repository, &store, &configured_filters(&repository)?)?;
    Start::of_files(&store, tree, manifest)?.with_ids(&store)?.write(&repository)
}

fn configured_filters(repository: &Repository) -> Result<BTreeSet<String>> {
    let all = config::read(repository.query("config").with_user_config())?;
    let names = all.iter().filter_map(|(key, _)| Some(key.strip_prefix("filter.")?.rsplit_once('.')?.0));
    Ok(names.filter(|name| config::has_clean_filter(&all, name)).map(String::from).collect())
}

/// Returns the tree of the files, and what a checkpoint would say about them. With filters, a file of the top repository in which
/// git sees no change gets its committed content, and is not read.
fn take_snapshot(
    repository: &Repository,
    store: &Store,
    filters: &BTreeSet<String>,
) -> Result<(String, Manifest)> {
    let survey =
        Survey::scan(&repository.top, Some(repository.clone()), TrackedPaths::new(), &[], store, true)?;
    let Survey { mut listing, repositories, carried, .. } = survey;
    let mut unchanged = Vec::new();
    let top = repositories.first().map(|(_, state)| state).filter(|_| !filters.is_empty());
    if let Some((top, head)) = top.and_then(|top| Some((top, top.head.as_ref()?))) {
        let git = repository
            .git("diff -z --name-only --no-renames --no-ext-diff --no-textconv --ignore-submodules");
        let changed = git.with_user_config().args([head, "--"]).run()?;
        let changed = BTreeSet::from_iter(split_at_nul(&changed));
        let is_unchanged = |file: &mut DiskEntry| {
            let path = &file.path[..];
            file.committed.is_some()
                && file.kind != LINK
                && !(changed.contains(path)
                    || top.index.skipped.contains(path)
                    || top.index.assumed.contains(path))
                && !top.index.setup_edits.0.contains_key(path)
                && !repositories[1..].iter().any(|(_, inner)| path.starts_with(&inner.prefix.0))
        };
        unchanged.extend(listing.files.extract_if(.., is_unchanged));
    }
    let secrets = Secrets::new(store, &[]);
    let mut hasher = Hasher::new(store, &secrets, &|_| ());
    hasher
        .repositories
        .extend(repositories.iter().map(|(inner, state)| (inner.clone(), state.prefix.0.clone())));
    hasher.store_files(&mut listing, FILE_BYTES_MAX)?;
    for mut file in unchanged {
        file.id = file.committed.take().map(|(_, id)| id).unwrap_or_default();
        listing.files.push(file);
    }
    listing.sort();

    let withheld = listing.left_out.iter().filter(|(why, _)| *why <= LeftOutReason::BrokenRepository);
    let manifest = Manifest {
        repositories: repositories.into_iter().map(|(_, state)| state).collect(),
        tree: TreeMetadata::from_entries(&listing.files, &listing.directories),
        carried,
        withheld: withheld
            .map(|(_, name)| ByteString(name.strip_suffix(b"/").unwrap_or(name).into()))
            .collect(),
        ..Manifest::default()
    };
    let files = listing.files.into_iter().map(|file| Entry { path: file.path, mode: file.kind, id: file.id });
    Ok((store.write_tree(&Vec::from_iter(files))?, manifest))
}

fn find_large_files(work: &Work<'_>, delivery: &Delivery) -> Result<Vec<Vec<u8>>> {
    let Some((state, live)) = work.state(b"").zip(work.live.as_ref()) else { return Ok(Vec::new()) };
    let is_own = |path: &&Vec<u8>| {
        !work
            .manifest
            .repositories
            .iter()
            .any(|inner| !inner.prefix.0.is_empty() && path.starts_with(&inner.prefix.0))
    };
    let unsaved = delivery.left_out.iter().filter(|left| left.reason == Reason::Unsaved);
    let unsaved = Vec::from_iter(unsaved.map(|left| &left.path).filter(is_own));
    let conversions = Conversions::read(work.store, state, &delivery.files, unsaved.iter().copied())?;
    let has_filter =
        |path: &&Vec<u8>| conversions.filter_of(path).is_some_and(|filter| live.filters.contains(filter));
    Ok(unsaved.into_iter().filter(has_filter).cloned().collect())
}

//! Finds what must not be delivered as it is, in the newest files and in the session's commits. Every commit counts, since a push also
//! sends what a later one removes.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::io::Read;

use super::content::{
    BEGINNING_BYTES_MAX, CRYPT_EXTRA_BYTES, is_ciphertext, is_crypt_filter, is_edited_pointer, object_path,
    parse_pointer, read_beginnings,
};
use super::conversions::Conversions;
use super::place::fetched_commits;
use super::stage::{ABSENT, Difference, Stage, differences, is_plain};
use super::{Cause, Delivery, Reason, Refusal, Work};
use crate::error::{Result, WithPath};
use crate::git::{bytes_to_path, is_object_id, lossy_string, split_at_nul};
use crate::manifest::SUBMODULE_MODE;
use crate::state::RepositoryState;
use crate::store::{Entry, list_tree_files};
use crate::{ReachableObjects, Settings};

/// A shorter file would equal a carried one by chance.
pub(super) const COPY_BYTES_MIN: usize = 8;

impl Work<'_> {
    /// All refusals of the repository at `prefix`. Commits that one of `known` contains are not the session's. The first is the base.
    pub(crate) fn refusals(&self, prefix: &[u8], known: &[&str]) -> Result<Vec<Refusal>> {
        let mut refusals = self.file_refusals(prefix, &self.deliver(prefix)?, known)?;
        if let Some((_, head)) = self.repository(prefix) {
            refusals.extend(self.commit_refusals(prefix, head, known)?);
        }
        Ok(without_repetitions(refusals))
    }

    /// The refusals of the newest files, including those in submodules.
    pub(crate) fn file_refusals(
        &self,
        prefix: &[u8],
        delivery: &Delivery,
        known: &[&str],
    ) -> Result<Vec<Refusal>> {
        let Some(state) = self.state(prefix) else {
            return if prefix.is_empty() { self.plain_refusals(delivery) } else { Ok(Vec::new()) };
        };
        let refusal = |path: &[u8], cause| Refusal { path: [prefix, path].concat(), commit: None, cause };
        let mut refusals = Vec::new();
        let mut unsaved = Vec::new();
        for left in self.changed_left_out(prefix, delivery)? {
            let inner_prefix = [prefix, &left.path, b"/"].concat();
            let has_repository =
                self.manifest.repositories.iter().any(|other| other.prefix.0 == inner_prefix);
            match left.reason {
                Reason::NestedRepository if has_repository => {
                    refusals.push(refusal(&left.path, Cause::NestedRepository));
                }
                Reason::Hidden => refusals.push(refusal(&left.path, Cause::HiddenEdit)),
                Reason::Unsaved => unsaved.push(&left.path),
                _ => {}
            }
        }
        // A checkpoint takes a filter's file for uncommitted even if nobody has touched it.
        let conversions = Conversions::read(self.store, state, &delivery.files, unsaved.iter().copied())?;
        for path in unsaved {
            let is_in_git = match (conversions.filter_of(path), &self.live, &delivery.head) {
                (None, ..) | (_, None, None) => false,
                (Some(_), Some(_), _) => true,
                (Some(_), None, Some(head)) => self.find(head, path)?.is_some(),
            };
            if !is_in_git {
                refusals.push(refusal(path, Cause::Unsaved));
            }
        }

        for submodule in &delivery.submodules {
            let inner_prefix = [prefix, &submodule.path, b"/"].concat();
            let inner = self.deliver(&inner_prefix)?;
            if inner.has_uncommitted() {
                refusals.push(refusal(&submodule.path, Cause::UncommittedInSubmodule));
            }
            refusals.extend(self.file_refusals(&inner_prefix, &inner, &[])?);
        }
        if !delivery.changes.is_empty() {
            let mut guard = Guard::new(self, state, known)?;
            guard.add_known(delivery.head.as_deref())?;
            refusals.extend(guard.judge(&delivery.changes, &delivery.files, None)?);
        }
        Ok(refusals)
    }

    /// The refusals of the commits that `tip` contains, and neither `known` nor a remote's branches do.
    pub(crate) fn commit_refusals(&self, prefix: &[u8], tip: &str, known: &[&str]) -> Result<Vec<Refusal>> {
        let Some(state) = self.state(prefix).filter(|_| is_object_id(tip)) else { return Ok(Vec::new()) };
        let mut others = fetched_commits(state);
        others.extend(known.iter().filter(|id| is_object_id(id)).map(|id| (*id).to_owned()));
        others.extend(state.reach.shallow.iter().cloned());
        let reach = ReachableObjects { tips: vec![tip.into()], ..state.reach.clone() };
        let commits = self.store.walk(self.store.git("rev-list --reverse --topo-order"), &reach, &others)?;
        let mut refusals = Vec::new();
        if !commits.is_empty() {
            let guard = Guard::new(self, state, known)?;
            for commit in lossy_string(&commits).lines() {
                refusals.extend(guard.judge_commit(commit, &differences(self.store, &[commit])?)?);
            }
        }
        Ok(refusals)
    }

    /// Whether the submodule is at a commit that it has not fetched.
    fn is_only_in_session(&self, prefix: &[u8], gitlink: &Entry) -> bool {
        let Some((state, _)) = self.repository(&[prefix, &gitlink.path, b"/"].concat()) else { return false };
        let tags =
            state.refs.iter().filter(|(name, id)| name.0.starts_with(b"refs/tags/") && is_object_id(id));
        let mut known = fetched_commits(state);
        known.extend(tags.map(|(_, id)| id).chain(&state.reach.shallow).cloned());
        let reach = ReachableObjects { tips: vec![gitlink.id.clone()], ..state.reach.clone() };
        self.store.walk(self.store.git("rev-list -1"), &reach, &known).is_ok_and(|own| !own.is_empty())
    }
}

/// Keeps the first refusal of each kind for a path. That a nested repository is not pushed says nothing more.
pub(super) fn without_repetitions(refusals: Vec<Refusal>) -> Vec<Refusal> {
    let mut seen = BTreeMap::<_, Vec<_>>::new();
    let mut kept = Vec::new();
    for refusal in refusals {
        let earlier = seen.entry(refusal.path.clone()).or_default();
        let kind = (refusal.cause.clone(), refusal.commit.is_some());
        if !earlier.contains(&kind) && !earlier.contains(&(Cause::NestedRepository, false)) {
            earlier.push(kind);
            kept.push(refusal);
        }
    }
    kept
}

/// Judges changed files of one repository.
pub(crate) struct Guard<'a> {
    work: &'a Work<'a>,
    state: &'a RepositoryState,
    base: Option<String>,
    /// What other people's commits have.
    known_paths: HashSet<Vec<u8>>,
    known_ids: HashSet<String>,
    /// Those commits, in the order in which they were added.
    known_commits: Vec<String>,
    /// The contents of the files that the session was given to carry.
    carried_ids: BTreeSet<String>,
    /// The contents that the person had staged, such as a file that their git-crypt has encrypted.
    given_ids: BTreeSet<String>,
    /// A work tree with the base's ignore rules, and its patterns of `carry` as pathspecs.
    carry_rules: Option<(Stage<'a>, Vec<String>)>,
}

/// One changed file.
struct Changed<'a> {
    file: &'a Difference,
    beginning: &'a [u8],
    old_beginning: &'a [u8],
    filter: Option<&'a str>,
    filter_on_base: Option<&'a str>,
    object: Option<&'a LfsObject>,
    is_committed: bool,
}

/// What a file points to.
struct LfsObject {
    /// The checkpoint's blob that holds it. `None` in a work tree.
    blob: Option<String>,
    beginning: Vec<u8>,
}

impl<'a> Guard<'a> {
    /// `known` are commits of other people. The first is the base, whose rules count even if the work removes them.
    pub(crate) fn new(work: &'a Work<'a>, state: &'a RepositoryState, known: &[&str]) -> Result<Self> {
        let store = work.store;
        let mut known = Vec::from_iter(known.iter().filter(|id| is_object_id(id)).map(|id| (*id).to_owned()));
        let existing = store.existing_ids(&known, None)?;
        known.retain(|id| existing.contains(id));
        known.dedup();
        let mut guard = Self {
            work,
            state,
            base: known.first().cloned(),
            known_paths: HashSet::new(),
            known_ids: HashSet::new(),
            known_commits: Vec::new(),
            carried_ids: BTreeSet::new(),
            given_ids: BTreeSet::new(),
            carry_rules: None,
        };
        for (path, id) in work.start.ids(store)? {
            if work.start.carries(&path.0) { &mut guard.carried_ids } else { &mut guard.given_ids }
                .insert(id);
        }
        let of_base = guard.add_known(known.first().map(String::as_str))?;
        for commit in known.iter().skip(1) {
            guard.add_known(Some(commit))?;
        }

        let is_settings = |file: &Entry| file.path == stratavore_settings::project::NAME.as_bytes();
        if of_base.iter().any(is_settings) {
            let is_rule =
                |file: &Entry| is_settings(file) || bytes_to_path(&file.path).ends_with(".gitignore");
            let rules = Stage::empty(store)?;
            rules
                .write(&Vec::from_iter(of_base.into_iter().filter(|file| is_plain(file) && is_rule(file))))?;
            let patterns = Settings::read(&rules.top()).map(|settings| settings.carry).unwrap_or_default();
            let pathspecs =
                patterns.iter().map(|pattern| format!(":(glob){}", pattern.trim_start_matches("./")));
            guard.carry_rules = (!patterns.is_empty()).then(|| (rules, pathspecs.collect()));
        }
        Ok(guard)
    }

    /// Returns all files of the first commit. Of a later one, only those are listed in which it differs from the first.
    fn add_known(&mut self, commit: Option<&str>) -> Result<Vec<Entry>> {
        let is_unknown = |commit: &&str| self.known_commits.iter().all(|known| known != commit);
        let Some(commit) = commit.filter(is_unknown) else { return Ok(Vec::new()) };
        let files = match self.known_commits.first() {
            None => list_tree_files(self.work.store.git("ls-tree"), commit)?,
            Some(first) => {
                let changes = differences(self.work.store, &[first, commit])?;
                changes.into_iter().map(|change| change.new).filter(|file| file.mode != ABSENT).collect()
            }
        };
        self.known_commits.push(commit.into());
        self.known_paths.extend(files.iter().map(|file| file.path.clone()));
        self.known_ids.extend(files.iter().map(|file| file.id.clone()));
        Ok(files)
    }

    /// Whether no commit of other people has this content.
    pub(crate) fn is_new(&self, file: &Entry) -> bool {
        file.mode != ABSENT && !self.known_ids.contains(&file.id)
    }

    /// `files` are the commit's [`differences`].
    pub(crate) fn judge_commit(&self, commit: &str, files: &[Difference]) -> Result<Vec<Refusal>> {
        self.judge(files, commit, Some(commit))
    }

    /// `tree` has the attributes that apply.
    fn judge(&self, files: &[Difference], tree: &str, commit: Option<&str>) -> Result<Vec<Refusal>> {
        let (store, prefix) = (self.work.store, &self.state.prefix.0[..]);
        let files = Vec::from_iter(files.iter().filter(|file| file.new.mode != ABSENT));
        let new = Vec::from_iter(files.iter().filter(|file| is_plain(&file.new) && self.is_new(&file.new)));
        let paths = || new.iter().map(|file| &file.new.path);
        let conversions = Conversions::read(store, self.state, tree, paths())?;
        let on_base =
            self.base.as_ref().map(|base| Conversions::read(store, self.state, base, paths())).transpose()?;
        let is_encrypted =
            |file: &&Entry| is_plain(file) && conversions.filter_of(&file.path).is_some_and(is_crypt_filter);
        let replaced = new.iter().map(|file| &file.old).filter(is_encrypted);
        let beginnings = read_beginnings(store, new.iter().map(|file| &file.new).chain(replaced))?;
        let objects = self.read_lfs_objects(&beginnings)?;
        let matching_carry = if commit.is_some() { self.matching_carry(&files)? } else { Vec::new() };

        let mut refusals = Vec::new();
        for file in files {
            let path = &file.new.path[..];
            let whole = [prefix, path].concat();
            let changed = Changed {
                file,
                beginning: beginning_of(&beginnings, &file.new),
                old_beginning: beginning_of(&beginnings, &file.old),
                filter: conversions.filter_of(path),
                filter_on_base: on_base.as_ref().and_then(|rules| rules.filter_of(path)),
                object: objects.get(&file.new.id),
                is_committed: commit.is_some(),
            };
            let is_new_path = commit.is_some() && !self.known_paths.contains(path);
            let is_carried =
                self.work.start.carries(&whole) || self.work.manifest.carried.contains(&whole[..]);
            let has_carried_edit =
                commit.is_some() && self.work.start.tracked.contains(&whole[..]) && self.is_new(&file.new);
            let cause = if (is_carried && is_new_path) || has_carried_edit {
                Some(Cause::Carried)
            } else if is_new_path && split_at_nul(&matching_carry).any(|other| other == path) {
                Some(Cause::MatchesCarry)
            } else if file.new.mode == SUBMODULE_MODE {
                let is_unpushed = self.is_new(&file.new) && self.work.is_only_in_session(prefix, &file.new);
                is_unpushed.then_some(Cause::UnpushedSubmodule)
            } else if self.is_new(&file.new) {
                self.judge_content(&changed)
            } else {
                None
            };
            refusals.extend(cause.map(|cause| Refusal {
                path: whole,
                commit: commit.map(String::from),
                cause,
            }));
        }
        Ok(refusals)
    }

    /// The objects that the session has, by the ids of those files that point to one.
    fn read_lfs_objects(&self, beginnings: &HashMap<String, Vec<u8>>) -> Result<HashMap<String, LfsObject>> {
        let mut objects = HashMap::new();
        if let Some(live) = &self.work.live {
            for (id, pointer) in beginnings {
                let path =
                    parse_pointer(pointer).map(|sha256| live.lfs_objects_dir.join(object_path(sha256)));
                if let Some(path) = path.filter(|path| path.is_file()) {
                    let mut beginning = Vec::new();
                    let read = |file: File| file.take(BEGINNING_BYTES_MAX).read_to_end(&mut beginning);
                    File::open(&path).and_then(read).with_path(&path)?;
                    objects.insert(id.clone(), LfsObject { blob: None, beginning });
                }
            }
            return Ok(objects);
        }
        let blobs = self.work.lfs_objects(&self.state.prefix.0, beginnings)?;
        let contents = read_beginnings(self.work.store, blobs.values())?;
        for (id, blob) in blobs {
            let beginning = beginning_of(&contents, &blob).to_vec();
            objects.insert(id, LfsObject { blob: Some(blob.id), beginning });
        }
        Ok(objects)
    }

    /// The paths, each ending with NUL, that the base would ignore and carry.
    fn matching_carry(&self, files: &[&Difference]) -> Result<Vec<u8>> {
        let Some((rules, pathspecs)) = &self.carry_rules else { return Ok(Vec::new()) };
        let stage = Stage::empty(self.work.store)?;
        stage.set(files.iter().map(|file| &file.new))?;
        let git = stage.git("ls-files -z -c -i --exclude-per-directory=.gitignore --");
        git.env("GIT_WORK_TREE", rules.top()).args(pathspecs).run()
    }

    fn judge_content(&self, changed: &Changed<'_>) -> Option<Cause> {
        let Changed { file, beginning, filter, is_committed, .. } = *changed;
        let content_id = changed.object.and_then(|object| object.blob.as_ref()).unwrap_or(&file.new.id);
        if beginning.len() >= COPY_BYTES_MIN && self.carried_ids.contains(content_id) {
            return Some(Cause::CopyOfCarried);
        }
        if beginning.is_empty() {
            return None;
        }
        // `None` if that is not known.
        let is_configured =
            self.work.live.as_ref().zip(filter).map(|(live, filter)| live.filters.contains(filter));
        if is_ciphertext(beginning) {
            // Encrypting other content gives another nonce.
            let keeps_nonce =
                beginning.get(..CRYPT_EXTRA_BYTES) == changed.old_beginning.get(..CRYPT_EXTRA_BYTES);
            let is_edited = !is_committed || keeps_nonce || is_configured == Some(false);
            let is_edited =
                is_edited && filter.is_some_and(is_crypt_filter) && !self.given_ids.contains(&file.new.id);
            return is_edited.then_some(Cause::EditedCiphertext);
        }
        if changed.filter_on_base.is_some_and(is_crypt_filter) && !filter.is_some_and(is_crypt_filter) {
            return Some(Cause::Unprotected);
        }
        let filter = filter?;
        if filter == "lfs" && is_edited_pointer(changed.object.map_or(beginning, |object| &object.beginning))
        {
            Some(Cause::EditedPointer)
        } else if filter == "lfs" && parse_pointer(beginning).is_some() {
            None
        } else if is_committed && (filter == "lfs" || is_crypt_filter(filter)) {
            Some(Cause::InClear { filter: filter.into() })
        } else {
            (is_configured != Some(true)).then(|| Cause::NeedsFilter { filter: filter.into() })
        }
    }
}

fn beginning_of<'a>(beginnings: &'a HashMap<String, Vec<u8>>, file: &Entry) -> &'a [u8] {
    beginnings.get(&file.id).map_or(&[], Vec::as_slice)
}

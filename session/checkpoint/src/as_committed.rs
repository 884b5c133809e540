//! Keeps on a person's machine what their git would never commit: the plain text of a file that a filter encrypts, and an edit that
//! `skip-worktree` or `assume-unchanged` hides. A session gets such a file as git has it in its index.
//!
//! A file that `carry` names is taken from the disk instead, and counts as carried from then on. Git LFS files and line endings always
//! stay as they are on the disk.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;

use crate::beside::on_disk;
use crate::config::{self, Config};
use crate::delivery::{Content, parse_pointer};
use crate::error::{Error, Result};
use crate::git::{Git, bytes_to_path, join_terminated, lossy_string, path_to_bytes, quote_for_git, to_hex};
use crate::hash::open_content;
use crate::index::Index;
use crate::manifest::{ByteString, LINK, SUBMODULE_MODE};
use crate::pull::{NAMES_MAX, name_first};
use crate::repository::{Repository, read_regular_file};
use crate::stat_cache::IndexFile;
use crate::state::RepositoryState;
use crate::store::Store;
use crate::survey::{DiskEntry, Listing, Survey};
use crate::tree_writer::ancestors;

/// In `info/exclude`, this line precedes the rule for each carried file that the person's git does not ignore. That file goes wherever
/// the repository is restored or cloned, so the file stays carried whatever happens to its index flags or to `carry`.
const CARRIED_COMMENT: &[u8] = b"# Carried by Stratavore, and never to be committed:";

/// Whose files are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TreeKind {
    /// Any edit can be the agent's work, so only encrypted files without edits are replaced.
    Session,
    /// A session works in a project's own directory. As for the next, except that the edits of notebooks are taken.
    InPlace,
    /// A project's directory on a host. Its filters must not run, so an edit of a filter's file cannot be taken.
    HostDirectory,
    /// A person's directory, read by their own command. Its `clean` filters run, as they do for `git status`.
    Upload,
}

/// The files that are taken from git instead of from the disk.
#[derive(Default)]
pub(crate) struct Replaced {
    /// They have their ids, and are no longer in the listing.
    pub(crate) files: Vec<DiskEntry>,
    pub(crate) converted: Vec<Vec<u8>>,
    pub(crate) without_edits: Vec<Vec<u8>>,
}

impl Replaced {
    /// One line for the person.
    pub(crate) fn notice(&self) -> Option<String> {
        let mut parts = Vec::new();
        if !self.converted.is_empty() {
            parts.push(format!("{} as git stores it", name_first(&self.converted, NAMES_MAX)));
        }
        if !self.without_edits.is_empty() {
            parts.push(format!(
                "none of your uncommitted content in {}, which git would hide or filter",
                name_first(&self.without_edits, NAMES_MAX)
            ));
        }
        if parts.is_empty() {
            return None;
        }
        Some(format!(
            "the session gets {}; to send a file as it is on disk, never to be committed, list it under workspace.carry",
            parts.join(", and ")
        ))
    }
}

/// A file's git mode and object id.
type Version = (u32, String);

enum Decision {
    FromDisk,
    Carried,
    /// This is what `git add` makes of the file.
    Converted(Version),
    /// The index's version, if it has one.
    WithoutEdit(Option<Version>),
}

/// Applies the rule to all repositories of `survey`.
pub(crate) fn replace_files(survey: &mut Survey, store: &Store, kind: TreeKind) -> Result<Replaced> {
    let mut decisions = BTreeMap::new();
    let prefixes = Vec::from_iter(survey.repositories.iter().map(|(_, state)| state.prefix.0.clone()));
    // The positions of the files that belong to the repository at `prefix`, and to none inside it.
    let files_of = |prefix: &[u8]| {
        let mut positions = Vec::new();
        for (position, file) in survey.listing.files.iter().enumerate() {
            let innermost = prefixes.iter().rfind(|other| file.path.starts_with(other));
            if innermost.map_or(&[][..], Vec::as_slice) == prefix {
                positions.push(position);
            }
        }
        positions
    };
    if let Some((repository, index)) = &survey.outer {
        let place = Place::new(repository, index, b"", survey, store, kind)?;
        decisions.extend(place.decide(&files_of(b""))?);
    }
    let mut carried_by_repository = Vec::new();
    for (repository, state) in &survey.repositories {
        let positions = files_of(&state.prefix.0);
        let place = Place::new(repository, &state.index, &state.prefix.0, survey, store, kind)?;
        let mut own = place.decide(&positions)?;
        let rules = carried_rules(state);
        for position in positions.into_iter().filter(|_| !rules.is_empty()) {
            if rules.contains(&ignore_rule(&place.name_of(&survey.listing.files[position]))) {
                own.insert(position, Decision::Carried);
            }
        }
        let carried = own.iter().filter(|(_, decision)| matches!(decision, Decision::Carried));
        carried_by_repository.push(Vec::from_iter(carried.map(|(position, _)| *position)));
        decisions.extend(own);
    }
    for ((_, state), positions) in survey.repositories.iter_mut().zip(carried_by_repository) {
        for position in positions {
            protect(state, &survey.listing.files[position], kind);
        }
    }
    if let Some(within) = &mut survey.within {
        within.is_as_committed = kind != TreeKind::Session;
    }
    let replaced = apply(decisions, &mut survey.listing, &mut survey.carried);
    if kind == TreeKind::InPlace {
        crate::in_place::name_edits(store, &replaced, &mut survey.listing)?;
    }
    Ok(replaced)
}

fn apply(
    mut decisions: BTreeMap<usize, Decision>,
    listing: &mut Listing,
    carried: &mut BTreeSet<ByteString>,
) -> Replaced {
    let mut replaced = Replaced::default();
    for (position, mut file) in std::mem::take(&mut listing.files).into_iter().enumerate() {
        let version = match decisions.remove(&position).unwrap_or(Decision::FromDisk) {
            Decision::FromDisk => {
                listing.files.push(file);
                continue;
            }
            Decision::Carried => {
                carried.insert(ByteString(file.path.clone()));
                listing.files.push(file);
                continue;
            }
            Decision::Converted(version) => {
                replaced.converted.push(file.path.clone());
                Some(version)
            }
            Decision::WithoutEdit(version) => {
                replaced.without_edits.push(file.path.clone());
                version
            }
        };
        if let Some((kind, id)) = version {
            if kind != file.kind {
                // The low bits of a git mode are the usual permissions.
                file.mode = kind & 0o777;
            }
            (file.kind, file.id) = (kind, id);
            replaced.files.push(file);
        }
    }
    replaced
}

/// Records that `file` is carried, and hides it from `git add -A` and `git commit -a` in a session that starts with `state`.
fn protect(state: &mut RepositoryState, file: &DiskEntry, kind: TreeKind) {
    let name = &file.path[state.prefix.0.len()..];
    let rule = ignore_rule(name);
    if !carried_rules(state).contains(&rule) {
        let rules = state.files.entry(ByteString(b"info/exclude".into())).or_default();
        rules.0.extend(join_terminated([&b""[..], CARRIED_COMMENT, &rule], b'\n'));
    }
    if kind != TreeKind::Session {
        state.index.unstage(name);
        state.index.intended.remove(name);
        if file.committed.is_some() {
            state.index.skipped.insert(ByteString(name.into()));
            // In a sparse checkout, git takes `skip-worktree` off every file that exists.
            if config::get(&state.config, "core.sparsecheckout").is_some() {
                state.index.assumed.insert(ByteString(name.into()));
            }
        }
    }
}

fn carried_rules(state: &RepositoryState) -> HashSet<Vec<u8>> {
    let Some(rules) = state.files.get(&b"info/exclude"[..]) else { return HashSet::new() };
    let lines = Vec::from_iter(rules.0.split(|byte| *byte == b'\n'));
    lines.windows(2).filter(|pair| pair[0] == CARRIED_COMMENT).map(|pair| pair[1].to_vec()).collect()
}

/// The line of an ignore file that matches `name`.
fn ignore_rule(name: &[u8]) -> Vec<u8> {
    let mut rule = vec![b'/'];
    for byte in name {
        match byte {
            b'\n' | b'\r' => rule.push(b'?'),
            b'\\' | b'*' | b'?' | b'[' | b' ' => rule.extend([b'\\', *byte]),
            _ => rule.push(*byte),
        }
    }
    rule
}

/// True for git-crypt, transcrypt and git-agecrypt. Other filters can encrypt too.
pub(crate) fn is_known_to_encrypt(filter: &str) -> bool {
    filter.contains("crypt")
}

/// A file that has an index flag or a filter.
struct Candidate<'a> {
    position: usize,
    file: &'a DiskEntry,
    /// Its path in the repository.
    name: Vec<u8>,
    filter: Option<String>,
    is_flagged: bool,
    indexed: Option<Version>,
}

/// One repository, and where its files are in the tree.
struct Place<'a> {
    repository: &'a Repository,
    index: &'a Index,
    /// The repository's path in the tree.
    prefix: &'a [u8],
    /// The tree's path in the repository, if the tree is only a subdirectory.
    subdirectory: Vec<u8>,
    /// With the settings of this machine's user.
    config: Config,
    survey: &'a Survey,
    store: &'a Store,
    kind: TreeKind,
}

impl<'a> Place<'a> {
    fn new(
        repository: &'a Repository,
        index: &'a Index,
        prefix: &'a [u8],
        survey: &'a Survey,
        store: &'a Store,
        kind: TreeKind,
    ) -> Result<Self> {
        let config = match kind {
            TreeKind::Session => repository.config.clone(),
            _ => config::read(repository.query("config").with_user_config())?,
        };
        let subdirectory = repository.relative_prefix(&survey.listing.root);
        Ok(Self { repository, index, prefix, subdirectory, config, survey, store, kind })
    }

    fn name_of(&self, file: &DiskEntry) -> Vec<u8> {
        [&self.subdirectory[..], &file.path[self.prefix.len()..]].concat()
    }

    /// A command that writes nothing in the repository.
    fn git(&self, arguments: &str) -> Git {
        let git = self.repository.git(arguments).with_user_config();
        git.env("GIT_OBJECT_DIRECTORY", self.store.dir.join("objects"))
    }

    fn git_without_filters(&self, arguments: &str) -> Git {
        let mut git = self.git(arguments);
        for (key, _) in self.config.iter().filter(|(key, _)| key.starts_with("filter.")) {
            git = git.with_config(key, "");
        }
        git
    }

    /// Decides about the files at `positions` in the listing. A file without a decision is taken from the disk.
    fn decide(&self, positions: &[usize]) -> Result<BTreeMap<usize, Decision>> {
        let mut decisions = BTreeMap::new();
        let candidates = self.find_candidates(positions)?;
        if candidates.is_empty() {
            return Ok(decisions);
        }
        let unchanged = self.unchanged_by_index(&candidates);
        let disk_ids = self.ids_on_disk(&candidates)?;
        for (candidate, disk_id) in candidates.iter().zip(disk_ids) {
            let is_as_indexed = candidate.indexed.as_ref().is_some_and(|(_, id)| *id == disk_id);
            let decision = if is_as_indexed && !candidate.is_flagged {
                Decision::FromDisk
            } else if self.survey.named_by_carry.contains(&candidate.file.path) {
                Decision::Carried
            } else if is_as_indexed {
                Decision::FromDisk
            } else {
                self.decide_about(candidate, &disk_id, unchanged.contains(&candidate.name))?
            };
            decisions.insert(candidate.position, decision);
        }
        Ok(decisions)
    }

    /// For a file whose bytes are not those in the index. `is_unchanged` says that the index vouches for it anyway.
    fn decide_about(&self, candidate: &Candidate<'_>, disk_id: &str, is_unchanged: bool) -> Result<Decision> {
        let Candidate { file, filter, indexed, .. } = candidate;
        let filter = filter.as_deref().filter(|filter| *filter != "lfs");
        if self.kind == TreeKind::Session {
            return Ok(match indexed {
                Some(version) if is_unchanged && filter.is_some() && *indexed == file.committed => {
                    Decision::Converted(version.clone())
                }
                _ => Decision::FromDisk,
            });
        }
        let without_edit = Decision::WithoutEdit(indexed.clone());
        let Some(filter) = filter else {
            if self.is_only_converted(candidate)? {
                return Ok(Decision::FromDisk);
            }
            return Ok(Decision::WithoutEdit(self.checked_out(candidate)?));
        };
        if let Some((_, id)) = indexed.as_ref().filter(|_| is_unchanged) {
            return Ok(Decision::Converted((file.kind, id.clone())));
        }
        if self.kind != TreeKind::Upload {
            return Ok(without_edit);
        }
        let Some(cleaned) = self.clean(&candidate.name, &on_disk(&self.survey.listing.root, &file.path))?
        else {
            return Ok(without_edit);
        };
        if indexed.as_ref().is_some_and(|(_, id)| *id == cleaned) {
            return Ok(Decision::Converted((file.kind, cleaned)));
        }
        if candidate.is_flagged || is_known_to_encrypt(filter) {
            return Ok(without_edit);
        }
        if cleaned == disk_id {
            return Ok(Decision::FromDisk);
        }
        // A pull runs the filter on the session's file. That is harmless if the filter only strips something, but not if it encrypts.
        let copy = self.store.create_temporary_file(b"")?;
        self.store.git("cat-file blob").args([&cleaned]).append_stdout_to(&copy)?.run()?;
        if self.clean(&candidate.name, &copy)?.as_ref() == Some(&cleaned) {
            Ok(Decision::Converted((file.kind, cleaned)))
        } else {
            Ok(without_edit)
        }
    }

    fn find_candidates(&self, positions: &[usize]) -> Result<Vec<Candidate<'a>>> {
        let files = &self.survey.listing.files;
        let has_flags = !self.index.assumed.is_empty() || !self.index.skipped.is_empty();
        if !has_flags && !self.may_have_filters(positions) {
            return Ok(Vec::new());
        }
        let names = Vec::from_iter(positions.iter().map(|position| self.name_of(&files[*position])));
        let mut filters = self.filters_of(&names)?;
        let mut candidates = Vec::new();
        for (&position, name) in positions.iter().zip(names) {
            let file = &files[position];
            let mut filter = filters.remove(&name).filter(|_| file.kind != LINK);
            // Their filters only strip outputs, and editing them is ordinary work.
            if self.kind == TreeKind::InPlace && name.ends_with(b".ipynb") {
                filter.take_if(|filter| filter != "lfs" && !is_known_to_encrypt(filter));
            }
            let is_flagged = self.index.assumed.contains(&name[..]) || self.index.skipped.contains(&name[..]);
            let is_relevant = match self.kind {
                TreeKind::Session if is_flagged => self.survey.named_by_carry.contains(&file.path),
                _ => is_flagged || filter.as_ref().is_some_and(|filter| filter != "lfs"),
            };
            let is_carried = || {
                ancestors(&file.path).chain([&file.path[..]]).any(|path| self.survey.carried.contains(path))
            };
            // An unreadable file is reported when the files are stored.
            if is_relevant && !is_carried() && open_content(&self.survey.listing.root, file).is_ok() {
                let indexed = self.indexed_version(&name, file);
                candidates.push(Candidate { position, file, name, filter, is_flagged, indexed });
            }
        }
        Ok(candidates)
    }

    /// Whether files with this filter can differ from what git stores, or are meant to.
    fn counts(&self, filter: &str) -> bool {
        let is_configured = config::has_clean_filter(&self.config, filter);
        match self.kind {
            TreeKind::Session => is_configured && is_known_to_encrypt(filter),
            _ => is_configured || is_known_to_encrypt(filter) || filter == "lfs",
        }
    }

    /// Saves most repositories from looking up the attributes of every file.
    fn may_have_filters(&self, positions: &[usize]) -> bool {
        let mut configured =
            self.config.iter().filter_map(|(key, _)| Some(key.strip_prefix("filter.")?.rsplit_once('.')?.0));
        if configured.any(|filter| filter != "lfs" && self.counts(filter)) {
            return true;
        }
        // In a clone that is not unlocked, a new file can still be meant to be encrypted.
        let listing = &self.survey.listing;
        let paths = positions.iter().map(|position| &listing.files[*position].path);
        self.kind != TreeKind::Session
            && paths
                .filter(|path| path.ends_with(b".gitattributes"))
                .filter_map(|path| read_regular_file(&on_disk(&listing.root, path)))
                .any(|attributes| is_known_to_encrypt(&lossy_string(&attributes)))
    }

    fn filters_of(&self, names: &[Vec<u8>]) -> Result<BTreeMap<Vec<u8>, String>> {
        // With a sparse index, git can write trees.
        let objects = self.store.for_object_format(self.repository.format)?.dir.join("objects");
        let git = self.git("check-attr -z --stdin filter").with_short_timeout();
        let output = git.env("GIT_OBJECT_DIRECTORY", objects).run_with_input(&join_terminated(names, 0))?;
        let fields = Vec::from_iter(output.split(|byte| *byte == 0));
        let mut filters = BTreeMap::new();
        for [name, _, filter] in fields.as_chunks().0 {
            if *filter != b"unspecified" && self.counts(&lossy_string(filter)) {
                filters.insert(name.to_vec(), lossy_string(filter));
            }
        }
        Ok(filters)
    }

    /// Of a conflict, this is "our" side.
    fn indexed_version(&self, name: &[u8], file: &DiskEntry) -> Option<Version> {
        let Some(entries) = self.index.staged.get(name) else { return file.committed.clone() };
        let (mode, id, _) = entries.iter().find(|(_, _, stage)| matches!(stage, 0 | 2))?;
        let is_usable = *mode != SUBMODULE_MODE && self.repository.format == self.store.format;
        is_usable.then(|| (*mode, id.clone()))
    }

    /// The names of the files that nothing has written since git last read them.
    fn unchanged_by_index(&self, candidates: &[Candidate<'_>]) -> HashSet<Vec<u8>> {
        let by_name =
            BTreeMap::from_iter(candidates.iter().map(|candidate| (&candidate.name[..], candidate)));
        let mut unchanged = HashSet::new();
        if let Some(index) = IndexFile::read(&self.repository.git_dir, self.repository.format) {
            index.for_each(|entry| {
                let Some(Candidate { file, indexed: Some((_, id)), .. }) = by_name.get(entry.path) else {
                    return;
                };
                // `git-crypt unlock` writes its files in the same second as the index. Only an upload can let the filter decide then.
                let is_same = match self.kind {
                    TreeKind::Upload => entry.is_current(&file.stat),
                    _ => entry.has_stat(&file.stat),
                };
                if is_same && entry.id() == *id {
                    unchanged.insert(entry.path.to_vec());
                }
            });
        }
        unchanged
    }

    /// The ids that the bytes on the disk would have.
    fn ids_on_disk(&self, candidates: &[Candidate<'_>]) -> Result<Vec<String>> {
        let root = &self.survey.listing.root;
        let plain = candidates.iter().filter(|candidate| candidate.file.kind != LINK);
        let paths = plain.map(|candidate| quote_for_git(path_to_bytes(&on_disk(root, &candidate.file.path))));
        let git = self.store.git("hash-object --no-filters --stdin-paths");
        let output = lossy_string(&git.run_with_input(&join_terminated(paths, b'\n'))?);
        let (mut of_plain, mut ids) = (output.lines(), Vec::new());
        for Candidate { file, .. } in candidates {
            if file.kind == LINK {
                let target = std::fs::read_link(on_disk(root, &file.path)).unwrap_or_default();
                let target = path_to_bytes(&target);
                let header = format!("blob {}\0", target.len());
                ids.push(to_hex(&self.store.format.hash(&[header.as_bytes(), target])));
            } else {
                ids.push(of_plain.next().unwrap_or_default().to_owned());
            }
        }
        Ok(ids)
    }

    /// Whether Git LFS or one of git's own conversions explains why the file is not as the index has it.
    fn is_only_converted(&self, candidate: &Candidate<'_>) -> Result<bool> {
        let Some((_, id)) = candidate.indexed.as_ref().filter(|_| candidate.file.kind != LINK) else {
            return Ok(false);
        };
        if candidate.filter.is_some() {
            let pointer = self.store.git("cat-file blob").args([id]).run()?;
            let content = open_content(&self.survey.listing.root, candidate.file)
                .and_then(|(_, mut content)| Content::read(&mut content));
            return Ok(content.is_ok_and(|content| parse_pointer(&pointer) == Some(content.sha256.as_str())));
        }
        let git = self.git_without_filters("hash-object --").args([bytes_to_path(&candidate.name)]);
        Ok(git.run_to_string().is_ok_and(|converted| converted == *id))
    }

    /// Stores the index's version with the line endings and the encoding that a checkout gives it.
    fn checked_out(&self, candidate: &Candidate<'_>) -> Result<Option<Version>> {
        let Some((mode, id)) = &candidate.indexed else { return Ok(None) };
        if *mode == LINK || candidate.filter.is_some() {
            return Ok(candidate.indexed.clone());
        }
        let path = [b"--path=", &candidate.name[..]].concat();
        let content =
            self.git_without_filters("cat-file --filters").args([bytes_to_path(&path)]).args([id]).run()?;
        let id = self.store.git("hash-object -w --stdin").run_with_input(&content)?;
        Ok(Some((*mode, lossy_string(id.trim_ascii_end()))))
    }

    /// Stores what `git add` would make of `content` as the file `name`. Returns `None` if the filter fails.
    fn clean(&self, name: &[u8], content: &Path) -> Result<Option<String>> {
        if self.repository.format != self.store.format {
            return Ok(None);
        }
        let filter_keys =
            self.config.iter().filter_map(|(key, _)| key.strip_prefix("filter.")?.rsplit_once('.'));
        let mut git = self.git("hash-object -w --stdin").with_config("core.safecrlf", "false");
        for (filter, _) in filter_keys {
            // Otherwise git takes the plain text when a filter fails.
            git = git.with_config(&format!("filter.{filter}.required"), "true");
        }
        let git = git.args([bytes_to_path(&[b"--path=", name].concat())]).stdin_from(content)?;
        match git.run_to_string() {
            Err(Error::Git { .. }) => Ok(None),
            other => other.map(Some),
        }
    }
}

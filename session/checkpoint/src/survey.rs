//! Selects the files of a work tree that go into a checkpoint, and finds the git repositories in the tree. This module walks the
//! tree itself, because git does not report empty directories, permissions, or the files of nested repositories.
//!
//! Whether a file is ignored is decided by the innermost repository that contains it. Ignored files are left out, except
//! *carried* files: those that match a pattern of the `carry` setting in `.stratavore.yaml`, and a coding agent's instructions.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::Settings;
use crate::beside::{self, on_disk};
use crate::error::{Error, Result, WithPath};
use crate::git::{Git, bytes_to_path, join_terminated, join_thread, path_to_bytes, split_at_nul};
use crate::index::{Index, TrackedPaths};
pub(crate) use crate::left_out::LeftOutReason;
use crate::manifest::{ByteString, DIRECTORY, EXECUTABLE, FILE, LINK, SUBMODULE_MODE, SubtreeLocation};
use crate::repository::Repository;
use crate::stat_cache::Stat;
use crate::state::RepositoryState;
use crate::store::Store;
use crate::tree_writer::{ancestors, is_path_allowed};
use crate::{linked, personal};

/// The most threads that read directories.
const READER_THREADS_MAX: usize = 4;
/// With fewer directories than this, starting another thread does not pay off.
const DIRECTORIES_PER_THREAD_MIN: usize = 64;

/// A file, link or directory on the disk.
pub(crate) struct DiskEntry {
    pub(crate) path: Vec<u8>,
    /// The entry's type, as a git file mode such as `FILE` or `DIRECTORY`.
    pub(crate) kind: u32,
    /// The Unix permission bits.
    pub(crate) mode: u32,
    pub(crate) size: u64,
    /// A hash of the path, times, inode and size, which shows whether the file has changed. It is `None` if the file was written
    /// so recently that the next write could get the same timestamp.
    pub(crate) stamp: Option<u64>,
    pub(crate) stat: Stat,
    /// The git file mode and object id in HEAD.
    pub(crate) committed: Option<(u32, String)>,
    /// The git object id. It is empty until the file's content has been hashed.
    pub(crate) id: String,
}

pub(crate) fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The entries under one directory.
pub(crate) struct Listing {
    pub(crate) root: PathBuf,
    /// Sorted by path.
    pub(crate) files: Vec<DiskEntry>,
    pub(crate) directories: Vec<DiskEntry>,
    pub(crate) left_out: BTreeSet<(LeftOutReason, Vec<u8>)>,
    started_at_ms: i64,
    /// Directories that were read before the walk reached them, by path. Each value lists the directory's direct children in its
    /// `files` field, including the subdirectories.
    prefetched: HashMap<Vec<u8>, Self>,
}

impl Listing {
    fn new(root: &Path) -> Self {
        let started_at_ms =
            SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as i64);
        Self {
            root: root.into(),
            files: Vec::new(),
            directories: Vec::new(),
            left_out: BTreeSet::new(),
            started_at_ms,
            prefetched: HashMap::new(),
        }
    }

    /// Lists the given files and directories recursively, without applying ignore rules. `names` are relative to `root`, and an
    /// empty name means `root` itself.
    pub(crate) fn scan<'a>(root: &Path, names: impl IntoIterator<Item = &'a Path>) -> Self {
        let (mut listing, mut unvisited) = (Self::new(root), Vec::new());
        for name in names {
            let name: PathBuf = name.components().filter(|part| *part != Component::CurDir).collect();
            if name.as_os_str().is_empty() {
                unvisited.extend(listing.read_children(b""));
            } else if let Ok(metadata) = root.join(&name).symlink_metadata() {
                unvisited.extend(listing.make_entry(path_to_bytes(&name).into(), &metadata));
            }
        }
        while let Some(entry) = unvisited.pop() {
            if !is_path_allowed(&entry.path) {
                listing.left_out.insert((LeftOutReason::ForbiddenName, entry.path));
            } else if entry.kind == DIRECTORY {
                unvisited.extend(listing.read_children(&entry.prefix()));
                listing.directories.push(entry);
            } else {
                listing.files.push(entry);
            }
        }
        listing.sort();
        listing
    }

    pub(crate) fn sort(&mut self) {
        self.files.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        self.files.dedup_by(|a, b| a.path == b.path);
    }

    /// Reads the given directories on several threads, because reading directories is the slowest step in a large tree. A prefix
    /// is a directory's relative path with a trailing slash.
    fn prefetch(&mut self, prefixes: &[Vec<u8>]) {
        let root = &self.root;
        let read_directory = |prefix: &Vec<u8>| {
            let mut listing = Self::new(root);
            listing.files = listing.read_children(prefix);
            (prefix.clone(), listing)
        };
        std::thread::scope(|scope| {
            let parts =
                prefixes.chunks(prefixes.len().div_ceil(READER_THREADS_MAX).max(DIRECTORIES_PER_THREAD_MIN));
            let threads: Vec<_> = parts
                .map(|part| scope.spawn(move || part.iter().map(read_directory).collect::<Vec<_>>()))
                .collect();
            self.prefetched.extend(threads.into_iter().flat_map(join_thread));
        });
    }

    fn read_children(&mut self, prefix: &[u8]) -> Vec<DiskEntry> {
        if let Some(listing) = self.prefetched.remove(prefix) {
            self.left_out.extend(listing.left_out);
            return listing.files;
        }
        let mut children = Vec::new();
        let result = fs::read_dir(on_disk(&self.root, prefix)).and_then(|entries| {
            for entry in entries {
                let entry = entry?;
                match entry.metadata() {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    other => children
                        .extend(self.make_entry([prefix, entry.file_name().as_bytes()].concat(), &other?)),
                }
            }
            Ok(())
        });
        if result.is_err_and(|error| error.kind() != ErrorKind::NotFound) {
            self.left_out.insert((LeftOutReason::Unreadable, prefix.into()));
        }
        children
    }

    /// Returns `None` for a special file, such as a socket, and records that file as left out.
    fn make_entry(&mut self, path: Vec<u8>, metadata: &Metadata) -> Option<DiskEntry> {
        if let Some(dir) = path.strip_suffix(crate::LAYER_MARKER.as_bytes()).filter(|dir| dir.ends_with(b"/"))
        {
            self.left_out.insert((LeftOutReason::InLayer, dir.into()));
            return None;
        }
        // 0o170_000 masks the file type, 0o100_000 is a regular file, and 0o100 is the owner's execute bit.
        let kind = match metadata.mode() & 0o170_000 {
            0o100_000 if metadata.mode() & 0o100 == 0 => FILE,
            0o100_000 => EXECUTABLE,
            kind @ (DIRECTORY | LINK) => kind,
            _ => {
                self.left_out.insert((LeftOutReason::SpecialFile, path));
                return None;
            }
        };
        // A timestamp without nanoseconds suggests a file system that counts in whole seconds, or in steps of two.
        let timestamp_resolution_ms = if metadata.ctime_nsec() == 0 { 2100 } else { 50 };
        let is_old_enough = metadata.ctime().saturating_mul(1000)
            < self.started_at_ms - timestamp_resolution_ms - metadata.ctime_nsec() / 1_000_000;
        let times = [metadata.ctime(), metadata.ctime_nsec(), metadata.mtime(), metadata.mtime_nsec()];
        let stamp = is_old_enough.then(|| digest((&path, times, [metadata.ino(), metadata.len()])));
        Some(DiskEntry {
            path,
            kind,
            mode: metadata.mode() & 0o777,
            size: metadata.len(),
            stamp,
            stat: Stat::of(metadata),
            committed: None,
            id: String::new(),
        })
    }
}

impl DiskEntry {
    /// The path, with a trailing slash if this is a directory.
    fn prefix(&self) -> Vec<u8> {
        [&self.path[..], if self.kind == DIRECTORY { b"/" } else { b"" }].concat()
    }
}

/// A work tree and the repositories in it.
pub(crate) struct Survey {
    pub(crate) listing: Listing,
    pub(crate) repositories: Vec<(Repository, RepositoryState)>,
    /// The paths that are included although they are ignored.
    pub(crate) carried: BTreeSet<ByteString>,
    /// The tree's location in an enclosing repository. It is set only if that repository tracks files in the tree.
    pub(crate) within: Option<SubtreeLocation>,
    /// The enclosing repository and its index, if its rules apply to the tree.
    pub(crate) outer: Option<(Repository, Index)>,
    /// The paths that a pattern of `carry` matches, whether or not they are ignored.
    pub(crate) named_by_carry: HashSet<Vec<u8>>,
    /// See [`crate::manifest::Manifest::withheld_head`].
    pub(crate) withheld_head: Option<String>,
    carry_patterns: Vec<String>,
    /// A session's linked worktrees hold its work, so they are included even where they are ignored. A person's are not.
    is_session: bool,
    /// The worktrees beside the tree that are included.
    beside: Vec<PathBuf>,
}

/// The part of the tree that belongs to one repository, or to none.
struct Region<'a> {
    /// The region's path in the tree: empty, or ending with a slash.
    prefix: Vec<u8>,
    dir: PathBuf,
    repository: Option<Repository>,
    /// The bare git repository that holds the checkpoints.
    store: &'a Store,
    /// A file with [`SubtreeLocation::ignore_rules`].
    outer_rules: Option<&'a Path>,
}

impl Region<'_> {
    /// Builds a read-only git command for this region. If the region has no repository, `store` serves as the git directory.
    fn git_query(&self, arguments: &str) -> Git {
        let (git_dir, top) = self
            .repository
            .as_ref()
            .map_or((&self.store.dir, &self.dir), |repository| (&repository.git_dir, &repository.top));
        // These queries do not need git's index, so git is pointed at an index file that does not exist.
        let git = Git::new(&self.dir, arguments).env("GIT_INDEX_FILE", self.store.scratch.join("no-index"));
        let git = self.outer_rules.iter().fold(git, |git, file| git.with_config("core.excludesFile", file));
        git.with_user_config().with_short_timeout().env("GIT_DIR", git_dir).env("GIT_WORK_TREE", top)
    }

    fn find_ignored<'a>(&self, names: impl Iterator<Item = &'a [u8]>) -> Result<HashSet<Vec<u8>>> {
        let (caches, names): (Vec<_>, Vec<_>) = names.partition(|name| crate::is_cache(bytes_to_path(name)));
        let mut ignored = HashSet::from_iter(caches.into_iter().map(<[u8]>::to_vec));
        // The leading `./` keeps git from reading a name that starts with a colon as pathspec magic.
        let input = join_terminated(names.into_iter().map(|name| [b"./", name].concat()), 0);
        if input.is_empty() {
            return Ok(ignored);
        }
        let output = self
            .git_query("check-ignore --no-index -z --stdin")
            .accept_exit_code(1)
            .run_with_input(&input)?;
        ignored.extend(split_at_nul(&output).filter_map(|name| name.get(2..)).map(<[u8]>::to_vec));
        Ok(ignored)
    }

    /// Returns the files that match the `carry` patterns, and their ancestor directories.
    fn find_carried(&self, patterns: &[String]) -> Result<HashSet<Vec<u8>>> {
        // Patterns are relative to the tree. One applies to this region if it starts with `**/` or with the region's prefix.
        let to_region_pathspec = |pattern: &String| {
            let pattern = pattern.trim_start_matches("./").as_bytes();
            let rest =
                if pattern.starts_with(b"**/") { pattern } else { pattern.strip_prefix(&self.prefix[..])? };
            Some(bytes_to_path(&[b":(glob)", rest].concat()).to_owned())
        };
        let patterns: Vec<_> = patterns.iter().filter_map(to_region_pathspec).collect();
        let output = if patterns.is_empty() {
            Vec::new()
        } else {
            self.git_query("ls-files -zo --").args(patterns).run()?
        };
        Ok(split_at_nul(&output).flat_map(|name| ancestors(name).chain([name])).map(<[u8]>::to_vec).collect())
    }
}

impl Survey {
    /// Walks `tree`, which must be a canonical path. `enclosing` is the repository that contains `tree`, if any.
    ///
    /// Files that git tracks are included even if they match an ignore rule. A tree that was restored without its `.git` has no
    /// index to name those files, so the caller names them in `tracked`. A repository that tracks files of the tree overrides it.
    /// Such a tree also lacks the ignore rules of the directories above it, which are `outer_rules`.
    pub(crate) fn scan(
        tree: &Path,
        enclosing: Option<Repository>,
        mut tracked: TrackedPaths,
        outer_rules: &[String],
        store: &Store,
        is_session: bool,
    ) -> Result<Self> {
        // Fail early if the tree cannot be read.
        fs::read_dir(tree).with_path(tree)?;
        let mut listing = Listing::new(tree);
        let carry_patterns = Settings::read(tree).map(|settings| settings.carry).unwrap_or_else(|_| {
            listing
                .left_out
                .insert((LeftOutReason::InvalidSettings, stratavore_settings::project::NAME.into()));
            Vec::new()
        });
        let mut survey = Self {
            listing,
            repositories: Vec::new(),
            carried: BTreeSet::new(),
            within: None,
            outer: None,
            named_by_carry: HashSet::new(),
            withheld_head: None,
            carry_patterns,
            is_session,
            beside: Vec::new(),
        };
        let write_rules = || store.create_temporary_file(&join_terminated(outer_rules, b'\n'));
        let rules = (!outer_rules.is_empty()).then(write_rules).transpose()?;
        let mut region = Region {
            prefix: Vec::new(),
            dir: tree.into(),
            repository: None,
            store,
            outer_rules: rules.as_deref(),
        };
        match enclosing {
            Some(bare) if bare.git_dir == tree => return Err(Error::BareRepository { path: tree.into() }),
            // The session has made a subdirectory a repository, whose index knows nothing of the rules from above.
            Some(repository) if repository.top == tree && !outer_rules.is_empty() => {
                let (state, _) = RepositoryState::read(&repository, b"", store)?;
                survey.repositories.push((repository.clone(), state));
                region.repository = Some(repository);
                survey.walk(&region, tracked)?;
            }
            Some(repository) if repository.top == tree => survey.walk_top(repository, store)?,
            Some(outer_repository) => {
                let (prefix, head) =
                    (outer_repository.relative_prefix(tree), outer_repository.resolve("HEAD")?);
                let (index, tracked_in_repository) = Index::read(&outer_repository, head.as_deref(), store)?;
                let tracked_in_tree: TrackedPaths = tracked_in_repository
                    .into_iter()
                    .filter_map(|(name, committed)| Some((name.strip_prefix(&prefix[..])?.into(), committed)))
                    .collect();
                let ignore_rules = crate::outer_rules::read(&outer_repository, &prefix)?;
                let outer_region = Region {
                    prefix: Vec::new(),
                    dir: outer_repository.top.clone(),
                    repository: Some(outer_repository),
                    store,
                    outer_rules: None,
                };
                // The outer repository's ignore rules apply if it tracks files in the tree, or if it does not ignore the tree
                // itself. Otherwise the tree is unrelated to it, like a project under a home directory that is a dotfiles
                // repository. `ancestors(&prefix).take(1)` is the tree's path without the trailing slash.
                if !tracked_in_tree.is_empty()
                    || outer_region.find_ignored(ancestors(&prefix).take(1))?.is_empty()
                {
                    region.repository = outer_region.repository;
                    survey.outer = region.repository.clone().map(|repository| (repository, index));
                }
                if !tracked_in_tree.is_empty() {
                    survey.listing.left_out.insert((LeftOutReason::RepositoryAboveTree, b".git".into()));
                    let prefix = ByteString(prefix);
                    survey.within =
                        Some(SubtreeLocation { prefix, head, ignore_rules, is_as_committed: false });
                    tracked = tracked_in_tree;
                }
                survey.walk(&region, tracked)?;
            }
            None => survey.walk(&region, tracked)?,
        }
        survey.drop_directories_that_ignore_themselves();
        survey.listing.sort();
        survey.repositories.sort_by(|a, b| a.1.prefix.cmp(&b.1.prefix));
        linked::find_links(&mut survey.repositories);
        Ok(survey)
    }

    /// pytest and others write a `.gitignore` into their folder only when they create it. Restored empty, it would be ignored no more.
    fn drop_directories_that_ignore_themselves(&mut self) {
        let Listing { left_out, files, directories, .. } = &mut self.listing;
        let ignored = left_out
            .iter()
            .filter(|(why, path)| *why == LeftOutReason::Ignored && path.ends_with(b"/.gitignore"));
        let mut hollow = HashSet::<&[u8]>::from_iter(ignored.filter_map(|(_, path)| ancestors(path).next()));
        if hollow.is_empty() {
            return;
        }
        for parent in files.iter().chain(&*directories).filter_map(|entry| ancestors(&entry.path).next()) {
            hollow.remove(parent);
        }
        directories.retain(|directory| !hollow.contains(&directory.path[..]));
        // Named one by one, their entries would crowd out what else is missing.
        let hollow = HashSet::<Vec<u8>>::from_iter(hollow.into_iter().map(<[u8]>::to_vec));
        left_out.retain(|(why, path)| {
            *why != LeftOutReason::Ignored || !ancestors(path).any(|dir| hollow.contains(dir))
        });
        left_out.extend(hollow.iter().map(|dir| (LeftOutReason::Ignored, [dir, &b"/"[..]].concat())));
    }

    fn walk_top(&mut self, repository: Repository, store: &Store) -> Result<()> {
        let worktrees = linked::worktrees_of(&repository);
        let mut outermost = Vec::new();
        for dir in BTreeSet::from_iter(worktrees) {
            if self.is_session
                && !self.beside.iter().any(|other| dir.starts_with(other))
                && let Some(name) = beside::name_of(&repository.top, &dir)
                && is_path_allowed(path_to_bytes(&name))
                && let Ok(Some(worktree)) = Repository::open_work_tree(&dir)
            {
                outermost.push((worktree, [path_to_bytes(&name), b"/"].concat()));
                self.beside.push(dir);
            }
        }
        self.walk_repository(repository, Vec::new(), store)?;
        outermost.into_iter().try_for_each(|(worktree, prefix)| self.walk_repository(worktree, prefix, store))
    }

    fn walk_repository(&mut self, repository: Repository, prefix: Vec<u8>, store: &Store) -> Result<()> {
        let (state, tracked) = RepositoryState::read(&repository, &prefix, store)?;
        self.repositories.push((repository.clone(), state));
        self.walk(
            &Region {
                prefix,
                dir: repository.top.clone(),
                repository: Some(repository),
                store,
                outer_rules: None,
            },
            tracked,
        )
    }

    fn walk(&mut self, region: &Region<'_>, mut tracked: TrackedPaths) -> Result<()> {
        let prefix_len = region.prefix.len();
        if tracked.is_empty() {
            // Treat every file that is not ignored as tracked. Listing them once is quicker than asking git about each file.
            let not_ignored = region.git_query("ls-files -zo --exclude-standard").run()?;
            let names = split_at_nul(&not_ignored).filter(|name| !crate::is_cache(bytes_to_path(name)));
            tracked.extend(names.map(|name| (name.to_vec(), None)));
        }
        let mut tracked_dirs = HashSet::new();
        for name in tracked.keys() {
            // Insert the ancestors, nearest first. `all` stops at the first one that is already in the set.
            ancestors(name)
                .all(|parent| !tracked_dirs.contains(parent) && tracked_dirs.insert(parent.to_vec()));
        }
        let top =
            region.repository.as_ref().filter(|repository| self.is_session && repository.top == region.dir);
        for worktree in top.map(linked::worktrees_of).unwrap_or_default() {
            if let Ok(name) = worktree.strip_prefix(&region.dir).map(path_to_bytes) {
                tracked_dirs.extend(ancestors(name).chain([name]).map(<[u8]>::to_vec));
            } else if !worktree.starts_with(&self.listing.root)
                && !self.beside.iter().any(|dir| worktree.starts_with(dir))
            {
                self.listing
                    .left_out
                    .insert((LeftOutReason::WorktreeOutside, path_to_bytes(&worktree).into()));
            }
        }
        self.listing.prefetch(
            &tracked_dirs
                .iter()
                .map(|tracked_dir| [&region.prefix, &tracked_dir[..], b"/"].concat())
                .collect::<Vec<_>>(),
        );
        let carried = region.find_carried(&self.carry_patterns)?;
        self.named_by_carry.extend(carried.iter().map(|name| [&region.prefix[..], name].concat()));
        let mut unvisited = self.listing.read_children(&region.prefix);
        if region.repository.as_ref().is_some_and(|repository| repository.top == region.dir) {
            unvisited.retain(|entry| &entry.path[prefix_len..] != b".git");
        }
        // Each round first adds the tracked entries, and then asks git in one call which of the other entries are ignored.
        while !unvisited.is_empty() {
            let mut untracked = Vec::new();
            while let Some(mut entry) = unvisited.pop() {
                let name = &entry.path[prefix_len..];
                match tracked.remove(name) {
                    Some(committed) => {
                        // Keep HEAD's object id only if the store can use it: the entry must not be a submodule, and the id
                        // must come from the same hash function as the store's ids.
                        let id_length = region.store.format.id_hex_digits();
                        entry.committed =
                            committed.filter(|(kind, id)| *kind != SUBMODULE_MODE && id.len() == id_length);
                        self.add_entry(entry, &mut unvisited, region.store)?;
                    }
                    None if entry.kind == DIRECTORY && tracked_dirs.contains(name) => {
                        self.add_entry(entry, &mut unvisited, region.store)?
                    }
                    None => untracked.push(entry),
                }
            }
            let ignored = region.find_ignored(untracked.iter().map(|entry| &entry.path[prefix_len..]))?;
            for entry in untracked {
                if ignored.contains(&entry.path[prefix_len..]) {
                    if !carried.contains(&entry.path[prefix_len..])
                        && !personal::is_always_carried(&self.listing.root, &entry.path, self.is_session)
                    {
                        self.listing.left_out.insert((LeftOutReason::Ignored, entry.prefix()));
                        continue;
                    }
                    self.carried.insert(ByteString(entry.path.clone()));
                }
                self.add_entry(entry, &mut unvisited, region.store)?;
            }
        }
        Ok(())
    }

    /// Adds an entry to the listing, unless git forbids its name. A nested repository is walked at once. The children of any
    /// other directory are added to `unvisited`.
    fn add_entry(&mut self, entry: DiskEntry, unvisited: &mut Vec<DiskEntry>, store: &Store) -> Result<()> {
        if !is_path_allowed(&entry.path) {
            // `walk` skips the `.git` of a working repository, so a `.git` that gets here belongs to an unusable one.
            let reason = if entry.path.ends_with(b".git") {
                LeftOutReason::BrokenRepository
            } else {
                LeftOutReason::ForbiddenName
            };
            self.listing.left_out.insert((reason, entry.prefix()));
        } else if entry.kind == DIRECTORY {
            let dir = on_disk(&self.listing.root, &entry.path);
            // Skip the directory in which the checkpoints themselves are stored.
            if store.dir.parent() == Some(&dir) {
                return Ok(());
            }
            let prefetched = self.listing.prefetched.get(&entry.prefix());
            let is_plain = prefetched
                .is_some_and(|children| children.files.iter().all(|child| !child.path.ends_with(b"/.git")));
            match if is_plain { Ok(None) } else { Repository::open_work_tree(&dir) } {
                Ok(Some(nested)) => self.walk_repository(nested, entry.prefix(), store)?,
                Ok(None) | Err(Error::Git { .. }) => {
                    unvisited.extend(self.listing.read_children(&entry.prefix()))
                }
                Err(error) => return Err(error),
            }
            self.listing.directories.push(entry);
        } else {
            self.listing.files.push(entry);
        }
        Ok(())
    }
}

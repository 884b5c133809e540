//! Selects the files of a work tree that go into a checkpoint, and finds the git repositories in it. This file walks the tree
//! itself, since git reports no empty directories, permissions or files of nested repositories. The repository that contains a
//! file decides whether it is ignored. Ignored files are left out, except "carried" ones, which match `carry` in
//! `.stratavore.yaml`.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::error::{At, Error, Result};
use crate::git::{Git, bytes, join_thread, list, path, records};
use crate::index::{Index, Tracked};
use crate::manifest::{DIRECTORY, EXECUTABLE, FILE, LINK, Raw, SUBMODULE, Within};
use crate::place::{is_allowed, parents};
use crate::repository::Repository;
use crate::settings::{self, Settings};
use crate::state::State;
use crate::store::Store;

/// The most threads that read directories.
const READERS: usize = 4;
/// The fewest directories that are worth another thread.
const DIRECTORIES_EACH_MIN: usize = 64;

/// Why something is left out; the most surprising first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeftOutReason {
    Secret,
    Large,
    Unreadable,
    Name,
    Broken,
    Settings,
    Above,
    Special,
    Ignored,
}

impl LeftOutReason {
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Secret => "holds a secret",
            Self::Large => "over 50 MB",
            Self::Unreadable => "unreadable",
            Self::Name => "git refuses the name",
            Self::Broken => "no usable repository",
            Self::Settings => "invalid, so nothing is carried",
            Self::Above => "the repository lies above the tree",
            Self::Special => "no plain file",
            Self::Ignored => "ignored",
        }
    }
}

/// A file, link or directory on the disk.
pub(crate) struct DiskEntry {
    pub(crate) path: Vec<u8>,
    /// The git file mode, which gives the type.
    pub(crate) kind: u32,
    /// The permission bits.
    pub(crate) mode: u32,
    pub(crate) size: u64,
    /// A digest of path, times, inode and size, which changes with the content. `None` if the file was written so recently that
    /// the next write could get the same timestamp.
    pub(crate) stamp: Option<u64>,
    /// The git file mode and object id in HEAD.
    pub(crate) committed: Option<(u32, String)>,
    /// The object id. Empty until the file is hashed.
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
    began_ms: i64,
    /// Directories that were read before the walk reached them, by path. Each value has all the directory's children in `files`.
    ahead: HashMap<Vec<u8>, Self>,
}

impl Listing {
    fn new(root: &Path) -> Self {
        let began_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as i64);
        Self {
            root: root.into(),
            files: Vec::new(),
            directories: Vec::new(),
            left_out: BTreeSet::new(),
            began_ms,
            ahead: HashMap::new(),
        }
    }

    /// Lists these files and folders recursively, without applying ignore rules. An empty name means the root.
    pub(crate) fn of<'a>(root: &Path, names: impl IntoIterator<Item = &'a Path>) -> Self {
        let (mut listing, mut open) = (Self::new(root), Vec::new());
        for name in names {
            let name: PathBuf = name.components().filter(|part| *part != Component::CurDir).collect();
            if name.as_os_str().is_empty() {
                open.extend(listing.children(b""));
            } else if let Ok(metadata) = root.join(&name).symlink_metadata() {
                open.extend(listing.describe(bytes(&name).into(), &metadata));
            }
        }
        while let Some(found) = open.pop() {
            if !is_allowed(&found.path) {
                listing.left_out.insert((LeftOutReason::Name, found.path));
            } else if found.kind == DIRECTORY {
                open.extend(listing.children(&found.prefix()));
                listing.directories.push(found);
            } else {
                listing.files.push(found);
            }
        }
        listing.sort();
        listing
    }

    fn sort(&mut self) {
        self.files.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        self.files.dedup_by(|a, b| a.path == b.path);
    }

    /// Reads these directories on several threads, since in a large tree that is the slowest step.
    fn read_ahead(&mut self, prefixes: &[Vec<u8>]) {
        let root = &self.root;
        let one = |prefix: &Vec<u8>| {
            let mut listing = Self::new(root);
            listing.files = listing.children(prefix);
            (prefix.clone(), listing)
        };
        std::thread::scope(|scope| {
            let parts = prefixes.chunks(prefixes.len().div_ceil(READERS).max(DIRECTORIES_EACH_MIN));
            let threads: Vec<_> =
                parts.map(|part| scope.spawn(move || part.iter().map(one).collect::<Vec<_>>())).collect();
            self.ahead.extend(threads.into_iter().flat_map(join_thread));
        });
    }

    fn children(&mut self, prefix: &[u8]) -> Vec<DiskEntry> {
        if let Some(read) = self.ahead.remove(prefix) {
            self.left_out.extend(read.left_out);
            return read.files;
        }
        let mut children = Vec::new();
        let result = fs::read_dir(self.root.join(path(prefix))).and_then(|entries| {
            for entry in entries {
                let entry = entry?;
                match entry.metadata() {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    other => children
                        .extend(self.describe([prefix, entry.file_name().as_bytes()].concat(), &other?)),
                }
            }
            Ok(())
        });
        if result.is_err_and(|error| error.kind() != ErrorKind::NotFound) {
            self.left_out.insert((LeftOutReason::Unreadable, prefix.into()));
        }
        children
    }

    fn describe(&mut self, path: Vec<u8>, it: &Metadata) -> Option<DiskEntry> {
        let kind = match it.mode() & 0o170_000 {
            0o100_000 if it.mode() & 0o100 == 0 => FILE,
            0o100_000 => EXECUTABLE,
            kind @ (DIRECTORY | LINK) => kind,
            _ => {
                self.left_out.insert((LeftOutReason::Special, path));
                return None;
            }
        };
        let tick_ms = if it.ctime_nsec() == 0 { 2100 } else { 50 };
        let is_old_enough =
            it.ctime().saturating_mul(1000) < self.began_ms - tick_ms - it.ctime_nsec() / 1_000_000;
        let times = [it.ctime(), it.ctime_nsec(), it.mtime(), it.mtime_nsec()];
        let stamp = is_old_enough.then(|| digest((&path, times, [it.ino(), it.len()])));
        Some(DiskEntry {
            path,
            kind,
            mode: it.mode() & 0o777,
            size: it.len(),
            stamp,
            committed: None,
            id: String::new(),
        })
    }
}

impl DiskEntry {
    fn prefix(&self) -> Vec<u8> {
        [&self.path[..], if self.kind == DIRECTORY { b"/" } else { b"" }].concat()
    }
}

/// A work tree and the repositories in it.
pub(crate) struct Survey {
    pub(crate) listing: Listing,
    pub(crate) repositories: Vec<(Repository, State)>,
    pub(crate) carried: BTreeSet<Raw>,
    pub(crate) within: Option<Within>,
    carry: Vec<String>,
}

/// The part of the tree that belongs to one repository, or to none.
struct Region<'a> {
    prefix: Vec<u8>,
    dir: PathBuf,
    repository: Option<Repository>,
    store: &'a Store,
}

impl Region<'_> {
    fn query(&self, words: &str) -> Git {
        let (git_dir, top) =
            self.repository.as_ref().map_or((&self.store.dir, &self.dir), |it| (&it.git_dir, &it.top));
        // These queries do not need the index, so git is pointed at one that does not exist.
        let git = Git::new(&self.dir, words).env("GIT_INDEX_FILE", self.store.scratch.join("no-index"));
        git.with_user_config().with_short_timeout().env("GIT_DIR", git_dir).env("GIT_WORK_TREE", top)
    }

    fn ignored<'a>(&self, names: impl Iterator<Item = &'a [u8]>) -> Result<HashSet<Vec<u8>>> {
        // The leading `./` keeps git from reading a name that starts with a colon as pathspec magic.
        let input = list(names.map(|name| [b"./", name].concat()), 0);
        if input.is_empty() {
            return Ok(HashSet::new());
        }
        let output = self.query("check-ignore --no-index -z --stdin").accept(1).feed(&input)?;
        Ok(records(&output).filter_map(|name| name.get(2..)).map(<[u8]>::to_vec).collect())
    }

    /// The files that match the `carry` patterns, and their ancestor directories.
    fn carried(&self, patterns: &[String]) -> Result<HashSet<Vec<u8>>> {
        let here = |pattern: &String| {
            let pattern = pattern.trim_start_matches("./").as_bytes();
            let rest =
                if pattern.starts_with(b"**/") { pattern } else { pattern.strip_prefix(&self.prefix[..])? };
            Some(path(&[b":(glob)", rest].concat()).to_owned())
        };
        let patterns: Vec<_> = patterns.iter().filter_map(here).collect();
        let output = if patterns.is_empty() {
            Vec::new()
        } else {
            self.query("ls-files -zo --").args(patterns).run()?
        };
        Ok(records(&output).flat_map(|name| parents(name).chain([name])).map(<[u8]>::to_vec).collect())
    }
}

impl Survey {
    /// `tree` must be a canonical path, and `around` the repository that contains it. Without a repository, the files in
    /// `tracked` are never treated as ignored.
    pub(crate) fn of(
        tree: &Path,
        around: Option<Repository>,
        mut tracked: Tracked,
        store: &Store,
    ) -> Result<Self> {
        fs::read_dir(tree).at(tree)?;
        let mut listing = Listing::new(tree);
        let carry = Settings::read(tree).map(|settings| settings.carry).unwrap_or_else(|_| {
            listing.left_out.insert((LeftOutReason::Settings, settings::NAME.into()));
            Vec::new()
        });
        let mut survey =
            Self { listing, repositories: Vec::new(), carried: BTreeSet::new(), within: None, carry };
        let mut region = Region { prefix: Vec::new(), dir: tree.into(), repository: None, store };
        match around {
            Some(bare) if bare.git_dir == tree => return Err(Error::Bare { path: tree.into() }),
            Some(repository) if repository.top == tree => survey.enter(repository, Vec::new(), store)?,
            Some(above) => {
                let (prefix, head) = (above.prefix(tree), above.resolve("HEAD")?);
                let all = Index::read(&above, head.as_deref(), store)?.1.into_iter();
                let ours: Tracked =
                    all.filter_map(|(name, it)| Some((name.strip_prefix(&prefix[..])?.into(), it))).collect();
                let whole =
                    Region { prefix: Vec::new(), dir: above.top.clone(), repository: Some(above), store };
                // A tree that the repository ignores, as a dotfiles repository does, is not part of that repository.
                if !ours.is_empty() || whole.ignored(parents(&prefix).take(1))?.is_empty() {
                    region.repository = whole.repository;
                }
                if !ours.is_empty() {
                    survey.listing.left_out.insert((LeftOutReason::Above, b".git".into()));
                    survey.within = Some(Within { prefix: Raw(prefix), head });
                    tracked = ours;
                }
                survey.walk(&region, tracked)?;
            }
            None => survey.walk(&region, tracked)?,
        }
        survey.listing.sort();
        survey.repositories.sort_by(|a, b| a.1.prefix.cmp(&b.1.prefix));
        Ok(survey)
    }

    fn enter(&mut self, repository: Repository, prefix: Vec<u8>, store: &Store) -> Result<()> {
        let (state, tracked) = State::read(&repository, &prefix, store)?;
        self.repositories.push((repository.clone(), state));
        self.walk(
            &Region { prefix, dir: repository.top.clone(), repository: Some(repository), store },
            tracked,
        )
    }

    fn walk(&mut self, region: &Region<'_>, mut tracked: Tracked) -> Result<()> {
        let skip = region.prefix.len();
        if tracked.is_empty() {
            // One listing is quicker than asking git about each file.
            let all = region.query("ls-files -zo --exclude-standard").run()?;
            tracked.extend(records(&all).map(|name| (name.to_vec(), None)));
        }
        let mut tracked_dirs = HashSet::new();
        for name in tracked.keys() {
            parents(name)
                .all(|parent| !tracked_dirs.contains(parent) && tracked_dirs.insert(parent.to_vec()));
        }
        self.listing.read_ahead(
            &tracked_dirs
                .iter()
                .map(|tracked_dir| [&region.prefix, &tracked_dir[..], b"/"].concat())
                .collect::<Vec<_>>(),
        );
        let carried = region.carried(&self.carry)?;
        let mut open = self.listing.children(&region.prefix);
        if region.repository.as_ref().is_some_and(|repository| repository.top == region.dir) {
            open.retain(|found| &found.path[skip..] != b".git");
        }
        while !open.is_empty() {
            let mut untracked = Vec::new();
            while let Some(mut found) = open.pop() {
                let name = &found.path[skip..];
                match tracked.remove(name) {
                    Some(committed) => {
                        let digits = region.store.format.digits();
                        found.committed =
                            committed.filter(|(kind, id)| *kind != SUBMODULE && id.len() == digits);
                        self.accept(found, &mut open, region.store)?;
                    }
                    None if found.kind == DIRECTORY && tracked_dirs.contains(name) => {
                        self.accept(found, &mut open, region.store)?
                    }
                    None => untracked.push(found),
                }
            }
            let ignored = region.ignored(untracked.iter().map(|found| &found.path[skip..]))?;
            for found in untracked {
                if ignored.contains(&found.path[skip..]) {
                    if !carried.contains(&found.path[skip..]) {
                        self.listing.left_out.insert((LeftOutReason::Ignored, found.prefix()));
                        continue;
                    }
                    self.carried.insert(Raw(found.path.clone()));
                }
                self.accept(found, &mut open, region.store)?;
            }
        }
        Ok(())
    }

    fn accept(&mut self, found: DiskEntry, open: &mut Vec<DiskEntry>, store: &Store) -> Result<()> {
        if !is_allowed(&found.path) {
            let why = if found.path.ends_with(b".git") { LeftOutReason::Broken } else { LeftOutReason::Name };
            self.listing.left_out.insert((why, found.prefix()));
        } else if found.kind == DIRECTORY {
            let dir = self.listing.root.join(path(&found.path));
            if store.dir.parent() == Some(&dir) {
                return Ok(());
            }
            match Repository::at(&dir) {
                Ok(Some(nested)) => self.enter(nested, found.prefix(), store)?,
                Ok(None) | Err(Error::Git { .. }) => open.extend(self.listing.children(&found.prefix())),
                Err(error) => return Err(error),
            }
            self.listing.directories.push(found);
        } else {
            self.listing.files.push(found);
        }
        Ok(())
    }
}

//! Keeps the times of a tree's files right for what was built from another copy of the tree.
//!
//! `make`, cargo and ninja build again what is older than its sources. So a file or directory with the content that the build has seen must
//! be no newer than it was then, and any other must be newer than the build. This needs no git, which a container can lack.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use sha2::Digest;

use crate::checkout::{modified, set_modified};
use crate::error::{Result, WithPath};
use crate::git::{bytes_to_path, lossy_string, path_to_bytes, to_hex};
use crate::parallel;
use crate::repository::read_regular_file;
use crate::stat_cache::{IndexFile, Stat};
use crate::store::Format;
use crate::survey::digest;

#[derive(Debug)]
struct Source {
    /// That of a directory ends with a slash, or is empty.
    path: Vec<u8>,
    stat: Stat,
    modified: Duration,
    is_executable: bool,
    /// A file's blob id, or a hash of a directory's names. `None` if it is unreadable.
    id: Option<String>,
}

impl Source {
    fn new(path: Vec<u8>, found: &fs::Metadata) -> Self {
        Self {
            path,
            stat: Stat::of(found),
            modified: modified(found),
            is_executable: found.mode() & 0o100 != 0,
            id: None,
        }
    }

    fn is_directory(&self) -> bool {
        self.path.is_empty() || self.path.ends_with(b"/")
    }

    /// The size tells apart what git converts to the same blob, such as a file of Git LFS and its pointer.
    fn key(&self) -> Option<u64> {
        let size = (!self.is_directory()).then(|| self.stat.size());
        Some(digest((&self.path, self.id.as_ref()?, size, self.is_executable)))
    }
}

/// The files and directories of a tree with their contents, without git's own.
#[derive(Debug)]
pub struct Sources {
    root: PathBuf,
    /// Sorted by path.
    all: Vec<Source>,
    /// The prefixes of the repositories.
    repositories: Vec<Vec<u8>>,
}

impl Sources {
    /// Reads only the files for which no git index vouches. It enters none of the `skipped` directories.
    pub fn read(root: &Path, skipped: &[PathBuf]) -> Result<Self> {
        let mut sources = Self { root: root.into(), all: Vec::new(), repositories: Vec::new() };
        let mut level = vec![Source::new(Vec::new(), &root.metadata().with_path(root)?)];
        while !level.is_empty() {
            let listed = parallel::map_chunks(&level, 16, &|_| (), |dirs| {
                Ok(dirs.iter().map(|dir| children(root, &dir.path)).collect())
            })?;
            for (mut dir, children) in std::mem::take(&mut level).into_iter().zip(listed) {
                let mut names = 0;
                for child in children {
                    if child.path[dir.path.len()..] == *b".git/" {
                        sources.repositories.push(dir.path.clone());
                    } else if !child.is_directory() {
                        names ^= digest(&child.path);
                        sources.all.push(child);
                    } else if !skipped.contains(&root.join(bytes_to_path(&child.path))) {
                        names ^= digest(&child.path);
                        level.push(child);
                    }
                }
                dir.id = Some(names.to_string());
                sources.all.push(dir);
            }
        }
        sources.all.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        sources.identify();
        Ok(sources)
    }

    fn identify(&mut self) {
        for (prefix, index) in self.indexes() {
            index.for_each(|entry| {
                if let Some(at) = self.position(&[&prefix, entry.path].concat())
                    && entry.is_current(&self.all[at].stat)
                {
                    self.all[at].id = Some(entry.id());
                }
            });
        }
        let hash = match format_of(&self.root.join(".git")) {
            Format::Sha1 => blob_id::<sha1::Sha1>,
            Format::Sha256 => blob_id::<sha2::Sha256>,
        };
        for source in self.all.iter_mut().filter(|source| source.id.is_none()) {
            source.id = hash(&self.root.join(bytes_to_path(&source.path))).ok();
        }
    }

    fn indexes(&self) -> Vec<(Vec<u8>, IndexFile)> {
        let read = |prefix: &Vec<u8>| {
            let git_dir = self.root.join(bytes_to_path(prefix)).join(".git");
            Some((prefix.clone(), IndexFile::read(&git_dir, format_of(&git_dir))?))
        };
        self.repositories.iter().filter_map(read).collect()
    }

    fn position(&self, path: &[u8]) -> Option<usize> {
        self.all.binary_search_by(|source| source.path[..].cmp(path)).ok()
    }

    /// The same for equal files at this relative path.
    #[must_use]
    pub fn fingerprint(&self, file: &Path) -> Option<String> {
        let source = &self.all[self.position(path_to_bytes(file))?];
        Some(format!("{} {} {}", source.id.as_ref()?, source.stat.size(), u8::from(source.is_executable)))
    }

    /// What a build records for [`Self::align_times`].
    #[must_use]
    pub fn times(&self) -> Vec<u8> {
        let pairs =
            self.all.iter().filter_map(|source| Some([source.key()?, source.modified.as_nanos() as u64]));
        pairs.flatten().flat_map(u64::to_le_bytes).collect()
    }

    /// Sets the times for a build that has recorded `times`, and has left its `results` in a directory laid out like the tree. No other
    /// process may use the tree.
    pub fn align_times(&self, times: &[u8], results: &Path) -> Result<()> {
        let numbers = Vec::from_iter(times.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let recorded: HashMap<_, _> =
            numbers.as_chunks().0.iter().map(|&[key, time]| (key, Duration::from_nanos(time))).collect();
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        // An interrupted start can have copied some.
        let is_result = |source: &Source| {
            let [result, own] = [results, &self.root].map(|dir| dir.join(bytes_to_path(&source.path)));
            result
                .symlink_metadata()
                .is_ok_and(|found| found.is_file() && modified(&found) == source.modified)
                && crate::file_hash(&result).ok() == crate::file_hash(&own).ok()
        };
        // Cargo runs a build script again if the newest time in its package is another, even an earlier one.
        let packages =
            Vec::from_iter(self.all.iter().filter_map(|source| source.path.strip_suffix(b"build.rs")));
        let is_wrong = |source: &Source, then: Duration| {
            source.modified > then
                || (source.modified < then && packages.iter().any(|dir| source.path.starts_with(dir)))
        };
        let changes = Vec::from_iter(self.all.iter().filter_map(|source| {
            match source.key().and_then(|key| recorded.get(&key)) {
                Some(then) => is_wrong(source, *then).then_some((source, *then)),
                None => (!is_result(source)).then_some((source, now)),
            }
        }));
        let stats = parallel::map_chunks(&changes, 1000, &|_| (), |changes| {
            let set = |(source, time): &(&Source, Duration)| {
                let path = self.root.join(bytes_to_path(&source.path));
                set_modified(&path, *time)
                    .and_then(|()| path.symlink_metadata())
                    .map(|found| Stat::of(&found))
                    .with_path(&path)
            };
            changes.iter().map(set).collect()
        })?;
        let changed: HashMap<_, _> = changes
            .iter()
            .zip(stats)
            .map(|((source, _), after)| (&source.path, (source.stat, after)))
            .collect();
        self.indexes().into_iter().try_for_each(|(prefix, index)| {
            index.record(|entry| {
                let (before, after) = changed.get(&[&prefix, entry.path].concat())?;
                entry.is_current(before).then_some(*after)
            })
        })
    }
}

fn children(root: &Path, prefix: &[u8]) -> Vec<Source> {
    let describe = |entry: fs::DirEntry| {
        let found =
            entry.metadata().ok().filter(|found| found.is_file() || found.is_dir() || found.is_symlink())?;
        Some(Source::new(
            [prefix, entry.file_name().as_bytes(), if found.is_dir() { b"/" } else { b"" }].concat(),
            &found,
        ))
    };
    root.join(bytes_to_path(prefix)).read_dir().into_iter().flatten().flatten().filter_map(describe).collect()
}

fn format_of(git_dir: &Path) -> Format {
    let config = lossy_string(&read_regular_file(&git_dir.join("config")).unwrap_or_default());
    if config.contains("objectformat = sha256") { Format::Sha256 } else { Format::Sha1 }
}

fn blob_id<Hash: Digest>(path: &Path) -> io::Result<String> {
    let mut hash = Hash::new_with_prefix(format!("blob {}\0", path.symlink_metadata()?.len()));
    if let Ok(target) = path.read_link() {
        hash.update(path_to_bytes(&target));
    } else {
        let mut file = File::open(path)?;
        let mut buffer = [0; 1 << 15];
        while let count @ 1.. = file.read(&mut buffer)? {
            hash.update(&buffer[..count]);
        }
    }
    Ok(to_hex(&hash.finalize()))
}

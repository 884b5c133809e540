//! Stores the files of a work tree as git blobs while a checkpoint is taken. Files are stored byte for byte: no git
//! filter or attribute is applied. The objects go into a [`Store`], a private git directory separate from the user's
//! repository. Object ids (hashes) are cached between checkpoints. Uncommitted content that contains a secret is left out of
//! the checkpoint.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

use crate::beside::on_disk;
use crate::error::{Result, WithPath};
use crate::git::{bytes_to_path, join_terminated, lossy_string, path_to_bytes, quote_for_git};
use crate::manifest::LINK;
use crate::repository::Repository;
use crate::secrets::Secrets;
use crate::store::{Store, list_tree_files};
use crate::survey::{DiskEntry, LeftOutReason, Listing};
use crate::{Progress, ProgressReport};

/// The name of the file, in the store's directory, that caches object ids.
pub(crate) const HASH_CACHE: &str = "hashes";

/// Computes the object ids of files, and stores the objects that are new.
pub(crate) struct Hasher<'a> {
    store: &'a Store,
    secrets: &'a Secrets,
    progress: Progress<'a>,
    /// The object ids from the cache file. The map's key is a file's stamp: a digest of its path, times, inode and size.
    cached_ids: HashMap<u64, String>,
    /// The new content of the cache file.
    new_cache: Vec<u8>,
    /// The ids of the blobs that the checkpoint already contains as git-lfs objects. The limit on file size does not apply to
    /// them.
    pub(crate) lfs_blob_ids: HashSet<String>,
    /// The work tree of a checkpoint that the cluster has. Leaving out a file that it has unchanged would hide no secret.
    pub(crate) stored_tree: Option<&'a str>,
    /// The repositories whose indexes know the tracked files, each with its prefix.
    pub(crate) repositories: Vec<(Repository, Vec<u8>)>,
}

/// The result of sending one file to `git fast-import`.
enum ImportOutcome {
    Stored,
    /// The file became shorter while it was being read.
    Shrunk,
    Vanished,
    LeftOut(LeftOutReason),
}

impl<'a> Hasher<'a> {
    pub(crate) fn new(store: &'a Store, secrets: &'a Secrets, progress: Progress<'a>) -> Self {
        let file = fs::read(store.dir.join(HASH_CACHE)).unwrap_or_default();
        let record_size = 8 + store.format.id_hex_digits();
        let mut cached_ids = HashMap::with_capacity(file.len() / record_size);
        let records = file.chunks_exact(record_size).filter_map(<[u8]>::split_first_chunk);
        cached_ids.extend(records.map(|(key, id)| (u64::from_le_bytes(*key), lossy_string(id))));
        Self {
            store,
            secrets,
            progress,
            cached_ids,
            new_cache: Vec::new(),
            lfs_blob_ids: HashSet::new(),
            stored_tree: None,
            repositories: Vec::new(),
        }
    }

    pub(crate) fn save_cache(self) -> Result<()> {
        // The old cache is removed first, because `write` replaces a file by renaming, and ext4 does a slow flush when a rename
        // overwrites a file. The flush is not needed: losing the cache in a crash only costs time.
        fs::remove_file(self.store.dir.join(HASH_CACHE)).ok();
        self.store.write(HASH_CACHE, &self.new_cache)
    }

    /// Whether the file is unchanged since an earlier checkpoint read it. Ask before [`Self::store_files`].
    pub(crate) fn knows(&self, file: &DiskEntry) -> bool {
        file.stamp.is_some_and(|stamp| self.cached_ids.contains_key(&stamp))
    }

    fn add_to_cache(&mut self, key: Option<u64>, id: &str) {
        if let Some(key) = key.filter(|_| id.len() == self.store.format.id_hex_digits()) {
            self.new_cache.extend_from_slice(&key.to_le_bytes());
            self.new_cache.extend_from_slice(id.as_bytes());
        }
    }

    /// Sets each file's object id, and stores new content. If a file is too large, is unreadable or contains a secret, it is
    /// recorded as left out. It then gets the id of its committed content or, if it has none, is removed from `listing.files`.
    pub(crate) fn store_files(&mut self, listing: &mut Listing, file_bytes_max: u64) -> Result<()> {
        // An empty id means that the file's content has not been hashed yet.
        for file in &mut listing.files {
            file.id = file.stamp.and_then(|stamp| self.cached_ids.remove(&stamp)).unwrap_or_default();
        }
        for (repository, prefix) in &self.repositories {
            crate::unchanged::identify(self.store, repository, prefix, &mut listing.files)?;
        }
        let uncached = listing.files.iter_mut().filter(|file| file.id.is_empty() && file.kind != LINK);
        // `committed` holds a tracked file's git mode and object id in HEAD.
        let mut tracked: Vec<_> = uncached.filter(|file| file.committed.is_some()).collect();
        self.hash_without_storing(&listing.root, &mut tracked)?;
        // Clear the ids of the tracked files that have changed, so that `import` stores them below. A file that is too large is
        // not stored, so it keeps its id.
        for file in
            tracked.into_iter().filter(|file| file.size <= file_bytes_max && !self.is_already_stored(file))
        {
            file.id.clear();
        }
        let (mut to_import, mut left_out) = (Vec::new(), Vec::new());
        for file in &mut listing.files {
            self.add_to_cache(file.stamp, &file.id);
            if file.size > file_bytes_max && !self.is_already_stored(file) {
                left_out.push((LeftOutReason::TooLarge, file));
            } else if file.id.is_empty() {
                to_import.push(file);
            }
        }
        let outcomes = self.import(&listing.root, &mut to_import, file_bytes_max)?;
        let mut stored_ids = None;
        for (file, outcome) in to_import.into_iter().zip(outcomes) {
            match outcome {
                ImportOutcome::Stored => self.add_to_cache(file.stamp, &file.id),
                ImportOutcome::LeftOut(LeftOutReason::Secret)
                    if stored_ids.get_or_insert_with(|| self.stored_ids()).get(&file.path)
                        == Some(&file.id) =>
                {
                    self.add_to_cache(file.stamp, &file.id)
                }
                ImportOutcome::Vanished => file.id.clear(),
                ImportOutcome::Shrunk => left_out.push((LeftOutReason::Unreadable, file)),
                ImportOutcome::LeftOut(reason) => left_out.push((reason, file)),
            }
        }
        for (reason, file) in left_out {
            listing.left_out.insert((reason, file.path.clone()));
            // `kind` is the git mode. A file that was never committed gets an empty id, and is removed below.
            (file.kind, file.id) = file.committed.take().unwrap_or_default();
        }
        listing.files.retain(|file| !file.id.is_empty());
        Ok(())
    }

    /// The object ids of the files in `stored_tree`, by path. Empty if this machine lacks that tree.
    fn stored_ids(&self) -> HashMap<Vec<u8>, String> {
        let files = self.stored_tree.and_then(|tree| list_tree_files(self.store.git("ls-tree"), tree).ok());
        files.into_iter().flatten().map(|file| (file.path, file.id)).collect()
    }

    /// Whether the file's content needs no storing, because it is committed or is a git-lfs object.
    fn is_already_stored(&self, file: &DiskEntry) -> bool {
        file.committed.as_ref().is_some_and(|(_, id)| *id == file.id) || self.lfs_blob_ids.contains(&file.id)
    }

    /// Sets the object ids of these tracked files. Nothing is stored, since most of them still have their committed content.
    fn hash_without_storing(&self, root: &Path, files: &mut [&mut DiskEntry]) -> Result<()> {
        let (mut done, mut batch_size) = (0, files.len());
        while done < files.len() {
            let (start, end) = (done, files.len().min(done + batch_size));
            let names =
                files[start..end].iter().map(|file| quote_for_git(path_to_bytes(&on_disk(root, &file.path))));
            let input = join_terminated(names, b'\n');
            // Git exits with code 128 when it cannot read a file. That case is handled below.
            self.store.git("hash-object --no-filters --stdin-paths").accept_exit_code(128).run_streaming(
                &input,
                |output| {
                    for line in output.lines().take(end - start) {
                        files[done].id = line.with_path(root)?;
                        done += 1;
                        report_progress(self.progress, "reading files", done, files.len());
                    }
                    Ok(())
                },
            )?;
            if done < end {
                // Git stopped at a file that has vanished. The files after it might have vanished too, and restarting git for
                // each would be slow. So skip 256 files, which `import` will handle, and continue in smaller batches.
                (done, batch_size) = (end.min(done + 256), 256);
            }
        }
        Ok(())
    }

    /// Stores the files. This process reads them and pipes them to git, so that the bytes searched for secrets are exactly the
    /// bytes stored.
    fn import(
        &self,
        root: &Path,
        files: &mut [&mut DiskEntry],
        file_bytes_max: u64,
    ) -> Result<Vec<ImportOutcome>> {
        if files.is_empty() {
            return Ok(Vec::new());
        }
        // Each blob is sent with a number, its mark. Git writes the object id for each mark to this file.
        let marks_file = self.store.create_temporary_file(b"")?;
        let option = [b"--export-marks=", path_to_bytes(&marks_file)].concat();
        let git = self.store.git("fast-import --quiet --depth=0").with_config("core.fsync", "none");
        let outcomes = git.args([bytes_to_path(&option)]).interact(|input, _| {
            let mut outcomes = Vec::new();
            for (file, mark) in files.iter().zip(1..) {
                // A file that shrinks while it is read is sent again, up to three times in all.
                let mut tries = (0..3).map(|_| self.send_blob(root, file, mark, file_bytes_max, input));
                outcomes.push(
                    tries
                        .find(|outcome| !matches!(outcome, Ok(ImportOutcome::Shrunk)))
                        .unwrap_or(Ok(ImportOutcome::Shrunk))?,
                );
                report_progress(self.progress, "storing files", mark, files.len());
            }
            Ok(outcomes)
        })?;
        for (mark, id) in fs::read_to_string(&marks_file)
            .with_path(&marks_file)?
            .lines()
            .filter_map(|line| line.split_once(' '))
        {
            let index =
                mark.trim_start_matches(':').parse::<usize>().ok().and_then(|mark| mark.checked_sub(1));
            if let Some(file) = index.and_then(|index| files.get_mut(index)) {
                file.id = id.into();
            }
        }
        Ok(outcomes)
    }

    fn send_blob(
        &self,
        root: &Path,
        file: &DiskEntry,
        mark: usize,
        file_bytes_max: u64,
        to: &mut dyn Write,
    ) -> io::Result<ImportOutcome> {
        let (size, content) = match open_content(root, file) {
            Ok((size, _)) if size > file_bytes_max => {
                return Ok(ImportOutcome::LeftOut(LeftOutReason::TooLarge));
            }
            Ok(opened) => opened,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(ImportOutcome::Vanished);
            }
            Err(_) => return Ok(ImportOutcome::LeftOut(LeftOutReason::Unreadable)),
        };
        write!(to, "blob\nmark :{mark}\ndata {size}\n")?;
        let (copied, has_secret) = self.secrets.copy_and_scan(&mut content.take(size), to)?;
        // Git expects `size` bytes and a newline, so a file that has shrunk is padded.
        io::copy(&mut io::repeat(b'\n').take(size - copied + 1), to)?;
        Ok(match (has_secret, copied < size) {
            (true, _) => ImportOutcome::LeftOut(LeftOutReason::Secret),
            (_, true) => ImportOutcome::Shrunk,
            _ => ImportOutcome::Stored,
        })
    }
}

/// Opens a file and returns its size and content. A symlink's content is its target. The call follows no symlink and never
/// blocks, since the file might have been replaced by a symlink or a pipe after it was listed.
pub(crate) fn open_content(root: &Path, file: &DiskEntry) -> io::Result<(u64, Box<dyn Read>)> {
    let full_path = on_disk(root, &file.path);
    if file.kind == LINK {
        let target = path_to_bytes(&fs::read_link(full_path)?).to_vec();
        return Ok((target.len() as u64, Box::new(io::Cursor::new(target))));
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let opened = File::from(rustix::fs::open(full_path, flags, Mode::empty())?);
    Ok((opened.metadata()?.len(), Box::new(opened)))
}

/// Calls `progress` for only some values of `done`, so that there are at most about 200 calls as `done` counts up to `total`.
pub(crate) fn report_progress(progress: Progress<'_>, what: &'static str, done: usize, total: usize) {
    if done == total || done.is_multiple_of(total / 200 + 1) {
        progress(ProgressReport { what, done: done as u64, total: total as u64 });
    }
}

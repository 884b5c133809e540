//! Stores the files of a work tree as git blobs and trees while a checkpoint is taken. Files are stored byte for byte: no git
//! filter or attribute is applied. The objects go into a [`Store`], a private git directory apart from the user's repository.
//! Hashes are cached between checkpoints, and uncommitted files that contain a secret are left out.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

use crate::error::{At, Result};
use crate::git::{bytes, cut, list, path, quoted, text};
use crate::manifest::{DIRECTORY, LINK};
use crate::store::{Entry, Store};
use crate::survey::{DiskEntry, LeftOutReason, Listing, digest};
use crate::{Progress, Step};

/// The name of the file, in the store's directory, that caches hashes.
pub(crate) const HASH_CACHE: &str = "hashes";

/// Values that must not be stored.
pub(crate) struct Secrets<'a>(Vec<&'a str>);

impl<'a> Secrets<'a> {
    /// Ignores values under 8 bytes: one like `1` or `true` would match a great many files.
    pub(crate) fn new(values: &'a [String]) -> Self {
        Self(values.iter().map(|value| value.trim()).filter(|value| value.len() >= 8).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn occur_in(&self, content: &[u8]) -> bool {
        !self.is_empty() && {
            let content = String::from_utf8_lossy(content);
            self.0.iter().any(|secret| content.contains(secret))
        }
    }

    /// Replaces each secret in `content` with `[secret]`.
    pub(crate) fn redact(&self, content: &[u8]) -> Vec<u8> {
        self.0.iter().fold(text(content), |content, secret| content.replace(secret, "[secret]")).into()
    }

    /// Copies as much as it can read; returns the byte count, and whether the data contained a secret.
    pub(crate) fn copy(&self, from: &mut dyn Read, to: &mut dyn Write) -> io::Result<(u64, bool)> {
        let overlap = self.0.iter().map(|secret| secret.len()).max().unwrap_or(0);
        let (mut window, mut copied, mut seen) = (Vec::with_capacity(8192), 0, false);
        while let Ok(count @ 1..) = from.take(1 << 16).read_to_end(&mut window) {
            to.write_all(&window[window.len() - count..])?;
            copied += count as u64;
            seen = seen || self.occur_in(&window);
            window.drain(..window.len().saturating_sub(overlap));
        }
        Ok((copied, seen))
    }
}

pub(crate) struct Hasher<'a> {
    store: &'a Store,
    secrets: &'a Secrets<'a>,
    progress: Progress<'a>,
    /// The cached object ids. The key is a file's stamp (a digest of its path, times, inode and size) or the digest of a tree's
    /// listing.
    remembered: HashMap<u64, String>,
    /// The new content of the cache file.
    next: Vec<u8>,
    /// Blobs that the checkpoint already contains as git-lfs objects. The size limit does not apply to them.
    pub(crate) lfs: HashSet<String>,
}

/// The result of sending one file to `git fast-import`.
enum ImportOutcome {
    Whole,
    Shrunk,
    Gone,
    Refused(LeftOutReason),
}

impl<'a> Hasher<'a> {
    pub(crate) fn new(store: &'a Store, secrets: &'a Secrets<'a>, progress: Progress<'a>) -> Self {
        let file = fs::read(store.dir.join(HASH_CACHE)).unwrap_or_default();
        let size = 8 + store.format.digits();
        let mut remembered = HashMap::with_capacity(file.len() / size);
        let records = file.chunks_exact(size).filter_map(<[u8]>::split_first_chunk);
        remembered.extend(records.map(|(key, id)| (u64::from_le_bytes(*key), text(id))));
        Self { store, secrets, progress, remembered, next: Vec::new(), lfs: HashSet::new() }
    }

    pub(crate) fn save(self) -> Result<()> {
        // The old cache is removed first, because ext4 flushes a file at once when it is renamed over another. Losing the cache
        // only costs time.
        fs::remove_file(self.store.dir.join(HASH_CACHE)).ok();
        self.store.write(HASH_CACHE, &self.next)
    }

    fn remember(&mut self, key: Option<u64>, id: &str) {
        if let Some(key) = key.filter(|_| id.len() == self.store.format.digits()) {
            self.next.extend_from_slice(&key.to_le_bytes());
            self.next.extend_from_slice(id.as_bytes());
        }
    }

    /// Sets each file's hash. A rejected file gets the hash of its committed content, or is removed from the listing.
    pub(crate) fn files(&mut self, listing: &mut Listing, limit: u64) -> Result<()> {
        for file in &mut listing.files {
            file.id = file.stamp.and_then(|stamp| self.remembered.remove(&stamp)).unwrap_or_default();
        }
        let unknown = listing.files.iter_mut().filter(|file| file.id.is_empty() && file.kind != LINK);
        let mut tracked: Vec<_> = unknown.filter(|file| file.committed.is_some()).collect();
        self.compare(&listing.root, &mut tracked)?;
        for file in tracked.into_iter().filter(|file| file.size <= limit && !self.is_stored(file)) {
            file.id.clear();
        }
        let (mut new, mut refused) = (Vec::new(), Vec::new());
        for file in &mut listing.files {
            self.remember(file.stamp, &file.id);
            if file.size > limit && !self.is_stored(file) {
                refused.push((LeftOutReason::Large, file));
            } else if file.id.is_empty() {
                new.push(file);
            }
        }
        let outcomes = self.import(&listing.root, &mut new, limit)?;
        for (file, sent) in new.into_iter().zip(outcomes) {
            match sent {
                ImportOutcome::Whole => self.remember(file.stamp, &file.id),
                ImportOutcome::Gone => file.id.clear(),
                ImportOutcome::Shrunk => refused.push((LeftOutReason::Unreadable, file)),
                ImportOutcome::Refused(why) => refused.push((why, file)),
            }
        }
        for (why, file) in refused {
            listing.left_out.insert((why, file.path.clone()));
            (file.kind, file.id) = file.committed.take().unwrap_or_default();
        }
        listing.files.retain(|file| !file.id.is_empty());
        Ok(())
    }

    fn is_stored(&self, file: &DiskEntry) -> bool {
        file.committed.as_ref().is_some_and(|(_, id)| *id == file.id) || self.lfs.contains(&file.id)
    }

    /// Hashes the files without storing them, since most still have their committed content.
    fn compare(&self, root: &Path, files: &mut [&mut DiskEntry]) -> Result<()> {
        let (mut done, mut batch) = (0, files.len());
        while done < files.len() {
            let (start, end) = (done, files.len().min(done + batch));
            let names = files[start..end].iter().map(|file| quoted(bytes(&root.join(path(&file.path)))));
            let input = list(names, b'\n');
            self.store.git("hash-object --no-filters --stdin-paths").accept(128).stream(
                &input,
                |output| {
                    for line in output.lines().take(end - start) {
                        files[done].id = line.at(root)?;
                        done += 1;
                        report(self.progress, "reading files", done, files.len());
                    }
                    Ok(())
                },
            )?;
            if done < end {
                // Git exits at a file that has vanished. Many more may have, so the next 256 files are skipped and left to
                // `import`.
                (done, batch) = (end.min(done + 256), 256);
            }
        }
        Ok(())
    }

    /// Stores the files. This process reads them instead of git, so that the bytes searched for secrets are exactly the bytes
    /// stored.
    fn import(&self, root: &Path, files: &mut [&mut DiskEntry], limit: u64) -> Result<Vec<ImportOutcome>> {
        if files.is_empty() {
            return Ok(Vec::new());
        }
        let marks = self.store.temporary(b"")?;
        let option = [b"--export-marks=", bytes(&marks)].concat();
        // Git sets zlib up anew for each blob; without this, glibc gives the memory back to the kernel each time.
        let git = self.store.git("fast-import --quiet --depth=0").env("MALLOC_TRIM_THRESHOLD_", "16777216");
        let git = git.env("MALLOC_MMAP_THRESHOLD_", "4194304").set("core.fsync", "none");
        let outcomes = git.args([path(&option)]).interact(|input, _| {
            let mut outcomes = Vec::new();
            for (file, mark) in files.iter().zip(1..) {
                let mut tries = (0..3).map(|_| self.send(root, file, mark, limit, input));
                outcomes.push(
                    tries
                        .find(|sent| !matches!(sent, Ok(ImportOutcome::Shrunk)))
                        .unwrap_or(Ok(ImportOutcome::Shrunk))?,
                );
                report(self.progress, "storing files", mark, files.len());
            }
            Ok(outcomes)
        })?;
        for (mark, id) in
            fs::read_to_string(&marks).at(&marks)?.lines().filter_map(|line| line.split_once(' '))
        {
            let at = mark.trim_start_matches(':').parse::<usize>().ok().and_then(|mark| mark.checked_sub(1));
            if let Some(file) = at.and_then(|at| files.get_mut(at)) {
                file.id = id.into();
            }
        }
        Ok(outcomes)
    }

    fn send(
        &self,
        root: &Path,
        file: &DiskEntry,
        mark: usize,
        limit: u64,
        to: &mut dyn Write,
    ) -> io::Result<ImportOutcome> {
        let (size, content) = match open(root, file) {
            Ok((size, _)) if size > limit => return Ok(ImportOutcome::Refused(LeftOutReason::Large)),
            Ok(opened) => opened,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(ImportOutcome::Gone);
            }
            Err(_) => return Ok(ImportOutcome::Refused(LeftOutReason::Unreadable)),
        };
        write!(to, "blob\nmark :{mark}\ndata {size}\n")?;
        let (copied, secret) = self.secrets.copy(&mut content.take(size), to)?;
        // Git expects `size` bytes and a newline, so a file that has shrunk is padded.
        io::copy(&mut io::repeat(b'\n').take(size - copied + 1), to)?;
        Ok(match (secret, copied < size) {
            (true, _) => ImportOutcome::Refused(LeftOutReason::Secret),
            (_, true) => ImportOutcome::Shrunk,
            _ => ImportOutcome::Whole,
        })
    }

    /// Writes the git tree of these entries, which must be sorted by path, and returns its id.
    pub(crate) fn tree(&mut self, entries: &[Entry]) -> Result<String> {
        self.store
            .git("mktree -z --batch --missing")
            .interact(|input, output| self.subtree(entries, 0, input, output))
    }

    fn subtree(
        &mut self,
        mut entries: &[Entry],
        skip: usize,
        input: &mut dyn Write,
        output: &mut dyn BufRead,
    ) -> io::Result<String> {
        let mut lines = Vec::new();
        while let Some(first) = entries.first() {
            let (name, count) = if let Some((name, _)) = cut(&first.path[skip..], b'/') {
                let prefix = &first.path[..=skip + name.len()];
                let count = entries.partition_point(|entry| entry.path.starts_with(prefix));
                write!(
                    lines,
                    "40000 tree {}\t",
                    self.subtree(&entries[..count], prefix.len(), input, output)?
                )?;
                (name, count)
            } else {
                let sort = if first.kind == DIRECTORY { "tree" } else { "blob" };
                write!(lines, "{:o} {sort} {}\t", first.kind, first.id)?;
                (&first.path[skip..], 1)
            };
            lines.extend_from_slice(name);
            lines.push(0);
            entries = &entries[count..];
        }
        let key = digest(&lines);
        let mut id = self.remembered.get(&key).cloned().unwrap_or_default();
        if id.is_empty() {
            lines.push(0);
            input.write_all(&lines)?;
            input.flush()?;
            output.read_line(&mut id)?;
            id.pop().ok_or(ErrorKind::UnexpectedEof)?;
        }
        self.remember(Some(key), &id);
        Ok(id)
    }
}

/// Opens a file and returns its size and content; a symlink's content is its target. Follows no link and never blocks, since the
/// file may have been replaced by a symlink or a pipe after it was listed.
pub(crate) fn open(root: &Path, file: &DiskEntry) -> io::Result<(u64, Box<dyn Read>)> {
    let full = root.join(path(&file.path));
    if file.kind == LINK {
        let target = bytes(&fs::read_link(full)?).to_vec();
        return Ok((target.len() as u64, Box::new(io::Cursor::new(target))));
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let opened = File::from(rustix::fs::open(full, flags, Mode::empty())?);
    Ok((opened.metadata()?.len(), Box::new(opened)))
}

/// Calls `progress`, at most about 200 times for the whole job.
pub(crate) fn report(progress: Progress<'_>, what: &'static str, done: usize, total: usize) {
    if done == total || done.is_multiple_of(total / 200 + 1) {
        progress(Step { what, done: done as u64, total: total as u64 });
    }
}

//! Writes the files of a checkpoint to disk. The paths come from another machine and are not trusted: every file is written
//! below one root directory, never through a symlink, and never into a `.git` directory.
//!
//! A parameter called `name` is a path relative to that root, as raw bytes.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use crate::Progress;
use crate::beside::on_disk;
use crate::error::{Error, Result, WithPath, damaged_error};
use crate::git::{bytes_to_path, lossy_string, printable_tail};
use crate::hash::report_progress;
use crate::manifest::{DIRECTORY, LINK, TreeMetadata};
use crate::store::{Entry, Store};

const WRITE_BYTES_MAX: u64 = 256 << 10;

/// Whether `name` is safe to write: none of its components is empty, `.`, `..` or `.git`.
pub(crate) fn is_path_allowed(name: &[u8]) -> bool {
    // Some file systems ignore these characters, so they could be used to disguise `.git`.
    let is_invisible = |c| matches!(c, '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{206a}'..='\u{206f}' | '\u{feff}');
    name.split(|byte| *byte == b'/').all(|part| {
        !matches!(part, b"" | b"." | b"..")
            && !part.eq_ignore_ascii_case(b".git")
            && (part.is_ascii() || !lossy_string(part).replace(is_invisible, "").eq_ignore_ascii_case(".git"))
    })
}

/// The ancestor directories of a path, the nearest first.
pub(crate) fn ancestors(name: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    (0..name.len()).rev().filter(|at| name[*at] == b'/').map(|at| &name[..at])
}

/// Fails if `name` is not safe to write.
pub(crate) fn check_path_allowed(name: &[u8]) -> Result<()> {
    if is_path_allowed(name) {
        Ok(())
    } else {
        // The error says that the checkpoint is damaged, and this text follows as the reason.
        Err(damaged_error(format!("it has the forbidden path {}", printable_tail(name, 80))))
    }
}

/// Creates files and directories below `root`.
pub(crate) struct TreeWriter {
    root: PathBuf,
    /// The paths that are known to be directories and not symlinks. Writing a file or symlink never replaces a directory, so
    /// each path needs to be checked only once.
    checked_directories: BTreeSet<Vec<u8>>,
    /// The directories that this writer has created.
    created_directories: Vec<Vec<u8>>,
    /// Whether an existing file is replaced. If not, an existing file is an error.
    replaces_files: bool,
    buffer: Vec<u8>,
}

impl TreeWriter {
    /// Creates a writer for a directory that no other process sees yet.
    pub(crate) fn for_private_directory(root: &Path) -> Self {
        Self {
            root: root.into(),
            checked_directories: BTreeSet::new(),
            created_directories: Vec::new(),
            replaces_files: false,
            buffer: Vec::new(),
        }
    }

    /// Creates a writer for a directory that is in use. Each file is created or replaced atomically.
    pub(crate) fn for_directory_in_use(root: &Path) -> Result<Self> {
        fs::create_dir_all(root).with_path(root)?;
        Ok(Self { replaces_files: true, ..Self::for_private_directory(root) })
    }

    /// Creates the directory `name` and its missing ancestors.
    pub(crate) fn create_directory(&mut self, name: &[u8]) -> Result<()> {
        if self.checked_directories.contains(name) {
            return Ok(());
        }
        check_path_allowed(name)?;
        for directory in ancestors(name).rev().chain([name]) {
            if self.checked_directories.contains(directory) {
                continue;
            }
            let full_path = on_disk(&self.root, directory);
            match fs::create_dir(&full_path) {
                Ok(()) => self.created_directories.push(directory.into()),
                Err(_) if full_path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) => {}
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    return Err(io::Error::other("a link or file is in the way of a directory"))
                        .with_path(&full_path);
                }
                Err(error) => return Err(error).with_path(&full_path),
            }
            self.checked_directories.insert(directory.into());
        }
        Ok(())
    }

    /// Treats a directory as if this writer had created it. The caller has checked that it is no symlink, and adds parents first.
    pub(crate) fn adopt_directory(&mut self, name: &[u8]) {
        self.checked_directories.insert(name.into());
        self.created_directories.push(name.into());
    }

    /// Creates the root directory of a git repository and returns its full path. `prefix` is its path relative to `self.root`,
    /// and is either empty or ends with a slash.
    pub(crate) fn create_repository_root(&mut self, prefix: &[u8]) -> Result<PathBuf> {
        if !prefix.is_empty() {
            self.create_directory(prefix.strip_suffix(b"/").unwrap_or(prefix))?;
        }
        Ok(on_disk(&self.root, prefix))
    }

    /// Writes a file or symlink. `git_mode` says which of the two, and `permissions` applies only to a file. For a symlink,
    /// `content` is the link's target.
    pub(crate) fn write_file(
        &mut self,
        name: &[u8],
        git_mode: u32,
        permissions: u32,
        content: &mut dyn Read,
    ) -> Result<()> {
        check_path_allowed(name)?;
        if let Some(parent) = ancestors(name).next() {
            self.create_directory(parent)?;
        }
        let full_path = on_disk(&self.root, name);
        let mut target = Vec::new();
        if git_mode == LINK {
            content.take(1 << 16).read_to_end(&mut target).with_path(&full_path)?;
        }
        let create = |location: &Path| match git_mode {
            LINK => symlink(bytes_to_path(&target), location).map(|()| None),
            _ => File::options().write(true).create_new(true).mode(0o600).open(location).map(Some),
        };
        let mut write_content = |file: Option<&File>| {
            let Some(mut file) = file else { return Ok(()) };
            self.buffer.clear();
            while content.take(WRITE_BYTES_MAX).read_to_end(&mut self.buffer)? > 0 {
                file.write_all(&self.buffer)?;
                self.buffer.clear();
            }
            file.set_permissions(Permissions::from_mode(permissions))
        };
        if !self.replaces_files {
            return create(&full_path).and_then(|file| write_content(file.as_ref())).with_path(&full_path);
        }
        let temporary = tempfile::Builder::new()
            .make_in(full_path.parent().unwrap_or(&self.root), create)
            .with_path(&full_path)?;
        write_content(temporary.as_file().as_ref()).with_path(&full_path)?;
        temporary.persist(&full_path).map(drop).map_err(io::Error::from).with_path(&full_path)
    }

    pub(crate) fn write_files(
        &mut self,
        store: &Store,
        files: &[Entry],
        metadata: &TreeMetadata,
    ) -> Result<()> {
        store.read_contents(files, |file, content| {
            self.write_file(&file.path, file.mode, metadata.permissions_of(&file.path, file.mode), content)
        })
    }

    /// Writes the files in `entries`, whose contents are read from `store`, and creates the empty directories in `metadata`.
    pub(crate) fn write_entries(
        &mut self,
        store: &Store,
        entries: &[Entry],
        metadata: &TreeMetadata,
        progress: Progress<'_>,
    ) -> Result<()> {
        let mut files_written = 0;
        store.read_contents(entries, |entry, content| {
            files_written += 1;
            report_progress(progress, "writing files", files_written, entries.len());
            self.write_file(
                &entry.path,
                entry.mode,
                metadata.permissions_of(&entry.path, entry.mode),
                content,
            )
        })?;
        metadata.empty.iter().try_for_each(|name| self.create_directory(&name.0))
    }

    /// Sets the permissions of the created directories. This comes last, since the permissions might forbid writing.
    pub(crate) fn finish(self, metadata: &TreeMetadata) -> Result<()> {
        self.created_directories.iter().rev().try_for_each(|name| {
            let full_path = on_disk(&self.root, name);
            fs::set_permissions(&full_path, Permissions::from_mode(metadata.permissions_of(name, DIRECTORY)))
                .with_path(&full_path)
        })
    }
}

/// Lets `build` fill a temporary directory beside `dest`, and then renames it to `dest`, which must be absent or empty.
pub(crate) fn create_directory_atomically(
    dest: &Path,
    build: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let dest = dest.canonicalize().or_else(|_| std::path::absolute(dest)).with_path(dest)?;
    let is_absent_or_empty =
        fs::read_dir(&dest).map_or_else(|_| !dest.exists(), |mut entries| entries.next().is_none());
    let Some(parent) = dest.parent().filter(|_| is_absent_or_empty) else {
        return Err(Error::DirectoryNotEmpty { path: dest });
    };
    fs::create_dir_all(parent).with_path(parent)?;
    let mut temporary = temporary_sibling(&dest)?;
    if let Ok(existing) = dest.metadata() {
        fs::set_permissions(temporary.path(), existing.permissions()).with_path(&dest)?;
    }
    build(temporary.path())?;
    fs::rename(temporary.path(), &dest).with_path(&dest)?;
    temporary.disable_cleanup(true);
    Ok(())
}

pub(crate) fn temporary_sibling(path: &Path) -> Result<tempfile::TempDir> {
    let parent = path.parent().unwrap_or(path);
    tempfile::Builder::new().prefix(".stratavore-").tempdir_in(parent).with_path(parent)
}

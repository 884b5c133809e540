//! Lets the sessions of a host share one copy of their project's history.
//!
//! The host keeps each shared pack once, in a [`PackDir`] of the project. A session has a `PackDir` of its own, with hard links to
//! the packs that it needs. So the file system counts who uses a pack, and no clean-up can take one from under a session.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use sha2::Digest;

use crate::error::{Error, Result, WithPath, damaged_error};
use crate::git::{bytes_to_path, is_object_id, join_terminated, path_to_bytes, quote_for_git};
use crate::store::{Format, Store};
use crate::survey::Listing;
use crate::{History, Pack};

/// A directory of git objects that only the host agent writes. Beside each shared pack it has the [`History`] that describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackDir(pub PathBuf);

/// How the repositories of a session get the objects of its [`PackDir`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedHistory {
    pub packs: PackDir,
    /// Where a confined session finds the directory, which it cannot write. Without this, a repository gets hard links, and depends
    /// on no other directory.
    pub seen_at: Option<PathBuf>,
}

/// Which files a search for damage reads.
#[derive(Debug, Clone, Copy)]
pub enum Check {
    /// Those that were written since they were last read, up to this size together. Git also touches a pack when it needs one of its objects.
    Touched(u64),
    /// Those that were last read longer ago than this.
    OlderThan(Duration),
}

impl PackDir {
    pub fn create(&self) -> Result<()> {
        ["", "pack", "info"].iter().try_for_each(|name| create_readable_dir(&self.0.join(name)))
    }

    /// A name comes from another machine, and must not lead out of the directory.
    fn file(&self, pack: &Pack, extension: &str) -> PathBuf {
        let name = pack.name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let folder = if ["pack", "idx"].contains(&extension) { "pack" } else { "info" };
        self.0.join(format!("{folder}/pack-{name}.{extension}"))
    }

    /// The file in `info/` that belongs to one in `pack/`.
    fn note_of(&self, file: &Path, extension: &str) -> PathBuf {
        self.0.join("info").join(file.file_name().unwrap_or_default()).with_extension(extension)
    }

    fn list(&self, folder: &str, extension: &str) -> Vec<PathBuf> {
        let files = self.0.join(folder).read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        files.filter(|file| file.extension().is_some_and(|found| found == extension)).collect()
    }

    pub(crate) fn pack_files(&self) -> Vec<PathBuf> {
        let is_named = |file: &PathBuf| {
            file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"pack-"))
        };
        self.list("pack", "idx").iter().map(|index| index.with_extension("pack")).filter(is_named).collect()
    }

    pub fn has(&self, pack: &Pack) -> bool {
        self.file(pack, "idx").exists() && !self.is_damaged(pack)
    }

    /// Whether the pack was here, and has to be received again.
    pub fn is_damaged(&self, pack: &Pack) -> bool {
        let has_its_length = self.file(pack, "pack").metadata().is_ok_and(|file| file.len() == pack.bytes);
        self.file(pack, "idx").exists() && (!has_its_length || self.file(pack, "damaged").exists())
    }

    /// Whether the pack's objects are here, possibly in other packs.
    pub(crate) fn has_objects_of(&self, pack: &Pack) -> bool {
        self.has(pack) || self.file(pack, "history").exists()
    }

    pub fn description(&self, pack: &Pack) -> Option<History> {
        read_description(&self.file(pack, "history"))
    }

    /// In a session's directory, this declares that the pack's objects are there.
    pub fn describe(&self, history: &History) -> Result<()> {
        let file = self.file(&history.pack, "history");
        let json = serde_json::to_vec(history).map_err(io::Error::from).with_path(&file)?;
        write_readable(&mut &json[..], &file).with_path(&file)
    }

    /// The descriptions of the history that is here with all that it builds on.
    pub(crate) fn descriptions(&self) -> Vec<History> {
        let all = self.list("info", "history").into_iter().filter_map(|file| read_description(&file));
        all.filter(|history| history.needs.iter().all(|pack| self.has_objects_of(pack))).collect()
    }

    /// Verifies and indexes a pack while its pieces arrive. Calls for one pack must not overlap.
    pub fn receive(&self, pack: &Pack, mut pieces: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<()> {
        if !is_object_id(&pack.name) {
            return Err(damaged_error("one of its ids is not a hash"));
        }
        self.create()?;
        let incoming = self.0.join("incoming").join(&pack.name);
        fs::remove_dir_all(&incoming).ok();
        fs::create_dir_all(&incoming).with_path(&incoming)?;
        let scratch = tempfile::tempdir_in(&incoming).with_path(&incoming)?;
        let store = Store::open(scratch.path(), Format::of_object_id(&pack.name))?;
        let indexed = store
            .git("index-pack --stdin")
            .feed(|input| pieces.try_for_each(|piece| input.write_all(piece.as_ref())));
        let received = Self(store.dir.join("objects"));
        match indexed {
            Ok(()) if received.has(pack) => {}
            Ok(()) | Err(Error::Git { .. }) => return Err(Error::MissingPack { name: pack.name.clone() }),
            Err(error) => return Err(error),
        }
        for extension in ["pack", "idx"] {
            let file = self.file(pack, extension);
            install(&received.file(pack, extension), &file).with_path(&file)?;
        }
        fs::remove_file(self.file(pack, "damaged")).ok();
        self.mark_checked(&self.file(pack, "pack"));
        Ok(())
    }

    pub fn link(&self, from: &Self, pack: &Pack) -> Result<()> {
        ["pack", "idx"]
            .iter()
            .try_for_each(|extension| link(&from.file(pack, extension), &self.file(pack, extension)))
    }

    /// Links all packs and loose objects of a repository.
    pub fn link_objects_of(&self, objects: &Path) -> Result<()> {
        self.create()?;
        let is_object = |name: &[u8]| match name.strip_prefix(b"pack/pack-") {
            Some(rest) => [&b".pack"[..], b".idx", b".promisor"].iter().any(|end| rest.ends_with(end)),
            None => name.get(2) == Some(&b'/') && name[3..].iter().all(u8::is_ascii_hexdigit),
        };
        let files = Listing::scan(objects, [Path::new("")]).files;
        for file in files.iter().filter(|file| file.kind != crate::manifest::LINK && is_object(&file.path)) {
            let (from, to) =
                (objects.join(bytes_to_path(&file.path)), self.0.join(bytes_to_path(&file.path)));
            to.parent().filter(|dir| !dir.exists()).map_or(Ok(()), create_readable_dir)?;
            link(&from, &to)?;
        }
        Ok(())
    }

    pub(crate) fn mark_checked(&self, file: &Path) {
        fs::write(self.note_of(file, "checked"), "\n").ok();
    }

    /// Compares packs and their indexes with the checksums at their ends, and marks those that differ. Returns whether one is marked.
    pub fn find_damage(&self, check: Check) -> bool {
        let mut bytes_read = 0;
        let modified = |file: &Path| file.metadata().and_then(|found| found.modified()).unwrap_or(UNIX_EPOCH);
        for file in self.pack_files() {
            let (checked_at, both) =
                (modified(&self.note_of(&file, "checked")), [file.with_extension("idx"), file.clone()]);
            let is_due = match check {
                Check::Touched(bytes_max) => {
                    both.iter().any(|file| modified(file) > checked_at)
                        && file.metadata().is_ok_and(|found| bytes_read + found.len() <= bytes_max)
                }
                Check::OlderThan(age) => checked_at.elapsed().unwrap_or(age) >= age,
            };
            if is_due {
                bytes_read += file.metadata().map_or(0, |found| found.len());
                self.mark_checked(&file);
                if !both.iter().all(|file| is_intact(file)) {
                    fs::write(self.note_of(&file, "damaged"), "").ok();
                }
            }
        }
        !self.list("info", "damaged").is_empty()
    }

    /// Removes the damaged packs of a session's directory, so that intact ones can be linked. Returns whether there were any.
    pub fn remove_damaged(&self) -> bool {
        let is_damaged = |file: &PathBuf| !is_intact(file) || !is_intact(&file.with_extension("idx"));
        let damaged = Vec::from_iter(self.pack_files().into_iter().filter(is_damaged));
        if !damaged.is_empty() {
            self.list("info", "history").iter().for_each(|file| drop(fs::remove_file(file)));
        }
        damaged.iter().for_each(|file| self.remove(file));
        !damaged.is_empty()
    }

    /// Removes the packs that no session has had for this long.
    pub fn remove_unused(&self, age: Duration) {
        // The time of the inode's change is that of the last link or unlink.
        let is_unused = |found: fs::Metadata| {
            let changed_at = UNIX_EPOCH + Duration::from_secs(found.ctime().unsigned_abs());
            found.nlink() == 1 && changed_at.elapsed().is_ok_and(|time| time >= age)
        };
        let files = self.list("pack", "pack").into_iter();
        files.filter(|file| file.metadata().is_ok_and(is_unused)).for_each(|file| self.remove(&file));
        fs::remove_dir_all(self.0.join("incoming")).ok();
        self.remove_stray_notes(age);
    }

    pub(crate) fn remove_stray_notes(&self, age: Duration) {
        for note in ["history", "checked"].into_iter().flat_map(|extension| self.list("info", extension)) {
            let pack = self.0.join("pack").join(note.file_name().unwrap_or_default()).with_extension("pack");
            let since =
                note.metadata().and_then(|found| found.modified()).ok().and_then(|at| at.elapsed().ok());
            if !pack.exists() && since >= Some(age) {
                fs::remove_file(note).ok();
            }
        }
    }

    fn remove(&self, file: &Path) {
        let notes = ["history", "checked", "damaged"].map(|extension| self.note_of(file, extension));
        [file.with_extension("idx"), file.into()]
            .iter()
            .chain(&notes)
            .for_each(|file| drop(fs::remove_file(file)));
    }
}

impl SharedHistory {
    /// Makes the history readable in `objects`, the object directory of a new repository.
    pub(crate) fn give_to(&self, objects: &Path) -> Result<()> {
        if let Some(dir) = self.seen_at.as_deref().map(path_to_bytes) {
            // Only git itself reads a quoted line.
            let line = if dir.contains(&b'\n') { quote_for_git(dir) } else { dir.into() };
            return fs::write(objects.join("info/alternates"), join_terminated([line], b'\n'))
                .with_path(objects);
        }
        for from in self.packs.pack_files() {
            let to = objects.join("pack").join(from.file_name().unwrap_or_default());
            link(&from, &to)?;
            link(&from.with_extension("idx"), &to.with_extension("idx"))?;
            // `git gc` would otherwise write a private copy.
            fs::write(to.with_extension("keep"), "shared with other sessions\n").with_path(&to)?;
        }
        Ok(())
    }
}

fn read_description(file: &Path) -> Option<History> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

pub(crate) fn create_readable_dir(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)
        .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(0o755)))
        .with_path(dir)
}

pub(crate) fn write_readable(content: &mut impl Read, to: &Path) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(to.parent().unwrap_or(to))?;
    io::copy(content, file.as_file_mut())?;
    file.as_file().set_permissions(Permissions::from_mode(0o444))?;
    Ok(file.persist(to).map(drop)?)
}

/// Copies where a link is impossible, or could not be read by a session's user.
pub(crate) fn link(from: &Path, to: &Path) -> Result<()> {
    let is_readable = from.metadata().with_path(from)?.mode() & 0o004 != 0;
    if to.exists() || (is_readable && fs::hard_link(from, to).is_ok()) {
        return Ok(());
    }
    File::open(from).and_then(|mut file| write_readable(&mut file, to)).with_path(to)
}

/// A damaged file is overwritten in place, which mends it for every session that has a link to it.
fn install(from: &Path, to: &Path) -> io::Result<()> {
    match fs::set_permissions(to, Permissions::from_mode(0o644)) {
        Err(error) if error.kind() == ErrorKind::NotFound => fs::rename(from, to)?,
        other => {
            let mut file = other.and_then(|()| File::options().write(true).open(to))?;
            let length = io::copy(&mut File::open(from)?, &mut file)?;
            file.set_len(length).and_then(|()| file.sync_data())?;
        }
    }
    fs::set_permissions(to, Permissions::from_mode(0o444))
}

fn is_intact(file: &Path) -> bool {
    fn ends_in_its_sum<Hash: Digest>(mut file: File) -> io::Result<bool> {
        let (mut hash, mut sum, mut buffer) =
            (Hash::new(), vec![0; <Hash as Digest>::output_size()], vec![0; 1 << 17]);
        let length = file.metadata()?.len().saturating_sub(sum.len() as u64);
        let mut content = (&file).take(length);
        while let count @ 1.. = content.read(&mut buffer)? {
            hash.update(&buffer[..count]);
        }
        file.read_exact(&mut sum).map(|()| hash.finalize()[..] == sum)
    }
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    let check = match Format::of_object_id(name.trim_start_matches("pack-")) {
        Format::Sha1 => ends_in_its_sum::<sha1::Sha1>,
        Format::Sha256 => ends_in_its_sum::<sha2::Sha256>,
    };
    File::open(file).and_then(check).unwrap_or(false)
}

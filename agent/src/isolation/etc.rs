//! Keeps the `/etc` of sandboxes: a copy of what every user of the host may read in its `/etc`.
//!
//! The host's own directory cannot be shown. Linux ends a mount on a file when that file is replaced, as `useradd` replaces `passwd`, so
//! a sandbox would lose its own files and the covers of private ones. In the copy, nothing replaces a file that is a mount point.
//!
//! All sandboxes share the copy, and each start brings it up to date. If the host has changed nothing, that costs one `stat` per entry.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use stratavore_journal::names;

use super::sandbox::create_dir_with_mode;

pub(super) const ETC: &str = "/etc";
/// A sandbox mounts its own over these. A worker has them as they are here.
const OWN_FILES: [(&str, &str); 4] = [
    ("passwd", "root:x:0:0::/root:/bin/sh\n"),
    ("group", "root:x:0:\n"),
    ("hosts", "127.0.0.1 localhost\n"),
    ("resolv.conf", ""),
];
/// The previous versions of the host's accounts.
const BACKUPS: [&str; 2] = ["passwd-", "group-"];

type Entries = BTreeMap<OsString, Entry>;

#[derive(Hash)]
enum Entry {
    Dir(Entries),
    File(Version),
    Link(Version),
    MountPoint(&'static str),
}

/// Changes whenever a file's content or mode does.
#[derive(Hash)]
struct Version {
    inode: u64,
    bytes: u64,
    changed_at: (i64, i64),
}

/// How the copy differs from the public part of the host's directory. The paths are relative to that.
#[derive(Debug, Default)]
pub(super) struct Differences {
    pub(super) hidden: Vec<PathBuf>,
    /// These exist even if the host's are private or missing.
    pub(super) mounted_dirs: Vec<PathBuf>,
    pub(super) mounted_files: Vec<PathBuf>,
}

fn is_public(found: &Metadata) -> bool {
    let needed = if found.is_dir() { 0o005 } else { 0o004 };
    found.mode() & needed == needed
}

/// Whether every copy has a mount point at this relative path.
pub(super) fn is_own_file(path: &Path) -> bool {
    OWN_FILES.iter().any(|(name, _)| path == Path::new(name))
}

/// Whether the copy has this path below `/etc`, if the host has it.
pub(super) fn includes(path: &Path) -> bool {
    let mut steps = path.ancestors().take_while(|step| *step != Path::new(ETC));
    steps.all(|step| step.symlink_metadata().ok().is_none_or(|found| is_public(&found)))
}

/// Brings the copy of `source` below `copies` up to date, and returns it. This blocks.
pub(super) fn refresh(source: &Path, copies: &Path, differences: &Differences) -> io::Result<PathBuf> {
    // A sandbox with other mount points has another copy, so that no start removes those of a running one.
    let dir = copies.join(names::with_content_hash("", format!("{differences:?}").as_bytes()));
    create_dir_with_mode(&dir, 0o700)?;
    let lock = File::open(&dir)?;
    lock.lock()?;

    let mut entries = list(source, &Vec::from_iter(differences.hidden.iter().map(|path| source.join(path))));
    entries.retain(|name, _| !BACKUPS.iter().any(|backup| name == backup));
    entries.extend(OWN_FILES.map(|(name, text)| (name.into(), Entry::MountPoint(text))));
    for path in &differences.mounted_dirs {
        add(&mut entries, path, Entry::Dir(Entries::new()));
    }
    for path in &differences.mounted_files {
        add(&mut entries, path, Entry::MountPoint(""));
    }

    // Nothing here is flushed to the disk, so the first start after a boot compares every file.
    let mut hasher = DefaultHasher::new();
    (crate::machine::facts::boot_id(), &entries).hash(&mut hasher);
    let (stamp, stamp_file, copy) = (hasher.finish().to_string(), dir.join("stamp"), dir.join("etc"));
    if !(copy.exists() && fs::read_to_string(&stamp_file).is_ok_and(|stored| stored == stamp)) {
        fs::write(&stamp_file, "")?;
        update_dir(&entries, source, &copy, &dir.join("new"))?;
        fs::write(stamp_file, stamp)?;
    }
    Ok(copy)
}

fn list(dir: &Path, hidden: &[PathBuf]) -> Entries {
    let mut entries = Entries::new();
    for entry in dir.read_dir().into_iter().flatten().flatten() {
        // The host can have removed it meanwhile.
        let (path, Ok(found)) = (entry.path(), entry.metadata()) else { continue };
        if !is_public(&found) || hidden.contains(&path) {
            continue;
        }
        let version = Version {
            inode: found.ino(),
            bytes: found.len(),
            changed_at: (found.ctime(), found.ctime_nsec()),
        };
        if found.is_dir() {
            entries.insert(entry.file_name(), Entry::Dir(list(&path, hidden)));
        } else if found.is_symlink() {
            entries.insert(entry.file_name(), Entry::Link(version));
        } else if found.is_file() {
            entries.insert(entry.file_name(), Entry::File(version));
        }
    }
    entries
}

/// Adds a mount point with the directories above it. Below a link, a mount lands where that leads.
fn add(entries: &mut Entries, path: &Path, point: Entry) {
    let mut parts = path.iter();
    let Some(name) = parts.next().filter(|name| *name != OsStr::new("..")) else { return };
    let (rest, entry) =
        (parts.as_path(), entries.entry(name.into()).or_insert_with(|| Entry::Dir(Entries::new())));
    match (entry, rest.as_os_str().is_empty(), point) {
        (Entry::Dir(below), false, point) => add(below, rest, point),
        (_, false, _) | (Entry::Dir(_), true, Entry::Dir(_)) | (Entry::MountPoint(_), true, _) => {}
        (entry, true, point) => *entry = point,
    }
}

/// Running sandboxes read `copy`, so a file is written at `new` and then renamed.
fn update_dir(entries: &Entries, source: &Path, copy: &Path, new: &Path) -> io::Result<()> {
    create_dir_with_mode(copy, 0o755)?;
    for old in copy.read_dir()? {
        let old = old?;
        let (wanted, was_dir) = (entries.get(&old.file_name()), old.file_type()?.is_dir());
        if wanted.is_none_or(|entry| matches!(entry, Entry::Dir(_)) != was_dir) {
            if was_dir { fs::remove_dir_all(old.path()) } else { fs::remove_file(old.path()) }?;
        }
    }
    for (name, entry) in entries {
        let (from, to) = (source.join(name), copy.join(name));
        match entry {
            Entry::Dir(below) => update_dir(below, &from, &to, new)?,
            Entry::MountPoint(text) => update_file(&to, text.as_bytes(), 0o644, new)?,
            Entry::File(_) => match read_public(&from)? {
                Some((content, mode)) => update_file(&to, &content, mode, new)?,
                None => remove_if_present(&to)?,
            },
            Entry::Link(_) => match from.read_link() {
                Ok(target) if to.read_link().is_ok_and(|old| old == target) => {}
                Ok(target) => {
                    remove_if_present(new)?;
                    symlink(target, new).and_then(|()| fs::rename(new, &to))?;
                }
                Err(_) => remove_if_present(&to)?,
            },
        }
    }
    Ok(())
}

/// The content and the mode for the copy. `None` if the file is gone or private by now, or closed by other means than its mode.
fn read_public(path: &Path) -> io::Result<Option<(Vec<u8>, u32)>> {
    use rustix::io::Errno;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = match rustix::fs::open(path, flags, Mode::empty()) {
        Ok(file) => File::from(file),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::ACCESS | Errno::PERM) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let (found, mut content) = (file.metadata()?, Vec::new());
    if !(found.is_file() && is_public(&found)) {
        return Ok(None);
    }
    file.read_to_end(&mut content)?;
    Ok(Some((content, if found.mode() & 0o001 == 0 { 0o644 } else { 0o755 })))
}

fn update_file(path: &Path, content: &[u8], mode: u32, new: &Path) -> io::Result<()> {
    let has_mode = path.symlink_metadata().is_ok_and(|old| old.is_file() && old.mode() & 0o777 == mode);
    if has_mode && fs::read(path)? == content {
        return Ok(());
    }
    remove_if_present(new)?;
    fs::write(new, content)?;
    fs::set_permissions(new, Permissions::from_mode(mode))?;
    fs::rename(new, path)
}

fn remove_if_present(file: &Path) -> io::Result<()> {
    fs::remove_file(file)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "mkdir -p open closed/inner ours; ln -s ../run/stub resolv.conf; mkfifo pipe
        for file in passwd passwd- public shadow open/key closed/key ours/settings listed; do echo host >$file; done
        chmod 640 shadow open/key listed; chmod 711 closed; ln -s public link";

    fn shell(dir: &Path, script: &str) -> String {
        let mut shell = std::process::Command::new("sh");
        let output = shell.args(["-ec", &format!("umask 022; {script}")]).current_dir(dir).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        Vec::from_iter(String::from_utf8_lossy(&output.stdout).split_whitespace()).join(" ")
    }

    #[test]
    fn x1_the_copy_follows_the_public_files_and_never_replaces_a_mount_point() {
        let (host, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        shell(host.path(), HOST);
        let differences = Differences {
            hidden: vec!["ours".into()],
            mounted_dirs: vec!["closed/inner".into(), "open".into()],
            mounted_files: vec!["listed".into(), "passwd".into()],
        };
        let refresh = || refresh(host.path(), copies.path(), &differences).unwrap();
        let copy = refresh();
        assert_eq!(
            shell(&copy, "find . -mindepth 1 -printf '%P:%y\n' | LC_ALL=C sort; grep -rlx host"),
            "closed/inner:d closed:d group:f hosts:f link:l listed:f open:d passwd:f public:f resolv.conf:f public"
        );
        // Open files keep their inodes from being used again.
        let points = ["passwd", "group", "hosts", "resolv.conf", "listed", "closed/inner", "open"]
            .map(|name| (name, File::open(copy.join(name)).unwrap()));

        for (change, look, seen) in [
            (
                "for f in passwd group hosts resolv.conf listed public; do echo next >n; mv n $f; done",
                "grep -rlx next",
                "public",
            ),
            ("echo in place >public", "cat link", "in place"),
            ("chmod 755 public", "stat -c %a public", "755"),
            ("ln -sf open/key link; chmod 644 open/key", "cat link", "host"),
            ("chmod 600 open/key", "ls open", ""),
            ("rm public; mkdir public; echo below >public/file", "cat public/file", "below"),
            ("rm link; mkdir link", "stat -c %F link", "directory"),
            ("rm -r link; echo file >link", "cat link", "file"),
            ("chmod 750 public", "test -e public || echo gone", "gone"),
            ("rm -r open closed link", "test -e link || echo gone", "gone"),
        ] {
            shell(host.path(), change);
            assert_eq!(shell(&refresh(), look), seen, "{change}");
            for (name, first) in &points {
                let now = copy.join(name).metadata().unwrap();
                assert_eq!(now.ino(), first.metadata().unwrap().ino(), "{name} after {change}");
            }
        }
    }

    #[test]
    fn nothing_is_read_or_written_while_the_host_changes_nothing() {
        let (host, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        shell(host.path(), HOST);
        let refresh = || refresh(host.path(), copies.path(), &Differences::default()).unwrap();
        shell(&refresh(), "echo marked >public");
        shell(host.path(), "echo other >shadow");
        assert_eq!(shell(&refresh(), "cat public"), "marked");
        shell(host.path(), "touch new");
        assert_eq!(shell(&refresh(), "cat public"), "host");
    }
}

//! The steps that a container's first process takes as root.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::{Gid, Uid};
use serde::{Deserialize, Serialize};

use super::{Ids, Layout, Link};
use crate::isolation::sandbox::{HOME, REAL_HOME, WORKSPACE};
use crate::isolation::setup::delivery::{Copier, walk};
use crate::isolation::setup::{Usage, kill_descendants};

/// They are mounted into a container, and not part of its image.
pub(super) const MOUNTED_DIRS: [&str; 6] = ["/dev", "/proc", "/run", "/sys", "/tmp", WORKSPACE];
/// Some are the homes of system users. None may become a link, nor any directory above them.
const SYSTEM_DIRS: [&str; 9] =
    ["/bin", "/sbin", "/lib", "/etc", "/home", "/usr/bin", "/usr/sbin", "/usr/lib", "/var/lib"];
pub(super) const PROFILE: &str = "/etc/profile.d/00-stratavore.sh";
/// In a home that has got the image's files.
const HOME_MARKER: &str = ".stratavore-home";

/// The user of a container's programs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Account {
    pub(crate) name: String,
    pub(crate) home: PathBuf,
    pub(crate) shell: String,
    pub(crate) ids: Ids,
    groups: Vec<u32>,
}

impl Account {
    pub(crate) fn of(layout: &Layout) -> Self {
        let [users, groups] =
            ["/etc/passwd", "/etc/group"].map(|file| fs::read_to_string(file).unwrap_or_default());
        let wanted = layout.user.as_deref().and_then(|user| user.split(':').next()).unwrap_or("0");
        let found = users.lines().find_map(|line| match Vec::from_iter(line.split(':'))[..] {
            [name, _, uid, _, _, home, shell] if [name, uid].contains(&wanted) => Some([name, home, shell]),
            _ => None,
        });
        let [name, home, shell] = found.unwrap_or([if wanted == "0" { "root" } else { wanted }, HOME, ""]);
        let groups = groups.lines().filter_map(|line| match Vec::from_iter(line.split(':'))[..] {
            [_, _, gid, members] if members.split(',').any(|member| member == name) => {
                gid.parse::<u16>().ok().map(u32::from)
            }
            _ => None,
        });
        let home = layout.home.clone().unwrap_or_else(|| home.into());
        Self {
            name: name.into(),
            home: if is_replaceable(&home) { home } else { HOME.into() },
            shell: if shell.ends_with("sh") && Path::new(shell).exists() { shell } else { "/bin/sh" }.into(),
            ids: layout.ids,
            groups: groups.collect(),
        }
    }

    /// Changes the user of this thread alone, and so of the programs that it starts.
    pub(crate) fn enter(&self) -> io::Result<()> {
        let user = Uid::from_raw(self.ids.uid);
        let group = Gid::from_raw(self.ids.gid);
        rustix::thread::set_thread_groups(&Vec::from_iter(self.groups.iter().copied().map(Gid::from_raw)))?;
        rustix::thread::set_thread_res_gid(group, group, group)?;
        Ok(rustix::thread::set_thread_res_uid(user, user, user)?)
    }

    pub(crate) fn home_link(&self) -> Link {
        Link { path: self.home.clone(), target: REAL_HOME.into() }
    }

    /// Puts the tree and the home where the image expects them. It goes on after an error, and returns the first.
    pub(crate) fn arrange(&self, layout: &Layout) -> io::Result<()> {
        if Path::new(PROFILE).with_file_name("").is_dir() {
            fs::write(PROFILE, crate::isolation::toolchains::profile()).ok();
        }
        // The tree's place can be in the home, and is then copied with it.
        let mut results = Vec::from_iter(layout.links().map(|link| link.create()));
        results.extend((!layout.awaits_home).then(|| self.copy_home()));
        results.extend(
            [self.home_link(), Link { path: HOME.into(), ..self.home_link() }].iter().map(Link::create),
        );
        results.extend(layout.volumes.iter().map(|dir| self.create_dir(dir)));
        results.into_iter().collect()
    }

    fn copy_home(&self) -> io::Result<()> {
        let marker = Path::new(REAL_HOME).join(HOME_MARKER);
        if marker.exists() || !self.home.canonicalize().is_ok_and(|real| !real.starts_with(WORKSPACE)) {
            return Ok(());
        }
        let copied = Copier::default().merge(&self.home, Path::new(REAL_HOME), "home");
        walk(Path::new(REAL_HOME), &mut |path, found| found.uid() == self.ids.uid || self.own(path).is_ok());
        copied.and_then(|()| fs::write(&marker, "")).and_then(|()| self.own(&marker))
    }

    fn own(&self, path: &Path) -> io::Result<()> {
        lchown(path, Some(self.ids.uid), Some(self.ids.gid))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let missing = Vec::from_iter(dir.ancestors().take_while(|dir| !dir.exists()));
        missing.iter().rev().try_for_each(|dir| fs::create_dir(dir).and_then(|()| self.own(dir)))
    }
}

/// Whether `path` has only files of the image, and the container works without them.
fn is_replaceable(path: &Path) -> bool {
    let resolve = |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    let is_plain = path.is_absolute() && path.iter().all(|part| part != "..");
    is_plain
        && path.ancestors().skip(1).find_map(resolve).is_some_and(|real| {
            !MOUNTED_DIRS.iter().any(|dir| real.starts_with(dir))
                && !SYSTEM_DIRS.iter().any(|dir| Path::new(dir).starts_with(&real))
        })
}

impl Link {
    fn create(&self) -> io::Result<()> {
        let path = self.path.components().as_path();
        if [path.read_link(), path.canonicalize()].iter().flatten().any(|found| *found == self.target) {
            return Ok(());
        }
        if is_replaceable(path) {
            fs::remove_dir_all(path).or_else(|_| fs::remove_file(path)).ok();
        }
        fs::create_dir_all(path.with_file_name("")).and_then(|()| symlink(&self.target, path)).map_err(
            |error| {
                io::Error::other(format!(
                    "{} cannot lead to {} ({error})",
                    path.display(),
                    self.target.display()
                ))
            },
        )
    }
}

/// The host's directory with the container's changes to its image.
pub(crate) fn upper_dir() -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts").ok()?;
    let root = mounts.lines().find(|line| line.split(' ').nth(1) == Some("/"))?;
    root.split([',', ' ']).find_map(|option| option.strip_prefix("upperdir=")).map(Into::into)
}

/// Ends all other processes, and returns what they have written to the container's own files, as `apt-get install` does.
pub(crate) fn changes_since(began: SystemTime, secrets: &[String]) -> Usage {
    kill_descendants(1);
    Usage::of(Path::new("/"), secrets, |path, found| {
        let changed_at = UNIX_EPOCH + Duration::new(found.ctime().unsigned_abs(), found.ctime_nsec() as u32);
        (!MOUNTED_DIRS.iter().any(|dir| path == Path::new(dir))).then_some(changed_at > began)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_link_replaces_the_sessions_files_or_the_system() {
        for path in ["/root", "/home/vscode", "/usr/src/app", "/workspaces", "/var/lib/postgresql"] {
            assert!(is_replaceable(Path::new(path)), "{path}");
        }
        for path in [
            "",
            "a",
            "/",
            "/workspace",
            "/workspace/a",
            "/tmp",
            "/usr",
            "/usr/sbin",
            "/home/",
            "/none/../workspace",
            "/var/run/a",
        ] {
            assert!(!is_replaceable(Path::new(path)), "{path}");
        }
    }
}

//! Composes the command lines of bubblewrap (rule X1 in docs/internals/protocol.md).

use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::etc::{self, ETC};
use super::project_dir::ProjectDir;
use super::sandbox::{
    AGENT_HOME, BubblewrapSettings, HISTORY, HOME, OWN_PROGRAM, REAL_HOME, WORKSPACE, history_dir, workspace,
};
use super::setup::Layer;
use super::{WORKER, own_executable};
use crate::runner::search_path;

pub(super) const PROGRAM: &str = "bwrap";
pub(super) const NEW_NETWORK: &str = "--unshare-net";
/// The user inside a user namespace. Some programs refuse to run as root.
const MAPPED_UID: u32 = 1000;
/// The first release with `--perms`.
pub(super) const VERSION_MIN: [u32; 2] = [0, 5];
/// The name of the directory for [`BubblewrapSettings::etc_copies`] in the data directory.
pub(super) const ETC_COPIES: &str = "etc";
const SYSTEM_DIRS: [&str; 11] = [
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib32",
    "/lib64",
    "/libx32",
    "/opt",
    "/nix/store",
    "/var/lib/dpkg",
    "/sys/devices/system/cpu",
];

/// A file or directory of the host that appears inside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mount {
    pub(super) from: PathBuf,
    pub(super) to: PathBuf,
    pub(super) is_writable: bool,
}

impl Mount {
    pub(super) fn read_only(from: impl Into<PathBuf>, to: impl Into<PathBuf>) -> Self {
        Self { from: from.into(), to: to.into(), is_writable: false }
    }

    pub(super) fn writable(from: impl Into<PathBuf>, to: impl Into<PathBuf>) -> Self {
        Self { is_writable: true, ..Self::read_only(from, to) }
    }
}

/// AppArmor's profile for bubblewrap denies its children every capability, so they could not change their user. Root needs no profile
/// to make namespaces, and leaves it.
pub(super) fn bare_command() -> Command {
    let has_profile = || {
        let loaded = std::fs::read_to_string("/sys/kernel/security/apparmor/profiles").unwrap_or_default();
        loaded.lines().any(|line| line.starts_with("bwrap "))
    };
    if !(rustix::process::geteuid().is_root() && has_profile()) {
        return Command::new(PROGRAM);
    }
    let mut command = Command::new("aa-exec");
    command.args(["--profile=unconfined", "--", PROGRAM]);
    command
}

impl BubblewrapSettings {
    pub(super) fn uid_inside(&self) -> u32 {
        self.uid.unwrap_or(MAPPED_UID)
    }

    fn shown_dirs(&self) -> impl Iterator<Item = &Path> {
        SYSTEM_DIRS.iter().map(Path::new).chain(self.listed_dirs())
    }

    /// Listing all of `/etc` changes nothing, since a sandbox needs its own.
    pub(super) fn listed_dirs(&self) -> impl Iterator<Item = &Path> {
        self.listed.iter().map(PathBuf::as_path).filter(|dir| *dir != Path::new(ETC))
    }

    /// The highest shown directory above `dir` that the sandbox's user cannot enter. It would keep that user from the session's own files.
    fn closed_ancestor<'a>(&self, dir: &'a Path) -> Option<&'a Path> {
        self.uid?;
        let holds_nothing_shown =
            |ancestor: &&Path| self.shown_dirs().all(|shown| !shown.starts_with(ancestor));
        let is_closed = |ancestor: &&Path| ancestor.metadata().is_ok_and(|found| found.mode() & 0o001 == 0);
        dir.ancestors().take_while(holds_nothing_shown).filter(is_closed).last()
    }

    /// Whether a path of the host exists inside too.
    pub(super) fn shows(&self, path: &Path) -> bool {
        if self.shown_dirs().any(|dir| path.starts_with(dir)) {
            return !self.covered().any(|dir| path.starts_with(dir));
        }
        let is_hidden = self.hidden.iter().any(|dir| dir.starts_with(ETC) && path.starts_with(dir));
        path.starts_with(ETC) && !is_hidden && etc::includes(path)
    }

    fn covered(&self) -> impl Iterator<Item = &PathBuf> {
        self.hidden.iter().filter(|hidden| self.shown_dirs().any(|dir| hidden.starts_with(dir)))
    }

    /// The sandbox gets its own `/etc`, unless `mounts` has one. This blocks.
    pub(super) fn command(&self, mounts: &[Mount]) -> io::Result<Command> {
        let mut mounts = mounts.to_vec();
        if mounts.iter().all(|mount| mount.to != Path::new(ETC)) {
            let copy = self.refresh_etc(&mounts);
            let copy = copy.map_err(|error| io::Error::other(format!("cannot copy {ETC}: {error}")))?;
            mounts.push(Mount::read_only(copy, ETC));
        }
        Ok(self.command_showing(&SYSTEM_DIRS, &mounts))
    }

    fn refresh_etc(&self, mounts: &[Mount]) -> io::Result<PathBuf> {
        let below_etc = |path: &Path| path.strip_prefix(ETC).ok().map(Path::to_owned);
        let hidden = self.hidden.iter().filter_map(|path| below_etc(path)).collect();
        let mut differences = etc::Differences { hidden, ..Default::default() };
        let given = mounts.iter().map(|mount| (mount.from.as_path(), mount.to.as_path()));
        for (from, to) in self.listed_dirs().map(|dir| (dir, dir)).chain(given) {
            let Some(path) = below_etc(to).filter(|path| !etc::is_own_file(path)) else { continue };
            if from.is_dir() {
                differences.mounted_dirs.push(path);
            } else if from.exists() {
                differences.mounted_files.push(path);
            }
        }
        // A plan that lacks the place has the data directory as its first hidden path.
        let copies = self.etc_copies.clone().or_else(|| Some(self.hidden.first()?.join(ETC_COPIES)));
        etc::refresh(Path::new(ETC), &copies.ok_or(io::ErrorKind::NotFound)?, &differences)
    }

    /// bubblewrap with new namespaces, these paths of the `system` and `mounts`. Without `--die-with-parent`: the signal that asks a
    /// runner to stop reaches bubblewrap too, and would kill the program at once.
    pub(super) fn command_showing(&self, system: &[&str], mounts: &[Mount]) -> Command {
        let mut command = bare_command();
        command.env_clear().env("PATH", search_path()).current_dir("/").process_group(0);
        command.args([
            "--unshare-pid",
            NEW_NETWORK,
            "--unshare-ipc",
            "--unshare-uts",
            "--unshare-cgroup-try",
        ]);
        command.args(["--cap-drop", "ALL"]);
        let mapped = MAPPED_UID.to_string();
        match self.uid {
            // This program gives them up before anything else runs.
            Some(_) => command.args(["--cap-add", "CAP_SETUID", "--cap-add", "CAP_SETGID"]),
            None => command.args(["--unshare-user", "--uid", &mapped, "--gid", &mapped]),
        };
        command.args(["--dev", "/dev"]);
        for dir in ["/dev/shm", "/tmp", "/var/tmp"] {
            command.args(["--perms", "1777", "--tmpfs", dir]);
        }
        // A listed directory can lie below `/tmp` or `/etc`, so it is mounted after those.
        let (system, listed) = (system.iter().map(Path::new), self.listed_dirs());
        let (first, others): (Vec<_>, Vec<_>) = mounts
            .iter()
            .partition(|mount| ["/tmp", "/var/tmp", ETC].map(Path::new).contains(&mount.to.as_path()));
        for dir in system {
            match dir.read_link() {
                Ok(target) if dir.parent() == Some(Path::new("/")) && target.starts_with("usr") => {
                    command.arg("--symlink").arg(target).arg(dir)
                }
                _ => bind(&mut command, "--ro-bind-try", dir, dir),
            };
        }
        first.into_iter().for_each(|mount| add_mount(&mut command, mount));
        for dir in listed {
            bind(&mut command, "--ro-bind-try", dir, dir);
        }
        for path in self.covered() {
            if path.is_dir() {
                command.arg("--tmpfs").arg(self.closed_ancestor(path).unwrap_or(path));
            } else if path.is_file() {
                command.args(["--ro-bind", "/dev/null"]).arg(path);
            }
        }
        others.into_iter().for_each(|mount| add_mount(&mut command, mount));
        command
    }

    /// Runs this program with `arguments` as the first process of a sandbox. `links` are made inside, with their targets.
    pub(super) fn sandbox_command(
        &self,
        mounts: &[Mount],
        layers: &[Layer],
        links: &[(PathBuf, PathBuf)],
        arguments: &[&str],
    ) -> io::Result<Command> {
        let mut command = self.command(mounts)?;
        command.args(["--dir", "/home", "--symlink", REAL_HOME, HOME]);
        for (link, target) in links {
            command.arg("--dir").arg(link.parent().unwrap_or(link)).arg("--symlink").args([target, link]);
        }
        for Layer { lower, upper, work, to } in layers {
            command.arg("--overlay-src").arg(lower).arg("--overlay").args([upper, work, to]);
        }
        command.args(["--proc", "/proc", "--remount-ro", "/", "--as-pid-1", OWN_PROGRAM]).args(arguments);
        Ok(command)
    }

    /// A worker for the directory `files`, which has the same path inside. No link, hook or setting in it leads to anything that
    /// the session's own sandbox lacks (rule X6).
    pub(crate) fn worker_command(&self, files: &Path, project: &str) -> io::Result<Command> {
        let history = history_dir(files);
        let mut mounts = Vec::from_iter(self.project_dir.iter().flat_map(ProjectDir::worker_mounts));
        mounts.extend([
            Mount::read_only(own_executable(), OWN_PROGRAM),
            Mount::writable(files, files),
            Mount::read_only(&history, &history),
        ]);
        let mut command = self.command(&mounts)?;
        let mut tree = files.join("tree");
        if let Some(dir) = &self.project_dir {
            command.env("GIT_CONFIG_GLOBAL", ProjectDir::git_config());
            tree.clone_from(&dir.path);
        }
        if let Some(program) = &self.compose {
            bind(&mut command, "--ro-bind-try", program, Path::new(super::devcontainer::COMPOSE_PROGRAM));
        }
        // Files such as git's name each other by the paths that the session sees.
        command.args(["--perms", "0777", "--dir", WORKSPACE, "--dir", "/home", "--chdir"]).arg(files);
        command.arg("--symlink").arg(files.join("home")).arg(HOME);
        if !workspace(project).starts_with(&tree) && !tree.starts_with(workspace(project)) {
            command.arg("--symlink").arg(tree).arg(workspace(project));
        }
        command.arg("--symlink").arg(files.join("agent")).arg(AGENT_HOME);
        command.arg("--symlink").arg(history).arg(HISTORY);
        command.args([OWN_PROGRAM, WORKER]).args(self.uid.map(|uid| uid.to_string()));
        Ok(command)
    }
}

/// The numbers of bubblewrap's version, if it tells them.
pub(super) fn version() -> Option<Vec<u32>> {
    let output = Command::new(PROGRAM).env("PATH", search_path()).arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let numbers = Vec::from_iter(text.trim().split([' ', '.']).filter_map(|number| number.parse().ok()));
    (!numbers.is_empty()).then_some(numbers)
}

/// Overlays came with 0.11, but only 0.12 is safe from a link that a sandbox puts in the way of a mount point.
pub(super) fn mounts_layers() -> bool {
    version().is_some_and(|numbers| numbers.into_iter().ge([0, 12]))
}

pub(super) fn add_mount(command: &mut Command, mount: &Mount) {
    bind(command, if mount.is_writable { "--bind" } else { "--ro-bind" }, &mount.from, &mount.to);
}

/// By itself, bubblewrap would make the directories above `to` for its own user only.
fn bind<'a>(command: &'a mut Command, option: &str, from: &Path, to: &Path) -> &'a mut Command {
    command.arg("--dir").arg(to.parent().unwrap_or(to)).arg(option).args([from, to])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_system_and_listed_directories_are_shown_and_never_the_hosts_own() {
        let hidden = ["/opt/stratavore/data", "/home/ci"].map(PathBuf::from).into();
        let bubblewrap = BubblewrapSettings {
            uid: None,
            listed: vec!["/home/ci/.rustup".into()],
            hidden,
            ..BubblewrapSettings::default()
        };
        let shows = |path: &str| bubblewrap.shows(Path::new(path));
        assert!(shows("/etc/os-release") && !shows("/etc/shadow"));
        assert!(shows("/usr/bin/git") && shows("/opt/tool") && shows("/home/ci/.rustup/settings.toml"));
        assert!(
            !shows("/home/ci/.ssh")
                && !shows("/opt/stratavore/data/keys")
                && !shows("/var/lib/x")
                && !shows("/run")
        );
    }
}

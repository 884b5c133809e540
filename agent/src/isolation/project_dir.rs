//! The project's own directory, for a personal sandbox that works in it (rule X1 in docs/internals/protocol.md).
//!
//! Its `.git` is read-only as a whole. Git obeys too many files there, such as `commondir` and the configuration of each submodule, to
//! protect them one by one, and a person's shell runs git without being asked.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::Surroundings;

use super::bubblewrap::Mount;
use super::sandbox::{BubblewrapSettings, HISTORY, HOME, SHOWN, WORKSPACE, create_dir_with_mode};

/// Has the person's global settings of git. The session and its worker can both read it, and neither can write to it.
const GIT_SETTINGS: &str = "git-settings";
/// The shown directories that an administrator fills. The others belong to the distribution, and are too large to search at each start.
const LOCAL_DIRS: [&str; 2] = ["/usr/local", "/opt"];
/// bubblewrap takes 9,000 arguments, and a cover needs three.
const COVERS_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProjectDir {
    /// As the launch names it.
    pub(crate) path: PathBuf,
    /// Whether it had a `.git` when the run was prepared. One that the session makes is the session's own.
    pub(super) has_git: bool,
    /// The rest of its repository, which can be read.
    pub(super) surroundings: Vec<PathBuf>,
}

fn is_no_link(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| !found.is_symlink())
}

/// Whether a path of the host can be the same inside, without covering anything of the sandbox's own.
fn has_place_inside(path: &Path) -> bool {
    let own = [WORKSPACE, HOME, SHOWN, "/dev", "/proc"].map(Path::new);
    !own.iter().any(|own| path.starts_with(own) || own.starts_with(path))
        && !["/tmp", "/var/tmp", "/usr", "/etc"].iter().any(|whole| Path::new(whole).starts_with(path))
}

impl ProjectDir {
    /// Puts the person's settings of git into `history`. `may_show` judges the other directories of the repository. This blocks.
    pub(crate) fn survey(path: &Path, history: &Path, may_show: impl Fn(&Path) -> bool) -> io::Result<Self> {
        let Surroundings { mut dirs, ignore_rules, line_endings } =
            Surroundings::of(path).map_err(io::Error::other)?;
        dirs.retain(|dir| may_show(dir));
        let settings = history.join(GIT_SETTINGS);
        create_dir_with_mode(&settings, 0o755)?;
        let config = format!("[core]\nexcludesFile = {HISTORY}/{GIT_SETTINGS}/ignore\n{line_endings}");
        for (name, content) in [("config", config.into_bytes()), ("ignore", ignore_rules)] {
            fs::write(settings.join(name), content)?;
            fs::set_permissions(settings.join(name), std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
        }
        Ok(Self { path: path.into(), has_git: is_no_link(&path.join(".git")), surroundings: dirs })
    }

    /// The path inside of the file with the person's settings of git.
    pub(super) fn git_config() -> String {
        format!("{HISTORY}/{GIT_SETTINGS}/config")
    }

    fn mounts_at(&self, place: &Path) -> Vec<Mount> {
        let git = self.path.join(".git");
        let mut mounts = vec![Mount::writable(&self.path, place)];
        if self.has_git && is_no_link(&git) {
            mounts.push(Mount::read_only(git, place.join(".git")));
        }
        mounts
    }

    /// For a worker, which is told the paths of the host.
    pub(super) fn worker_mounts(&self) -> Vec<Mount> {
        let mut mounts = Vec::from_iter(self.surroundings.iter().map(|dir| Mount::read_only(dir, dir)));
        mounts.extend(self.mounts_at(&self.path));
        mounts
    }

    /// The directory appears at `tree`, and also at its own path, which files such as those of a virtual environment name.
    pub(super) fn sandbox_mounts(&self, tree: &Path) -> Vec<Mount> {
        let mut mounts = self.worker_mounts();
        mounts.retain(|mount| has_place_inside(&mount.to));
        mounts.extend(self.mounts_at(tree));
        mounts
    }
}

impl BubblewrapSettings {
    /// Lets the sandbox work in `dir`. On a host agent with root's rights, its user becomes the directory's owner. This blocks.
    pub(crate) fn enter(&mut self, dir: ProjectDir) -> io::Result<()> {
        if self.uid.is_some() {
            let owner = dir.path.metadata()?.uid();
            self.uid = Some(owner).filter(|owner| *owner != 0);
            if owner == 0 {
                self.hide_private_files(&dir.path)?;
            }
        }
        self.project_dir = Some(dir);
        Ok(())
    }

    /// Root can read its own files without any capability. The sandbox's `/etc` has none of them.
    fn hide_private_files(&mut self, project: &Path) -> io::Result<()> {
        let tops = Vec::from_iter(
            LOCAL_DIRS.map(Path::new).into_iter().chain(self.listed_dirs()).map(Path::to_owned),
        );
        for top in tops {
            find_private(&top, project, &mut self.hidden);
            if self.hidden.len() > COVERS_MAX {
                return Err(io::Error::other(format!(
                    "root owns {}, so its sandbox would run as root, and {} has too many private files to hide; next: give the \
                     directory another owner, or add --workspace worktree",
                    project.display(),
                    top.display()
                )));
            }
        }
        Ok(())
    }
}

/// Adds what other users cannot read below `dir`, except in `project`.
fn find_private(dir: &Path, project: &Path, found: &mut Vec<PathBuf>) {
    for entry in dir.read_dir().into_iter().flatten().flatten() {
        let (path, Ok(metadata)) = (entry.path(), entry.metadata()) else { continue };
        let needed = if metadata.is_dir() { 0o001 } else { 0o004 };
        if path.starts_with(project) || found.contains(&path) || found.len() > COVERS_MAX {
            continue;
        } else if metadata.mode() & needed == 0 {
            found.push(path);
        } else if metadata.is_dir() {
            find_private(&path, project, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_path_never_covers_a_part_of_the_sandbox() {
        for (path, places) in [
            ("/home/ci/web", 2),
            ("/tmp/web", 2),
            ("/opt/web", 2),
            ("/tmp", 1),
            ("/var", 1),
            ("/workspace/web", 1),
            ("/home/agent/web", 1),
        ] {
            let dir = ProjectDir { path: path.into(), has_git: false, surroundings: Vec::new() };
            assert_eq!(dir.sandbox_mounts(Path::new("/workspace/p")).len(), places, "{path}");
        }
    }

    #[test]
    fn what_only_its_owner_can_read_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let script =
            "umask 022; mkdir -p open/a/b/c closed web; touch public open/a/b/c/key closed/key web/key
            ln -s open/a/b/c/key link; chmod 600 open/a/b/c/key web/key; chmod 700 closed";
        let mut shell = std::process::Command::new("sh");
        assert!(shell.args(["-ec", script]).current_dir(dir.path()).status().unwrap().success());
        let mut found = Vec::new();
        find_private(dir.path(), &dir.path().join("web"), &mut found);
        found.sort();
        assert_eq!(found, ["closed", "open/a/b/c/key"].map(|name| dir.path().join(name)));
    }
}

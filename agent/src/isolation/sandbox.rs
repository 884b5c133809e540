//! What a sandbox is made from, and where its files are outside and inside. Here "sandbox" includes containers.
//!
//! ```text
//! OUTSIDE, in sessions/ID/      INSIDE
//! sandbox/ (or container/, or in-place/, which has no tree)
//!     workspace/                /workspace, with the tree as PROJECT and the home as .home
//!     tree, home                links to those two; see `workspace_dir`
//!     agent/                    /workspace/.agent
//!     vault/
//! sandbox.docker/               the store of its Docker engine
//! history/                      /workspace/.history, read-only
//! layers-ID/N/                  what the session has written to a layer of its environment
//! stays/EPOCH.run/              a [`RunDir`]
//!     shown/                    /run/stratavore, read-only
//!     tmp/, var-tmp/            /tmp, /var/tmp
//!     login/                    the copy of the host's login; see `host_login`
//!     trials/ID/                the files of a fresh sandbox, laid out like those of a session
//!     door.sock, rules.json, report.json
//! ```

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_adapter::Kind;
use stratavore_journal::Pinned;
use stratavore_settings::remove::force_remove_dir;

use super::container::registries::TrustedRegistries;
use super::project_dir::ProjectDir;
use super::runtime::Runtime;
use super::setup::cache::Bounds;
pub(super) use crate::egress::PORT as EGRESS_PORT;
use crate::egress::git;

pub(crate) const AGENT_HOME: &str = "/workspace/.agent";
pub(crate) const HISTORY: &str = "/workspace/.history";
pub(super) const WORKSPACE: &str = "/workspace";
/// A link to [`REAL_HOME`].
pub(super) const HOME: &str = "/home/agent";
pub(super) const REAL_HOME: &str = "/workspace/.home";
pub(crate) const SHOWN: &str = "/run/stratavore";
/// Has this program, the command line and the host's coding agents.
pub(super) const BIN: &str = "/run/stratavore/bin";
pub(super) const OWN_PROGRAM: &str = "/run/stratavore/bin/stratavore-agent";
/// On a sandbox's loopback interface, beside the egress proxy's.
pub(super) const MODEL_PORT: u16 = 19_129;

/// The part of a run's plan that describes its sandbox.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sandbox {
    #[serde(rename = "walls")]
    pub(crate) bubblewrap: BubblewrapSettings,
    /// Set for a container.
    pub(crate) runtime: Option<Runtime>,
    /// If it is empty, a container is made from `pinned.container_files`.
    pub(crate) image: String,
    /// Whether the first files came from a runner, so that nothing is pinned from them.
    pub(crate) has_files_of_runner: bool,
    pub(crate) pinned: Pinned,
    /// The repositories on the project's list.
    pub(crate) listed_remotes: Vec<String>,
    pub(crate) is_network_open: bool,
    pub(crate) allows_web_tools: bool,
    pub(crate) allows_host_login: bool,
    /// Whether it is the default sandbox of a chat or terminal, on a host where a runner without one would run as the host agent's user.
    pub(crate) is_personal: bool,
    /// Set if it is personal, and this coding agent has no login but the host's.
    pub(crate) borrows_login_of: Option<Kind>,
    /// See [`Kind::announcements_target`].
    pub(crate) announcements_target: Option<String>,
    /// The host's setting `egress_private`.
    pub(crate) private_addresses: String,
    pub(crate) trusted_registries: TrustedRegistries,
    pub(crate) environment_bounds: Bounds,
    /// Whether overlays are worth a try on this host.
    pub(crate) mounts_layers: bool,
    /// `None` on a host that cannot redirect connections.
    pub(crate) redirection: Option<super::redirection::Redirection>,
    /// Set if it has a Docker engine.
    pub(crate) docker: Option<super::docker::Docker>,
}

/// What bubblewrap shows of this host, and as whom.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BubblewrapSettings {
    /// The user that a host agent with root's rights changes to. Even without capabilities, root would own the host's devices and
    /// secrets. With `None`, the host agent's own user is mapped into a user namespace.
    pub(crate) uid: Option<u32>,
    /// Readable, beside the system's directories.
    pub(crate) listed: Vec<PathBuf>,
    /// Hidden even if they lie below a directory that is shown.
    pub(crate) hidden: Vec<PathBuf>,
    /// Where the host keeps the `/etc` of its sandboxes. Plans of release 0.6.0 lack it.
    pub(crate) etc_copies: Option<PathBuf>,
    /// The host's setting `sandbox_toolchains`.
    pub(crate) shows_toolchains: bool,
    /// The program with which a worker reads the Compose files of a devcontainer.
    pub(crate) compose: Option<PathBuf>,
    /// Set if the session works there, and has no tree of its own.
    pub(crate) project_dir: Option<ProjectDir>,
}

impl Sandbox {
    /// The name of the directory with the session's files. Each of them can have another owner.
    pub(crate) const fn dir_name(&self) -> &'static str {
        match (&self.runtime, &self.bubblewrap.project_dir) {
            (Some(_), _) => "container",
            (None, Some(_)) => "in-place",
            (None, None) => "sandbox",
        }
    }

    /// For another sandbox beside the session's, such as that of a build or a trial.
    pub(super) fn without_personal_parts(&self) -> Self {
        let mut sandbox = Self { borrows_login_of: None, ..self.clone() };
        sandbox.bubblewrap.project_dir = None;
        sandbox
    }

    /// Whether a login for which there is no placeholder can be inside.
    pub(crate) const fn has_host_login(&self) -> bool {
        self.allows_host_login || self.borrows_login_of.is_some()
    }

    pub(super) fn remotes(&self) -> Vec<git::Remote> {
        git::resolve(&self.pinned.remotes, &self.listed_remotes)
    }

    /// Creates that directory, for the user inside.
    pub(crate) fn create_files_dir(&self, dir: &Path) -> io::Result<()> {
        [dir.into(), dir.join("agent")].iter().try_for_each(|dir| {
            fs::create_dir_all(dir)?;
            lchown(dir, self.bubblewrap.uid, self.bubblewrap.uid)
        })
    }

    /// Gives a new tree to the user inside. Nothing else may be writing to it.
    pub(crate) fn hand_over(&self, tree: &Path) -> io::Result<()> {
        let mut unvisited = Vec::from_iter(self.bubblewrap.uid.map(|_| tree.to_owned()));
        while let Some(path) = unvisited.pop() {
            let found = path.symlink_metadata()?;
            // Git would take any file that was given away for changed.
            if Some(std::os::unix::fs::MetadataExt::uid(&found)) != self.bubblewrap.uid {
                lchown(&path, self.bubblewrap.uid, self.bubblewrap.uid)?;
            }
            if found.is_dir() {
                path.read_dir()?.try_for_each(|entry| entry.map(|entry| unvisited.push(entry.path())))?;
            }
        }
        Ok(())
    }
}

/// The session's links to its project's history, beside the directory `files`.
pub(crate) fn history_dir(files: &Path) -> PathBuf {
    files.with_file_name("history")
}

/// The tree's path inside, which is the same on every host.
pub(crate) fn workspace(project: &str) -> PathBuf {
    Path::new(WORKSPACE).join(project)
}

/// The files of one life of a sandbox. The host agent and the warden talk through them, so each outlives the other's restart.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RunDir(pub(crate) PathBuf);

impl RunDir {
    pub(crate) fn of_plan(plan: &Path) -> Self {
        Self(plan.with_extension("run"))
    }

    pub(crate) fn shown(&self) -> PathBuf {
        self.0.join("shown")
    }

    pub(super) fn tmp(&self) -> PathBuf {
        self.0.join("tmp")
    }

    pub(super) fn var_tmp(&self) -> PathBuf {
        self.0.join("var-tmp")
    }

    /// Has the work directories of overlays.
    pub(super) fn layers(&self) -> PathBuf {
        self.0.join("layers")
    }

    pub(super) fn features(&self) -> PathBuf {
        self.0.join("features")
    }

    /// The run directory of what fetches images and features.
    pub(super) fn fetcher(&self) -> PathBuf {
        self.0.join("fetcher")
    }

    pub(super) fn login(&self) -> PathBuf {
        self.0.join("login")
    }

    /// Has the files of the run's fresh sandboxes, and what its warden is to do in them.
    pub(crate) fn trials(&self) -> PathBuf {
        self.0.join("trials")
    }

    /// Removes what only a running sandbox needs. The rest serves `exec` after its end.
    pub(crate) fn clear(&self) -> io::Result<()> {
        [
            self.tmp(),
            self.var_tmp(),
            self.shown(),
            self.layers(),
            self.features(),
            self.fetcher(),
            self.login(),
            self.trials(),
        ]
        .iter()
        .try_for_each(|dir| force_remove_dir(dir))
    }

    /// `None` if the file is missing, or not complete yet.
    pub(crate) fn read_json<T: serde::de::DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.0.join(name)).ok()?).ok()
    }

    /// Makes an empty directory that can be read inside.
    pub(crate) fn show_new_dir(&self, name: &str) -> io::Result<PathBuf> {
        let dir = self.shown().join(name);
        force_remove_dir(&dir)?;
        create_dir_with_mode(&self.shown(), 0o755)?;
        create_dir_with_mode(&dir, 0o755).map(|()| dir)
    }

    /// Writes a file that can be read inside, whatever the umask is.
    pub(crate) fn show_file(&self, name: &str, content: impl AsRef<[u8]>) -> io::Result<()> {
        let path = self.shown().join(name);
        fs::write(&path, content)?;
        fs::set_permissions(path, Permissions::from_mode(0o644))
    }

    /// Calls `work` with a short path for the socket `name`, since the real one can exceed the limit of 108 bytes.
    pub(crate) fn with_socket<T>(
        &self,
        name: &str,
        work: impl FnOnce(String) -> io::Result<T>,
    ) -> io::Result<T> {
        let dir = File::open(&self.0)?;
        work(format!("/proc/self/fd/{}/{name}", dir.as_raw_fd()))
    }
}

/// Reads the JSON that a sandbox has left in its coding agent's home.
pub(super) fn read_left_file<T: serde::de::DeserializeOwned>(files: &Path, name: &str) -> Option<T> {
    serde_json::from_slice(&read_left_bytes(&files.join("agent").join(name))?).ok()
}

/// A program in the sandbox could have put a link or pipe in the file's place.
pub(super) fn read_left_bytes(path: &Path) -> Option<Vec<u8>> {
    use rustix::fs::{Mode, OFlags};
    const BYTES_MAX: u64 = 64 << 20;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let mut content = Vec::new();
    file.take(BYTES_MAX).read_to_end(&mut content).ok().map(|_| content)
}

pub(super) fn create_dir_with_mode(dir: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(mode))
}

//! Gives a sandbox a rootless Docker engine of its own (rule X8 in docs/internals/protocol.md).
//!
//! ```text
//! the outer user namespace    the engine's init, which makes the mounts
//! |- the sandbox's            the session
//! `- the engine's             the activator, dockerd and all containers; it owns the network, which the session shares
//! ```
//!
//! Whoever has the socket is root in the engine's namespace. That namespace has made none of the mounts, so the kernel locks them:
//! not even a privileged container can make one writable, or look beneath it.

pub mod activator;
mod engine;
pub mod init;
mod store;
mod view;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};
use tracing::info;

pub(super) use self::engine::{Engine, StopFor};
pub(crate) use self::store::store_dir;
pub(crate) use self::view::SESSION_DIRS;
use super::redirection::Redirection;
use super::runtime::{Runtime, check_subordinate_ids};
use super::sandbox::{BIN, BubblewrapSettings};
use super::skeleton::Entry;
use super::toolchains::Toolchains;
use super::{find_system_program, is_executable};

/// For the session and for the engine, since containers such as Testcontainers' reaper mount it by this path.
const SOCKET: &str = "/var/run/docker.sock";
/// It exists once dockerd has been started.
pub(super) const LOG: &str = "/tmp/dockerd.log";
const COMPOSE: &str = "docker-compose";
/// Where packages put the plugins and helpers that are not on `PATH`.
const PROGRAM_DIRS: [&str; 5] = [
    "/usr/local/lib/docker/cli-plugins",
    "/usr/local/libexec/docker/cli-plugins",
    "/usr/lib/docker/cli-plugins",
    "/usr/libexec/docker/cli-plugins",
    "/usr/libexec/docker",
];

/// Files of the host by the names of their programs.
type Programs = BTreeMap<String, PathBuf>;

/// How this host runs an engine.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Docker {
    outer: OuterNamespace,
    servers: Programs,
    /// The command line and its plugins, which the session gets.
    pub(super) clients: Programs,
}

/// Where the outer user namespace comes from.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum OuterNamespace {
    /// It is the host's, since the host agent is root. The engine's root is this user, like the session.
    Host {
        uid: u32,
    },
    New,
    Podman(Runtime),
}

impl Docker {
    /// Makes an engine's namespaces, but starts no dockerd. The error is as in [`super::offer::Offer`].
    pub(super) fn probe(
        bubblewrap: &BubblewrapSettings,
        redirection: &Redirection,
        runtime: Option<&Runtime>,
    ) -> Result<Self, &'static str> {
        let require = |names: &[&str]| {
            names.iter().map(|name| find(name)).collect::<Option<Programs>>().ok_or("programs")
        };
        require(&["iptables", "nsenter", "unshare"])?;
        let mut servers =
            require(&["dockerd", "docker-proxy", "containerd", "containerd-shim-runc-v2", "runc"])?;
        servers.extend(find("docker-init"));
        // Up to version 27, dockerd insists that a program of this name exists.
        servers.insert("rootlesskit-docker-proxy".into(), servers["docker-proxy"].clone());
        let mut clients = require(&["docker"])?;
        clients.extend([COMPOSE, "docker-buildx"].into_iter().filter_map(find_plugin));
        check_subordinate_ids()?;

        let outer = bubblewrap.uid.map_or(OuterNamespace::New, |uid| OuterNamespace::Host { uid });
        let own = Self { outer, servers, clients };
        // AppArmor can leave user namespaces to podman alone.
        let with_podman = runtime.and_then(|runtime| own.beside(runtime));
        let works = |docker: &Self| {
            let engine = Engine::create(docker, redirection);
            engine
                .inspect_err(|error| info!(cause = %error, "a Docker engine's namespaces cannot be made"))
                .is_ok()
        };
        [own].into_iter().chain(with_podman).find(works).ok_or("namespaces")
    }

    /// For the containers of `runtime`. `None` if their root is the host's, which no engine may be.
    pub(crate) fn beside(&self, runtime: &Runtime) -> Option<Self> {
        runtime.is_rootless().then(|| Self { outer: OuterNamespace::Podman(runtime.clone()), ..self.clone() })
    }

    pub(super) fn has_compose(&self) -> bool {
        self.clients.contains_key(COMPOSE)
    }

    /// Points a session's tools at its engine.
    pub(super) fn add_to(&self, toolchains: &mut Toolchains) {
        for plugin in self.clients.keys().filter(|name| name.starts_with("docker-")) {
            let link = Entry::Link(Path::new(BIN).join(plugin));
            toolchains.skeleton.0.insert(Path::new(".docker/cli-plugins").join(plugin), link);
        }
        toolchains.variables.insert("DOCKER_HOST".into(), format!("unix://{SOCKET}"));
        // In a container, Testcontainers would look for published ports at a gateway.
        toolchains.variables.insert("TESTCONTAINERS_HOST_OVERRIDE".into(), "localhost".into());
    }
}

pub(super) fn find_compose() -> Option<PathBuf> {
    find_plugin(COMPOSE).map(|(_, file)| file)
}

fn candidates(name: &str) -> impl Iterator<Item = PathBuf> {
    let of_user = std::env::home_dir().map(|home| home.join(".docker/cli-plugins"));
    let files = of_user.into_iter().chain(PROGRAM_DIRS.map(PathBuf::from)).map(move |dir| dir.join(name));
    super::find_program(name)
        .into_iter()
        .chain(find_system_program(name))
        .chain(files.filter(|file| is_executable(file)))
}

fn find(name: &str) -> Option<(String, PathBuf)> {
    Some((name.into(), candidates(name).next()?))
}

/// Compose 1 has the same name, and is no plugin.
fn find_plugin(name: &str) -> Option<(String, PathBuf)> {
    let is_plugin = |file: &PathBuf| {
        let answer = Command::new(file).arg("docker-cli-plugin-metadata").env_clear().output();
        answer.is_ok_and(|answer| answer.status.success())
    };
    Some((name.into(), candidates(name).find(is_plugin)?))
}

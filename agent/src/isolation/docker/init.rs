//! The first process of an engine. It exits when its connection to the warden ends, and the kernel then kills all containers.
//!
//! It stays in the outer user namespace, so nothing in the engine can stop or trace it. It starts no program once the session runs.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{
    self, FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, OpenTreeFlags,
};
use rustix::process::WaitOptions;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};
use stratavore_settings::subordinate::{self, Holder};

use super::store;
use super::view::SESSION_DIRS;
use crate::isolation::sandbox::OWN_PROGRAM;
use crate::isolation::setup::kill_descendants;
use crate::isolation::{DOCKER_ACTIVATOR, wire};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The warden's first message. This process's directory of namespaces comes back. The second message carries the mount namespaces
/// of the sandbox and of the engine, and the engine's socket.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Create {
    /// Who the engine's root is, if the outer namespace is the host's.
    pub(super) root: Option<u32>,
    /// The program of that name.
    pub(super) ip: PathBuf,
}

/// The last message. A `Usage` comes back, which is empty without `search_for`.
#[derive(Serialize, Deserialize)]
pub(super) struct Stop {
    pub(super) grace: Duration,
    pub(super) search_for: Option<Vec<String>>,
}

/// The entry point. Its stdin is a socket.
pub fn main() -> ExitCode {
    let failure = serve().err().filter(|error| error.kind() != io::ErrorKind::UnexpectedEof);
    ExitCode::from(u8::from(failure.inspect(|error| eprintln!("{error}")).is_some()))
}

fn serve() -> io::Result<()> {
    if !rustix::process::getpid().is_init() {
        return Err(io::Error::other("this must be the first process of its namespace"));
    }
    rustix::process::setsid()?;
    let warden = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let users = create_namespaces(&wire::receive(&warden)?.0)?;
    // The kernel allows these only where the host's are visible. This `/sys` has only the sandbox's network.
    let mut mounts = vec![("/proc", new_file_system("proc")?), ("/sys", new_file_system("sysfs")?)];
    wire::send(&warden, &Path::new("/proc/self/ns").canonicalize()?, &[])?;

    let [sandbox, view, listener] =
        <[OwnedFd; 3]>::try_from(wire::receive::<()>(&warden)?.1).map_err(|_| io::ErrorKind::InvalidInput)?;
    mounts.extend(clone_session_dirs(sandbox)?);
    move_into_link_name_space(view.as_fd(), Some(LinkNameSpaceType::Mount))?;
    for (path, tree) in mounts {
        mount::move_mount(tree, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
            .map_err(failed_at(path))?;
    }
    // bubblewrap has added `nosuid` and `nodev`. Once those are locked, BuildKit cannot bind a directory read-only. The host's own stay.
    mount::mount_remount(store::OWN, MountFlags::BIND, "").ok();
    mount::mount_remount(store::OF_ENVIRONMENT, MountFlags::BIND | MountFlags::RDONLY, "").ok();
    start_activator(users, listener)?;
    wire::send(&warden, &(), &[])?;

    let (Stop { grace, search_for }, _) = wire::receive(&warden)?;
    end_all(grace);
    wire::send(&warden, &search_for.map(|secrets| store::measure(&secrets)).unwrap_or_default(), &[])
}

fn failed_at(what: &str) -> impl Fn(Errno) -> io::Error {
    move |error| io::Error::other(format!("{what} cannot be mounted: {error}"))
}

/// Joins the new network, and returns the engine's user namespace.
fn create_namespaces(order: &Create) -> io::Result<File> {
    let holder = Holder::start(&["--user", "--net"])?;
    let process = Path::new("/proc").join(holder.pid.to_string());
    for kind in ["uid", "gid"] {
        let ranges = match order.root {
            Some(id) => [vec![(id, 1)], subordinate::ranges(&format!("/etc/sub{kind}"))].concat(),
            None => own_ranges(&fs::read_to_string(format!("/proc/self/{kind}_map"))?),
        };
        fs::write(process.join(format!("{kind}_map")), id_map(&ranges))?;
    }
    move_into_link_name_space(File::open(process.join("ns/net"))?.as_fd(), Some(LinkNameSpaceType::Network))?;
    if !Command::new(&order.ip).args(["link", "set", "lo", "up"]).status()?.success() {
        return Err(io::Error::other("the loopback interface stays down"));
    }
    File::open(process.join("ns/user"))
}

/// The first id and the length of each range in a namespace's own map.
fn own_ranges(map: &str) -> Vec<(u32, u32)> {
    let numbers = Vec::from_iter(map.split_whitespace().filter_map(|number| number.parse().ok()));
    numbers.as_chunks().0.iter().map(|[first, _, count]| (*first, *count)).collect()
}

/// Numbers the ranges from 0 on.
fn id_map(ranges: &[(u32, u32)]) -> String {
    let mut map = String::new();
    let mut next = 0_u32;
    for (first, count) in ranges {
        map += &format!("{next} {first} {count}\n");
        next = next.saturating_add(*count);
    }
    map
}

fn new_file_system(kind: &str) -> io::Result<OwnedFd> {
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    let create = |context: OwnedFd| {
        mount::fsconfig_create(&context)?;
        mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
    };
    mount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC).and_then(create).map_err(failed_at(kind))
}

fn clone_session_dirs(sandbox: OwnedFd) -> io::Result<Vec<(&'static str, OwnedFd)>> {
    move_into_link_name_space(sandbox.as_fd(), Some(LinkNameSpaceType::Mount))?;
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let clone = |dir| Ok((dir, mount::open_tree(CWD, dir, flags).map_err(failed_at(dir))?));
    SESSION_DIRS.into_iter().filter(|dir| Path::new(dir).is_dir()).map(clone).collect()
}

/// Returns once it has left the outer namespace.
fn start_activator(users: File, listener: OwnedFd) -> io::Result<()> {
    let (channel, other_end) = UnixStream::pair()?;
    wire::send(&channel, &(), &[users.as_fd(), listener.as_fd()])?;
    // From its read-only mount, or a container could write to the host's file through `/proc`.
    Command::new(OWN_PROGRAM).arg(DOCKER_ACTIVATOR).env_clear().stdin(OwnedFd::from(other_end)).spawn()?;
    wire::receive::<()>(&channel).map(drop)
}

fn end_all(grace: Duration) {
    crate::shim::terminate_namespace();
    let began = Instant::now();
    while let Ok(ended) = rustix::process::wait(WaitOptions::NOHANG) {
        if began.elapsed() > grace {
            kill_descendants(1);
        }
        if ended.is_none() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_has_the_outer_namespaces_ids_range_by_range() {
        let outer = "  0 2900 1\n  1 100000 1000\n 1001 500000 64\n";
        assert_eq!(id_map(&own_ranges(outer)), "0 0 1\n1 1 1000\n1001 1001 64\n");
        assert_eq!(id_map(&[(77, 1), (100_000, 9)]), "0 77 1\n1 100000 9\n");
    }
}

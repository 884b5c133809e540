//! What an engine sees, and so all that a container can mount.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::lchown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Docker, store, store_dir};
use crate::egress::resolver::OWN_ADDRESS;
use crate::isolation::bubblewrap::{Mount, add_mount};
use crate::isolation::container::Link;
use crate::isolation::init::SEND_MOUNTS;
use crate::isolation::sandbox::{BIN, HOME, OWN_PROGRAM, create_dir_with_mode};
use crate::isolation::{INIT, SandboxContext, own_executable, wire};

/// They are taken out of the running sandbox, so they have the same content and overlays.
pub(crate) const SESSION_DIRS: [&str; 4] = ["/workspace", HOME, "/tmp", "/var/tmp"];
/// The host's programs, and of its settings only what those need. A session in a container has none of the host's `/etc`.
const SYSTEM_PATHS: &str = "/usr /bin /sbin /lib /lib64 /nix/store /etc/alternatives /etc/ld.so.cache /etc/protocols \
    /etc/localtime /etc/timezone /etc/os-release /etc/ssl/certs /etc/pki/ca-trust /etc/ca-certificates /var/lib/ca-certificates";
/// Many images want their tree below it.
const SOURCES: &str = "/usr/src";
/// A copy of the host agent's `SSL_CERT_FILE`, if it has one.
pub(super) const CERTIFICATES: &str = "/etc/certificates.pem";

/// Writes the engine's files, and returns the command for [`create`].
pub(super) fn prepare(
    context: &SandboxContext,
    docker: &Docker,
    socket: PathBuf,
    environment: Option<&Path>,
    links: &[Link],
) -> io::Result<Command> {
    let mut settings = context.sandbox.bubblewrap.clone();
    if context.sandbox.runtime.is_some() {
        settings.listed.clear();
    }
    let own_store = store_dir(&context.files);
    if !own_store.exists() {
        create_dir_with_mode(&own_store, 0o711)?;
    }
    lchown(&own_store, settings.uid, settings.uid)?;
    let mut mounts = vec![
        Mount::read_only(own_executable(), OWN_PROGRAM),
        Mount::read_only(socket, "/run/docker.sock"),
        Mount::read_only(context.run.shown().join("hosts"), "/etc/hosts"),
        Mount::writable(own_store, store::OWN),
    ];
    mounts.extend(environment.map(|dir| Mount::read_only(dir, store::OF_ENVIRONMENT)));
    mounts
        .extend(docker.servers.iter().map(|(name, file)| Mount::read_only(file, Path::new(BIN).join(name))));

    // Containers inherit the name server, and have a loopback interface of their own.
    let generated = [
        ("/etc/resolv.conf", format!("nameserver {OWN_ADDRESS}\n").into_bytes()),
        ("/etc/passwd", b"root:x:0:0::/run:/bin/sh\n".into()),
        ("/etc/group", b"root:x:0:\n".into()),
    ];
    let certificates =
        std::env::var_os("SSL_CERT_FILE").and_then(|file| Some((CERTIFICATES, fs::read(file).ok()?)));
    for (path, content) in generated.into_iter().chain(certificates) {
        let name = format!("docker{}", path.replace('/', "-"));
        context.run.show_file(&name, content)?;
        mounts.push(Mount::read_only(context.run.shown().join(name), path));
    }

    let mut command = settings.command_showing(&Vec::from_iter(SYSTEM_PATHS.split(' ')), &[]);
    command.args(["--perms", "1777", "--tmpfs", "/run", "--symlink", "/run", "/var/run"]);
    mounts.iter().for_each(|mount| add_mount(&mut command, mount));
    for dir in SESSION_DIRS.into_iter().chain(["/sys", "/etc/docker", "/run/docker", "/run/containerd"]) {
        command.args(["--dir", dir]);
    }
    // Compose names the sources of mounts by the paths that the session uses.
    let sources = Some(SOURCES).filter(|dir| Path::new(dir).is_dir());
    command.args(sources.iter().flat_map(|dir| ["--tmpfs", dir]));
    // The image chooses them, so none may lead bubblewrap through another link, or into a directory of the host.
    let is_free = |path: &Path| {
        let own = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/run", store::OWN, store::OF_ENVIRONMENT];
        let mut taken = SYSTEM_PATHS.split(' ').chain(SESSION_DIRS).chain(own);
        let is_source = path.parent().zip(sources).is_some_and(|(parent, dir)| parent.starts_with(dir));
        (is_source || !taken.any(|dir| path.starts_with(dir) || Path::new(dir).starts_with(path)))
            && path.is_absolute()
            && path.iter().all(|part| part != "..")
            && links.iter().filter(|other| path.starts_with(&other.path)).count() == 1
    };
    for Link { path, target } in links.iter().filter(|link| is_free(&link.path)) {
        command.arg("--symlink").args([target, path]);
    }
    command.args(["--proc", "/proc", "--remount-ro", "/", OWN_PROGRAM, INIT, SEND_MOUNTS]);
    Ok(command)
}

/// Returns the mount namespace. The engine is no child of bubblewrap, under which `sudo` would fail in every container.
pub(super) fn create(mut bubblewrap: Command) -> io::Result<OwnedFd> {
    let (channel, inner_end) = UnixStream::pair()?;
    let output = bubblewrap.stdin(OwnedFd::from(inner_end)).output()?;
    drop(bubblewrap);
    let namespace = wire::receive::<bool>(&channel).ok().and_then(|(_, mut descriptors)| descriptors.pop());
    namespace.ok_or_else(|| io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
}

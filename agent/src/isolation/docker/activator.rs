//! Starts dockerd when a client connects, and again after it has died. So a session that runs no `docker` has no daemon.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::Mode;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::view::CERTIFICATES;
use super::{LOG, store};
use crate::isolation::environment::proxy_variables;
use crate::isolation::init::DEFAULT_PATH;
use crate::isolation::sandbox::BIN;
use crate::isolation::wire;

/// The first process of dockerd's namespaces, so that a daemon that dies leaves no container, mount or state behind. Its stdin is
/// the socket, which dockerd takes as from systemd.
const SCRIPT: &str = r#"set -e
mount --make-rshared /
mount -t cgroup2 -o ro cgroup /sys/fs/cgroup
for dir in /run/docker /run/containerd /etc/docker; do mount -t tmpfs -o mode=755 tmpfs $dir; done
# runc cannot bind it from a mount whose flags are locked.
if init=$(command -v docker-init); then cp "$init" /run/docker/init; set -- "$@" --init-path=/run/docker/init; fi
sh -c 'LISTEN_PID=$$ LISTEN_FDS=1 exec "$@" 3<&0 </dev/null' sh "$@"
exit"#;
/// From version 28 on, a rootless dockerd asks RootlessKit's API how to publish ports. Here they need no help, as the network is the session's.
const ROOTLESSKIT_DIR: &str = "/run/rootlesskit";
const ROOTLESSKIT_INFO: &str = r#"{"apiVersion": "1.1.1", "version": "none", "networkDriver": {"driver": "host"}, "portDriver": {"driver": "none"}}"#;
const READY_LINE: &str = "API listen on";
const LOG_BYTES_MAX: u64 = 1 << 20;
/// After a failed start, clients are told the cause for this long. One command makes several requests.
const REFUSAL_TIME: Duration = Duration::from_secs(2);

/// The entry point. Its stdin is a socket, and the person reads its stderr.
pub fn main() -> ExitCode {
    ExitCode::from(u8::from(
        serve().inspect_err(|error| tell(&format!("Docker has failed: {error}"))).is_err(),
    ))
}

fn tell(text: &str) {
    writeln!(io::stderr(), "{text}").ok();
}

fn serve() -> io::Result<()> {
    let init = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let [users, listener] =
        <[OwnedFd; 2]>::try_from(wire::receive::<()>(&init)?.1).map_err(|_| io::ErrorKind::InvalidInput)?;
    move_into_link_name_space(users.as_fd(), Some(LinkNameSpaceType::User))?;
    crate::machine::user::switch_user(0)?;
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    fs::create_dir(ROOTLESSKIT_DIR)?;
    let api = UnixListener::bind(Path::new(ROOTLESSKIT_DIR).join("api.sock"))?;
    std::thread::Builder::new().spawn(move || {
        api.incoming().flatten().for_each(|client| drop(answer(client, "200 OK", ROOTLESSKIT_INFO)))
    })?;
    wire::send(&init, &(), &[])?;

    let listener = UnixListener::from(listener);
    loop {
        while !has_client(&listener, None) {}
        match run_daemon(&listener) {
            Ok(status) => tell(&format!(
                "the Docker engine has ended ({status}), and its containers with it; the next `docker` command starts it again"
            )),
            Err(error) => {
                refuse_clients(&listener, &format!("the session's Docker engine cannot start: {error}"))
            }
        }
    }
}

fn has_client(listener: &UnixListener, timeout: Option<Duration>) -> bool {
    let timeout = timeout.and_then(|time| Timespec::try_from(time).ok());
    poll(&mut [PollFd::new(listener, PollFlags::IN)], timeout.as_ref()).is_ok_and(|ready| ready > 0)
}

/// An error says why it never was ready.
fn run_daemon(listener: &UnixListener) -> io::Result<ExitStatus> {
    let _lock = store::open()?;
    fs::rename(LOG, format!("{LOG}.old")).ok();
    let log = File::create_new(LOG)?;
    let reader = File::open(LOG)?;
    let mut command = Command::new("unshare");
    command
        .env("PATH", format!("{BIN}:{DEFAULT_PATH}"))
        .env("HOME", "/run/docker")
        .env("ROOTLESSKIT_STATE_DIR", ROOTLESSKIT_DIR)
        .env("XDG_RUNTIME_DIR", "/run/docker");
    command
        .envs(proxy_variables())
        .envs(Path::new(CERTIFICATES).exists().then_some(("SSL_CERT_FILE", CERTIFICATES)));
    command.args([
        "--mount",
        "--uts",
        "--ipc",
        "--cgroup",
        "--pid",
        "--fork",
        "--mount-proc",
        "sh",
        "-c",
        SCRIPT,
        "sh",
    ]);
    command.args([
        "dockerd",
        "--rootless",
        "--host=fd://",
        "--pidfile=/run/docker/pid",
        "--data-root",
        store::ROOT,
    ]);
    // An environment's images are shared in this driver's layout.
    command.arg("--storage-driver=overlay2").arg(format!("--userland-proxy-path={BIN}/docker-proxy"));
    let status =
        command.stdin(OwnedFd::from(listener.try_clone()?)).stdout(log.try_clone()?).stderr(log).status()?;

    let mut bytes = Vec::new();
    reader.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    if text.contains(READY_LINE) {
        return Ok(status);
    }
    let cause = text.lines().rfind(|line| line.starts_with("failed")).or_else(|| text.lines().next_back());
    Err(io::Error::other(format!("{:.500}; see {LOG}", cause.map_or_else(|| status.to_string(), Into::into))))
}

/// Answers as dockerd does when a request fails.
fn refuse_clients(listener: &UnixListener, message: &str) {
    let body = serde_json::json!({ "message": message }).to_string();
    let began = Instant::now();
    while REFUSAL_TIME.checked_sub(began.elapsed()).is_some_and(|left| has_client(listener, Some(left))) {
        listener.accept().and_then(|(client, _)| answer(client, "503 Service Unavailable", &body)).ok();
    }
}

/// Gives any request this JSON.
fn answer(mut client: UnixStream, status: &str, body: &str) -> io::Result<()> {
    client.set_read_timeout(Some(REFUSAL_TIME))?;
    let mut method = [0; 4];
    client.read_exact(&mut method)?;
    write!(
        client,
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    )?;
    if &method != b"HEAD" {
        client.write_all(body.as_bytes())?;
    }
    client.shutdown(Shutdown::Write)?;
    io::copy(&mut client, &mut io::sink()).map(drop)
}

//! The warden's part: starts an engine's init, and holds the connection to it.

use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufReader, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use stratavore_settings::subordinate::Holder;

use super::init::{Create, Stop};
use super::{Docker, OuterNamespace, SOCKET, view};
use crate::isolation::bubblewrap::{Mount, NEW_NETWORK};
use crate::isolation::container::Link;
use crate::isolation::redirection::Redirection;
use crate::isolation::sandbox::RunDir;
use crate::isolation::setup::Usage;
use crate::isolation::started::Control;
use crate::isolation::{DOCKER_INIT, SandboxContext, environment, own_executable, say, wire};
use crate::runner::search_path;

const SOCKET_FILE: &str = "docker.sock";
/// How long containers have to end. Those of a build have longer, because many sessions will begin with their volumes.
const GRACE: Duration = Duration::from_secs(3);
const BUILD_GRACE: Duration = Duration::from_secs(20);
const MESSAGE_BYTES_MAX: u64 = 64 << 10;

/// Dropping it ends the engine and its containers at once.
pub(crate) struct Engine {
    process: Child,
    channel: UnixStream,
    /// The directory in `/proc` with the outer user namespace and the network.
    namespaces: PathBuf,
    docker: Docker,
    /// Until the init has it.
    listener: Option<UnixListener>,
}

pub(crate) enum StopFor {
    EndOfRun,
    /// The store is measured, and searched for these values.
    Environment {
        secrets: Vec<String>,
    },
}

impl Engine {
    /// Makes only the namespaces.
    pub(super) fn create(docker: &Docker, redirection: &Redirection) -> io::Result<Self> {
        let holder;
        let mut root = None;
        let mut command = match &docker.outer {
            OuterNamespace::Host { uid } => {
                root = Some(*uid);
                Command::new("unshare")
            }
            OuterNamespace::New => {
                holder = Holder::with_subordinate_ids()?;
                holder.command("unshare")
            }
            OuterNamespace::Podman(runtime) => runtime.command(&["unshare", "unshare"]),
        };
        environment::remove_given(&mut command);
        command.args(["--pid", "--fork", "--mount"]).arg(own_executable()).arg(DOCKER_INIT);
        let (channel, other_end) = UnixStream::pair()?;
        command.stdin(OwnedFd::from(other_end)).stdout(Stdio::null()).stderr(Stdio::piped());
        let process = command.current_dir("/").process_group(0).spawn()?;
        drop(command);
        let mut engine =
            Self { process, channel, namespaces: PathBuf::new(), docker: docker.clone(), listener: None };
        engine.namespaces = engine.call(&Create { root, ip: redirection.ip.clone() }, &[])?;
        Ok(engine)
    }

    /// `None` for a sandbox without Docker. The sandbox then joins the network, and [`Self::attach`] follows.
    pub(crate) fn for_sandbox(context: &SandboxContext) -> io::Result<Option<Self>> {
        let (Some(docker), Some(redirection)) = (&context.sandbox.docker, &context.sandbox.redirection)
        else {
            return Ok(None);
        };
        let mut engine = Self::create(docker, redirection)?;
        let file = Self::socket(&context.run).from;
        fs::remove_file(&file).ok();
        engine.listener = Some(context.run.with_socket(SOCKET_FILE, UnixListener::bind)?);
        // For every user of a container. The host's users cannot enter the data directory.
        fs::set_permissions(&file, Permissions::from_mode(0o666))?;
        Ok(Some(engine))
    }

    pub(crate) fn socket(run: &RunDir) -> Mount {
        Mount::read_only(run.0.join(SOCKET_FILE), SOCKET)
    }

    pub(crate) fn network(&self) -> PathBuf {
        self.namespaces.join("net")
    }

    /// Makes bubblewrap start in the outer namespace, and use the engine's network in place of a new one.
    pub(crate) fn join(&self, bubblewrap: &Command) -> Command {
        let mut command = Command::new("nsenter");
        command.env_clear().env("PATH", search_path()).current_dir("/").process_group(0);
        if !matches!(self.docker.outer, OuterNamespace::Host { .. }) {
            command.arg(format!("--user={}/user", self.namespaces.display())).arg("--preserve-credentials");
        }
        command.arg(format!("--net={}", self.network().display())).arg(bubblewrap.get_program());
        command.args(bubblewrap.get_args().filter(|argument| *argument != NEW_NETWORK));
        command
    }

    /// Gives the engine the directories of `sandbox`, in which nothing may have run yet. `environment` is the store of the session's
    /// environment, and `links` are those of a container.
    pub(in crate::isolation) fn attach(
        &mut self,
        context: &SandboxContext,
        sandbox: &Control,
        environment: Option<&Path>,
        links: &[Link],
    ) -> io::Result<()> {
        let listener = self.listener.take().ok_or(io::ErrorKind::InvalidInput)?;
        let mounts = wire::request_socket(&sandbox.open_connection()?, &wire::Request::Mounts)?;
        let command =
            view::prepare(context, &self.docker, Self::socket(&context.run).from, environment, links)?;
        let view = view::create(self.join(&command))?;
        self.call::<()>(&(), &[mounts.as_fd(), view.as_fd(), listener.as_fd()])?;
        if let Some(messages) = self.process.stderr.take() {
            let lines = BufReader::new(messages.take(MESSAGE_BYTES_MAX)).lines();
            std::thread::Builder::new()
                .spawn(move || lines.map_while(Result::ok).for_each(|line| say(&line)))?;
        }
        Ok(())
    }

    /// Lets the containers end by themselves, as far as they do.
    pub(crate) fn stop(mut self, purpose: StopFor) -> io::Result<Usage> {
        let order = match purpose {
            StopFor::EndOfRun => Stop { grace: GRACE, search_for: None },
            StopFor::Environment { secrets } => Stop { grace: BUILD_GRACE, search_for: Some(secrets) },
        };
        self.call(&order, &[])
    }

    fn call<T: DeserializeOwned>(
        &mut self,
        order: &impl Serialize,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<T> {
        let answer =
            wire::send(&self.channel, order, descriptors).and_then(|()| wire::receive(&self.channel));
        answer.map(|(answer, _)| answer).map_err(|error| self.last_words().map_or(error, io::Error::other))
    }

    fn last_words(&mut self) -> Option<String> {
        self.end();
        let mut bytes = Vec::new();
        // What podman leaves running might hold the pipe open.
        let pipe = self.process.stderr.take().filter(|pipe| rustix::io::ioctl_fionbio(pipe, true).is_ok())?;
        pipe.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes).ok();
        Some(String::from_utf8_lossy(&bytes).trim().replace('\n', "; ")).filter(|text| !text.is_empty())
    }

    fn end(&mut self) {
        self.channel.shutdown(Shutdown::Both).ok();
        self.process.wait().ok();
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.end();
    }
}

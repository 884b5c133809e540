//! The warden: the process that a sandboxed runner has outside. It starts the sandbox, is its only way out, and ends as the program
//! inside does. It belongs to the runner, so it outlives a restart of the host agent and dies at a fence.
//!
//! The program inside gets the runner's own terminal or pipes. No byte of them passes through the warden.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Resource, Rlimit, Signal};
use serde::{Deserialize, Serialize};
use stratavore_adapter::questions::wakeup;
use stratavore_proto::access::{self, Access};
use tokio::signal::unix::{SignalKind, signal};

use super::bubblewrap::Mount;
use super::devcontainer::{self, DevContainer};
use super::environment::{self, Variables};
use super::images::Images;
use super::sandbox::{OWN_PROGRAM, RunDir, SHOWN, Sandbox, workspace};
use super::setup::{Layer, Provided, Recipe, Steps};
use super::wire::{self, Exit, Order, Ready, Request, Run, Setup};
use super::{INIT, SESSION, bridges, build, exec_socket, mounts, say};
use crate::egress::{Egress, git};
use crate::sessions::start_log::{Phase, StartLog};

/// The socket to which the first process inside connects, in [`RunDir::shown`].
pub(super) const SOCKET: &str = "warden.sock";
const START_TIMEOUT: Duration = Duration::from_mins(5);
/// How long the runtime has to clean up after the sandbox's end.
const END_TIMEOUT: Duration = Duration::from_secs(10);
/// How much later than the runtime this process may notice a signal that went to both.
const SIGNAL_DELAY_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
const MESSAGE_BYTES_MAX: u64 = 16 << 10;
/// Holds the name of a run's image, for `exec` after the run's end.
const IMAGE_FILE: &str = "image";

/// A session's sandbox on this host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SandboxContext {
    pub(crate) sandbox: Sandbox,
    pub(crate) project: String,
    pub(crate) session: String,
    /// Where in the tree programs start.
    pub(crate) subdirectory: String,
    /// The directory with `tree/`, `agent/` and `home/`.
    pub(crate) files: PathBuf,
    pub(crate) history: PathBuf,
    pub(crate) recipe: Recipe,
    /// The coding agent's home, as the host agent names it.
    pub(crate) agent_home: PathBuf,
    pub(crate) run: RunDir,
    /// That of the session's newest run. It differs from `run` for a command in a resting session.
    pub(crate) sessions_run: RunDir,
    pub(crate) data_dir: PathBuf,
    /// The directory of the runner's shim, or `None` for a command in a resting session.
    pub(crate) runner_dir: Option<PathBuf>,
}

/// A sandbox whose first process is ready.
pub(super) struct Started {
    /// Of the container, if it is one.
    pub(super) name: String,
    control: Arc<Control>,
    ready: Ready,
    pid: i32,
    /// Waits for bubblewrap or the container runtime, and returns what that has said.
    runtime: JoinHandle<String>,
}

/// The connection to the first process.
struct Control {
    stream: UnixStream,
    /// Held while a message is sent.
    sending: Mutex<()>,
    /// Set once the sandbox or its runner is asked to stop. The runtime gets a runner's signal too, and may exit before the program.
    is_stopping: AtomicBool,
}

impl Control {
    fn order(&self, order: &Order, connection: Option<&UnixStream>) -> io::Result<()> {
        let _guard = self.sending.lock();
        wire::send(&self.stream, order, &Vec::from_iter(connection.map(AsFd::as_fd)))
    }

    /// Ends a sandbox whose runtime has died.
    fn cut_unless_stopping(&self) {
        if !self.is_stopping.load(Ordering::Relaxed) {
            thread::sleep(SIGNAL_DELAY_MAX);
        }
        if !self.is_stopping.load(Ordering::Relaxed) {
            self.stream.shutdown(Shutdown::Both).ok();
        }
    }
}

/// What runs in a sandbox.
pub(crate) enum Program<'a> {
    /// A session's entry point. The function returns the plan for inside.
    Session(StartLog, &'a dyn Fn(Steps, StartLog) -> Vec<u8>),
    Command(Vec<String>),
}

/// Runs `program` in a new sandbox. An error says why it did not start.
pub(crate) fn run(context: &SandboxContext, program: Program<'_>) -> Result<ExitCode, String> {
    let mounts = mounts::prepare(context).map_err(failed)?;
    // Early, so that `exec` waits for an image instead of finding no sandbox.
    let exec_listener = context.run.with_socket(exec_socket::SOCKET, UnixListener::bind).map_err(failed)?;
    let warden = Warden::new(context)?;
    let mut log = match &program {
        Program::Session(log, _) => log.clone().kept_in(&context.run.0),
        Program::Command(_) => StartLog::default(),
    };
    let (started, file, mut steps) = warden.open(mounts, &mut log).inspect_err(|_| warden.egress.close())?;
    let defaults = started.defaults(&file);
    let command = match program {
        Program::Command(command) => command,
        Program::Session(..) if !started.ready.has_shell => {
            started.finish();
            return Err(
                "the image has no shell (/bin/sh); next: use an image that has one, such as debian:stable"
                    .into(),
            );
        }
        Program::Session(_, plan) => {
            steps.commands.extend(file.start_commands);
            print_notes(&started.ready);
            context.run.show_file("plan.json", plan(steps, log)).map_err(failed)?;
            vec![OWN_PROGRAM.into(), SESSION.into(), format!("{SHOWN}/plan.json")]
        }
    };
    let exit = warden.watch(&started, exec_listener, command, defaults);
    let runtime_message = started.finish();
    warden.egress.close();
    match exit {
        Ok(exit) => Ok(exec_socket::end_like(exit)),
        Err(_) => {
            let runtime = context.sandbox.runtime.as_ref().map_or("bubblewrap", |runtime| runtime.name());
            eprintln!(
                "error: the sandbox has ended before its program\ncause: {runtime} {runtime_message}\nnext: stratavore resume {}",
                context.session
            );
            Ok(ExitCode::FAILURE)
        }
    }
}

/// Only provides the image and the environment.
pub(crate) fn warm(context: &SandboxContext) -> Result<(), String> {
    mounts::prepare(context).map_err(failed)?;
    let warden = Warden::new(context)?;
    warden.warm(&warden.images().map(|images| warden.provide_image(&images)).transpose()?.unwrap_or_default())
}

fn failed(error: io::Error) -> String {
    format!("the sandbox cannot be set up: {error}; next: stratavore doctor")
}

fn print_notes(ready: &Ready) {
    if !ready.has_git {
        say("there is no git in here, so the program cannot commit; its files are still saved");
    }
    if ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY"]
        .iter()
        .any(|name| environment::given(name).is_some())
    {
        say(
            "the launch's HTTP proxy serves only model requests; all else goes through the sandbox's proxy, and then the host's",
        );
    }
}

fn explain_failed_start(context: &SandboxContext, message: &str) -> String {
    let Some(runtime) = &context.sandbox.runtime else {
        return format!("bubblewrap {message}; next: stratavore doctor");
    };
    let lacks_library = ["GLIBC_", "shared libraries", "stratavore-agent: no such file"]
        .iter()
        .any(|words| message.contains(words))
        || (message.contains("exec container process") && message.contains("No such file"));
    if lacks_library {
        format!(
            "the image lacks the C library that this host's programs need, as Alpine and very old images do ({message}); next: use an image with a recent glibc, such as debian:stable"
        )
    } else {
        format!("{} {message}; next: check the image, and run `stratavore doctor`", runtime.name())
    }
}

pub(super) struct Warden<'a> {
    pub(super) context: &'a SandboxContext,
    egress: Arc<Egress>,
    /// Runs the proxy and the bridges.
    tasks: tokio::runtime::Handle,
}

impl<'a> Warden<'a> {
    fn new(context: &'a SandboxContext) -> Result<Self, String> {
        let egress = Egress::new(context, git::remotes(&context.sandbox), environment::git_login());
        Ok(Self { context, tasks: bridges::start_tasks(&egress).map_err(failed)?, egress })
    }

    /// A warden for another sandbox with the same way out.
    pub(super) fn at<'b>(&self, context: &'b SandboxContext) -> Warden<'b> {
        Warden { context, egress: Arc::clone(&self.egress), tasks: self.tasks.clone() }
    }

    pub(super) fn images(&self) -> Option<Images> {
        Some(Images {
            runtime: self.context.sandbox.runtime.clone()?,
            data_dir: self.context.data_dir.clone(),
        })
    }

    /// Provides the image and the environment, and starts the sandbox with them.
    fn open(
        &self,
        mut mounts: Vec<Mount>,
        log: &mut StartLog,
    ) -> Result<(Started, DevContainer, Steps), String> {
        let file = self.images().map(|images| log.time(Phase::Image, |_| self.provide_image(&images)));
        let file = file.transpose()?.unwrap_or_default();
        let mut provided = self.provide_environment(&file, log).map_err(failed)?;
        mounts.extend(provided.mount.take());
        let started = log.time(Phase::Sandbox, |log| {
            let Provided { image, layers, .. } = &provided;
            match self.start_sandbox(image, &mounts, layers) {
                // Whether overlays work depends on the kernel, the file system and the runtime.
                Err(why) if !layers.is_empty() => {
                    let started = self.start_sandbox(image, &mounts, &[])?;
                    log.note(format!("the environment is copied, since overlays fail here: {why}"));
                    self.context.give_up_layers(&mut provided, log).map(|()| started).map_err(failed)
                }
                other => other,
            }
        })?;
        Ok((started, file, provided.steps))
    }

    pub(super) fn start_sandbox(
        &self,
        image: &str,
        mounts: &[Mount],
        layers: &[Layer],
    ) -> Result<Started, String> {
        let (bubblewrap, name) =
            (&self.context.sandbox.bubblewrap, format!("stratavore-{}", uuid::Uuid::new_v4().simple()));
        let arguments = [INIT, &format!("{SHOWN}/{SOCKET}")];
        let command = match self.images() {
            None => bubblewrap.sandbox_command(mounts, layers, &arguments),
            Some(images) => {
                images.runtime.run_command(image, (&name, &images.label()), (mounts, layers), &arguments)
            }
        };
        let started = self
            .start(command, bubblewrap.uid)
            .map_err(|message| explain_failed_start(self.context, &message))?;
        if self.context.sandbox.runtime.is_some() && started.pid > 0 {
            super::runtime::adopt_into_own_cgroups(started.pid);
        }
        Ok(Started { name, ..started })
    }

    /// Runs a program that gets no input and no visitors. Of the launch's variables it has only `given`.
    pub(super) fn run_alone(
        &self,
        started: &Started,
        command: Vec<String>,
        (file, given): (&DevContainer, Variables),
        timeout: Duration,
    ) -> io::Result<Exit> {
        let (job, sandbox) = (started.new_job()?, &self.context.sandbox);
        // Through the terminal itself, a person could type into a build that serves everybody.
        let ((mut output, writer), nothing) = (io::pipe()?, std::fs::File::open("/dev/null")?);
        sandbox.bubblewrap.uid.map_or(Ok(()), |uid| super::account::chown_stdio(&[writer.as_fd()], uid))?;
        let env = environment::for_build(given, started.defaults(file), sandbox);
        let run = Run { command, env, dirs: vec![workspace(&self.context.project)] };
        wire::send(&job, &Request::Run(run), &[nothing.as_fd(), writer.as_fd(), writer.as_fd()])?;
        thread::Builder::new().spawn(move || {
            // `io::copy` would hold the lock of stderr while it waits.
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut buffer) {
                io::stderr().write_all(&buffer[..count]).ok();
            }
        })?;
        job.set_read_timeout(Some(timeout))?;
        Ok(wire::receive(&job)?.0)
    }

    /// Pulls or builds the image, and puts its name into the result.
    fn provide_image(&self, images: &Images) -> Result<DevContainer, String> {
        let (context, sandbox) = (self.context, &self.context.sandbox);
        let file = match sandbox.image.as_str() {
            "" => devcontainer::parse(&sandbox.pinned.container_files, &workspace(&context.project))?,
            image => DevContainer { image: image.into(), ..DevContainer::default() },
        };
        let remembered = context.sessions_run.0.join(IMAGE_FILE);
        if let Some(image) =
            std::fs::read_to_string(&remembered).ok().filter(|image| images.id_of(image).is_some())
        {
            return Ok(DevContainer { image, ..file });
        }
        if !file.left_out.is_empty() {
            say(&format!(
                "devcontainer.json gets nothing of the host, so this is left out: {}",
                file.left_out.join(", ")
            ));
        }
        let image = if !build::is_needed(&file) {
            images.ensure(&file.image)?
        } else if images.runtime.is_docker {
            build::build(context, images, &file, None)?
        } else {
            let holder = self.start(build::network_holder(context, images), None);
            let holder = holder.map_err(|message| {
                format!("the build has no network: bubblewrap {message}; next: stratavore doctor")
            })?;
            let built = build::build(context, images, &file, Some(holder.pid));
            holder.finish();
            built?
        };
        std::fs::create_dir_all(context.data_dir.join("images"))
            .and_then(|()| std::fs::write(remembered, &image))
            .ok();
        Ok(DevContainer { image, ..file })
    }

    /// Runs `command`, waits for its first process, and serves that one's sockets. An error continues "bubblewrap …".
    fn start(&self, mut command: Command, uid: Option<u32>) -> Result<Started, String> {
        let describe = |error: io::Error| format!("has failed: {error}");
        std::fs::remove_file(self.context.run.shown().join(SOCKET)).ok();
        let listener =
            self.context.run.with_socket(&format!("shown/{SOCKET}"), UnixListener::bind).map_err(describe)?;
        // Given the terminal, bubblewrap gives it a name inside.
        let stdout = if self.context.sandbox.runtime.is_none() { Stdio::inherit() } else { Stdio::null() };
        let mut child =
            command.stdin(Stdio::null()).stdout(stdout).stderr(Stdio::piped()).spawn().map_err(describe)?;
        let (lifeline, stderr) = (Arc::new(Mutex::new(None::<Arc<Control>>)), child.stderr.take());
        let shared_lifeline = Arc::clone(&lifeline);
        let runtime = thread::spawn(move || {
            let status = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
            shared_lifeline.lock().take().inspect(|control| control.cut_unless_stopping());
            // What is left of the sandbox might hold the pipe open.
            let mut said = Vec::new();
            stderr.map(|pipe| {
                rustix::io::ioctl_fionbio(&pipe, true)
                    .map(|()| pipe.take(MESSAGE_BYTES_MAX).read_to_end(&mut said))
            });
            let said = String::from_utf8_lossy(&said).split_whitespace().collect::<Vec<_>>().join(" ");
            format!("has ended with {status}{}{said}", if said.is_empty() { "" } else { ": " })
        });

        let began = Instant::now();
        while !poll(&mut [PollFd::new(&listener, PollFlags::IN)], Some(&POLL_INTERVAL))
            .is_ok_and(|ready| ready > 0)
        {
            if runtime.is_finished() {
                return Err(runtime.join().unwrap_or_default());
            } else if began.elapsed() > START_TIMEOUT {
                return Err(format!("has started nothing in {} minutes", START_TIMEOUT.as_secs() / 60));
            }
        }
        // Only the first connection counts, and nothing else runs inside yet.
        let (stream, _) = listener.accept().map_err(describe)?;
        std::fs::remove_file(self.context.run.shown().join(SOCKET)).map_err(describe)?;
        let pid = rustix::net::sockopt::socket_peercred(&stream).map_or(0, |peer| peer.pid.as_raw_pid());
        let access = environment::given(access::VARIABLE).and_then(|text| Access::parse(&text));
        let setup =
            Setup { uid, access_socket: access.map_or_else(|| "stratavore".into(), |access| access.socket) };
        let answer = wire::send(&stream, &setup, &[]).and_then(|()| wire::receive(&stream));
        let (ready, listeners) = answer.map_err(describe)?;
        let listeners = <[OwnedFd; 3]>::try_from(listeners)
            .map_err(|_| "passes no sockets out of a container, as runc and crun do")?;
        let _in_runtime = self.tasks.enter();
        bridges::serve(listeners, &self.egress, self.context, setup.access_socket).map_err(describe)?;
        let control = Arc::new(Control { stream, sending: Mutex::default(), is_stopping: false.into() });
        *lifeline.lock() = Some(Arc::clone(&control));
        Ok(Started { name: String::new(), control, ready, pid, runtime })
    }

    /// Runs the program inside, and lets others in meanwhile.
    fn watch(
        &self,
        started: &Started,
        exec_listener: UnixListener,
        command: Vec<String>,
        defaults: Variables,
    ) -> io::Result<Exit> {
        let files = rustix::process::getrlimit(Resource::Nofile).maximum;
        rustix::process::setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files }).ok();
        std::fs::write(self.context.run.0.join(exec_socket::DEFAULTS_FILE), serde_json::to_vec(&defaults)?)?;

        let job = started.new_job()?;
        self.pass_on_signals(&started.control, job.try_clone()?)?;
        crate::shim::release_terminal();
        exec_socket::start_program(&job, self.context, command, defaults)?;

        let control = Arc::clone(&started.control);
        thread::Builder::new().spawn(move || {
            exec_listener
                .incoming()
                .flatten()
                .try_for_each(|visitor| control.order(&Order::Serve, Some(&visitor)))
        })?;
        let (control, agent_home) = (Arc::clone(&started.control), self.context.agent_home.clone());
        thread::Builder::new().spawn(move || {
            while wire::receive::<()>(&control.stream).is_ok() {
                wakeup::wake_host_agent(&agent_home);
            }
        })?;
        Ok(wire::receive(&job)?.0)
    }

    /// Without a terminal, an interrupt or a hangup arrives here. SIGTERM goes to all descendants, which Docker's containers are not.
    fn pass_on_signals(&self, control: &Arc<Control>, job: UnixStream) -> io::Result<()> {
        let _in_runtime = self.tasks.enter();
        let [interrupts, hangups, terminations] =
            [SignalKind::interrupt(), SignalKind::hangup(), SignalKind::terminate()].map(signal);
        let (mut interrupts, mut hangups, mut terminations) = (interrupts?, hangups?, terminations?);
        let (control, is_docker) = (
            Arc::clone(control),
            self.context.sandbox.runtime.as_ref().is_some_and(|runtime| runtime.is_docker),
        );
        let is_runner = self.context.runner_dir.is_some();
        self.tasks.spawn(async move {
            loop {
                let sent = tokio::select! {
                    _ = interrupts.recv() => wire::send(&job, &Signal::INT.as_raw(), &[]),
                    // Giving up the terminal causes one, and a runner's terminal never hangs up otherwise.
                    _ = hangups.recv(), if !is_runner => wire::send(&job, &Signal::HUP.as_raw(), &[]),
                    _ = terminations.recv() => {
                        control.is_stopping.store(true, Ordering::Relaxed);
                        if is_docker { control.order(&Order::Terminate, None) } else { Ok(()) }
                    }
                };
                sent.ok();
            }
        });
        Ok(())
    }
}

impl Started {
    fn new_job(&self) -> io::Result<UnixStream> {
        let (job, inner_end) = UnixStream::pair()?;
        self.control.order(&Order::Serve, Some(&inner_end)).map(|()| job)
    }

    /// The variables of a `devcontainer.json`.
    fn defaults(&self, file: &DevContainer) -> Variables {
        let complete = |value| devcontainer::with_image_variables(value, &self.ready.env);
        file.env.iter().map(|(name, value)| (name.clone(), complete(value))).collect()
    }

    /// Ends the sandbox, and returns what the runtime has said.
    pub(super) fn finish(self) -> String {
        self.control.is_stopping.store(true, Ordering::Relaxed);
        self.control.order(&Order::Finish, None).ok();
        let began = Instant::now();
        // The connection ends with the first process. A runtime that was stopped says nothing about that.
        let is_connected = || {
            poll(&mut [PollFd::new(&self.control.stream, PollFlags::RDHUP)], Some(&Timespec::default()))
                == Ok(0)
        };
        while (!self.runtime.is_finished() || is_connected()) && began.elapsed() < END_TIMEOUT {
            thread::sleep(Duration::from_millis(2));
        }
        self.runtime
            .is_finished()
            .then(|| self.runtime.join().ok())
            .flatten()
            .unwrap_or_else(|| "does not answer".into())
    }
}

//! The warden: the process that a sandboxed runner has outside. It starts the sandbox, is its only way out, and ends as the program
//! inside does. It belongs to the runner, so it outlives a restart of the host agent and dies at a fence.
//!
//! The program inside gets the runner's own terminal or pipes. No byte of them passes through the warden.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, Signal};
use stratavore_adapter::questions::wakeup;
use stratavore_proto::access::{self, Access};
use tokio::signal::unix::{SignalKind, signal};

use super::bubblewrap::Mount;
use super::container::Layout;
use super::container::kept::{Kept, UPPER_DIR_FILE};
use super::description::Description;
use super::devcontainer::DevContainer;
use super::docker::Engine;
use super::environment::{self, Variables};
use super::fresh::FreshSandboxes;
use super::host_login::Loan;
use super::images::Images;
use super::runtime::Container;
use super::sandbox::{OWN_PROGRAM, SHOWN, workspace};
use super::setup::{Provided, Recipe, Steps, compose_command};
use super::start_log::{Phase, StartLog};
use super::started::{Control, SOCKET, Started};
use super::toolchains::{self, Toolchains};
use super::wire::{self, Exit, Order, Ready, Request, Run, Setup};
use super::{Error, FileWorker, INIT, SESSION, SandboxContext, bridges, exec_socket, mounts, say};
use crate::egress::{self, Clients, Egress, git};

const OUTPUT_BYTES_MAX: u64 = 4 << 20;
const WORKTREES_TIMEOUT: Duration = Duration::from_secs(2);

/// What runs in a sandbox.
pub(crate) enum Program<'a> {
    /// A session's entry point.
    Session {
        log: &'a StartLog,
        /// Returns the plan for inside.
        plan: &'a dyn Fn(Steps, StartLog) -> Vec<u8>,
        /// For a setup task. It is called before the sandbox starts, and returns the recipe for that.
        prove: Option<&'a dyn Fn(FreshSandboxes) -> io::Result<Recipe>>,
        /// Is called just before the entry point starts.
        on_start: &'a dyn Fn(FreshSandboxes) -> io::Result<()>,
    },
    Command(Vec<String>),
}

/// Runs `program` in a new sandbox. An error says why it did not start.
pub(crate) fn run(
    context: &SandboxContext,
    worker: &dyn FileWorker,
    program: Program<'_>,
) -> Result<ExitCode, Error> {
    let warden = Warden::new(context, worker)?;
    let mut mounts = warden.prepare_mounts()?;
    let (loan, login_mount) = Loan::begin(context)?.unzip();
    mounts.extend(login_mount);
    // Early, so that `exec` waits for an image instead of finding no sandbox.
    let exec_listener = context.run.with_socket(exec_socket::SOCKET, UnixListener::bind)?;
    let mut log = match &program {
        Program::Session { log, .. } => (*log).clone().kept_in(&context.run.0),
        Program::Command(_) => StartLog::default(),
    };
    let mut kept = warden.images().map(|images| Kept::open(images, &context.session)).transpose()?;
    let file = warden.images().map(|images| log.time(Phase::Image, |log| warden.provide_image(&images, log)));
    let file = Arc::new(file.transpose().inspect_err(|_| warden.close_egress())?.unwrap_or_default());
    let context = &warden.settle_recipe(&program, &file, &mut log)?;
    let warden = warden.at(context);
    let (started, steps) =
        warden.open(&file, mounts, kept.as_mut(), &mut log).inspect_err(|_| warden.close_egress())?;
    let defaults = log.time(Phase::Sandbox, |log| warden.begin(&started, &file, log));
    let services = Vec::from_iter(
        steps.sidecars.iter().chain(&context.recipe.settings.services).filter(|_| steps.has_docker).cloned(),
    );
    let has_servers = !context.recipe.settings.servers.is_empty();
    let command = match program {
        Program::Command(command) => {
            has_servers.then(|| say("the session rests, so its database servers are not running"));
            for services in &services {
                say(&format!(
                    "the session rests, and so do its services; `{}` starts them for one command",
                    compose_command(services, "up --wait")
                ));
            }
            command
        }
        Program::Session { .. } if !started.ready.has_shell => {
            started.finish();
            return Err(Error::NoShell);
        }
        Program::Session { plan, on_start, .. } => {
            if (!services.is_empty() || has_servers)
                && let Ok(marker) = File::create_new(context.run.tmp().join(exec_socket::STARTING_FILE))
            {
                std::os::unix::fs::fchown(marker, context.sandbox.bubblewrap.uid, None)?;
            }
            if let Some(problem) = &started.ready.home_problem {
                log.warn(format!(
                    "tools can be missing, because the session's directories cannot be prepared: {problem}"
                ));
            }
            warden.lost_worktrees(&started).into_iter().for_each(|text| log.warn(text));
            print_notes(&started.ready);
            on_start(FreshSandboxes::beside(&warden, file))?;
            show_plan(context, plan(steps, log))?
        }
    };
    let watch = || warden.watch(&started, exec_listener, command, defaults);
    let exit = match loan {
        Some(loan) => loan.during(watch),
        None => watch(),
    };
    if context.runner_dir.is_some() {
        warden.lost_worktrees(&started).iter().for_each(|text| say(text));
    }
    let runtime_message = started.finish();
    // After a run, the host agent does it. After a failure, the next start tries again and says so.
    kept.filter(|_| context.runner_dir.is_none()).map(|mut kept| kept.settle());
    warden.close_egress();
    Ok(exit.map_or_else(|_| report_early_end(context, &runtime_message), exec_socket::end_like))
}

fn report_early_end(context: &SandboxContext, runtime_message: &str) -> ExitCode {
    let runtime = context.sandbox.runtime.as_ref().map_or("bubblewrap", |runtime| runtime.name());
    eprintln!(
        "error: the sandbox has ended before its program\ncause: {runtime} {runtime_message}\nnext: stratavore resume {}",
        context.session
    );
    ExitCode::FAILURE
}

/// Returns the command that carries the plan out.
pub(super) fn show_plan(context: &SandboxContext, plan: Vec<u8>) -> io::Result<Vec<String>> {
    context.run.show_file("plan.json", plan)?;
    Ok(vec![OWN_PROGRAM.into(), SESSION.into(), format!("{SHOWN}/plan.json")])
}

/// Only provides the image and the environment.
pub(crate) fn warm(context: &SandboxContext, worker: &dyn FileWorker) -> Result<(), Error> {
    let warden = Warden::new(context, worker)?;
    warden.prepare_mounts()?;
    warden.warm(
        &warden
            .images()
            .map(|images| warden.provide_image(&images, &mut StartLog::default()))
            .transpose()?
            .unwrap_or_default(),
    )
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

pub(super) struct Warden<'a> {
    pub(super) context: &'a SandboxContext,
    pub(super) worker: &'a dyn FileWorker,
    pub(super) egress: Arc<Egress>,
    pub(super) toolchains: Arc<Toolchains>,
    /// Runs the proxy and the bridges.
    pub(super) tasks: tokio::runtime::Handle,
}

impl<'a> Warden<'a> {
    fn new(context: &'a SandboxContext, worker: &'a dyn FileWorker) -> Result<Self, Error> {
        let sandbox = &context.sandbox;
        let egress = Egress::new(egress::Settings {
            project: context.project.clone(),
            shared_dir: context.sessions_run.0.clone(),
            runner_dir: context.runner_dir.clone(),
            private_addresses: sandbox.private_addresses.clone(),
            announcements_target: sandbox.announcements_target.clone(),
            hostname: super::name_files::hostname().to_lowercase(),
            git: git::Git::new(sandbox.remotes(), environment::git_login(), sandbox.pinned.branch.clone())?
                .limit_token(&sandbox.pinned.remotes, environment::given("GIT_TOKEN_SERVERS").as_deref()),
        });
        let mut toolchains = match sandbox.runtime {
            Some(_) if !context.recipe.may_install() => Toolchains::default(),
            Some(_) => Toolchains::for_container(&toolchains::Host::current()),
            None => Toolchains::for_sandbox(&toolchains::Host::current(), &sandbox.bubblewrap),
        };
        sandbox.docker.iter().for_each(|docker| docker.add_to(&mut toolchains));
        let toolchains = Arc::new(toolchains);
        Ok(Self { context, worker, toolchains, tasks: bridges::start_tasks(&egress)?, egress })
    }

    /// A warden for another sandbox with the same way out.
    pub(super) fn at<'b>(&'b self, context: &'b SandboxContext) -> Warden<'b> {
        Warden {
            context,
            worker: self.worker,
            toolchains: Arc::clone(&self.toolchains),
            egress: Arc::clone(&self.egress),
            tasks: self.tasks.clone(),
        }
    }

    /// The context in which `program` runs.
    fn settle_recipe(
        &self,
        program: &Program<'_>,
        file: &Arc<DevContainer>,
        log: &mut StartLog,
    ) -> io::Result<SandboxContext> {
        let mut context = self.context.clone();
        if let Program::Session { prove: Some(prove), .. } = program {
            let sandboxes = FreshSandboxes::beside(self, Arc::clone(file));
            context.recipe =
                log.time(Phase::Proof, |_| prove(sandboxes)).inspect_err(|_| self.close_egress())?;
        }
        Ok(context)
    }

    pub(super) fn prepare_mounts(&self) -> io::Result<Vec<Mount>> {
        mounts::prepare(self.context, self.egress.git(), &self.toolchains)
    }

    pub(super) fn images(&self) -> Option<Images> {
        Some(Images {
            runtime: self.context.sandbox.runtime.clone()?,
            data_dir: self.context.data_dir.clone(),
        })
    }

    /// Provides the environment, and starts the sandbox with it.
    pub(super) fn open(
        &self,
        file: &DevContainer,
        mut mounts: Vec<Mount>,
        mut kept: Option<&mut Kept>,
        log: &mut StartLog,
    ) -> Result<(Started, Steps), Error> {
        let mut provided = self.provide_environment(file, log)?;
        mounts.extend(provided.mount.take());
        mounts.append(&mut provided.installations);
        if let Some(kept) = &mut kept {
            provided.image = log.time(Phase::Image, |log| kept.image_for(&provided.image, log));
        }
        let started = log.time(Phase::Sandbox, |log| {
            match self.start_sandbox(&provided, file, &mounts, kept.as_deref_mut()) {
                // Whether overlays work depends on the kernel, the file system and the runtime.
                Err(why) if !provided.layers.is_empty() => {
                    provided.layers.clear();
                    let started = self.start_sandbox(&provided, file, &mounts, kept)?;
                    log.note(format!("the environment is copied, since overlays fail here: {why}"));
                    self.context.give_up_layers(&mut provided, log)?;
                    Ok(started)
                }
                other => other,
            }
        })?;
        if let Some(mounted) = provided.delivery.take() {
            log.time(Phase::Environment, |log| self.deliver(&started, mounted, log))?;
        }
        let description = Description {
            project: &self.context.project,
            sandbox: &self.context.sandbox,
            rules: self.egress.rules(),
            toolchains: &self.toolchains,
            is_redirected: started.is_redirected,
            starts_servers: !self.context.recipe.is_proof,
            layers: provided.layers.into_iter().map(|layer| layer.to).collect(),
            file,
            account: started.ready.account.as_ref(),
            settings: &self.context.recipe.settings,
        };
        let description = description.text();
        Ok((
            started,
            Steps {
                has_docker: self.context.sandbox.docker.is_some(),
                description: Some(description),
                sidecars: file.sidecars.as_ref().map(|sidecars| sidecars.services()),
                subdirectory: file.folder.as_ref().and_then(|folder| folder.subdirectory.clone()),
                commands: [provided.steps.commands, file.start_commands.clone()].concat(),
            },
        ))
    }

    /// Without `kept`, a container's changes end with it.
    pub(super) fn start_sandbox(
        &self,
        provided: &Provided,
        file: &DevContainer,
        mounts: &[Mount],
        mut kept: Option<&mut Kept>,
    ) -> Result<Started, Error> {
        let SandboxContext { sandbox, run, .. } = self.context;
        let Provided { image, layers, docker_store, .. } = provided;
        let name = &format!("stratavore-{}", uuid::Uuid::new_v4().simple());
        let arguments = [INIT, &format!("{SHOWN}/{SOCKET}")];
        let mut engine = Engine::for_sandbox(self.context).map_err(Error::Docker)?;
        let mounts =
            &Vec::from_iter(mounts.iter().cloned().chain(engine.iter().map(|_| Engine::socket(run))));
        let mut started = match self.images() {
            None => {
                let command =
                    sandbox.bubblewrap.sandbox_command(mounts, layers, &self.toolchains.links, &arguments)?;
                self.start(engine.as_ref().map(|engine| engine.join(&command)).unwrap_or(command), None)?
            }
            Some(images) => {
                file.sidecars.iter().try_for_each(|sidecars| sidecars.show(run))?;
                let stays = kept.as_mut().map_or(Ok(false), |kept| kept.note(name, Vec::new()))?;
                let label = (!stays).then(|| images.label());
                let network = engine.as_ref().map(Engine::network);
                let container =
                    Container { image, name, label, ids: file.layout.ids, mounts, layers, network };
                let layout = Layout { awaits_home: provided.delivery.is_some(), ..file.layout.clone() };
                let started = self.start(images.runtime.run_command(container, &arguments), Some(layout))?;
                if started.pid > 0 {
                    super::runtime::adopt_into_own_cgroups(started.pid);
                }
                std::fs::write(
                    run.0.join(UPPER_DIR_FILE),
                    serde_json::json!(started.ready.upper_dir).to_string(),
                )?;
                started
            }
        };
        let links = Vec::from_iter(
            started.ready.account.iter().map(|account| account.home_link()).chain(file.layout.links()),
        );
        kept.map(|kept| kept.note(name, links.iter().map(|link| link.path.clone()).collect())).transpose()?;
        if let Some(engine) = &mut engine
            && let Err(error) = engine.attach(self.context, &started.control, docker_store.as_deref(), &links)
        {
            started.finish();
            return Err(Error::Docker(error));
        }
        started.engine = engine;
        started.name.clone_from(name);
        Ok(started)
    }

    /// A program at the top of the tree.
    pub(super) fn job(&self, command: Vec<String>, env: Variables) -> Run {
        Run { command, env, dirs: vec![workspace(&self.context.project)], is_root: false }
    }

    /// Runs a program that gets no input and no visitors. Returns its stdout too.
    pub(super) fn run_alone(
        &self,
        started: &Started,
        run: Run,
        timeout: Duration,
    ) -> io::Result<(Exit, Vec<u8>)> {
        self.run_alone_unless(started, run, timeout, &|| false)
    }

    pub(super) fn run_alone_unless(
        &self,
        started: &Started,
        run: Run,
        timeout: Duration,
        is_obsolete: &dyn Fn() -> bool,
    ) -> io::Result<(Exit, Vec<u8>)> {
        let job = started.control.open_connection()?;
        // Through the terminal itself, a person could type into a build that serves everybody.
        let nothing = File::open("/dev/null")?;
        let (mut messages, writer) = io::pipe()?;
        // No pipe, which a daemon could keep open.
        let mut output = File::from(rustix::fs::memfd_create("output", rustix::fs::MemfdFlags::CLOEXEC)?);
        if let Some(uid) = self.context.sandbox.bubblewrap.uid {
            crate::machine::user::chown_stdio(&[writer.as_fd()], uid)?;
        }
        wire::send(&job, &Request::Run(run), &[nothing.as_fd(), output.as_fd(), writer.as_fd()])?;
        thread::Builder::new().spawn(move || {
            // `io::copy` would hold the lock of stderr while it waits.
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = messages.read(&mut buffer) {
                io::stderr().write_all(&buffer[..count]).ok();
            }
        })?;
        super::time_limit::await_reply(&job, self.context, timeout, is_obsolete)?;
        job.set_read_timeout(Some(timeout))?;
        let (exit, _) = wire::receive(&job)?;
        let mut bytes = Vec::new();
        output.rewind()?;
        output.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok((exit, bytes))
    }

    /// Starts `command`, and serves the sockets of its first process.
    pub(super) fn start(&self, command: Command, layout: Option<Layout>) -> Result<Started, Error> {
        let access = environment::given(access::VARIABLE).and_then(|text| Access::parse(&text));
        let setup = Setup {
            uid: self.context.sandbox.bubblewrap.uid,
            layout,
            access_socket: access.map_or_else(|| "stratavore".into(), |access| access.socket),
        };
        let (mut started, listeners) = Started::spawn(self.context, command, &setup)?;
        let _in_runtime = self.tasks.enter();
        if let Some(redirection) = &self.context.sandbox.redirection {
            let widest =
                self.context.sandbox.docker.as_ref().map_or(Clients::Sandbox, |_| Clients::Containers);
            match redirection.set_up(listeners[0].as_fd(), &self.egress.rules().listed_addresses(), widest) {
                Ok(sockets) => {
                    sockets
                        .into_iter()
                        .try_for_each(|sockets| bridges::serve_redirection(sockets, &self.egress))?;
                    started.is_redirected = true;
                }
                Err(error) => say(&format!(
                    "only programs that follow proxy variables reach the network, since connections cannot be redirected: {error}"
                )),
            }
        }
        bridges::serve(listeners, &started.control, &self.egress, self.context, setup.access_socket)?;
        Ok(started)
    }

    /// What to say, at a run's end and at the next start, of worktrees that are not kept.
    fn lost_worktrees(&self, started: &Started) -> Option<String> {
        // Those of the project's directory are the person's, and only out of sight.
        if self.context.sandbox.bubblewrap.project_dir.is_some() {
            return None;
        }
        let connection = started.control.open_connection().ok()?;
        connection.set_read_timeout(Some(WORKTREES_TIMEOUT)).ok()?;
        wire::send(&connection, &Request::UnkeptWorktrees(workspace(&self.context.project)), &[]).ok()?;
        let (dirs, _) = wire::receive::<Vec<String>>(&connection).ok()?;
        (!dirs.is_empty()).then(|| {
            format!(
                "uncommitted work in the git worktree {:.500} is lost, because a sandbox does not keep that place; its branch is kept, \
                 so run `git worktree prune`, and add it again below /workspace",
                super::setup::some_of(&dirs)
            )
        })
    }

    fn close_egress(&self) {
        if !self.egress.close() {
            say("the host cannot write to its disk, so `sessions network` may lack the last connections");
        }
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

        let job = started.control.open_connection()?;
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

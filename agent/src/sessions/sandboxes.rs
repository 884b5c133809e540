//! Connects a session's plan with its sandbox: what the plan records, and the entry points that run outside and start it.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use stratavore_adapter::{HostLogin, Kind, Mode};
use stratavore_journal::Pinned;
use stratavore_proto::model_api::ModelApi;
use stratavore_proto::v1;
use stratavore_settings::dirs;
use stratavore_settings::project::Settings;

use super::session_dir::{self, RunPlan};
use super::{Error, Owner, Sessions};
use crate::isolation::container::kept::Kept;
use crate::isolation::container::registries::TrustedRegistries;
use crate::isolation::images::Images;
use crate::isolation::sandbox::{AGENT_HOME, RunDir, Sandbox, history_dir, workspace};
use crate::isolation::setup::reads::Fingerprints;
use crate::isolation::setup::{Recipe, Steps};
use crate::isolation::start_log::StartLog;
use crate::isolation::warden::{self, Program};
use crate::isolation::{FileWorker, SandboxContext, exec_socket};

impl Sessions {
    /// Describes the sandbox that a start asks for, says whether it is unattended, and moves the rest of that request to its usual
    /// place. A host that cannot provide the level fails the start (rule X2).
    pub(super) fn take_sandbox(&self, start: &mut v1::RunnerStart) -> Result<Option<(Sandbox, bool)>, Error> {
        let Some(asked) = start.sandbox.take() else { return Ok(None) };
        let mut sandbox = self.describe_sandbox(&asked, (start.cpu_milli, start.memory_bytes))?;
        let session = asked.session.ok_or_else(|| not_offered("sandbox"))?;
        let wants_account = false;
        sandbox.is_personal = session.has_personal_sandbox && !self.accounts.should_isolate(wants_account);
        let kind = Kind::parse(&session.agent);
        sandbox.borrows_login_of =
            kind.filter(|kind| sandbox.is_personal && self.lacks_login(*kind, &asked.env));
        if let (Some(kind), Some(mode), false) = (kind, Mode::parse(&session.mode), session.chat) {
            sandbox.announcements_target = kind.announcements_target(mode).map(String::from);
        }
        (start.command, start.env, start.workdir, start.session) =
            (asked.command, asked.env, asked.workdir, Some(session));
        // The proxy adds the key of a stored Bedrock provider.
        let has_bedrock_provider =
            start.env.iter().any(|var| var.name == ModelApi::Bedrock.binding_variable());
        let unproxied =
            start.env.iter().filter(|var| !(has_bedrock_provider && var.name == "CLAUDE_CODE_USE_BEDROCK"));
        if !sandbox.allows_host_login
            && !sandbox.is_personal
            && stratavore_proxy::selects_cloud(unproxied.map(|var| (&var.name, &var.value)))
        {
            return Err(Error::Failed(format!(
                "the login for Bedrock, Vertex or Foundry would be readable inside the sandbox; next: to accept that, run \
                 `stratavore projects set {} --allow @host-login`; `stratavore providers set bedrock` keeps a Bedrock API key outside",
                start.project
            )));
        }
        Ok(Some((sandbox, asked.unattended)))
    }

    /// Whether only the login of the host agent's user is left for this coding agent.
    fn lacks_login(&self, kind: Kind, env: &[v1::EnvVar]) -> bool {
        let Some(agent) = kind.coding_agent().filter(|_| HostLogin::of(kind).is_some()) else { return false };
        let is_provider = |name: &str| {
            ModelApi::ALL.iter().any(|api| agent.apis.contains(&api.name()) && name == api.binding_variable())
        };
        !env.iter().any(|var| agent.is_login_variable(&var.name) || is_provider(&var.name))
            && !super::programs::has_host_key(agent, self.registry.data_dir().root())
    }

    pub(super) fn describe_sandbox(
        &self,
        asked: &v1::SandboxStart,
        (cpu_milli, memory_bytes): (u32, u64),
    ) -> Result<Sandbox, Error> {
        let mut bubblewrap = self.offer.bubblewrap.clone().map_err(|_| not_offered("sandbox"))?;
        let runtime = asked
            .is_container
            .then(|| self.offer.runtime.clone().map_err(|_| not_offered("container")))
            .transpose()?;
        // A container's root owns its files.
        bubblewrap.uid = bubblewrap.uid.filter(|_| runtime.is_none());
        let rules = asked.rules.clone().unwrap_or_default();
        let docker = self.offer.docker.as_ref().ok().filter(|_| asked.has_docker);
        let docker = docker.and_then(|docker| {
            runtime.as_ref().map_or_else(|| Some(docker.clone()), |runtime| docker.beside(runtime))
        });
        if asked.has_docker && docker.is_none() {
            return Err(Error::Failed(
                "this host does not offer the Docker engine that the project has; next: stratavore doctor"
                    .into(),
            ));
        }
        Ok(Sandbox {
            docker,
            bubblewrap,
            environment_bounds: self.environment_bounds(),
            mounts_layers: self.config.environment_overlays && self.offer.mounts_layers(runtime.as_ref()),
            runtime: runtime.map(|runtime| runtime.with_limits(cpu_milli, memory_bytes)),
            redirection: self.offer.redirection.clone().ok(),
            image: asked.image.clone(),
            has_files_of_runner: asked.has_files_of_runner,
            pinned: Default::default(),
            listed_remotes: rules.remotes,
            is_network_open: rules.network == "open",
            allows_web_tools: rules.allows_web_tools || rules.network == "open",
            allows_host_login: rules.allows_host_login,
            is_personal: false,
            borrows_login_of: None,
            announcements_target: None,
            private_addresses: self.config.egress_private.clone(),
            trusted_registries: TrustedRegistries::from_setting(&self.config.trusted_registries),
        })
    }

    /// Whether `dir` leads into the files of the host agent or of its accounts.
    pub(super) fn is_private(&self, dir: &Path) -> bool {
        let mut private = self.private_dirs().into_iter().flat_map(|private| private.canonicalize());
        dir.canonicalize().is_ok_and(|real| private.any(|private| real.starts_with(private)))
    }

    /// Fails for a directory that has what no sandbox may see.
    pub(super) fn check_may_show_to_sandbox(&self, dir: &Path) -> Result<(), Error> {
        let real = dir.canonicalize()?;
        // The logins of the command line, and the nodes of `stratavore up`.
        let own = [dirs::config_dir(), dirs::state_dir()].into_iter().flatten();
        let holds_own = own.flat_map(|own| own.canonicalize()).any(|own| own.starts_with(&real));
        if holds_own || self.is_private(dir) || self.check_excludes_credentials(dir).is_err() {
            return Err(Error::Failed(format!(
                "a sandbox cannot get {}, which holds a home directory or the host's own files; next: add --from DIR or --workspace scratch, or --isolation process to do without a sandbox",
                dir.display()
            )));
        }
        Ok(())
    }

    /// Keeps what the run, which has ended, has changed of its image. After a failure the next start tries again, and says so.
    pub(super) async fn keep_container(&self, session: &str, plan: &RunPlan) {
        if let Some(runtime) = plan.sandbox.as_ref().and_then(|sandbox| sandbox.runtime.clone()) {
            let images = Images { runtime, data_dir: self.registry.data_dir().root().into() };
            let session = session.to_owned();
            if let Err(error) = super::run_blocking(move || Ok(Kept::open(images, &session)?.settle()?)).await
            {
                tracing::warn!(runner = plan.runner, %error, "the changes of a container are not kept yet");
            }
        }
    }

    /// Removes the kept containers of deleted sessions. This blocks.
    pub(super) fn forget_containers(&self) {
        Kept::clean_up(self.registry.data_dir().root());
    }

    /// Removes unused images and the containers of killed runners. This blocks.
    pub(super) fn clean_up_containers(&self) {
        if let Ok(runtime) = self.offer.runtime.clone() {
            let images = Images { runtime, data_dir: self.registry.data_dir().root().into() };
            images.clean_up(self.config.images_max as usize, self.retention());
        }
    }
}

fn not_offered(level: &str) -> Error {
    Error::Failed(format!("this host does not offer --isolation {level}; next: stratavore doctor"))
}

/// A sandboxed session's files, as its warden reaches them.
pub(super) struct SessionFiles(SandboxContext);

impl SessionFiles {
    pub(super) fn of(context: &SandboxContext) -> Self {
        Self(context.clone())
    }

    /// Its worker ends with it, and so does not stay for the whole run.
    pub(super) fn owner(&self) -> Owner {
        Owner::for_sandbox(self.0.sandbox.bubblewrap.clone(), self.0.files.clone(), self.0.project.clone())
    }
}

impl FileWorker for SessionFiles {
    fn differences(&self, read: Fingerprints) -> std::io::Result<Vec<String>> {
        Ok(self.owner().setup_differences(self.0.files.join("tree"), read)?)
    }

    fn read_text(&self, name: &str) -> std::io::Result<String> {
        const BYTES_MAX: u64 = 4 << 20;
        let file = self.owner().open(&self.0.files.join("tree").join(name), super::owner::Access::Read)?;
        std::io::read_to_string(std::io::Read::take(file, BYTES_MAX))
    }

    fn make_mount_points(&self, layers: &[String]) -> std::io::Result<Vec<String>> {
        let owner = self.owner();
        let mut made = Vec::new();
        for top in ["tree/", "home/"] {
            let wanted =
                Vec::from_iter(layers.iter().filter_map(|name| name.strip_prefix(top)).map(str::to_owned));
            if !wanted.is_empty() {
                let granted =
                    owner.make_mount_points(self.0.files.join(top), wanted.clone(), top == "tree/")?;
                made.extend(
                    wanted.iter().filter(|name| granted.contains(name)).map(|name| format!("{top}{name}")),
                );
            }
        }
        Ok(made)
    }
}

/// Returns what is pinned for a run, and whether the tree now describes another container. A fork inherits `earlier`, but gets the
/// branch of its own. This blocks.
pub(super) fn pin(
    sandbox: &Sandbox,
    (owner, tree, trusted): (&Owner, PathBuf, Option<String>),
    earlier: Option<Pinned>,
    (session, branch): (String, String),
) -> Result<(Pinned, bool), Error> {
    let needs_files = sandbox.runtime.is_some() && sandbox.image.is_empty();
    let pinned = match earlier {
        Some(earlier) => {
            let is_outdated = needs_files
                && owner.container_files(tree, trusted).ok().as_ref() != Some(&earlier.container_files);
            let branch = if earlier.session == session { earlier.branch.clone() } else { branch };
            return Ok((Pinned { session, branch, ..earlier }, is_outdated));
        }
        None if sandbox.has_files_of_runner => Pinned::default(),
        None => {
            let container_files = owner
                .container_files(tree.clone(), trusted)
                .or_else(|error| if needs_files { Err(error) } else { Ok(Default::default()) })?;
            Pinned { remotes: owner.remote_urls(tree)?, container_files, ..Pinned::default() }
        }
    };
    Ok((Pinned { session, branch, ..pinned }, false))
}

/// `path` is that of the plan: `DATA/sessions/ID/stays/EPOCH.json`.
fn context(plan: &RunPlan, sandbox: Sandbox, path: &Path) -> SandboxContext {
    let above = |levels| path.ancestors().nth(levels).map(PathBuf::from).unwrap_or_default();
    let (root, data_dir) = (above(2), above(4));
    SandboxContext {
        project: plan.project.clone(),
        session: root.file_name().unwrap_or_default().to_string_lossy().into(),
        subdirectory: plan.start.subdirectory.clone(),
        files: root.join(sandbox.dir_name()),
        history: history_dir(&root.join(sandbox.dir_name())),
        recipe: plan.recipe.clone(),
        agent_home: plan.start.dir.clone(),
        run: RunDir::of_plan(path),
        sessions_run: RunDir::of_plan(path),
        runner_dir: Some(data_dir.join("runners").join(&plan.runner)),
        data_dir,
        sandbox,
    }
}

impl RunPlan {
    /// The plan with the paths inside a sandbox, as JSON.
    pub(super) fn for_inside(&self, steps: Steps, start_log: StartLog) -> Vec<u8> {
        let mut plan =
            Self { sandbox: None, workdir: PathBuf::new(), setup: None, steps, start_log, ..self.clone() };
        plan.start.tree = workspace(&plan.project);
        plan.start.dir = AGENT_HOME.into();
        serde_json::to_vec(&plan).unwrap_or_default()
    }
}

/// Runs the session's entry point again, inside.
pub(super) fn run_session(plan: &RunPlan, sandbox: Sandbox, path: &Path) -> ExitCode {
    let proved = OnceCell::new();
    let prove = |sandboxes| {
        let setup = plan.work.setup.clone().unwrap_or_default();
        let recipe = super::assessment::setup_lab::begin(plan, &setup, sandboxes)?;
        // The coding agent's tries start the services themselves.
        let settings = Settings {
            refresh: None,
            services: None,
            servers: Default::default(),
            ..recipe.settings.clone()
        };
        proved.get_or_init(|| RunPlan { recipe: Recipe { settings, ..recipe.clone() }, ..plan.clone() });
        Ok(recipe)
    };
    let program = Program::Session {
        log: &plan.start_log,
        plan: &|steps, log| proved.get().unwrap_or(plan).for_inside(steps, log),
        prove: if plan.work.setup.is_some() { Some(&prove) } else { None },
        on_start: &|sandboxes| super::assessment::trials::start(plan, sandboxes),
    };
    let context = context(plan, sandbox, path);
    warden::run(&context, &SessionFiles::of(&context), program)
        .unwrap_or_else(|error| report("the session cannot start", &error))
}

fn report(what: &str, error: &crate::isolation::Error) -> ExitCode {
    super::entrypoint::report_failure(what, &format!("{error}\nnext: {}", error.next_step()))
}

/// The entry point of `stratavore exec` in a sandboxed session. Its arguments are the path of the newest plan, and the command.
pub fn exec_user_command() -> ExitCode {
    crate::machine::memory::set_oom_score(
        rustix::process::getpid().as_raw_pid(),
        crate::machine::memory::COMMAND_SCORE,
    );
    rustix::process::setsid().ok();
    let mut arguments = std::env::args().skip(2);
    let path = PathBuf::from(arguments.next().unwrap_or_default());
    let context =
        session_dir::read_plan(&path).and_then(|plan| Some(context(&plan, plan.sandbox.clone()?, &path)));
    let what = "the command cannot be run";
    let Some(context) = context else {
        return super::entrypoint::report_failure(what, &format!("{} cannot be read", path.display()));
    };
    let runner_dir = context.runner_dir.clone().unwrap_or_default();
    let files = SessionFiles::of(&context);
    let is_running = || crate::runner::read_life(&runner_dir) != stratavore_proxy::Life::Over;
    exec_socket::exec(context, &files, is_running, arguments.collect())
        .unwrap_or_else(|error| report(what, &error))
}

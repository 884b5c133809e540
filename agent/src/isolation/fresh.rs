//! Runs a program on a given tree in a *fresh sandbox*: one like the session's, with the same paths, image, way out and limits, but
//! with nothing that the session has written. Neither can reach the other (rule G8).

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use stratavore_settings::project::Settings;

use super::devcontainer::DevContainer;
use super::sandbox::{RunDir, history_dir, read_left_file};
use super::setup::delivery::SETUP_MARKER;
use super::setup::{Recipe, Steps};
use super::start_log::StartLog;
use super::toolchains::Toolchains;
use super::warden::{Warden, show_plan};
use super::wire::Exit;
use super::{Error, FileWorker, SandboxContext, environment, workspace_dir};
use crate::egress::Egress;

/// In the coding agent's home of a fresh sandbox.
pub(crate) const RESULT_FILE: &str = "trial.json";
/// A setup task always reaches it, to try out languages and servers.
const CONDA_HOST: &str = "conda.anaconda.org";

/// What a warden needs to start fresh sandboxes from another thread. They end with its process.
pub(crate) struct FreshSandboxes {
    pub(crate) session: SandboxContext,
    file: Arc<DevContainer>,
    egress: Arc<Egress>,
    toolchains: Arc<Toolchains>,
    tasks: tokio::runtime::Handle,
}

impl FreshSandboxes {
    pub(super) fn beside(warden: &Warden<'_>, file: Arc<DevContainer>) -> Self {
        Self {
            session: warden.context.clone(),
            file,
            egress: Arc::clone(&warden.egress),
            toolchains: Arc::clone(&warden.toolchains),
            tasks: warden.tasks.clone(),
        }
    }

    /// Makes the files of a sandbox in `dir`, and moves `tree` there.
    pub(crate) fn create(&self, dir: &Path, tree: &Path, recipe: Recipe) -> io::Result<SandboxContext> {
        let files = dir.join("files");
        let context = SandboxContext {
            sandbox: self.session.sandbox.without_personal_parts(),
            recipe,
            agent_home: files.join("agent"),
            run: RunDir(dir.join("run")),
            files,
            ..self.session.clone()
        };
        context.sandbox.create_files_dir(&context.files)?;
        std::os::unix::fs::symlink(&context.history, history_dir(&context.files))?;
        File::create_new(context.agent_home.join(SETUP_MARKER))?;
        fs::rename(tree, context.files.join("tree"))?;
        workspace_dir::gather(&context.files, &context.project, context.sandbox.bubblewrap.uid)?;
        Ok(context)
    }

    /// Moves the tree out of the sandbox in `dir`, which has ended.
    pub(crate) fn take_tree(&self, dir: &Path, to: &Path) -> io::Result<()> {
        workspace_dir::take_out_tree(&dir.join("files"), &self.session.project)?;
        fs::rename(dir.join("files/tree"), to)
    }

    /// Runs the entry point of sessions with what `plan` returns, and reads its [`RESULT_FILE`].
    pub(crate) fn run<T: DeserializeOwned>(
        &self,
        context: &SandboxContext,
        worker: &dyn FileWorker,
        plan: &dyn Fn(Steps, StartLog) -> Vec<u8>,
        timeout: Duration,
        is_obsolete: &dyn Fn() -> bool,
    ) -> Result<T, Error> {
        let warden = Warden {
            context,
            worker,
            egress: Arc::clone(&self.egress),
            toolchains: Arc::clone(&self.toolchains),
            tasks: self.tasks.clone(),
        };
        let mut log = StartLog::default();
        let (started, steps) = warden.open(&self.file, warden.prepare_mounts()?, None, &mut log)?;
        let defaults = warden.begin(&started, &self.file, &mut log);
        let mut env = environment::for_inside(&environment::of_this_process(), defaults, &context.sandbox);
        // With this it could read the session's conversation, and act in its name.
        env.remove(stratavore_proto::access::VARIABLE);
        let exit = show_plan(context, plan(steps, log)).and_then(|command| {
            warden.run_alone_unless(&started, warden.job(command, env), timeout, is_obsolete)
        });
        started.finish();
        match exit {
            Ok((Exit::Code(0), _)) => read_left_file(&context.files, RESULT_FILE).ok_or(Error::NoResult),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(Error::Overdue(timeout.into())),
            _ => Err(Error::NoResult),
        }
    }

    /// The destinations that the run was refused, each with the reason and whether it is allowed by now.
    pub(crate) fn refusals(&self) -> Vec<(String, String, bool)> {
        let rules = self.egress.rules();
        let describe = |(target, reason): (String, String)| {
            let is_allowed = rules.allows(&target) && reason != stratavore_proto::PRIVATE_ADDRESS_REASON;
            (target, reason, is_allowed)
        };
        self.egress.all_refused().into_iter().map(describe).collect()
    }

    /// What the result of a check can depend on, beside its files.
    pub(crate) fn conditions(&self) -> serde_json::Value {
        self.conditions_with(&self.session.recipe.settings, &self.egress.rules().hosts)
    }

    /// Likewise, but equal for a setup task's proof with these `settings` and for the task that gets them.
    pub(crate) fn conditions_of_proof(&self, settings: &Settings) -> serde_json::Value {
        let mut hosts = self.egress.rules().hosts;
        hosts.retain(|host| host != CONDA_HOST);
        self.conditions_with(settings, &hosts)
    }

    fn conditions_with(&self, settings: &Settings, hosts: &[String]) -> serde_json::Value {
        let SandboxContext { project, subdirectory, .. } = &self.session;
        let variables = self.session.build_variables();
        serde_json::json!([
            project,
            settings,
            subdirectory,
            variables,
            self.file.image,
            self.toolchains.variables,
            hosts
        ])
    }
}

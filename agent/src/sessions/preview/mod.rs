//! The host agent's part in a preview: it prepares the files, reads the settings, and tracks visits. [`application`] runs inside the sandbox.

pub(super) mod application;
pub(super) mod failure;
mod probe;
mod process;

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use stratavore_journal::Record;
use stratavore_proto::{SessionState, v1};
use stratavore_settings::project::{NAME, PreviewSettings};
use tokio::net::TcpStream;

use super::owner::Access;
use super::work::{Git, unmask};
use super::{Error, RunPlan, SessionDir, SessionRun, run_blocking};

const FILE_BYTES_MAX: u64 = 1 << 20;
/// After this long without a visit, a preview gives up its place to a waiting runner.
const UNUSED_AFTER: Duration = Duration::from_mins(2);

/// The part of a run's plan that makes it a preview. See [`v1::PreviewSpec`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Plan {
    pub(super) source: String,
    base_commit: Option<String>,
    person: String,
    /// Set while the run is prepared.
    settings: PreviewSettings,
}

impl Plan {
    pub(super) fn note(&self) -> Option<String> {
        self.settings.note.clone()
    }
}

impl From<v1::PreviewSpec> for Plan {
    fn from(v1::PreviewSpec { source, base_commit, person, .. }: v1::PreviewSpec) -> Self {
        Self { source, base_commit, person, settings: PreviewSettings::default() }
    }
}

/// Tells a coding agent how it can look at its own work.
pub(super) fn describe(settings: &PreviewSettings) -> String {
    if !settings.servers.is_empty() || !settings.prepare.is_empty() || settings.note.is_some() {
        return "Reviewers open the application as the `preview` section of .stratavore.yaml says. To look at your work, run its `prepare` commands, and its servers in the background with their PORT; stop them before you finish.".into();
    }
    format!(
        "Reviewers open the application on port {0} by running this command in the repository's root, with PORT={0}. You can run it in the background to look at your work; stop it before you finish.\n{1}",
        settings.port,
        stratavore_adapter::mail::quoted(&settings.command)
    )
}

/// A guarded session has the base's settings, and any other those of its own files. This blocks.
pub(super) fn read_settings(dir: &SessionDir, plan: &RunPlan) -> Result<PreviewSettings, Error> {
    let mut content = Vec::new();
    if !plan.start.is_guarded
        && let Ok(file) = dir.owner.open(&plan.start.tree.join(NAME), Access::Read)
    {
        file.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
    }
    let own = PreviewSettings::parse(&content).map_err(|error| Error::Failed(error.to_string()))?;
    own.or_else(|| plan.work.terms.preview.clone())
        .ok_or_else(|| Error::Failed(format!("this version of the files has no `preview` section in {NAME}")))
}

/// Completes the plan of a preview, once its tree and terms are in place.
pub(super) async fn prepare(dir: &SessionDir, plan: &mut RunPlan) -> Result<(), Error> {
    let Some(mut preview) = plan.preview.clone() else { return Ok(()) };
    // An environment that is built from these files must not serve the visitor's own sessions.
    plan.recipe.person.clone_from(&preview.person);
    let dir = dir.clone();
    let known = plan.clone();
    let complete = move || {
        if known.start.is_guarded || preview.base_commit.is_some() {
            dir.owner.prepare_preview_tree(known.start.tree.clone(), preview.base_commit.clone())?;
        }
        preview.settings = read_settings(&dir, &known)?;
        Ok(preview)
    };
    plan.preview = Some(run_blocking(complete).await?);
    Ok(())
}

/// A job: restores the files that were hidden from a guarded session. With `base_commit`, it then removes the branch's changes.
pub(super) fn prepare_preview_tree(tree: PathBuf, base_commit: Option<String>) -> Result<(), Error> {
    let git = Git(&tree);
    unmask(git)?;
    if let Some(commit) = base_commit {
        let base = git.run("merge-base HEAD", &[&commit])?;
        git.run("reset -q --hard --recurse-submodules", &[&base])?;
        git.run("clean -qfd", &[])?;
    }
    Ok(())
}

impl SessionRun {
    pub(super) async fn record_added_preview(self: &Arc<Self>) -> Result<(), Error> {
        if self.plan.work.terms.preview.is_some() {
            return Ok(());
        }
        self.with_journal(|run, journal| {
            let Ok(mut settings) = read_settings(&run.session_dir, &run.plan) else { return Ok(()) };
            let commands = settings.servers.iter_mut().map(|server| &mut server.command);
            for text in
                commands.chain(&mut settings.prepare).chain(&mut settings.note).chain([&mut settings.command])
            {
                *text = super::journal::redact(&run.secrets(), std::mem::take(text));
            }
            settings.secrets.clear();
            journal.append([Record::Preview(settings.into())])
        })
        .await
    }

    pub(crate) fn record_visit(&self) {
        *self.visited_at.lock() = Instant::now();
    }

    /// Whether this is a preview that may give up its place. A short `idle` shortens the wait.
    pub(super) fn is_unused_preview(&self) -> bool {
        let limit = self.plan.preview.as_ref().map(|preview| UNUSED_AFTER.min(preview.settings.idle() / 4));
        self.has_started() && limit.is_some_and(|limit| self.visited_at.lock().elapsed() > limit)
    }

    /// The state of a program that reports no activity itself. The cluster stops a preview that is `Idle`.
    pub(super) fn state_of_command(&self) -> SessionState {
        let Some(preview) = &self.plan.preview else { return SessionState::Running };
        if !self.has_started() {
            self.record_visit();
        }
        if self.visited_at.lock().elapsed() > preview.settings.idle() {
            SessionState::Idle
        } else {
            SessionState::Running
        }
    }

    pub(crate) async fn connect_to_application(&self, name: Option<&str>) -> Result<TcpStream, Error> {
        let preview =
            self.plan.preview.as_ref().ok_or_else(|| Error::Failed("the session is not a preview".into()))?;
        let servers = preview.settings.all_servers();
        let server = servers.iter().find(|server| name.is_none() || server.name.as_deref() == name);
        let server = server.ok_or_else(|| Error::Failed("the preview has no such server".into()))?;
        self.connect(server.port, super::Ports::OfSession).await
    }
}

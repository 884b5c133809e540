//! Decides which new tasks rely on their project's setup, and puts that setup into words.

use stratavore_model::session::run::Purpose;
use stratavore_model::session::{SandboxKind, Workspace};
use stratavore_model::setup::{OriginKind, ProjectSetup, SETUP_FEATURE};
use stratavore_model::spending::format_dollars;
use stratavore_model::{HostRecord, HostState, ProjectName, RunnerSpec, SessionRecord, State};
use stratavore_settings::project::NAME;

use super::Sessions;
use crate::config;
use crate::project_file::starts_from_repository;

impl Sessions {
    /// Whether a launch gets [`stratavore_model::SessionSpec::uses_setup`]. `lacks_file` is about the files that it brings, if it does not
    /// start from the project's repository.
    pub(crate) async fn relies_on_setup(
        &self,
        project: &ProjectName,
        spec: &RunnerSpec,
        lacks_file: bool,
    ) -> bool {
        let (is_candidate, has_repository) = self.raft.read(|state| {
            let is_candidate = (self.config.auto_setup || state.stored_setup_for(project, spec).is_some())
                && (lacks_file || starts_from_repository(state, project, spec))
                && can_use_setup(state, project, spec);
            (is_candidate, state.project(project).is_some_and(|row| row.repository.is_some()))
        });
        if !is_candidate || !has_repository {
            return is_candidate;
        }
        if lacks_file {
            // Only a launch from the repository has read it already.
            Box::pin(self.repository_file(project)).await;
        }
        // If only hosts can read the repository and none has yet, the setup task finds out.
        let of_hosts = || self.raft.read(|state| last_origin(state, project)) == Some(OriginKind::Committed);
        !self.repository_has_file(project).unwrap_or_else(of_hosts)
    }
}

/// Whether the launch is a coding agent's new task without checks of its own, in a sandbox on a host that knows setups.
fn can_use_setup(state: &State, project: &ProjectName, spec: &RunnerSpec) -> bool {
    let (Some(session), Some(record)) = (spec.session.as_deref(), state.project(project)) else {
        return false;
    };
    let isolation = spec.isolation.max(record.isolation);
    let can_run_it = |host: &HostRecord| {
        host.state != HostState::Removed
            && host.features.iter().any(|feature| feature == SETUP_FEATURE)
            && (spec.host.is_empty() || spec.host == host.name.as_str() || spec.host == host.id.to_string())
            && spec.labels.iter().all(|(key, value)| host.labels.get(key) == Some(value))
    };
    state.has_setups()
        && (matches!(session.purpose(), Purpose::Work | Purpose::Plan) || session.task_if_checked)
        && session.has_conversation()
        && !session.resumes
        && session.setup.is_none()
        && session.checks.as_ref().is_none_or(|checks| checks.commands.is_empty())
        && isolation.is_sandboxed()
        && session.sandbox == SandboxKind::Sealed
        && session.workspace != Workspace::Scratch
        && state.hosts().any(can_run_it)
}

/// Where the project's newest task has got its file from, among those that began with the project's own files.
fn last_origin(state: &State, project: &ProjectName) -> Option<OriginKind> {
    let has_repository = state.project(project)?.repository.is_some();
    let counts = |task: &&SessionRecord| {
        task.project == *project
            && task.summary.setup_origin.is_some()
            && (!has_repository || task.spec.session.as_ref().is_some_and(|own| own.origin.is_none()))
    };
    let newest = state.sessions().filter(counts).max_by_key(|task| task.created_at)?;
    Some(newest.summary.setup_origin.as_ref()?.kind)
}

/// What the setup that `task` causes may cost. It never exceeds what the person has allowed for the task itself.
pub(crate) fn cost_limit(state: &State, config: &config::Sessions, task: &SessionRecord) -> u64 {
    let of_task = stratavore_model::spending::cost_limit::budget(state, task.id).map(|budget| budget.amount);
    config.setup_limit_micro_usd().min(of_task.unwrap_or(u64::MAX))
}

/// Tells the person who has launched `task` why it waits, or why it will be untested.
pub(crate) fn launch_note(state: &State, config: &config::Sessions, task: &SessionRecord) -> Option<String> {
    if let Some(why) = task.task.lacks_setup.as_ref().filter(|_| task.resume_point.is_none()) {
        return Some(format!(
            "warning: {} will be untested, because {why}; `stratavore init` tries again",
            task.name
        ));
    }
    if !task.awaits_setup(state) {
        return None;
    }
    Some(match state.running_setup(&task.project) {
        Some(setup) if setup.created_at < task.created_at => {
            format!("{} waits for {}, which is setting the project up", task.name, setup.name)
        }
        _ => format!(
            "{} has no setup yet, so a setup task first finds and proves its installation and checks. \
             That happens once; if it needs the model, it may cost up to {} beside this task",
            task.project,
            format_dollars(cost_limit(state, config, task))
        ),
    })
}

/// The `state` and the `text` of the API's `ProjectSetup`. `has_file` says whether the repository has a committed file, if that is known.
pub(crate) fn describe(
    state: &State,
    project: &ProjectName,
    has_file: Option<bool>,
) -> (&'static str, String) {
    let none = ProjectSetup::default();
    let setup = state.setup(project).unwrap_or(&none);
    if let Some(task) = state.running_setup(project) {
        return ("running", format!("{} is setting the project up.", task.name));
    }
    if setup.wanted_by.is_some() || setup.is_running {
        return ("running", "A setup task is starting or ending.".into());
    }
    if has_file.unwrap_or_else(|| last_origin(state, project) == Some(OriginKind::Committed)) {
        return ("committed", format!("Tasks use the repository's {NAME}."));
    }
    let Some(stored) = &setup.stored else {
        return match &setup.failure {
            Some(failure) => {
                ("failed", format!("Tasks are untested, because {}.", failure.reason.trim_end_matches('.')))
            }
            None => ("none", "The project has no setup yet.".into()),
        };
    };
    let mut text = format!("Tasks use the setup that {} has proven", stored.task);
    if !stored.origin.branch.is_empty() {
        text += &format!(" on {} at {:.8}", stored.origin.branch, stored.origin.commit);
    }
    text += if stored.origin.has_uncommitted_sources { ", with uncommitted changes." } else { "." };
    if !stored.has_tests {
        text += " It has found no tests.";
    }
    if setup.outdated.is_empty() {
        return ("stored", text);
    }
    text += &format!(" It is out of date: {}.", setup.outdated.join("; "));
    if let Some(failure) = &setup.failure {
        text += &format!(" {}.", failure.reason.trim_end_matches('.'));
    }
    ("outdated", text)
}

/// A name that none of the cluster's sessions or live runners has. It is empty if the cluster has to choose.
pub(crate) fn free_name(state: &State, project: &ProjectName) -> String {
    const TRIES: u32 = 1000;
    for number in 1..=TRIES {
        let name = if number == 1 { format!("{project}-setup") } else { format!("{project}-setup-{number}") };
        let Ok(parsed) = name.parse() else { break };
        if state.live_runner_named(&parsed).is_none()
            && stratavore_model::workflow::named(state, &name, |_| true).is_none()
        {
            return name;
        }
    }
    String::new()
}

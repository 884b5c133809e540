//! Asks the node to start or continue a task. A request has only what the person asked for, and the names of what was uploaded from
//! this machine. The node decides the rest.

use std::path::Path;

use stratavore_adapter::{AgentChoice, Kind, Mode, Project};
use stratavore_proto::v1::{
    self, ContinueTaskRequest, ContinueTaskResponse, CostLimit, RunnerSpec, Session, StartTaskRequest,
    StartTaskResponse, Upload,
};
use stratavore_settings::project::ProjectFile;
use uuid::Uuid;

use super::preflight;
use crate::app::App;
use crate::args::isolation;
use crate::cmd::launch::uncommitted::{self, OnUncommitted};
use crate::cmd::launch::uploads::{self, Uploaded, Uploads};
use crate::cmd::launch::{god_reason, tuning};
use crate::cmd::new;
use crate::errors::Result;
use crate::session::store::{has_settings, upload_settings};
use crate::session::{self, tree};
use crate::{client, cluster_reads, view};

/// The files from which a task starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Files {
    /// Nothing is uploaded: the request's workspace says what the task gets.
    NotFromHere,
    CurrentDirectory(OnUncommitted),
    /// The whole repository around the current directory.
    CurrentRepository(OnUncommitted),
}

/// Uploads the person's settings and the `files`, and names them in `request`. A project that is missing is created for the files.
pub(crate) async fn add_uploads(app: &App, request: &mut StartTaskRequest, files: Files) -> Result<()> {
    request.god = god_reason(app)?;
    if let Files::CurrentDirectory(on_uncommitted) | Files::CurrentRepository(on_uncommitted) = files {
        return Box::pin(add_current_directory(app, request, files, on_uncommitted)).await;
    }
    // The node reports a project that is missing.
    let Some(project) = cluster_reads::fetch_project_for_launch(app, &request.project).await? else {
        return Ok(());
    };
    if project.repository.is_none() {
        add_cost_limit(request, &[Path::new(&project.path)]);
    }
    let agent = expected_agent(app, request).await?;
    let local = uploads::local_project(&project.path);
    Box::pin(upload_for_each_attempt(app, request, agent, local.as_ref())).await.map(drop)
}

async fn add_current_directory(
    app: &App,
    request: &mut StartTaskRequest,
    files: Files,
    on_uncommitted: OnUncommitted,
) -> Result<()> {
    let is_whole_repository = matches!(files, Files::CurrentRepository(_));
    let dir = tree::check_uploadable_directory(Path::new("."))?;
    let file = uploads::project_file(&dir, is_whole_repository, &request.god)?;
    let local = uploads::project_to_upload(dir, is_whole_repository)?;
    let uploaded_dir = local.uploaded.as_deref().unwrap_or(&local.dir);
    add_cost_limit(request, &[uploaded_dir, &local.dir]);

    let agent = expected_agent(app, request).await?;
    let min_runners = 1;
    new::create_project_if_missing(app, &request.project, &local.dir, min_runners, agent).await?;
    if will_publish(app, request).await? {
        uncommitted::confirm_directory(app, uploaded_dir, on_uncommitted)?;
        // The node would first have to verify the repository's whole history to see the same.
        request.include_uncommitted = true;
    }

    let Uploaded { origin, inputs, .. } =
        Box::pin(upload_for_each_attempt(app, request, agent, Some(&local))).await?;
    request.upload = Some(Upload { origin, inputs, file, ..Upload::default() });
    Ok(())
}

/// The coding agent whose settings the task needs. A runner need not know it, since its sessions inherit its settings.
async fn expected_agent(app: &App, request: &StartTaskRequest) -> Result<Option<AgentChoice>> {
    if !request.agent.is_empty() || app.runner_access().is_some() {
        return Ok(AgentChoice::parse(&request.agent));
    }
    Ok(AgentChoice::parse(&preflight::resolve(app, &preflight::question_about(request)).await?.agent))
}

/// A profile can ask for the pull request too.
async fn will_publish(app: &App, request: &StartTaskRequest) -> Result<bool> {
    if request.pull_request || request.profile.is_empty() {
        return Ok(request.pull_request);
    }
    let profiles = cluster_reads::fetch_profiles(app, &request.project).await?;
    let named = profiles.into_iter().find(|profile| profile.name.eq_ignore_ascii_case(&request.profile));
    Ok(named.and_then(|profile| profile.options).is_some_and(|options| options.pull_request))
}

/// Each attempt gets the settings for its own coding agent. The files are sent once.
async fn upload_for_each_attempt(
    app: &App,
    request: &mut StartTaskRequest,
    agent: Option<AgentChoice>,
    local: Option<&Project>,
) -> Result<Uploaded> {
    let kind_of = |agent: Option<AgentChoice>| agent.map_or(Kind::DEFAULT_AGENT, AgentChoice::kind);
    let mut uploads = Uploads::default();
    let mut uploaded = Uploaded::default();
    if request.attempts.is_empty() {
        uploaded = uploads.provide(app, &request.project, kind_of(agent), local).await?;
        request.home.clone_from(&uploaded.home);
    }
    for attempt in &mut request.attempts {
        let kind = kind_of(AgentChoice::parse(&attempt.agent).or(agent));
        uploaded = uploads.provide(app, &request.project, kind, local).await?;
        attempt.home.clone_from(&uploaded.home);
    }
    Ok(uploaded)
}

/// Passes on the first limit that a `.stratavore.yaml` in `dirs` has, so that it holds before a host has read that file.
fn add_cost_limit(request: &mut StartTaskRequest, dirs: &[&Path]) {
    let Some(of_file) = dirs.iter().find_map(|dir| ProjectFile::read(dir).ok()?.cost_per_task) else {
        return;
    };
    match &mut request.cost_limit {
        Some(limit) if limit.only_lowers => limit.micro_usd = limit.micro_usd.min(of_file),
        Some(_) => {}
        None => {
            request.cost_limit = Some(CostLimit { micro_usd: of_file, from_file: true, only_lowers: false })
        }
    }
}

pub(crate) async fn start(app: &App, request: &StartTaskRequest) -> Result<StartTaskResponse> {
    let call = async |channel, request_id| {
        client::tasks(channel).start_task(StartTaskRequest { request_id, ..request.clone() }).await
    };
    let operation = format!("launch in {}", request.project);
    let response = Box::pin(app.client()?.mutate(&operation, None, call)).await?;
    tuning::print_notes(&response.notes);
    Ok(response)
}

/// Starts the next run of `session`, or of a fork of it. A session that runs is refused with the reason `session_owned`.
/// `request_id` is the value of `--request-id`.
pub(crate) async fn resume(
    app: &App,
    session: &Session,
    request: ContinueTaskRequest,
    request_id: Option<Uuid>,
) -> Result<ContinueTaskResponse> {
    let workdir = session.spec.as_ref().map_or("", |spec| spec.workdir.as_str());
    // The project is missing if the cluster was restored from a backup that is older than the session.
    let (min_runners, agent) = (1, None);
    new::create_project_if_missing(app, &session.project, Path::new(workdir), min_runners, agent).await?;
    let request = ContinueTaskRequest {
        task: session.id.clone(),
        only_if_ended: true,
        god: god_reason(app)?,
        home: Box::pin(replace_lost_settings(app, session, workdir)).await,
        ..request
    };
    let verb = if request.fork.is_some() { "fork" } else { "resume" };
    Box::pin(send(app, &format!("{verb} {}", session.name), &request, request_id)).await
}

/// Gives a message or a new cost limit to a session that runs. If the session has ended meanwhile, this resumes it. Returns the notes,
/// which are printed too.
pub(crate) async fn send_to_running(
    app: &App,
    session: &Session,
    request: ContinueTaskRequest,
) -> Result<Vec<String>> {
    let request = ContinueTaskRequest { task: session.id.clone(), ..request };
    Box::pin(send(app, &format!("continue {}", session.name), &request, None))
        .await
        .map(|response| response.notes)
}

async fn send(
    app: &App,
    operation: &str,
    request: &ContinueTaskRequest,
    request_id: Option<Uuid>,
) -> Result<ContinueTaskResponse> {
    let call = async |channel, request_id| {
        client::tasks(channel).continue_task(ContinueTaskRequest { request_id, ..request.clone() }).await
    };
    let response = Box::pin(app.client()?.mutate(operation, request_id, call)).await?;
    tuning::print_notes(&response.notes);
    Ok(response)
}

/// Uploads the person's settings if the store has none for the session. Returns their name, or an empty one to keep what it had.
async fn replace_lost_settings(app: &App, session: &Session, workdir: &str) -> String {
    if has_settings(app, &session.project, &session::session_launch_settings(session).home).await {
        return String::new();
    }
    let local = uploads::local_project(workdir);
    let uploaded =
        upload_settings(app, &session.project, session::coding_agent_kind(session), local.as_ref()).await;
    uploaded.unwrap_or_else(|_| {
        let is_guarded = session::session_launch_settings(session).guarded;
        let effect = if is_guarded { "" } else { ", so the session starts without them" };
        view::print_message(&format!("your personal settings could not be sent{effect}"));
        String::new()
    })
}

/// Says how to get the changes of the tasks among these new sessions, since a sandbox never works in the project's directory.
pub(crate) fn sandbox_note<'a>(
    launched: impl IntoIterator<Item = (&'a str, &'a RunnerSpec)>,
) -> Option<String> {
    let needs_pull = |spec: &RunnerSpec| {
        isolation::is_sandboxed(spec.isolation())
            && stratavore_launch::kind_of(spec) != Kind::Command
            && stratavore_launch::mode_of(spec) == Mode::Task
            && spec
                .session
                .as_ref()
                .is_some_and(|own| own.publishing.is_none() && own.workspace() != v1::Workspace::Scratch)
    };
    let names =
        Vec::from_iter(launched.into_iter().filter(|(_, spec)| needs_pull(spec)).map(|(name, _)| name));
    match names[..] {
        [] => None,
        [name] => {
            Some(format!("{name} works on a copy in a sandbox; `stratavore pull {name}` fetches its changes"))
        }
        _ => Some(format!(
            "{} tasks work on copies in sandboxes; `stratavore pull NAME` fetches the changes of one",
            names.len()
        )),
    }
}

/// Says how a coding agent's task differs from one that `run` starts.
pub(crate) fn confinement_note(spec: &RunnerSpec) -> Option<&'static str> {
    if stratavore_launch::kind_of(spec) == Kind::Command || stratavore_launch::mode_of(spec) != Mode::Task {
        None
    } else if isolation::is_sandboxed(spec.isolation()) {
        (!spec.unattended)
            .then_some("it asks for permissions in the inbox, unless you launch it with --unattended")
    } else {
        let session = spec.session.as_ref()?;
        let is_in_place = session.repository.is_none()
            && matches!(session.workspace(), v1::Workspace::Unspecified | v1::Workspace::Path);
        is_in_place.then_some("it works without a sandbox, directly in its working directory")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sandboxed_task_with_files_to_pull_gets_the_note() {
        use v1::Isolation::{Container, Process, Sandbox};
        let task = v1::SessionSpec { agent: "claude".into(), mode: "task".into(), ..Default::default() };
        let cases = [
            (Sandbox, task.clone(), true),
            (Container, task.clone(), true),
            (Process, task.clone(), false),
            (Sandbox, v1::SessionSpec { mode: "chat".into(), ..task.clone() }, false),
            (Sandbox, v1::SessionSpec { agent: "command".into(), ..task.clone() }, false),
            (Sandbox, v1::SessionSpec { publishing: Some(Default::default()), ..task.clone() }, false),
            (Sandbox, v1::SessionSpec { workspace: v1::Workspace::Scratch.into(), ..task }, false),
        ];
        for (level, session, expected) in cases {
            let spec = RunnerSpec { isolation: level.into(), session: Some(session), ..Default::default() };
            let note = sandbox_note([("web-1", &spec)]).unwrap_or_default();
            assert_eq!(note.contains("`stratavore pull web-1`"), expected, "{spec:?}");
        }
    }

    #[test]
    fn the_limit_of_the_file_is_the_default_and_caps_a_limit_that_only_lowers() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(stratavore_settings::project::NAME);
        std::fs::write(file, "quotas: {max_cost_per_task: 2}").unwrap();
        let limit = |dollars: u64, from_file, only_lowers| {
            Some(CostLimit { micro_usd: dollars * 1_000_000, from_file, only_lowers })
        };
        let cases = [
            (None, limit(2, true, false)),
            (limit(5, false, false), limit(5, false, false)),
            (limit(5, false, true), limit(2, false, true)),
            (limit(1, false, true), limit(1, false, true)),
        ];
        for (asked, expected) in cases {
            let mut request = StartTaskRequest { cost_limit: asked, ..Default::default() };
            add_cost_limit(&mut request, &[dir.path()]);
            assert_eq!(request.cost_limit, expected, "{asked:?}");
        }
    }
}

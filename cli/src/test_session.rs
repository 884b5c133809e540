//! Finds out whether sessions work on a host, by running a small one that needs no model. It has a project of its own, and both
//! are removed afterwards.

use std::time::Duration;

use serde::Serialize;
use stratavore_adapter::{CODING_AGENTS, Kind};
use stratavore_proto::v1::{self, Host, Runner};
use tokio::time::{Instant, sleep};

use crate::app::App;
use crate::errors::{Exit, Result};
use crate::remedy::{Advice, Remedy};
use crate::{client, cluster_reads, filter, session, view};

const PROJECT_PREFIX: &str = "stratavore-test-session-";

/// No session works in it. It tells these projects from one that a person has named alike.
const PROJECT_PATH: &str = "/nonexistent/stratavore-test-session";

/// Starts the programs in its arguments, and leaves a file for the checkpoint.
const SCRIPT: &str = r#"for program; do "$program" --version >/dev/null || { echo "$program does not run"; exit 1; }; done; echo works >result"#;

const RUN_TIMEOUT: Duration = Duration::from_secs(120);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, no command is still waiting for a test.
const ABANDONED_AFTER: Duration = Duration::from_secs(300);
const POLL_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    Works,
    NoSandbox,
    Fails,
    NotTested,
}

impl Verdict {
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Works => "works",
            Self::NoSandbox => "no sandbox",
            Self::Fails => "fails",
            Self::NotTested => "not tested",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Tested {
    pub(crate) verdict: Verdict,
    pub(crate) detail: String,
}

impl Tested {
    pub(crate) fn failed(cause: impl AsRef<str>) -> Self {
        Self {
            verdict: Verdict::Fails,
            detail: format!("the test session has failed: {}", filter::one_line(cause.as_ref())),
        }
    }

    fn not_tested(cause: &str) -> Self {
        Self { verdict: Verdict::NotTested, detail: format!("sessions were not tested: {cause}") }
    }

    fn passed(host: &Host) -> Self {
        let done = format!("started {}, and its files were stored", programs(host).join(", "));
        if has_sandbox(host) {
            Self { verdict: Verdict::Works, detail: format!("a sandboxed session {done}") }
        } else {
            Self {
                verdict: Verdict::NoSandbox,
                detail: format!("a session {done}, but the host offers no sandbox"),
            }
        }
    }

    /// What to do unless it works.
    pub(crate) fn next(&self) -> Advice {
        match self.verdict {
            Verdict::NoSandbox => Remedy::GetSandbox.into(),
            _ => Remedy::TestAgain.into(),
        }
    }
}

/// The programs of the coding agents that a host reports.
pub(crate) fn coding_agents(host: &Host) -> Vec<&'static str> {
    let programs = CODING_AGENTS.iter().map(|agent| agent.program);
    programs.filter(|program| host.features.contains(&format!("program:{program}"))).collect()
}

fn programs(host: &Host) -> Vec<&'static str> {
    std::iter::once("git").chain(coding_agents(host)).collect()
}

fn has_sandbox(host: &Host) -> bool {
    host.features.iter().any(|feature| feature == "isolation:sandbox")
}

pub(crate) async fn run(app: &App, host: &Host) -> Tested {
    if host.cordoned {
        return Tested::not_tested("the host is cordoned");
    }
    if host.memory_pressure || host.slots_used >= host.slots {
        return Tested::not_tested("the host is full");
    }
    let project = format!("{PROJECT_PREFIX}{:08x}", uuid::Uuid::new_v4().as_fields().0);
    if let Err(failure) = Box::pin(create_project(app, &project)).await {
        return Tested::not_tested(&failure.render_one_line());
    }
    let tested = match Box::pin(launch(app, &project, host)).await {
        Ok(runner) => Box::pin(await_end(app, &runner, host)).await,
        // The host has room, so it lacks something that sessions need.
        Err(failure) if failure.reason() == "no_host" => Ok(Tested::failed(failure.render_one_line())),
        Err(failure) => Err(failure),
    };
    remove(app, &project).await;
    tested.unwrap_or_else(|failure| Tested::not_tested(&failure.render_one_line()))
}

async fn create_project(app: &App, name: &str) -> Result<()> {
    let call = async |channel, request_id| {
        let request = v1::CreateProjectRequest {
            request_id,
            name: name.to_owned(),
            path: PROJECT_PATH.to_owned(),
            ..Default::default()
        };
        client::projects(channel).create_project(request).await
    };
    app.client()?.mutate("create a project for the test", None, call).await.map(drop)
}

async fn launch(app: &App, project: &str, host: &Host) -> Result<Runner> {
    let mut spec = v1::RunnerSpec {
        command: ["sh", "-c", SCRIPT, "sh"].into_iter().chain(programs(host)).map(str::to_owned).collect(),
        host: host.name.clone(),
        slots: 1,
        no_stdin: true,
        max_runtime_ms: RUN_TIMEOUT.as_secs() * 1000,
        constraints: Some(v1::Constraints { tolerations: host.taints.clone(), ..Default::default() }),
        ..Default::default()
    };
    if has_sandbox(host) {
        spec.set_isolation(v1::Isolation::Sandbox);
    }
    let choices = v1::LaunchChoices {
        agent: Kind::Command.name().to_owned(),
        workspace: v1::Workspace::Scratch.into(),
        ..Default::default()
    };
    let request = v1::LaunchRunnersRequest {
        project: project.to_owned(),
        count: 1,
        spec: Some(spec),
        choices: Some(choices),
        no_queue: true,
        ..Default::default()
    };
    let call = async |channel, request_id| {
        client::runners(channel)
            .launch_runners(v1::LaunchRunnersRequest { request_id, ..request.clone() })
            .await
    };
    let launched = app.client()?.mutate("launch it", None, call).await?;
    Ok(launched.runners.into_iter().next().unwrap_or_default())
}

async fn await_end(app: &App, launched: &Runner, host: &Host) -> Result<Tested> {
    let deadline = Instant::now() + RUN_TIMEOUT;
    loop {
        let call = async |channel| {
            client::runners(channel)
                .get_runner(v1::GetRunnerRequest { runner: launched.id.clone(), read: None })
                .await
        };
        let runner =
            Box::pin(app.client()?.read("follow the test session", call)).await?.runner.unwrap_or_default();
        let session = session::get(app, &runner.id).await?;
        let report = session::latest_report(&session);
        let has_ended = matches!(runner.state(), v1::RunnerState::Terminated | v1::RunnerState::Failed);
        let exit = runner.exit.unwrap_or_default();
        if has_ended && exit.code == Some(0) && !report.checkpoint.is_empty() && report.closed {
            return Ok(Tested::passed(host));
        }
        let summary = if has_ended && exit.code != Some(0) {
            runner.reason
        } else if has_ended && report.closed {
            "its files were not stored".to_owned()
        } else if Instant::now() >= deadline {
            format!("it is still {} after {} s", session.state, RUN_TIMEOUT.as_secs())
        } else {
            sleep(POLL_PAUSE).await;
            continue;
        };
        let output = Box::pin(cluster_reads::fetch_last_output(app, &runner.id, 3)).await.unwrap_or_default();
        let mut causes = vec![summary, exit.detail, report.problem];
        causes.extend(output.lines().map(|line| line.trim().to_owned()));
        causes.retain(|cause| !cause.is_empty());
        return Ok(Tested::failed(causes.join("; ")));
    }
}

/// Removes what interrupted commands have left. If the projects cannot be listed, the test that follows says why.
pub(crate) async fn remove_abandoned(app: &App) {
    let stale = false;
    let newest_s = stratavore_settings::clock::unix_s().saturating_sub(ABANDONED_AFTER.as_secs());
    for project in Box::pin(cluster_reads::fetch_projects(app, "", stale)).await.unwrap_or_default() {
        let is_old = project.created_at_unix_ms.unsigned_abs() / 1000 < newest_s;
        if is_old && project.name.starts_with(PROJECT_PREFIX) && project.path == PROJECT_PATH {
            remove(app, &project.name).await;
        }
    }
}

async fn remove(app: &App, project: &str) {
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    while let Err(failure) = Box::pin(try_to_remove(app, project)).await {
        // A conflict lasts until the host has confirmed the runner's end.
        if failure.exit_status() != Exit::Conflict || Instant::now() >= deadline {
            return view::print_message(&format!(
                "project {project} stays until a later test removes it: {}",
                failure.render_one_line()
            ));
        }
        sleep(POLL_PAUSE * 4).await;
    }
}

async fn try_to_remove(app: &App, project: &str) -> Result<()> {
    let request = v1::ListSessionsRequest { project: project.to_owned(), ..Default::default() };
    for session in session::list(app, request).await?.0.iter().filter(|session| session.project == project) {
        if session.live {
            let kill = async |channel, request_id| {
                let request = v1::KillRunnersRequest {
                    request_id,
                    runners: vec![session.runner.clone()],
                    force: true,
                    ..Default::default()
                };
                client::runners(channel).kill_runners(request).await
            };
            app.client()?.mutate("stop the test session", None, kill).await?;
        }
        session::delete(app, session).await?;
    }
    let call = async |channel, request_id| {
        client::projects(channel)
            .remove_project(v1::RemoveProjectRequest { request_id, project: project.to_owned() })
            .await
    };
    app.client()?.mutate("remove the project", None, call).await.map(drop)
}

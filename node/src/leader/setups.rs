//! The leader's loop for setups. It launches the setup task that a project wants, and ends one for which tasks would wait without end.

use std::time::Duration;

use stratavore_model::command::{AdvanceSetup, Kill, PullLaunch, Selector};
use stratavore_model::session::status::Wait;
use stratavore_model::setup::{OriginKind, SetupOrder};
use stratavore_model::state::query::require_project;
use stratavore_model::{Command, ProjectFile, ProjectName, Rejected, SessionRecord, State};
use stratavore_proto::v1;
use tokio_util::sync::CancellationToken;

use crate::config;
use crate::convert::defaults::rejected;
use crate::convert::{command, project, runner};
use crate::sessions::{Sessions, setups};
use crate::term::Term;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A host ends a setup at a spent budget by itself, after proving what the coding agent has left.
const PARKED_MS_MAX: u64 = 5 * 60 * 1000;

pub(super) async fn run(term: Term, sessions: Sessions, stop: CancellationToken) {
    let work = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let commands = term.raft.read(|state| {
                let due = state.projects().filter_map(|row| due_command(state, &sessions.config, &row.name));
                Vec::from_iter(due)
            });
            let completed =
                commands.into_iter().map(|command| Box::pin(with_project_file(&sessions, command)));
            for command in futures::future::join_all(completed).await {
                if let Err(error) = term.propose(command).await {
                    tracing::info!(%error, "a step of a project's setup was not committed; retrying");
                    break;
                }
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

fn due_command(state: &State, config: &config::Sessions, project: &ProjectName) -> Option<Command> {
    let setup = state.setup(project)?;
    if let Some(task) = state.running_setup(project) {
        let is_stuck = matches!(task.wait(state), Some(Wait::Budget(_) | Wait::CostLimit(_)))
            && state.now().since(task.active_at) > PARKED_MS_MAX;
        let selector = Selector::Runners(vec![task.runner.filter(|_| is_stuck)?.to_string()]);
        return Some(Command::Kill(Kill { selector, force: false }));
    }
    if setup.wanted_by.is_none() && !setup.is_running {
        return None;
    }
    let mut step =
        AdvanceSetup { project: project.clone(), wanted_by: setup.wanted_by, launch: None, refusal: None };
    // Nobody needs the first setup of a task that was stopped while it waited.
    let is_needed = |task: &&SessionRecord| {
        !task.deleted && (task.awaits_setup(state) || task.summary.setup_origin.is_some())
    };
    if let Some(task) = setup.wanted_by.and_then(|id| state.session(id)).filter(is_needed) {
        match config.auto_setup.then(|| launch(state, config, task)) {
            Some(Ok(launch)) => step.launch = Some(launch),
            Some(Err(refusal)) => step.refusal = Some(refusal.message),
            None => step.refusal = Some("`sessions.auto_setup` is off".into()),
        }
    }
    Some(Command::AdvanceSetup(Box::new(step)))
}

fn launch(state: &State, config: &config::Sessions, task: &SessionRecord) -> Result<PullLaunch, Rejected> {
    let defaults = project::defaults(require_project(state, &task.project)?);
    let limit = setups::cost_limit(state, config, task);
    let mut spec =
        stratavore_launch::setup_for(runner::spec_to_proto(&task.spec), defaults, limit).map_err(rejected)?;
    config.fill_in_hold(state, &mut spec);
    let mut launch = command::parse_launch(v1::LaunchRunnersRequest {
        project: task.project.to_string(),
        name: setups::free_name(state, &task.project),
        spec: Some(spec),
        ..Default::default()
    })?;
    // The API's form hides the values.
    launch.spec.env.clone_from(&task.spec.env);
    // A stored setup is replaced without a pull request, and only a person who works with pull requests gets one for the first.
    let offers_pull = match task.summary.setup_origin.as_ref().map(|origin| origin.kind) {
        Some(OriginKind::Committed) => true,
        Some(OriginKind::Stored) => false,
        Some(OriginKind::None) | None => task.spec.publishing().is_some(),
    };
    let offers_pull = offers_pull && state.forge(&task.project).is_some();
    if let Some(session) = &mut launch.spec.session {
        session.setup =
            Some(Box::new(SetupOrder { is_automatic: true, offers_pull, ..SetupOrder::default() }));
    }
    Ok(PullLaunch { person: task.person(state).clone(), launch })
}

/// A setup from the project's repository gets the quotas of that repository's file, whatever files its task has.
async fn with_project_file(sessions: &Sessions, mut command: Command) -> Command {
    if let Command::AdvanceSetup(step) = &mut command
        && let Some(PullLaunch { launch, .. }) = &mut step.launch
        && let Some(file) = sessions.repository_file(&launch.project).await.file
    {
        launch.spec.file = (file != ProjectFile::default()).then(|| Box::new(file));
    }
    command
}

//! Handles `stratavore PROJECT` without a command name. It attaches to the project's live runner if there is one. Otherwise it
//! resumes a resting session (a stored agent conversation without a runner), or else launches a new runner. If the name is not a
//! project but resembles a command, it reports a mistyped command.

use std::process::ExitCode;

use clap::ArgMatches;
use clap::parser::ValueSource;
use stratavore_proto::v1;

use super::launch::{self, LaunchArgs};
use super::new::{self, NewArgs};
use super::{attach, resume, runners};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::line::usage;
use crate::term::prompt::{ask, ask_yes_no};
use crate::{session, term, view};

/// The most resting sessions that the user is offered to choose from.
const OFFERED_MAX: usize = 9;

/// The arguments of `stratavore PROJECT …`: those of `launch`, and `--new`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct SmartArgs {
    #[command(flatten)]
    pub(crate) launch: LaunchArgs,
    /// Launch a new runner even if one is live.
    #[arg(long)]
    pub(crate) new: bool,
}

impl SmartArgs {
    /// Whether no launch option was typed, so that an existing runner satisfies the command.
    pub(crate) fn is_bare(&self, typed: &ArgMatches) -> bool {
        let definition = <Self as clap::Args>::augment_args(clap::Command::new("stratavore"));
        let mut options = definition.get_arguments().map(|argument| argument.get_id().as_str());
        options.all(|id| id == "project" || typed.value_source(id) != Some(ValueSource::CommandLine))
    }
}

/// Attaches, resumes or launches.
///
/// # Errors
/// Fails with a usage error for a mistyped command, and otherwise when the attach or the launch fails.
pub(crate) async fn run(app: &App, args: SmartArgs) -> Result<ExitCode> {
    let project = args.launch.project.clone();
    match Box::pin(attach_or_launch(app, args)).await {
        Err(failure) if may_be_mistyped_command(&failure) => {
            Err(usage::mistyped_command(&project).unwrap_or(failure))
        }
        other => other,
    }
}

/// Whether the failure means that the project does not exist, or that no cluster could be asked. In both cases, a name that
/// resembles a command was probably meant as one.
fn may_be_mistyped_command(failure: &Failure) -> bool {
    failure.reason() == "project_not_found"
        || failure.reason() == "bad_name"
        || matches!(failure.exit(), Exit::Unreachable)
        || failure.is_no_context()
}

async fn attach_or_launch(app: &App, args: SmartArgs) -> Result<ExitCode> {
    if args.launch.file.is_some() || args.launch.dry_run || args.launch.when.is_scheduled() {
        return Box::pin(launch::run(app, args.launch)).await;
    }
    let attached = launch::attaches(app, &args.launch);
    if attached && !args.new {
        let mut live = match runners::live_of(app, &args.launch.project).await {
            // The launch below offers to create the project.
            Err(failure) if failure.reason() == "project_not_found" => Vec::new(),
            live => live?,
        };
        // A runner whose host has rebooted stays listed as lost until the cluster has confirmed its end, but it has no terminal
        // to attach to.
        live.retain(|r| r.state() != v1::RunnerState::Lost || r.reason != "host_rebooted");
        match live.as_slice() {
            [] => {
                if let Some(id) = choose_resting_session(app, &args.launch.project).await? {
                    return Box::pin(resume::resume(app, &id, &resume::ResumeOptions::default())).await;
                }
            }
            [only] => return Box::pin(attach::to(app, &only.name)).await,
            several => {
                if let Some(runner) = pick("Attach to", several, runner_line)? {
                    return Box::pin(attach::to(app, &runner.name)).await;
                }
            }
        }
    }
    match launch::commit(app, &args.launch).await {
        Ok(answer) => launch::finish(app, answer, attached).await,
        Err(failure) if failure.reason() == "project_not_found" => {
            let project = &args.launch.project;
            if usage::mistyped_command(project).is_some() || app.globals.no_input || !term::is_interactive() {
                return Err(failure.next(format!("stratavore new {project}")));
            }
            if !ask_yes_no(&format!(
                "There is no project \"{project}\". Create it for the current directory? [y/N] "
            ))? {
                return Err(failure.next(format!("stratavore new {project}")));
            }
            let create = NewArgs { name: project.clone(), ..NewArgs::default() };
            new::run(app, create).await?;
            let answer = launch::commit(app, &args.launch).await?;
            launch::finish(app, answer, attached).await
        }
        Err(failure) => Err(failure),
    }
}

/// Returns the id of the session to resume: the only resting one, or the user's choice among the most recent.
async fn choose_resting_session(app: &App, project: &str) -> Result<Option<String>> {
    let request = v1::ListSessionsRequest {
        project: project.into(),
        states: vec!["resting".into(), "storing".into(), "failed".into()],
        ..Default::default()
    };
    // Errors are ignored. Nodes of the first release have no sessions, and the launch will report any other failure.
    let (mut sessions, _) = session::list(app, request).await.unwrap_or_default();
    sessions.retain(|session| {
        !session.live && (session.state != "failed" || session::summary(session).turns > 0)
    });
    sessions.truncate(OFFERED_MAX);
    let line = |session: &v1::Session| {
        format!(
            "{}  {} ago  {}",
            session.name,
            view::time::age(session.active_at_unix_ms),
            view::session::status_line(session)
        )
    };
    let chosen = match sessions.as_slice() {
        [] => None,
        [only] => {
            view::print_message(&format!("resuming {}; --new starts another", only.name));
            Some(only)
        }
        several => pick("Resume", several, line)?,
    };
    Ok(chosen.map(|session| session.id.clone()))
}

fn runner_line(runner: &v1::Runner) -> String {
    let (age, state) = (view::time::age(runner.created_at_unix_ms), view::runner::state_word(runner.state()));
    format!("{}  {state}  {age}  {}", runner.name, view::runner::command_text(runner))
}

/// Asks the user to choose an item. Returns `None` if the user wants a new launch instead.
fn pick<'a, T>(verb: &str, several: &'a [T], line: impl Fn(&T) -> String) -> Result<Option<&'a T>> {
    for (number, one) in (1..).zip(several) {
        view::print_message(&crate::filter::one_line(&format!("{number:>3}  {}", line(one))));
    }
    let answer = ask(&format!("{verb} which one? [1-{}, n = launch another] ", several.len()))?;
    if answer == "n" {
        return Ok(None);
    }
    let chosen = if answer.is_empty() { Some(1) } else { answer.parse::<usize>().ok() };
    let chosen = chosen.and_then(|number| several.get(number.checked_sub(1)?));
    chosen.map(Some).ok_or_else(|| {
        Failure::usage(format!("\"{answer}\" is not one of the choices"))
            .cause("a number from the list was expected")
            .next("stratavore attach NAME")
    })
}

//! Handles `stratavore PROJECT`, the "smart" form of the command line that has no subcommand.
//!
//! If the project has a live runner, this form attaches the user's terminal to that runner. Otherwise it resumes a resting
//! session, or else launches a new runner. If the name is not a project but resembles a subcommand, it reports a mistyped
//! subcommand.

use std::process::ExitCode;

use clap::ArgMatches;
use clap::parser::ValueSource;
use stratavore_proto::SessionState;
use stratavore_proto::v1;

use super::launch::{self, LaunchArgs};
use super::new::{self, NewArgs};
use super::{attach, resume, runners, status};
use crate::app::App;
use crate::command_line::usage;
use crate::errors::{Exit, Failure, Result};
use crate::term::prompt::{ask_for_line, ask_yes_no};
use crate::{session, term, view};

/// The maximum number of resting sessions that the user can choose from.
const SESSION_CHOICES_MAX: usize = 9;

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
    /// Whether the user typed no launch option. Only in that case can an existing runner be used instead of a new one.
    pub(crate) fn has_no_launch_options(&self, matches: &ArgMatches) -> bool {
        let definition = <Self as clap::Args>::augment_args(clap::Command::new("stratavore"));
        let mut options = definition.get_arguments().map(|argument| argument.get_id().as_str());
        options.all(|id| id == "project" || matches.value_source(id) != Some(ValueSource::CommandLine))
    }
}

/// Attaches, resumes or launches.
///
/// # Errors
/// Fails with a usage error for a mistyped subcommand, and otherwise when the attach or the launch fails.
pub(crate) async fn run(app: &App, args: SmartArgs) -> Result<ExitCode> {
    let project = args.launch.project.clone();
    match Box::pin(attach_or_launch(app, args)).await {
        // The cluster acts on every change by itself, so there is only its status to show. A project of that name comes first.
        Err(failure) if project == "reconcile" && might_be_mistyped_command(&failure) => {
            Box::pin(status::run(app, status::StatusCommandArgs::default())).await
        }
        Err(failure) if might_be_mistyped_command(&failure) => {
            Err(usage::mistyped_command(&project).unwrap_or(failure))
        }
        other => other,
    }
}

/// Whether the project exists, which is named like a command. If so, this says how to reach the command.
pub(super) async fn hides_command(app: &App, args: &SmartArgs) -> bool {
    let name = &args.launch.project;
    let exists = !super::shared::preflight::lacks_local_cluster(app)
        && crate::cluster_reads::fetch_project_for_launch(app, name).await.is_ok_and(|found| found.is_some());
    if exists {
        view::print_message(&format!(
            "note: this means the project {name}; the command {name} needs its argument here, which `stratavore help {name}` shows"
        ));
    }
    exists
}

/// Whether the failure means that the project does not exist, or that no cluster is configured or reachable. In these cases, a
/// name that resembles a subcommand was probably meant as a subcommand.
fn might_be_mistyped_command(failure: &Failure) -> bool {
    failure.reason() == "project_not_found"
        || failure.reason() == "bad_name"
        || matches!(failure.exit_status(), Exit::Unreachable)
        || failure.is_no_context()
}

async fn attach_or_launch(app: &App, args: SmartArgs) -> Result<ExitCode> {
    // A launch from a file, a dry run and a scheduled launch never reuse an existing runner or session.
    if args.launch.file.is_some() || args.launch.dry_run || args.launch.when.is_scheduled() {
        return Box::pin(launch::run(app, args.launch)).await;
    }
    let should_attach = launch::will_attach(app, &args.launch);
    if should_attach && !args.new {
        let mut live = match runners::list_live_runners(app, &args.launch.project).await {
            // The launch below offers to create the project.
            Err(failure) if failure.reason() == "project_not_found" => Vec::new(),
            live => live?,
        };
        // Skip runners whose host has rebooted. Such a runner has no terminal to attach to, but it stays listed in the state
        // `Lost` until the cluster has confirmed its end.
        live.retain(|r| r.state() != v1::RunnerState::Lost || r.reason != "host_rebooted");
        match live.as_slice() {
            [] => {
                if let Some(id) = choose_resting_session(app, &args.launch.project).await? {
                    return Box::pin(resume::resume(app, &id, &resume::ResumeOptions::default())).await;
                }
            }
            [only] => return Box::pin(attach::attach_to_runner(app, &only.name)).await,
            several => {
                if let Some(runner) = ask_to_choose("Attach to", several, describe_runner)? {
                    return Box::pin(attach::attach_to_runner(app, &runner.name)).await;
                }
            }
        }
    }
    match launch::build_and_send(app, &args.launch).await {
        Ok(response) => launch::print_or_attach(app, response, should_attach).await,
        Err(failure) if failure.reason() == "project_not_found" => {
            let project = &args.launch.project;
            if usage::is_meant_as_command(project) || app.globals.no_input || !term::is_interactive() {
                return Err(failure.advise(format!("stratavore new {project}")));
            }
            let similar = usage::similar_command(project)
                .map(|command| format!(" (a similar command exists: {command})"));
            let similar = similar.unwrap_or_default();
            if !ask_yes_no(&format!(
                "There is no project \"{project}\"{similar}. Create it for the current directory? [y/N] "
            ))? {
                return Err(failure.advise(format!("stratavore new {project}")));
            }
            let create = NewArgs { name: project.clone(), ..NewArgs::default() };
            let _success = new::run(app, create).await?;
            let response = launch::build_and_send(app, &args.launch).await?;
            launch::print_or_attach(app, response, should_attach).await
        }
        Err(failure) => Err(failure),
    }
}

/// Returns the id of the session to resume: the only resting one, or the user's choice among the most recent.
async fn choose_resting_session(app: &App, project: &str) -> Result<Option<String>> {
    let request = v1::ListSessionsRequest {
        newest: 200,
        project: project.into(),
        // `storing` and `failed` sessions can be resumed too. A `failed` session is filtered out below unless it has at least
        // one turn.
        states: [SessionState::Resting, SessionState::Storing, SessionState::Failed]
            .map(|state| state.as_str().into())
            .into(),
        ..Default::default()
    };
    // An error counts as an empty list, so the caller launches a new runner. If the error persists, the launch reports it.
    let (mut sessions, _) = session::list(app, request).await.unwrap_or_default();
    sessions.retain(|session| {
        !session.live && (session.state != "failed" || session::latest_report(session).turns > 0)
    });
    sessions.truncate(SESSION_CHOICES_MAX);
    let describe_session = |session: &v1::Session| {
        format!(
            "{}  {} ago  {}",
            session.name,
            view::time::format_age(session.active_at_unix_ms),
            view::session::status_line(session)
        )
    };
    let chosen = match sessions.as_slice() {
        [] => None,
        [only] => {
            view::print_message(&format!("resuming {}; use --new to start a new session instead", only.name));
            Some(only)
        }
        several => ask_to_choose("Resume", several, describe_session)?,
    };
    Ok(chosen.map(|session| session.id.clone()))
}

fn describe_runner(runner: &v1::Runner) -> String {
    let (age, state) =
        (view::time::format_age(runner.created_at_unix_ms), view::runner::state_word(runner.state()));
    format!("{}  {state}  {age}  {}", runner.name, view::runner::command_text(runner))
}

/// Asks the user to choose an item. Returns `None` if the user wants a new launch instead.
fn ask_to_choose<'a, T>(
    verb: &str,
    items: &'a [T],
    describe: impl Fn(&T) -> String,
) -> Result<Option<&'a T>> {
    for (number, item) in (1..).zip(items) {
        view::print_message(&crate::filter::one_line(&format!("{number:>3}  {}", describe(item))));
    }
    let answer = ask_for_line(&format!("{verb} which one? [1-{}, n = launch another] ", items.len()))?;
    if answer == "n" {
        return Ok(None);
    }
    let chosen = if answer.is_empty() { Some(1) } else { answer.parse::<usize>().ok() };
    let chosen = chosen.and_then(|number| items.get(number.checked_sub(1)?));
    chosen.map(Some).ok_or_else(|| {
        Failure::usage(format!("\"{answer}\" is not one of the choices"))
            .cause("a number from the list was expected")
            .advise("stratavore attach NAME")
    })
}

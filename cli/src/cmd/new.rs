//! The `new` command, which registers a project.
//!
//! `launch --from` and `resume` use [`create_project_if_missing`] from this module.

use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use stratavore_adapter::AgentChoice;
use stratavore_proto::v1::{CreateProjectRequest, Project, ProjectRepository};
use stratavore_settings::quotas::Quota;
use uuid::Uuid;

use crate::app::App;
use crate::args::{Output, value};
use crate::client;
use crate::command_line::usage;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{cluster_reads, view};

/// The default for the number of runners that a project can have at once.
pub(super) const DEFAULT_MAX_RUNNERS: u32 = 5;
const NAME_BYTES_MAX: usize = 63;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct NewArgs {
    /// Name: a-z, 0-9 and hyphens, at most 63 characters.
    pub(crate) name: String,
    /// Directory on the host in which the project's runners start; by default the current directory, or none with --repo.
    #[arg(long, value_name = "DIR-ON-HOST")]
    pub(crate) path: Option<String>,
    /// The git repository that hosts fetch for each new session. Its login is the project's secret GIT_TOKEN.
    #[arg(long, value_name = "URL")]
    pub(crate) repo: Option<String>,
    /// With --repo: the branch from which sessions start; by default the repository's default branch.
    #[arg(long, value_name = "BRANCH", requires = "repo")]
    pub(crate) branch: Option<String>,
    /// How many runners the project can have at once (default 5).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_runners: Option<u32>,
    /// Memory quota for all its runners together: a number of MB, or a size such as 16G.
    #[arg(long, value_name = "MB", value_parser = |text: &str| Quota::Memory.parse_amount(text))]
    pub(crate) memory_limit: Option<u64>,
    /// Time zone of its budgets and schedules, like Europe/Berlin.
    #[arg(long, value_name = "ZONE")]
    pub(crate) time_zone: Option<String>,
    /// The kind of coding agent that its sessions run. If COMMAND is omitted, that coding agent's usual command is used.
    #[arg(long, value_parser = value::coding_agent_parser())]
    pub(crate) agent: Option<AgentChoice>,
    /// Idempotency key: repeating the command with the same key has no further effect.
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<Uuid>,
    /// The command of its runners; by default the host's $SHELL.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

/// Registers the project, and prints it along with the command for starting work in it.
///
/// # Errors
/// Fails when the name is reserved, invalid or taken, or when the cluster refuses the request.
pub(crate) async fn run(app: &App, args: NewArgs) -> Result<ExitCode> {
    let project = create(app, &args).await?;
    let (name, exists_locally) = (project.name.clone(), Path::new(&project.path).is_dir());
    let verbose = false;
    view::project::print(app.output(), &[project], verbose)?;
    if app.output() == Output::Table {
        if !exists_locally && args.repo.is_none() {
            view::print_message(&format!(
                "this machine has no such directory; if the hosts lack it too, \
                run `stratavore projects set {name} --path DIR`"
            ));
        }
        // This is `stratavore NAME`, or `stratavore launch NAME` if the name is also that of a command.
        let start_command = usage::start_command_for(&name);
        if start_command.contains(" launch ") {
            view::print_message(&format!(
                "warning: {name} is also the name of a command, so run `stratavore launch {name}` to use this project"
            ));
        }
        view::print_message(&format!("next: {start_command}"));
    }
    OK
}

pub(super) async fn create(app: &App, args: &NewArgs) -> Result<Project> {
    usage::refuse_reserved(&args.name)?;
    let repository = args.repo.clone().map(|url| ProjectRepository {
        url,
        branch: args.branch.clone().unwrap_or_default(),
        keep_warm: 0,
    });
    let path = match args.path.as_deref() {
        None if repository.is_some() => String::new(),
        path => absolute_project_path(path)?,
    };
    let operation = format!("create project {}", args.name);
    let created = app
        .client()?
        .mutate(&operation, args.request_id, async |channel, request_id| {
            let request = CreateProjectRequest {
                request_id,
                name: args.name.clone(),
                path: path.clone(),
                repository: repository.clone(),
                // 0 selects the default number of runners, and 0 bytes means no memory quota.
                max_runners: args.max_runners.unwrap_or_default(),
                max_memory_bytes: args.memory_limit.unwrap_or_default(),
                time_zone: args.time_zone.clone().unwrap_or_default(),
                command: args
                    .agent
                    .filter(|_| args.command.is_empty())
                    .map_or_else(|| args.command.clone(), AgentChoice::default_command),
                agent: args.agent.map(|agent| agent.kind().name().into()).unwrap_or_default(),
            };
            client::projects(channel).create_project(request).await
        })
        .await?;
    Ok(created.project.unwrap_or_default())
}

/// Creates the project `name` with the directory `dir`, unless it exists. A newly created project allows at least `min_runners`
/// runners at once.
///
/// # Errors
/// Fails in the same cases as [`run`].
pub(crate) async fn create_project_if_missing(
    app: &App,
    name: &str,
    dir: &Path,
    min_runners: u32,
    agent: Option<AgentChoice>,
) -> Result<()> {
    if cluster_reads::fetch_project_for_launch(app, name).await?.is_some() {
        return Ok(());
    }
    let (path, max_runners) =
        (Some(dir.to_string_lossy().into()), Some(min_runners.max(DEFAULT_MAX_RUNNERS)));
    let agent = agent.filter(|agent| agent.coding_agent().is_some());
    match create(app, &NewArgs { name: name.into(), path, max_runners, agent, ..NewArgs::default() }).await {
        // Somebody else has created the project since the check above.
        Err(failure) if failure.reason() == "project_exists" => Ok(()),
        created => created.map(|_| view::print_message(&format!("created project {name}"))),
    }
}

/// Derives a valid project name from a directory's name.
///
/// # Errors
/// Fails when the directory's name contains no ASCII letter or digit.
pub(crate) fn project_name_for_dir(dir: &Path) -> Result<String> {
    let dir_name = dir.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let words: Vec<_> =
        dir_name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let mut name = words.join("-");
    name.truncate(NAME_BYTES_MAX);
    if name.is_empty() {
        return Err(Failure::usage(format!("cannot derive a project name from {}", dir.display()))
            .cause("a name consists of a-z, 0-9 and hyphens")
            .advise("name the project yourself"));
    }
    Ok(if usage::refuse_reserved(&name).is_ok() { name } else { name + "-project" })
}

/// Returns the project's directory as an absolute path. A relative path is resolved against the current directory on this
/// machine.
pub(super) fn absolute_project_path(path_argument: Option<&str>) -> Result<String> {
    let is_url = |path: &&str| {
        path.contains("://") || path.split_once(':').is_some_and(|(host, _)| host.starts_with("git@"))
    };
    if path_argument.filter(is_url).is_some() {
        return Err(Failure::usage("--path is a URL")
            .cause("a project's path is a directory on the hosts")
            .advise("give it with --repo instead"));
    }
    let path = std::path::absolute(path_argument.unwrap_or(".")).map_err(|error| {
        Failure::usage("cannot tell which directory is meant").cause(error.to_string()).advise("give --path")
    })?;
    let path = path.into_os_string().into_string().map_err(|_| {
        Failure::new(Exit::Usage, "the directory's name is not UTF-8")
            .advise("give another directory with --path")
    })?;
    Ok(if path.len() > 1 { path.trim_end_matches('/').to_owned() } else { path })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_absolute() {
        assert_eq!(absolute_project_path(Some("/srv/x/")).unwrap(), "/srv/x");
        assert_eq!(absolute_project_path(Some("/")).unwrap(), "/");
        for url in ["https://example.org/a/b.git", "git@example.org:a/b.git"] {
            assert!(absolute_project_path(Some(url)).is_err());
        }
        let here = std::env::current_dir().unwrap().into_os_string().into_string().unwrap();
        assert_eq!(absolute_project_path(None).unwrap(), here);
        assert_eq!(absolute_project_path(Some("sub")).unwrap(), format!("{here}/sub"));
    }
}

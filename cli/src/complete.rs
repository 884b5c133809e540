//! Supplies the candidates for shell tab completion. Most are names that must be fetched from the cluster. If the cluster does
//! not answer quickly, nothing is offered.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use stratavore_proto::v1::{
    ListQuestionsRequest, ListSchedulesRequest, ListSecretsRequest, ListTokensRequest, ListUsersRequest,
    RunnerFilter,
};
use stratavore_settings::context::Contexts;

use crate::app::App;
use crate::args::Globals;
use crate::context::contexts_file;
use crate::errors::Result;
use crate::keys as key_names;
use crate::{client, cluster_reads, filter, view};

/// The time allowed for connecting. It is short, because the user is waiting to continue typing. A `--timeout` on the command
/// line overrides it.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// The time allowed for the answer once connected. It is longer, because a list can have ten thousand names.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Any node may answer from its own state, even if that is slightly out of date.
const ALLOW_STALE: bool = true;

/// The name filter that matches every project.
const ALL_PROJECTS: &str = "";

const DESCRIPTION_CHARS_MAX: usize = 80;

/// The maximum number of paths that are offered.
const PATHS_MAX: usize = 1000;

/// Names of projects.
pub(crate) fn projects() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let projects = cluster_reads::fetch_projects(app, ALL_PROJECTS, ALLOW_STALE).await?;
        Ok(projects.into_iter().map(|project| (project.name, project.path)).collect())
    })
}

/// Names of the runners that have not ended.
pub(crate) fn runners() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let (runners, _) = cluster_reads::fetch_runners(app, &RunnerFilter::default(), ALLOW_STALE).await?;
        Ok(runners.into_iter().map(|runner| (runner.name, runner.id)).collect())
    })
}

/// Names of the most recently active sessions. A list of all could take longer than [`ANSWER_TIMEOUT`].
pub(crate) fn sessions() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let request = stratavore_proto::v1::ListSessionsRequest {
            newest: crate::session::NEWEST_MAX,
            ..Default::default()
        };
        let (sessions, _) = crate::session::list(app, request).await?;
        Ok(sessions.into_iter().map(|session| (session.name, session.state)).collect())
    })
}

/// Names of the user's notification channels.
pub(crate) fn channels() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let request = stratavore_proto::v1::ListChannelsRequest::default();
        let call = async |connection| client::notify(connection).list_channels(request).await;
        let channels = app.client()?.read("list the channels", call).await?.channels;
        Ok(channels.into_iter().map(|channel| (channel.name, channel.destination)).collect())
    })
}

/// Names of hosts.
pub(crate) fn hosts() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let include_removed = false;
        let hosts = cluster_reads::fetch_hosts(app, include_removed, ALLOW_STALE).await?.hosts;
        Ok(hosts.into_iter().map(|host| (host.name, host.id)).collect())
    })
}

/// Ids of the open questions that coding agents have asked.
pub(crate) fn questions() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call = async |connection| {
            client::inbox(connection).list_questions(ListQuestionsRequest::default()).await
        };
        let questions = app.client()?.read("list the questions", call).await?.questions;
        let open = questions.into_iter().filter(|question| question.state == "open");
        Ok(open
            .map(|question| (question.id, format!("{}: {}", question.session_name, question.text)))
            .collect())
    })
}

/// Names of users.
pub(crate) fn users() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call = async |connection| client::users(connection).list_users(ListUsersRequest {}).await;
        let users = app.client()?.read("list the users", call).await?.users;
        Ok(users
            .into_iter()
            .map(|user| (user.name, view::user::format_roles(&user.roles.unwrap_or_default())))
            .collect())
    })
}

/// Names of pools.
pub(crate) fn pools() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let pools = cluster_reads::fetch_pools(app).await?;
        Ok(pools
            .into_iter()
            .map(|pool| (pool.name, format!("{} of {} machines", pool.orders.len(), pool.max)))
            .collect())
    })
}

/// Ids of schedules.
pub(crate) fn schedules() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call = async |connection| {
            client::schedules(connection).list_schedules(ListSchedulesRequest::default()).await
        };
        let schedules = app.client()?.read("list the schedules", call).await?.schedules;
        Ok(schedules
            .into_iter()
            .map(|schedule| (schedule.id, view::runner::command_line(&schedule.command)))
            .collect())
    })
}

/// Ids of the tokens for joining the cluster or calling its REST API.
pub(crate) fn tokens() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call =
            async |connection| client::tokens(connection).list_tokens(ListTokensRequest::default()).await;
        let tokens = app.client()?.read("list the tokens", call).await?.tokens;
        Ok(tokens.into_iter().map(|token| (token.id, token.state)).collect())
    })
}

/// Names of profiles.
pub(crate) fn profiles() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let profiles = cluster_reads::fetch_profiles(app, "").await?;
        Ok(profiles.into_iter().map(|profile| (profile.name, profile.description)).collect())
    })
}

/// Names of secrets.
pub(crate) fn secrets() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call =
            async |connection| client::secrets(connection).list_secrets(ListSecretsRequest::default()).await;
        let secrets = app.client()?.read("list the secrets", call).await?.secrets;
        Ok(secrets.into_iter().map(|secret| (secret.name, secret.project)).collect())
    })
}

/// The commands and topics that `help` accepts.
pub(crate) fn topics() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        let names = crate::command_line::command_names().into_iter().chain(["exit-codes".to_owned()]);
        matching_candidates(typed, names.map(|name| (name, String::new())).collect())
    })
}

/// Ids of nodes.
pub(crate) fn nodes() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let status = cluster_reads::fetch_status(app.client()?, ALLOW_STALE, client::READ_TIMEOUT).await?;
        Ok(status.nodes.into_iter().map(|node| (node.id.to_string(), node.address)).collect())
    })
}

/// Names of contexts.
pub(crate) fn contexts() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        let names = contexts_file(&Globals::default())
            .ok()
            .and_then(|file| Contexts::load(&file).ok())
            .map(|contexts| contexts.names().into_iter().map(|name| (name, String::new())).collect())
            .unwrap_or_default();
        matching_candidates(typed, names)
    })
}

/// Names of keyboard keys, for `send --key`.
pub(crate) fn keys() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        matching_candidates(
            typed,
            key_names::completion_names().map(|name| (name.to_owned(), String::new())).collect(),
        )
    })
}

/// Adds completion of files and directories to every argument that is a path.
pub(crate) fn with_path_completion(command: clap::Command) -> clap::Command {
    let is_path = |arg: &clap::Arg| arg.get_value_hint() == clap::ValueHint::AnyPath;
    command
        .mut_args(|arg| if is_path(&arg) { arg.add(ArgValueCompleter::new(complete_path)) } else { arg })
        .mut_subcommands(with_path_completion)
}

/// Completes a path. Unlike clap's completer, this calls `stat` only on the files that it offers, so it stays fast in a large
/// directory.
fn complete_path(typed: &OsStr) -> Vec<CompletionCandidate> {
    let typed = typed.to_string_lossy();
    let (dir, prefix) = typed.split_at(typed.rfind('/').map_or(0, |slash| slash + 1));
    let below_home = dir.strip_prefix("~/").and_then(|rest| Some(std::env::home_dir()?.join(rest)));
    let dir_path = below_home.unwrap_or_else(|| Path::new(".").join(dir));
    let entries = std::fs::read_dir(&dir_path).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.retain(|name| name.starts_with(prefix) && !(prefix.is_empty() && name.starts_with('.')));
    names.sort_unstable();
    if names.len() > PATHS_MAX {
        // The shell inserts the common prefix of all candidates, so shortening the list must not change that prefix. In a sorted
        // list, the first and last names determine it. Both are therefore kept.
        names.drain(PATHS_MAX - 1..names.len() - 1);
    }
    let to_path =
        |name: String| format!("{dir}{name}{}", if dir_path.join(&name).is_dir() { "/" } else { "" });
    names.into_iter().map(to_path).map(CompletionCandidate::new).collect()
}

/// Pairs of a name to offer and its description.
type DescribedNames = Vec<(String, String)>;

/// Makes a completer that offers the names that `fetch` gets from the cluster.
fn cluster_completer(
    fetch: impl AsyncFn(&App) -> Result<DescribedNames> + Send + Sync + 'static,
) -> ArgValueCompleter {
    ArgValueCompleter::new(move |typed: &OsStr| {
        matching_candidates(typed, fetch_names(&fetch).unwrap_or_default())
    })
}

/// Runs `fetch` against the cluster. Returns `None`, without a message, if it fails or takes too long.
fn fetch_names(fetch: &impl AsyncFn(&App) -> Result<DescribedNames>) -> Option<DescribedNames> {
    let app = App::new(globals_from_typed_line());
    // Completion only lists names, and has no time to spare.
    app.accept_any_release();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let timeout_or = |default| app.globals.timeout.unwrap_or(default);
    let names = runtime.block_on(async {
        // This call sends nothing. It only connects, so that connecting has a time limit of its own.
        let connect = app.client().ok()?.attempt_once(async |_| Ok(tonic::Response::new(())));
        tokio::time::timeout(timeout_or(CONNECT_TIMEOUT), connect).await.ok()?.ok()?;
        tokio::time::timeout(timeout_or(ANSWER_TIMEOUT), fetch(&app)).await.ok()?.ok()
    });
    runtime.shutdown_background();
    names
}

/// Reads the global options that are needed to reach the cluster. They come from the command line that is being completed. If
/// `--context` or `--cluster` is missing there, its environment variable is used.
fn globals_from_typed_line() -> Globals {
    // The shell runs this program with `--` followed by the words of the line.
    let words: Vec<String> = std::env::args().skip_while(|word| word != "--").skip(1).collect();
    let flag_value = |flag: &str| {
        let position = words.iter().position(|word| word == flag)?;
        words.get(position + 1).cloned()
    };
    let flag_or_env =
        |flag: &str, name: &str| flag_value(flag).or_else(|| crate::session::env_variable(name));
    Globals {
        context: flag_or_env("--context", "STRATAVORE_CONTEXT"),
        cluster: flag_or_env("--cluster", "STRATAVORE_CLUSTER")
            .map(|list| list.split(',').map(str::to_owned).collect())
            .unwrap_or_default(),
        timeout: flag_value("--timeout").and_then(|text| crate::args::value::parse_duration(&text).ok()),
        config: flag_value("--config").map(Into::into),
        ..Default::default()
    }
}

fn matching_candidates(typed: &OsStr, names: DescribedNames) -> Vec<CompletionCandidate> {
    let Some(typed) = typed.to_str() else { return Vec::new() };
    let matching = names.into_iter().filter(|(name, _)| name.starts_with(typed));
    matching
        .map(|(name, help)| {
            CompletionCandidate::new(name).help((!help.is_empty()).then(|| safe_description(&help).into()))
        })
        .collect()
}

/// Sanitises and shortens a description. Descriptions may contain text from other users, and the shell prints them unfiltered.
fn safe_description(text: &str) -> String {
    filter::one_line(text).chars().take(DESCRIPTION_CHARS_MAX).collect()
}

/// Offers the project names in addition to the subcommand names, because `stratavore PROJECT` is also valid.
pub(crate) fn with_project_completion(mut command: clap::Command) -> clap::Command {
    // The first argument is `--` only when the shell runs this program to complete a line.
    let should_offer_projects =
        std::env::args_os().nth(1).is_some_and(|word| word == "--") && is_completing_first_argument();
    if should_offer_projects {
        let project_names = fetch_names(&async |app: &App| {
            let projects = cluster_reads::fetch_projects(app, ALL_PROJECTS, ALLOW_STALE).await?;
            Ok(projects.into_iter().map(|project| (project.name, project.path)).collect())
        });
        for (name, path) in project_names.unwrap_or_default() {
            if command.find_subcommand(&name).is_none() {
                // clap needs `'static` names. The leak is harmless, because this process exits after the completion.
                let name: &'static str = name.leak();
                command = command.subcommand(clap::Command::new(name).about(safe_description(&path)));
            }
        }
    }
    command
}

/// Whether the word being completed is the one after the program's name.
fn is_completing_first_argument() -> bool {
    std::env::args_os().skip_while(|word| word != "--").skip(1).count() == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_the_typed_prefix_are_offered() {
        let names = vec![("demo-1".to_owned(), "x".to_owned()), ("other".to_owned(), String::new())];
        let offered = matching_candidates(OsStr::new("de"), names);
        assert_eq!(offered.len(), 1);
        assert_eq!(offered[0].get_value(), "demo-1");
    }
}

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
use crate::{client, filter, read, view};

/// The time allowed for connecting; after that the user has probably typed on. A `--timeout` on the command line overrides it.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// The time allowed for the answer once connected. It is longer, because a list may have ten thousand names.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Any node may answer from its own state, even if that is slightly out of date.
const ALLOW_STALE: bool = true;

/// The name filter that matches every project.
const ALL_PROJECTS: &str = "";

const DESCRIPTION_CHARS_MAX: usize = 80;

/// The most paths that are offered.
const PATHS_MAX: usize = 1000;

/// Names of projects.
pub(crate) fn projects() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let projects = read::projects(app, ALL_PROJECTS, ALLOW_STALE).await?;
        Ok(projects.into_iter().map(|project| (project.name, project.path)).collect())
    })
}

/// Names of live runners.
pub(crate) fn runners() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let (runners, _) = read::runners(app, &RunnerFilter::default(), ALLOW_STALE).await?;
        Ok(runners.into_iter().map(|runner| (runner.name, runner.id)).collect())
    })
}

/// Names of sessions.
pub(crate) fn sessions() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let (sessions, _) = crate::session::list(app, Default::default()).await?;
        Ok(sessions.into_iter().map(|session| (session.name, session.state)).collect())
    })
}

/// Names of the user's notification channels.
pub(crate) fn channels() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let request = stratavore_proto::v1::ListChannelsRequest::default();
        let call = async |channel| client::notify(channel).list_channels(request).await;
        let channels = app.client()?.read("list the channels", call).await?.channels;
        Ok(channels.into_iter().map(|channel| (channel.name, channel.destination)).collect())
    })
}

/// Names of hosts.
pub(crate) fn hosts() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let include_removed = false;
        let hosts = read::hosts(app, include_removed, ALLOW_STALE).await?.hosts;
        Ok(hosts.into_iter().map(|host| (host.name, host.id)).collect())
    })
}

/// Ids of the open questions that coding agents have asked.
pub(crate) fn questions() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call =
            async |channel| client::inbox(channel).list_questions(ListQuestionsRequest::default()).await;
        let open = app.client()?.read("list the questions", call).await?.questions;
        let open = open.into_iter().filter(|question| question.state == "open");
        Ok(open
            .map(|question| (question.id, format!("{}: {}", question.session_name, question.text)))
            .collect())
    })
}

/// Names of people.
pub(crate) fn users() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call = async |channel| client::users(channel).list_users(ListUsersRequest {}).await;
        let users = app.client()?.read("list the users", call).await?.users;
        Ok(users
            .into_iter()
            .map(|user| (user.name, view::user::text(&user.roles.unwrap_or_default())))
            .collect())
    })
}

/// Ids of schedules.
pub(crate) fn schedules() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call =
            async |channel| client::schedules(channel).list_schedules(ListSchedulesRequest::default()).await;
        let schedules = app.client()?.read("list the schedules", call).await?.schedules;
        Ok(schedules.into_iter().map(|it| (it.id, view::runner::command_line(&it.command))).collect())
    })
}

/// Ids of tokens.
pub(crate) fn tokens() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call = async |channel| client::tokens(channel).list_tokens(ListTokensRequest::default()).await;
        let tokens = app.client()?.read("list the tokens", call).await?.tokens;
        Ok(tokens.into_iter().map(|token| (token.id, token.state)).collect())
    })
}

/// Names of secrets.
pub(crate) fn secrets() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let call = async |channel| client::secrets(channel).list_secrets(ListSecretsRequest::default()).await;
        let secrets = app.client()?.read("list the secrets", call).await?.secrets;
        Ok(secrets.into_iter().map(|secret| (secret.name, secret.project)).collect())
    })
}

/// The commands and topics that `help` accepts.
pub(crate) fn topics() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        let names = crate::line::command_names().into_iter().chain(["exit-codes".to_owned()]);
        candidates(typed, names.map(|name| (name, String::new())).collect())
    })
}

/// Ids of nodes.
pub(crate) fn nodes() -> ArgValueCompleter {
    cluster_completer(async |app| {
        let status = read::status(app.client()?, ALLOW_STALE, client::READ_TIMEOUT).await?;
        Ok(status.nodes.into_iter().map(|node| (node.id.to_string(), node.address)).collect())
    })
}

/// Names of contexts (saved logins to clusters).
pub(crate) fn contexts() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        let names = contexts_file(&Globals::default())
            .ok()
            .and_then(|file| Contexts::load(&file).ok())
            .map(|contexts| contexts.names().into_iter().map(|name| (name, String::new())).collect())
            .unwrap_or_default();
        candidates(typed, names)
    })
}

/// Names of keyboard keys, for `send --key`.
pub(crate) fn keys() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        candidates(typed, key_names::names().map(|name| (name.to_owned(), String::new())).collect())
    })
}

/// Adds completion of files and directories to every argument that is a path.
pub(crate) fn with_paths(grammar: clap::Command) -> clap::Command {
    let is_path = |arg: &clap::Arg| arg.get_value_hint() == clap::ValueHint::AnyPath;
    grammar
        .mut_args(|arg| if is_path(&arg) { arg.add(ArgValueCompleter::new(paths)) } else { arg })
        .mut_subcommands(with_paths)
}

/// Completes a path. Unlike clap's completer, this calls `stat` only on the files that it offers, so it stays fast in a large
/// directory.
fn paths(typed: &OsStr) -> Vec<CompletionCandidate> {
    let typed = typed.to_string_lossy();
    let (dir, prefix) = typed.split_at(typed.rfind('/').map_or(0, |at| at + 1));
    let below_home = dir.strip_prefix("~/").and_then(|rest| Some(std::env::home_dir()?.join(rest)));
    let dir_path = below_home.unwrap_or_else(|| Path::new(".").join(dir));
    let entries = std::fs::read_dir(&dir_path).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.retain(|name| name.starts_with(prefix) && !(prefix.is_empty() && name.starts_with('.')));
    names.sort_unstable();
    if names.len() > PATHS_MAX {
        // Keep the last name. The shell inserts the common prefix of all candidates, and that prefix must not grow when names are
        // dropped.
        names.drain(PATHS_MAX - 1..names.len() - 1);
    }
    let offer = |name: String| format!("{dir}{name}{}", if dir_path.join(&name).is_dir() { "/" } else { "" });
    names.into_iter().map(offer).map(CompletionCandidate::new).collect()
}

/// Pairs of a candidate and its description.
type Names = Vec<(String, String)>;

/// Makes a completer that offers the names that `fetch` gets from the cluster.
fn cluster_completer(
    fetch: impl AsyncFn(&App) -> Result<Names> + Send + Sync + 'static,
) -> ArgValueCompleter {
    ArgValueCompleter::new(move |typed: &OsStr| candidates(typed, fetch_names(&fetch).unwrap_or_default()))
}

/// Runs `fetch` against the cluster. Returns `None`, without a message, if it fails or takes too long.
fn fetch_names(fetch: &impl AsyncFn(&App) -> Result<Names>) -> Option<Names> {
    let app = App::new(typed_globals());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let limit = |default| app.globals.timeout.unwrap_or(default);
    let names = runtime.block_on(async {
        // This call sends nothing. It only connects, so that connecting has a time limit of its own.
        let connected = app.client().ok()?.attempt_once(async |_| Ok(tonic::Response::new(())));
        tokio::time::timeout(limit(CONNECT_TIMEOUT), connected).await.ok()?.ok()?;
        tokio::time::timeout(limit(ANSWER_TIMEOUT), fetch(&app)).await.ok()?.ok()
    });
    runtime.shutdown_background();
    names
}

/// Reads the options that select a cluster from the line being completed, or else from the environment.
fn typed_globals() -> Globals {
    // The shell runs this program with `--` followed by the words of the line.
    let words: Vec<String> = std::env::args().skip_while(|word| word != "--").skip(1).collect();
    let value = |flag: &str| {
        let at = words.iter().position(|word| word == flag)?;
        words.get(at + 1).cloned()
    };
    let flag_or_env = |flag: &str, name: &str| value(flag).or_else(|| crate::session::variable(name));
    Globals {
        context: flag_or_env("--context", "STRATAVORE_CONTEXT"),
        cluster: flag_or_env("--cluster", "STRATAVORE_CLUSTER")
            .map(|list| list.split(',').map(str::to_owned).collect())
            .unwrap_or_default(),
        timeout: value("--timeout").and_then(|text| crate::args::value::duration(&text).ok()),
        config: value("--config").map(Into::into),
        ..Default::default()
    }
}

fn candidates(typed: &OsStr, names: Names) -> Vec<CompletionCandidate> {
    let Some(typed) = typed.to_str() else { return Vec::new() };
    let matching = names.into_iter().filter(|(name, _)| name.starts_with(typed));
    matching
        .map(|(name, help)| {
            CompletionCandidate::new(name).help((!help.is_empty()).then(|| safe_description(&help).into()))
        })
        .collect()
}

/// Sanitises and shortens a description. The shell prints it unfiltered, and it may contain text from other users.
fn safe_description(text: &str) -> String {
    filter::one_line(text).chars().take(DESCRIPTION_CHARS_MAX).collect()
}

/// Offers the project names next to the command names, because `stratavore PROJECT` is also valid.
pub(crate) fn with_projects(mut grammar: clap::Command) -> clap::Command {
    let completes_first_word = std::env::args_os().nth(1).is_some_and(|word| word == "--") && is_first_word();
    if completes_first_word {
        let project_names = fetch_names(&async |app: &App| {
            let projects = read::projects(app, ALL_PROJECTS, ALLOW_STALE).await?;
            Ok(projects.into_iter().map(|project| (project.name, project.path)).collect())
        });
        for (name, path) in project_names.unwrap_or_default() {
            if grammar.find_subcommand(&name).is_none() {
                // The grammar needs `'static` names; this process ends with the completion.
                let name: &'static str = name.leak();
                grammar = grammar.subcommand(clap::Command::new(name).about(safe_description(&path)));
            }
        }
    }
    grammar
}

/// Whether the word being completed is the one after the program's name.
fn is_first_word() -> bool {
    std::env::args_os().skip_while(|word| word != "--").skip(1).count() == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_the_typed_prefix_are_offered() {
        let names = vec![("demo-1".to_owned(), "x".to_owned()), ("other".to_owned(), String::new())];
        let offered = candidates(OsStr::new("de"), names);
        assert_eq!(offered.len(), 1);
        assert_eq!(offered[0].get_value(), "demo-1");
    }
}

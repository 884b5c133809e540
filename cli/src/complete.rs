//! Names for shell completion: fetched from the cluster, quickly or not at all.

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

/// After this long the user has continued typing. `--timeout` on the line gives a distant cluster more.
const TIMEOUT: Duration = Duration::from_millis(300);

/// A node that is connected gets longer, since its list may have ten thousand names.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

const DESCRIPTION_CHARS_MAX: usize = 80;

/// Nobody chooses among more.
const PATHS_MAX: usize = 1000;

/// Names of projects.
pub(crate) fn projects() -> ArgValueCompleter {
    offer(async |app| {
        let projects = read::projects(app, "", true).await?;
        Ok(projects.into_iter().map(|project| (project.name, project.path)).collect())
    })
}

/// Names of live runners.
pub(crate) fn runners() -> ArgValueCompleter {
    offer(async |app| {
        let (runners, _) = read::runners(app, &RunnerFilter::default(), true).await?;
        Ok(runners.into_iter().map(|runner| (runner.name, runner.id)).collect())
    })
}

/// Names of sessions.
pub(crate) fn sessions() -> ArgValueCompleter {
    offer(async |app| {
        let (sessions, _) = crate::session::list(app, Default::default()).await?;
        Ok(sessions.into_iter().map(|session| (session.name, session.state)).collect())
    })
}

/// Names of one's notification channels.
pub(crate) fn channels() -> ArgValueCompleter {
    offer(async |app| {
        let request = stratavore_proto::v1::ListChannelsRequest::default();
        let call = async |channel| client::notify(channel).list_channels(request).await;
        let channels = app.client()?.read("list the channels", call).await?.channels;
        Ok(channels.into_iter().map(|channel| (channel.name, channel.destination)).collect())
    })
}

/// Names of hosts.
pub(crate) fn hosts() -> ArgValueCompleter {
    offer(async |app| {
        let hosts = read::hosts(app, false, true).await?.hosts;
        Ok(hosts.into_iter().map(|host| (host.name, host.id)).collect())
    })
}

/// Ids of open questions.
pub(crate) fn questions() -> ArgValueCompleter {
    offer(async |app| {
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
    offer(async |app| {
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
    offer(async |app| {
        let call =
            async |channel| client::schedules(channel).list_schedules(ListSchedulesRequest::default()).await;
        let schedules = app.client()?.read("list the schedules", call).await?.schedules;
        Ok(schedules.into_iter().map(|it| (it.id, view::runner::command_line(&it.command))).collect())
    })
}

/// Ids of tokens.
pub(crate) fn tokens() -> ArgValueCompleter {
    offer(async |app| {
        let call = async |channel| client::tokens(channel).list_tokens(ListTokensRequest::default()).await;
        let tokens = app.client()?.read("list the tokens", call).await?.tokens;
        Ok(tokens.into_iter().map(|token| (token.id, token.state)).collect())
    })
}

/// Names of secrets.
pub(crate) fn secrets() -> ArgValueCompleter {
    offer(async |app| {
        let call = async |channel| client::secrets(channel).list_secrets(ListSecretsRequest::default()).await;
        let secrets = app.client()?.read("list the secrets", call).await?.secrets;
        Ok(secrets.into_iter().map(|secret| (secret.name, secret.project)).collect())
    })
}

/// What `help` knows.
pub(crate) fn topics() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        let names = crate::line::command_names().into_iter().chain(["exit-codes".to_owned()]);
        candidates(typed, names.map(|name| (name, String::new())).collect())
    })
}

/// Ids of nodes.
pub(crate) fn nodes() -> ArgValueCompleter {
    offer(async |app| {
        let status = read::status(app.client()?, true, client::READ_TIMEOUT).await?;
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
        candidates(typed, names)
    })
}

/// Names of keys.
pub(crate) fn keys() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        candidates(typed, key_names::names().map(|name| (name.to_owned(), String::new())).collect())
    })
}

/// Files and directories for every argument that is a path.
pub(crate) fn with_paths(grammar: clap::Command) -> clap::Command {
    let is_path = |arg: &clap::Arg| arg.get_value_hint() == clap::ValueHint::AnyPath;
    grammar
        .mut_args(|arg| if is_path(&arg) { arg.add(ArgValueCompleter::new(paths)) } else { arg })
        .mut_subcommands(with_paths)
}

/// Unlike clap's own, this looks only at the files that it offers, however large the directory is.
fn paths(typed: &OsStr) -> Vec<CompletionCandidate> {
    let typed = typed.to_string_lossy();
    let (dir, start) = typed.split_at(typed.rfind('/').map_or(0, |at| at + 1));
    let below_home = dir.strip_prefix("~/").and_then(|rest| Some(std::env::home_dir()?.join(rest)));
    let place = below_home.unwrap_or_else(|| Path::new(".").join(dir));
    let entries = std::fs::read_dir(&place).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.retain(|name| name.starts_with(start) && !(start.is_empty() && name.starts_with('.')));
    names.sort_unstable();
    if names.len() > PATHS_MAX {
        // The last one is kept: the shell inserts the common prefix of all candidates.
        names.drain(PATHS_MAX - 1..names.len() - 1);
    }
    let offer = |name: String| format!("{dir}{name}{}", if place.join(&name).is_dir() { "/" } else { "" });
    names.into_iter().map(offer).map(CompletionCandidate::new).collect()
}

type Names = Vec<(String, String)>;

fn offer(ask: impl AsyncFn(&App) -> Result<Names> + Send + Sync + 'static) -> ArgValueCompleter {
    ArgValueCompleter::new(move |typed: &OsStr| candidates(typed, asked(&ask).unwrap_or_default()))
}

/// The cluster's answer if it comes in time; otherwise `None`, silently.
fn asked(ask: &impl AsyncFn(&App) -> Result<Names>) -> Option<Names> {
    let app = App::new(typed_globals());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let limit = |default| app.globals.timeout.unwrap_or(default);
    let names = runtime.block_on(async {
        let connected = app.client().ok()?.once(async |_| Ok(tonic::Response::new(())));
        tokio::time::timeout(limit(TIMEOUT), connected).await.ok()?.ok()?;
        tokio::time::timeout(limit(ANSWER_TIMEOUT), ask(&app)).await.ok()?.ok()
    });
    runtime.shutdown_background();
    names
}

/// `--context` and `--cluster` as far as they have been typed; else the environment's.
fn typed_globals() -> Globals {
    let words: Vec<String> = std::env::args().skip_while(|word| word != "--").skip(1).collect();
    let value = |flag: &str| {
        let at = words.iter().position(|word| word == flag)?;
        words.get(at + 1).cloned()
    };
    let from = |flag: &str, variable: &str| value(flag).or_else(|| crate::session::variable(variable));
    Globals {
        context: from("--context", "STRATAVORE_CONTEXT"),
        cluster: from("--cluster", "STRATAVORE_CLUSTER")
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
            CompletionCandidate::new(name).help((!help.is_empty()).then(|| described(&help).into()))
        })
        .collect()
}

/// The shell prints a description as it is, and it may be anybody's text.
fn described(text: &str) -> String {
    filter::one_line(text).chars().take(DESCRIPTION_CHARS_MAX).collect()
}

/// Projects are offered beside the commands: `stratavore PROJECT`.
pub(crate) fn with_projects(mut grammar: clap::Command) -> clap::Command {
    let names = std::env::args_os().nth(1).is_some_and(|word| word == "--") && first_word_is_typed();
    if names {
        let app_names = asked(&async |app: &App| {
            let projects = read::projects(app, "", true).await?;
            Ok(projects.into_iter().map(|project| (project.name, project.path)).collect())
        });
        for (name, path) in app_names.unwrap_or_default() {
            if grammar.find_subcommand(&name).is_none() {
                // The grammar needs `'static` names; this process ends with the completion.
                let name: &'static str = name.leak();
                grammar = grammar.subcommand(clap::Command::new(name).about(described(&path)));
            }
        }
    }
    grammar
}

/// Whether the word being completed is the one after the program's name.
fn first_word_is_typed() -> bool {
    std::env::args_os().skip_while(|word| word != "--").skip(1).count() == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_begins_as_typed_is_offered() {
        let names = vec![("demo-1".to_owned(), "x".to_owned()), ("other".to_owned(), String::new())];
        let offered = candidates(OsStr::new("de"), names);
        assert_eq!(offered.len(), 1);
        assert_eq!(offered[0].get_value(), "demo-1");
    }
}

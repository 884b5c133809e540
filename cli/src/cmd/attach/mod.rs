//! `stratavore attach` connects the user's terminal to the terminal of a runner. If stdout is not a terminal, it copies the
//! runner's raw output to stdout instead.
//!
//! A runner can be started several times, by a restart or by a move to another host. When one start ends, the code in this file
//! attaches to the next.

mod attachment;
mod notice;
mod progress;
mod questions;
mod screen;
#[cfg(test)]
mod tests;
mod wire;

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::{Epoch, Exit, GetRunnerRequest, ReadOptions, Runner, RunnerFilter, RunnerState};

use self::attachment::{Attachment, End};
use self::progress::{AttachOptions, Progress};
use self::wire::ReconnectingStream;
use super::shared::next_start::{self, NextStart};
use super::watch::RunnerChanges;
use super::{describe, logs, runners};
use crate::app::App;
use crate::args::value;
use crate::complete;
use crate::errors::{Exit as CliExitCode, Failure, OK, Result};
use crate::term::detach::{DEFAULT_KEYS, DetachParser};
use crate::term::input::{self, Kind as StdinKind};
use crate::term::raw;
use crate::{client, view};

/// The time limit for looking up the runner before attaching. If the lookup fails, attaching continues without its result.
const LOOKUP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

#[derive(Debug, Clone, Args)]
pub(crate) struct AttachArgs {
    /// The runner's name, id or unique id prefix; by default the newest runner that has not ended.
    #[arg(value_name = "RUNNER", add = complete::runners())]
    pub(crate) runner: Option<String>,
    /// Only watch; nothing that you type is sent to the runner.
    #[arg(long, visible_alias = "read-only", conflicts_with = "steal")]
    pub(crate) observe: bool,
    /// Take over the keyboard from another attached user.
    #[arg(long)]
    pub(crate) steal: bool,
    /// The key sequence that detaches, e.g. ctrl-p,ctrl-q (default: ctrl-],d).
    #[arg(long, value_name = "KEYS", env = value::env_name_unless_empty("STRATAVORE_DETACH_KEYS"), hide_env_values = true)]
    pub(crate) detach_keys: Option<String>,
    /// Copy the output from its first byte instead of only new output; requires that stdout is not a terminal.
    #[arg(long)]
    pub(crate) from_start: bool,
}

/// Attaches to the runner that `args` names, or else to the newest live runner.
///
/// # Errors
/// Fails if the runner is unknown or has ended, if another user is the driver, or if the cluster refuses the request.
pub(crate) async fn run(app: &App, args: AttachArgs) -> Result<ExitCode> {
    let runner = match args.runner {
        Some(runner) => runner,
        None => choose_default_runner(app).await?,
    };
    let is_raw = !std::io::stdout().is_terminal();
    // If stdout is not a terminal, attach as the driver only if stdin is a pipe, socket or file with input for the runner.
    let observe = args.observe || (is_raw && input::stdin_kind() != StdinKind::Stream);
    let options = AttachOptions {
        runner,
        observe,
        steal: args.steal,
        raw: is_raw,
        from_start: args.from_start,
        ..Default::default()
    };
    if args.from_start && !is_raw {
        return Err(Failure::usage("--from-start needs output that is not a terminal")
            .cause("a terminal gets the current screen; the bytes since the start would garble it")
            .advise("run `stratavore logs`, or redirect the output"));
    }
    Box::pin(attach_across_restarts(app, options, args.detach_keys.as_deref())).await
}

/// Attaches as the driver to a runner, given by name or id.
///
/// # Errors
/// As [`run`].
pub(crate) async fn attach_to_runner(app: &App, runner: &str) -> Result<ExitCode> {
    let keys = crate::session::env_variable("STRATAVORE_DETACH_KEYS");
    Box::pin(attach_across_restarts(
        app,
        AttachOptions { runner: runner.to_owned(), ..Default::default() },
        keys.as_deref(),
    ))
    .await
}

/// Attaches to a runner that was just launched. `queued` means that the runner is waiting for a host or for a quota. This
/// function then first waits until the runner leaves the queue. It does not wait for the runner's command to start, because the
/// node that handles the attach request does that.
///
/// # Errors
/// As [`run`].
pub(crate) async fn attach_to_launched(app: &App, launched: &Runner, queued: bool) -> Result<ExitCode> {
    let started = if queued { wait_until_started(app, launched).await? } else { launched.clone() };
    if !view::runner::is_ended(&started) {
        match Box::pin(attach_to_runner(app, &launched.name)).await {
            Err(failure) if failure.reason() == "runner_ended" => {}
            other => return other,
        }
    }
    // The command ended before we could attach, so print its recorded output.
    let ended = describe::fetch_runner(app, &launched.id).await?.runner.unwrap_or(started);
    if ended.started_at_unix_ms != 0 {
        logs::print_all(app, &launched.id).await?;
    }
    report_exit(&ended.name, &ended, &ended.exit.clone().unwrap_or_default())
}

/// Waits until the runner has left the queue, and returns it.
async fn wait_until_started(app: &App, launched: &Runner) -> Result<Runner> {
    let mut runner = launched.clone();
    let filter = RunnerFilter { runners: vec![runner.id.clone()], include_ended: true, ..Default::default() };
    let mut changes = RunnerChanges::new(app, filter);
    while runner.state() == RunnerState::Pending {
        let change = changes.next().await?;
        runner = change.runners.into_iter().find(|changed| changed.id == launched.id).unwrap_or(runner);
    }
    Ok(runner)
}

/// Returns the name of the runner to attach to when the user names none.
async fn choose_default_runner(app: &App) -> Result<String> {
    let any_project = "";
    let live = runners::list_live_runners(app, any_project).await?;
    // Prefer a runner that has left the queue, because a queued one has no terminal yet.
    let Some(newest) =
        live.iter().find(|runner| runner.state() != RunnerState::Pending).or_else(|| live.first())
    else {
        return Err(Failure::new(CliExitCode::NotFound, "there is nothing to attach to")
            .cause("no runner is live")
            .advise(
                "run `stratavore PROJECT` to launch a runner, or `stratavore projects` to list the projects",
            ));
    };
    if live.len() > 1 {
        view::print_message(&format!(
            "{} runners are live; attaching to the newest, {}",
            live.len(),
            newest.name
        ));
    }
    Ok(newest.name.clone())
}

/// Fills in the options that depend on the runner.
async fn look_up_runner(app: &App, options: &mut AttachOptions) -> Result<()> {
    let name = options.runner.clone();
    // Errors are ignored here, because the attach request that follows reports the same errors.
    let request = || GetRunnerRequest { runner: name.clone(), read: Some(ReadOptions { stale: true }) };
    let lookup =
        app.client()?.attempt_once(async |channel| client::runners(channel).get_runner(request()).await);
    let runner = Box::pin(tokio::time::timeout(LOOKUP_TIMEOUT, lookup))
        .await
        .ok()
        .and_then(|answer| answer.ok()?.runner);
    // If the runner has a session, its coding agent's questions for the user are shown while attached. If the lookup
    // failed, assume that the runner has a session.
    options.runner_for_questions = match &runner {
        Some(runner) => next_start::has_session(runner).then(|| runner.id.clone()),
        None => Some(name),
    };
    options.is_paused = runner.as_ref().is_some_and(|runner| runner.state() == RunnerState::Paused);
    // If the runner becomes unreachable, the user is advised to continue in a copy of the session, with `stratavore fork`.
    // That advice applies only if the runner has a session.
    options.suggests_fork = runner.is_some_and(|runner| next_start::has_session(&runner));
    Ok(())
}

/// Attaches until the runner ends or the user detaches. On a terminal, this function attaches again after each restart of the
/// runner. With raw output, it returns when the current start ends.
async fn attach_across_restarts(
    app: &App,
    mut options: AttachOptions,
    detach_keys: Option<&str>,
) -> Result<ExitCode> {
    let name = options.runner.clone();
    if !options.raw {
        look_up_runner(app, &mut options).await?;
    }
    let mut print_greeting = true;
    loop {
        let (end, epoch) = match attach_once(app, &options, detach_keys, print_greeting).await {
            Err(failure) if failure.reason() == "no_terminal" && !options.raw => {
                // Having no terminal is not an error if the runner is between two starts.
                let runner = describe::fetch_runner(app, &name).await?.runner.unwrap_or_default();
                if !next_start::is_waiting_for_restart(&runner) {
                    return Err(failure);
                }
                // The command ended before we could attach, so print its recorded output.
                if runner.last_start.is_some() {
                    logs::print_all(app, &runner.id).await?;
                }
                (EndedStart { exit: Exit::default(), runner }, None)
            }
            Err(failure) => return Err(failure),
            Ok((End::Detached, _)) => {
                if !options.raw {
                    let rest = if options.is_paused { "" } else { "; it keeps running" };
                    view::print_message(&format!(
                        "detached from {name}{rest}. next: stratavore attach {name}"
                    ));
                }
                return OK;
            }
            Ok((End::Exited(exit), epoch)) => {
                let runner = describe::fetch_runner(app, &name).await.ok().and_then(|answer| answer.runner);
                (EndedStart { exit, runner: runner.unwrap_or_default() }, epoch)
            }
            Ok((End::Refused(status), epoch)) => {
                // The node ended the attachment, or refused to resume it after an interruption. The likely cause is that this
                // start has ended, so look up the runner's record to see how it ended.
                let runner = describe::fetch_runner(app, &name).await?.runner.unwrap_or_default();
                match runner.exit.clone() {
                    Some(exit) if view::runner::is_ended(&runner) => (EndedStart { exit, runner }, epoch),
                    // The runner has not ended, but this start has. Either a restart is due, or the runner has a session and has
                    // already been started again.
                    _ if next_start::is_waiting_for_restart(&runner)
                        || (next_start::has_session(&runner) && runner.epoch != epoch) =>
                    {
                        (EndedStart { exit: Exit::default(), runner }, epoch)
                    }
                    _ => return Err(Failure::from_status(&status, &format!("attach to {name}"))),
                }
            }
        };
        if options.raw
            || !(next_start::is_waiting_for_restart(&end.runner)
                || next_start::might_start_again(&end.runner, &end.exit))
        {
            return report_exit(&name, &end.runner, &end.exit);
        }
        match next_start::wait_for_start_after(app, &end.runner.id, epoch).await? {
            NextStart::Ended(runner) => {
                // If another start began and ended before we could attach to it, print its recorded output.
                if runner.epoch.is_some() && runner.epoch != epoch {
                    logs::print_all(app, &runner.id).await?;
                }
                let reached_restart_limit = view::runner::reached_restart_limit(&runner);
                let code = report_exit(&name, &runner, runner.exit.as_ref().unwrap_or(&end.exit))?;
                if reached_restart_limit {
                    view::print_message(&format!(
                        "{name} has reached its limit of automatic restarts; next: stratavore restart {name}"
                    ));
                }
                return Ok(code);
            }
            NextStart::Started(_) => print_greeting = false,
        }
    }
}

/// How one start ended, and the runner's record after that.
struct EndedStart {
    exit: Exit,
    runner: Runner,
}

/// Attaches until the runner's current start ends or the user detaches. Returns why the attachment ended, and the epoch of the
/// start if it is known. With `print_greeting`, a user at a terminal is first told how to detach.
async fn attach_once(
    app: &App,
    options: &AttachOptions,
    detach_keys: Option<&str>,
    print_greeting: bool,
) -> Result<(End, Option<Epoch>)> {
    let detach_keys = detach_keys.unwrap_or(DEFAULT_KEYS);
    let parser = DetachParser::new(detach_keys).map_err(|reason| {
        Failure::usage(format!("--detach-keys {detach_keys} cannot be used"))
            .cause(reason)
            .advise("stratavore attach --help")
    })?;
    let name = &options.runner;
    // `Progress` is the state that survives a reconnect. `can_answer_queries` lets the user's terminal answer the queries that
    // the runner sends as escape sequences, such as a query for the cursor position.
    let progress = Progress::new(AttachOptions {
        can_answer_queries: !options.raw && input::stdin_kind() == StdinKind::Terminal,
        ..options.clone()
    });
    let size = raw::window_size();
    let (stream, first_response) =
        ReconnectingStream::open(app.client()?, &format!("attach to {name}"), progress.open_request(size))
            .await?;
    let state =
        if options.is_paused { ", which is paused and reads no keys until `stratavore unpause`" } else { "" };
    let greeting = (!options.raw && print_greeting)
        .then(|| format!("attached to {name}{state}; detach: {}", describe_keys(detach_keys)));
    if let Some(greeting) = &greeting {
        view::print_message(greeting);
    }
    // The user answers a coding agent's question with a key sequence that begins with the first detach key. There is no such
    // prefix if the detach sequence is a single key.
    let answer_prefix = detach_keys.split_once(',').map(|(first, _)| describe_keys(first));
    let (questions, question_task) =
        questions::open(app.client()?, options.runner_for_questions.clone(), answer_prefix);
    let mut attachment = Attachment::new(options.clone(), stream, progress, parser, greeting, questions)?;
    let end = tokio::select! {
        end = Box::pin(attachment.run(first_response)) => end,
        never = Box::pin(question_task) => match never {},
    };
    let (epoch, undelivered) = (attachment.epoch(), attachment.undelivered_bytes());
    // Restores the terminal.
    drop(attachment);
    if undelivered > 0 {
        view::print_message(&format!("{name} has not received the last {undelivered} bytes of the input"));
    }
    Ok((end?, epoch))
}

/// Reports how the runner ended. Returns success if its command ran, whatever the exit status, and an error if the command could
/// not be started.
fn report_exit(name: &str, runner: &Runner, exit: &Exit) -> Result<ExitCode> {
    if exit.code.is_none() && exit.signal.is_none() {
        let host = if runner.host.is_empty() { String::new() } else { format!(" on host {}", runner.host) };
        let advice = match exit.reason.as_str() {
            "program_missing" => "install the program on that host, or give its full path".into(),
            "workdir_missing" => format!(
                "create the directory on that host, upload yours with `--from .`, or run `stratavore projects set {} --path DIR`",
                runner.project
            ),
            _ => format!("stratavore describe {name}"),
        };
        // The details of a failure are normally in `exit`. They are in `runner.reason` instead if the host could not even start
        // the helper process that runs the command.
        let reason_has_details = exit.detail.is_empty() && runner.reason.starts_with(&exit.reason);
        let cause = if reason_has_details {
            runner.reason.clone()
        } else {
            view::runner::exit_text_with_detail(exit)
        };
        return Err(Failure::new(CliExitCode::Generic, format!("{name} has failed{host}"))
            .cause(cause)
            .advise(advice));
    }
    view::print_message(&crate::filter::one_line(&format!("{name} {}", view::runner::exit_text(exit))));
    OK
}

/// Formats keys for a message: `ctrl-],d` becomes "Ctrl-] then d".
fn describe_keys(keys: &str) -> String {
    let describe = |key: &str| match key.trim().to_ascii_lowercase().strip_prefix("ctrl-") {
        Some(letter) => format!("Ctrl-{letter}"),
        None => key.trim().to_owned(),
    };
    keys.split(',').map(describe).collect::<Vec<_>>().join(" then ")
}

#[cfg(test)]
mod key_name_tests {
    use super::*;

    #[test]
    fn detach_keys_are_described_in_words() {
        assert_eq!(describe_keys(DEFAULT_KEYS), "Ctrl-] then d");
        assert_eq!(describe_keys("ctrl-p,ctrl-q"), "Ctrl-p then Ctrl-q");
    }
}

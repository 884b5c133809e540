//! `stratavore attach`: connects the user's terminal to a runner's terminal. If stdout is not a terminal, it copies the runner's raw
//! output instead.
//!
//! One attached user, the driver, can type; all others only observe. A runner can be started several times, by a restart or a move to
//! another host, and each start has an id called its epoch. This file attaches to one start after the other.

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
use self::wire::Wire;
use super::next_start::{self, NextStart};
use super::watch::Changes;
use super::{OK, describe, logs, runners};
use crate::app::App;
use crate::args::value;
use crate::complete;
use crate::errors::{Exit as ExitWith, Failure, Result};
use crate::term::detach::{DEFAULT_KEYS, DetachParser};
use crate::term::input::{self, Kind};
use crate::term::raw;
use crate::{client, view};

/// The timeout of the optional lookup of the runner before attaching.
const LOOKUP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

#[derive(Debug, Clone, Args)]
pub(crate) struct AttachArgs {
    /// Name, id or unique id prefix; without it the only live runner, or the newest.
    #[arg(value_name = "RUNNER", add = complete::runners())]
    pub(crate) runner: Option<String>,
    /// Watch only: no key reaches the runner.
    #[arg(long, visible_alias = "read-only", conflicts_with = "steal")]
    pub(crate) observe: bool,
    /// Take over the keyboard from whoever has it.
    #[arg(long)]
    pub(crate) steal: bool,
    /// Keys that detach, e.g. ctrl-p,ctrl-q (default: ctrl-],d).
    #[arg(long, value_name = "KEYS", env = value::env_unless_empty("STRATAVORE_DETACH_KEYS"), hide_env_values = true)]
    pub(crate) detach_keys: Option<String>,
    /// Without a terminal: from the first byte instead of from now.
    #[arg(long)]
    pub(crate) from_start: bool,
}

/// Attaches to the named runner, or without a name to the newest live one.
///
/// # Errors
/// Fails if the runner is unknown or has ended, if another user is the driver, or if the cluster refuses.
pub(crate) async fn run(app: &App, args: AttachArgs) -> Result<ExitCode> {
    let runner = match args.runner {
        Some(runner) => runner,
        None => only_or_newest(app).await?,
    };
    let raw = !std::io::stdout().is_terminal();
    // Without a terminal, attach as the driver only if input is piped in for the runner.
    let observe = args.observe || (raw && input::kind() != Kind::Stream);
    let options = AttachOptions {
        runner,
        observe,
        steal: args.steal,
        raw,
        from_start: args.from_start,
        ..Default::default()
    };
    if args.from_start && !raw {
        return Err(Failure::usage("--from-start needs output that is not a terminal")
            .cause("a terminal gets the current screen; the bytes since the start would garble it")
            .next("stratavore logs, or redirect the output"));
    }
    Box::pin(attach_across_restarts(app, options, args.detach_keys.as_deref())).await
}

/// Attaches as the driver to a runner, given by name or id.
///
/// # Errors
/// As [`run`].
pub(crate) async fn to(app: &App, runner: &str) -> Result<ExitCode> {
    let keys = crate::session::variable("STRATAVORE_DETACH_KEYS");
    Box::pin(attach_across_restarts(
        app,
        AttachOptions { runner: runner.to_owned(), ..Default::default() },
        keys.as_deref(),
    ))
    .await
}

/// Attaches to a runner that was just launched. The node waits for a normal start itself, but if the runner is `queued`, this function
/// waits until it leaves the queue.
///
/// # Errors
/// As [`run`].
pub(crate) async fn to_launched(app: &App, launched: &Runner, queued: bool) -> Result<ExitCode> {
    let started = if queued { wait_until_started(app, launched).await? } else { launched.clone() };
    if !view::runner::is_ended(&started) {
        match Box::pin(to(app, &launched.name)).await {
            Err(failure) if failure.reason() == "runner_ended" => {}
            other => return other,
        }
    }
    // The command ended before we could attach, so print its output from the log.
    let ended = describe::get(app, &launched.id).await?.runner.unwrap_or(started);
    if ended.started_at_unix_ms != 0 {
        logs::print_all(app, &launched.id).await?;
    }
    report_exit(&ended.name, &ended, &ended.exit.clone().unwrap_or_default())
}

/// Waits until the runner has left the queue, and returns it.
async fn wait_until_started(app: &App, launched: &Runner) -> Result<Runner> {
    let mut runner = launched.clone();
    let filter = RunnerFilter { runners: vec![runner.id.clone()], include_ended: true, ..Default::default() };
    let mut changes = Changes::new(app, filter);
    while runner.state() == RunnerState::Pending {
        let change = changes.next().await?;
        runner = change.runners.into_iter().find(|changed| changed.id == launched.id).unwrap_or(runner);
    }
    Ok(runner)
}

/// Returns the name of the runner to attach to when the user names none.
async fn only_or_newest(app: &App) -> Result<String> {
    let any_project = "";
    let live = runners::live_of(app, any_project).await?;
    // Prefer a runner that has left the queue, because a queued one has no terminal yet.
    let Some(newest) =
        live.iter().find(|runner| runner.state() != RunnerState::Pending).or_else(|| live.first())
    else {
        return Err(Failure::new(ExitWith::NotFound, "there is nothing to attach to")
            .cause("no runner is live")
            .next("stratavore PROJECT launches one; stratavore projects lists them"));
    };
    if live.len() > 1 {
        view::print_message(&format!("{} runners are live; this is the newest, {}", live.len(), newest.name));
    }
    Ok(newest.name.clone())
}

/// Attaches until the runner ends or the user detaches. On a terminal this follows the runner through restarts. Raw output ends with the
/// start that it was opened for.
async fn attach_across_restarts(
    app: &App,
    mut options: AttachOptions,
    detach_keys: Option<&str>,
) -> Result<ExitCode> {
    let name = options.runner.clone();
    if !options.raw {
        // Errors are ignored here, because the attach call reports them.
        let request = || GetRunnerRequest { runner: name.clone(), read: Some(ReadOptions { stale: true }) };
        let lookup =
            app.client()?.attempt_once(async |channel| client::runners(channel).get_runner(request()).await);
        let runner = Box::pin(tokio::time::timeout(LOOKUP_TIMEOUT, lookup))
            .await
            .ok()
            .and_then(|answer| answer.ok()?.runner);
        // A runner with a session runs a coding agent, whose questions are shown during the attach. If the lookup failed, assume
        // that the runner has one.
        options.questions_of = match &runner {
            Some(runner) => next_start::has_session(runner).then(|| runner.id.clone()),
            None => Some(name.clone()),
        };
        options.may_fork = runner.is_some_and(|runner| next_start::has_session(&runner));
    }
    let mut greet = true;
    loop {
        let (end, epoch) = match attach_to_start(app, &options, detach_keys, greet).await {
            Err(failure) if failure.reason() == "no_terminal" && !options.raw => {
                let waiting = describe::get(app, &name).await?.runner.unwrap_or_default();
                if !next_start::is_waiting_for_restart(&waiting) {
                    return Err(failure);
                }
                // The command ended before we could attach, so print its output from the log.
                if waiting.last_start.is_some() {
                    logs::print_all(app, &waiting.id).await?;
                }
                (EndedStart { exit: Exit::default(), runner: waiting }, None)
            }
            Err(failure) => return Err(failure),
            Ok((End::Detached, _)) => {
                if !options.raw {
                    view::print_message(&format!(
                        "detached from {name}; it keeps running. next: stratavore attach {name}"
                    ));
                }
                return OK;
            }
            Ok((End::Exited(exit), epoch)) => {
                let runner = describe::get(app, &name).await.ok().and_then(|answer| answer.runner);
                (EndedStart { exit, runner: runner.unwrap_or_default() }, epoch)
            }
            Ok((End::Refused(status), epoch)) => {
                // The node refuses to reopen the stream, probably because this start is over. The runner's record says how it ended.
                let runner = describe::get(app, &name).await?.runner.unwrap_or_default();
                match runner.exit.clone() {
                    Some(exit) if view::runner::is_ended(&runner) => (EndedStart { exit, runner }, epoch),
                    _ if next_start::is_waiting_for_restart(&runner)
                        || (next_start::has_session(&runner) && runner.epoch != epoch) =>
                    {
                        (EndedStart { exit: Exit::default(), runner }, epoch)
                    }
                    _ => return Err(Failure::from_status(&status, &format!("attach to {name}"))),
                }
            }
        };
        // `may_follow` says whether another start may follow this exit.
        if options.raw
            || !(next_start::is_waiting_for_restart(&end.runner)
                || next_start::may_follow(&end.runner, &end.exit))
        {
            return report_exit(&name, &end.runner, &end.exit);
        }
        match next_start::wait_for_start_after(app, &end.runner.id, epoch).await? {
            NextStart::Over(runner) => {
                if runner.epoch.is_some() && runner.epoch != epoch {
                    logs::print_all(app, &runner.id).await?;
                }
                let gave_up = view::runner::reached_restart_limit(&runner);
                let code = report_exit(&name, &runner, runner.exit.as_ref().unwrap_or(&end.exit))?;
                if gave_up {
                    view::print_message(&format!(
                        "its restart policy has given up; next: stratavore restart {name}"
                    ));
                }
                return Ok(code);
            }
            NextStart::Started(_) => greet = false,
        }
    }
}

/// How one start ended, and the runner's record after that.
struct EndedStart {
    exit: Exit,
    runner: Runner,
}

/// Attaches until the current start ends or the user detaches. Also returns the epoch of that start, if it is known. `greet` prints
/// the line that says how to detach.
async fn attach_to_start(
    app: &App,
    options: &AttachOptions,
    detach_keys: Option<&str>,
    greet: bool,
) -> Result<(End, Option<Epoch>)> {
    let detach_keys = detach_keys.unwrap_or(DEFAULT_KEYS);
    let parser = DetachParser::new(detach_keys).map_err(|why| {
        Failure::usage(format!("--detach-keys {detach_keys} cannot be used"))
            .cause(why)
            .next("stratavore attach --help")
    })?;
    let name = &options.runner;
    // `Progress` is the state that survives a reconnect. `answers` lets this terminal answer the program's queries, such as for the
    // cursor position.
    let progress = Progress::new(AttachOptions {
        answers: !options.raw && input::kind() == Kind::Terminal,
        ..options.clone()
    });
    let size = raw::window_size();
    // A `Wire` is an attach stream that reconnects by itself.
    let (wire, first_response) =
        Wire::open(app.client()?, &format!("attach to {name}"), progress.open_request(size)).await?;
    let greeting = (!options.raw && greet)
        .then(|| format!("attached to {name}; detach: {}", describe_keys(detach_keys)));
    if let Some(greeting) = &greeting {
        view::print_message(greeting);
    }
    // The first of several detach keys is also the prefix for answering questions.
    let prefix = detach_keys.split_once(',').map(|(first, _)| describe_keys(first));
    let (questions, question_task) = questions::open(app.client()?, options.questions_of.clone(), prefix);
    let mut attachment = Attachment::new(options.clone(), wire, progress, parser, greeting, questions)?;
    let end = tokio::select! {
        end = Box::pin(attachment.run(first_response)) => end,
        never = Box::pin(question_task) => match never {},
    };
    let (epoch, unsent) = (attachment.epoch(), attachment.unsent());
    // Restores the terminal.
    drop(attachment);
    if unsent > 0 {
        view::print_message(&format!("{name} has not taken the last {unsent} bytes of the input"));
    }
    Ok((end?, epoch))
}

/// Reports how the runner ended. `attach` succeeds if the command ran, whatever its exit status, and fails if it could not be started.
fn report_exit(name: &str, runner: &Runner, exit: &Exit) -> Result<ExitCode> {
    if exit.code.is_none() && exit.signal.is_none() {
        let host = if runner.host.is_empty() { String::new() } else { format!(" on host {}", runner.host) };
        let advice = match exit.reason.as_str() {
            "program_missing" => "install it there, or give its full path".into(),
            "workdir_missing" => format!(
                "create it there, send yours with --from ., or stratavore projects set {} --path DIR",
                runner.project
            ),
            _ => format!("stratavore describe {name}"),
        };
        // If the host could not even start the helper process that runs the command, the details are in the runner's `reason`.
        let reason_has_details = exit.detail.is_empty() && runner.reason.starts_with(&exit.reason);
        let cause = if reason_has_details { runner.reason.clone() } else { view::runner::exit_detail(exit) };
        return Err(Failure::new(ExitWith::Generic, format!("{name} has failed{host}"))
            .cause(cause)
            .next(advice));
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

//! `attach`: the caller's terminal becomes the runner's; without a terminal, its bytes.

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

/// For a look at the runner that an attach can do without.
const GLANCE: std::time::Duration = std::time::Duration::from_secs(1);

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
    #[arg(long, value_name = "KEYS", env = value::variable("STRATAVORE_DETACH_KEYS"), hide_env_values = true)]
    pub(crate) detach_keys: Option<String>,
    /// Without a terminal: from the first byte instead of from now.
    #[arg(long)]
    pub(crate) from_start: bool,
}

/// Attaches to the runner that was named, or the only or newest one.
///
/// # Errors
/// An unknown or ended runner, somebody else driving, or the cluster's refusal.
pub(crate) async fn run(app: &App, args: AttachArgs) -> Result<ExitCode> {
    let runner = match args.runner {
        Some(runner) => runner,
        None => only_or_newest(app).await?,
    };
    let raw = !std::io::stdout().is_terminal();
    // Without a terminal nobody types; bytes that are piped in are meant for the runner.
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
        return Err(Failure::usage("--from-start needs an output that is no terminal")
            .cause("a terminal gets the present screen; the bytes since the start would garble it")
            .next("stratavore logs, or redirect the output"));
    }
    Box::pin(attachment(app, options, args.detach_keys.as_deref())).await
}

/// Attaches to a runner by name or id, driving.
///
/// # Errors
/// As [`run`].
pub(crate) async fn to(app: &App, runner: &str) -> Result<ExitCode> {
    let keys = crate::session::variable("STRATAVORE_DETACH_KEYS");
    Box::pin(attachment(
        app,
        AttachOptions { runner: runner.to_owned(), ..Default::default() },
        keys.as_deref(),
    ))
    .await
}

/// Attaches to a runner just launched. The node waits for its start; while it is queued for a reason, we do.
///
/// # Errors
/// As [`run`].
pub(crate) async fn to_launched(app: &App, launched: &Runner, queued: bool) -> Result<ExitCode> {
    let started = if queued { started(app, launched).await? } else { launched.clone() };
    if !view::runner::is_ended(&started) {
        match Box::pin(to(app, &launched.name)).await {
            Err(failure) if failure.reason() == "runner_ended" => {}
            other => return other,
        }
    }
    // The runner was quicker than we were: its output is in its log.
    let ended = describe::get(app, &launched.id).await?.runner.unwrap_or(started);
    if ended.started_at_unix_ms != 0 {
        logs::print_all(app, &launched.id).await?;
    }
    conclude(&ended.name, &ended, &ended.exit.clone().unwrap_or_default())
}

async fn started(app: &App, launched: &Runner) -> Result<Runner> {
    let mut runner = launched.clone();
    let filter = RunnerFilter { runners: vec![runner.id.clone()], include_ended: true, ..Default::default() };
    let mut changes = Changes::new(app, filter);
    while runner.state() == RunnerState::Pending {
        let change = changes.next().await?;
        runner = change.runners.into_iter().find(|changed| changed.id == launched.id).unwrap_or(runner);
    }
    Ok(runner)
}

async fn only_or_newest(app: &App) -> Result<String> {
    let live = runners::live_of(app, "").await?;
    // One that waits in the queue has no terminal yet.
    let Some(newest) =
        live.iter().find(|runner| runner.state() != RunnerState::Pending).or_else(|| live.first())
    else {
        return Err(Failure::new(ExitWith::NotFound, "there is nothing to attach to")
            .cause("no runner is live")
            .next("stratavore PROJECT launches one; stratavore projects lists them"));
    };
    if live.len() > 1 {
        view::tell(&format!("{} runners are live; this is the newest, {}", live.len(), newest.name));
    }
    Ok(newest.name.clone())
}

/// One start after the other: whoever looks at a terminal follows a restart, a pipe ends with the start it was opened
/// for.
async fn attachment(app: &App, mut options: AttachOptions, detach_keys: Option<&str>) -> Result<ExitCode> {
    let name = options.runner.clone();
    if !options.raw {
        // The attach itself says what is wrong.
        let request = || GetRunnerRequest { runner: name.clone(), read: Some(ReadOptions { stale: true }) };
        let asked = app.client()?.once(async |channel| client::runners(channel).get_runner(request()).await);
        let runner =
            Box::pin(tokio::time::timeout(GLANCE, asked)).await.ok().and_then(|answer| answer.ok()?.runner);
        options.asks_as = match &runner {
            Some(runner) => next_start::has_session(runner).then(|| runner.id.clone()),
            None => Some(name.clone()),
        };
        options.may_fork = runner.is_some_and(|runner| next_start::has_session(&runner));
    }
    let mut greet = true;
    loop {
        let (end, epoch) = match one_start(app, &options, detach_keys, greet).await {
            Err(failure) if failure.reason() == "no_terminal" && !options.raw => {
                let waiting = describe::get(app, &name).await?.runner.unwrap_or_default();
                if !next_start::waits(&waiting) {
                    return Err(failure);
                }
                // The runner was quicker than we were: its output is in its log.
                if waiting.last_start.is_some() {
                    logs::print_all(app, &waiting.id).await?;
                }
                (EndedStart { exit: Exit::default(), runner: waiting }, None)
            }
            Err(failure) => return Err(failure),
            Ok((End::Detached, _)) => {
                if !options.raw {
                    view::tell(&format!("detached from {name}; it goes on. next: stratavore attach {name}"));
                }
                return OK;
            }
            Ok((End::Exited(exit), epoch)) => {
                let runner = describe::get(app, &name).await.ok().and_then(|answer| answer.runner);
                (EndedStart { exit, runner: runner.unwrap_or_default() }, epoch)
            }
            Ok((End::Refused(status), epoch)) => {
                // The epoch we watched is over; its record says how it ended.
                let runner = describe::get(app, &name).await?.runner.unwrap_or_default();
                match runner.exit.clone() {
                    Some(exit) if view::runner::is_ended(&runner) => (EndedStart { exit, runner }, epoch),
                    _ if next_start::waits(&runner)
                        || (next_start::has_session(&runner) && runner.epoch != epoch) =>
                    {
                        (EndedStart { exit: Exit::default(), runner }, epoch)
                    }
                    _ => return Err(Failure::from_status(&status, &format!("attach to {name}"))),
                }
            }
        };
        if options.raw || !(next_start::waits(&end.runner) || next_start::may_follow(&end.runner, &end.exit))
        {
            return conclude(&name, &end.runner, &end.exit);
        }
        match next_start::after(app, &end.runner.id, epoch).await? {
            NextStart::Over(runner) => {
                if runner.epoch.is_some() && runner.epoch != epoch {
                    logs::print_all(app, &runner.id).await?;
                }
                let gave_up = view::runner::gave_up(&runner);
                let code = conclude(&name, &runner, runner.exit.as_ref().unwrap_or(&end.exit))?;
                if gave_up {
                    view::tell(&format!("its restart policy has given up; next: stratavore restart {name}"));
                }
                return Ok(code);
            }
            NextStart::Started(_) => greet = false,
        }
    }
}

/// A start that is over, and the runner as it is then.
struct EndedStart {
    exit: Exit,
    runner: Runner,
}

/// Attaches until that start is over, or the person leaves. With which epoch it was, where known.
async fn one_start(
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
    let progress = Progress::new(AttachOptions {
        answers: !options.raw && input::kind() == Kind::Terminal,
        ..options.clone()
    });
    let size = raw::window_size();
    let (wire, first) = Wire::open(app.client()?, &format!("attach to {name}"), progress.open(size)).await?;
    let greeting = (!options.raw && greet)
        .then(|| format!("attached to {name}; detach: {}", keys_for_people(detach_keys)));
    if let Some(greeting) = &greeting {
        view::tell(greeting);
    }
    let prefix = detach_keys.split_once(',').map(|(first, _)| keys_for_people(first));
    let (questions, asking) = questions::open(app.client()?, options.asks_as.clone(), prefix);
    let mut attachment = Attachment::new(options.clone(), wire, progress, parser, greeting, questions)?;
    let end = tokio::select! {
        end = Box::pin(attachment.run(first)) => end,
        never = Box::pin(asking) => match never {},
    };
    let (epoch, unsent) = (attachment.epoch(), attachment.unsent());
    // Restores the terminal.
    drop(attachment);
    if unsent > 0 {
        view::tell(&format!("{name} has not taken the last {unsent} bytes of the input"));
    }
    Ok((end?, epoch))
}

/// Says how it ended. A command that ended is no failure of ours, however it ended; one that never ran is.
fn conclude(name: &str, runner: &Runner, exit: &Exit) -> Result<ExitCode> {
    if exit.code.is_none() && exit.signal.is_none() {
        let host = if runner.host.is_empty() { String::new() } else { format!(" on host {}", runner.host) };
        let next = match exit.reason.as_str() {
            "program_missing" => "install it there, or give its full path".into(),
            "workdir_missing" => format!(
                "make it there, take yours along with --from ., or stratavore projects set {} --path DIR",
                runner.project
            ),
            _ => format!("stratavore describe {name}"),
        };
        // If no shim could be started, the agent's message is in the runner's reason.
        let says_more = exit.detail.is_empty() && runner.reason.starts_with(&exit.reason);
        let cause = if says_more { runner.reason.clone() } else { view::runner::exit_detail(exit) };
        return Err(Failure::new(ExitWith::Generic, format!("{name} has failed{host}"))
            .cause(cause)
            .next(next));
    }
    view::tell(&crate::filter::one_line(&format!("{name} {}", view::runner::exit_text(exit))));
    OK
}

/// `ctrl-],d` as one would say it.
fn keys_for_people(keys: &str) -> String {
    let say = |key: &str| match key.trim().to_ascii_lowercase().strip_prefix("ctrl-") {
        Some(letter) => format!("Ctrl-{letter}"),
        None => key.trim().to_owned(),
    };
    keys.split(',').map(say).collect::<Vec<_>>().join(" then ")
}

#[cfg(test)]
mod words {
    use super::*;

    #[test]
    fn keys_are_said_as_they_are_pressed() {
        assert_eq!(keys_for_people(DEFAULT_KEYS), "Ctrl-] then d");
        assert_eq!(keys_for_people("ctrl-p,ctrl-q"), "Ctrl-p then Ctrl-q");
    }
}

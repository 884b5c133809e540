//! Prints runners as a table or as JSON, and formats their states and exits for other parts of the CLI.

mod detail;

pub(crate) use detail::print_detail;

use serde::Serialize;
use stratavore_adapter::shell;
use stratavore_proto::v1::{self, RunnerState};

use super::event::epoch_text;
use super::json::non_empty;
use super::style::{self, QUIET};
use super::table::{Cell, Table};
use super::time;
use crate::args::Output;
use crate::errors::Result;

/// The JSON form of a runner; `null` means that a value is not known or does not apply.
#[derive(Debug, Serialize)]
pub(crate) struct RunnerJson {
    id: String,
    name: String,
    project: String,
    state: &'static str,
    epoch: Option<String>,
    host: Option<String>,
    pid: Option<u32>,
    command: Vec<String>,
    /// What the runner does when its host loses contact with the cluster: `stop` or `keep`.
    on_disconnect: &'static str,
    /// How long the runner keeps running after its host has lost contact with the cluster. It is null with
    /// `--on-disconnect keep`, which has no limit.
    hold_ms: Option<u64>,
    /// The restart policy.
    restart: &'static str,
    /// The number of all restarts: by a user, by the restart policy, or after the loss of a host.
    restarts: u32,
    /// The number of consecutive restarts by the restart policy.
    restart_attempts: u32,
    /// The most consecutive restarts that the policy allows. It is null if there is no limit or no policy.
    restart_limit: Option<u32>,
    /// The earliest time of the next start, while the runner waits for a restart.
    not_before: Option<String>,
    created_at: Option<String>,
    started_at: Option<String>,
    ended_at: Option<String>,
    /// Why the runner is in its state.
    reason: Option<String>,
    /// How the command exited in the previous start.
    last_exit: Option<ExitJson>,
    /// How the command exited in the current start.
    exit: Option<ExitJson>,
    /// The id of the coding-agent session that the runner belongs to, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
    /// What the session's coding agent is doing.
    #[serde(skip_serializing_if = "Option::is_none")]
    activity: Option<String>,
    /// Left out for `process`.
    #[serde(skip_serializing_if = "Option::is_none")]
    isolation: Option<&'static str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    image: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unattended: bool,
}

impl From<&v1::Exit> for ExitJson {
    fn from(exit: &v1::Exit) -> Self {
        Self {
            code: exit.code,
            signal: exit.signal,
            reason: non_empty(&exit.reason),
            detail: non_empty(&exit.detail),
        }
    }
}

/// How a command ended. At most one of `code` and `signal` is set. `reason` is a keyword for the cause, such as `exited` or
/// `oom`.
#[derive(Debug, Serialize)]
pub(crate) struct ExitJson {
    code: Option<i32>,
    signal: Option<i32>,
    reason: Option<String>,
    /// A readable explanation of why the command could not be started.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

impl From<&v1::Runner> for RunnerJson {
    fn from(runner: &v1::Runner) -> Self {
        let spec = runner.spec.clone().unwrap_or_default();
        Self {
            id: runner.id.clone(),
            name: runner.name.clone(),
            project: runner.project.clone(),
            state: state_word(runner.state()),
            epoch: runner.epoch.map(|epoch| epoch_text(&epoch)),
            host: non_empty(&runner.host),
            pid: (runner.pid != 0).then_some(runner.pid),
            on_disconnect: match runner.on_disconnect() {
                v1::OnDisconnect::Stop => "stop",
                v1::OnDisconnect::Keep | v1::OnDisconnect::Unspecified => "keep",
            },
            hold_ms: Some(runner.hold_ms)
                .filter(|ms| *ms > 0 && runner.on_disconnect() == v1::OnDisconnect::Stop),
            restart: match spec.restart() {
                v1::RestartPolicy::OnFailure => "on-failure",
                v1::RestartPolicy::Always => "always",
                v1::RestartPolicy::Never | v1::RestartPolicy::Unspecified => "never",
            },
            restarts: runner.restarts,
            restart_attempts: runner.restart_attempts,
            restart_limit: (runner.restart_limit != 0).then_some(runner.restart_limit),
            not_before: time::format_rfc3339(runner.not_before_unix_ms),
            isolation: crate::args::isolation::non_default_name(spec.isolation()),
            image: spec.image,
            unattended: spec.unattended,
            command: spec.command,
            session: spec.session.map(|session| session.id),
            activity: non_empty(&runner.activity),
            created_at: time::format_rfc3339(runner.created_at_unix_ms),
            started_at: time::format_rfc3339(runner.started_at_unix_ms),
            ended_at: time::format_rfc3339(runner.ended_at_unix_ms),
            reason: non_empty(&runner.reason),
            last_exit: last_exit(runner).map(ExitJson::from),
            exit: runner.exit.as_ref().map(ExitJson::from),
        }
    }
}

/// Prints runners.
pub(crate) fn print(output: Output, runners: &[v1::Runner], verbose: bool) -> Result<()> {
    super::print_list(output, "RunnerList", runners.iter().map(RunnerJson::from).collect(), || {
        table(runners, verbose)
    })
}

/// The table of runners.
pub(crate) fn table(runners: &[v1::Runner], verbose: bool) -> Table {
    // `is_wide` is true if the user passed `-o wide`.
    let verbose = verbose || super::format::is_wide();
    let mut headers = vec!["NAME", "ID", "PROJECT", "STATE", "HOST", "AGE"];
    if verbose {
        headers.extend(["EPOCH", "PID", "RESTARTS", "BY"]);
    }
    headers.extend(["REASON", "COMMAND"]);
    // A verbose table shows every column at full width. Otherwise the optional columns are dropped in a narrow terminal.
    let mut table = Table::new(&headers).never_truncate(verbose).optional_columns(&["ID", "PROJECT"]);
    for runner in runners {
        let state = runner.state();
        let mut row: Vec<Cell> = vec![
            runner.name.as_str().into(),
            runner.id.as_str().into(),
            runner.project.as_str().into(),
            Cell::styled(style::for_runner_state(state), state_word(state)),
            cell_or_dash(&runner.host),
            time::format_age(runner.created_at_unix_ms).into(),
        ];
        if verbose {
            row.extend([
                cell_or_dash(&runner.epoch.as_ref().map(epoch_text).unwrap_or_default()),
                cell_or_dash(&if runner.pid == 0 { String::new() } else { runner.pid.to_string() }),
                runner.restarts.to_string().into(),
                runner.created_by.as_str().into(),
            ]);
        }
        row.push(cell_or_dash(&reason_column(runner)));
        row.push(command_text(runner).into());
        table.add_row(row);
    }
    table
}

fn cell_or_dash(text: &str) -> Cell {
    if text.is_empty() { Cell::styled(QUIET, "-") } else { text.into() }
}

/// Returns the text of the REASON column: how the runner exited, what it waits for, what its coding agent is doing, or how often
/// it was restarted.
fn reason_column(runner: &v1::Runner) -> String {
    let was_restarted = runner.restart_attempts > 0;
    match &runner.exit {
        Some(exit) if reached_restart_limit(runner) => {
            format!("{} after {} restarts", exit_text(exit), runner.restart_limit)
        }
        Some(exit) => exit_text(exit),
        None if is_parked(runner) => reason(runner),
        None if runner.state() == RunnerState::Pending && runner.not_before_unix_ms != 0 => {
            next_start_text(runner)
        }
        None if runner.state() == RunnerState::Running
            && !matches!(runner.activity.as_str(), "" | "running") =>
        {
            non_empty(&runner.activity_detail)
                .map_or_else(|| runner.activity.clone(), |detail| format!("{}: {detail}", runner.activity))
        }
        None if was_restarted && runner.reason.is_empty() => restart_count_text(runner),
        None => runner.reason.clone(),
    }
}

/// Whether the runner is parked.
pub(crate) fn is_parked(runner: &v1::Runner) -> bool {
    runner.state() == RunnerState::Pending && runner.activity == "parked"
}

/// Returns the reason for the runner's current state.
pub(crate) fn reason(runner: &v1::Runner) -> String {
    if is_parked(runner) { format!("parked: {}", runner.activity_detail) } else { runner.reason.clone() }
}

/// The value of `reason` for a runner that ended because it reached its limit of consecutive restarts.
const RESTART_LIMIT_REASON: &str = "restart_limit";

/// Whether the runner ended because it reached its limit of consecutive restarts.
pub(crate) fn reached_restart_limit(runner: &v1::Runner) -> bool {
    is_ended(runner) && runner.reason == RESTART_LIMIT_REASON
}

/// Formats the restart count, as in `restart 2 of 3`.
fn restart_count_text(runner: &v1::Runner) -> String {
    let attempts = runner.restart_attempts;
    match runner.restart_limit {
        0 => format!("restart {attempts}"),
        limit => format!("restart {attempts} of {limit}"),
    }
}

/// Describes how the previous start ended and when the next one is due, as in `exited with 1; restart 2 of 3 in 4s`.
pub(crate) fn next_start_text(runner: &v1::Runner) -> String {
    let outcome = last_exit(runner).map_or_else(|| runner.reason.clone(), exit_text);
    let time_left = time::format_time_until(runner.not_before_unix_ms);
    format!("{outcome}; {} in {time_left}", restart_count_text(runner))
}

/// How the command exited in the previous start.
fn last_exit(runner: &v1::Runner) -> Option<&v1::Exit> {
    runner.last_start.as_ref().and_then(|last| last.exit.as_ref())
}

/// Formats the runner's command as it would be typed in a shell.
pub(crate) fn command_text(runner: &v1::Runner) -> String {
    if runner.project == "orphaned" && runner.spec.as_ref().is_none_or(|spec| spec.command.is_empty()) {
        return "(unknown)".into();
    }
    command_line(runner.spec.as_ref().map(|spec| spec.command.as_slice()).unwrap_or_default())
}

/// Formats a command as it would be typed in a shell. An empty command stands for the default shell on the host.
pub(crate) fn command_line(command: &[String]) -> String {
    if command.is_empty() {
        return "$SHELL".to_owned();
    }
    command.iter().map(|word| shell::quote(word)).collect::<Vec<_>>().join(" ")
}

/// Like [`exit_text`], but if the command could not be started, it adds the explanation.
pub(crate) fn exit_text_with_detail(exit: &v1::Exit) -> String {
    if exit.detail.is_empty() { exit_text(exit) } else { format!("{}: {}", exit_text(exit), exit.detail) }
}

/// Describes how a command ended, as in `exited with 3` or `ended by signal 9 (stop_requested)`.
pub(crate) fn exit_text(exit: &v1::Exit) -> String {
    let outcome = match (exit.code, exit.signal) {
        (_, Some(signal)) => format!("ended by signal {signal}"),
        (Some(code), None) => format!("exited with {code}"),
        (None, None) => return exit.reason.clone(),
    };
    match exit.reason.as_str() {
        "" | "exited" | "signaled" => outcome,
        reason => format!("{outcome} ({reason})"),
    }
}

/// Returns the name of a state, as tables, JSON and flags spell it.
pub(crate) fn state_word(state: RunnerState) -> &'static str {
    match state {
        RunnerState::Pending => "pending",
        RunnerState::Starting => "starting",
        RunnerState::Running => "running",
        RunnerState::Paused => "paused",
        RunnerState::Stopping => "stopping",
        RunnerState::Terminated => "terminated",
        RunnerState::Failed => "failed",
        RunnerState::Lost => "lost",
        RunnerState::Unspecified => "unknown",
    }
}

/// Whether the runner is terminated or failed. A `Lost` runner has not ended: it might still run on a host that does not answer.
pub(crate) fn is_ended(runner: &v1::Runner) -> bool {
    matches!(runner.state(), RunnerState::Terminated | RunnerState::Failed)
}

#[cfg(test)]
mod tests;

//! `stratavore wait`, which waits until a runner ends or reaches a given state.

use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::{Runner, RunnerFilter};

use super::describe;
use super::watch::RunnerChanges;
use crate::app::App;
use crate::args::State;
use crate::complete;
use crate::errors::{Exit, Failure, OK, Result};
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct WaitArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "RUNNER", add = complete::runners())]
    pub(crate) runner: String,
    /// Wait for this state. By default, wait until the runner ends.
    #[arg(long = "for", value_name = "STATE", value_enum, ignore_case = true)]
    pub(crate) state: Option<State>,
    /// Exit with the runner's exit code, or with 128 + N if signal N killed it.
    #[arg(long)]
    pub(crate) propagate_exit: bool,
}

/// Whether a runner has reached the state that is waited for.
#[derive(Debug, PartialEq, Eq)]
enum WaitOutcome {
    Reached,
    NotYet,
    /// The runner has ended without reaching that state.
    Never,
}

/// Waits for the runner. There is no time limit unless `--timeout` is given.
///
/// # Errors
/// Fails with exit code 8 on timeout, and with exit code 5 when the state can no longer be reached.
pub(crate) async fn run(app: &App, args: WaitArgs) -> Result<ExitCode> {
    let wanted = args.state;
    let max_wait = app.globals.timeout;
    let mut runner = describe::fetch_runner(app, &args.runner).await?.runner.unwrap_or_default();
    match max_wait {
        None => watch_until(app, &mut runner, wanted).await?,
        Some(max_wait) => match tokio::time::timeout(max_wait, watch_until(app, &mut runner, wanted)).await {
            Ok(result) => result?,
            Err(_) => return Err(timeout_failure(&runner, wanted, max_wait)),
        },
    }
    if wait_outcome(&runner, wanted) != WaitOutcome::Reached {
        return Err(unreachable_state_failure(&runner, wanted));
    }
    let verbose = false;
    view::runner::print(app.output(), std::slice::from_ref(&runner), verbose)?;
    if args.propagate_exit { Ok(propagated_exit_code(&runner)) } else { OK }
}

/// Keeps `runner` up to date until it reaches the state `wanted` or ends. If `wanted` is `None`, this waits until the runner
/// ends.
async fn watch_until(app: &App, runner: &mut Runner, wanted: Option<State>) -> Result<()> {
    let filter = RunnerFilter { runners: vec![runner.id.clone()], include_ended: true, ..Default::default() };
    let mut changes = RunnerChanges::new(app, filter);
    while wait_outcome(runner, wanted) == WaitOutcome::NotYet {
        let change = changes.next().await?;
        if change.removed.contains(&runner.id) {
            return Err(Failure::new(Exit::NotFound, format!("cannot wait for {}", runner.name))
                .cause("the runner was deleted from the cluster during the wait")
                .advise("stratavore events --no-follow"));
        }
        if let Some(changed) = change.runners.into_iter().find(|changed| changed.id == runner.id) {
            *runner = changed;
        }
    }
    Ok(())
}

fn wait_outcome(runner: &Runner, wanted: Option<State>) -> WaitOutcome {
    let ended = view::runner::is_ended(runner);
    match wanted {
        None if ended => WaitOutcome::Reached,
        Some(state) if runner.state() == state.to_proto() => WaitOutcome::Reached,
        Some(_) if ended => WaitOutcome::Never,
        _ => WaitOutcome::NotYet,
    }
}

/// Returns the runner's exit code, or 128 plus the number of the signal that killed it. Returns 1 if there is neither, for
/// example because the runner never started.
fn propagated_exit_code(runner: &Runner) -> ExitCode {
    let code = match runner.exit.as_ref().map(|exit| (exit.code, exit.signal)) {
        Some((_, Some(signal))) => 128 + signal,
        Some((Some(code), None)) => code,
        _ => i32::from(Exit::Generic.code()),
    };
    ExitCode::from(u8::try_from(code & 0xff).unwrap_or(u8::MAX))
}

fn timeout_failure(runner: &Runner, wanted: Option<State>, max_wait: std::time::Duration) -> Failure {
    let name = &runner.name;
    let unmet_condition = wanted.map_or_else(
        || "has not ended".to_owned(),
        |state| format!("is not {}", view::runner::state_word(state.to_proto())),
    );
    let state = view::runner::state_word(runner.state());
    let reason_suffix =
        if runner.reason.is_empty() { String::new() } else { format!(" ({})", runner.reason) };
    Failure::new(Exit::Timeout, format!("timed out: {name} {unmet_condition}"))
        .cause(format!("it is still {state}{reason_suffix} after {}", humantime::format_duration(max_wait)))
        .advise(format!("stratavore explain {name}"))
}

fn unreachable_state_failure(runner: &Runner, wanted: Option<State>) -> Failure {
    let wanted = wanted.map_or("", |state| view::runner::state_word(state.to_proto()));
    let detail =
        runner.exit.as_ref().map_or_else(|| runner.reason.clone(), view::runner::exit_text_with_detail);
    Failure::new(Exit::Conflict, format!("{} can no longer become {wanted}", runner.name))
        .cause(format!("it is {}: {detail}", view::runner::state_word(runner.state())))
        .advise(format!("stratavore logs {}", runner.name))
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::{self, RunnerState};

    use super::*;

    fn runner(state: RunnerState) -> Runner {
        Runner { state: state.into(), ..Default::default() }
    }

    #[test]
    fn the_wait_ends_at_the_wanted_state_or_when_the_runner_ends() {
        assert_eq!(wait_outcome(&runner(RunnerState::Running), None), WaitOutcome::NotYet);
        assert_eq!(wait_outcome(&runner(RunnerState::Failed), None), WaitOutcome::Reached);
        assert_eq!(wait_outcome(&runner(RunnerState::Running), Some(State::Running)), WaitOutcome::Reached);
        assert_eq!(wait_outcome(&runner(RunnerState::Terminated), Some(State::Running)), WaitOutcome::Never);
        assert_eq!(wait_outcome(&runner(RunnerState::Pending), Some(State::Running)), WaitOutcome::NotYet);
        // A lost runner has not ended: its host is silent, so it might still be running.
        assert_eq!(wait_outcome(&runner(RunnerState::Lost), None), WaitOutcome::NotYet);
    }

    #[test]
    fn exit_codes_are_propagated_as_a_shell_would() {
        let mut ended = runner(RunnerState::Terminated);
        ended.exit = Some(v1::Exit { code: Some(3), ..Default::default() });
        assert_eq!(format!("{:?}", propagated_exit_code(&ended)), format!("{:?}", ExitCode::from(3)));
        ended.exit = Some(v1::Exit { signal: Some(9), ..Default::default() });
        assert_eq!(format!("{:?}", propagated_exit_code(&ended)), format!("{:?}", ExitCode::from(137)));
        ended.exit = None;
        assert_eq!(format!("{:?}", propagated_exit_code(&ended)), format!("{:?}", ExitCode::from(1)));
    }
}

//! `stratavore wait`, which waits until runners end or reach a given state.

use std::convert::Infallible;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_adapter::Kind;
use stratavore_proto::v1::{
    Attempt, ListAttemptsRequest, ListAttemptsResponse, Runner, RunnerFilter, Session,
};

use super::describe;
use super::shared::next_start::has_session;
use super::shared::{chat, report};
use super::watch::RunnerChanges;
use crate::app::App;
use crate::args::State;
use crate::complete;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{filter, session, view};

/// See [`Runner::outcome`].
const STORING: &str = "storing";
const CHECKING: &str = "checking";
const RESULT_POLL_INTERVAL: Duration = Duration::from_millis(100);
const QUESTION_POLL_INTERVAL: Duration = Duration::from_secs(5);
const CHOICE_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Args)]
pub(crate) struct WaitArgs {
    /// Name, id or unique id prefix, or the name of a task with several attempts. With several, wait for all of them.
    #[arg(value_name = "RUNNER", required = true, add = complete::runners())]
    pub(crate) runners: Vec<String>,
    /// Wait for this state. By default, wait until the runner ends.
    #[arg(long = "for", value_name = "STATE", value_enum, ignore_case = true)]
    pub(crate) state: Option<State>,
    /// Exit with the runner's exit code, or with 128 + N if signal N killed it. For a task, it is 0 only after a success, and 13 if that needs review. Of several, the first failure counts.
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

/// Waits for the runners. There is no time limit unless `--timeout` is given.
///
/// # Errors
/// Fails with exit code 8 on timeout, and with exit code 5 when the state can no longer be reached.
pub(crate) async fn run(app: &App, args: WaitArgs) -> Result<ExitCode> {
    // A mistyped name is reported before any waiting.
    let mut awaited = Vec::<(Runner, Option<String>)>::new();
    for name in &args.runners {
        let named = describe::fetch_runner(app, name).await.map(|answer| answer.runner.unwrap_or_default());
        let task = Box::pin(newer_attempts(app, name, &named)).await?;
        let runner = if task.is_some() { Runner { name: name.clone(), ..Runner::default() } } else { named? };
        if awaited.iter().all(|(known, _)| (&known.id, &known.name) != (&runner.id, &runner.name)) {
            awaited.push((runner, task));
        }
    }
    let waits = awaited.into_iter().map(|(runner, task)| Box::pin(wait_for(app, &args, runner, task)));
    let (mut runners, mut failures) = (Vec::new(), Vec::new());
    for result in futures::future::join_all(waits).await {
        match result {
            Ok(runner) => runners.push(runner),
            Err(failure) => failures.push(failure),
        }
    }
    if !runners.is_empty() {
        let verbose = false;
        view::runner::print(app.output(), &runners, verbose)?;
    }
    for runner in &runners {
        Box::pin(announce_result(app, runner)).await;
    }
    if let Some(last) = failures.pop() {
        for failure in &failures {
            failure.print();
        }
        return Err(last);
    }
    if args.propagate_exit { Ok(combined_exit_code(&runners)) } else { OK }
}

/// A failure outweighs a success that needs review.
fn combined_exit_code(runners: &[Runner]) -> ExitCode {
    let needs_review = ExitCode::from(super::run::exit_code_of_success("needs_review"));
    let codes = runners.iter().map(propagated_exit_code).filter(|code| *code != ExitCode::SUCCESS);
    codes.min_by_key(|code| *code == needs_review).unwrap_or(ExitCode::SUCCESS)
}

/// `task` is from [`newer_attempts`].
async fn wait_for(app: &App, args: &WaitArgs, mut runner: Runner, task: Option<String>) -> Result<Runner> {
    let wanted = args.state;
    let max_wait = app.globals.timeout;
    let waited = Box::pin(async {
        if let Some(attempt) = task {
            runner = await_choice(app, attempt).await?;
        }
        let questions = Box::pin(announce_questions(app, runner.clone()));
        tokio::select! {
            watched = watch_until(app, &mut runner, wanted) => watched?,
            never = questions => match never {},
        }
        // A task's result needs its host's last report and any check run's verdict, which change nothing in the runner's row.
        while [STORING, CHECKING].contains(&runner.outcome.as_str())
            && (wanted.is_none() || args.propagate_exit)
        {
            tokio::time::sleep(RESULT_POLL_INTERVAL).await;
            runner = describe::fetch_runner(app, &runner.id).await?.runner.unwrap_or_default();
            watch_until(app, &mut runner, wanted).await?;
        }
        Result::Ok(())
    });
    match max_wait {
        None => waited.await?,
        Some(max_wait) => {
            let in_time = tokio::time::timeout(max_wait, waited).await;
            in_time.map_err(|_| timeout_failure(&runner, wanted, max_wait))??;
        }
    }
    if wait_outcome(&runner, wanted) != WaitOutcome::Reached {
        return Err(unreachable_state_failure(&runner, wanted));
    }
    Ok(runner)
}

/// The id of an attempt, if `name` means a task with several of them and not the runner that was found.
async fn newer_attempts(app: &App, name: &str, found: &Result<Runner>) -> Result<Option<String>> {
    let newer_than = match found {
        Ok(runner) if view::runner::is_ended(runner) && !runner.outcome.is_empty() => {
            runner.created_at_unix_ms
        }
        Err(failure) if failure.exit_status() == Exit::NotFound => 0,
        _ => return Ok(None),
    };
    let task = session::attempts(app, ListAttemptsRequest { session: name.into(), count_lines: false }).await;
    let task = task.ok().filter(|task| task.name.eq_ignore_ascii_case(name));
    let Some(first) = task.and_then(|task| task.attempts.into_iter().next()) else { return Ok(None) };
    Ok((session::get(app, &first.session).await?.created_at_unix_ms > newer_than).then_some(first.session))
}

async fn await_choice(app: &App, attempt: String) -> Result<Runner> {
    let request = ListAttemptsRequest { session: attempt, count_lines: false };
    loop {
        match session::attempts(app, request.clone()).await {
            Ok(ref task) if let Some(attempt) = deciding_attempt(task)? => {
                let runner = session::get(app, &attempt.session).await?.runner;
                return Ok(describe::fetch_runner(app, &runner).await?.runner.unwrap_or_default());
            }
            Err(failure) if !chat::is_transient(&failure) => return Err(failure),
            _ => tokio::time::sleep(CHOICE_POLL_INTERVAL).await,
        }
    }
}

/// The chosen attempt, or the first if all have failed. `None` while that is open.
pub(super) fn deciding_attempt(task: &ListAttemptsResponse) -> Result<Option<&Attempt>> {
    let chosen = task.attempts.iter().find(|attempt| attempt.chosen);
    if chosen.is_some() || task.attempts.iter().any(|attempt| attempt.outcome.is_empty()) {
        return Ok(chosen);
    }
    let next = format!("stratavore sessions attempts {}", task.name);
    if task.attempts.iter().any(|attempt| attempt.succeeded) {
        return Err(Failure::new(Exit::Conflict, format!("{} has no result yet", task.name))
            .cause("all attempts have ended, and a person has to choose one")
            .advise(next));
    }
    view::print_message(&format!("no attempt at {} has succeeded; `{next}` compares them", task.name));
    Ok(task.attempts.first())
}

/// Says when a session cannot go on without a person. That changes nothing in its runner's row.
async fn announce_questions(app: &App, mut runner: Runner) -> Infallible {
    let mut announced = None;
    while has_session(&runner) {
        let question = (runner.activity == "waiting").then(|| filter::one_line(&runner.activity_detail));
        if let Some(what) = question.as_ref().filter(|_| question != announced) {
            view::print_message(&format!(
                "{} waits for a person: {what}; next: stratavore inbox",
                runner.name
            ));
        }
        announced = question;
        tokio::time::sleep(QUESTION_POLL_INTERVAL).await;
        runner = describe::fetch_runner(app, &runner.id)
            .await
            .ok()
            .and_then(|answer| answer.runner)
            .unwrap_or(runner);
    }
    std::future::pending().await
}

async fn announce_result(app: &App, runner: &Runner) {
    match runner.outcome.as_str() {
        "" | STORING | CHECKING => {}
        "unknown" => view::print_message(&format!(
            "{0} has no result, because its host has not stored its files; next: bring the host back, or stratavore run --continue {0} 'go on'",
            runner.name
        )),
        outcome => match session::get(app, &runner.id).await {
            Ok(session) if session.runner == runner.id && is_read_by_person(app, &session) => {
                view::print(&format!("\n{}", report::gather(app, &session, &[&session]).await.text())).ok();
            }
            Ok(session) if session.runner == runner.id => view::result::announce(&session),
            // Viewers may not read sessions.
            _ => {
                let words = match runner.proof.as_str() {
                    "" | "checked" | "accepted" => outcome.to_owned(),
                    proof => format!("{outcome} ({proof})"),
                };
                view::print_message(&format!("{}: {}", runner.name, words.replace('_', " ")));
            }
        },
    }
}

/// Scripts keep the output of earlier releases.
fn is_read_by_person(app: &App, session: &Session) -> bool {
    super::launch::is_interactive_output(app) && session::coding_agent_kind(session) != Kind::Command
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
/// example because the runner never started. A task's result overrules that.
fn propagated_exit_code(runner: &Runner) -> ExitCode {
    let code = match runner.exit.as_ref().map(|exit| (exit.code, exit.signal)) {
        _ if ["succeeded", "accepted"].contains(&runner.outcome.as_str()) => {
            i32::from(super::run::exit_code_of_success(&runner.proof))
        }
        _ if runner.outcome == "checks_failed" => i32::from(super::run::CHECKS_FAILED),
        Some((Some(0), None)) if !runner.outcome.is_empty() => i32::from(Exit::Generic.code()),
        Some((_, Some(signal))) => 128 + signal,
        Some((Some(code), None)) => code,
        _ => i32::from(Exit::Generic.code()),
    };
    ExitCode::from(u8::try_from(code & 0xff).unwrap_or(u8::MAX))
}

fn timeout_failure(runner: &Runner, wanted: Option<State>, max_wait: Duration) -> Failure {
    let name = &runner.name;
    let unmet_condition = wanted.map_or_else(
        || "has not ended".to_owned(),
        |state| format!("is not {}", view::runner::state_word(state.to_proto())),
    );
    if runner.id.is_empty() {
        return Failure::new(Exit::Timeout, format!("timed out: {name} {unmet_condition}"))
            .cause("none of its attempts is chosen yet")
            .advise(format!("stratavore sessions attempts {name}"));
    }
    let state = match runner.outcome.as_str() {
        outcome @ (STORING | CHECKING) => outcome,
        _ => view::runner::state_word(runner.state()),
    };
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
    fn a_success_exits_with_0_only_if_nothing_speaks_against_it() {
        for (outcome, proof, code) in [
            ("succeeded", "checked", 0),
            ("succeeded", "no_checks", 0),
            ("succeeded", "no_changes", 0),
            ("accepted", "accepted", 0),
            ("succeeded", "checks_fail", 10),
            ("succeeded", "needs_review", 13),
            ("accepted", "needs_review", 13),
        ] {
            let ended =
                Runner { outcome: outcome.into(), proof: proof.into(), ..runner(RunnerState::Terminated) };
            assert_eq!(propagated_exit_code(&ended), ExitCode::from(code), "{outcome} {proof}");
        }
    }

    #[test]
    fn of_several_tasks_the_first_failure_decides() {
        let task = |(outcome, proof): (&str, &str)| Runner {
            outcome: outcome.into(),
            proof: proof.into(),
            ..runner(RunnerState::Terminated)
        };
        let [good, doubtful, bad] =
            [("succeeded", "checked"), ("succeeded", "needs_review"), ("checks_failed", "")];
        for (tasks, code) in
            [([good, good], 0), ([good, doubtful], 13), ([doubtful, bad], 10), ([bad, good], 10)]
        {
            assert_eq!(combined_exit_code(&tasks.map(task)), ExitCode::from(code), "{tasks:?}");
        }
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

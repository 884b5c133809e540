//! The leader's loop over running tasks. It asks about those at a cost or usage limit or without progress, and recovers those whose
//! host fell silent before it stored the result. A new leader measures the time without progress from its election.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use stratavore_model::command::{AskAboutTask, RecoverTask, WithdrawConcern};
use stratavore_model::inbox::concern::Concern;
use stratavore_model::session::SessionState;
use stratavore_model::session::checks::CheckStatus;
use stratavore_model::session::status::AfterLoss;
use stratavore_model::spending::{cost_limit, format_dollars};
use stratavore_model::{
    Code, Command, Epoch, HostState, Millis, RunnerId, RunnerRecord, SessionRecord, State, Want,
};
use stratavore_settings::timer::Timer;
use tokio_util::sync::CancellationToken;

use crate::convert::{explain, status};
use crate::term::Term;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_mins(15);
/// Setups and checks report nothing while they run, and have time limits of their own.
const SLOW_STEP_FACTOR: u32 = 8;

pub(super) async fn run(term: Term, stop: CancellationToken) {
    let mut watch = TaskWatch { patience: Timer::NoProgress.length(PATIENCE), tasks: BTreeMap::new() };
    while stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        let now = term.now();
        for command in term.raft.read(|state| watch.due_commands(state, now, Instant::now())) {
            if let Err(error) = term.propose(command).await {
                tracing::info!(%error, "a step for a waiting task was not committed; retrying");
                watch.tasks.values_mut().for_each(|watched| watched.was_asked = false);
                break;
            }
        }
    }
}

/// It changes whenever the task gets further.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Progress {
    epoch: Option<Epoch>,
    steps: u64,
    output_tokens: u64,
    /// What to ask after `patience`.
    concern: Concern,
    patience: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Watched {
    progress: Progress,
    since: Instant,
    /// A question has been open at this progress, so the answer "wait" is not followed by another.
    was_asked: bool,
}

struct TaskWatch {
    patience: Duration,
    tasks: BTreeMap<RunnerId, Watched>,
}

impl TaskWatch {
    fn due_commands(&mut self, state: &State, now: Millis, clock: Instant) -> Vec<Command> {
        let earlier = std::mem::take(&mut self.tasks);
        let mut commands = Vec::new();
        let mut concerns = BTreeMap::new();
        for session in state.owned_sessions().filter(|session| session.spec.has_coding_agent()) {
            let is_wanted = |runner: &&RunnerRecord| {
                runner.is_live() && (runner.want == Want::Run || runner.restart_wanted)
            };
            let Some(runner) = session.owning_runner(state).filter(is_wanted) else { continue };
            let asked = state.concern_of(runner.id).and_then(|question| question.concern);
            let mut ask = |concern, text| {
                commands.push(Command::AskAboutTask(AskAboutTask { runner: runner.id, concern, text }))
            };
            if let Some(reached) = cost_limit::reached(state, runner) {
                concerns.insert(runner.id, Concern::CostLimit);
                // A setup ends at its limit, since other tasks wait for it.
                if asked.is_none() && session.spec.setup_order().is_none() {
                    ask(Concern::CostLimit, cost_question(reached));
                }
            } else if let Some(progress) = self.progress(state, session, runner) {
                let known = earlier.get(&runner.id);
                let new = Watched { progress, since: clock, was_asked: false };
                let mut watched = known.copied().filter(|known| known.progress == progress).unwrap_or(new);
                watched.was_asked |=
                    asked == Some(progress.concern) && known.is_none_or(|known| known.progress == progress);
                if watched.was_asked {
                    concerns.insert(runner.id, progress.concern);
                } else if clock - watched.since >= progress.patience && asked.is_none() {
                    watched.was_asked = true;
                    let text = match progress.concern {
                        Concern::UsageLimit => limit_question(state, session),
                        _ => stall_question(state, session, runner, progress.patience),
                    };
                    ask(progress.concern, text);
                }
                self.tasks.insert(runner.id, watched);
            }
        }
        let outdated = state.pending_questions().filter(|question| {
            question.concern.is_some_and(|concern| concerns.get(&question.runner) != Some(&concern))
        });
        commands.extend(
            outdated
                .map(|question| Command::WithdrawConcern(WithdrawConcern { question: question.id.clone() })),
        );

        let silent = state.hosts().filter(|host| host.state == HostState::Unreachable);
        let unstored = silent
            .flat_map(|host| state.sessions_last_on(host.id))
            .filter(|session| session.recovery_time(state).is_some_and(|at| at <= now));
        commands.extend(
            unstored
                .filter_map(|session| Some(Command::RecoverTask(RecoverTask { runner: session.runner? }))),
        );
        commands
    }

    /// `None` unless the session is a task that should be getting further. A wait that ends by itself, or that a person knows of,
    /// does not count.
    fn progress(&self, state: &State, session: &SessionRecord, runner: &RunnerRecord) -> Option<Progress> {
        let summary = &session.summary;
        let is_checking = summary.check_state() == CheckStatus::Running;
        let progress = |concern, patience| Progress {
            epoch: runner.epoch,
            steps: summary.steps,
            output_tokens: summary.output_tokens,
            concern,
            patience,
        };
        let is_long_wait =
            Duration::from_millis(Millis(summary.until_ms).since(session.active_at)) > PATIENCE;
        let factor = match session.shown_state(state) {
            _ if !runner.spec.is_agent_task() && !summary.task => return None,
            SessionState::Throttled if is_long_wait && session.is_at_usage_limit() => {
                return Some(progress(Concern::UsageLimit, Duration::ZERO));
            }
            SessionState::Waiting | SessionState::Paused => return None,
            SessionState::Pending if runner.reason != Code::NoSuitableHost.as_str() => return None,
            SessionState::Throttled if summary.outage.is_some() || session.is_rate_limited() => {
                return None;
            }
            SessionState::Lost if runner.after_loss(state) == AfterLoss::Continues => SLOW_STEP_FACTOR,
            SessionState::Lost | SessionState::Pending | SessionState::Parked => 1,
            SessionState::Starting => SLOW_STEP_FACTOR,
            _ if is_checking || session.start_waits_for(state).is_some() => SLOW_STEP_FACTOR,
            _ => 1,
        };
        Some(progress(Concern::NoProgress, self.patience * factor))
    }
}

fn cost_question(cost_limit::Reached { budget, raised }: cost_limit::Reached<'_>) -> String {
    let cents = budget.spent.div_ceil(10_000);
    let [spent, limit, raised] = [cents.saturating_mul(10_000), budget.amount, raised].map(format_dollars);
    format!(
        "This task has spent {spent}, and its next request would exceed its cost limit of {limit}. Continue with a limit of {raised}?"
    )
}

fn limit_question(state: &State, session: &SessionRecord) -> String {
    format!(
        "This task is {}. It continues by itself when the limit ends. If you have bought more usage or changed the key, answer retry.",
        status::detail(session, state).trim_end_matches('.')
    )
}

fn stall_question(
    state: &State,
    session: &SessionRecord,
    runner: &RunnerRecord,
    patience: Duration,
) -> String {
    let detail = match session.shown_state(state) {
        SessionState::Pending => explain::summarize(runner, state, state.now()),
        _ => status::detail(session, state),
    };
    let cause =
        if detail.is_empty() { "a model request, a tool or a check has not returned" } else { &detail };
    format!(
        "This task has made no progress for {}: {cause}. It keeps waiting unless you stop it.",
        humantime::format_duration(patience)
    )
}

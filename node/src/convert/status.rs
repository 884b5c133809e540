//! Puts the reason of a status into words. The command line, the web UI, the inbox and the forge all show this text.

use std::time::Duration;

use stratavore_model::session::SessionState;
use stratavore_model::session::status::{AfterLoss, DrainStep, Outlook, Reason, Status, Wait};
use stratavore_model::spending::format_dollars;
use stratavore_model::{HostRecord, HostState, Millis, ProjectName, RunnerId, RunnerName, RunnerRecord};
use stratavore_model::{SessionRecord, State, Want, quota};
use stratavore_proto::v1;

/// How long a pull request waits for its host to store the last files.
const STORING_MS_MAX: u64 = 60 * 60 * 1000;

/// The session or plain runner that a status is about.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Subject<'a> {
    state: &'a State,
    name: &'a RunnerName,
    project: &'a ProjectName,
    runner: Option<RunnerId>,
    session: Option<&'a SessionRecord>,
}

impl<'a> Subject<'a> {
    pub(crate) const fn session(session: &'a SessionRecord, state: &'a State) -> Self {
        Self {
            state,
            name: &session.name,
            project: &session.project,
            runner: session.runner,
            session: Some(session),
        }
    }

    pub(crate) const fn runner(runner: &'a RunnerRecord, state: &'a State) -> Self {
        Self { state, name: &runner.name, project: &runner.project, runner: Some(runner.id), session: None }
    }

    pub(crate) fn reason_to_proto(&self, status: &Status<'_>) -> Option<v1::StatusReason> {
        let reason = status.reason.as_ref()?;
        Some(v1::StatusReason { kind: reason.kind().into(), text: self.describe(reason) })
    }

    fn with_doubts(&self, text: &str) -> String {
        match self.session.and_then(|session| session.proof(self.state)) {
            Some(proof) if !proof.level.doubts().is_empty() => {
                format!("{text}, but {}", proof.describe_doubts())
            }
            _ => text.into(),
        }
    }

    pub(crate) fn describe(&self, reason: &Reason<'_>) -> String {
        match reason {
            Reason::Waits(wait) => self.describe_wait(wait),
            Reason::NeedsAnswer(text)
            | Reason::ChecksFailed(text)
            | Reason::Key(text)
            | Reason::UpdateFailed(text)
            | Reason::Failed(text)
            | Reason::Unstored(text)
            | Reason::Skipped(text) => text.clone(),
            Reason::Question => "it waits for your answer in the inbox".into(),
            Reason::TerminalDialog => {
                format!("it waits at a dialog in its terminal; `stratavore attach {}` shows it", self.name)
            }
            Reason::NoProgress => "it makes no progress, and the inbox asks whether to keep waiting".into(),
            Reason::Plan => "its plan waits for approval".into(),
            Reason::TimeLimit => "it was stopped at its time limit".into(),
            Reason::StoppedByBudget(budget) => format!("it was stopped, and {budget} is spent"),
            Reason::Stopped => "it was stopped on request".into(),
            Reason::Changes => self.with_doubts("its changes are ready for review"),
            Reason::Chat => "it has changed files".into(),
            Reason::NoChanges => self.with_doubts("it has changed no files"),
            Reason::SetUp => "it has proven the project's setup".into(),
            Reason::PullOpen => "its pull request is not ready for review yet".into(),
            Reason::PullReady => {
                let ready = self.with_doubts("its pull request is ready for review");
                let pull = self.session.and_then(|session| self.state.contribution_of(session));
                match pull.map(|pull| &pull.status.detail).filter(|detail| !detail.is_empty()) {
                    Some(detail) => format!("{ready} ({detail})"),
                    None => ready,
                }
            }
            Reason::PullStuck(pull) => pull.status.detail.clone(),
            Reason::PullClosed => "its pull request was closed".into(),
            Reason::Merged => "its pull request was merged".into(),
            Reason::Choice { succeeded, attempts } => {
                format!("{succeeded} of {attempts} attempts succeeded, and none is chosen")
            }
            Reason::AttemptsFailed { attempts } => format!("none of {attempts} attempts has succeeded"),
            Reason::OtherAttempts { other } => {
                format!("it has ended, and no attempt is chosen yet; see {}", other.name)
            }
            Reason::Rejected { chosen } => format!("the attempt {} was chosen instead", chosen.name),
            Reason::HandedOn { successor } => format!("its changes were handed on to {}", successor.name),
            Reason::ReadByParent { parent, own } => {
                format!("{}; {} has started it, and reads its result", self.describe(own), parent.name)
            }
            Reason::Archived => "it is archived".into(),
        }
    }

    pub(crate) fn describe_wait(&self, wait: &Wait<'_>) -> String {
        let time = |at: Millis| format_time(at, self.state.now());
        match wait {
            Wait::Predecessors(words) | Wait::Setup(words) => format!("it {words}"),
            Wait::RunnerQuota => quota::max_runners_message(self.state, self.project),
            Wait::Quota(excess) => excess.to_string(),
            Wait::Host => format!("it waits for a host; `stratavore explain {}` says why", self.name),
            Wait::RestartDelay { until } => format!("it starts again at {}", time(*until)),
            Wait::Preempted { room_for: Some(other) } => format!("preempted for {}", other.name),
            Wait::Preempted { room_for: None } => "preempted".into(),
            Wait::Memory => "memory ran short on its host, so it waits for one that has enough".into(),
            Wait::Drain { host, step } => match step {
                DrainStep::Leaving => format!("host {} is being drained, so it is stopping there", host.name),
                DrainStep::WaitingForHost => {
                    format!("host {} is being drained, so it waits for another host", host.name)
                }
                DrainStep::Moved => {
                    format!("it was interrupted and has moved, because host {} is being drained", host.name)
                }
            },
            Wait::Paused => "it is paused".into(),
            Wait::Stopping => "it is being stopped".into(),
            Wait::Budget(budget) => format!("{budget} does not cover its next request"),
            Wait::CostLimit(budget) => format!(
                "paused at its cost limit of {}, until you answer in the inbox",
                format_dollars(budget.amount)
            ),
            Wait::Resuming { is_answered: true } => "its host has not received your answer yet".into(),
            Wait::Resuming { is_answered: false } => "it waits for its share of a budget".into(),
            Wait::Outage(outage) => format!(
                "{}; {}, giving up at {}: {}",
                outage.service.describe_failure(),
                outage.retry_at_ms.map_or_else(
                    || "retrying now".into(),
                    |at| format!("next retry at {}", time(Millis(at)))
                ),
                time(Millis(outage.deadline_ms)),
                outage.error
            ),
            Wait::UsageLimit { until, message } => format!(
                "waiting until {}, and asking the model provider every few minutes, because {message}",
                time(*until)
            ),
            Wait::RateLimit { until: Some(until), .. } => {
                format!("the model provider has asked it to wait until {}", time(*until))
            }
            Wait::RateLimit { message: "", .. } => {
                "the model provider has not accepted a request, and the coding agent is retrying it".into()
            }
            Wait::RateLimit { message, .. } => {
                format!("the coding agent is retrying a request, because {message}")
            }
            Wait::StoreFull { until } => format!(
                "the store has not accepted its files yet, and `stratavore logs {}` says why; it waits for room until {}",
                self.name,
                time(*until)
            ),
            Wait::HostLost { host, outlook } if self.is_asked_to_stop() => {
                format!("the stop is pending, because {}", self.describe_loss(*host, *outlook))
            }
            Wait::HostLost { host, outlook } => self.describe_loss(*host, *outlook),
            Wait::Recovering { at } => format!(
                "its host fell silent before it stored the result; another host takes over at {}",
                time(*at)
            ),
        }
    }

    fn is_asked_to_stop(&self) -> bool {
        let runner = self.runner.and_then(|id| self.state.runner(id));
        runner.is_some_and(|runner| runner.is_live() && runner.want != Want::Run && !runner.restart_wanted)
    }

    fn describe_loss(&self, host: Option<&HostRecord>, outlook: Outlook) -> String {
        let name = host.map_or("that is gone", |host| host.name.as_str());
        match outlook {
            Outlook::Rebooted { hold_ms, after } => {
                let verb = if after == AfterLoss::Continues { "continues" } else { "can be resumed" };
                let hold = humantime::format_duration(Duration::from_secs(hold_ms.div_ceil(1000)));
                format!(
                    "its host {name} has rebooted; it {verb} within {hold} of that, once it cannot be running on a copy of the host"
                )
            }
            Outlook::ContinuesElsewhere { at } => format!(
                "its host {name} does not answer; it continues elsewhere at about {}",
                format_time(at, self.state.now())
            ),
            Outlook::MayStillRun => format!(
                "its host {name} does not answer, and it may still run there; if that machine is off, run `stratavore runners declare-dead {}`",
                self.runner.map(|id| id.to_string()).unwrap_or_default()
            ),
            Outlook::Unknown => format!("its host {name} does not report on it, and it may still run there"),
        }
    }
}

/// The wait, or else what the session's host has reported.
pub(crate) fn detail(session: &SessionRecord, state: &State) -> String {
    // The last report of a silent host is out of date.
    let reported = || (session.shown_state(state) != SessionState::Lost).then(|| session.detail(state));
    wait_text(session, state).or_else(reported).unwrap_or_default()
}

/// [`v1::Session::wait`]. It leaves out the waits that the scheduler or the session's host explains.
pub(crate) fn wait_text(session: &SessionRecord, state: &State) -> Option<String> {
    let wait = session.wait(state)?;
    let is_explained_here = match wait {
        Wait::HostLost { outlook, .. } => outlook != Outlook::Unknown,
        Wait::Resuming { is_answered } => is_answered,
        Wait::CostLimit(_)
        | Wait::Outage(_)
        | Wait::UsageLimit { .. }
        | Wait::RateLimit { .. }
        | Wait::StoreFull { .. }
        | Wait::Recovering { .. } => true,
        _ => false,
    };
    is_explained_here.then(|| Subject::session(session, state).describe_wait(&wait))
}

/// For a session that has ended, while its host keeps trying to store its files.
pub(crate) fn describe_storing(session: &SessionRecord, state: &State, now: Millis) -> Option<String> {
    let deadline = state.runner(session.runner?)?.ended_at?.plus(STORING_MS_MAX);
    let is_retried = state.host(session.resume_point?.host)?.state == HostState::Ready && now < deadline;
    let problem = Some(&session.summary.problem).filter(|problem| is_retried && !problem.is_empty())?;
    Some(format!("its host keeps trying to store the files until {}: {problem}", format_time(deadline, now)))
}

fn format_time(at: Millis, now: Millis) -> String {
    const HALF_DAY_MS: u64 = 12 * 60 * 60 * 1000;
    let format = if at.0.abs_diff(now.0) < HALF_DAY_MS { "%H:%M:%S UTC" } else { "%Y-%m-%d %H:%M UTC" };
    jiff::Timestamp::from_millisecond(at.0.cast_signed()).unwrap_or_default().strftime(format).to_string()
}

//! Reads from the state what the decisions about a contribution need.

use std::collections::BTreeSet;

use stratavore_contributions::referred::Threads;
use stratavore_contributions::{
    Activity, Answer, Budget, Contribution, Cost, Facts, OpenQuestion, Permission, Question, Session,
};
use stratavore_journal::publishing::NOT_COMMITTED;
use stratavore_model::forge::ContributionRecord;
use stratavore_model::inbox::concern::Concern;
use stratavore_model::inbox::{NETWORK, OPTIONS, PLAN, TOOL};
use stratavore_model::session::change::Warning;
use stratavore_model::session::result::Outcome;
use stratavore_model::session::status::{DrainStep, Wait};
use stratavore_model::session::{SessionState, mailbox};
use stratavore_model::spending::{self, Period, Pricing, Unit, Usage};
use stratavore_model::{Actor, Millis, ProjectName, SessionRecord, State, Want};

use super::secrets::Secrets;
use crate::convert::credentials::Run;
use crate::convert::explain;
use crate::convert::status::{self, Subject};
use crate::sessions::check_runs::needs_model_key;
use crate::sessions::merged::merged_pull;

const PROGRESS_MINUTES: u64 = 10;
/// Until an upgrade is finalized, each comment gets the run of its own that a leader of release 0.6.0 expects (rule P22).
const CORRECTIONS_VERSION: u32 = 11;

pub(super) fn session_of<'a>(
    state: &'a State,
    project: &ProjectName,
    contribution: &Contribution,
) -> Option<&'a SessionRecord> {
    state.session(contribution.session?).filter(|session| !session.deleted && session.project == *project)
}

fn name_of(person: &Actor) -> String {
    if let Actor::User(name) = person { name.to_string() } else { String::new() }
}

fn answer_to(state: &State, id: &str) -> Option<Answer> {
    let question = state.question(id)?;
    let answer = question.answer.clone()?;
    Some(Answer {
        question: question.id.clone(),
        person: name_of(&answer.by?),
        choice: answer.choice,
        text: answer.text,
    })
}

pub(super) fn of(state: &State, project: &ProjectName, contribution: &Contribution, now: Millis) -> Facts {
    let row = state.contribution(&contribution.id);
    let answer = row.and_then(|row| answer_to(state, &row.question));
    let session = session_of(state, project, contribution).map(|session| {
        let owner = session.owning_runner(state);
        let scope = format!("session:{}", session.payer());
        let total = |unit| {
            spending::budgets(state, Some(&scope))
                .find(|budget| (budget.period, budget.unit) == (Period::Total, unit))
                .map(|budget| budget.amount)
        };
        let activity = activity(state, session, now);
        let began = owner
            .and_then(|owner| owner.started_at)
            .filter(|_| activity == Activity::Working && session.is_woken());

        let texts = |warnings| warning_texts(state, session, warnings);
        Session {
            name: session.name.to_string(),
            title: session.summary.title.clone(),
            person: name_of(session.person(state)),
            runner: session.runner,
            turns: session.summary.turns,
            steps: session.summary.steps,
            budget: Budget { tokens: total(Unit::Tokens), micro_usd: total(Unit::MicroUsd) },
            limit_warning: crate::convert::cost_limit::warning(session, state),
            is_out_of_budget: spending::budgets(state, Some(&scope)).any(spending::Budget::has_stopped_work),
            question: open_question(state, session),
            is_relayed_answered: contribution
                .relayed_question()
                .and_then(|id| state.question(id))
                .map(|row| row.answer.is_some()),
            minutes: began.map_or(0, |began| {
                now.0.saturating_sub(began.0) / 60_000 / PROGRESS_MINUTES * PROGRESS_MINUTES
            }),
            activity,
            is_live: owner.is_some(),
            is_woken: session.is_woken()
                && owner.is_some_and(|owner| {
                    owner.is_live() && (owner.want == Want::Run || owner.restart_wanted)
                }),
            is_sandboxed: session.spec.isolation.is_sandboxed(),
            is_guarded: session.spec.is_guarded(),
            takes_corrections: state.is_version_at_least(CORRECTIONS_VERSION)
                && mailbox::takes_messages(state, session)
                && crate::sessions::mail::host_delivers_corrections(state, session),
            threads: threads(state, session),
            has_model: session.spec.has_coding_agent(),
            has_preview: session.has_preview(),
            can_be_committed_at_rest: can_be_committed_at_rest(state, session),

            warnings: texts(session.open_warnings(state)),
            dismissed_warnings: texts(session.dismissed_warnings()),
            edited_tests: session.edited_tests().into(),
            assessment: session.assessment().cloned().map(Box::new),

            is_planning: session.is_planning(),
            plan: session.waiting_plan(state),
            proposed_steps: session.proposed_steps().len(),
            has_next_step: session.task.plan_part.as_ref().is_some_and(|part| part.has_next),
            cost: cost(state, session, row),
            earlier_cost: earlier_cost(state, session, contribution),
            ..setup_facts(state, session)
        }
        .with_checks_of(session, state)
    });
    let is_open = contribution.status.state.is_open();
    let lineage =
        is_open.then(|| super::lineage::of(state, session_of(state, project, contribution))).flatten();
    Facts { session, answer, lineage, ..Facts::default() }
}

/// Of all the contribution's sessions. The attempts that have lost are part of what the work has cost.
fn cost(state: &State, session: &SessionRecord, row: Option<&ContributionRecord>) -> Cost {
    let mut usage = Usage::default();
    let mut pricing = Pricing::Listed;
    let attempts = session.attempt().into_iter().flat_map(|attempt| state.attempts(attempt.task));
    let own = row.iter().flat_map(|row| &row.sessions).chain([&session.id]);
    for id in BTreeSet::from_iter(own.chain(attempts.map(|attempt| &attempt.id))) {
        pricing = pricing.max(spending::pricing(state, *id));
        for reading in spending::meters(state, Some(&id.to_string())).flat_map(|meter| &meter.readings) {
            usage = usage.plus(reading.usage);
        }
    }
    Cost {
        tokens: usage.tokens(),
        micro_usd: usage.micro_usd,
        is_unpriced: pricing == Pricing::Unknown,
        is_extrapolated: pricing == Pricing::Extrapolated,
    }
}

fn earlier_cost(state: &State, session: &SessionRecord, contribution: &Contribution) -> Cost {
    let earlier = session.earlier_pulls(state).take_while(|pull| pull.id != contribution.id).last();
    earlier
        .and_then(|pull| Contribution::of_row(pull).ok())
        .map(|pull| pull.metered_cost())
        .unwrap_or_default()
}

fn setup_facts(state: &State, session: &SessionRecord) -> Session {
    let of_setup = session.related_setup(state).and_then(|setup| state.contribution_of(setup));
    let of_cause = session
        .cause_of_setup(state)
        .and_then(|cause| Contribution::of_row(state.contribution_of(cause)?).ok());
    Session {
        lacks_setup: session.task.lacks_setup.as_ref().map(|why| Secrets::of(state, session).hide(why)),
        setup_advice: session.advice_on_outdated_setup(state),
        setup_pull: of_setup.map(|pull| pull.status.number).filter(|number| *number > 0),
        requester_of_cause: of_cause
            .map(|pull| pull.requester().to_owned())
            .filter(|login| !login.is_empty()),
        ..Session::default()
    }
}

/// Also has the issue of its plan, and that of a pull request which the forge has closed with its base.
fn threads(state: &State, session: &SessionRecord) -> Threads {
    let mut threads = crate::forges::threads_of(&session.spec);
    let lead = state.session(session.payer()).filter(|lead| lead.id != session.id);
    let of_lead =
        lead.into_iter().flat_map(|lead| lead.earlier_pulls(state).chain(state.contribution_of(lead)));
    let with_issue =
        |row: &ContributionRecord| (row.status.issue > 0).then(|| Contribution::of_row(row).ok())?;
    let orphaned =
        session.earlier_pulls(state).filter_map(with_issue).filter(|pull| pull.orphaned_target().is_some());
    for pull in of_lead.filter_map(with_issue).take(1).chain(orphaned) {
        threads.add_origin_of(&pull);
    }
    threads
}

/// Only a run of the session asks a reviewer, and takes over the checks of a branch into which its earlier work was merged.
fn can_be_committed_at_rest(state: &State, session: &SessionRecord) -> bool {
    let has_reviewer = state.project(&session.project).is_some_and(|project| project.reviewer.is_some());
    session.can_be_committed_at_rest(state)
        && !(has_reviewer && session.spec.has_coding_agent())
        && merged_pull(state, session).is_none()
        && !needs_model_key(state, session, session.person(state))
}

fn warning_texts(state: &State, session: &SessionRecord, warnings: Vec<&Warning>) -> Vec<String> {
    warnings.into_iter().map(|warning| Secrets::of(state, session).hide(&warning.text)).collect()
}

fn open_question(state: &State, session: &SessionRecord) -> Option<OpenQuestion> {
    let owner = session.owning_runner(state)?;
    let about_cost = state.concern_of(owner.id).filter(|row| row.concern == Some(Concern::CostLimit));
    // The oldest, so that none gives way to another before it has ended.
    let row = state
        .pending_questions_of(owner.id)
        .filter(|row| Some(row.epoch) == owner.epoch)
        .chain(about_cost)
        .filter(|row| row.is_open())
        .min_by_key(|row| row.asked_at.0)?;
    let secrets = Secrets::of(state, session);
    let asked = Question {
        text: secrets.hide(&row.asked.text),
        choices: row.asked.choices.iter().map(|choice| secrets.hide(choice)).collect(),
    };
    let permission = match row.asked.kind.as_str() {
        _ if row.concern.is_some() => Some(Permission::Spending),
        OPTIONS => None,
        // The other lines explain the choices of the inbox.
        NETWORK => Some(Permission::Network(asked.text.lines().next().unwrap_or_default().into())),
        TOOL => Some(Permission::Tool(secrets.hide(&row.asked.tool))),
        PLAN => Some(Permission::Plan),
        _ => Some(Permission::Other),
    };
    Some(OpenQuestion { id: row.id.clone(), asked, permission })
}

/// The scheduler's own summary counts seconds, and each change of this text edits a comment on the forge.
fn queue_reason(state: &State, session: &SessionRecord, now: Millis) -> String {
    match session.owning_runner(state) {
        Some(runner) if runner.reason == stratavore_model::Code::NoSuitableHost.as_str() => {
            let hosts =
                explain::build_response(runner, state, now).hosts.into_iter().filter(|host| !host.feasible);
            let reasons = BTreeSet::from_iter(hosts.filter_map(|host| host.reasons.into_iter().next()));
            if reasons.is_empty() {
                "there is no host for it yet".into()
            } else {
                format!("no host can run it ({})", Vec::from_iter(reasons).join("; "))
            }
        }
        runner => runner.map(|runner| runner.reason.replace('_', " ")).unwrap_or_default(),
    }
}

fn activity(state: &State, session: &SessionRecord, now: Millis) -> Activity {
    let waiting = |reason: String| {
        let reason = Secrets::of(state, session).hide(&reason);
        Activity::Waiting(match reason.strip_prefix("it waits ") {
            Some(rest) => format!("the session waits {rest}"),
            None => format!("the session waits: {reason}"),
        })
    };
    match session.wait(state) {
        Some(Wait::Host | Wait::RunnerQuota | Wait::Quota(_) | Wait::RestartDelay { .. }) => {
            let reason = queue_reason(state, session, now);
            return if reason.is_empty() { Activity::Working } else { waiting(reason) };
        }
        None | Some(Wait::Stopping | Wait::Drain { step: DrainStep::Leaving, .. }) => {}
        Some(wait) => return waiting(Subject::session(session, state).describe_wait(&wait)),
    }
    let (is_live, ends_by_itself) =
        (session.owning_runner(state).is_some(), session.summary.task || session.is_woken());
    match session.shown_state(state) {
        SessionState::Waiting => Activity::Asking,
        SessionState::Running if !session.is_woken() => Activity::Running,
        SessionState::Idle | SessionState::Failed if is_live && !ends_by_itself => {
            Activity::Idle { takes_messages: mailbox::takes_messages(state, session) }
        }
        SessionState::Resting | SessionState::Failed if !is_live => match failure(state, session) {
            Some(reason) => Activity::Failed(reason),
            None if session.summary.closed && session.summary.problem.is_empty() => Activity::Done,
            None => status::describe_storing(session, state, now).map_or(Activity::Unstored, waiting),
        },
        _ => Activity::Working,
    }
}

/// A coding agent then only asks for a login of its own, which nobody can give it on a forge.
fn missing_key(state: &State, session: &SessionRecord) -> Option<String> {
    let person @ Actor::User(name) = session.person(state) else { return None };
    let credentials = Run::of(person, &session.project, &session.spec).credentials(state);
    let lacks_key = !credentials.has_model_key() && credentials.refusal().is_none();
    (session.spec.is_guarded() && session.spec.has_coding_agent() && lacks_key).then(|| {
        format!("; neither {name} nor the project has a key for a model: store one under Settings on the cluster's page, or with `stratavore secrets set`")
    })
}

/// Why the work of a session that has ended is unfinished. Work whose checks fail is published, as a draft, and so is a question.
fn failure(state: &State, session: &SessionRecord) -> Option<String> {
    let name = &session.name;
    let result = session.result(state)?;
    // Being stopped is how a chat or terminal ends. Of a run whose record a restore has lost, only the host's report tells.
    let must_exit = session.is_task() || !session.spec.has_coding_agent() || session.summary.turns == 0;
    let is_on_record = session.runner.is_some_and(|id| state.runner(id).is_some());
    let counts = (must_exit && is_on_record) || session.summary.state() == SessionState::Failed;
    match result.outcome {
        Outcome::ChecksFailed if session.summary.detail.starts_with(NOT_COMMITTED) => {
            Some(session.summary.detail.clone())
        }
        Outcome::Accepted | Outcome::ChecksFailed => None,
        Outcome::Stopped | Outcome::Unstored if session.is_planning() => {
            Some("the session has ended before its plan was stored".into())
        }
        Outcome::Stopped if counts && !session.has_chat_ended_between_turns() => {
            Some(format!("the session was stopped; `stratavore pr {name}` publishes what it has"))
        }
        Outcome::Failed | Outcome::Skipped if counts => Some(format!(
            "the session has failed: {}{}",
            result.reason.unwrap_or_default(),
            missing_key(state, session).unwrap_or_default()
        )),
        _ => (mailbox::waiting_count(state, session.id) > 0 && session.summary.closed)
            .then(|| stratavore_contributions::UNREAD_MESSAGE.into()),
    }
}

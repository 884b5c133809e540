//! Converts sessions, their specs and their summaries between the protobuf messages of the API and the types of
//! `stratavore_model`. A *summary* is the host's latest report about a session.

use stratavore_model::OldNeeds;
use stratavore_model::session::checks::Checks;
use stratavore_model::session::outage::{Outage, Service};
use stratavore_model::session::plan::Plan;
use stratavore_model::session::preview::PreviewSpec;
use stratavore_model::session::run::{BusyHost, Conversation, RunOrders};
use stratavore_model::session::start::{Phase, Start};
use stratavore_model::session::{self, JournalPosition, Origin, Summary, Workspace};
use stratavore_model::session::{Hold, LimitSource, SandboxKind};
use stratavore_model::spending::Pricing;
use stratavore_model::{Rejected, RunnerRecord, SessionRecord, SessionSpec, State};
use stratavore_proto::v1;
use uuid::Uuid;

use crate::convert::{change, forge, id, repository, result, runner, status};

const PLAN_ID_BYTES_MAX: usize = 64;

/// Generates the functions that convert a summary from and to its API message. The listed fields have the same name in both
/// types.
///
/// The flag `has_side_data`, named `apart` in the API, is true if the cluster also stores work that is no longer part of the
/// session. For example, when a user resets the session's files to an earlier point, the replaced files are kept.
macro_rules! summary {
    ($($field:ident),*) => {
        pub(crate) fn summary_of(message: v1::SessionSummary) -> Summary {
            let start = message.start.map(start_from_proto).map(Box::new);
            let checks = message.checks.map(forge::report_from_proto).map(Box::new);
            let report = message.report.map(result::report_from_proto).map(Box::new);
            let outage = message.outage.map(outage_from_proto).map(Box::new);
            let change = message.change.map(|reported| Box::new(change::from_proto(*reported)));
            let setup_origin = message.setup_origin.map(|origin| super::setup::origin_from_proto(*origin).into());
            Summary { has_side_data: message.apart, setup_origin, change, outage, start, checks, report, $($field: message.$field),* }
        }

        fn summary_to_proto(summary: Summary) -> v1::SessionSummary {
            let start = summary.start.map(|start| start_to_proto(*start));
            let checks = summary.checks.map(|report| forge::report_to_proto(*report));
            let outage = summary.outage.map(|outage| outage_to_proto(*outage));
            let setup_origin = summary.setup_origin.map(|origin| super::setup::origin_to_proto(*origin).into());
            v1::SessionSummary { apart: summary.has_side_data, setup_origin, outage, start, checks, report: None, change: None, $($field: summary.$field),* }
        }
    };
}

summary! {
    activity, detail, withheld, until_ms, own_id, title, model, turns, last_sentence, input_tokens, output_tokens,
    cache_tokens, files_changed, checkpoint, checkpoint_turn, checkpoint_bytes, checkpoint_at_ms,
    left_out, tree, port, problem, closed, attached, task, takes_messages, missing, steps
}

fn outage_from_proto(outage: v1::Outage) -> Outage {
    let service = match outage.service() {
        v1::OutageService::Registry => Service::Registry,
        v1::OutageService::Provider | v1::OutageService::Unspecified => Service::Provider,
    };
    let v1::Outage { error, failures, retry_at_ms, deadline_ms, .. } = outage;
    Outage { service, error, failures, retry_at_ms, deadline_ms }
}

fn outage_to_proto(Outage { service, error, failures, retry_at_ms, deadline_ms }: Outage) -> v1::Outage {
    let service = match service {
        Service::Provider => v1::OutageService::Provider,
        Service::Registry => v1::OutageService::Registry,
    };
    v1::Outage { service: service.into(), error, failures, retry_at_ms, deadline_ms }
}

fn start_from_proto(
    v1::SessionStart {
        phases,
        waits_for,
        notes,
        inputs,
        cost_limit,
        tools,
        shortfalls,
        has_preview,
        preview,
    }: v1::SessionStart,
) -> Start {
    let phases = phases.into_iter().map(|v1::StartPhase { name, ms }| Phase { name, ms }).collect();
    let preview = preview.map(super::preview::report_from_proto);
    Start { phases, waits_for, notes, inputs, cost_limit, tools, shortfalls, has_preview, preview }
}

fn start_to_proto(
    Start { phases, waits_for, notes, inputs, cost_limit, tools, shortfalls, has_preview, preview }: Start,
) -> v1::SessionStart {
    let phases = phases.into_iter().map(|Phase { name, ms }| v1::StartPhase { name, ms }).collect();
    let preview = preview.map(super::preview::report_to_proto);
    v1::SessionStart { phases, waits_for, notes, inputs, cost_limit, tools, shortfalls, has_preview, preview }
}

/// Converts a session to its API message. A session can be missing from the cluster's replicated state and known only from its
/// stored data. The message then gives its state as "found".
pub(crate) fn to_proto(record: &SessionRecord, state: &State) -> v1::Session {
    let owning_runner = record.owning_runner(state);
    // If no runner has the session now, show the host on which it last ran.
    let host =
        owning_runner.and_then(|runner| runner.host).or_else(|| record.resume_point.map(|point| point.host));
    let mut summary = Summary { detail: status::detail(record, state), ..record.summary.clone() };
    if let Some(start) = &mut summary.start {
        start.waits_for = record.start_waits_for(state).unwrap_or_default().into();
        // Until a host opens the new run, the summary is that of the last one.
        let opened = record.resume_point.map(|point| point.epoch);
        if owning_runner.is_some_and(|runner| runner.epoch != opened && runner.restarts == 0) {
            start.notes.clear();
        }
        start.notes.extend(owning_runner.and_then(|_| super::cost_limit::late_warning(record, state)));
    }
    let task_status = record.status(state);
    // A part of the cost would look like all of it, so there is none for a session whose first meters may be gone.
    let has_meters = state.session(record.id).is_some()
        && state.now().since(record.created_at) < stratavore_model::spending::METER_RETENTION_MS;
    let has_cost = owning_runner.is_some() || has_meters;
    let pricing =
        if has_cost { stratavore_model::spending::pricing(state, record.id) } else { Pricing::Listed };
    v1::Session {
        id: record.id.to_string(),
        name: record.name.to_string(),
        project: record.project.to_string(),
        state: state.session(record.id).map_or("found", |_| record.shown_state(state).as_str()).into(),
        runner: record.runner.map(|id| id.to_string()).unwrap_or_default(),
        live: owning_runner.is_some(),
        host: host.and_then(|id| state.host(id)).map(|host| host.name.to_string()).unwrap_or_default(),
        created_by: record.created_by.to_string(),
        spec: Some(runner::spec_to_proto(&record.spec)),
        summary: Some(summary_to_proto(summary)),
        created_at_unix_ms: id::millis_to_proto(record.created_at),
        active_at_unix_ms: id::millis_to_proto(record.active_at),
        // Only search results have an excerpt: the text that matched.
        excerpt: String::new(),
        unsaved_on: record
            .handover(state, None, true)
            .map(|(_, host)| host.name.to_string())
            .unwrap_or_default(),
        withheld: record.summary.describe_withheld().unwrap_or_default(),
        left_behind: record.left_behind.clone(),
        wait: status::wait_text(record, state),
        cost_micro_usd: has_cost.then(|| stratavore_model::spending::cost_limit::spent(state, record.id)),
        is_unpriced: pricing != Pricing::Listed,
        is_extrapolated: pricing == Pricing::Extrapolated,
        cost_limit_micro_usd: owning_runner.and_then(|_| super::cost_limit::enforced(record, state)),
        has_weak_fence: owning_runner.is_some_and(|runner| {
            runner.state.is_placed() && runner.on_disconnect != runner.spec.on_disconnect
        }),
        waiting_messages: u32::try_from(session::mailbox::waiting_count(state, record.id))
            .unwrap_or(u32::MAX),
        // One session can start another. `parent_runner` is the runner that started this one, and `ancestors` lists the
        // sessions above it, nearest first.
        parent_runner: record
            .spec
            .parent
            .as_ref()
            .map(|parent| parent.runner.to_string())
            .unwrap_or_default(),
        ancestors: record.spec.ancestors().iter().map(Uuid::to_string).collect(),
        pull: state.contribution_of(record).map(|pull| forge::pull_to_proto(pull, state)),
        earlier_pulls: record.earlier_pulls(state).map(|pull| forge::pull_to_proto(pull, state)).collect(),
        overlaps: forge::overlaps_to_proto(record, state),
        preview: record.has_preview().then(v1::SessionPreview::default),
        after: record.predecessors().iter().map(|predecessor| predecessor.name.clone()).collect(),
        waits_for: record.waits_for(state),
        awaited_setup: state
            .running_setup(&record.project)
            .filter(|_| record.awaits_setup(state))
            .map(|setup| setup.id.to_string()),
        attempt_of: record.attempt().map(|attempt| attempt.name.clone()).unwrap_or_default(),
        chosen: record.is_chosen(),
        publishes_if_chosen: record.attempt().is_some_and(|attempt| attempt.publishes),
        was_asked_to_plan: record.spec.session.as_ref().is_some_and(|spec| spec.plan.is_some()),
        is_archived: record.task.is_archived,
        result: result::to_proto(record, state),
        change: Some(change::to_proto(record, state).into()),
        request: record.request().map(session::task::shortened_request),
        stage: task_status.stage.as_str().into(),
        status_reason: status::Subject::session(record, state).reason_to_proto(&task_status),
        next: task_status.actions.iter().map(|action| change::next_to_proto(action, record)).collect(),
    }
}

fn preview_to_proto(spec: PreviewSpec) -> v1::PreviewSpec {
    let PreviewSpec { source, is_base, checkpoint, base_commit, person, secrets, .. } = spec;
    v1::PreviewSpec { source: source.to_string(), is_base, checkpoint, base_commit, person, secrets }
}

pub(crate) fn spec_to_proto(spec: &SessionSpec) -> v1::SessionSpec {
    let workspace = match spec.workspace {
        Workspace::Auto => v1::Workspace::Unspecified,
        Workspace::Path => v1::Workspace::Path,
        Workspace::Worktree => v1::Workspace::Worktree,
        Workspace::Scratch => v1::Workspace::Scratch,
    };
    // The origin is the stored data that a new session is copied from, and `scope` is the name of that data. The copy stops at
    // the position `end`. If `turn` is set, the conversation is copied only up to that turn.
    let origin =
        |Origin { scope, end, turn }| v1::SessionOrigin { scope, epoch: end.epoch, offset: end.offset, turn };
    v1::SessionSpec {
        id: spec.id.to_string(),
        agent: spec.agent.clone(),
        chat: spec.chat,
        workspace: workspace.into(),
        // The field `needs` names the feature that the session's host must offer. If that feature is a particular coding agent's
        // program, `program` is the program's name. Otherwise `program` is empty.
        program: spec.needs.strip_prefix(session::PROGRAM_FEATURE_PREFIX).unwrap_or_default().into(),
        // The name under which the user's personal settings for the coding agent are stored.
        home: spec.home.clone(),
        message: spec.run.message.clone(),
        origin: spec.origin.clone().map(origin),
        repository: spec.repository.as_deref().map(repository::of_session_to_proto),
        target: spec.target.clone(),
        includes_commits: spec.includes_commits,
        inputs: spec.inputs.clone(),
        checks: spec
            .checks
            .as_deref()
            .cloned()
            .map(|Checks { commands, rounds }| v1::Checks { commands, rounds }),
        publishing: spec.publishing.as_deref().map(forge::publishing_to_proto),
        guarded: spec.guarded,
        threads: spec.threads.clone(),
        preview: spec.preview.as_deref().cloned().map(preview_to_proto),
        profile: spec.profile.clone(),
        instructions: spec.instructions.clone(),
        mode: spec.mode.map_or("", session::Mode::as_str).into(),
        prompt: spec.prompt.clone().unwrap_or_default(),
        // A resume or a fork sends this back, and must not be refused for it.
        cost_limit: spec.cost_limit.map(|micro_usd| v1::CostLimit {
            micro_usd,
            from_file: true,
            only_lowers: false,
        }),
        task_if_checked: spec.task_if_checked,
        waits_for_busy_host: spec.run.busy_host == BusyHost::AlwaysWaits,
        needs_test_reports: spec.old_needs.test_reports,
        needs_check_port: spec.old_needs.check_port,
        needs_services: spec.old_needs.services,
        plan: spec.is_planning(),
        // Clients and runners send a spec back to resume it, which must approve nothing.
        approves_plan: None,
        action: spec.run.action.as_deref().cloned().map(change::action_to_proto).map(Box::new),
        is_fresh: spec.run.conversation == Conversation::Fresh,
        has_default_hold: spec.hold == Hold::Default,
        has_personal_sandbox: spec.sandbox == SandboxKind::Personal,
        setup: spec.setup.as_deref().map(|order| super::setup::order_to_proto(order).into()),
        uses_setup: spec.uses_setup,
    }
}

/// Converts a spec from its API message. A spec with an id resumes that session; one without gets a new id.
pub(crate) fn spec_from_proto(spec: v1::SessionSpec) -> Result<Box<SessionSpec>, Rejected> {
    let workspace = match spec.workspace() {
        v1::Workspace::Unspecified => Workspace::Auto,
        v1::Workspace::Path => Workspace::Path,
        v1::Workspace::Worktree => Workspace::Worktree,
        v1::Workspace::Scratch => Workspace::Scratch,
    };
    let v1::SessionSpec { id, agent, chat, program, home, message, origin, repository, inputs, .. } = spec;
    let resumes = !id.is_empty();
    let id = if resumes { parse_session_id(&id)? } else { Uuid::new_v4() };
    // `needs` names the feature that a host must offer: support for sessions in general, or for this particular program.
    let needs = if program.is_empty() {
        session::SESSIONS_FEATURE.into()
    } else {
        [session::PROGRAM_FEATURE_PREFIX, &program].concat()
    };
    let origin = origin.map(|v1::SessionOrigin { scope, epoch, offset, turn }| Origin {
        scope,
        end: JournalPosition { epoch, offset },
        turn,
    });
    let mut converted = Box::new(SessionSpec {
        id,
        resumes,
        agent,
        chat,
        workspace,
        needs,
        home,
        origin,
        repository: repository.map(repository::of_session_from_proto).transpose()?,
        target: spec.target,
        includes_commits: spec.includes_commits,
        inputs,
        environments: Vec::new(),
        checks: spec.checks.map(|v1::Checks { commands, rounds }| Box::new(Checks { commands, rounds })),
        // A client can only ask for a new pull. Apply knows that of a resumed session.
        publishing: spec.publishing.filter(|asked| asked.pull.is_empty()).map(|_| Box::default()),
        guarded: spec.guarded,
        threads: spec.threads,
        preview: None,
        profile: spec.profile,
        instructions: spec.instructions,
        has_predecessors: false,
        cost_limit: spec.cost_limit.map(|limit| limit.micro_usd),
        mode: session::Mode::parse(&spec.mode),
        prompt: Some(spec.prompt).filter(|prompt| !prompt.is_empty()),
        task_if_checked: spec.task_if_checked,
        cost_limit_source: match spec.cost_limit {
            Some(limit) if limit.only_lowers => LimitSource::Model,
            _ => LimitSource::Person,
        },
        plan: spec.plan.then_some(Plan::Unapproved),
        hold: if spec.has_default_hold { Hold::Default } else { Hold::Named },
        sandbox: if spec.has_personal_sandbox { SandboxKind::Personal } else { SandboxKind::Sealed },
        setup: spec.setup.map(|order| super::setup::order_from_proto(*order).into()),
        uses_setup: spec.uses_setup,
        old_needs: OldNeeds {
            test_reports: spec.needs_test_reports,
            check_port: spec.needs_check_port,
            services: spec.needs_services,
        },
        // A spec that is sent back must not repeat the other orders. A launch request has fields of its own for them.
        run: RunOrders {
            message,
            busy_host: if spec.waits_for_busy_host { BusyHost::AlwaysWaits } else { BusyHost::WaitsIfQueued },
            ..RunOrders::default()
        },
    });
    if let Some(plan) = spec.approves_plan {
        if plan.len() > PLAN_ID_BYTES_MAX {
            return Err(Rejected::bad_argument(
                "plan",
                "that is too long for the id of a plan",
                "copy the id that is shown with the plan",
            ));
        }
        converted.approve(plan);
    }
    Ok(converted)
}

/// The earlier starts of a session's runner that are known to have exited by themselves.
pub(crate) fn known_exits(runner: &RunnerRecord) -> Option<v1::KnownExits> {
    let exited = runner.earlier.iter().filter(|start| start.exit.reason == "exited");
    runner
        .spec
        .session
        .as_ref()
        .map(|_| v1::KnownExits { epochs: exited.map(|start| id::epoch_to_proto(start.epoch)).collect() })
}

/// Parses a session id. Text that is not an id is reported as an unknown session.
pub(crate) fn parse_session_id(text: &str) -> Result<Uuid, Rejected> {
    text.parse().map_err(|_| session::not_found(text))
}

#[cfg(test)]
mod tests {
    #[test]
    fn clients_know_every_state_of_the_model_and_found() {
        let known = stratavore_proto::SessionState::ALL.map(stratavore_proto::SessionState::as_str);
        let shown = super::session::SessionState::ALL.map(super::session::SessionState::as_str);
        assert_eq!(known[..], [&shown[..], &["found"]].concat());
    }
}

//! How a runner becomes the owner of a session, and what the runner's end means for the session. The launch, restart and move
//! commands use this module.
//!
//! A session has at most one owner (rule S1 in docs/internals/protocol.md).

use std::sync::Arc;

use uuid::Builder;

use super::task::TaskRecord;
use super::{Hold, SessionRecord, SessionSpec, Summary, Workspace, require_session, session_of_runner};
use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::host::fit::{Need, first_misfit_reason};
use crate::id::ProjectName;
use crate::migration::OldRule;
use crate::runner::lifecycle::EpochEnd;
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::session::mailbox;
use crate::state::State;
use crate::state::canonical;
use crate::state::query::resolve_host;

const NAME_BYTES_MAX: usize = 128;
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// Validates the session part of a launch of `count` runners, and completes `spec`. A resumed session keeps its origin (what it
/// was copied from) and its parent (the runner that requested its launch).
///
/// A session with the workspace `Auto` normally works directly in the launch's working directory. It gets its own git worktree
/// instead if the launch has several runners, if the session is a copy, or if another session is working in that directory.
pub(crate) fn validate_and_complete_session_spec(
    state: &State,
    project: &ProjectName,
    spec: &mut RunnerSpec,
    count: usize,
) -> Result<(), Rejected> {
    check_requested_host(state, spec)?;
    let Some(session_spec) = spec.session.as_deref_mut() else { return Ok(()) };
    // These fields hold names: `agent` (the kind of coding agent), `needs` (a required host feature), `home` (the user's stored
    // settings) and `scope` (the origin's stored data).
    let scope = session_spec.origin.as_ref().map(|origin| &origin.scope);
    let longest_name = [
        &session_spec.agent,
        &session_spec.needs,
        &session_spec.home,
        &session_spec.inputs,
        &session_spec.profile,
    ]
    .into_iter()
    .chain(scope)
    .map(String::len)
    .max();
    if longest_name > Some(NAME_BYTES_MAX)
        || session_spec.run.message.len().max(session_spec.instructions.len()) > MESSAGE_BYTES_MAX
    {
        let message = format!(
            "a name is longer than {NAME_BYTES_MAX} bytes, or the message or the instructions are longer than {MESSAGE_BYTES_MAX} bytes"
        );
        return Err(Rejected::bad_argument("spec.session", message, "put long text into a file"));
    }
    session_spec.source(state).map_or(Ok(()), SessionRecord::check_is_no_preview)?;
    // A client might send the spec back without these.
    let source = session_spec.source(state).and_then(|source| source.spec.session.as_deref());
    if let Some(source) = source.filter(|_| session_spec.instructions.is_empty()) {
        (session_spec.profile, session_spec.instructions) =
            (source.profile.clone(), source.instructions.clone());
    }
    if session_spec.resumes {
        if count > 1 {
            return Err(Rejected::bad_argument(
                "count",
                "only one runner can resume a session",
                "fork the session to run several copies",
            ));
        }
        let session = require_session(state, session_spec.id)?;
        session.check_no_owner(state)?;
        if !session_spec.run.message.is_empty()
            && mailbox::waiting_count(state, session.id) >= mailbox::MESSAGES_MAX
        {
            return Err(mailbox::full_error(session));
        }
        if session.project != *project {
            let message = format!("session {} belongs to project {}", session.name, session.project);
            return Err(Rejected::bad_argument("project", message, "resume it in that project"));
        }
        session_spec.origin = session.spec.session.as_ref().and_then(|previous| previous.origin.clone());
        spec.parent.clone_from(&session.spec.parent);
        session_spec.has_predecessors = !session.predecessors().is_empty();
    }
    // A resume or fork sends back the hold that its source was given.
    let inherits_default = session_spec.source(state).is_some_and(|source| {
        source.spec.hold_ms == spec.hold_ms
            && source.spec.session.as_ref().is_some_and(|own| own.hold == Hold::Default)
    });
    if state.has_old_rule(OldRule::NoTaskHold) {
        session_spec.hold = Hold::Named;
    } else if inherits_default {
        session_spec.hold = Hold::Default;
    }
    session_spec.complete_plan(state)?;
    session_spec.check_action(state)?;
    session_spec.check_orders(state)?;
    session_spec.run.coding_agent = session_spec.agent_need(state);
    if session_spec.workspace == Workspace::Auto
        && (count > 1 || session_spec.origin.is_some() || state.is_workdir_in_use(&spec.workdir))
    {
        session_spec.workspace = Workspace::Worktree;
    }
    Ok(())
}

/// Checks that the host named by `stratavore resume --host` can take the session. That host is in `spec.host`.
///
/// If the session's stored spec names no host, the session can run on any host. The scheduler then treats the requested host only
/// as a preference, so without this check it could silently choose another host.
fn check_requested_host(state: &State, spec: &RunnerSpec) -> Result<(), Rejected> {
    let resumed = spec
        .session
        .as_ref()
        .filter(|session_spec| session_spec.resumes)
        .and_then(|session_spec| state.session(session_spec.id));
    match resumed.filter(|session| session.spec.host.is_empty() && !spec.host.is_empty()) {
        Some(session) => {
            let (host, name) = (resolve_host(state, &spec.host)?, &session.name);
            let advice = format!(
                "resume it without --host; `stratavore move {name} --accept-loss` then moves it without that work"
            );
            session.check_leaves_no_work(state, host.id, &advice)?;
            check_fits_on_host(state, session, spec, host)
        }
        None => Ok(()),
    }
}

/// Refuses a host that cannot take the session now. A *misfit* is a reason why a runner does not fit on a host.
pub(crate) fn check_fits_on_host(
    state: &State,
    session: &SessionRecord,
    spec: &RunnerSpec,
    host: &HostRecord,
) -> Result<(), Rejected> {
    let Some(misfit) =
        first_misfit_reason(host, &state.host_load(host.id), &Need::of_spec(spec, None).ignoring_busy())
    else {
        return Ok(());
    };
    let message = format!("host {} cannot take session {}: {}", host.name, session.name, misfit.as_str());
    Err(Rejected::new(
        Code::NoSuitableHost,
        message,
        "run `stratavore hosts` to see the hosts, or name another host",
    ))
}

/// If the spec of a newly launched runner asks for a session, makes the runner the owner of that session, and creates or updates
/// the session's record.
pub(crate) fn make_session_owner(tx: &mut Tx<'_>, mut runner: RunnerRecord) -> RunnerRecord {
    let Some(session_spec) = runner.spec.session.as_deref() else { return runner };
    let previous = tx.state().session(session_spec.id).filter(|_| session_spec.resumes).cloned();
    // For a new session, `session_spec.id` is only a seed. The real id is a hash of the seed and the runner's id, so that every
    // node computes the same id.
    let hash = canonical::hash(&(session_spec.id, runner.id));
    let new_id = Builder::from_random_bytes(std::array::from_fn(|at| hash[at])).into_uuid();
    let id = if session_spec.resumes { session_spec.id } else { new_id };
    let kind = if session_spec.resumes { EventKind::SessionResumed } else { EventKind::SessionCreated };
    let mut spec = RunnerSpec {
        session: Some(Box::new(SessionSpec { id, ..session_spec.clone() })),
        ..(*runner.spec).clone()
    };
    // `runner.pinned` is the only host on which the runner is allowed to run. If the session was free to run on any host, it
    // stays free: the host named by `resume --host` is kept only as a preference for this start.
    let requested_host = runner.pinned;
    if previous.as_ref().is_some_and(|previous| previous.spec.host.is_empty()) {
        (runner.pinned, spec.host) = (None, String::new());
    }
    let mut task = TaskRecord::for_run(tx.state(), &runner, previous.as_ref());
    if let Some(session) = spec.session.as_deref_mut() {
        let RunnerRecord { project, name, created_by, .. } = &runner;
        crate::forge::publishing::attach(tx, session, task.branch.as_deref(), project, name, created_by);
    }
    runner.spec = Arc::new(spec);
    let now = tx.now();
    let is_chat = runner
        .spec
        .session
        .as_ref()
        .is_some_and(|spec| spec.has_conversation() && (spec.chat || spec.agent == "acp"));
    let left_behind = previous.as_ref().map(|previous| previous.left_behind.clone()).unwrap_or_default();
    let former_variables = previous
        .as_ref()
        .map(|previous| previous.former_variables_after(tx.state(), &runner.created_by))
        .unwrap_or_default();
    let allowed_hosts = previous.as_ref().map(|previous| previous.allowed_hosts.clone()).unwrap_or_default();
    let step = previous.as_ref().and_then(|previous| previous.step.clone());
    if let Some(previous) = &previous {
        task.keep_pull(tx.state(), &previous.spec, &runner.spec);
        task.kept_stop = previous.stop_to_keep(tx.state(), &runner.spec);
    }
    let (created_by, created_at, resume_point, mut summary) = match previous {
        Some(previous) => (previous.created_by, previous.created_at, previous.resume_point, previous.summary),
        None => (runner.created_by.clone(), now, None, Summary::default()),
    };
    if !tx.state().has_old_rule(OldRule::NoMailbox) {
        // Of other modes only the host can tell, by their arguments.
        summary.takes_messages = is_chat;
        summary.checks = None;
        summary.report = None;
        mailbox::add_launch_message(tx, &runner);
    }
    let resumed_by = Some(runner.created_by.clone())
        .filter(|person| *person != created_by && !tx.state().has_old_rule(OldRule::BareSessions));
    let session = SessionRecord {
        id,
        name: runner.name.clone(),
        project: runner.project.clone(),
        spec: Arc::clone(&runner.spec),
        created_by,
        runner: Some(runner.id),
        resume_point,
        requested_host,
        summary,
        created_at,
        active_at: now,
        losses: Vec::new(),
        deleted: false,
        loss_accepted_for: None,
        left_behind,
        resumed_by,
        former_variables,
        allowed_hosts,
        overlaps: Vec::new(),
        step,
        has_succeeded: false,
        task,
        fences: Vec::new(),
    };
    tx.emit_session_event(kind, &session);
    tx.put(session.into());
    runner
}

/// Refuses to restart an ended runner whose session has continued without it.
pub(crate) fn check_still_owns(state: &State, runner: &RunnerRecord) -> Result<(), Rejected> {
    match &runner.spec.session {
        // `session_of_runner` finds the session only if this runner was the last to own it.
        Some(session_spec) if session_of_runner(state, runner).is_none() => {
            let message = format!(
                "the session of runner {} was resumed by another runner, or no longer exists",
                runner.id
            );
            Err(Rejected::new(Code::SessionOwned, message, format!("stratavore resume {}", session_spec.id)))
        }
        _ => Ok(()),
    }
}

/// Records in the session that its runner has ended. Returns whether the session is allowed to resume automatically, which it is
/// not if too many hosts have died while running it.
pub(crate) fn record_end_and_may_resume(tx: &mut Tx<'_>, runner: &RunnerRecord, end: &EpochEnd) -> bool {
    let Some(mut session) = session_of_runner(tx.state(), runner).cloned() else { return true };
    session.has_succeeded = !tx.state().has_old_rule(OldRule::BareSessions)
        && super::result::is_good_exit(end.state, end.exit.as_ref());
    session.active_at = tx.now();
    let may_resume = session.count_loss(tx.state(), runner, end, tx.now());
    tx.put(session.into());
    may_resume
}

//! How a runner becomes the owner of a session, and what the runner's end means for the session. A session has at most one owner: the
//! runner that currently runs its agent program (rule S1 in docs/protocol.md). The launch, restart and move commands use this module. An
//! epoch is one start of a runner.

use std::sync::Arc;

use uuid::Builder;

use super::{SessionRecord, SessionSpec, Summary, Workspace, known_session, of_runner};
use crate::canonical;
use crate::event::EventKind;
use crate::fit::{Need, misfit};
use crate::host::HostRecord;
use crate::id::ProjectName;
use crate::lifecycle::{End, HOST_FENCED, HOST_REBOOTED};
use crate::query::resolve_host;
use crate::reply::{Code, Rejected};
use crate::runner::{RunnerRecord, RunnerSpec, RunnerState};
use crate::state::State;
use crate::tx::Tx;

/// If this many hosts die while running one session within [`LOSSES_MS`], that session may be what kills them.
const LOSSES_MAX: usize = 3;
const LOSSES_MS: u64 = 60 * 60 * 1000;
/// The end reason of a runner whose session is not resumed because of [`LOSSES_MAX`].
pub(crate) const LOST_THREE_HOSTS: &str = "lost_three_hosts";
/// The exit code with which a session's runner reports that it could not start the agent program.
const NOT_STARTED: i32 = 125;
const NAME_BYTES_MAX: usize = 128;
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// Checks the session that a launch of `count` runners asks for, and completes `spec`. A resumed session keeps its origin (what it was
/// copied from) and its parent. An `Auto` workspace becomes a git worktree unless one runner can have the directory to itself.
pub(crate) fn complete(
    state: &State,
    project: &ProjectName,
    spec: &mut RunnerSpec,
    count: usize,
) -> Result<(), Rejected> {
    check_requested_host(state, spec)?;
    let Some(wanted) = spec.session.as_deref_mut() else { return Ok(()) };
    // The scope is the name under which the origin is stored.
    let scope = wanted.origin.as_ref().map(|origin| &origin.scope);
    let longest =
        [&wanted.agent, &wanted.needs, &wanted.home].into_iter().chain(scope).map(String::len).max();
    if longest > Some(NAME_BYTES_MAX) || wanted.message.len() > MESSAGE_BYTES_MAX {
        let message =
            format!("a name has over {NAME_BYTES_MAX} bytes, or the message over {MESSAGE_BYTES_MAX}");
        return Err(Rejected::bad_argument("spec.session", message, "put long text into a file"));
    }
    if wanted.resumes {
        if count > 1 {
            return Err(Rejected::bad_argument("count", "a session has one owner", "fork it for more"));
        }
        let session = known_session(state, wanted.id)?;
        session.check_no_owner(state)?;
        if session.project != *project {
            let message = format!("session {} belongs to project {}", session.name, session.project);
            return Err(Rejected::bad_argument("project", message, "resume it there"));
        }
        wanted.origin = session.spec.session.as_ref().and_then(|before| before.origin.clone());
        spec.parent.clone_from(&session.spec.parent);
    }
    let uses_workdir = |session: &SessionRecord| {
        let in_place = |other: &SessionSpec| matches!(other.workspace, Workspace::Auto | Workspace::Path);
        session.spec.workdir == spec.workdir
            && session.spec.session.as_deref().is_some_and(in_place)
            && session.owner(state).is_some()
    };
    if wanted.workspace == Workspace::Auto
        && (count > 1 || wanted.origin.is_some() || state.sessions().any(uses_workdir))
    {
        wanted.workspace = Workspace::Worktree;
    }
    Ok(())
}

/// Checks the host that `resume --host` names. After the launch that host is only a preference, so an unsuitable one would be skipped
/// without the user noticing.
fn check_requested_host(state: &State, spec: &RunnerSpec) -> Result<(), Rejected> {
    let resumed =
        spec.session.as_ref().filter(|wanted| wanted.resumes).and_then(|wanted| state.session(wanted.id));
    match resumed.filter(|session| session.spec.host.is_empty() && !spec.host.is_empty()) {
        Some(session) => check_fits(state, session, spec, resolve_host(state, &spec.host)?),
        None => Ok(()),
    }
}

/// Refuses a host that cannot take the session now. A *misfit* is a reason why a runner does not fit on a host.
pub(crate) fn check_fits(
    state: &State,
    session: &SessionRecord,
    spec: &RunnerSpec,
    host: &HostRecord,
) -> Result<(), Rejected> {
    let Some(misfit) = misfit(host, &state.host_load(host.id), &Need::of_spec(spec, None)) else {
        return Ok(());
    };
    let message = format!("host {} cannot take session {}: {}", host.name, session.name, misfit.as_str());
    Err(Rejected::new(Code::NoHost, message, "look at `stratavore hosts`, or name another"))
}

/// Turns an exit with [`NOT_STARTED`] into a failed start if the session was resuming automatically. In that case nobody is there to
/// read the error, and the start may succeed on another host.
pub(crate) fn detect_failed_start(runner: &RunnerRecord, end: &mut End) {
    // The agent "command" is a plain command, not a coding agent.
    let is_resuming =
        runner.restarts > 0 && runner.spec.session.as_ref().is_some_and(|spec| spec.agent != "command");
    if let Some(exit) = end
        .exit
        .as_mut()
        .filter(|exit| is_resuming && exit.code == Some(NOT_STARTED) && exit.reason == "exited")
    {
        (end.state, end.reason, exit.reason) =
            (RunnerState::Failed, "start_failed".into(), "start_failed".into());
    }
}

/// Makes a runner that is being launched the owner of the session that its spec asks for, if any. Creates or updates the
/// row of that session.
pub(crate) fn take(tx: &mut Tx<'_>, mut runner: RunnerRecord) -> RunnerRecord {
    let Some(wanted) = runner.spec.session.as_deref() else { return runner };
    let before = tx.state().session(wanted.id).filter(|_| wanted.resumes).cloned();
    // For a new session, `wanted.id` is only a seed. Every node must derive the same id from it.
    let hash = canonical::hash(&(wanted.id, runner.id));
    let new_id = Builder::from_random_bytes(std::array::from_fn(|at| hash[at])).into_uuid();
    let id = if wanted.resumes { wanted.id } else { new_id };
    let kind = if wanted.resumes { EventKind::SessionResumed } else { EventKind::SessionCreated };
    let mut spec = RunnerSpec {
        session: Some(Box::new(SessionSpec { id, ..wanted.clone() })),
        ..(*runner.spec).clone()
    };
    // `resume --host` only chooses the host for this start. A session that was free to run on any host stays so.
    let requested_host = runner.pinned;
    if before.as_ref().is_some_and(|before| before.spec.host.is_empty()) {
        (runner.pinned, spec.host) = (None, String::new());
    }
    runner.spec = Arc::new(spec);
    let now = tx.now();
    let (created_by, created_at, resume_point, summary) = match before {
        Some(before) => (before.created_by, before.created_at, before.resume_point, before.summary),
        None => (runner.created_by.clone(), now, None, Summary::default()),
    };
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
    };
    tx.session_event(kind, &session);
    tx.put(session.into());
    runner
}

/// Refuses to restart an ended runner whose session has continued without it.
pub(crate) fn check_still_owns(state: &State, runner: &RunnerRecord) -> Result<(), Rejected> {
    match &runner.spec.session {
        // `of_runner` finds the session only if this runner was the last to own it.
        Some(wanted) if of_runner(state, runner).is_none() => {
            let message =
                format!("the session of runner {} has had another runner since, or is gone", runner.id);
            Err(Rejected::new(Code::SessionOwned, message, format!("stratavore resume {}", wanted.id)))
        }
        _ => Ok(()),
    }
}

/// Records the end of an epoch in the session's row. Returns false if so many hosts have died while running the session that it must
/// not resume automatically.
pub(crate) fn record_end_and_may_resume(tx: &mut Tx<'_>, runner: &RunnerRecord, reason: &str) -> bool {
    let Some(mut session) = of_runner(tx.state(), runner).cloned() else { return true };
    let now = tx.now();
    // A host is fenced when it has been silent for so long that its runners count as dead.
    let host_died = [HOST_FENCED, HOST_REBOOTED].contains(&reason);
    session.losses.retain(|at| now.since(*at) < LOSSES_MS);
    session.losses.extend(host_died.then_some(now));
    session.active_at = now;
    let may_resume = session.losses.len() < LOSSES_MAX;
    if !may_resume {
        session.losses.clear();
    }
    tx.put(session.into());
    may_resume
}

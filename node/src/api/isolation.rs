//! Decides how isolated a launch is, as far as that depends on more than its project (rule X2 in docs/internals/protocol.md).

use stratavore_adapter::Kind;
use stratavore_journal::names;
use stratavore_model::session::SandboxKind;
use stratavore_model::workflow::{self, Task};
use stratavore_model::{
    Code, HostId, Isolation, ProjectName, Rejected, RunnerRecord, RunnerSpec, SessionRecord, State,
};
use stratavore_proto::v1;
use uuid::Uuid;

use crate::api::Api;
use crate::convert::credentials::Run;
use crate::convert::{defaults, isolation};
use crate::error::ApiError;

/// Nodes of earlier cluster versions would ignore that a sandbox is personal, so their state would differ (rule P22).
const PERSONAL_SANDBOX_VERSION: u32 = 11;

impl Api {
    /// An imported conversation that goes on as a task asks for no permissions in its sandbox, like any new task.
    pub(super) fn add_import_defaults(&self, launch: &mut v1::LaunchRunnersRequest) -> Result<(), ApiError> {
        let is_first_task = |spec: &v1::RunnerSpec| {
            stratavore_launch::is_agent_task(spec) && self.raft.read(|state| is_imported(state, spec))
        };
        if launch.action.is_none() && launch.spec.as_ref().is_some_and(is_first_task) {
            self.choose_isolation(launch)?;
            let spec = launch.spec.get_or_insert_default();
            spec.unattended = matches!(spec.isolation(), v1::Isolation::Sandbox | v1::Isolation::Container);
        }
        Ok(())
    }

    /// The level of a launch for which nothing else decides.
    pub(super) fn cluster_isolation(&self) -> Isolation {
        Isolation::parse(&self.sessions.config.isolation).unwrap_or_default()
    }

    /// Fills in the level of a launch that names none. Refuses one that asks for less than its project requires, because apply
    /// would override that choice without a word.
    pub(super) fn choose_isolation(&self, request: &mut v1::LaunchRunnersRequest) -> Result<(), ApiError> {
        let (project, Some(spec)) = (&request.project, &mut request.spec) else { return Ok(()) };
        let named = isolation::from_proto("spec.isolation", spec.isolation)?;
        let name = project.parse::<ProjectName>().ok();
        let required = self.raft.read(|state| Some(state.project(name.as_ref()?)?.isolation));
        if let Some(required) = required.filter(|required| named.is_some_and(|named| named < *required)) {
            let message = format!("project {project} requires --isolation {}", required.as_str());
            // A session's earlier level is sent along, too.
            let next = if required.is_sandboxed() {
                format!("use --isolation {}", required.as_str())
            } else {
                "leave out --isolation".into()
            };
            return Err(Rejected::bad_argument("spec.isolation", message, next).into());
        }
        let (source, is_new) =
            self.raft.read(|state| (source_of(state, spec).cloned(), gets_default_sandbox(state, spec)));
        // Only the cluster makes a sandbox personal, and a resume or a fork keeps what its session had.
        let mut kind = source.as_ref().and_then(|source| source.session.as_ref()).map(|own| own.sandbox);
        let level = match (named, &source) {
            (Some(level), _) => level,
            _ if is_new => self.raft.read(|state| {
                let record = name.as_ref().and_then(|name| state.project(name));
                let workspace = spec.session.as_ref().map(v1::SessionSpec::workspace).unwrap_or_default();
                let kind = *kind.insert(defaults::sandbox_kind(record, self.cluster_isolation(), spec));
                defaults::agent_isolation(record, self.cluster_isolation(), spec, workspace, kind)
            })?,
            _ if !spec.image.is_empty() => Isolation::Container,
            (None, Some(source)) => {
                Some(source.isolation).filter(|level| level.is_sandboxed()).unwrap_or_default()
            }
            (None, None) => self.cluster_isolation(),
        };
        if named.is_none() {
            spec.isolation = isolation::to_proto(level);
        }
        if let Some(session) = &mut spec.session {
            session.has_personal_sandbox = level == Isolation::Sandbox && kind == Some(SandboxKind::Personal);
        }
        // A client may send a session's spec back without its image.
        if let Some(source) = source.filter(|_| level == Isolation::Container && spec.image.is_empty()) {
            spec.image = source.image;
        }
        Ok(())
    }
}

/// Whether the launch begins a coding agent's session, in any mode.
pub(super) fn is_new_agent_session(spec: &v1::RunnerSpec) -> bool {
    let is_new = |session: &v1::SessionSpec| {
        session.id.is_empty()
            && session.origin.as_ref().is_none_or(|origin| origin.scope.starts_with(names::UPLOAD_PREFIX))
    };
    stratavore_launch::kind_of(spec) != Kind::Command && spec.session.as_ref().is_some_and(is_new)
}

/// Whether the launch continues a conversation that has not run in the cluster yet.
fn is_imported(state: &State, spec: &v1::RunnerSpec) -> bool {
    source_row(state, spec).is_some_and(|row| {
        row.runner.is_none() && row.resume_point.is_none() && row.spec.isolation == Isolation::Process
    })
}

/// A resume or a fork keeps the isolation that its session had. An imported conversation has had none yet.
fn gets_default_sandbox(state: &State, spec: &v1::RunnerSpec) -> bool {
    (is_new_agent_session(spec)
        || (is_imported(state, spec) && stratavore_launch::kind_of(spec) != Kind::Command))
        && (stratavore_launch::is_agent_task(spec) || state.is_version_at_least(PERSONAL_SANDBOX_VERSION))
}

/// Gives a sandbox to each task that comes after a sandboxed one, because what that wrote must not run outside. `order` has every
/// task after its predecessors. A task that `names_level` keeps it, and apply refuses that if it is too low.
/// Returns a note for each task that would otherwise have had no sandbox.
pub(super) fn inherit_sandboxes(
    state: &State,
    tasks: &mut [Task],
    order: &[usize],
    names_level: &[bool],
) -> Vec<String> {
    let mut notes = Vec::new();
    for &at in order.iter().filter(|at| !names_level[**at]) {
        let project = &tasks[at].project;
        let is_sandboxed = |name: &String| {
            let has_name = |other: &&Task| {
                other.project == *project && other.name.as_ref().is_some_and(|own| own.as_str() == name)
            };
            match tasks.iter().find(has_name) {
                Some(other) => other.specs().any(|spec| spec.isolation.is_sandboxed()),
                None => workflow::resolve(state, project, name)
                    .is_ok_and(|found| found.spec.isolation.is_sandboxed()),
            }
        };
        if tasks[at].after.iter().any(is_sandboxed) {
            let task = &mut tasks[at];
            if !task.spec.isolation.is_sandboxed() {
                let name = task.name.as_ref().map_or("it", |name| name.as_str());
                notes.push(format!(
                    "{name} runs in a sandbox, like a task that it follows: it gets that task's files, but not the host's files or network"
                ));
            }
            for spec in task.rivals.iter_mut().chain([&mut task.spec]) {
                spec.isolation = spec.isolation.max(Isolation::Sandbox);
            }
        }
    }
    notes
}

/// The spec of the session that a launch resumes or forks.
fn source_of<'a>(state: &'a State, spec: &v1::RunnerSpec) -> Option<&'a RunnerSpec> {
    Some(&source_row(state, spec)?.spec)
}

fn source_row<'a>(state: &'a State, spec: &v1::RunnerSpec) -> Option<&'a SessionRecord> {
    let session = spec.session.as_ref()?;
    let id =
        session.origin.as_ref().filter(|_| session.id.is_empty()).map_or(&session.id, |origin| &origin.scope);
    state.session(id.parse().ok()?)
}

/// Names the secrets that a sandbox gets as they are (rule X5).
pub(super) fn secrets_note(state: &State, runner: &RunnerRecord) -> Option<String> {
    let credentials = Run::of(&runner.created_by, &runner.project, &runner.spec).credentials(state);
    let secrets = runner.spec.isolation.is_sandboxed().then(|| credentials.secret_names());
    let is_readable = |name: &String| {
        stratavore_proto::is_hidden_in_files(name)
            && !credentials.is_placeholder(name)
            && !["_BASE_URL", "_PROXY"].iter().any(|replaced| name.to_uppercase().ends_with(replaced))
    };
    let names = Vec::from_iter(secrets?.into_iter().filter(is_readable)).join(", ");
    (!names.is_empty()).then(|| format!("these secrets can be read inside the sandbox: {names}"))
}

/// Refuses a tunnel to a sandboxed session on a host that would serve it outside, because it has lost its sandbox.
pub(super) fn check_host_confines(state: &State, session: Uuid, host: HostId) -> Result<(), Rejected> {
    match state.session(session).zip(state.host(host)) {
        Some((row, host)) if row.spec.isolation.is_sandboxed() && !Isolation::Sandbox.is_offered_by(host) => {
            let message =
                format!("host {} has the session's files, but offers no sandbox any more", host.name);
            Err(Rejected::new(Code::NoSuitableHost, message, "`stratavore doctor` says why"))
        }
        _ => Ok(()),
    }
}

/// Refuses to enter a paused sandbox: the process that lets a command in is suspended with the rest.
pub(super) fn check_sandbox_runs(state: &State, session: Uuid) -> Result<(), Rejected> {
    let owner = state.session(session).and_then(|row| row.owning_runner(state));
    let sandboxed = owner.filter(|owner| owner.spec.isolation.is_sandboxed() && owner.state.is_placed());
    sandboxed.map_or(Ok(()), RunnerRecord::check_not_paused)
}

//! Converts runners and their specs between API messages and the model (the types of the replicated state). It also builds the
//! request that tells a host to start a runner.
//!
//! Users see a runner's *shown state*. It is `lost` while nobody knows whether the runner is running. Otherwise it equals the
//! runner's *stored state*, which is the last state that the cluster knew.

use stratavore_adapter::Kind;
use stratavore_model::identity::secret::SecretRecord;
use stratavore_model::limits::spec_bytes;
use stratavore_model::runner::{
    Exit, OnDisconnect, RestartPolicy, RunnerRecord, RunnerSpec, RunnerState, ShownState,
};
use stratavore_model::state::query::{ResolvedFilter, RunnerFilter};
use stratavore_model::{Actor, Epoch, PastStart, ProjectName, Rejected, RunnerId, State};
use stratavore_proto::v1;

use super::credentials::Run;
use crate::convert::{constraints, id, isolation, project, session};

/// Converts a runner to its API message.
pub(crate) fn to_proto(record: &RunnerRecord, state: &State) -> v1::Runner {
    let runner_state = record.shown_state();
    let host = record.host.and_then(|host| state.host(host));
    // `retry` holds the runner's previous start, and the time before which it must not be restarted.
    let retry = record.retry.clone().unwrap_or_default();
    let (restart_attempts, restart_limit) = record.restarts_in_a_row();
    // The message's `activity` is the session's state, such as `working`.
    let session = stratavore_model::session::session_of_runner(state, record);
    let live_session = session.filter(|_| record.is_live());
    v1::Runner {
        activity: live_session.map(|session| session.shown_state(state).as_str().into()).unwrap_or_default(),
        activity_detail: live_session
            .map(|session| super::status::detail(session, state))
            .unwrap_or_default(),
        outcome: super::result::outcome_of_runner(record, state).unwrap_or_default().into(),
        proof: session.map(|session| super::result::proof_level(session, state)).unwrap_or_default().into(),
        id: record.id.to_string(),
        name: record.name.to_string(),
        project: record.project.to_string(),
        state: shown_state_to_proto(runner_state) as i32,
        epoch: record.epoch.map(id::epoch_to_proto),
        host: host.map(|host| host.name.to_string()).unwrap_or_default(),
        pid: record.pid,
        spec: Some(v1::RunnerSpec {
            isolation: isolation::effective_to_proto(&record.spec, host),
            ..spec_to_proto(&record.spec)
        }),
        created_at_unix_ms: id::millis_to_proto(record.created_at),
        started_at_unix_ms: id::optional_millis_to_proto(record.started_at),
        ended_at_unix_ms: id::optional_millis_to_proto(record.ended_at),
        reason: shown_reason(record),
        exit: record.exit.as_deref().map(exit_to_proto),
        created_by: record.created_by.to_string(),
        rev: record.rev,
        restarts: record.restarts,
        // `run_details` holds extra facts that the cluster records about a runner. Its `share` is the CPU and memory that the runner is
        // given if a quota applies and the launch requested no amount.
        share: Some(record.run_details.share).filter(|share| *share != Default::default()).map(|share| {
            v1::Resources {
                cpu_milli: share.cpu_milli.into(),
                memory_bytes: share.memory_bytes,
                ..Default::default()
            }
        }),
        // The stored state, which is sent only while the runner is shown as lost.
        state_under_lost: if runner_state == ShownState::Lost {
            stored_state_to_proto(record.state) as i32
        } else {
            0
        },
        // The *fence*, or kill mechanism, is how the host kills all of the runner's processes. A weak one can miss some.
        fence_weak: record.kill_mechanism == stratavore_model::host::KillMechanism::Weak,
        fence: record.kill_mechanism.as_str().to_owned(),
        on_disconnect: on_disconnect_to_proto(shown_disconnect_policy(record)) as i32,
        hold_ms: shown_hold_ms(record, state),
        restart_attempts,
        restart_limit: restart_limit.unwrap_or_default(),
        not_before_unix_ms: if retry.not_before.0 == 0 { 0 } else { id::millis_to_proto(retry.not_before) },
        last_start: retry.last.map(|last| past_start_to_proto(&last, state)),
        earlier_starts: record.earlier.iter().map(|start| past_start_to_proto(start, state)).collect(),
    }
}

/// The size limit for the specs in one page of a runner listing. gRPC clients accept 4 MiB per message by default.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// Returns one page of at most `size` runners with ids above `after`. If more runners follow, it also returns the id of the
/// page's last runner.
pub(crate) fn page_to_proto(
    filter: &ResolvedFilter,
    state: &State,
    after: Option<RunnerId>,
    size: usize,
) -> (Vec<v1::Runner>, Option<RunnerId>) {
    let records = filter.page(state, after, size + 1);
    let mut bytes = 0;
    let fitting = records.iter().take(size).take_while(|record| {
        bytes += spec_bytes(&record.spec);
        bytes <= PAGE_BYTES_MAX
    });
    let (page, rest) = records.split_at(fitting.count());
    let last = page.last().filter(|_| !rest.is_empty()).map(|record| record.id);
    (page.iter().map(|record| to_proto(record, state)).collect(), last)
}

/// Converts runners for a response that has no pages. Such a response could grow too large. So once the specs exceed 32 MiB in
/// total, every further spec over 1 KiB is sent without its arguments and environment.
pub(crate) fn list_to_proto<'a>(
    records: impl IntoIterator<Item = &'a RunnerRecord>,
    state: &State,
) -> Vec<v1::Runner> {
    let mut bytes = 0;
    let convert = |record: &RunnerRecord| {
        let (mut message, size) = (to_proto(record, state), spec_bytes(&record.spec));
        bytes += size;
        if let Some(spec) = message.spec.as_mut().filter(|_| bytes > 16 * PAGE_BYTES_MAX && size > 1024) {
            spec.command = spec.command.iter().take(1).cloned().chain(["…".into()]).collect();
            spec.env = Vec::new();
        }
        message
    };
    records.into_iter().map(convert).collect()
}

fn past_start_to_proto(start: &PastStart, state: &State) -> v1::LastStart {
    v1::LastStart {
        epoch: Some(id::epoch_to_proto(start.epoch)),
        host: state.host(start.host).map(|host| host.name.to_string()).unwrap_or_default(),
        exit: Some(exit_to_proto(&start.exit)),
    }
}

/// Returns the hold that was fixed at placement. Before placement, returns the requested hold or else the cluster's default.
fn shown_hold_ms(record: &RunnerRecord, state: &State) -> u64 {
    let default = || state.cluster().map_or(0, |cluster| cluster.lease.hold_ms);
    let runner_hold_ms = [record.hold_ms, record.spec.hold_ms].into_iter().find(|ms| *ms != 0);
    runner_hold_ms.unwrap_or_else(default)
}

/// Returns the requested disconnect policy before placement, and afterwards the policy that the runner's host can enforce (rule
/// P11 in docs/internals/protocol.md).
///
/// There are two temporary exceptions, which users are not shown. Until the runner is known to have started, the host applies
/// `stop` (rule P10). While the cluster has only one host, that host applies `keep` to every runner (rule P13).
fn shown_disconnect_policy(record: &RunnerRecord) -> OnDisconnect {
    if record.host.is_some() { record.on_disconnect } else { record.spec.on_disconnect }
}

const fn on_disconnect_to_proto(policy: OnDisconnect) -> v1::OnDisconnect {
    match policy {
        OnDisconnect::Keep => v1::OnDisconnect::Keep,
        OnDisconnect::Stop => v1::OnDisconnect::Stop,
    }
}

/// Returns why the runner is lost if it is shown as lost, and otherwise the reason for its stored state.
fn shown_reason(record: &RunnerRecord) -> String {
    match (record.shown_state(), record.lost) {
        (ShownState::Lost, Some(lost)) => lost.as_str().to_owned(),
        _ => record.reason.clone(),
    }
}

pub(crate) fn shown_state_to_proto(state: ShownState) -> v1::RunnerState {
    match state {
        ShownState::Pending => v1::RunnerState::Pending,
        ShownState::Starting => v1::RunnerState::Starting,
        ShownState::Running => v1::RunnerState::Running,
        ShownState::Paused => v1::RunnerState::Paused,
        ShownState::Stopping => v1::RunnerState::Stopping,
        ShownState::Terminated => v1::RunnerState::Terminated,
        ShownState::Failed => v1::RunnerState::Failed,
        ShownState::Lost => v1::RunnerState::Lost,
    }
}

fn stored_state_to_proto(state: RunnerState) -> v1::RunnerState {
    shown_state_to_proto(ShownState::from(state))
}

/// Converts a request's filter. If the request has no filter, the result selects all runners that have not ended.
///
/// # Errors
/// Returns `bad_argument` or `bad_name`, with the name of the field.
pub fn filter_from_proto(message: Option<v1::RunnerFilter>) -> Result<RunnerFilter, Rejected> {
    let message = message.unwrap_or_default();
    Ok(RunnerFilter {
        runners: message.runners,
        project: id::parse_optional("filter.project", &message.project)?,
        states: shown_states_from_proto(&message.states)?,
        include_ended: message.include_ended,
    })
}

fn shown_states_from_proto(numbers: &[i32]) -> Result<Vec<ShownState>, Rejected> {
    numbers
        .iter()
        .map(|number| {
            ShownState::ALL
                .into_iter()
                .find(|state| shown_state_to_proto(*state) as i32 == *number)
                .ok_or_else(|| {
                    Rejected::bad_argument("filter.states", format!("{number} is not a runner state"), "")
                })
        })
        .collect()
}

pub(crate) fn spec_to_proto(spec: &RunnerSpec) -> v1::RunnerSpec {
    v1::RunnerSpec {
        command: spec.command.clone(),
        env: env_to_proto(spec),
        workdir: spec.workdir.clone(),
        tty: spec.tty,
        rows: spec.rows,
        cols: spec.cols,
        no_stdin: spec.no_stdin,
        priority: spec.priority,
        // Whether all runners of the launch must be placed at the same time.
        together: spec.together,
        god: spec.exemption.clone(),
        constraints: spec.constraints.as_deref().map(constraints::to_proto),
        token_limit: spec.token_limit,
        // The content of the project's settings file, `.stratavore.yaml`.
        file: spec.file.as_deref().map(project::file_to_proto),
        isolation: isolation::to_proto(spec.isolation),
        image: spec.image.clone(),
        unattended: spec.unattended,
        max_runtime_ms: spec.max_runtime_ms,
        session: spec.session.as_deref().map(session::spec_to_proto),
        slots: spec.slots,
        cpu_milli: spec.cpu_milli,
        memory_bytes: spec.memory_bytes,
        labels: spec.labels.clone(),
        host: spec.host.clone(),
        on_disconnect: on_disconnect_to_proto(spec.on_disconnect) as i32,
        hold_ms: spec.hold_ms,
        restart: match spec.restart {
            RestartPolicy::Never => v1::RestartPolicy::Never,
            RestartPolicy::OnFailure => v1::RestartPolicy::OnFailure,
            RestartPolicy::Always => v1::RestartPolicy::Always,
        } as i32,
    }
}

/// Whether a variable is a model's login or says where that goes. Only the model proxy gets such a value, outside the sandbox.
pub(crate) fn is_for_model_proxy(name: &str) -> bool {
    let is_login = stratavore_proto::is_placeholder_in_sandbox(name) && name != stratavore_proto::GIT_TOKEN;
    is_login || matches!(name.split("__").next(), Some("ANTHROPIC_BASE_URL" | "OPENAI_BASE_URL"))
}

/// Whether the value of a stored variable is kept out of conversations, checkpoints and pull requests.
pub(crate) fn is_hidden(variable: &SecretRecord) -> bool {
    !variable.is_plain && stratavore_proto::is_hidden_in_files(&variable.name)
}

pub(crate) fn variable_to_proto(variable: &SecretRecord) -> v1::EnvVar {
    v1::EnvVar { name: variable.name.clone(), value: variable.text() }
}

/// What a command gets on its host. It contains secrets, so it must never be sent to anyone else.
pub(crate) struct Environment {
    pub(crate) env: Vec<v1::EnvVar>,
    /// The names of the variables in `env` that are secrets.
    pub(crate) secrets: Vec<String>,
    pub(crate) refusal: Option<String>,
}

pub(crate) fn environment(
    state: &State,
    person: &Actor,
    project: &ProjectName,
    spec: &RunnerSpec,
) -> Environment {
    let credentials = Run::of(person, project, spec).credentials(state);
    let is_claude = spec.session.as_ref().is_some_and(|session| session.agent == Kind::Claude.name());
    let claude_settings =
        spec.file.as_deref().filter(|_| is_claude).into_iter().flat_map(project::claude_env_vars);
    let windows = super::provider::context_windows(state, &credentials).filter(|_| spec.has_coding_agent());
    Environment {
        env: credentials.environment(claude_settings.chain(windows)),
        secrets: credentials.secret_names(),
        refusal: credentials.refusal().map(|(what, next)| format!("{what}; next: {next}")),
    }
}

fn env_to_proto(spec: &RunnerSpec) -> Vec<v1::EnvVar> {
    spec.env.iter().map(|(name, value)| v1::EnvVar { name: name.clone(), value: value.clone() }).collect()
}

/// Converts the spec of a launch. Only values that the model cannot represent are refused here; the state machine checks the
/// limits.
///
/// # Errors
/// Returns `bad_argument` for an unknown enum number.
pub(crate) fn spec_from_proto(message: v1::RunnerSpec) -> Result<RunnerSpec, Rejected> {
    let on_disconnect = on_disconnect_from_proto(&message)?;
    Ok(RunnerSpec {
        command: message.command,
        env: message.env.into_iter().map(|var| (var.name, var.value)).collect(),
        workdir: message.workdir,
        tty: message.tty,
        rows: message.rows,
        cols: message.cols,
        no_stdin: message.no_stdin,
        priority: message.priority,
        together: message.together,
        exemption: message.god,
        constraints: message.constraints.map(constraints::from_proto).transpose()?,
        token_limit: message.token_limit,
        // The runner that requested this launch, if any. A client cannot set it; the node fills it in later.
        parent: None,
        file: message
            .file
            .map(project::project_file_from_proto)
            .filter(|file| *file != stratavore_model::ProjectFile::default())
            .map(Box::new),
        isolation: isolation::from_proto("spec.isolation", message.isolation)?.unwrap_or_default(),
        image: message.image,
        unattended: message.unattended,
        needs_docker: false,
        max_runtime_ms: message.max_runtime_ms,
        session: message.session.map(session::spec_from_proto).transpose()?,
        slots: message.slots,
        cpu_milli: message.cpu_milli,
        memory_bytes: message.memory_bytes,
        labels: message.labels,
        host: message.host,
        on_disconnect,
        hold_ms: message.hold_ms,
        restart: restart_policy_from_proto(message.restart)?,
    })
}

fn on_disconnect_from_proto(message: &v1::RunnerSpec) -> Result<OnDisconnect, Rejected> {
    let number = message.on_disconnect;
    v1::OnDisconnect::try_from(number).map_err(|_| unknown_choice_error("spec.on_disconnect", number))?;
    Ok(match stratavore_launch::on_disconnect(message) {
        v1::OnDisconnect::Stop => OnDisconnect::Stop,
        v1::OnDisconnect::Keep | v1::OnDisconnect::Unspecified => OnDisconnect::Keep,
    })
}

fn restart_policy_from_proto(number: i32) -> Result<RestartPolicy, Rejected> {
    match v1::RestartPolicy::try_from(number) {
        Ok(v1::RestartPolicy::Unspecified | v1::RestartPolicy::Never) => Ok(RestartPolicy::Never),
        Ok(v1::RestartPolicy::OnFailure) => Ok(RestartPolicy::OnFailure),
        Ok(v1::RestartPolicy::Always) => Ok(RestartPolicy::Always),
        Err(_) => Err(unknown_choice_error("spec.restart", number)),
    }
}

pub(super) fn unknown_choice_error(field: &str, number: i32) -> Rejected {
    Rejected::bad_argument(
        field,
        format!("this node does not know the choice {number} for {field}"),
        "use a client of the same version as the nodes",
    )
}

/// Builds the request that starts a runner on a host.
///
/// `host_epoch` identifies one admission of the host to the cluster. A host can be admitted several times, for example after a
/// long loss of contact. The host ignores a request that carries the `host_epoch` of an earlier admission (rule P10).
pub(crate) fn start_request(
    record: &RunnerRecord,
    state: &State,
    host_epoch: Epoch,
    kill_grace_ms: u64,
) -> v1::RunnerStart {
    let Environment { env, secrets, refusal } =
        environment(state, &record.created_by, &record.project, &record.spec);
    let mut start = v1::RunnerStart {
        command: record.spec.command.clone(),
        env,
        secrets,
        refusal,
        session: record.spec.session.as_deref().map(session::spec_to_proto),
        workdir: record.spec.workdir.clone(),
        tty: record.spec.tty,
        rows: record.spec.rows,
        cols: record.spec.cols,
        no_stdin: record.spec.no_stdin,
        person: record.created_by.to_string(),
        isolated: record.spec.isolation == stratavore_model::Isolation::User,
        cpu_milli: record.spec.cpu_milli.max(record.run_details.share.cpu_milli),
        memory_bytes: record.spec.memory_bytes.max(record.run_details.share.memory_bytes),
        project: record.project.to_string(),
        name: record.name.to_string(),
        host_epoch: Some(id::epoch_to_proto(host_epoch)),
        keep: record.on_disconnect == OnDisconnect::Keep,
        hold_ms: record.hold_ms,
        kill_grace_ms,
        priority: record.spec.priority,
        created_at_unix_ms: id::millis_to_proto(record.created_at),
        // Whether the runner's previous start was ended for lack of memory.
        after_lack_of_memory: stratavore_model::session::parking::follows_lack_of_memory(record),
        known_exits: session::known_exits(record),
        restarts_after_full_disk: record.spec.outlasts_host_faults(state),
        sandbox: None,
        model_refusal: None,
        stored_setup: state
            .stored_setup_for(&record.project, &record.spec)
            .map(super::setup::stored_to_proto),
        check_run: None,
        project_file: record
            .spec
            .begins_with_repository()
            .then(|| record.spec.file.as_deref().map(project::file_to_proto).unwrap_or_default()),
    };
    super::check_run::complete_start(&mut start, record, state);
    super::sandbox::enclose(&mut start, record, state);
    start
}

fn exit_to_proto(exit: &Exit) -> v1::Exit {
    v1::Exit {
        code: exit.code,
        signal: exit.signal,
        reason: exit.reason.clone(),
        core_dumped: exit.core_dumped,
        oom_killed: exit.oom_killed,
        user_cpu_ms: exit.user_cpu_ms,
        system_cpu_ms: exit.system_cpu_ms,
        max_rss_bytes: exit.max_rss_bytes,
        // The runner's processes that could not be killed.
        leftovers: exit.leftovers.clone(),
        detail: exit.detail.clone(),
    }
}

pub(crate) fn exit_from_proto(message: v1::Exit) -> Exit {
    Exit {
        code: message.code,
        signal: message.signal,
        reason: message.reason,
        core_dumped: message.core_dumped,
        oom_killed: message.oom_killed,
        user_cpu_ms: message.user_cpu_ms,
        system_cpu_ms: message.system_cpu_ms,
        max_rss_bytes: message.max_rss_bytes,
        leftovers: message.leftovers,
        detail: message.detail,
    }
}

/// Converts a state that a host has reported. Returns `None` for states that only the cluster assigns, and for unknown numbers.
pub(crate) fn reported_state(number: i32) -> Option<RunnerState> {
    match v1::RunnerState::try_from(number).ok()? {
        v1::RunnerState::Starting => Some(RunnerState::Starting),
        v1::RunnerState::Running => Some(RunnerState::Running),
        v1::RunnerState::Paused => Some(RunnerState::Paused),
        v1::RunnerState::Stopping => Some(RunnerState::Stopping),
        v1::RunnerState::Terminated => Some(RunnerState::Terminated),
        v1::RunnerState::Failed => Some(RunnerState::Failed),
        v1::RunnerState::Unspecified | v1::RunnerState::Pending | v1::RunnerState::Lost => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shown_state_has_its_own_number() {
        let numbers: Vec<i32> =
            ShownState::ALL.iter().map(|state| shown_state_to_proto(*state) as i32).collect();
        assert_eq!(shown_states_from_proto(&numbers).unwrap().len(), ShownState::ALL.len());
        assert!(shown_states_from_proto(&[0]).is_err());
        assert!(shown_states_from_proto(&[99]).is_err());
    }

    #[test]
    fn a_spec_survives_the_round_trip() {
        let message = v1::RunnerSpec {
            token_limit: 6,
            file: Some(v1::ProjectFile { max_runners: 7, ..Default::default() }),
            rows: 24,
            cols: 80,
            command: vec!["sh".into(), "-c".into(), "true".into()],
            env: vec![v1::EnvVar { name: "A".into(), value: "1".into() }],
            workdir: "/tmp".into(),
            tty: true,
            slots: 2,
            cpu_milli: 500,
            memory_bytes: 1 << 20,
            labels: [("gpu".to_owned(), "yes".to_owned())].into(),
            host: "h1".into(),
            on_disconnect: v1::OnDisconnect::Stop as i32,
            hold_ms: 5,
            restart: v1::RestartPolicy::Always as i32,
            session: None,
            no_stdin: false,
            constraints: None,
            priority: 0,
            together: false,
            god: "why".into(),
            isolation: v1::Isolation::User as i32,
            image: "node:22".into(),
            unattended: true,
            max_runtime_ms: 0,
        };
        assert_eq!(spec_to_proto(&spec_from_proto(message.clone()).unwrap()), message);
        assert!(spec_from_proto(v1::RunnerSpec { restart: 77, ..message }).is_err());
    }

    #[test]
    fn p9_without_a_choice_coding_agents_and_restarting_commands_stop_on_disconnect() {
        use v1::OnDisconnect::{Keep, Unspecified};
        use v1::RestartPolicy::{Always, Never};
        for (agent, restart, asked, expected) in [
            (Some("claude"), Never, Unspecified, OnDisconnect::Stop),
            (Some("claude"), Never, Keep, OnDisconnect::Keep),
            (Some("command"), Never, Unspecified, OnDisconnect::Keep),
            (None, Never, Unspecified, OnDisconnect::Keep),
            (None, Always, Unspecified, OnDisconnect::Stop),
        ] {
            let session = agent.map(|agent| v1::SessionSpec { agent: agent.into(), ..Default::default() });
            let (restart, on_disconnect) = (restart as i32, asked as i32);
            let message = v1::RunnerSpec { session, restart, on_disconnect, ..Default::default() };
            assert_eq!(
                spec_from_proto(message).unwrap().on_disconnect,
                expected,
                "{agent:?} {restart} {asked:?}"
            );
        }
    }

    #[test]
    fn a_host_cannot_report_pending_or_lost() {
        for state in [v1::RunnerState::Pending, v1::RunnerState::Lost, v1::RunnerState::Unspecified] {
            assert_eq!(reported_state(state as i32), None);
        }
        assert_eq!(reported_state(1234), None);
        assert_eq!(reported_state(v1::RunnerState::Failed as i32), Some(RunnerState::Failed));
    }
}

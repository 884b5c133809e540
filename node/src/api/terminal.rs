//! Implements `TerminalService`, which gives access to the terminal and output of a runner.
//!
//! This file also implements the `Tunnel` call for sessions. A tunnel leads to the session's host, where it runs a command,
//! forwards a port or saves the session's files.
//!
//! Each call finds the right host, opens a stream to it, and relays the messages unchanged. A slow client delays only its own
//! stream.

use std::time::Duration;

use stratavore_model::identity::account::{Recipient, check_owner_has_access};
use stratavore_model::identity::role::UserRole;
use stratavore_model::state::query;
use stratavore_model::{Actor, Code, Epoch, HostId, HostState, Rejected, RunnerRecord, RunnerState, State};
use stratavore_proto::v1::{
    self, AttachOpen, AttachRequest, AttachResponse, GetScreenRequest, GetScreenResponse, ReadLogsRequest,
    ReadLogsResponse, SendInputRequest, SendInputResponse, attach_request, host_stream_reply, stream_header,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};

use crate::api::caller::{Authorized, Operate};
use crate::api::input_guard::{check_tunnel, while_owner_has_access};
use crate::api::terminal_audit::TerminalAudit;
use crate::api::{Api, ResponseStream, STREAM_QUEUE_CAPACITY};
use crate::convert::{explain, id, runner, session};
use crate::error::ApiError;
use crate::hub::relay::{self, RelayError};
use crate::peer::terminal::HostRoute;
use crate::tasks::TaskKind;

/// How long a stream waits for its first message, which a client normally sends at once.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a tunnel waits for a host to set up a session that was just assigned to it.
const SESSION_START_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a call waits for a runner that is about to start. Choosing a host and starting normally take milliseconds.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a stream checks whether its host has reconnected.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// One start of a runner, and the route to the host of that start.
struct Target {
    runner: String,
    epoch: v1::Epoch,
    host: HostId,
    /// The sequence number of the host's connection to the cluster. Each reconnect raises it (rule P14 in docs/internals/protocol.md).
    connection: u64,
    route: HostRoute,
}

fn tunnel_opening(first: Option<v1::TunnelRequest>) -> Result<v1::TunnelOpen, Rejected> {
    let Some(v1::tunnel_request::Message::Open(open)) = first.and_then(|first| first.message) else {
        return Err(Rejected::bad_argument("open", "the first message of a tunnel must be `open`", ""));
    };
    if matches!(open.purpose, Some(v1::tunnel_open::Purpose::Commit(_))) {
        let message = "only the cluster itself asks for that";
        return Err(Rejected::bad_argument("open.commit", message, "call PublishSession"));
    }
    Ok(open)
}

impl Api {
    pub(crate) async fn attach(
        &self,
        caller: Authorized<Operate>,
        mut requests: impl Stream<Item = AttachRequest> + Send + Unpin + 'static,
    ) -> Result<ResponseStream<AttachResponse>, ApiError> {
        let open = read_open_message(&mut requests).await?;
        let has_session = self.raft.read(|state| has_session_or_reject_moved(state, &open))?;
        let target = self.find_target(&caller, &open.runner, open.epoch, Stage::Started).await?;
        let may_type = self.check_may_give_input(&caller, &target.runner);
        if !open.observe {
            may_type.clone()?;
        }
        // A session can move to another host, so its stream should not wait for a host that is unreachable.
        let ends_when_unreachable = has_session;
        let runner = target.runner.parse().ok();
        let audit = TerminalAudit::new(self, caller.actor(), runner);
        // Only one attached client controls the keyboard. With `steal`, this client takes control from another.
        let audit_action = if open.steal { "steal" } else { "attach" };
        let viewer = caller.actor().to_string();
        let header =
            v1::AttachStream { runner: target.runner, epoch: Some(target.epoch), open: Some(open), viewer };
        let host_stream =
            target.route.open(target.host, caller.actor(), stream_header::Request::Attach(header)).await?;
        let (to_client, stream) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        // An observer can ask for the keyboard later.
        let refusals = to_client.clone();
        let requests = requests.filter(move |request| match (&may_type, &request.message) {
            (Err(refusal), Some(attach_request::Message::TakeDriver(_))) => {
                refusals.try_send(Err(refusal.clone().into())).ok();
                false
            }
            _ => may_type.is_ok(),
        });
        let requests = requests.filter(while_owner_has_access(self.raft.clone(), runner, to_client.clone()));
        // The audit log gets a record each time that this client becomes the driver.
        let on_reply = move |reply| {
            attach_reply(reply).inspect(|response| audit.record_if_new_driver(response, audit_action))
        };
        let relay_task = relay::relay_both_ways(requests, host_stream, to_client.clone(), on_reply);
        self.spawn_relay(target.host, target.connection, ends_when_unreachable, to_client, relay_task);
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn tunnel(
        &self,
        caller: Authorized<Operate>,
        mut requests: impl Stream<Item = v1::TunnelRequest> + Send + Unpin + 'static,
    ) -> Result<ResponseStream<AttachResponse>, ApiError> {
        use v1::tunnel_request::Message;
        let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, requests.next()).await.ok().flatten();
        let open = tunnel_opening(first)?;
        self.confirm_state_is_current().await?;
        let id = session::parse_session_id(&open.session_id)?;
        self.raft
            .read(|state| caller.require_permission(state, state.session(id).map(|row| &row.project)))?;
        // A session's new runner is assigned to a host shortly before that host has set up the session. Wait for the setup:
        // only then does the session have a `resume_point`, the record that names the host to open the tunnel to.
        let is_starting = |state: &State| {
            let runner =
                state.session(id).filter(|row| row.resume_point.is_none()).and_then(|row| row.runner);
            runner.and_then(|id| state.runner(id)).is_some_and(|runner| runner.state.is_placed())
        };
        let mut applied = self.raft.subscribe_to_applied_index();
        let wait_for_setup =
            async { while self.raft.read(is_starting) && applied.changed().await.is_ok() {} };
        tokio::time::timeout(SESSION_START_TIMEOUT, wait_for_setup).await.ok();
        let runs_command = matches!(open.purpose, Some(v1::tunnel_open::Purpose::Exec(_)));
        let forwards = matches!(open.purpose, Some(v1::tunnel_open::Purpose::Port(_)));
        self.raft.read(|state| check_tunnel(state, caller.actor(), id, &open))?;
        if runs_command || forwards {
            self.raft.read(|state| super::isolation::check_sandbox_runs(state, id))?;
        }
        let tunnel_details = self.raft.read(|state| {
            let row = state.session(id).filter(|row| !row.deleted)?;
            let host = row.resume_point?.host;
            let spec = crate::persons::spec_for_exec(caller.actor(), row, state);
            let given = runner::environment(state, caller.actor(), &row.project, &spec);
            Some((host, row.runner, if runs_command { given.env } else { Vec::new() }, given.secrets))
        });
        // `secrets` holds only the names of the secret variables.
        let (host, runner, env, secrets) = tunnel_details.ok_or_else(|| {
            Rejected::new(
                Code::RunnerEnded,
                "the session is not on any host",
                format!("run `stratavore resume {id}`"),
            )
        })?;
        self.raft.read(|state| super::isolation::check_host_confines(state, id, host))?;
        let (route, connection) = self.route_to(host).ok_or_else(|| self.host_disconnected_error(host))?;
        let person = caller.actor().to_string();
        let may_reach_host = self.raft.read(|state| caller.roles(state).has(UserRole::Operator, None));
        let tunnel = v1::TunnelStream { open: Some(open), env, secrets, person, may_reach_host };
        let host_stream = route.open(host, caller.actor(), stream_header::Request::Tunnel(tunnel)).await?;
        if runs_command || forwards {
            TerminalAudit::new(self, caller.actor(), runner).record(if forwards {
                "forward"
            } else {
                "exec"
            });
        }
        let input = requests.map_while(|request| match request.message? {
            Message::Input(input) => Some(input),
            Message::Open(_) => None,
        });
        let (to_client, stream) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        let driven = runner.filter(|_| runs_command || forwards);
        let input = input.filter(while_owner_has_access(self.raft.clone(), driven, to_client.clone()));
        let ends_when_unreachable = true;
        self.spawn_relay(
            host,
            connection,
            ends_when_unreachable,
            to_client.clone(),
            relay::relay_both_ways(input, host_stream, to_client, attach_reply),
        );
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn read_logs(
        &self,
        caller: Authorized<Operate>,
        read: ReadLogsRequest,
    ) -> Result<ResponseStream<ReadLogsResponse>, ApiError> {
        let required = if read.follow { Stage::Started } else { Stage::Assigned };
        let target = self.find_target(&caller, &read.runner, read.epoch, required).await?;
        let header = v1::LogStream { runner: target.runner, epoch: Some(target.epoch), read: Some(read) };
        let host_stream =
            target.route.open(target.host, caller.actor(), stream_header::Request::Logs(header)).await?;
        let (to_client, stream) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        let relay_task =
            relay::relay_both_ways(tokio_stream::empty(), host_stream, to_client.clone(), logs_reply);
        let ends_when_unreachable = false;
        self.spawn_relay(target.host, target.connection, ends_when_unreachable, to_client, relay_task);
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn get_screen(
        &self,
        caller: Authorized<Operate>,
        request: GetScreenRequest,
    ) -> Result<GetScreenResponse, ApiError> {
        let target = self.find_target(&caller, &request.runner, None, Stage::Started).await?;
        let header = v1::ScreenStream { runner: target.runner, epoch: Some(target.epoch) };
        match request_once(&target.route, target.host, caller.actor(), stream_header::Request::Screen(header))
            .await?
        {
            host_stream_reply::Reply::Screen(screen) => Ok(screen),
            _ => Err(RelayError::UnexpectedReply.into()),
        }
    }

    pub(super) fn check_may_give_input(
        &self,
        caller: &Authorized<Operate>,
        runner: &str,
    ) -> Result<(), Rejected> {
        self.raft.read(|state| {
            let runner = caller.resolve_runner(state, runner)?;
            check_owner_has_access(state, runner)?;
            Recipient::runner(runner).check_input_from(state, caller.actor())
        })
    }

    /// Types input into the runner's terminal.
    pub(super) async fn type_input(
        &self,
        caller: &Authorized<Operate>,
        request: SendInputRequest,
        audit_action: &str,
    ) -> Result<SendInputResponse, ApiError> {
        if !request.data.is_empty() {
            // The keys would act much later, when nobody expects them.
            self.raft.read(|state| caller.resolve_runner(state, &request.runner)?.check_not_paused())?;
        }
        let target = self.find_target(caller, &request.runner, None, Stage::Started).await?;
        self.check_may_give_input(caller, &target.runner)?;
        // A call with empty input only asks how many bytes the runner has already received under this `request_id`. Such a call
        // is not audited: a `TerminalAudit` without a runner records nothing.
        let audit = TerminalAudit::new(
            self,
            caller.actor(),
            target.runner.parse().ok().filter(|_| !request.data.is_empty()),
        );
        let header = v1::InputStream {
            runner: target.runner,
            epoch: Some(target.epoch),
            data: request.data,
            steal: request.steal,
            viewer: caller.actor().to_string(),
            request_id: request.request_id,
        };
        let (sender, receiver) =
            target.route.open(target.host, caller.actor(), stream_header::Request::Input(header)).await?;
        // Record the input before the host replies, since the caller might disconnect without waiting.
        audit.record(audit_action);
        sender.finish();
        match receiver.single_reply().await? {
            host_stream_reply::Reply::Input(response) => Ok(response),
            _ => Err(RelayError::UnexpectedReply.into()),
        }
    }
}

/// Returns whether the runner that `open` names belongs to a session.
///
/// Fails if `open` asks for an earlier start of a session's runner, and the host of that start is now down. The client should
/// then attach to the session on its new host instead of waiting for the old output.
fn has_session_or_reject_moved(state: &State, open: &AttachOpen) -> Result<bool, Rejected> {
    let runner =
        query::resolve_runner(state, &open.runner).ok().filter(|runner| runner.spec.session.is_some());
    let start = runner.and_then(|runner| {
        runner.earlier.iter().find(|start| Some(id::epoch_to_proto(start.epoch)) == open.epoch)
    });
    match start.and_then(|start| state.host(start.host)).filter(|host| host.state != HostState::Ready) {
        Some(host) => Err(Rejected::new(
            Code::RunnerEnded,
            format!("the session has left host {}", host.name),
            "attach again",
        )),
        None => Ok(runner.is_some()),
    }
}

/// Opens a stream to the host, sends only `request`, and returns the single reply.
async fn request_once(
    route: &HostRoute,
    host: HostId,
    caller: &Actor,
    request: stream_header::Request,
) -> Result<host_stream_reply::Reply, ApiError> {
    let (sender, receiver) = route.open(host, caller, request).await?;
    sender.finish();
    Ok(receiver.single_reply().await?)
}

/// Reads the first message of an attach, which must be `open`.
async fn read_open_message(
    requests: &mut (impl Stream<Item = AttachRequest> + Unpin),
) -> Result<AttachOpen, ApiError> {
    let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, requests.next())
        .await
        .map_err(|_| ApiError::Deadline("the first message of the attach did not arrive".to_owned()))?;
    match first {
        Some(AttachRequest { message: Some(attach_request::Message::Open(open)) }) => Ok(open),
        _ => {
            let rejected =
                Rejected::bad_argument("open", "the first message of an attach must be `open`", "");
            Err(rejected.into())
        }
    }
}

/// The stage that a runner must have reached before a call proceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The runner is assigned to a host, and the host knows of it. The host might not have started it yet.
    Assigned,
    /// The runner has started on its host, or has ended.
    Started,
}

/// Whether a runner has reached the required stage.
enum Readiness {
    Ready { runner: String, epoch: Epoch, host: HostId },
    NotYet,
}

impl Api {
    /// Finds the runner's host and the route to it. Waits if the runner is about to start.
    async fn find_target(
        &self,
        caller: &Authorized<Operate>,
        runner: &str,
        epoch: Option<v1::Epoch>,
        required: Stage,
    ) -> Result<Target, ApiError> {
        self.confirm_state_is_current().await?;
        let epoch = epoch.map(id::epoch_from_proto);
        let mut applied = self.raft.subscribe_to_applied_index();
        let wait_for_stage = async {
            loop {
                applied.mark_unchanged();
                match self
                    .raft
                    .read(|state| check_stage(caller.resolve_runner(state, runner)?, epoch, required))?
                {
                    Readiness::Ready { runner, epoch, host } => return Ok((runner, epoch, host)),
                    Readiness::NotYet => {}
                }
                if applied.changed().await.is_err() {
                    return Err(super::shutting_down());
                }
            }
        };
        let outcome = tokio::time::timeout(START_TIMEOUT, wait_for_stage).await;
        let (runner, epoch, host) = outcome.map_err(|_| self.start_timeout_error(runner))??;
        let (route, connection) = self.route_to(host).ok_or_else(|| self.host_disconnected_error(host))?;
        Ok(Target { runner, epoch: id::epoch_to_proto(epoch), host, connection, route })
    }

    /// The route to a host, and the number of the host's current connection. `None` if the host is not connected.
    pub(super) fn route_to(&self, host: HostId) -> Option<(HostRoute, u64)> {
        // `hub` holds the hosts' connections to this node. A host that is connected to another node is reached over `channels`.
        self.raft.read(|state| HostRoute::for_host(state.host(host)?, self.node, &self.hub, &self.channels))
    }

    /// Spawns `relay_task`, and lets it run while `connection` is the host's current connection. If the host reconnects, the
    /// client gets an error and can open the stream again. With `ends_when_unreachable`, the client also gets that error as soon
    /// as the cluster considers the host unreachable.
    fn spawn_relay<T: Send + 'static>(
        &self,
        host: HostId,
        connection: u64,
        ends_when_unreachable: bool,
        to_client: mpsc::Sender<Result<T, ApiError>>,
        relay_task: impl Future<Output = ()> + Send + 'static,
    ) {
        let (raft, error_sender) = (self.raft.clone(), to_client.clone());
        let is_current = move |state: &State| {
            state.host(host).is_some_and(|row| {
                row.connection == connection && (!ends_when_unreachable || row.state == HostState::Ready)
            })
        };
        self.spawn_stream_task(TaskKind::Relay, to_client, async move {
            let connection_changed = async {
                while raft.read(is_current) {
                    tokio::time::sleep(CONNECTION_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                () = relay_task => {}
                () = connection_changed => {
                    let message = "the host does not answer, or has reconnected since this stream was opened".to_owned();
                    error_sender.send(Err(ApiError::HostUnavailable { message })).await.ok();
                }
            }
        });
    }

    /// Builds the error for a runner that has not started within [`START_TIMEOUT`].
    fn start_timeout_error(&self, runner: &str) -> ApiError {
        self.raft.read(|state| match query::resolve_runner(state, runner) {
            Ok(record) if record.state == RunnerState::Pending => {
                queued_error(record, &explain::summarize(record, state, id::now())).into()
            }
            Ok(_) => ApiError::Deadline(format!("runner {runner} did not start in time")),
            Err(rejected) => rejected.into(),
        })
    }

    fn host_disconnected_error(&self, host: HostId) -> ApiError {
        let name = self.raft.read(|state| state.host(host).map(|host| host.name.to_string()));
        let name = name.unwrap_or_else(|| host.to_string());
        ApiError::HostUnavailable { message: format!("host {name} is not connected to any node") }
    }
}

/// Selects one of the runner's starts: the one that `epoch` names, or the latest if `epoch` is `None`. Returns `NotYet` if the
/// caller must wait for that start to reach the stage `required`.
fn check_stage(record: &RunnerRecord, epoch: Option<Epoch>, required: Stage) -> Result<Readiness, ApiError> {
    let id = record.id.to_string();
    // `epoch` might name a start that has ended. The record keeps such starts in two fields, `earlier` and `retry.last`.
    let last_start = record.retry.as_ref().and_then(|retry| retry.last.as_ref());
    if let Some(start) = record.earlier.iter().chain(last_start).find(|start| Some(start.epoch) == epoch) {
        return Ok(Readiness::Ready { runner: id, epoch: start.epoch, host: start.host });
    }
    // The stream could reach the host before the order to start the runner does, so wait until the host has confirmed the start.
    // Do not wait if `record.reason` says why the start is delayed, or if the runner is `lost`.
    let is_start_unconfirmed =
        record.state == RunnerState::Starting && record.reason.is_empty() && record.lost.is_none();
    if is_start_unconfirmed && (epoch.is_none() || epoch == record.epoch) {
        return Ok(Readiness::NotYet);
    }
    // If `epoch` names the current start, or an old one that the record no longer lists, ask the runner's current host.
    if let (Some(epoch), Some(host)) = (epoch, record.host)
        && record.epoch.is_some_and(|current| current >= epoch)
    {
        return Ok(Readiness::Ready { runner: id, epoch, host });
    }
    // While the runner waits to be restarted, read the output of its last start.
    if let (Stage::Assigned, RunnerState::Pending, Some(last)) = (required, record.state, last_start) {
        return Ok(Readiness::Ready { runner: id, epoch: last.epoch, host: last.host });
    }
    let has_reached_stage = match record.state {
        RunnerState::Pending => return check_pending(record),
        RunnerState::Starting => required == Stage::Assigned,
        _ => true,
    };
    match (has_reached_stage, record.epoch, record.host) {
        (true, Some(epoch), Some(host)) => {
            Ok(Readiness::Ready { runner: record.id.to_string(), epoch, host })
        }
        (true, ..) => Err(never_started_error(record).into()),
        (false, ..) => Ok(Readiness::NotYet),
    }
}

/// Decides whether to wait for a runner that has no host yet. If the record says why the runner is queued (a full quota, say),
/// the wait could take hours, so the caller gets an error. Otherwise the runner was just launched, and will soon get a host.
fn check_pending(record: &RunnerRecord) -> Result<Readiness, ApiError> {
    if record.reason.is_empty() {
        Ok(Readiness::NotYet)
    } else {
        Err(queued_error(record, &record.reason).into())
    }
}

fn queued_error(record: &RunnerRecord, reason: &str) -> Rejected {
    let message = format!("runner {} ({}) is queued: {reason}", record.name, record.id);
    Rejected::new(Code::NoTerminal, message, format!("for details, run `stratavore explain {}`", record.id))
}

fn never_started_error(record: &RunnerRecord) -> Rejected {
    let message = format!("runner {} ({}) ended without ever being started", record.name, record.id);
    Rejected::new(Code::RunnerEnded, message, format!("start it with `stratavore restart {}`", record.id))
}

/// Converts a host's reply with `extract`. Fails if `extract` returns `None`, which means an unexpected kind of reply.
fn extract_reply<T>(
    reply: Result<host_stream_reply::Reply, RelayError>,
    extract: impl FnOnce(host_stream_reply::Reply) -> Option<T>,
) -> Result<T, ApiError> {
    let extracted = reply.and_then(|reply| extract(reply).ok_or(RelayError::UnexpectedReply));
    Ok(extracted?)
}

fn attach_reply(reply: Result<host_stream_reply::Reply, RelayError>) -> Result<AttachResponse, ApiError> {
    extract_reply(reply, |reply| match reply {
        host_stream_reply::Reply::Attach(response) => Some(response),
        _ => None,
    })
}

fn logs_reply(reply: Result<host_stream_reply::Reply, RelayError>) -> Result<ReadLogsResponse, ApiError> {
    extract_reply(reply, |reply| match reply {
        host_stream_reply::Reply::Logs(response) => Some(response),
        _ => None,
    })
}

impl From<RelayError> for ApiError {
    fn from(error: RelayError) -> Self {
        let message = error.to_string();
        let RelayError::Refused { code, .. } = error else { return Self::HostUnavailable { message } };
        let (reason, advice) = match code.as_str() {
            "not_found" => (Code::RunnerNotFound, "run `stratavore describe` to see the runner's state"),
            "driver_taken" => (Code::DriverTaken, "watch with --observe, or take over with --steal"),
            "ended" => (Code::RunnerEnded, "read its output with `stratavore logs`"),
            // If the host is connected to another node, that node checks the user again, and refuses a removed user.
            "not_allowed" => (Code::NotAllowed, "log in as a user who has not been removed from the cluster"),
            "too_many" => (
                Code::TooMany,
                "end some of the `logs -f`, `attach` or port-forwarding commands that use that host",
            ),
            "session" => (Code::HostRefused, "run `stratavore sessions show` to see the session's state"),
            "no_terminal" => (Code::NoTerminal, "read its output with `stratavore logs`"),
            _ => return Self::HostUnavailable { message },
        };
        Rejected::new(reason, message, advice).into()
    }
}

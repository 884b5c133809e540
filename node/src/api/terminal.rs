//! `TerminalService`, which gives access to a runner's terminal and output. Also the `Tunnel` call, which acts on a session's host: it
//! runs a command, forwards a port or stores the session's files. Each call finds the right host, opens a stream to it, and relays the
//! messages unchanged. A slow client delays only its own stream. An epoch identifies one start of a runner.

use std::time::Duration;

use stratavore_model::{
    Actor, Code, Epoch, HostId, HostState, Rejected, RunnerRecord, RunnerState, State, query,
};
use stratavore_proto::v1::{
    self, AttachOpen, AttachRequest, AttachResponse, GetScreenRequest, GetScreenResponse, ReadLogsRequest,
    ReadLogsResponse, SendInputRequest, SendInputResponse, attach_request, host_stream_reply, stream_header,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};

use crate::api::caller::{Authorized, Operate};
use crate::api::error::ApiError;
use crate::api::terminal_audit::TerminalAudit;
use crate::api::{Api, ResponseStream, STREAM_QUEUE};
use crate::convert::{explain, id, runner, session};
use crate::link::relay::{self, RelayError};
use crate::peer::terminal::HostRoute;
use crate::server::tasks::TaskKind;

/// How long a stream waits for its first message, which a client normally sends at once.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a tunnel waits for a host to set up a session that was just placed on it.
const SESSION_START_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a call waits for a runner that is about to start. Placement and start normally take milliseconds.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a stream checks whether its host has reconnected.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The most bytes of input in one call.
const INPUT_BYTES_MAX: usize = 64 * 1024;

/// A runner's start, and the route to its host.
struct Target {
    runner: String,
    epoch: v1::Epoch,
    host: HostId,
    /// The number of the host's connection at the time of the lookup. Each reconnect raises it (rule P14 in docs/protocol.md).
    connection: u64,
    route: HostRoute,
}

impl Api {
    pub(crate) async fn attach(
        &self,
        who: Authorized<Operate>,
        mut requests: impl Stream<Item = AttachRequest> + Send + Unpin + 'static,
    ) -> Result<ResponseStream<AttachResponse>, ApiError> {
        let open = first_open(&mut requests).await?;
        let has_session = self.raft.read(|state| check_session_not_moved(state, &open))?;
        let target = self.target(&who, &open.runner, open.epoch, Stage::Started).await?;
        let audit = TerminalAudit::new(self, who.actor(), target.runner.parse().ok());
        let audit_action = if open.steal { "steal" } else { "attach" };
        let viewer = who.actor().to_string();
        let header =
            v1::AttachStream { runner: target.runner, epoch: Some(target.epoch), open: Some(open), viewer };
        let opened =
            target.route.open(target.host, who.actor(), stream_header::Request::Attach(header)).await?;
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        // The audit log gets a record each time that this client gains control of the keyboard.
        let on_reply =
            move |reply| attach_reply(reply).inspect(|response| audit.watch(response, audit_action));
        let work = relay::relay_both_ways(requests, opened, out.clone(), on_reply);
        self.serve_stream(target.host, target.connection, has_session, out, work);
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn tunnel(
        &self,
        who: Authorized<Operate>,
        mut requests: impl Stream<Item = v1::TunnelRequest> + Send + Unpin + 'static,
    ) -> Result<ResponseStream<AttachResponse>, ApiError> {
        use v1::tunnel_request::Message;
        let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, requests.next()).await.ok().flatten();
        let Some(Message::Open(open)) = first.and_then(|first| first.message) else {
            return Err(
                Rejected::bad_argument("open", "the first message of a tunnel must be `open`", "").into()
            );
        };
        self.confirm_read().await?;
        let id = session::id_of(&open.session_id)?;
        self.raft.read(|state| who.require(state, state.session(id).map(|row| &row.project)))?;
        // A new runner counts as running shortly before its host has set up the session. The session's resume point is set once that
        // is done, and names the host.
        let is_starting = |state: &State| {
            let runner =
                state.session(id).filter(|row| row.resume_point.is_none()).and_then(|row| row.runner);
            runner.and_then(|id| state.runner(id)).is_some_and(|runner| runner.state.is_placed())
        };
        let mut applied = self.raft.applied();
        let started = async { while self.raft.read(is_starting) && applied.changed().await.is_ok() {} };
        tokio::time::timeout(SESSION_START_TIMEOUT, started).await.ok();
        let runs_command = matches!(open.purpose, Some(v1::tunnel_open::Purpose::Exec(_)));
        let found = self.raft.read(|state| {
            let row = state.session(id).filter(|row| !row.deleted)?;
            let env = runs_command.then(|| runner::environment(state, who.actor(), &row.project, &row.spec));
            let secret_names =
                stratavore_model::secret::variables(state, who.actor(), &row.project).into_keys();
            Some((row.resume_point?.host, row.runner, env.unwrap_or_default(), secret_names.collect()))
        });
        let (host, runner, env, secrets) = found.ok_or_else(|| {
            Rejected::new(Code::RunnerEnded, "the session is on no host", format!("stratavore resume {id}"))
        })?;
        let (route, connection) = self.route_to(host).ok_or_else(|| self.disconnected(host))?;
        let person = who.actor().to_string();
        let header =
            stream_header::Request::Tunnel(v1::TunnelStream { open: Some(open), env, secrets, person });
        let opened = route.open(host, who.actor(), header).await?;
        if runs_command {
            TerminalAudit::new(self, who.actor(), runner).record("exec");
        }
        let input = requests.map_while(|request| match request.message? {
            Message::Input(input) => Some(input),
            Message::Open(_) => None,
        });
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        let ends_when_unreachable = true;
        self.serve_stream(
            host,
            connection,
            ends_when_unreachable,
            out.clone(),
            relay::relay_both_ways(input, opened, out, attach_reply),
        );
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn read_logs(
        &self,
        who: Authorized<Operate>,
        read: ReadLogsRequest,
    ) -> Result<ResponseStream<ReadLogsResponse>, ApiError> {
        let required = if read.follow { Stage::Started } else { Stage::Placed };
        let target = self.target(&who, &read.runner, read.epoch, required).await?;
        let header = v1::LogStream { runner: target.runner, epoch: Some(target.epoch), read: Some(read) };
        let opened =
            target.route.open(target.host, who.actor(), stream_header::Request::Logs(header)).await?;
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        let work = relay::relay_both_ways(tokio_stream::empty(), opened, out.clone(), logs_reply);
        let ends_when_unreachable = false;
        self.serve_stream(target.host, target.connection, ends_when_unreachable, out, work);
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn get_screen(
        &self,
        who: Authorized<Operate>,
        request: GetScreenRequest,
    ) -> Result<GetScreenResponse, ApiError> {
        let target = self.target(&who, &request.runner, None, Stage::Started).await?;
        let header = v1::ScreenStream { runner: target.runner, epoch: Some(target.epoch) };
        match request_once(&target.route, target.host, who.actor(), stream_header::Request::Screen(header))
            .await?
        {
            host_stream_reply::Reply::Screen(screen) => Ok(screen),
            _ => Err(RelayError::UnexpectedReply.into()),
        }
    }

    pub(crate) async fn send_input(
        &self,
        who: Authorized<Operate>,
        request: SendInputRequest,
    ) -> Result<SendInputResponse, ApiError> {
        self.send_input_as(who, request, "send").await
    }

    /// Sends input to a runner. `how` describes the action in the audit log.
    pub(super) async fn send_input_as(
        &self,
        who: Authorized<Operate>,
        request: SendInputRequest,
        how: &str,
    ) -> Result<SendInputResponse, ApiError> {
        check_input_size(&request)?;
        let target = self.target(&who, &request.runner, None, Stage::Started).await?;
        // Empty input only queries how many bytes have arrived, so it is not audited.
        let audit = TerminalAudit::new(
            self,
            who.actor(),
            target.runner.parse().ok().filter(|_| !request.data.is_empty()),
        );
        let header = v1::InputStream {
            runner: target.runner,
            epoch: Some(target.epoch),
            data: request.data,
            steal: request.steal,
            viewer: who.actor().to_string(),
            request_id: request.request_id,
        };
        let (sender, receiver) =
            target.route.open(target.host, who.actor(), stream_header::Request::Input(header)).await?;
        // Record the input before the host replies, since the caller may disconnect without waiting.
        audit.record(how);
        sender.finish();
        match receiver.single_reply().await? {
            host_stream_reply::Reply::Input(response) => Ok(response),
            _ => Err(RelayError::UnexpectedReply.into()),
        }
    }
}

/// Refuses to attach to an earlier start of a session if that start's host is down. The client should then follow the session to its new
/// host instead of waiting for the old output. Returns whether the runner has a session.
fn check_session_not_moved(state: &State, open: &AttachOpen) -> Result<bool, Rejected> {
    let runner =
        query::resolve_runner(state, &open.runner).ok().filter(|runner| runner.spec.session.is_some());
    let start = runner
        .and_then(|runner| runner.earlier.iter().find(|start| Some(id::epoch(start.epoch)) == open.epoch));
    match start.and_then(|start| state.host(start.host)).filter(|host| host.state != HostState::Ready) {
        Some(host) => Err(Rejected::new(
            Code::RunnerEnded,
            format!("the session has left host {}", host.name),
            "attach again",
        )),
        None => Ok(runner.is_some()),
    }
}

fn check_input_size(request: &SendInputRequest) -> Result<(), Rejected> {
    if request.data.len() <= INPUT_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the input is {} bytes long; the limit is {INPUT_BYTES_MAX}", request.data.len());
    Err(Rejected::bad_argument("data", message, "send it in several pieces"))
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
async fn first_open(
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
    /// The host knows the runner, even if it has delayed the start.
    Placed,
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
    async fn target(
        &self,
        who: &Authorized<Operate>,
        runner: &str,
        epoch: Option<v1::Epoch>,
        required: Stage,
    ) -> Result<Target, ApiError> {
        self.confirm_read().await?;
        let epoch = epoch.map(id::epoch_of);
        let mut applied = self.raft.applied();
        let waiting = async {
            loop {
                applied.mark_unchanged();
                match self.raft.read(|state| check_stage(who.runner(state, runner)?, epoch, required))? {
                    Readiness::Ready { runner, epoch, host } => return Ok((runner, epoch, host)),
                    Readiness::NotYet => {}
                }
                if applied.changed().await.is_err() {
                    return Err(ApiError::Internal("the node stops".to_owned()));
                }
            }
        };
        let found = tokio::time::timeout(START_TIMEOUT, waiting).await;
        let (runner, epoch, host) = found.map_err(|_| self.not_started(runner))??;
        let (route, connection) = self.route_to(host).ok_or_else(|| self.disconnected(host))?;
        Ok(Target { runner, epoch: id::epoch(epoch), host, connection, route })
    }

    /// The route to a host, and the number of the host's current connection. `None` if the host is not connected.
    fn route_to(&self, host: HostId) -> Option<(HostRoute, u64)> {
        self.raft.read(|state| HostRoute::for_host(state.host(host)?, self.node, &self.hub, &self.channels))
    }

    /// Runs `work` for as long as the host keeps the connection on which the stream was opened. When that changes, the client gets an
    /// error and can open the stream again. With `ends_when_unreachable`, the stream also ends as soon as the host counts as unreachable.
    /// That is for sessions, which may then continue on another host.
    fn serve_stream<T: Send + 'static>(
        &self,
        host: HostId,
        connection: u64,
        ends_when_unreachable: bool,
        out: mpsc::Sender<Result<T, ApiError>>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let (raft, error_sender) = (self.raft.clone(), out.clone());
        let is_current = move |state: &State| {
            state.host(host).is_some_and(|row| {
                row.connection == connection && (!ends_when_unreachable || row.state == HostState::Ready)
            })
        };
        self.spawn_stream_task(TaskKind::Relay, out, async move {
            let connection_changed = async {
                while raft.read(is_current) {
                    tokio::time::sleep(CONNECTION_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                () = work => {}
                () = connection_changed => {
                    let message = "the host does not answer, or has reconnected since".to_owned();
                    error_sender.send(Err(ApiError::HostUnavailable { message })).await.ok();
                }
            }
        });
    }

    /// Builds the error for a runner that has not started within [`START_TIMEOUT`].
    fn not_started(&self, runner: &str) -> ApiError {
        self.raft.read(|state| match query::resolve_runner(state, runner) {
            Ok(record) if record.state == RunnerState::Pending => {
                queued(record, &explain::summary(record, state, id::now())).into()
            }
            Ok(_) => ApiError::Deadline(format!("runner {runner} did not start in time")),
            Err(rejected) => rejected.into(),
        })
    }

    fn disconnected(&self, host: HostId) -> ApiError {
        let name = self.raft.read(|state| state.host(host).map(|host| host.name.to_string()));
        let name = name.unwrap_or_else(|| host.to_string());
        ApiError::HostUnavailable { message: format!("host {name} is not connected to any node") }
    }
}

/// Finds the start of the runner that a call refers to, if it has reached the stage `required`. Without `epoch` that is the latest start.
fn check_stage(record: &RunnerRecord, epoch: Option<Epoch>, required: Stage) -> Result<Readiness, ApiError> {
    let id = record.id.to_string();
    // `retry.last` is the previous start, and `earlier` lists the starts that have ended.
    let last_start = record.retry.as_ref().and_then(|retry| retry.last.as_ref());
    if let Some(start) = record.earlier.iter().chain(last_start).find(|start| Some(start.epoch) == epoch) {
        return Ok(Readiness::Ready { runner: id, epoch: start.epoch, host: start.host });
    }
    // Wait until the host has confirmed the start. Otherwise the stream could arrive before the start request, and the host would not
    // know the runner.
    let is_start_unconfirmed =
        record.state == RunnerState::Starting && record.reason.is_empty() && record.lost.is_none();
    if is_start_unconfirmed && (epoch.is_none() || epoch == record.epoch) {
        return Ok(Readiness::NotYet);
    }
    if let (Some(epoch), Some(host)) = (epoch, record.host)
        && record.epoch.is_some_and(|current| current >= epoch)
    {
        return Ok(Readiness::Ready { runner: id, epoch, host });
    }
    // While the runner waits to be restarted, read the output of its last start.
    if let (Stage::Placed, RunnerState::Pending, Some(last)) = (required, record.state, last_start) {
        return Ok(Readiness::Ready { runner: id, epoch: last.epoch, host: last.host });
    }
    let has_reached_stage = match record.state {
        RunnerState::Pending => return pending(record),
        RunnerState::Starting => required == Stage::Placed,
        _ => true,
    };
    match (has_reached_stage, record.epoch, record.host) {
        (true, Some(epoch), Some(host)) => {
            Ok(Readiness::Ready { runner: record.id.to_string(), epoch, host })
        }
        (true, ..) => Err(never_started(record).into()),
        (false, ..) => Ok(Readiness::NotYet),
    }
}

/// Decides whether to wait for a pending runner. One that has a reason to be queued, such as a quota, may wait for hours, so the caller
/// gets an error. One without a reason was just launched, and will be placed in a moment.
fn pending(record: &RunnerRecord) -> Result<Readiness, ApiError> {
    if record.reason.is_empty() { Ok(Readiness::NotYet) } else { Err(queued(record, &record.reason).into()) }
}

fn queued(record: &RunnerRecord, why: &str) -> Rejected {
    let message = format!("runner {} ({}) is queued: {why}", record.name, record.id);
    Rejected::new(Code::NoTerminal, message, format!("see `stratavore explain {}`", record.id))
}

fn never_started(record: &RunnerRecord) -> Rejected {
    let message = format!("runner {} ({}) ended without ever being started", record.name, record.id);
    Rejected::new(Code::RunnerEnded, message, format!("start it with `stratavore restart {}`", record.id))
}

/// Extracts the expected kind of reply from a host. Any other kind is an error.
fn expected<T>(
    reply: Result<host_stream_reply::Reply, RelayError>,
    kind: impl FnOnce(host_stream_reply::Reply) -> Option<T>,
) -> Result<T, ApiError> {
    let expected = reply.and_then(|reply| kind(reply).ok_or(RelayError::UnexpectedReply));
    Ok(expected?)
}

fn attach_reply(reply: Result<host_stream_reply::Reply, RelayError>) -> Result<AttachResponse, ApiError> {
    expected(reply, |reply| match reply {
        host_stream_reply::Reply::Attach(response) => Some(response),
        _ => None,
    })
}

fn logs_reply(reply: Result<host_stream_reply::Reply, RelayError>) -> Result<ReadLogsResponse, ApiError> {
    expected(reply, |reply| match reply {
        host_stream_reply::Reply::Logs(response) => Some(response),
        _ => None,
    })
}

impl From<RelayError> for ApiError {
    fn from(error: RelayError) -> Self {
        let message = error.to_string();
        let RelayError::Refused { code, .. } = error else { return Self::HostUnavailable { message } };
        let (reason, advice) = match code.as_str() {
            "not_found" => (Code::RunnerNotFound, "look at `stratavore describe` for its state"),
            "driver_taken" => (Code::DriverTaken, "watch with --observe, or take over with --steal"),
            "ended" => (Code::RunnerEnded, "read its output with `stratavore logs`"),
            "not_allowed" => (Code::NotAllowed, "log in as a user who has not been removed"),
            "too_many" => (Code::TooMany, "close some `logs -f`, attaches or forwards to that host"),
            "session" => (Code::HostRefused, "look at `stratavore sessions show`"),
            "no_terminal" => (Code::NoTerminal, "read its output with `stratavore logs`"),
            _ => return Self::HostUnavailable { message },
        };
        Rejected::new(reason, message, advice).into()
    }
}

//! `TerminalService`: resolves the runner, finds its host's connection, and lets the bytes pass. Each message that
//! crosses is forwarded as it is; a slow viewer holds back only its own stream.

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
use crate::api::{Answers, Api, STREAM_QUEUE};
use crate::convert::{explain, id, runner, session};
use crate::link::relay::{self, RelayError};
use crate::peer::terminal::HostRoute;
use crate::server::tasks::TaskKind;

/// A client that attaches sends its request immediately.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// For a host to take over a session that has just been placed.
const SESSION_START_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a call waits for a runner that is about to start: placement and start take milliseconds.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// How soon a stream notices that its host has reconnected.
const MOVE_LOOK: Duration = Duration::from_millis(500);

/// Bytes typed in one call.
const INPUT_BYTES_MAX: usize = 64 * 1024;

/// Where a runner's terminal is.
struct Target {
    runner: String,
    epoch: v1::Epoch,
    host: HostId,
    /// The host's connection number when this was looked up (P14).
    connection: u64,
    way: HostRoute,
}

impl Api {
    pub(crate) async fn attach(
        &self,
        who: Authorized<Operate>,
        mut requests: impl Stream<Item = AttachRequest> + Send + Unpin + 'static,
    ) -> Result<Answers<AttachResponse>, ApiError> {
        let open = first_open(&mut requests).await?;
        let of_session = self.raft.read(|state| check_not_left(state, &open))?;
        let target = self.target(&who, &open.runner, open.epoch, Wait::Started).await?;
        let audit = TerminalAudit::new(self, who.actor(), target.runner.parse().ok());
        let how = if open.steal { "steal" } else { "attach" };
        let viewer = who.actor().to_string();
        let header =
            v1::AttachStream { runner: target.runner, epoch: Some(target.epoch), open: Some(open), viewer };
        let opened =
            target.way.open(target.host, who.actor(), stream_header::Request::Attach(header)).await?;
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        let show = move |reply| attached(reply).inspect(|response| audit.watch(response, how));
        let work = relay::relay_both_ways(requests, opened, out.clone(), show);
        self.serve_viewer(target.host, target.connection, of_session, out, work);
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn tunnel(
        &self,
        who: Authorized<Operate>,
        mut requests: impl Stream<Item = v1::TunnelRequest> + Send + Unpin + 'static,
    ) -> Result<Answers<AttachResponse>, ApiError> {
        use v1::tunnel_request::Message;
        let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, requests.next()).await.ok().flatten();
        let Some(Message::Open(open)) = first.and_then(|first| first.message) else {
            return Err(
                Rejected::bad_argument("open", "the first message of a tunnel must be `open`", "").into()
            );
        };
        self.confirmed().await?;
        let id = session::id_of(&open.session_id)?;
        self.raft.read(|state| who.require(state, state.session(id).map(|row| &row.project)))?;
        // A new runner is shown as running a moment before its host has taken the session over.
        let is_starting = |state: &State| {
            let runner = state.session(id).filter(|row| row.joint.is_none()).and_then(|row| row.runner);
            runner.and_then(|id| state.runner(id)).is_some_and(|runner| runner.state.is_placed())
        };
        let mut applied = self.raft.applied();
        let started = async { while self.raft.read(is_starting) && applied.changed().await.is_ok() {} };
        tokio::time::timeout(SESSION_START_TIMEOUT, started).await.ok();
        let runs = matches!(open.purpose, Some(v1::tunnel_open::Purpose::Exec(_)));
        let found = self.raft.read(|state| {
            let row = state.session(id).filter(|row| !row.deleted)?;
            let env = runs.then(|| runner::environment(state, who.actor(), &row.project, &row.spec));
            let secrets = stratavore_model::secret::variables(state, who.actor(), &row.project).into_keys();
            Some((row.joint?.host, row.runner, env.unwrap_or_default(), secrets.collect()))
        });
        let (host, runner, env, secrets) = found.ok_or_else(|| {
            Rejected::new(Code::RunnerEnded, "the session is on no host", format!("stratavore resume {id}"))
        })?;
        let (way, connection) = self.way_to(host).ok_or_else(|| self.disconnected(host))?;
        let person = who.actor().to_string();
        let header =
            stream_header::Request::Tunnel(v1::TunnelStream { open: Some(open), env, secrets, person });
        let opened = way.open(host, who.actor(), header).await?;
        if runs {
            TerminalAudit::new(self, who.actor(), runner).record("exec");
        }
        let typed = requests.map_while(|request| match request.message? {
            Message::Input(input) => Some(input),
            Message::Open(_) => None,
        });
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        self.serve_viewer(
            host,
            connection,
            true,
            out.clone(),
            relay::relay_both_ways(typed, opened, out, attached),
        );
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn read_logs(
        &self,
        who: Authorized<Operate>,
        read: ReadLogsRequest,
    ) -> Result<Answers<ReadLogsResponse>, ApiError> {
        let wait = if read.follow { Wait::Started } else { Wait::Placed };
        let target = self.target(&who, &read.runner, read.epoch, wait).await?;
        let header = v1::LogStream { runner: target.runner, epoch: Some(target.epoch), read: Some(read) };
        let opened = target.way.open(target.host, who.actor(), stream_header::Request::Logs(header)).await?;
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        let work = relay::relay_both_ways(tokio_stream::empty(), opened, out.clone(), logged);
        self.serve_viewer(target.host, target.connection, false, out, work);
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn get_screen(
        &self,
        who: Authorized<Operate>,
        request: GetScreenRequest,
    ) -> Result<GetScreenResponse, ApiError> {
        let target = self.target(&who, &request.runner, None, Wait::Started).await?;
        let header = v1::ScreenStream { runner: target.runner, epoch: Some(target.epoch) };
        match ask(&target.way, target.host, who.actor(), stream_header::Request::Screen(header)).await? {
            host_stream_reply::Reply::Screen(screen) => Ok(screen),
            _ => Err(RelayError::Confused.into()),
        }
    }

    pub(crate) async fn send_input(
        &self,
        who: Authorized<Operate>,
        request: SendInputRequest,
    ) -> Result<SendInputResponse, ApiError> {
        self.send_input_as(who, request, "send").await
    }

    /// `how` is for the audit log.
    pub(super) async fn send_input_as(
        &self,
        who: Authorized<Operate>,
        request: SendInputRequest,
        how: &str,
    ) -> Result<SendInputResponse, ApiError> {
        bounded_input(&request)?;
        let target = self.target(&who, &request.runner, None, Wait::Started).await?;
        // Empty input only asks how much has arrived.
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
        let (up, down) =
            target.way.open(target.host, who.actor(), stream_header::Request::Input(header)).await?;
        // Recorded before the answer, since a caller need not wait for that.
        audit.record(how);
        up.finish();
        match down.one().await? {
            host_stream_reply::Reply::Input(response) => Ok(response),
            _ => Err(RelayError::Confused.into()),
        }
    }
}

/// A viewer of a session whose host died follows the session, and does not wait for that host's last output. Returns whether the runner
/// has a session.
fn check_not_left(state: &State, open: &AttachOpen) -> Result<bool, Rejected> {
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

fn bounded_input(request: &SendInputRequest) -> Result<(), Rejected> {
    if request.data.len() <= INPUT_BYTES_MAX {
        return Ok(());
    }
    let message = format!("{} bytes of input, at most {INPUT_BYTES_MAX} are possible", request.data.len());
    Err(Rejected::bad_argument("data", message, "send it in several pieces"))
}

async fn ask(
    way: &HostRoute,
    host: HostId,
    caller: &Actor,
    request: stream_header::Request,
) -> Result<host_stream_reply::Reply, ApiError> {
    let (up, down) = way.open(host, caller, request).await?;
    up.finish();
    Ok(down.one().await?)
}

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

/// How far a runner must be before a call proceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// Known to its host, even if the start is held there.
    Placed,
    /// Started there, or ended.
    Started,
}

/// The state of the wait at one check.
enum WaitState {
    Ready { runner: String, epoch: Epoch, host: HostId },
    NotYet,
}

impl Api {
    /// The runner's host and connection, waiting for a start that is in progress.
    async fn target(
        &self,
        who: &Authorized<Operate>,
        runner: &str,
        epoch: Option<v1::Epoch>,
        wait: Wait,
    ) -> Result<Target, ApiError> {
        self.confirmed().await?;
        let epoch = epoch.map(id::epoch_of);
        let mut applied = self.raft.applied();
        let waiting = async {
            loop {
                applied.mark_unchanged();
                match self.raft.read(|state| look(who.runner(state, runner)?, epoch, wait))? {
                    WaitState::Ready { runner, epoch, host } => return Ok((runner, epoch, host)),
                    WaitState::NotYet => {}
                }
                if applied.changed().await.is_err() {
                    return Err(ApiError::Internal("the node stops".to_owned()));
                }
            }
        };
        let found = tokio::time::timeout(START_TIMEOUT, waiting).await;
        let (runner, epoch, host) = found.map_err(|_| self.not_started(runner))??;
        let (way, connection) = self.way_to(host).ok_or_else(|| self.disconnected(host))?;
        Ok(Target { runner, epoch: id::epoch(epoch), host, connection, way })
    }

    fn way_to(&self, host: HostId) -> Option<(HostRoute, u64)> {
        self.raft.read(|state| HostRoute::to(state.host(host)?, self.node, &self.hub, &self.channels))
    }

    /// Serves a stream for as long as the host has the connection that it was opened on. The reader then resumes over the next
    /// connection. A session can continue in other ways, so its streams end as soon as the host counts as unresponsive.
    fn serve_viewer<T: Send + 'static>(
        &self,
        host: HostId,
        connection: u64,
        of_session: bool,
        out: mpsc::Sender<Result<T, ApiError>>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let (raft, told) = (self.raft.clone(), out.clone());
        let is_current = move |state: &State| {
            state
                .host(host)
                .is_some_and(|h| h.connection == connection && (!of_session || h.state == HostState::Ready))
        };
        self.fill(TaskKind::Relay, out, async move {
            let moved = async {
                while raft.read(is_current) {
                    tokio::time::sleep(MOVE_LOOK).await;
                }
            };
            tokio::select! {
                () = work => {}
                () = moved => {
                    let message = "the host does not answer, or has reconnected since".to_owned();
                    told.send(Err(ApiError::HostUnavailable { message })).await.ok();
                }
            }
        });
    }

    /// Why a runner has not started in all that time.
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

fn look(record: &RunnerRecord, epoch: Option<Epoch>, wait: Wait) -> Result<WaitState, ApiError> {
    let id = record.id.to_string();
    let before = record.retry.as_ref().and_then(|retry| retry.last.as_ref());
    if let Some(start) = record.earlier.iter().chain(before).find(|start| Some(start.epoch) == epoch) {
        return Ok(WaitState::Ready { runner: id, epoch: start.epoch, host: start.host });
    }
    // The stream could overtake the start request, and the host would know no such runner.
    let is_on_its_way =
        record.state == RunnerState::Starting && record.reason.is_empty() && record.lost.is_none();
    if is_on_its_way && (epoch.is_none() || epoch == record.epoch) {
        return Ok(WaitState::NotYet);
    }
    if let (Some(epoch), Some(host)) = (epoch, record.host)
        && record.epoch.is_some_and(|current| current >= epoch)
    {
        return Ok(WaitState::Ready { runner: id, epoch, host });
    }
    // While the runner backs off, the output to read is that of its last start.
    if let (Wait::Placed, RunnerState::Pending, Some(last)) = (wait, record.state, before) {
        return Ok(WaitState::Ready { runner: id, epoch: last.epoch, host: last.host });
    }
    let started = match record.state {
        RunnerState::Pending => return pending(record),
        RunnerState::Starting => wait == Wait::Placed,
        _ => true,
    };
    match (started, record.epoch, record.host) {
        (true, Some(epoch), Some(host)) => {
            Ok(WaitState::Ready { runner: record.id.to_string(), epoch, host })
        }
        (true, ..) => Err(never_started(record).into()),
        (false, ..) => Ok(WaitState::NotYet),
    }
}

/// A runner that waits for quota may wait for hours: the caller is told. One that was just launched is placed in a
/// moment.
fn pending(record: &RunnerRecord) -> Result<WaitState, ApiError> {
    if record.reason.is_empty() { Ok(WaitState::NotYet) } else { Err(queued(record, &record.reason).into()) }
}

fn queued(record: &RunnerRecord, why: &str) -> Rejected {
    let message = format!("runner {} ({}) is queued: {why}", record.name, record.id);
    Rejected::new(Code::NoTerminal, message, format!("see `stratavore explain {}`", record.id))
}

fn never_started(record: &RunnerRecord) -> Rejected {
    let message = format!("runner {} ({}) ended without ever being started", record.name, record.id);
    Rejected::new(Code::RunnerEnded, message, format!("start it with `stratavore restart {}`", record.id))
}

/// A reply of the kind that was asked for.
fn expected<T>(
    reply: Result<host_stream_reply::Reply, RelayError>,
    kind: impl FnOnce(host_stream_reply::Reply) -> Option<T>,
) -> Result<T, ApiError> {
    let expected = reply.and_then(|reply| kind(reply).ok_or(RelayError::Confused));
    Ok(expected?)
}

fn attached(reply: Result<host_stream_reply::Reply, RelayError>) -> Result<AttachResponse, ApiError> {
    expected(reply, |reply| match reply {
        host_stream_reply::Reply::Attach(response) => Some(response),
        _ => None,
    })
}

fn logged(reply: Result<host_stream_reply::Reply, RelayError>) -> Result<ReadLogsResponse, ApiError> {
    expected(reply, |reply| match reply {
        host_stream_reply::Reply::Logs(response) => Some(response),
        _ => None,
    })
}

impl From<RelayError> for ApiError {
    fn from(error: RelayError) -> Self {
        let message = error.to_string();
        let RelayError::Refused { code, .. } = error else { return Self::HostUnavailable { message } };
        let (reason, next) = match code.as_str() {
            "not_found" => (Code::RunnerNotFound, "look at `stratavore describe` for its state"),
            "driver_taken" => (Code::DriverTaken, "watch with --observe, or take over with --steal"),
            "ended" => (Code::RunnerEnded, "read its output with `stratavore logs`"),
            "not_allowed" => (Code::NotAllowed, "ask for a user that is not removed"),
            "too_many" => (Code::TooMany, "close some `logs -f`, attaches or forwards to that host"),
            "session" => (Code::HostRefused, "look at `stratavore sessions show`"),
            "no_terminal" => (Code::NoTerminal, "read its output with `stratavore logs`"),
            _ => return Self::HostUnavailable { message },
        };
        Rejected::new(reason, message, next).into()
    }
}

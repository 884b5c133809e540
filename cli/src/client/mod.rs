//! [`Client`] is the command line's gRPC connection to the cluster. It connects at the first call, and switches to another node
//! when one fails. Reads, mutations and streams are each retried by their own rules, which are in [`retry`].

mod clock;
mod dial;
mod recording_stream;
mod release_check;
mod retry;
mod route;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::error::Error as _;
use std::time::{Duration, Instant};

use hyper_util::rt::TokioIo;
use rustls::pki_types::CertificateDer;
use stratavore_certs::tls::{self, Refusal as TlsRefusal};
use stratavore_proto::release::NEWEST_CLUSTER_VERSION;
use stratavore_proto::v1::audit_service_client::AuditServiceClient;
use stratavore_proto::v1::budget_service_client::BudgetServiceClient;
use stratavore_proto::v1::cluster_service_client::ClusterServiceClient;
use stratavore_proto::v1::event_service_client::EventServiceClient;
use stratavore_proto::v1::forge_service_client::ForgeServiceClient;
use stratavore_proto::v1::history_service_client::HistoryServiceClient;
use stratavore_proto::v1::host_service_client::HostServiceClient;
use stratavore_proto::v1::inbox_service_client::InboxServiceClient;
use stratavore_proto::v1::notify_service_client::NotifyServiceClient;
use stratavore_proto::v1::page_service_client::PageServiceClient;
use stratavore_proto::v1::pool_service_client::PoolServiceClient;
use stratavore_proto::v1::profile_service_client::ProfileServiceClient;
use stratavore_proto::v1::project_service_client::ProjectServiceClient;
use stratavore_proto::v1::runner_service_client::RunnerServiceClient;
use stratavore_proto::v1::schedule_service_client::ScheduleServiceClient;
use stratavore_proto::v1::secret_service_client::SecretServiceClient;
use stratavore_proto::v1::session_service_client::SessionServiceClient;
use stratavore_proto::v1::setup_service_client::SetupServiceClient;
use stratavore_proto::v1::task_service_client::TaskServiceClient;
use stratavore_proto::v1::terminal_service_client::TerminalServiceClient;
use stratavore_proto::v1::token_service_client::TokenServiceClient;
use stratavore_proto::v1::user_service_client::UserServiceClient;
use stratavore_proto::v1::workflow_service_client::WorkflowServiceClient;
use tokio::sync::OnceCell;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status, Streaming};
use uuid::Uuid;

pub(crate) use dial::{DialError, Dialer};
use recording_stream::{CloseReason, RecordingStream};
pub(crate) use release_check::{Unsupported, is_unsupported_host};
pub(crate) use retry::READ_TIMEOUT;
use retry::{Call, Decision, FailedAttempt, Retry};
pub(crate) use route::{Route, runner_access};

use crate::errors::{Exit, Failure, Result};
use crate::view;

/// The largest response that is accepted. The status of a cluster with 20,000 hosts is under 10 MiB.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The HTTP/2 flow-control window of a stream. It is large enough not to slow down terminal output. It also limits how much data
/// can queue up for a client that has stopped reading.
const WINDOW_BYTES: u32 = 1024 * 1024;

/// The largest HTTP/2 frame. A full message of terminal output fits into one frame of this size; with the default size it would
/// take five frames.
const FRAME_BYTES: u32 = 128 * 1024;

/// How long to wait for an unresponsive node when there are other nodes to try.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

/// The interval between HTTP/2 pings.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The connection is dropped if a ping is not answered within this time.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Lets a node tell which release calls it.
const USER_AGENT: &str = concat!("stratavore/", env!("CARGO_PKG_VERSION"));

/// Why a call failed after all its attempts.
enum CallError {
    Failed(Failure),
    /// The node refused the request because the time in its request id (a UUIDv7) is too far from the cluster's. No earlier
    /// attempt can have taken effect, so it is safe to repeat the call with a new id.
    ClockSkew {
        /// The cluster's time, in Unix milliseconds.
        cluster_ms: u64,
        /// What to report if the call is not repeated.
        failure: Failure,
    },
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Failed(failure) | CallError::ClockSkew { failure, .. } => failure,
        }
    }
}

/// A connection to the cluster, through any of its nodes.
#[derive(Debug)]
pub(crate) struct Client {
    /// Where calls go. They normally go directly to the nodes. Inside a runner, they can go through the host agent.
    route: Route,
    /// The current connection, if there is one.
    channel: RefCell<Option<Channel>>,
    /// Why the node rejected the current connection, if it did. With TLS 1.3 the client learns this only after the handshake.
    close_reason: RefCell<CloseReason>,
    /// The index of the endpoint that the next connection attempt tries first.
    first_endpoint: Cell<usize>,
    /// The user's `--timeout`.
    timeout: Option<Duration>,
    /// Whether each attempt is logged on stderr.
    debug: bool,
    is_patient: Cell<bool>,
    /// The advice that is shown to the user when no node replies.
    unreachable_advice: &'static str,
    /// The CA certificate that the most recently connected node presented.
    current_ca: RefCell<Option<CertificateDer<'static>>>,
    /// The addresses of the cluster's nodes, as the latest response has named them.
    node_addresses: RefCell<Vec<String>>,
    /// Set once the cluster is known to be new enough, or need not be. That holds for all its nodes, since none can be older
    /// than the cluster's version.
    is_release_accepted: OnceCell<()>,
    is_unfinalized: Cell<bool>,
}

impl Client {
    /// Creates a client without connecting. `timeout` is the user's `--timeout`.
    pub(crate) fn new(route: impl Into<Route>, timeout: Option<Duration>, debug: bool) -> Self {
        Self {
            route: route.into(),
            channel: RefCell::new(None),
            close_reason: RefCell::default(),
            first_endpoint: Cell::new(0),
            timeout,
            debug,
            is_patient: Cell::new(false),
            unreachable_advice: "",
            current_ca: RefCell::new(None),
            node_addresses: RefCell::default(),
            is_release_accepted: OnceCell::new(),
            is_unfinalized: Cell::new(false),
        }
    }

    /// Whether the first call has found that some nodes may still run the previous release.
    pub(crate) fn is_unfinalized(&self) -> bool {
        self.is_unfinalized.get()
    }

    /// Skips the check of the cluster's release. It is for the commands with which a person sees and upgrades an old cluster.
    pub(crate) fn accept_any_release(&self) {
        self.is_release_accepted.set(()).ok();
    }

    /// Returns the CA certificate that the most recently connected node presented, or `None` if there is none yet.
    pub(crate) fn current_ca(&self) -> Option<CertificateDer<'static>> {
        self.current_ca.borrow().clone()
    }

    pub(crate) fn node_addresses(&self) -> Vec<String> {
        self.node_addresses.borrow().clone()
    }

    /// Sets the advice that is shown to the user when no node replies.
    pub(crate) fn with_unreachable_advice(self, advice: &'static str) -> Self {
        Self { unreachable_advice: advice, ..self }
    }

    /// Makes a read-only call, and retries it while the nodes are temporarily unavailable. `operation` completes the error
    /// message "cannot …".
    ///
    /// # Errors
    /// Fails when the cluster refuses the call, when no node replies (exit code 7), or when the time runs out (exit code 8).
    pub(crate) async fn read<T>(
        &self,
        operation: &str,
        call: impl AsyncFn(Channel) -> Reply<T>,
    ) -> Result<T> {
        self.call_and_convert_error(Retry::new(Call::Read, operation, self.timeout), call).await
    }

    /// Like [`Self::read`], but gives up after `limit`, or after the user's `--timeout` if that is shorter.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::read`].
    pub(crate) async fn read_within<T>(
        &self,
        limit: Duration,
        operation: &str,
        call: impl AsyncFn(Channel) -> Reply<T>,
    ) -> Result<T> {
        let limit = self.timeout.map_or(limit, |timeout| timeout.min(limit));
        self.call_and_convert_error(Retry::new(Call::Read, operation, Some(limit)), call).await
    }

    /// Makes a call that changes the cluster's state. Every attempt passes the same request id to `call`, so the change takes
    /// effect only once.
    ///
    /// If `request_id` is `None`, an id is generated that contains this machine's time. If the cluster refuses that time, the
    /// call is repeated with an id that contains the cluster's time. An id that the caller supplied is never replaced.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::read`].
    pub(crate) async fn mutate<T>(
        &self,
        operation: &str,
        request_id: Option<Uuid>,
        call: impl AsyncFn(Channel, String) -> Reply<T>,
    ) -> Result<T> {
        let id_from_caller = request_id.is_some();
        match self.mutate_with_id(operation, request_id.unwrap_or_else(Uuid::now_v7), &call).await {
            Err(CallError::ClockSkew { cluster_ms, .. }) if !id_from_caller => {
                clock::warn_of_skew(cluster_ms);
                Ok(self.mutate_with_id(operation, clock::request_id_at(cluster_ms), &call).await?)
            }
            result => Ok(result?),
        }
    }

    /// From now on a node gets all the time of a call, for those in which it waits for a server outside the cluster.
    pub(crate) fn be_patient(&self) {
        self.is_patient.set(true);
    }

    /// Makes a call that is safe to repeat, with the patience of [`Self::mutate`].
    pub(crate) async fn insist<T>(
        &self,
        operation: &str,
        call: impl AsyncFn(Channel) -> Reply<T>,
    ) -> Result<T> {
        let retry = Retry::new(Call::Mutation { request_id: String::new() }, operation, self.timeout);
        Ok(self.call_with_retries(retry, call).await?)
    }

    async fn mutate_with_id<T>(
        &self,
        operation: &str,
        request_id: Uuid,
        call: &impl AsyncFn(Channel, String) -> Reply<T>,
    ) -> std::result::Result<T, CallError> {
        let request_id = request_id.to_string();
        self.log_debug(&format!("request id {request_id}"));
        let retry = Retry::new(Call::Mutation { request_id: request_id.clone() }, operation, self.timeout);
        self.call_with_retries(retry, async |channel| call(channel, request_id.clone()).await).await
    }

    /// Opens a response stream. Set `resumed` when reopening a lost stream; the client then keeps retrying for longer. The caller
    /// handles errors that occur after the stream is open.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::read`].
    pub(crate) async fn open_stream<T>(
        &self,
        operation: &str,
        resumed: bool,
        call: impl AsyncFn(Channel) -> Reply<Streaming<T>>,
    ) -> Result<Streaming<T>> {
        let call_kind = if resumed { Call::Resume } else { Call::Read };
        self.call_and_convert_error(Retry::new(call_kind, operation, self.timeout), call).await
    }

    /// Makes a single attempt. First it connects and checks the cluster's release, if that is still to do.
    pub(crate) async fn attempt_once<T>(
        &self,
        call: impl AsyncFn(Channel) -> Reply<T>,
    ) -> std::result::Result<T, AttemptError> {
        let channel = self.channel().await?;
        self.is_release_accepted.get_or_try_init(|| Box::pin(self.check_release(channel.clone()))).await?;
        match call(channel).await {
            Ok(response) => {
                self.note_node_addresses(response.metadata());
                Ok(response.into_inner())
            }
            Err(status) => Err(self.classify_error(status)),
        }
    }

    async fn check_release(&self, channel: Channel) -> std::result::Result<(), AttemptError> {
        match release_check::ask(channel).await {
            Ok(None) => Ok(()),
            Ok(Some(status)) => {
                self.is_unfinalized.set(status.cluster_version < NEWEST_CLUSTER_VERSION);
                Unsupported::find(&status).map_or(Ok(()), |found| Err(AttemptError::Fatal(found.into())))
            }
            Err(status) => Err(self.classify_error(status)),
        }
    }

    fn note_node_addresses(&self, headers: &tonic::metadata::MetadataMap) {
        if let Some(list) = headers.get(stratavore_proto::NODES_HEADER).and_then(|list| list.to_str().ok()) {
            self.node_addresses.replace(list.split(',').map(Into::into).collect());
        }
    }

    /// Returns the index of the endpoint that is tried first, so that a caller can open a separate connection to that node.
    pub(crate) fn first_endpoint(&self) -> usize {
        self.first_endpoint.get()
    }

    /// Classifies the error status of a call or stream. Drops the connection if it is broken, or if another node should be tried.
    pub(crate) fn classify_error(&self, status: Status) -> AttemptError {
        if is_from_node(&status) {
            // This node is unavailable, but another node might not be.
            if self.route.has_other_endpoints() && status.code() == tonic::Code::Unavailable {
                self.disconnect();
            }
            return AttemptError::Refused(status);
        }
        self.disconnect();
        match self.close_reason.borrow().refusal().filter(is_permanent) {
            Some(refusal) => AttemptError::Fatal(identity_rejected_failure(&refusal)),
            None => AttemptError::Broken(cause_of(&status)),
        }
    }

    /// Drops the connection; the next call dials again, beginning with the next endpoint.
    pub(crate) fn disconnect(&self) {
        if self.channel.borrow_mut().take().is_some() {
            self.first_endpoint.set(self.first_endpoint.get().wrapping_add(1));
        }
    }

    async fn call_and_convert_error<T>(
        &self,
        retry: Retry,
        call: impl AsyncFn(Channel) -> Reply<T>,
    ) -> Result<T> {
        Ok(self.call_with_retries(retry, call).await?)
    }

    async fn call_with_retries<T>(
        &self,
        mut retry: Retry,
        call: impl AsyncFn(Channel) -> Reply<T>,
    ) -> std::result::Result<T, CallError> {
        retry = retry.with_unreachable_advice(self.unreachable_advice);
        let began = Instant::now();
        loop {
            let time_left = retry.timeout().saturating_sub(began.elapsed());
            let failed_attempt =
                match tokio::time::timeout(self.attempt_timeout(time_left), self.attempt_once(&call)).await {
                    Ok(Ok(reply)) => return Ok(reply),
                    Ok(Err(AttemptError::Fatal(failure))) => return Err(CallError::Failed(failure)),
                    Ok(Err(AttemptError::Refused(status))) => FailedAttempt::Refused(status),
                    Ok(Err(AttemptError::Broken(cause))) => FailedAttempt::Broken(cause),
                    Ok(Err(AttemptError::Unreached(cause))) => FailedAttempt::Unreached(cause),
                    Err(_) => {
                        self.disconnect();
                        FailedAttempt::TimedOut
                    }
                };
            self.log_debug(&format!("{failed_attempt:?}"));
            match retry.decide_after(failed_attempt, began.elapsed()) {
                Decision::Fail(failure) => return Err(CallError::Failed(failure)),
                Decision::RetryWithNewId { cluster_ms, refusal } => {
                    return Err(CallError::ClockSkew { cluster_ms, failure: refusal });
                }
                Decision::RetryAfter(pause) => tokio::time::sleep(pause).await,
            }
        }
    }

    /// The time limit of one attempt, when `time_left` remains for the whole call.
    fn attempt_timeout(&self, time_left: Duration) -> Duration {
        if self.route.has_other_endpoints() && !self.is_patient.get() {
            time_left.min(ATTEMPT_TIMEOUT)
        } else {
            time_left
        }
    }

    /// Returns the current connection, and connects first if there is none.
    async fn channel(&self) -> std::result::Result<Channel, AttemptError> {
        if let Some(channel) = self.channel.borrow().as_ref() {
            return Ok(channel.clone());
        }
        let dialer = match &self.route {
            Route::Nodes(dialer) => dialer,
            Route::HostAgent(access) => {
                let stream = route::connect_to_host_agent(access).await;
                let stream =
                    stream.map_err(|error| AttemptError::Unreached(format!("this host's agent: {error}")))?;
                return Box::pin(self.start_http2(stream)).await;
            }
        };
        let began = Instant::now();
        let stream = dialer.dial(self.first_endpoint.get()).await.map_err(classify_dial_error)?;
        self.log_debug(&format!("connected in {:?}", began.elapsed()));
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        self.current_ca.replace(tls::ca_of_chain(chain).map(|ca| ca.clone().into_owned()));
        // If the node rejects the connection later, `RecordingStream` stores the reason in this shared cell.
        let close_reason = CloseReason::default();
        self.close_reason.replace(close_reason.clone());
        Box::pin(self.start_http2(RecordingStream::new(stream, close_reason))).await
    }

    async fn start_http2(
        &self,
        stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
    ) -> std::result::Result<Channel, AttemptError> {
        let mut stream = Some(TokioIo::new(stream));
        // The connector can hand out `stream` only once, so tonic cannot reconnect. When the connection is lost, `Client` drops the
        // channel and makes a new one.
        let connector = tower::service_fn(move |_| {
            let stream = stream.take().ok_or_else(|| std::io::Error::from(std::io::ErrorKind::NotConnected));
            async move { stream }
        });
        let channel = Endpoint::from_static("http://stratavore")
            .user_agent(USER_AGENT)
            .map_err(|error| AttemptError::Unreached(error.to_string()))?
            .initial_stream_window_size(WINDOW_BYTES)
            // A preview's paused downloads must not stall the other calls.
            .initial_connection_window_size(16 * WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .connect_with_connector(connector)
            .await
            .map_err(|error| AttemptError::Unreached(error.to_string()))?;
        *self.channel.borrow_mut() = Some(channel.clone());
        Ok(channel)
    }

    fn log_debug(&self, text: &str) {
        if self.debug {
            view::print_message(&format!("debug: {}", crate::filter::one_line(text)));
        }
    }
}

/// The return type of the generated gRPC client methods.
pub(crate) type Reply<T> = std::result::Result<Response<T>, Status>;

/// How a single attempt failed.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// The node replied with an error.
    Refused(Status),
    /// No node could be reached; nothing was sent.
    Unreached(String),
    /// The connection was lost.
    Broken(String),
    /// No attempt will ever succeed.
    Fatal(Failure),
}

fn classify_dial_error(error: DialError) -> AttemptError {
    let permanent_failure = error.attempts.iter().find_map(|(endpoint, error)| {
        TlsRefusal::find(error).filter(is_permanent).map(|refusal| untrusted_node_failure(endpoint, &refusal))
    });
    match permanent_failure {
        Some(failure) => AttemptError::Fatal(failure),
        None => AttemptError::Unreached(error.to_string()),
    }
}

/// Whether a TLS refusal is permanent. Two kinds are retried instead. A node that does not know our key might just not have
/// replicated it yet, and an unclassified error might be temporary.
fn is_permanent(refusal: &TlsRefusal) -> bool {
    !matches!(refusal, TlsRefusal::UnknownKey | TlsRefusal::Other(_))
}

fn untrusted_node_failure(endpoint: &str, refusal: &TlsRefusal) -> Failure {
    Failure::new(Exit::Permission, format!("cannot talk to the cluster at {endpoint}"))
        .cause(refusal.to_string())
        .advise(
            "check your saved logins with `stratavore context list`, or ask for a token \
            (`stratavore token create --role user`) and run `stratavore login`",
        )
}

/// The failure for a node that closed an established connection because it does not accept our certificate. A *context* is a
/// saved login to a cluster, and includes that certificate.
fn identity_rejected_failure(refusal: &TlsRefusal) -> Failure {
    // An alert of TLS does not tell the two apart.
    let cause = match refusal {
        TlsRefusal::Revoked => "this key was removed from the cluster, or its person is suspended".into(),
        other => other.to_string(),
    };
    Failure::new(Exit::Permission, "the cluster does not accept this context's identity").cause(cause).advise(
        "with single sign-on, run `stratavore login URL`, whose page says why; otherwise ask for a new token \
        (`stratavore token create --role user`) and run `stratavore login`",
    )
}

/// Whether a node sent this status. tonic also creates statuses locally, from transport errors, but only those have a `source()`.
pub(crate) fn is_from_node(status: &Status) -> bool {
    status.source().is_none()
}

/// Returns the text of the innermost source error, which is the most informative one.
pub(crate) fn cause_of(status: &Status) -> String {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = status.source();
    let mut text = status.message().to_owned();
    while let Some(error) = cause {
        text = error.to_string();
        cause = error.source();
    }
    text
}

/// Defines a constructor for each gRPC service client, with [`RESPONSE_BYTES_MAX`] as its size limit.
macro_rules! services {
    ($($name:ident: $client:ident),* $(,)?) => {
        $(
            #[doc = concat!("Creates a [`", stringify!($client), "`].")]
            pub(crate) fn $name(channel: Channel) -> $client<Channel> {
                $client::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
            }
        )*
    };
}

services! {
    projects: ProjectServiceClient,
    runners: RunnerServiceClient,
    setups: SetupServiceClient,
    tasks: TaskServiceClient,
    terminal: TerminalServiceClient,
    hosts: HostServiceClient,
    pools: PoolServiceClient,
    cluster: ClusterServiceClient,
    events: EventServiceClient,
    tokens: TokenServiceClient,
    users: UserServiceClient,
    forges: ForgeServiceClient,
    workflows: WorkflowServiceClient,
    profiles: ProfileServiceClient,
    schedules: ScheduleServiceClient,
    notify: NotifyServiceClient,
    history: HistoryServiceClient,
    audit: AuditServiceClient,
    sessions: SessionServiceClient,
    secrets: SecretServiceClient,
    budgets: BudgetServiceClient,
    inbox: InboxServiceClient,
    page: PageServiceClient,
}

//! Calls the gateway on behalf of coding-agent sessions. This module also defines the error type of all session operations.

use std::sync::Arc;
use std::time::Duration;

use stratavore_journal::progress::Unit;
use stratavore_journal::{Remote, RemoteError, names};
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{HostAnswer, HostCall, StoreRequest, StoreResponse};
use stratavore_settings::backoff::Backoff;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::entrypoint::StatusWriter;

const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// Why a session operation failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The operation might succeed if it is tried again later.
    #[error("{0}")]
    Transient(String),
    #[error("the session was deleted")]
    Deleted,
    /// The runner has ended.
    #[error("the runner has ended")]
    RunnerEnded,
    #[error("{0}")]
    Failed(String),
    /// An error of the store, in which the nodes keep the data of sessions.
    #[error(transparent)]
    Store(#[from] RemoteError),
    /// An error with a checkpoint.
    #[error(transparent)]
    Checkpoint(#[from] stratavore_checkpoint::Error),
    #[error(transparent)]
    Settings(#[from] stratavore_settings::project::InvalidSettings),
    #[error("the session's files on the host cannot be used: {0}")]
    Files(#[from] std::io::Error),
    #[error("a record of the session cannot be read or written: {0}")]
    Json(#[from] serde_json::Error),
}

impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        if let Error::Files(error) = error { error } else { Self::other(error.to_string()) }
    }
}

/// Makes calls on behalf of one session and epoch. For calls that concern the whole host, `session` is the empty string.
#[derive(Debug, Clone)]
pub(super) struct GatewayClient {
    /// The connection to the gateway, if there is one.
    connection_watch: watch::Receiver<Option<quinn::Connection>>,
    pub(super) session: String,
    /// Identifies the start by two numbers, packed into one: the cluster's incarnation, and the index of the Raft log entry
    /// that assigned the runner to this host.
    epoch: u64,
    /// Cancelling it makes all calls fail with [`Error::RunnerEnded`].
    pub(super) cancellation: CancellationToken,
    /// Reports progress to the user who is waiting for the session to start.
    pub(super) status_writer: Arc<StatusWriter>,
}

impl GatewayClient {
    pub(super) fn new(
        connection_watch: watch::Receiver<Option<quinn::Connection>>,
        session: &str,
        epoch: u64,
    ) -> Self {
        Self {
            connection_watch,
            session: session.into(),
            epoch,
            cancellation: CancellationToken::new(),
            status_writer: Arc::default(),
        }
    }

    /// Retries the call until a node has accepted or refused it.
    pub(super) async fn call_with_retry(&self, call: Call) -> Result<HostAnswer, Error> {
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        loop {
            match self.call_once(call.clone()).await {
                Err(Error::Transient(reason)) => self.status_writer.report_wait(&reason),
                outcome => return outcome,
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }

    /// Makes one attempt, as soon as there is a connection.
    pub(super) async fn call_once(&self, call: Call) -> Result<HostAnswer, Error> {
        self.call_for_stream(call).await.map(|(answer, _)| answer)
    }

    /// Like [`Self::call_once`], and also returns the stream, on which further answers follow.
    pub(super) async fn call_for_stream(&self, call: Call) -> Result<(HostAnswer, Answers), Error> {
        let call = HostCall {
            session: self.session.clone(),
            // The message carries the incarnation and the log index separately.
            epoch: Some(names::unpack_epoch(self.epoch)),
            // Nodes of release 0.6.0 read this.
            reads_value: true,
            call: Some(call),
        };
        let answer = self
            .cancellation
            .run_until_cancelled(Box::pin(self.exchange(&call)))
            .await
            .ok_or(Error::RunnerEnded)?;
        let (mut answer, rest) = answer.ok_or_else(|| Error::Transient("no node answers".into()))?;
        let Some(error) = answer.error.take() else { return Ok((answer, rest)) };
        Err(match error.code.as_str() {
            // On the wire, "passing" means transient.
            "passing" => Error::Transient(error.message),
            "deleted" => Error::Deleted,
            _ => Error::Failed(error.message),
        })
    }

    /// Waits for a connection, sends the call and reads the answer. Returns `None` if any of that fails.
    async fn exchange(&self, call: &HostCall) -> Option<(HostAnswer, Answers)> {
        let mut connection_watch = self.connection_watch.clone();
        let is_open = |current: &Option<quinn::Connection>| {
            current.as_ref().is_some_and(|connection| connection.close_reason().is_none())
        };
        let connection = connection_watch.wait_for(is_open).await.ok()?.clone()?;
        let (mut send, recv) = connection.open_bi().await.ok()?;
        frame::write(&mut send, call).await.ok()?;
        send.finish().ok()?;
        let mut answers = FrameReader::new(recv);
        Some((answers.next().await.ok()??, answers))
    }
}

type Answers = FrameReader<quinn::RecvStream>;

/// Lets the crate `stratavore_journal`, which uploads and downloads session data, reach the store through the gateway.
impl Remote for GatewayClient {
    type Error = Error;

    async fn call(&self, request: StoreRequest) -> Result<StoreResponse, Error> {
        Ok(self.call_with_retry(Call::Store(request)).await?.store.unwrap_or_default())
    }

    /// Reports that `done` of `total` bytes have been transferred.
    fn report_progress(&self, done: u64, total: u64) {
        self.status_writer.report_progress("transfer", Unit::Bytes, done, total);
    }
}

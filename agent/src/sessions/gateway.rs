//! Calls to whichever node the agent is connected to.

use std::sync::Arc;
use std::time::Duration;

use stratavore_journal::progress::Unit;
use stratavore_journal::{Remote, RemoteError, names};
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{HostAnswer, HostCall, StoreRequest, StoreResponse};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::entrypoint::StatusWriter;

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Why a session operation failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Transient: clears without intervention.
    #[error("{0}")]
    Passing(String),
    #[error("the session was deleted")]
    Deleted,
    #[error("the runner has ended")]
    Abandoned,
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Store(#[from] RemoteError),
    #[error(transparent)]
    Tree(#[from] stratavore_checkpoint::Error),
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

/// Makes calls on behalf of one session run.
#[derive(Debug, Clone)]
pub(super) struct Gateway {
    link: watch::Receiver<Option<quinn::Connection>>,
    session: String,
    epoch: u64,
    /// Ends the calls.
    pub(super) abandon: CancellationToken,
    /// Reports progress to the user who waits for the start.
    pub(super) status_writer: Arc<StatusWriter>,
}

impl Gateway {
    pub(super) fn new(link: watch::Receiver<Option<quinn::Connection>>, session: &str, epoch: u64) -> Self {
        Self {
            link,
            session: session.into(),
            epoch,
            abandon: CancellationToken::new(),
            status_writer: Arc::default(),
        }
    }

    /// Retries the call until a node has accepted or refused it.
    pub(super) async fn ask(&self, call: Call) -> Result<HostAnswer, Error> {
        let mut pause = PAUSE_MIN;
        loop {
            match self.once(call.clone()).await {
                Err(Error::Passing(why)) => self.status_writer.waits(&why),
                settled => return settled,
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// One attempt, as soon as there is a connection.
    pub(super) async fn once(&self, call: Call) -> Result<HostAnswer, Error> {
        let call = HostCall {
            session: self.session.clone(),
            epoch: Some(names::epoch(self.epoch)),
            call: Some(call),
        };
        let answer =
            self.abandon.run_until_cancelled(Box::pin(self.exchange(&call))).await.ok_or(Error::Abandoned)?;
        let mut answer = answer.ok_or_else(|| Error::Passing("no node answers".into()))?;
        let Some(error) = answer.error.take() else { return Ok(answer) };
        Err(match error.code.as_str() {
            "passing" => Error::Passing(error.message),
            "deleted" => Error::Deleted,
            _ => Error::Failed(error.message),
        })
    }

    async fn exchange(&self, call: &HostCall) -> Option<HostAnswer> {
        let mut link = self.link.clone();
        let is_open = |link: &Option<quinn::Connection>| {
            link.as_ref().is_some_and(|link| link.close_reason().is_none())
        };
        let connection = link.wait_for(is_open).await.ok()?.clone()?;
        let (mut send, recv) = connection.open_bi().await.ok()?;
        frame::write(&mut send, call).await.ok()?;
        send.finish().ok()?;
        FrameReader::new(recv).next().await.ok()?
    }
}

impl Remote for Gateway {
    type Error = Error;

    async fn call(&self, request: StoreRequest) -> Result<StoreResponse, Error> {
        Ok(self.ask(Call::Store(request)).await?.store.unwrap_or_default())
    }

    fn moved(&self, done: u64, total: u64) {
        self.status_writer.progress("transfer", Unit::Bytes, done, total);
    }
}

//! The gRPC stream of `stratavore attach`, which carries input to a runner and its output back. `ReconnectingStream` reopens the
//! stream whenever it breaks, through any node that responds.

use std::cell::RefCell;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use stratavore_proto::v1::{AttachOpen, AttachRequest, AttachResponse, attach_request, attach_response};
use stratavore_settings::backoff::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::client::{self, AttemptError, Client};
use crate::errors::{Failure, Result};

/// The capacity of the request queue. It is ample for keystrokes; a large paste has to wait for space.
const REQUEST_QUEUE_CAPACITY: usize = 64;

/// The first pause before a lost stream is reopened. The pause doubles after each failed attempt.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// The longest pause is short, because a user is waiting.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The time limit for one attempt to reopen the stream. After a timeout, another node is tried.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// An open stream: its responses, and the sender for its requests.
type Opened = (Box<Streaming<AttachResponse>>, mpsc::Sender<AttachRequest>);

enum State<'a> {
    Waiting {
        until: Instant,
    },
    Opening(LocalBoxFuture<'a, std::result::Result<Opened, AttemptError>>),
    Open {
        stream: Box<Streaming<AttachResponse>>,
        requests: mpsc::Sender<AttachRequest>,
        /// Whether the runner's host has sent its first message, `Ready`. Input is held back until then, because that message
        /// says how much input the host has already received.
        ready: bool,
    },
}

/// An attach stream that reconnects automatically.
pub(crate) struct ReconnectingStream<'a> {
    client: &'a Client,
    state: State<'a>,
    /// The pauses between attempts to reopen the stream.
    backoff: Backoff,
    lost_at: Option<Instant>,
    /// Set when the stream ends without reporting the runner's exit. It is cleared when the reopened stream delivers a message
    /// other than `Ready`. If the stream ends again while this is set, [`Self::next`] returns [`Event::End`].
    ended_early: bool,
}

impl std::fmt::Debug for ReconnectingStream<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReconnectingStream").field("lost_at", &self.lost_at).finish_non_exhaustive()
    }
}

/// A message from the stream, or a change of its state.
#[derive(Debug)]
pub(crate) enum Event {
    Message(AttachResponse),
    /// The stream broke, or an attempt to reopen it failed. The next attempt follows automatically.
    Lost,
    /// The node refused to open or to continue the stream, for example because the runner is gone, or because another user
    /// controls the runner's input.
    Refused(Status),
    /// The other side ended the stream without reporting the runner's exit, and did so again after the stream was reopened.
    End,
    Fatal(Failure),
}

impl<'a> ReconnectingStream<'a> {
    /// Opens the stream, and returns it together with its first message. Failed attempts are retried as for any read-only call.
    /// `operation` names this action in error messages.
    pub(crate) async fn open(
        client: &'a Client,
        operation: &str,
        open_request: AttachOpen,
    ) -> Result<(Self, AttachResponse)> {
        // The closure can return only the stream, so it passes the sender and the first message out through these cells.
        let sender = RefCell::new(None);
        let first = RefCell::new(None);
        let is_reopening = false;
        let stream = client
            .open_stream(operation, is_reopening, async |channel| {
                let (requests, stream) = open_stream(channel, open_request.clone()).await?;
                let mut stream = stream.into_inner();
                // A refusal by the host arrives as the first item of the stream. Read it here, so that it is retried or reported
                // like a refused call.
                let message = stream.message().await?.ok_or_else(ended_at_start_error)?;
                sender.replace(Some(requests));
                first.replace(Some(message));
                Ok(tonic::Response::new(stream))
            })
            .await?;
        let (Some(requests), Some(message)) = (sender.take(), first.take()) else {
            return Err(Failure::from_status(&ended_at_start_error(), operation));
        };
        let state = State::Open { stream: Box::new(stream), requests, ready: true };
        let backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        Ok((Self { client, state, backoff, lost_at: None, ended_early: false }, message))
    }

    /// The time at which the stream was lost, or `None` while the stream is up.
    pub(crate) fn lost_at(&self) -> Option<Instant> {
        self.lost_at
    }

    /// The sender for requests, while the stream is up.
    pub(crate) fn requests(&self) -> Option<&mpsc::Sender<AttachRequest>> {
        match &self.state {
            State::Open { requests, ready: true, .. } => Some(requests),
            _ => None,
        }
    }

    /// Drops the stream, to open a new one at once.
    pub(crate) fn reopen(&mut self) {
        self.state = State::Waiting { until: Instant::now() };
    }

    /// Returns the next event. If the stream is lost, this reopens it with `open_request`. Cancel-safe.
    pub(crate) async fn next(&mut self, open_request: &AttachOpen) -> Event {
        loop {
            let error = match &mut self.state {
                State::Waiting { until } => {
                    sleep_until(*until).await;
                    self.state = State::Opening(Box::pin(try_open(self.client, open_request.clone())));
                    continue;
                }
                State::Opening(opening) => match opening.await {
                    Ok((stream, requests)) => {
                        self.state = State::Open { stream, requests, ready: false };
                        continue;
                    }
                    Err(error) => error,
                },
                State::Open { stream, ready, .. } => match stream.message().await {
                    Ok(Some(message)) => {
                        *ready = true;
                        self.backoff.reset();
                        self.lost_at = None;
                        // Every message except `Ready` clears `ended_early`. `Ready` shows no progress, since every reopened
                        // stream begins with it.
                        self.ended_early &=
                            matches!(message.message, Some(attach_response::Message::Ready(_)));
                        return Event::Message(message);
                    }
                    Ok(None) if self.ended_early => return Event::End,
                    Ok(None) => {
                        // Reopen the stream once: the host may still have the remaining output and the exit status.
                        self.ended_early = true;
                        return self.schedule_reconnect();
                    }
                    Err(status) => self.client.classify_error(status),
                },
            };
            return match error {
                AttemptError::Fatal(failure) => Event::Fatal(failure),
                AttemptError::Refused(status) if !is_transient(&status) => Event::Refused(status),
                AttemptError::Refused(_) | AttemptError::Unreached(_) | AttemptError::Broken(_) => {
                    self.schedule_reconnect()
                }
            };
        }
    }

    fn schedule_reconnect(&mut self) -> Event {
        let now = Instant::now();
        self.lost_at.get_or_insert(now);
        self.state = State::Waiting { until: now + self.backoff.next_pause() };
        Event::Lost
    }
}

/// Whether the error is expected to go away once the node, the cluster's leader or the runner's host is reachable again.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

async fn try_open(client: &Client, open_request: AttachOpen) -> std::result::Result<Opened, AttemptError> {
    let requests = RefCell::new(None);
    let opening = client.attempt_once(async |channel| {
        let (sender, stream) = open_stream(channel, open_request.clone()).await?;
        requests.replace(Some(sender));
        Ok(stream)
    });
    let Ok(opened) = tokio::time::timeout(OPEN_TIMEOUT, opening).await else {
        client.disconnect();
        return Err(AttemptError::Broken("no answer".to_owned()));
    };
    let stream = opened?;
    let sender = requests.take().ok_or_else(|| AttemptError::Refused(ended_at_start_error()))?;
    Ok((Box::new(stream), sender))
}

async fn open_stream(
    channel: tonic::transport::Channel,
    open_request: AttachOpen,
) -> std::result::Result<(mpsc::Sender<AttachRequest>, tonic::Response<Streaming<AttachResponse>>), Status> {
    let (requests, receiver) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let first = AttachRequest { message: Some(attach_request::Message::Open(open_request)) };
    requests.try_send(first).map_err(|_| ended_at_start_error())?;
    let stream = client::terminal(channel).attach(ReceiverStream::new(receiver)).await?;
    Ok((requests, stream))
}

fn ended_at_start_error() -> Status {
    Status::unavailable("the node ended the stream before sending any message")
}

/// Completes when the request queue has space. It never completes if there is no stream.
pub(super) async fn wait_for_capacity(requests: Option<&mpsc::Sender<AttachRequest>>) {
    match requests {
        Some(requests) => {
            if requests.reserve().await.is_err() {
                // The stream has ended, which `ReconnectingStream::next` reports.
                std::future::pending::<()>().await;
            }
        }
        None => std::future::pending().await,
    }
}

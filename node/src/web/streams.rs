//! Serves streaming API calls over HTTP, as server-sent events or over a WebSocket. A stream ends when the caller is removed from
//! the cluster or loses a role, or when the caller's credential expires. Each stream has its own task, so this works even if the
//! caller is not reading. A *credential* is a client certificate, an API token, or the cookie of a device.
//!
//! Server-sent events go only to the client. A client that also needs to send data, such as keystrokes for a terminal, opens the
//! stream with the query parameter `channel=NAME` and posts its messages to the path `channels/NAME`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::response::{IntoResponse, Response};
use futures::{SinkExt, StreamExt, TryFutureExt};
use http::request::Parts;
use http::{StatusCode, header};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde_json::Value;
use stratavore_model::{EventId, Rejected, SpkiHash};
use stratavore_proto::v1::{SubscribeEventsRequest, SubscribeEventsResponse};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::access::{AuthMethod, Caller};
use super::call::{Call, EncodedResponses};
use super::reply::Problem;
use super::{BODY_BYTES_MAX, Web, json};
use crate::convert::id;
use crate::error::{ApiError, Kind};
use crate::identity::admission::ConnectionGuard;
use crate::tasks::TaskKind;

/// The interval between heartbeats. They keep proxies from closing the connection as idle, which typically happens after a
/// minute. They also let a client detect a proxy that buffers events, because the heartbeats then fail to arrive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// The most streams that one API token or device can have open. This is enough for a few dozen browser tabs.
const STREAMS_MAX: usize = 128;
/// The most client messages that are queued for the API call.
const INPUT_QUEUE_LEN: usize = 8;
/// A WebSocket whose peer has read nothing for this long is closed.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The time allowed for sending the final frame, which says why a stream was closed.
const FINAL_FRAME_TIMEOUT: Duration = Duration::from_secs(1);
/// The size of a WebSocket's read buffer. It is small because clients send only keystrokes. With the library's default of 128
/// KiB, this buffer would be most of the memory that the node uses for a connected web page.
const READ_BUFFER_BYTES: usize = 2048;

/// The RPC that streams cluster events.
const EVENTS_RPC: &str = "SubscribeEvents";
/// Passed to [`json::json_to_protobuf`], this makes it fill each empty `request_id` field of a message with a random id.
const NO_IDEMPOTENCY_KEY: &str = "";

/// What a stream sends to the client.
enum Frame {
    /// A response. In a stream of cluster events, `id` is the position from which a new stream can resume.
    Message {
        json: String,
        id: Option<EventId>,
    },
    /// A sign of life. In a stream of cluster events, the first heartbeat has the stream's starting position as its `id`.
    Heartbeat {
        id: Option<EventId>,
    },
    Failure(Problem),
    End,
}

impl Frame {
    /// Formats the frame as a server-sent event. The JSON contains no line ends, so its content cannot inject a further event.
    fn into_sse(self) -> String {
        let id_line = |id: Option<EventId>| id.map(|id| format!("id: {id}\n")).unwrap_or_default();
        match self {
            Self::Message { json, id } => format!("{}data: {json}\n\n", id_line(id)),
            Self::Heartbeat { id } => format!("{}event: heartbeat\ndata: {{}}\n\n", id_line(id)),
            Self::Failure(problem) => format!("event: failure\ndata: {}\n\n", problem.to_json()),
            Self::End => "event: end\ndata: {}\n\n".to_owned(),
        }
    }

    fn into_websocket_message(self) -> Message {
        Message::text(match self {
            Self::Message { json, .. } => format!(r#"{{"message":{json}}}"#),
            Self::Heartbeat { .. } => r#"{"heartbeat":{}}"#.to_owned(),
            Self::Failure(problem) => problem.to_json(),
            Self::End => r#"{"end":{}}"#.to_owned(),
        })
    }
}

/// The sending end of the queue that carries a client's messages to its API call.
#[derive(Clone)]
struct InputQueue {
    /// The protobuf type of the messages.
    descriptor: MessageDescriptor,
    sender: mpsc::Sender<Vec<u8>>,
}

/// The open streams of this node.
#[derive(Default)]
pub(super) struct Streams(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    /// The number of open streams of each caller, by the hash of the caller's credential.
    counts: BTreeMap<SpkiHash, usize>,
    /// The input queues of the streams that were opened with `channel=NAME`, by the hash of the caller's credential and `NAME`.
    /// Including the hash ensures that no caller can write to another caller's stream.
    channels: BTreeMap<(SpkiHash, String), InputQueue>,
}

impl Streams {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock()
    }

    /// Passes the messages in `body`, a JSON array, to the caller's stream that was opened with `channel=NAME`.
    pub(super) async fn post_to_channel(
        &self,
        caller: &Caller,
        name: &str,
        body: &[u8],
    ) -> Result<Response, Problem> {
        let not_found = || {
            Problem::new(
                Kind::NotFound,
                "channel_not_found",
                "this node has no such stream",
                "open the stream again",
            )
        };
        // `peer.spki` is the hash of the caller's credential.
        let input =
            self.lock().channels.get(&(caller.peer.spki, name.to_owned())).cloned().ok_or_else(not_found)?;
        let messages = json::parse::<Vec<Value>>(body)?
            .into_iter()
            .map(|value| json::json_to_protobuf(&input.descriptor, value, NO_IDEMPOTENCY_KEY));
        for message in messages.collect::<Result<Vec<_>, _>>()? {
            input.sender.send(message).await.map_err(|_| not_found())?;
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }
}

/// One open stream. Dropping it removes it from [`Streams`].
struct OpenStream {
    /// The state that all HTTP handlers of this node share.
    web: Web,
    caller: Caller,
    rpc: MethodDescriptor,
    /// Lets the node cancel the stream when the caller is removed or loses a role.
    registration: ConnectionGuard,
    /// Keeps the input queue open, since the call ends when the queue's last sender is dropped.
    _input: InputQueue,
    /// The name under which the client posts its input, if it gave one.
    channel: Option<String>,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let (mut registry, credential_hash) = (self.web.streams.lock(), self.caller.peer.spki);
        if let Some(count) = registry.counts.remove(&credential_hash).filter(|count| *count > 1) {
            registry.counts.insert(credential_hash, count - 1);
        }
        if let Some(name) = self.channel.take() {
            registry.channels.remove(&(credential_hash, name));
        }
    }
}

impl OpenStream {
    /// Adds a new stream to [`Streams`]. Fails if the caller has too many streams, or if the channel name is invalid or in use.
    fn register(
        web: &Web,
        caller: Caller,
        rpc: MethodDescriptor,
        input: InputQueue,
        channel: Option<String>,
    ) -> Result<Self, Problem> {
        let registration = web.register_call(&caller)?;
        let (mut registry, credential_hash) = (web.streams.lock(), caller.peer.spki);
        let count = registry.counts.get(&credential_hash).copied().unwrap_or(0);
        if count >= STREAMS_MAX && caller.auth_method != AuthMethod::Certificate {
            let message = format!("this token or device has {STREAMS_MAX} open streams at this node");
            return Err(Problem::new(
                Kind::ResourceExhausted,
                "too_many",
                message,
                "close some of those streams",
            ));
        }
        if let Some(name) = &channel {
            let is_valid =
                (16..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
            if !is_valid || registry.channels.contains_key(&(credential_hash, name.clone())) {
                let advice = "use 16 to 64 random letters and digits, new for each stream";
                return Err(Problem::bad_argument("channel", "this channel name cannot be used", advice));
            }
            registry.channels.insert((credential_hash, name.clone()), input.clone());
        }
        registry.counts.insert(credential_hash, count + 1);
        Ok(Self { web: web.clone(), caller, rpc, registration, _input: input, channel })
    }

    /// Starts the stream's task, and returns the frames that it produces. In a stream of cluster events, `start_id` is the event
    /// after which the stream starts. It is sent in the first heartbeat.
    fn start(self, replies: EncodedResponses, start_id: Option<EventId>) -> mpsc::Receiver<Frame> {
        let (frame_sender, frames) = mpsc::channel(1);
        let tasks = self.web.tasks.clone();
        tasks.spawn_infallible(TaskKind::Web, async move {
            let reason = tokio::select! {
                biased;
                () = frame_sender.closed() => return,
                reason = self.web.call_cancelled(&self.caller, &self.registration) => reason,
                // The node is shutting down.
                () = self.web.api.tasks.cancellation_token().cancelled() => Problem::interrupted(),
                () = self.forward_replies(replies, start_id, &frame_sender) => return,
            };
            timeout(FINAL_FRAME_TIMEOUT, frame_sender.send(Frame::Failure(reason))).await.ok();
        });
        frames
    }

    async fn forward_replies(
        &self,
        mut replies: EncodedResponses,
        mut start_id: Option<EventId>,
        frame_sender: &mpsc::Sender<Frame>,
    ) {
        let mut heartbeat =
            tokio::time::interval_at(tokio::time::Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut frame = Frame::Heartbeat { id: start_id.take() };
        loop {
            let is_last = matches!(frame, Frame::Failure(_) | Frame::End);
            if frame_sender.send(frame).await.is_err() || is_last {
                return;
            }
            frame = tokio::select! {
                _ = heartbeat.tick() => Frame::Heartbeat { id: None },
                reply = replies.next() => match reply {
                    Some(reply) => reply.and_then(|reply| self.to_frame(&reply)).unwrap_or_else(|error| Frame::Failure(error.into())),
                    None if self.web.api.tasks.cancellation_token().is_cancelled() => Frame::Failure(Problem::interrupted()),
                    None => Frame::End,
                },
            };
        }
    }

    /// Converts an encoded reply to JSON. If the reply holds cluster events, the frame gets the id of the last event.
    fn to_frame(&self, reply: &[u8]) -> Result<Frame, ApiError> {
        let response =
            (self.rpc.name() == EVENTS_RPC).then(|| SubscribeEventsResponse::decode(reply).ok()).flatten();
        let id = response.and_then(|response| response.events.last()?.id).map(id::event_id_from_proto);
        Ok(Frame::Message { json: json::protobuf_to_json(self.rpc.output(), reply)?, id })
    }
}

impl Web {
    /// Starts a streaming call, over a WebSocket if the request asks for one, and with server-sent events otherwise.
    /// `first_request` is the encoded request. If the RPC takes a stream of requests, it is the first of them.
    pub(super) async fn start_streaming_call(
        &self,
        mut parts: Parts,
        caller: Caller,
        rpc: MethodDescriptor,
        mut first_request: Vec<u8>,
    ) -> Result<Response, Problem> {
        let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await.ok();
        let start_id = if rpc.name() == EVENTS_RPC && upgrade.is_none() {
            self.set_event_start(&parts, &mut first_request)?
        } else {
            None
        };
        let (sender, later_requests) = mpsc::channel(INPUT_QUEUE_LEN);
        let input = InputQueue { descriptor: rpc.input(), sender };
        let channel = super::query_parameter(&parts, "channel").filter(|_| rpc.is_client_streaming());
        // This future resolves to the stream of replies, or to the error with which the call was refused.
        let replies_future = Call {
            api: self.api.clone(),
            peer: caller.peer.clone(),
            first: first_request,
            more: later_requests,
        }
        .start(&rpc);
        let stream = OpenStream::register(self, caller, rpc, input.clone(), channel)?;
        if let Some(upgrade) = upgrade {
            // Browsers do not tell a page why a WebSocket upgrade was refused. The upgrade is therefore accepted even if the call
            // is refused, and the error is sent as a frame.
            let frames = stream.start(replies_future.try_flatten_stream().boxed(), None);
            let upgrade = upgrade
                .read_buffer_size(READ_BUFFER_BYTES)
                .max_message_size(BODY_BYTES_MAX)
                .max_frame_size(BODY_BYTES_MAX);
            return Ok(upgrade.on_upgrade(move |socket| serve_websocket(socket, frames, input)));
        }
        let events = ReceiverStream::new(stream.start(replies_future.await?, start_id))
            .map(|frame| Ok::<_, Infallible>(frame.into_sse()));
        // `x-accel-buffering` tells nginx not to buffer the events.
        let headers = [(header::CONTENT_TYPE.as_str(), "text/event-stream"), ("x-accel-buffering", "no")];
        Ok((headers, Body::from_stream(events)).into_response())
    }

    /// Chooses the event after which a stream of cluster events starts, and writes its id into the `after` field of the encoded
    /// request. The header `Last-Event-ID` overrides an id that is already in that field. Returns the id, for the first heartbeat.
    /// With that id, the client can resume without a gap even if the stream breaks before the first event.
    fn set_event_start(&self, parts: &Parts, encoded: &mut Vec<u8>) -> Result<Option<EventId>, ApiError> {
        let mut request = SubscribeEventsRequest::decode(&encoded[..])
            .map_err(|error| ApiError::Internal(error.to_string()))?;
        let invalid_id = |_| {
            Rejected::bad_argument(
                "Last-Event-ID",
                "this is not an event id",
                "send the last `id` of the stream",
            )
        };
        let start_id = match super::header_text(parts, "last-event-id") {
            // `follow` asks to keep the stream open for future events. A client that names no start gets no past events.
            "" if request.follow && request.after.is_none() => self.api.raft.newest_event()?,
            "" => request.after.map(id::event_id_from_proto),
            last_event_id => Some(last_event_id.parse().map_err(invalid_id)?),
        };
        request.after = start_id.map(id::event_id_to_proto);
        *encoded = request.encode_to_vec();
        Ok(start_id)
    }
}

/// Forwards `frames` to the WebSocket, and the client's messages to the API call, until either side ends.
async fn serve_websocket(socket: WebSocket, mut frames: mpsc::Receiver<Frame>, input: InputQueue) {
    let (mut sink, mut source) = socket.split();
    let send_frames = async {
        while let Some(frame) = frames.recv().await {
            timeout(SEND_TIMEOUT, sink.send(frame.into_websocket_message())).await.ok()?.ok()?;
        }
        None
    };
    let receive_messages = async {
        while let Some(Ok(message)) = source.next().await {
            let Message::Text(text) = message else { continue };
            match json::parse(text.as_bytes())
                .and_then(|value| json::json_to_protobuf(&input.descriptor, value, NO_IDEMPOTENCY_KEY))
            {
                // A failed send is ignored, because a call that accepts no more input might still have final replies to deliver.
                Ok(encoded) => drop(input.sender.send(encoded).await),
                Err(problem) => return Some(problem),
            }
        }
        None
    };
    let input_problem: Option<Problem> = tokio::select! {
        problem = send_frames => problem,
        problem = receive_messages => problem,
    };
    drop(frames);
    let close = async {
        if let Some(problem) = input_problem {
            sink.send(Frame::Failure(problem).into_websocket_message()).await?;
        }
        sink.close().await?;
        // Closing with unread data would reset the connection, and lose the last frames.
        while let Some(Ok(_)) = source.next().await {}
        Ok::<_, axum::Error>(())
    };
    timeout(FINAL_FRAME_TIMEOUT, close).await.ok();
}

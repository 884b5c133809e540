//! Serves streaming API calls over HTTP, as server-sent events or over a WebSocket. Each stream has its own task. The task ends the stream
//! when the caller is removed, loses a role or has an expired token, even if the caller is not reading.
//!
//! Server-sent events go only to the client. A client that also needs to send, as to a terminal, opens the stream with `channel=NAME` and
//! posts its messages to `channels/NAME`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::response::{IntoResponse, Response};
use futures::{SinkExt, StreamExt, TryFutureExt};
use http::request::Parts;
use http::{StatusCode, header};
use prost::Message as _;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde_json::Value;
use stratavore_model::{EventId, Rejected, SpkiHash};
use stratavore_proto::v1::{SubscribeEventsRequest, SubscribeEventsResponse};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::access::{AuthMethod, Caller};
use super::call::{Call, Replies};
use super::reply::Problem;
use super::{BODY_BYTES_MAX, Web, json};
use crate::api::error::{ApiError, Kind};
use crate::convert::id;
use crate::identity::admission::ConnectionGuard;
use crate::server::tasks::TaskKind;

/// The interval of heartbeats. Proxies close connections that are idle for a minute, and a missing heartbeat shows a client that a proxy
/// buffers the events.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// The most streams that one API token or browser may have open, which is enough for some tens of tabs.
const STREAMS_MAX: usize = 128;
/// The most client messages that are queued for the API call.
const INPUT_QUEUE: usize = 8;
/// A WebSocket whose peer has read nothing for this long is closed.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The time allowed for sending the final frame, which says why a stream was closed.
const FINAL_FRAME_TIMEOUT: Duration = Duration::from_secs(1);
/// The WebSocket read buffer. Clients send only keystrokes, and the library's default of 128 KiB would be most of the memory that an open
/// page needs.
const READ_BUFFER_BYTES: usize = 2048;

const EVENTS_RPC: &str = "SubscribeEvents";

/// What a stream sends to the client.
enum Frame {
    /// A response. In a stream of cluster events, `id` is the position from which a new stream can resume.
    Message {
        json: String,
        id: Option<EventId>,
    },
    /// Only the first heartbeat can have an `id`, which is the position at which the stream starts.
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
            Self::Failure(problem) => format!("event: failure\ndata: {}\n\n", problem.text()),
            Self::End => "event: end\ndata: {}\n\n".to_owned(),
        }
    }

    fn into_websocket_message(self) -> Message {
        Message::text(match self {
            Self::Message { json, .. } => format!(r#"{{"message":{json}}}"#),
            Self::Heartbeat { .. } => r#"{"heartbeat":{}}"#.to_owned(),
            Self::Failure(problem) => problem.text(),
            Self::End => r#"{"end":{}}"#.to_owned(),
        })
    }
}

/// The queue for the messages that a client sends during a call, and their protobuf type.
#[derive(Clone)]
struct Input {
    descriptor: MessageDescriptor,
    sender: mpsc::Sender<Vec<u8>>,
}

/// The open streams of this node.
#[derive(Default)]
pub(super) struct Streams(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    /// The number of open streams of each caller, by the hash of the caller's key (`spki`).
    counts: BTreeMap<SpkiHash, usize>,
    /// The streams that receive input through `channels/NAME`. They are stored under the hash of the caller's key, so no caller can write
    /// to another's stream.
    channels: BTreeMap<(SpkiHash, String), Input>,
}

impl Streams {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes messages to the stream that was opened with `channel=NAME`.
    pub(super) async fn feed(&self, caller: &Caller, name: &str, body: &[u8]) -> Result<Response, Problem> {
        let not_found = || {
            Problem::new(Kind::NotFound, "channel_not_found", "this node has no such stream", "open it again")
        };
        let input =
            self.lock().channels.get(&(caller.peer.spki, name.to_owned())).cloned().ok_or_else(not_found)?;
        // The empty last argument of `encode` means that a message without a request id gets a random one.
        let messages = json::parse::<Vec<Value>>(body)?
            .into_iter()
            .map(|value| json::encode(&input.descriptor, value, ""));
        for message in messages.collect::<Result<Vec<_>, _>>()? {
            input.sender.send(message).await.map_err(|_| not_found())?;
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }
}

/// One open stream. Dropping it removes it from [`Streams`].
struct Stream {
    /// The state that all HTTP handlers of this node share.
    web: Web,
    caller: Caller,
    rpc: MethodDescriptor,
    /// Lets the node cancel the stream when the caller is removed or loses a role.
    registration: ConnectionGuard,
    /// Keeps the input queue open, since the call ends when the last sender is dropped.
    _input: Input,
    /// The name under which the client posts its input, if it gave one.
    channel: Option<String>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        let (mut registry, key) = (self.web.streams.lock(), self.caller.peer.spki);
        if let Some(count) = registry.counts.remove(&key).filter(|count| *count > 1) {
            registry.counts.insert(key, count - 1);
        }
        if let Some(name) = self.channel.take() {
            registry.channels.remove(&(key, name));
        }
    }
}

impl Stream {
    fn register(
        web: &Web,
        caller: Caller,
        rpc: MethodDescriptor,
        input: Input,
        channel: Option<String>,
    ) -> Result<Self, Problem> {
        let registration = web.register_call(&caller)?;
        let (mut registry, key) = (web.streams.lock(), caller.peer.spki);
        let count = registry.counts.get(&key).copied().unwrap_or(0);
        if count >= STREAMS_MAX && caller.through != AuthMethod::Certificate {
            let message = format!("this token or device has {STREAMS_MAX} open streams at this node");
            return Err(Problem::new(Kind::ResourceExhausted, "too_many", message, "close some"));
        }
        if let Some(name) = &channel {
            let is_valid =
                (16..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
            if !is_valid || registry.channels.contains_key(&(key, name.clone())) {
                let next = "use 16 to 64 random letters and digits, new for each stream";
                return Err(Problem::bad_argument("channel", "this channel name cannot be used", next));
            }
            registry.channels.insert((key, name.clone()), input.clone());
        }
        registry.counts.insert(key, count + 1);
        Ok(Self { web: web.clone(), caller, rpc, registration, _input: input, channel })
    }

    /// Starts the stream's task, and returns the frames that it produces. `start_id` goes into the first heartbeat.
    fn start(self, replies: Replies, start_id: Option<EventId>) -> mpsc::Receiver<Frame> {
        let (out, frames) = mpsc::channel(1);
        let tasks = self.web.tasks.clone();
        tasks.spawn_infallible(TaskKind::Web, async move {
            let why = tokio::select! {
                biased;
                () = out.closed() => return,
                why = self.web.call_cancelled(&self.caller, &self.registration) => why,
                () = self.web.api.tasks.token().cancelled() => Problem::interrupted(),
                () = self.forward_replies(replies, start_id, &out) => return,
            };
            timeout(FINAL_FRAME_TIMEOUT, out.send(Frame::Failure(why))).await.ok();
        });
        frames
    }

    async fn forward_replies(
        &self,
        mut replies: Replies,
        mut start_id: Option<EventId>,
        out: &mpsc::Sender<Frame>,
    ) {
        let mut heartbeat = tokio::time::interval_at(tokio::time::Instant::now() + HEARTBEAT, HEARTBEAT);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut frame = Frame::Heartbeat { id: start_id.take() };
        loop {
            let is_last = matches!(frame, Frame::Failure(_) | Frame::End);
            if out.send(frame).await.is_err() || is_last {
                return;
            }
            frame = tokio::select! {
                _ = heartbeat.tick() => Frame::Heartbeat { id: None },
                reply = replies.next() => match reply {
                    Some(reply) => reply.and_then(|reply| self.to_frame(&reply)).unwrap_or_else(|error| Frame::Failure(error.into())),
                    None if self.web.api.tasks.token().is_cancelled() => Frame::Failure(Problem::interrupted()),
                    None => Frame::End,
                },
            };
        }
    }

    fn to_frame(&self, reply: &[u8]) -> Result<Frame, ApiError> {
        let events =
            (self.rpc.name() == EVENTS_RPC).then(|| SubscribeEventsResponse::decode(reply).ok()).flatten();
        let id = events.and_then(|events| events.events.last()?.id).map(id::event_id_of);
        Ok(Frame::Message { json: json::to_text(self.rpc.output(), reply)?, id })
    }
}

impl Web {
    /// Starts a streaming call, over a WebSocket if the request asks for one, and with server-sent events otherwise. `first` is the
    /// encoded request, or the first message of a client stream.
    pub(super) async fn stream(
        &self,
        mut parts: Parts,
        caller: Caller,
        rpc: MethodDescriptor,
        mut first: Vec<u8>,
    ) -> Result<Response, Problem> {
        let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await.ok();
        let start_id = if rpc.name() == EVENTS_RPC && upgrade.is_none() {
            self.set_event_start(&parts, &mut first)?
        } else {
            None
        };
        let (sender, more) = mpsc::channel(INPUT_QUEUE);
        let input = Input { descriptor: rpc.input(), sender };
        let channel = super::parameter(&parts, "channel").filter(|_| rpc.is_client_streaming());
        // `opening` is a future that gives the call's replies, or its refusal.
        let opening = Call { api: self.api.clone(), peer: caller.peer.clone(), first, more }.start(&rpc);
        let stream = Stream::register(self, caller, rpc, input.clone(), channel)?;
        if let Some(upgrade) = upgrade {
            // Browsers do not show why an upgrade was refused, so the call's refusal comes as a frame.
            let frames = stream.start(opening.try_flatten_stream().boxed(), None);
            let upgrade = upgrade
                .read_buffer_size(READ_BUFFER_BYTES)
                .max_message_size(BODY_BYTES_MAX)
                .max_frame_size(BODY_BYTES_MAX);
            return Ok(upgrade.on_upgrade(move |socket| serve_websocket(socket, frames, input)));
        }
        let events = ReceiverStream::new(stream.start(opening.await?, start_id))
            .map(|frame| Ok::<_, Infallible>(frame.into_sse()));
        // `x-accel-buffering` tells nginx not to buffer the events.
        let headers = [(header::CONTENT_TYPE.as_str(), "text/event-stream"), ("x-accel-buffering", "no")];
        Ok((headers, Body::from_stream(events)).into_response())
    }

    /// Sets the start of an event subscription in the encoded request, from `Last-Event-ID` if the client sent it, and returns that
    /// start. The first heartbeat passes it to the client, so that a client misses nothing if the stream breaks before its first event.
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
            "" if request.follow && request.after.is_none() => self.api.raft.newest_event()?,
            "" => request.after.map(id::event_id_of),
            last => Some(last.parse().map_err(invalid_id)?),
        };
        request.after = start_id.map(id::event_id);
        *encoded = request.encode_to_vec();
        Ok(start_id)
    }
}

/// Forwards frames to a WebSocket and its messages to the call, until either side ends.
async fn serve_websocket(socket: WebSocket, mut frames: mpsc::Receiver<Frame>, input: Input) {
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
            match json::parse(text.as_bytes()).and_then(|value| json::encode(&input.descriptor, value, "")) {
                // A call that accepts no more input may still have final replies to send.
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

//! Streaming calls, as server-sent events or over a WebSocket. Each has a task that ends it when its caller is removed, loses a role or
//! expires, even if the caller is not reading.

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

use super::access::{Caller, Through};
use super::call::{Call, Replies};
use super::reply::Problem;
use super::{BODY_BYTES_MAX, Web, json};
use crate::api::error::{ApiError, Kind};
use crate::convert::id;
use crate::identity::admission::ConnectionPlace;
use crate::server::tasks::TaskKind;

/// Proxies close connections that are idle for a minute, and the heartbeat shows a client that events are not held back.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// Maximum streams per token or device: some tens of open pages.
const STREAMS_MAX: usize = 128;
/// Messages of a caller that wait for the host.
const UP_QUEUE: usize = 8;
/// A WebSocket whose peer has read nothing for this long is closed.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for sending the reason why a stream was cut.
const LAST_WORD: Duration = Duration::from_secs(1);
/// Clients send only keystrokes. The library's 128 KiB would be most of what an open page costs.
const READ_BUFFER_BYTES: usize = 2048;

const EVENTS: &str = "SubscribeEvents";

enum Frame {
    /// `id`: where a new stream would resume.
    Message {
        json: String,
        id: Option<EventId>,
    },
    Heartbeat {
        id: Option<EventId>,
    },
    Failure(Problem),
    End,
}

impl Frame {
    /// JSON has no line ends, so no text can begin an event of its own.
    fn event(self) -> String {
        let line = |id: Option<EventId>| id.map(|id| format!("id: {id}\n")).unwrap_or_default();
        match self {
            Self::Message { json, id } => format!("{}data: {json}\n\n", line(id)),
            Self::Heartbeat { id } => format!("{}event: heartbeat\ndata: {{}}\n\n", line(id)),
            Self::Failure(problem) => format!("event: failure\ndata: {}\n\n", problem.text()),
            Self::End => "event: end\ndata: {}\n\n".to_owned(),
        }
    }

    fn message(self) -> Message {
        Message::text(match self {
            Self::Message { json, .. } => format!(r#"{{"message":{json}}}"#),
            Self::Heartbeat { .. } => r#"{"heartbeat":{}}"#.to_owned(),
            Self::Failure(problem) => problem.text(),
            Self::End => r#"{"end":{}}"#.to_owned(),
        })
    }
}

/// Where a caller's further messages go.
#[derive(Clone)]
struct Up {
    shape: MessageDescriptor,
    sender: mpsc::Sender<Vec<u8>>,
}

/// The open streams of this node.
#[derive(Default)]
pub(super) struct Streams(Mutex<Open>);

#[derive(Default)]
struct Open {
    counts: BTreeMap<SpkiHash, usize>,
    /// The streams that are fed by plain requests. The caller's key is part of the name, so no caller can reach another's stream.
    channels: BTreeMap<(SpkiHash, String), Up>,
}

impl Streams {
    fn open(&self) -> MutexGuard<'_, Open> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes messages to the stream that was opened with `channel=NAME`.
    pub(super) async fn feed(&self, caller: &Caller, name: &str, body: &[u8]) -> Result<Response, Problem> {
        let gone = || {
            Problem::new(Kind::NotFound, "channel_not_found", "this node has no such stream", "open it again")
        };
        let up = self.open().channels.get(&(caller.peer.spki, name.to_owned())).cloned().ok_or_else(gone)?;
        let messages =
            json::parse::<Vec<Value>>(body)?.into_iter().map(|value| json::encode(&up.shape, value, ""));
        for message in messages.collect::<Result<Vec<_>, _>>()? {
            up.sender.send(message).await.map_err(|_| gone())?;
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }
}

/// One open stream; forgotten on drop.
struct Stream {
    web: Web,
    caller: Caller,
    rpc: MethodDescriptor,
    place: ConnectionPlace,
    /// Kept, since a call ends when its last sender is dropped.
    _up: Up,
    channel: Option<String>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        let (mut open, key) = (self.web.streams.open(), self.caller.peer.spki);
        if let Some(count) = open.counts.remove(&key).filter(|count| *count > 1) {
            open.counts.insert(key, count - 1);
        }
        if let Some(name) = self.channel.take() {
            open.channels.remove(&(key, name));
        }
    }
}

impl Stream {
    fn enter(
        web: &Web,
        caller: Caller,
        rpc: MethodDescriptor,
        up: Up,
        channel: Option<String>,
    ) -> Result<Self, Problem> {
        let place = web.enter(&caller)?;
        let (mut open, key) = (web.streams.open(), caller.peer.spki);
        let count = open.counts.get(&key).copied().unwrap_or(0);
        if count >= STREAMS_MAX && caller.through != Through::Certificate {
            let message = format!("this token or device has {STREAMS_MAX} open streams at this node");
            return Err(Problem::new(Kind::ResourceExhausted, "too_many", message, "close some"));
        }
        if let Some(name) = &channel {
            let is_fit =
                (16..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
            if !is_fit || open.channels.contains_key(&(key, name.clone())) {
                let next = "take 16 to 64 random letters and digits, new for each stream";
                return Err(Problem::bad("channel", "this name of a channel cannot be used", next));
            }
            open.channels.insert((key, name.clone()), up.clone());
        }
        open.counts.insert(key, count + 1);
        Ok(Self { web: web.clone(), caller, rpc, place, _up: up, channel })
    }

    /// Starts the task; returns the frames that it produces.
    fn start(self, replies: Replies, from: Option<EventId>) -> mpsc::Receiver<Frame> {
        let (out, frames) = mpsc::channel(1);
        let tasks = self.web.tasks.clone();
        tasks.spawn_infallible(TaskKind::Web, async move {
            let why = tokio::select! {
                biased;
                () = out.closed() => return,
                why = self.web.cut_off(&self.caller, &self.place) => why,
                () = self.web.api.tasks.token().cancelled() => Problem::interrupted(),
                () = self.pass_on(replies, from, &out) => return,
            };
            timeout(LAST_WORD, out.send(Frame::Failure(why))).await.ok();
        });
        frames
    }

    async fn pass_on(&self, mut replies: Replies, mut from: Option<EventId>, out: &mpsc::Sender<Frame>) {
        let mut heartbeat = tokio::time::interval_at(tokio::time::Instant::now() + HEARTBEAT, HEARTBEAT);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut frame = Frame::Heartbeat { id: from.take() };
        loop {
            let is_last = matches!(frame, Frame::Failure(_) | Frame::End);
            if out.send(frame).await.is_err() || is_last {
                return;
            }
            frame = tokio::select! {
                _ = heartbeat.tick() => Frame::Heartbeat { id: None },
                reply = replies.next() => match reply {
                    Some(reply) => reply.and_then(|reply| self.message(&reply)).unwrap_or_else(|error| Frame::Failure(error.into())),
                    None if self.web.api.tasks.token().is_cancelled() => Frame::Failure(Problem::interrupted()),
                    None => Frame::End,
                },
            };
        }
    }

    fn message(&self, reply: &[u8]) -> Result<Frame, ApiError> {
        let events =
            (self.rpc.name() == EVENTS).then(|| SubscribeEventsResponse::decode(reply).ok()).flatten();
        let id = events.and_then(|events| events.events.last()?.id).map(id::event_id_of);
        Ok(Frame::Message { json: json::text(self.rpc.output(), reply)?, id })
    }
}

impl Web {
    pub(super) async fn stream(
        &self,
        mut parts: Parts,
        caller: Caller,
        rpc: MethodDescriptor,
        mut first: Vec<u8>,
    ) -> Result<Response, Problem> {
        let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await.ok();
        let from =
            if rpc.name() == EVENTS && upgrade.is_none() { self.resume(&parts, &mut first)? } else { None };
        let (sender, more) = mpsc::channel(UP_QUEUE);
        let up = Up { shape: rpc.input(), sender };
        let channel = super::parameter(&parts, "channel").filter(|_| rpc.is_client_streaming());
        let opening = Call { api: self.api.clone(), peer: caller.peer.clone(), first, more }.start(&rpc);
        let stream = Stream::enter(self, caller, rpc, up.clone(), channel)?;
        if let Some(upgrade) = upgrade {
            // Browsers do not show why an upgrade was refused, so the call's refusal comes as a frame.
            let frames = stream.start(opening.try_flatten_stream().boxed(), None);
            let upgrade = upgrade
                .read_buffer_size(READ_BUFFER_BYTES)
                .max_message_size(BODY_BYTES_MAX)
                .max_frame_size(BODY_BYTES_MAX);
            return Ok(upgrade.on_upgrade(move |socket| converse(socket, frames, up)));
        }
        let events = ReceiverStream::new(stream.start(opening.await?, from))
            .map(|frame| Ok::<_, Infallible>(frame.event()));
        // The second asks nginx not to hold events back.
        let headers = [(header::CONTENT_TYPE.as_str(), "text/event-stream"), ("x-accel-buffering", "no")];
        Ok((headers, Body::from_stream(events)).into_response())
    }

    /// Resumes a subscription after `Last-Event-ID`. A subscription that begins now is told its position, so that it misses nothing if
    /// it breaks before its first event.
    fn resume(&self, parts: &Parts, encoded: &mut Vec<u8>) -> Result<Option<EventId>, ApiError> {
        let mut request = SubscribeEventsRequest::decode(&encoded[..])
            .map_err(|error| ApiError::Internal(error.to_string()))?;
        let wrong = |_| {
            Rejected::bad_argument(
                "Last-Event-ID",
                "this is no event's id",
                "send the last `id` of the stream",
            )
        };
        let from = match super::text(parts, "last-event-id") {
            "" if request.follow && request.after.is_none() => self.api.raft.newest_event()?,
            "" => request.after.map(id::event_id_of),
            last => Some(last.parse().map_err(wrong)?),
        };
        request.after = from.map(id::event_id);
        *encoded = request.encode_to_vec();
        Ok(from)
    }
}

async fn converse(socket: WebSocket, mut frames: mpsc::Receiver<Frame>, up: Up) {
    let (mut sink, mut source) = socket.split();
    let down = async {
        while let Some(frame) = frames.recv().await {
            timeout(SEND_TIMEOUT, sink.send(frame.message())).await.ok()?.ok()?;
        }
        None
    };
    let upwards = async {
        while let Some(Ok(message)) = source.next().await {
            let Message::Text(text) = message else { continue };
            match json::parse(text.as_bytes()).and_then(|value| json::encode(&up.shape, value, "")) {
                // A call that accepts no more input may still have final replies to send.
                Ok(encoded) => drop(up.sender.send(encoded).await),
                Err(problem) => return Some(problem),
            }
        }
        None
    };
    let refused: Option<Problem> = tokio::select! {
        ended = down => ended,
        ended = upwards => ended,
    };
    drop(frames);
    let farewell = async {
        if let Some(problem) = refused {
            sink.send(Frame::Failure(problem).message()).await?;
        }
        sink.close().await?;
        // Closing with unread data would reset the connection, and lose the last frames.
        while let Some(Ok(_)) = source.next().await {}
        Ok::<_, axum::Error>(())
    };
    timeout(LAST_WORD, farewell).await.ok();
}

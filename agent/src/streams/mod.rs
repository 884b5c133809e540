//! Serves the QUIC streams that the gateway opens to this host on behalf of users. The gateway opens one stream for each
//! request, and one for each *viewer*: a client that is attached to a runner's terminal. Most requests are passed on to the
//! runner's shim.
//!
//! The streams are independent of each other and of the control stream, which carries the host agent's own messages. A stream
//! with a slow receiver delays no other stream: QUIC's flow control applies to each stream, and the shim limits how much output
//! it queues.

mod attach;
mod ended;
mod project_file;
mod tunnel;

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use prost::Message;
use quinn::{RecvStream, SendStream};
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1;
use stratavore_proto::v1::host_stream_reply::Reply;
use stratavore_proto::v1::stream_header::Request;
use tokio::sync::{Semaphore, mpsc, watch};
use tracing::{debug, warn};

use crate::data_dir::ledger::read_unstarted_exit;
use crate::epoch::RunnerKey;
use crate::event_loop::registry::Registry;
use crate::runner::{self, Client, ClientError};
use crate::sessions::Sessions;

/// The most streams that are served at once on one connection.
pub(crate) const STREAMS_MAX: usize = 256;

/// The gateway sends the header when it opens a stream; a stream without one is dropped after this time.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// A [`Writer`] counts as full once this many bytes of replies are queued for its next write.
const WRITE_BATCH_BYTES: usize = 64 * 1024;

/// QUIC stream priorities for sending: the control stream comes before viewers, and viewers before logs.
pub(crate) const PRIORITY_CONTROL: i32 = 10;
const PRIORITY_ATTACH: i32 = 5;

/// Accepts streams until the connection ends.
pub(crate) async fn accept(connection: quinn::Connection, sessions: Arc<Sessions>) {
    let slots = Arc::new(Semaphore::new(STREAMS_MAX));
    while let Ok((send, recv)) = connection.accept_bi().await {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        let (sessions, open_count) = (Arc::clone(&sessions), STREAMS_MAX - slots.available_permits());
        tokio::spawn(async move {
            serve(send, recv, &sessions, open_count).await;
            drop(slot);
        });
    }
}

/// Returns the limit for this kind of request: it is refused if more streams than that are open, counting streams of all kinds.
///
/// Requests that only watch (following a log, or viewing a terminal without typing) have the lowest limits, so that some streams
/// always remain for one-time log reads, tunnels and interactive viewers. The limits for those three are below [`STREAMS_MAX`], so
/// that some streams remain for answering short requests and for sending refusals.
fn stream_limit(request: Option<&Request>) -> usize {
    match request {
        Some(Request::Logs(logs)) if logs.read.as_ref().is_some_and(|read| read.follow) => 192,
        Some(Request::Attach(attach)) if attach.open.as_ref().is_some_and(|open| open.observe) => 208,
        Some(Request::Logs(_) | Request::Tunnel(_)) => 224,
        Some(Request::Attach(_)) => 240,
        _ => STREAMS_MAX,
    }
}

async fn serve(send: SendStream, recv: RecvStream, sessions: &Arc<Sessions>, open_count: usize) {
    // The registry knows this host's runners and has the connections to their shims.
    let registry = &*sessions.registry;
    let mut reader = FrameReader::new(recv);
    let header = tokio::time::timeout(HEADER_TIMEOUT, reader.next::<v1::StreamHeader>()).await;
    let request = match header {
        Ok(Ok(Some(header))) => header.request,
        Ok(Ok(None)) => return,
        Ok(Err(error)) => return warn!(%error, "a stream from the gateway has no usable header"),
        Err(_) => return warn!("a stream from the gateway sent no header in time"),
    };
    let mut writer = Writer::new(send);
    let limit = stream_limit(request.as_ref());
    let served = match request {
        _ if open_count > limit => Err(StreamFailure::refused(
            "too_many",
            &format!("the host has {limit} streams open, which is the limit for this kind of request"),
        )),
        Some(Request::Attach(attach)) => attach::serve(attach, &mut writer, reader, registry).await,
        Some(Request::Logs(logs)) => serve_logs(logs, &mut writer, registry).await,
        Some(Request::Screen(screen)) => serve_screen(screen, &mut writer, registry).await,
        Some(Request::Input(input)) => serve_input(input, &mut writer, registry).await,
        // A tunnel lets a user work alongside a coding agent, for example to run a command in its directory or forward a port.
        Some(Request::Tunnel(open)) => Box::pin(tunnel::serve(open, &mut writer, reader, sessions)).await,
        // `Lend` asks this host to upload a project's directory, for a coding-agent session that starts on another host.
        Some(Request::Lend(stream)) => Box::pin(tunnel::lend_directory(stream, &mut writer, sessions)).await,
        Some(Request::Resend(stream)) => match Box::pin(sessions.resend(&stream.session)).await {
            Ok(()) => writer.write(Reply::Resent(true)).await,
            Err(error) => Err(error.into()),
        },
        Some(Request::Environments(stream)) => match sessions.list_environments(stream).await {
            Ok(reply) => writer.write(Reply::Environments(reply)).await,
            Err(error) => Err(error.into()),
        },
        Some(Request::Warm(order)) => writer.write(Reply::Environments(sessions.keep_warm(order))).await,
        Some(Request::ProviderTest(test)) => {
            writer.write(Reply::ProviderTest(Box::pin(stratavore_proxy::test_provider(test)).await)).await
        }
        // Asks for a project's settings file, `.stratavore.yaml`.
        Some(Request::ProjectFile(stream)) => project_file::serve(stream, &mut writer, sessions).await,
        // Asks for the full text of a question that a coding agent has put to its user.
        Some(Request::Question(stream)) => match sessions.inbox.full_text(&stream.id).await {
            Some(full_text) => writer.write(Reply::Question(full_text)).await,
            None => Err(StreamFailure::refused(
                "session",
                "the session's host cannot find the question right now",
            )),
        },
        None => Err(StreamFailure::refused("internal", "this host agent does not know that kind of stream")),
    };
    if let Err(StreamFailure::Refused(error)) = served {
        debug!(code = error.code, message = error.message, "a stream is refused");
        let _ignored = writer.write(Reply::Error(error)).await;
    }
    writer.finish();
}

async fn serve_logs(
    logs: v1::LogStream,
    writer: &mut Writer,
    registry: &Registry,
) -> Result<(), StreamFailure> {
    let key = parse_runner_key(&logs.runner, logs.epoch.as_ref())?;
    // Each epoch has a directory, which holds its output log.
    let dir = registry.data_dir().epoch_dir(&key);
    if !dir.is_dir() {
        return Err(StreamFailure::not_found(&key));
    }
    // If this epoch ended before its command was started, there is no output.
    if read_unstarted_exit(registry.data_dir(), &key).is_some() {
        return Ok(());
    }
    let has_ended = registry.client(&key).map(|client| ended_flag(&client));
    let mut chunks = runner::read_logs(&dir, logs.read.unwrap_or_default(), has_ended);
    while let Some(chunk) = next_unless_disconnected(&mut chunks, writer).await {
        match chunk {
            Ok(chunk) => writer.write(Reply::Logs(chunk)).await?,
            Err(error) => {
                return Err(StreamFailure::refused(
                    "internal",
                    &format!("the output log cannot be read: {error}"),
                ));
            }
        }
    }
    Ok(())
}

/// Waits for the next item. Returns `None` if the channel is closed or the gateway has stopped reading from the stream.
async fn next_unless_disconnected<T>(items: &mut mpsc::Receiver<T>, writer: &Writer) -> Option<T> {
    tokio::select! {
        item = items.recv() => item,
        _ = writer.wait_until_peer_stops_reading() => None,
    }
}

/// Returns a flag that becomes true when the runner behind `client` has ended or its shim is gone.
fn ended_flag(client: &Client) -> watch::Receiver<bool> {
    let mut observations = client.watch();
    let (sender, flag) = watch::channel(false);
    tokio::spawn(async move {
        loop {
            let state = observations.borrow_and_update().state();
            if matches!(state, v1::RunnerState::Terminated | v1::RunnerState::Failed) {
                break;
            }
            tokio::select! {
                changed = observations.changed() => if changed.is_err() { break },
                () = sender.closed() => return,
            }
        }
        sender.send_replace(true);
        sender.closed().await;
    });
    flag
}

async fn serve_screen(
    screen: v1::ScreenStream,
    writer: &mut Writer,
    registry: &Registry,
) -> Result<(), StreamFailure> {
    let client = shim_client(&screen.runner, screen.epoch.as_ref(), registry)?;
    writer.write(Reply::Screen(client.screen().await?)).await
}

async fn serve_input(
    input: v1::InputStream,
    writer: &mut Writer,
    registry: &Registry,
) -> Result<(), StreamFailure> {
    let client = shim_client(&input.runner, input.epoch.as_ref(), registry)?;
    // Only one viewer at a time can type into a terminal. With `steal`, the sender takes over from the viewer that is typing.
    let v1::InputStream { data, steal, viewer, request_id, .. } = input;
    // A request id lets the client retry without the input arriving twice.
    // `taken` is how many bytes the runner has received under this request id, or `None` if the shim did not count them.
    let taken = if request_id.is_empty() {
        client.send_input(data.into(), steal, &viewer).await.map(|()| None)?
    } else {
        client.send_input_once(data.into(), steal, &viewer, &request_id).await?
    };
    writer.write(Reply::Input(v1::SendInputResponse { taken, ..Default::default() })).await
}

/// Parses a runner id and an epoch into a [`RunnerKey`].
fn parse_runner_key(runner: &str, epoch: Option<&v1::Epoch>) -> Result<RunnerKey, StreamFailure> {
    RunnerKey::from_wire(runner, epoch)
        .map_err(|error| StreamFailure::refused("not_found", &error.to_string()))
}

/// Returns the connection to the runner's shim.
fn shim_client(
    runner: &str,
    epoch: Option<&v1::Epoch>,
    registry: &Registry,
) -> Result<Client, StreamFailure> {
    let key = parse_runner_key(runner, epoch)?;
    match registry.client(&key) {
        Some(client) => Ok(client),
        // The marker file exists if the runner has ended and the cluster has acknowledged that.
        None if registry.data_dir().acknowledged_marker(&key).exists() => Err(StreamFailure::refused(
            "ended",
            &format!("{key} has ended; run `stratavore logs` to see its output"),
        )),
        None => Err(StreamFailure::not_found(&key)),
    }
}

/// Why a stream is not served.
#[derive(Debug)]
enum StreamFailure {
    Refused(v1::StreamError),
    /// The gateway or the viewer went away.
    Closed,
}

impl StreamFailure {
    fn refused(code: &str, message: &str) -> Self {
        Self::Refused(v1::StreamError { code: code.to_owned(), message: message.to_owned() })
    }

    fn not_found(key: &RunnerKey) -> Self {
        Self::refused("not_found", &format!("{key} is not on this host"))
    }
}

impl From<ClientError> for StreamFailure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused { code, message } => Self::refused(&code, &message),
            ClientError::Gone => Self::refused("ended", "the runner's shim is gone"),
            other => Self::refused("internal", &other.to_string()),
        }
    }
}

/// Writes replies to a stream. Several replies can be queued and then sent in one write.
#[derive(Debug)]
struct Writer {
    send: SendStream,
    buffer: BytesMut,
}

impl Writer {
    fn new(send: SendStream) -> Self {
        Self { send, buffer: BytesMut::new() }
    }

    async fn write(&mut self, reply: Reply) -> Result<(), StreamFailure> {
        self.queue(reply)?;
        self.flush().await
    }

    /// Adds one reply to the next write.
    fn queue(&mut self, reply: Reply) -> Result<(), StreamFailure> {
        let reply = v1::HostStreamReply { reply: Some(reply) };
        frame::encode(&reply, &mut self.buffer).map_err(|error| {
            warn!(%error, bytes = reply.encoded_len(), "a reply does not fit one frame");
            StreamFailure::refused("internal", "a reply does not fit one frame")
        })
    }

    fn has_capacity(&self) -> bool {
        self.buffer.len() < WRITE_BATCH_BYTES
    }

    async fn flush(&mut self) -> Result<(), StreamFailure> {
        let chunk = self.buffer.split().freeze();
        self.send.write_chunk(chunk).await.map_err(|_| StreamFailure::Closed)
    }

    /// Returns when the gateway has stopped reading from this stream.
    async fn wait_until_peer_stops_reading(&self) {
        let _ignored = self.send.stopped().await;
    }

    fn finish(mut self) {
        let _ignored = self.send.finish();
    }
}

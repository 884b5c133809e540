//! Relays between one viewer and a shim, by translating between the API's attach messages and the frames on the shim's socket.
//!
//! A *viewer* is a client that is attached to a runner's terminal.

use std::path::Path;

use bytes::Bytes;
use stratavore_proto::v1;
use stratavore_proto::v1::attach_request::Message as Request;
use stratavore_proto::v1::attach_response::Message as Response;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc;

use super::client::{ClientError, Connection, decode, decode_refusal};
use crate::shim::wire::{self, kind};

/// The most responses queued for a viewer. An output response holds up to 64 KiB, so a slow viewer uses about 512 KiB here.
/// Further output waits in the shim's queue.
const RESPONSES_MAX: usize = 8;

/// The most requests queued for the shim. A short queue is enough, because people type far more slowly than the shim reads.
const REQUESTS_MAX: usize = 64;

/// A snapshot (a redraw of the whole screen) above this size is split into several messages, because a message from the host
/// agent to a cluster node can hold at most 1 MiB.
const SNAPSHOT_BYTES_MAX: usize = 512 * 1024;

/// How much free space is reserved when the read buffer grows: enough for two full output frames.
const BUFFER_RESERVE_BYTES: usize = 2 * wire::CHUNK_BYTES_MAX;

/// The buffer is grown before a read when it has less free space than this.
const BUFFER_FREE_BYTES_MIN: usize = 4 * 1024;

/// The channels of an attached viewer. The first response is `Ready`. When the runner ends, the last response is `Exit`. Dropping
/// either channel detaches the viewer.
#[derive(Debug)]
pub struct Attachment {
    pub requests: mpsc::Sender<v1::AttachRequest>,
    pub responses: mpsc::Receiver<v1::AttachResponse>,
}

/// Attaches a viewer to the shim that listens at `socket`, and starts the relay task.
pub(super) async fn attach_viewer(
    socket: &Path,
    options: v1::AttachOpen,
    viewer_name: &str,
) -> Result<Attachment, ClientError> {
    let (mut connection, _) = Connection::open(socket).await.map_err(io_error_as_gone)?;
    let attach = wire::Attach { open: Some(options), viewer: viewer_name.to_owned() };
    connection.send(&wire::frame(kind::ATTACH, &attach)).await?;
    let (frame_kind, body) = connection.receive().await?;
    let ready = match frame_kind {
        kind::ATTACHED => Response::Ready(decode(&body)?),
        kind::REFUSED => return Err(decode_refusal(&body)?),
        other => {
            return Err(ClientError::Protocol(format!(
                "the shim answered the attach request with a frame of kind {other}"
            )));
        }
    };
    let (requests, from_viewer) = mpsc::channel(REQUESTS_MAX);
    let (to_viewer, responses) = mpsc::channel(RESPONSES_MAX);
    tokio::spawn(relay(connection, ready, from_viewer, to_viewer));
    Ok(Attachment { requests, responses })
}

/// Converts an I/O error from connecting into `Gone`, because a socket that cannot be reached means that the shim has exited.
fn io_error_as_gone(error: ClientError) -> ClientError {
    match error {
        ClientError::Io(_) => ClientError::Gone,
        other => other,
    }
}

/// Relays input and output until either direction ends. `ready` is the first response for the viewer.
async fn relay(
    connection: Connection,
    ready: Response,
    from_viewer: mpsc::Receiver<v1::AttachRequest>,
    to_viewer: mpsc::Sender<v1::AttachResponse>,
) {
    let Connection { reader, writer, buffer } = connection;
    let mut output = OutputRelay { reader, buffer, to_viewer: to_viewer.clone() };
    tokio::select! {
        _ended = output.run(ready) => {}
        _closed = relay_input(writer, from_viewer) => {}
        () = to_viewer.closed() => {}
    }
}

/// Forwards the shim's output to the viewer.
struct OutputRelay {
    reader: tokio::net::unix::OwnedReadHalf,
    /// Bytes from the shim that have not been parsed into frames yet.
    buffer: bytes::BytesMut,
    to_viewer: mpsc::Sender<v1::AttachResponse>,
}

impl OutputRelay {
    async fn run(&mut self, ready: Response) -> Result<(), ClientError> {
        self.send(ready).await?;
        loop {
            while let Some((frame_kind, body)) = super::client::take_frame(&mut self.buffer)? {
                match frame_kind {
                    kind::OUTPUT => self.send_output(body.freeze()).await?,
                    kind::SNAPSHOT => self.send_snapshot(decode(&body)?).await?,
                    kind::DRIVER => self.send(Response::Driver(decode(&body)?)).await?,
                    // How much of the viewer's input has reached the runner.
                    kind::INPUT_COUNT => self.send(Response::Taken(decode(&body)?)).await?,
                    // The runner has sent an escape sequence that queries the terminal, and only the viewer's real terminal can
                    // answer it.
                    kind::QUERY => self.send(Response::Query(decode(&body)?)).await?,
                    kind::EXIT => {
                        // The runner's final status. Its `observation` is the part that is reported to the cluster.
                        let status: wire::EpochStatus = decode(&body)?;
                        let exit = status.observation.and_then(|observation| observation.exit);
                        return self.send(Response::Exit(v1::AttachExit { exit })).await;
                    }
                    // Newer shims might send more kinds of frames.
                    _ => {}
                }
            }
            // Reserve space for a whole output frame, because growing the buffer in the middle of a frame copies it.
            if self.buffer.capacity() - self.buffer.len() < BUFFER_FREE_BYTES_MIN {
                self.buffer.reserve(BUFFER_RESERVE_BYTES);
            }
            super::client::read_more(&mut self.reader, &mut self.buffer).await?;
        }
    }

    async fn send_output(&self, body: Bytes) -> Result<(), ClientError> {
        let Some((offset, stream, data)) = wire::parse_output(&body) else {
            return Err(ClientError::Protocol("an output frame without a header".into()));
        };
        let (data, is_stderr) = (body.slice_ref(data), stream == wire::Stream::Err);
        self.send(Response::Output(v1::AttachOutput { data, offset, stderr: is_stderr })).await
    }

    async fn send_snapshot(&self, mut snapshot: v1::AttachSnapshot) -> Result<(), ClientError> {
        while snapshot.data.len() > SNAPSHOT_BYTES_MAX {
            let data = snapshot.data.split_to(SNAPSHOT_BYTES_MAX);
            // Only the first piece carries the scrollback.
            let scrollback = std::mem::take(&mut snapshot.scrollback);
            self.send(Response::Snapshot(v1::AttachSnapshot { data, scrollback, ..snapshot })).await?;
        }
        self.send(Response::Snapshot(snapshot)).await
    }

    async fn send(&self, message: Response) -> Result<(), ClientError> {
        let response = v1::AttachResponse { message: Some(message) };
        self.to_viewer.send(response).await.map_err(|_| ClientError::Gone)
    }
}

/// Forwards the viewer's input to the shim.
async fn relay_input(
    mut writer: OwnedWriteHalf,
    mut from_viewer: mpsc::Receiver<v1::AttachRequest>,
) -> Result<(), ClientError> {
    while let Some(request) = from_viewer.recv().await {
        match request.message {
            Some(Request::Input(data)) => {
                for piece in data.chunks(wire::CHUNK_BYTES_MAX) {
                    writer.write_all(&wire::raw_frame(kind::INPUT, piece)).await?;
                }
            }
            // `Typed` is input with a byte offset. The offset lets the shim skip bytes that it already has, so the viewer can
            // safely resend them.
            Some(Request::Typed(v1::AttachTyped { mut offset, data })) => {
                for piece in data.chunks(wire::CHUNK_BYTES_MAX) {
                    writer.write_all(&wire::counted_input_frame(offset, piece)).await?;
                    offset += piece.len() as u64;
                }
            }
            Some(Request::Resize(size)) => writer.write_all(&wire::frame(kind::RESIZE, &size)).await?,
            // The viewer's terminal has answered all of the runner's queries (see `kind::QUERY` above) up to this id.
            Some(Request::Answered(id)) => writer.write_all(&wire::frame(kind::QUERY_ANSWERED, &id)).await?,
            Some(Request::CloseInput(true)) => {
                writer.write_all(&wire::raw_frame(kind::CLOSE_INPUT, &[])).await?
            }
            Some(Request::TakeDriver(true)) => {
                writer.write_all(&wire::raw_frame(kind::TAKE_DRIVER, &[])).await?
            }
            // The viewer is attached already, so a second `open` is ignored, as are messages that ask for nothing.
            Some(Request::Open(_) | Request::CloseInput(false) | Request::TakeDriver(false)) | None => {}
        }
    }
    Ok(())
}

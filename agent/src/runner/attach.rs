//! Relays between one viewer and a shim, by translating between the API's attach messages and the frames on the shim's socket.
//!
//! A *viewer* is a client that is attached to a runner's terminal. Of several viewers only one, the *driver*, may type. A *shim* is the
//! process that owns one runner's terminal and outlives the agent.

use std::path::Path;

use bytes::Bytes;
use stratavore_proto::v1;
use stratavore_proto::v1::attach_request::Message as Request;
use stratavore_proto::v1::attach_response::Message as Response;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc;

use super::client::{ClientError, Connection, decode, refusal};
use crate::shim::wire::{self, kind};

/// The most responses queued for a viewer. At 64 KiB each, a slow viewer costs at most 512 KiB here; beyond that the shim's own queue
/// fills.
const RESPONSES_MAX: usize = 8;

/// The most requests queued for the shim; people type far slower than the shim reads.
const REQUESTS_MAX: usize = 64;

/// A snapshot (a redraw of the whole screen) above this size is split into several messages, since a frame between agent and node holds
/// at most 1 MiB.
const SNAPSHOT_BYTES_MAX: usize = 512 * 1024;

/// The size of one read from the shim: two full output frames.
const READ_BYTES: usize = 2 * wire::CHUNK_BYTES_MAX;

/// The buffer is grown before a read when it has less free space than this.
const READ_BYTES_MIN: usize = 4 * 1024;

/// The channels of an attached viewer. The first response is `ready`, and the last one is `exit`. Dropping either channel detaches the
/// viewer.
#[derive(Debug)]
pub struct Attachment {
    pub requests: mpsc::Sender<v1::AttachRequest>,
    pub responses: mpsc::Receiver<v1::AttachResponse>,
}

/// Attaches to the shim that listens at `socket`, and starts the task that relays. `viewer` is the viewer's name.
pub(super) async fn open(
    socket: &Path,
    open: v1::AttachOpen,
    viewer: &str,
) -> Result<Attachment, ClientError> {
    let (mut connection, _) = Connection::open(socket).await.map_err(io_error_as_gone)?;
    let attach = wire::Attach { open: Some(open), viewer: viewer.to_owned() };
    connection.send(&wire::frame(kind::ATTACH, &attach)).await?;
    let (frame_kind, body) = connection.receive().await?;
    let ready = match frame_kind {
        kind::READY => Response::Ready(decode(&body)?),
        kind::REFUSED => return Err(refusal(&body)?),
        other => return Err(ClientError::Protocol(format!("frame {other} instead of ready"))),
    };
    let (requests, incoming) = mpsc::channel(REQUESTS_MAX);
    let (outgoing, responses) = mpsc::channel(RESPONSES_MAX);
    tokio::spawn(relay(connection, ready, incoming, outgoing));
    Ok(Attachment { requests, responses })
}

/// A missing socket means that the shim has exited.
fn io_error_as_gone(error: ClientError) -> ClientError {
    match error {
        ClientError::Io(_) => ClientError::Gone,
        other => other,
    }
}

/// Runs both directions until one of them ends. `ready` is the first response for the viewer.
async fn relay(
    connection: Connection,
    ready: Response,
    incoming: mpsc::Receiver<v1::AttachRequest>,
    outgoing: mpsc::Sender<v1::AttachResponse>,
) {
    let Connection { reader, writer, buffer } = connection;
    let mut output = OutputRelay { reader, buffer, outgoing: outgoing.clone() };
    tokio::select! {
        _ended = output.run(ready) => {}
        _closed = relay_input(writer, incoming) => {}
        () = outgoing.closed() => {}
    }
}

/// Forwards the shim's output to the viewer.
struct OutputRelay {
    reader: tokio::net::unix::OwnedReadHalf,
    /// Bytes from the shim that have not been parsed into frames yet.
    buffer: bytes::BytesMut,
    outgoing: mpsc::Sender<v1::AttachResponse>,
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
                    // How much of the viewer's input the program has taken.
                    kind::TAKEN => self.send(Response::Taken(decode(&body)?)).await?,
                    // A query of the program that only the viewer's real terminal can answer.
                    kind::QUERY => self.send(Response::Query(decode(&body)?)).await?,
                    kind::EXIT => {
                        let record: wire::Record = decode(&body)?;
                        let exit = record.observation.and_then(|observation| observation.exit);
                        return self.send(Response::Exit(v1::AttachExit { exit })).await;
                    }
                    // Newer shims may send more kinds of frames.
                    _ => {}
                }
            }
            // Reserve space for a whole output frame, because growing the buffer in the middle of a frame copies it.
            if self.buffer.capacity() - self.buffer.len() < READ_BYTES_MIN {
                self.buffer.reserve(READ_BYTES);
            }
            super::client::fill(&mut self.reader, &mut self.buffer).await?;
        }
    }

    async fn send_output(&self, body: Bytes) -> Result<(), ClientError> {
        let Some((offset, stream, data)) = wire::parse_output(&body) else {
            return Err(ClientError::Protocol("an output frame without a header".into()));
        };
        let (data, stderr) = (body.slice_ref(data), stream == wire::Stream::Err);
        self.send(Response::Output(v1::AttachOutput { data, offset, stderr })).await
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
        self.outgoing.send(response).await.map_err(|_| ClientError::Gone)
    }
}

/// Forwards the viewer's input to the shim.
async fn relay_input(
    mut writer: OwnedWriteHalf,
    mut incoming: mpsc::Receiver<v1::AttachRequest>,
) -> Result<(), ClientError> {
    while let Some(request) = incoming.recv().await {
        match request.message {
            Some(Request::Input(data)) => {
                for piece in data.chunks(wire::CHUNK_BYTES_MAX) {
                    writer.write_all(&wire::raw_frame(kind::INPUT, piece)).await?;
                }
            }
            // Input with an offset, which the viewer can resend without any byte being typed twice.
            Some(Request::Typed(v1::AttachTyped { mut offset, data })) => {
                for piece in data.chunks(wire::CHUNK_BYTES_MAX) {
                    writer.write_all(&wire::typed_frame(offset, piece)).await?;
                    offset += piece.len() as u64;
                }
            }
            Some(Request::Resize(size)) => writer.write_all(&wire::frame(kind::RESIZE, &size)).await?,
            // The viewer's terminal has answered all queries up to this id.
            Some(Request::Answered(id)) => writer.write_all(&wire::frame(kind::ANSWERED, &id)).await?,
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

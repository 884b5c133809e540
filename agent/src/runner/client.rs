//! The host agent's control connection to one shim.
//!
//! A *viewer* is a user's client that is attached to the runner's terminal. The shim's lease holds a deadline: the shim kills the
//! runner at that time unless the host agent has sent a later deadline. An *observation* is the shim's report of the runner's
//! status.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use prost::Message;
use stratavore_proto::v1;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot, watch};

use super::attach::{self, Attachment};
use crate::shim::listeners::short_socket_path;
use crate::shim::wire::{self, PROTOCOL_MAX, PROTOCOL_MIN, REPLY_BYTES_MAX, kind};

/// The capacity of the queue of requests to one shim. It can be small, because a shim answers within microseconds.
const REQUESTS_MAX: usize = 32;

/// A shim that has not answered within this time is considered hung.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a request to a shim failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection ended; call [`super::Launcher::adopt`] to find out the runner's state.
    #[error("the shim is gone")]
    Gone,
    #[error("refused ({code}): {message}")]
    Refused { code: String, message: String },
    #[error("the shim did not answer within {} s", ANSWER_TIMEOUT.as_secs())]
    Timeout,
    #[error("the shim's socket failed")]
    Io(#[from] io::Error),
    #[error("the shim sent something that this host agent does not understand: {0}")]
    Protocol(String),
}

/// A client of one running shim. Cheap to clone; all clones share one connection.
#[derive(Debug, Clone)]
pub struct Client {
    requests: mpsc::Sender<Request>,
    observation: watch::Receiver<v1::Observation>,
    lease: Option<wire::Lease>,
    /// The sockets on which the shim listens. Any of them can be used for any request. There is more than one, because the system
    /// might remove a socket's file, for example when the user logs out.
    socket_paths: Vec<PathBuf>,
}

#[derive(Debug)]
struct Request {
    /// The encoded request.
    frame: Vec<u8>,
    reply: oneshot::Sender<Result<Reply, ClientError>>,
}

/// A frame from the shim: kind and body.
type Reply = (u8, BytesMut);

impl Client {
    /// Connects to the first of `socket_paths` that accepts, and subscribes to the shim's observations.
    pub(super) async fn connect(socket_paths: Vec<PathBuf>) -> Result<Self, ClientError> {
        let mut opened = Err(ClientError::Gone);
        for socket_path in &socket_paths {
            opened = Connection::open(socket_path).await;
            // Only an I/O error is a reason to try the next socket; any other result came from the shim itself.
            if !matches!(opened, Err(ClientError::Io(_))) {
                break;
            }
        }
        let (mut connection, welcome) = opened?;
        connection.send(&wire::raw_frame(kind::WATCH, &[])).await?;
        let first_observation = welcome.status.and_then(|status| status.observation).unwrap_or_default();
        let (sender, observation) = watch::channel(first_observation);
        let (requests, incoming) = mpsc::channel(REQUESTS_MAX);
        tokio::spawn(
            ConnectionTask { connection, observation: sender, incoming, pending: VecDeque::new() }.run(),
        );
        Ok(Self { requests, observation, lease: welcome.lease, socket_paths })
    }

    /// The shim's latest observation.
    #[must_use]
    pub fn observation(&self) -> v1::Observation {
        self.observation.borrow().clone()
    }

    /// Subscribes to the shim's observations. The channel closes when the shim dies.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<v1::Observation> {
        self.observation.clone()
    }

    /// The shim's lease when this connection was made; `None` from a shim that does not support deadlines.
    #[must_use]
    pub const fn lease(&self) -> Option<wire::Lease> {
        self.lease
    }

    /// Sends the shim a deadline, and returns the shim's resulting lease (rules P5, P11 in docs/internals/protocol.md).
    ///
    /// # Errors
    /// Fails if the shim has exited, hangs, or does not support deadlines.
    pub async fn set_lease(&self, request: wire::SetLease) -> Result<wire::Lease, ClientError> {
        let frame = wire::frame(kind::SET_LEASE, &request);
        decode(&self.request(frame).await?.1)
    }

    /// Stops the runner by sending SIGINT, SIGTERM and SIGKILL in turn. With `force`, it sends SIGKILL at once. [`Client::watch`]
    /// reports when the runner has ended.
    ///
    /// # Errors
    /// Fails if the shim has exited.
    pub async fn stop(&self, force: bool, reason: &str) -> Result<(), ClientError> {
        let stop = wire::Stop { force, reason: reason.to_owned() };
        self.request(wire::frame(kind::STOP, &stop)).await.map(drop)
    }

    /// Suspends the runner's processes, or lets them continue. [`Client::watch`] reports the new state.
    ///
    /// # Errors
    /// Refused with `unknown_request` by a shim of an earlier release.
    pub async fn set_paused(&self, paused: bool) -> Result<(), ClientError> {
        self.request(wire::frame(kind::SET_PAUSED, &paused)).await.map(drop)
    }

    /// The terminal's screen as text.
    ///
    /// # Errors
    /// Refused with `no_terminal` if the runner has pipes instead of a terminal.
    pub async fn screen(&self) -> Result<v1::GetScreenResponse, ClientError> {
        decode(&self.request(wire::raw_frame(kind::GET_SCREEN_TEXT, &[])).await?.1)
    }

    /// Sends up to 64 KiB of input to the runner, without attaching to its terminal. `viewer` names the sender.
    ///
    /// # Errors
    /// Refused with `driver_taken` while there is a driver, unless `steal` is set. The other refusal codes are `runner_ended`,
    /// `input_full` and `input_closed`.
    pub async fn send_input(&self, data: Vec<u8>, steal: bool, viewer: &str) -> Result<(), ClientError> {
        let input = input_message(data, steal, viewer)?;
        self.request(wire::frame(kind::SEND_INPUT, &input)).await.map(drop)
    }

    /// Like [`Client::send_input`], but repeating the call with the same `request_id` does not repeat the input. Returns how many
    /// bytes the runner has been given under that id, or `None` if the shim is too old to count them. If `data` is empty, the
    /// call only returns that count.
    ///
    /// # Errors
    /// As [`Client::send_input`].
    pub async fn send_input_once(
        &self,
        data: Vec<u8>,
        steal: bool,
        viewer: &str,
        request_id: &str,
    ) -> Result<Option<u64>, ClientError> {
        let input = input_message(data, steal, viewer)?;
        let once = wire::SendInputOnce { request_id: request_id.to_owned(), input: Some(input) };
        match self.request(wire::frame(kind::SEND_INPUT_ONCE, &once)).await {
            // The reply reuses the message `AttachTaken`, whose `offset` is the number of bytes that the runner has been given.
            Ok((_, body)) => decode(&body).map(|accepted: v1::AttachTaken| Some(accepted.offset)),
            // A shim from an old release does not know this request and has passed on no input, so send the input again without
            // the request id.
            Err(ClientError::Refused { code, .. }) if code == "unknown_request" => {
                let input = once.input.unwrap_or_default();
                self.request(wire::frame(kind::SEND_INPUT, &input)).await.map(|_| None)
            }
            Err(error) => Err(error),
        }
    }

    /// Tells the shim to exit. Call this once the cluster has acknowledged that the runner has ended.
    ///
    /// # Errors
    /// Refused with `running` if the runner has not ended.
    pub async fn request_exit(&self) -> Result<(), ClientError> {
        self.request(wire::raw_frame(kind::DISMISS, &[])).await.map(drop)
    }

    /// Attaches a viewer to the runner's terminal, over a new connection to the shim.
    ///
    /// # Errors
    /// Refused with `driver_taken` if there is a driver already, unless `open` asks for read-only access or to replace the
    /// driver.
    pub async fn attach(&self, open: v1::AttachOpen, viewer: &str) -> Result<Attachment, ClientError> {
        for socket_path in &self.socket_paths {
            match attach::attach_viewer(socket_path, open.clone(), viewer).await {
                Err(ClientError::Gone) => {}
                opened => return opened,
            }
        }
        // No socket could be reached. If the control connection is still open, the shim is alive and only the files are gone.
        if self.requests.is_closed() {
            return Err(ClientError::Gone);
        }
        let message = "the sockets for attaching were removed; the runner still runs, \
                       and the commands `screen`, `send` and `logs` still work";
        Err(ClientError::Refused { code: "unreachable".into(), message: message.into() })
    }

    async fn request(&self, frame: Vec<u8>) -> Result<Reply, ClientError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(Request { frame, reply }).await.map_err(|_| ClientError::Gone)?;
        match tokio::time::timeout(ANSWER_TIMEOUT, answer).await {
            Ok(answer) => answer.map_err(|_| ClientError::Gone)?,
            Err(_) => Err(ClientError::Timeout),
        }
    }
}

/// The task that owns the connection. The shim answers requests in order, and sends its observations in between, as
/// `STATUS` frames.
struct ConnectionTask {
    connection: Connection,
    observation: watch::Sender<v1::Observation>,
    incoming: mpsc::Receiver<Request>,
    /// Where to send the answers to the requests that have been written, oldest first.
    pending: VecDeque<oneshot::Sender<Result<Reply, ClientError>>>,
}

impl ConnectionTask {
    async fn run(mut self) {
        loop {
            let Connection { reader, writer, buffer } = &mut self.connection;
            tokio::select! {
                read = read_more(reader, buffer) => {
                    if read.is_err() || self.handle_frames().is_err() {
                        return;
                    }
                }
                request = self.incoming.recv() => {
                    let Some(request) = request else { return };
                    self.pending.push_back(request.reply);
                    // This write does not block for long: frames are small, and the shim empties the socket at once.
                    if writer.write_all(&request.frame).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn handle_frames(&mut self) -> Result<(), ClientError> {
        while let Some((frame_kind, body)) = take_frame(&mut self.connection.buffer)? {
            match frame_kind {
                kind::STATUS => {
                    let status: wire::EpochStatus = decode(&body)?;
                    if let Some(observation) = status.observation {
                        self.observation.send_replace(observation);
                    }
                }
                kind::REFUSED => self.answer(Err(decode_refusal(&body)?)),
                _ => self.answer(Ok((frame_kind, body))),
            }
        }
        Ok(())
    }

    fn answer(&mut self, answer: Result<Reply, ClientError>) {
        if let Some(reply) = self.pending.pop_front() {
            // The caller might have stopped waiting.
            drop(reply.send(answer));
        }
    }
}

/// A connection to a shim on which the protocol version has been agreed.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) reader: OwnedReadHalf,
    pub(super) writer: OwnedWriteHalf,
    pub(super) buffer: BytesMut,
}

impl Connection {
    /// Connects and negotiates the protocol version.
    pub(super) async fn open(socket: &Path) -> Result<(Self, wire::Welcome), ClientError> {
        // A socket's path has a length limit. To shorten it, `path` might refer to the socket's directory through the file
        // descriptor `_dir`, which must therefore stay open until the connection is made.
        let (path, _dir) = short_socket_path(socket)?;
        let (reader, writer) = UnixStream::connect(path).await?.into_split();
        let mut connection = Self { reader, writer, buffer: BytesMut::new() };
        let hello = wire::Hello { protocol_min: PROTOCOL_MIN, protocol_max: PROTOCOL_MAX };
        connection.send(&wire::frame(kind::HELLO, &hello)).await?;
        let greeting = tokio::time::timeout(ANSWER_TIMEOUT, connection.receive()).await;
        let (frame_kind, body) = greeting.map_err(|_| ClientError::Timeout)??;
        match frame_kind {
            kind::WELCOME => Ok((connection, decode(&body)?)),
            kind::REFUSED => Err(decode_refusal(&body)?),
            other => Err(ClientError::Protocol(format!("frame {other} instead of a welcome"))),
        }
    }

    pub(super) async fn send(&mut self, frame: &[u8]) -> Result<(), ClientError> {
        Ok(self.writer.write_all(frame).await?)
    }

    pub(super) async fn receive(&mut self) -> Result<Reply, ClientError> {
        loop {
            if let Some(frame) = take_frame(&mut self.buffer)? {
                return Ok(frame);
            }
            read_more(&mut self.reader, &mut self.buffer).await?;
        }
    }
}

/// Reads more bytes into `buffer`; the end of the connection is an error. Cancel-safe.
pub(super) async fn read_more(reader: &mut OwnedReadHalf, buffer: &mut BytesMut) -> Result<(), ClientError> {
    if reader.read_buf(buffer).await? == 0 { Err(ClientError::Gone) } else { Ok(()) }
}

/// Removes the first frame from `buffer` and returns it. Returns `None` while that frame is incomplete.
pub(super) fn take_frame(buffer: &mut BytesMut) -> Result<Option<Reply>, ClientError> {
    let length = wire::peek_frame_length(buffer, REPLY_BYTES_MAX)
        .map_err(|length| ClientError::Protocol(format!("a frame of {length} bytes")))?;
    match length {
        Some(length) if buffer.len() >= length => {
            let mut frame = buffer.split_to(length);
            // The header is four bytes of length, then one byte of kind.
            let frame_kind = frame[4];
            frame.advance(wire::HEADER_BYTES);
            Ok(Some((frame_kind, frame)))
        }
        Some(length) => {
            buffer.reserve(length - buffer.len());
            Ok(None)
        }
        None => Ok(None),
    }
}

fn input_message(data: Vec<u8>, steal: bool, viewer: &str) -> Result<wire::SendInput, ClientError> {
    if data.len() > wire::CHUNK_BYTES_MAX {
        let message = format!("{} bytes sent at once; the limit is {}", data.len(), wire::CHUNK_BYTES_MAX);
        return Err(ClientError::Refused { code: "bad_argument".into(), message });
    }
    Ok(wire::SendInput { data, steal, viewer: viewer.chars().take(32).collect() })
}

pub(super) fn decode<M: Message + Default>(body: &[u8]) -> Result<M, ClientError> {
    M::decode(body).map_err(|error| ClientError::Protocol(error.to_string()))
}

/// Decodes the shim's refusal into the error to report. `Err` means that the refusal itself cannot be decoded.
pub(super) fn decode_refusal(body: &[u8]) -> Result<ClientError, ClientError> {
    let refused: wire::Refused = decode(body)?;
    Ok(ClientError::Refused { code: refused.code, message: refused.message })
}

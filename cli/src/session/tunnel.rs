//! A *tunnel* is a gRPC stream through a cluster node to the host on which a session runs.
//!
//! CLI commands use a tunnel to run a program in the session's working directory, to connect to a port, to save the session's
//! files as a checkpoint, or to rewind the files to an earlier checkpoint. A broken tunnel is not reopened, because the
//! operation might already have happened. A tunnel reuses the `Attach…` messages, which were defined for attaching to a
//! terminal.

use stratavore_proto::v1::attach_request::Message as InputMessage;
use stratavore_proto::v1::tunnel_open::Purpose;
use stratavore_proto::v1::{
    self, AttachOutput, AttachRequest, AttachResponse, Session, TunnelOpen, TunnelRequest, attach_response,
    tunnel_request,
};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::app::App;
use crate::client;
use crate::errors::{Failure, Result};

const QUEUE_CAPACITY: usize = 8;
const CHUNK_BYTES: usize = 64 * 1024;

/// The sending half. Dropping it tells the host that the user has disconnected.
#[derive(Debug)]
pub(crate) struct TunnelSender(mpsc::Sender<TunnelRequest>);

/// The receiving half.
#[derive(Debug)]
pub(crate) struct TunnelReceiver {
    stream: Box<Streaming<AttachResponse>>,
    /// What the tunnel is for. It completes the error message "cannot …".
    operation: String,
    /// The exit status of the operation. It is valid once [`Self::next`] has returned `None`.
    pub(crate) exit: v1::Exit,
}

/// Opens a stream to the session's host, and asks for the operation that `purpose` describes.
pub(crate) async fn open(
    app: &App,
    session: &Session,
    purpose: Purpose,
) -> Result<(TunnelSender, TunnelReceiver)> {
    let verb = match purpose {
        Purpose::Exec(_) => "run a command in the directory of",
        Purpose::Port(_) | Purpose::Preview(_) => "connect to",
        Purpose::Checkpoint(_) => "save a checkpoint of",
        Purpose::HoldTurns(_) => "wait for the turn of",
        Purpose::Rewind(_) => "rewind",
        Purpose::Commit(_) => "commit the work of",
    };
    let operation = format!("{verb} session {}", session.name);
    let open_message = tunnel_request::Message::Open(TunnelOpen {
        session_id: session.id.clone(),
        purpose: Some(purpose),
        preview_server: None,
    });
    let call = async |channel| {
        let (sender, requests) = mpsc::channel(QUEUE_CAPACITY);
        // The queue is new and empty, so this cannot fail.
        sender.try_send(TunnelRequest { message: Some(open_message.clone()) }).ok();
        Ok(client::sessions(channel)
            .tunnel(ReceiverStream::new(requests))
            .await?
            .map(|stream| (sender, Box::new(stream))))
    };
    // `read` is the client's method for calls that are safe to retry. Here it retries only the opening of the stream, through
    // other nodes if necessary.
    let (sender, stream) = Box::pin(app.client()?.read(&operation, call)).await?;
    Ok((TunnelSender(sender), TunnelReceiver { stream, operation, exit: v1::Exit::default() }))
}

/// Asks the host to perform an operation that has no input or output, and waits until the operation is done.
pub(crate) async fn run_on_host(app: &App, session: &Session, purpose: Purpose) -> Result<()> {
    let (_sender, mut receiver) = open(app, session, purpose).await?;
    while receiver.next().await?.is_some() {}
    Ok(())
}

impl TunnelSender {
    /// Sends a message. If the stream is broken, [`TunnelReceiver::next`] reports that.
    pub(crate) async fn send(&self, message: InputMessage) {
        let message = Some(tunnel_request::Message::Input(AttachRequest { message: Some(message) }));
        self.0.send(TunnelRequest { message }).await.ok();
    }

    /// Sends everything that it reads from `reader`, and then signals the end of the input. Calls `on_chunk` with the size of
    /// each chunk.
    pub(crate) async fn send_all(
        &self,
        mut reader: impl AsyncRead + Unpin,
        mut on_chunk: impl FnMut(usize),
    ) -> std::io::Result<()> {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if reader.read_buf(&mut chunk).await? == 0 || self.0.is_closed() {
                self.send(InputMessage::CloseInput(true)).await;
                return Ok(());
            }
            on_chunk(chunk.len());
            self.send(InputMessage::Input(chunk.into())).await;
        }
    }
}

impl TunnelReceiver {
    /// Returns the next output, or `None` when the operation has ended.
    pub(crate) async fn next(&mut self) -> Result<Option<AttachOutput>> {
        loop {
            let message = self.stream.message().await.and_then(|message| {
                message.ok_or_else(|| Status::unavailable("the connection to the session's host has ended"))
            });
            match message.map_err(|status| Failure::from_status(&status, &self.operation))?.message {
                Some(attach_response::Message::Output(output)) => return Ok(Some(output)),
                Some(attach_response::Message::Exit(ended)) => {
                    self.exit = ended.exit.unwrap_or_default();
                    return Ok(None);
                }
                _ => {}
            }
        }
    }
}

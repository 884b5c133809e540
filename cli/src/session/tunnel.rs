//! A stream to the host of a session. It is not reopened when it breaks: its operation may already have happened.

use stratavore_proto::v1::attach_request::Message as Typed;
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

const QUEUED: usize = 8;
const CHUNK_BYTES: usize = 64 * 1024;

/// The sending half. Dropping it tells the host that the user has disconnected.
#[derive(Debug)]
pub(crate) struct TunnelSender(mpsc::Sender<TunnelRequest>);

/// From the host.
#[derive(Debug)]
pub(crate) struct TunnelReceiver {
    stream: Box<Streaming<AttachResponse>>,
    doing: String,
    /// Known once [`Self::next`] has returned none.
    pub(crate) exit: v1::Exit,
}

pub(crate) async fn open(
    app: &App,
    session: &Session,
    purpose: Purpose,
) -> Result<(TunnelSender, TunnelReceiver)> {
    let verb = match purpose {
        Purpose::Exec(_) => "run a command beside",
        Purpose::Port(_) => "connect to",
        Purpose::Checkpoint(_) => "store",
        Purpose::Rewind(_) => "rewind",
    };
    let doing = format!("{verb} session {}", session.name);
    let open =
        tunnel_request::Message::Open(TunnelOpen { session_id: session.id.clone(), purpose: Some(purpose) });
    let call = async |channel| {
        let (up, requests) = mpsc::channel(QUEUED);
        up.try_send(TunnelRequest { message: Some(open.clone()) }).ok();
        Ok(client::sessions(channel)
            .tunnel(ReceiverStream::new(requests))
            .await?
            .map(|stream| (up, Box::new(stream))))
    };
    let (up, stream) = Box::pin(app.client()?.read(&doing, call)).await?;
    Ok((TunnelSender(up), TunnelReceiver { stream, doing, exit: v1::Exit::default() }))
}

/// Has the host do something, and waits for that.
pub(crate) async fn order(app: &App, session: &Session, purpose: Purpose) -> Result<()> {
    let (_up, mut down) = open(app, session, purpose).await?;
    while down.next().await?.is_some() {}
    Ok(())
}

impl TunnelSender {
    /// A broken stream shows in [`TunnelReceiver::next`].
    pub(crate) async fn send(&self, message: Typed) {
        let message = Some(tunnel_request::Message::Input(AttachRequest { message: Some(message) }));
        self.0.send(TunnelRequest { message }).await.ok();
    }

    /// Sends all that `from` has, and then its end.
    pub(crate) async fn send_all(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut sent: impl FnMut(usize),
    ) -> std::io::Result<()> {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if from.read_buf(&mut chunk).await? == 0 || self.0.is_closed() {
                self.send(Typed::CloseInput(true)).await;
                return Ok(());
            }
            sent(chunk.len());
            self.send(Typed::Input(chunk.into())).await;
        }
    }
}

impl TunnelReceiver {
    /// None at its end.
    pub(crate) async fn next(&mut self) -> Result<Option<AttachOutput>> {
        loop {
            let message = self.stream.message().await.and_then(|message| {
                message.ok_or_else(|| Status::unavailable("the connection to its host has ended"))
            });
            match message.map_err(|status| Failure::from_status(&status, &self.doing))?.message {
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

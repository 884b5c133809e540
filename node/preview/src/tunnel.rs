//! An HTTP/1.1 connection over the messages of a tunnel.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http::StatusCode;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use stratavore_proto::v1::tunnel_open::Purpose;
use stratavore_proto::v1::{
    AttachRequest, AttachResponse, TunnelOpen, TunnelRequest, attach_request, attach_response, tunnel_request,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use crate::{Body, Problem};

const QUEUE_CAPACITY: usize = 8;
const CHUNK_BYTES: usize = 64 * 1024;
/// How long the last bytes of a dropped connection have to reach the application.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// One server of one instance of a preview.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub instance_id: String,
    /// `None` for the server of `preview.command`.
    pub server: Option<String>,
}

/// Both directions of a `Tunnel` call.
pub struct Tunnel {
    pub input: mpsc::Sender<TunnelRequest>,
    pub output: BoxStream<'static, Result<AttachResponse, Problem>>,
}

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tunnel").finish_non_exhaustive()
    }
}

impl Tunnel {
    /// Returns a tunnel's input, and the request stream for the call. The stream already holds the opening message.
    pub fn requests(endpoint: Endpoint) -> (mpsc::Sender<TunnelRequest>, ReceiverStream<TunnelRequest>) {
        let (input, requests) = mpsc::channel(QUEUE_CAPACITY);
        let open = TunnelOpen {
            session_id: endpoint.instance_id,
            purpose: Some(Purpose::Preview(true)),
            preview_server: endpoint.server,
        };
        // The queue is empty, so this cannot fail.
        input.try_send(TunnelRequest { message: Some(tunnel_request::Message::Open(open)) }).ok();
        (input, ReceiverStream::new(requests))
    }

    async fn relay(
        mut self,
        pipe: DuplexStream,
        failure: Arc<OnceLock<Problem>>,
        dropped: oneshot::Receiver<()>,
    ) {
        let (reader, mut writer) = tokio::io::split(pipe);
        let upload = upload(reader, self.input.clone());
        let download = async {
            while let Some(reply) = self.output.next().await {
                match reply.map(|reply| reply.message) {
                    Ok(Some(attach_response::Message::Output(output))) => {
                        let Ok(()) = writer.write_all(&output.data).await else { break };
                    }
                    Ok(Some(attach_response::Message::Exit(_))) => break,
                    Ok(_) => {}
                    Err(problem) => {
                        failure.set(problem).ok();
                        break;
                    }
                }
            }
        };
        let abandoned = async {
            dropped.await.ok();
            tokio::time::sleep(CLOSE_GRACE).await;
        };
        tokio::select! {
            () = upload => {}
            () = download => {}
            () = abandoned => {}
        }
    }
}

/// Never returns, because the application can still answer after the input has ended.
async fn upload(mut reader: ReadHalf<DuplexStream>, input: mpsc::Sender<TunnelRequest>) {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let count = reader.read(&mut buffer).await.unwrap_or(0);
        let message = match count {
            0 => attach_request::Message::CloseInput(true),
            _ => attach_request::Message::Input(Bytes::copy_from_slice(&buffer[..count])),
        };
        let message = tunnel_request::Message::Input(AttachRequest { message: Some(message) });
        if input.send(TunnelRequest { message: Some(message) }).await.is_err() || count == 0 {
            return std::future::pending().await;
        }
    }
}

/// Dropping a connection closes its tunnel.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) sender: SendRequest<Body>,
    /// Why the tunnel broke, if it did.
    pub(crate) failure: Arc<OnceLock<Problem>>,
    _open: oneshot::Sender<()>,
}

impl Connection {
    pub(crate) async fn over(tunnel: Tunnel) -> Result<Self, Problem> {
        let (near, far) = tokio::io::duplex(CHUNK_BYTES);
        let mut builder = Builder::new();
        builder.title_case_headers(true);
        let (sender, driver) = builder.handshake::<_, Body>(TokioIo::new(near)).await.map_err(no_response)?;
        let (open, dropped) = oneshot::channel();
        let failure = Arc::new(OnceLock::new());
        tokio::spawn(driver.with_upgrades());
        tokio::spawn(tunnel.relay(far, failure.clone(), dropped));
        Ok(Self { sender, failure, _open: open })
    }
}

pub(crate) fn no_response(cause: impl std::fmt::Display) -> Problem {
    Problem::new(
        StatusCode::BAD_GATEWAY,
        format!("the application sent no valid HTTP response: {cause}"),
        "reload the page; if it fails again, check that the application serves plain HTTP on its `port`",
    )
}

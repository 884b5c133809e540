//! Serves one *viewer*, a client that is attached to a runner's terminal. Its input goes to the runner's *shim* (the process that owns
//! the terminal), and the shim's output goes back to the viewer.

use quinn::RecvStream;
use stratavore_proto::frame::FrameReader;
use stratavore_proto::v1;
use stratavore_proto::v1::attach_response::Message as Response;
use stratavore_proto::v1::host_stream_reply::Reply;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{PRIORITY_ATTACH, StreamFailure, Writer, ended, key_of};
use crate::registry::Registry;
use crate::runner::{Attachment, ClientError};

/// Serves until the runner has ended, or the viewer has closed its side. A viewer that lags when the shim exits gets the rest from the
/// runner's output log on disk. `registry` has the connections to this host's shims.
pub(super) async fn serve(
    attach: v1::AttachStream,
    writer: &mut Writer,
    reader: FrameReader<RecvStream>,
    registry: &Registry,
) -> Result<(), StreamFailure> {
    let key = key_of(&attach.runner, attach.epoch.as_ref())?;
    let open = attach.open.unwrap_or_default();
    // This fails only if the stream is already closed, which the first write notices.
    let _closed = writer.send.set_priority(PRIORITY_ATTACH);
    let attached = match registry.client(&key) {
        Some(client) => client.attach(open.clone(), &attach.viewer).await,
        None => Err(ClientError::Gone),
    };
    let Attachment { requests, mut responses } = match attached {
        Ok(attachment) => attachment,
        // Without a shim the runner has ended, so its output comes from the log.
        Err(ClientError::Gone) => return ended::serve(&key, open.from_offset, writer, registry.dir()).await,
        Err(error) => return Err(error.into()),
    };
    let viewer_left = CancellationToken::new();
    let input_task = tokio::spawn(relay_requests(reader, requests, viewer_left.clone()));
    let mut progress = Progress { offset: open.from_offset, exit_sent: false };
    let result = relay_responses(&mut responses, writer, &mut progress).await;
    input_task.abort();
    result?;
    if progress.exit_sent || viewer_left.is_cancelled() {
        return Ok(());
    }
    ended::finish(&key, progress.offset, writer, registry.dir()).await
}

/// Forwards the viewer's requests to the shim. When the viewer closes or resets its side, this drops `requests`, which ends the
/// attachment.
async fn relay_requests(
    mut reader: FrameReader<RecvStream>,
    requests: mpsc::Sender<v1::AttachRequest>,
    viewer_left: CancellationToken,
) {
    while let Ok(Some(request)) = reader.next::<v1::AttachRequest>().await {
        if requests.send(request).await.is_err() {
            return;
        }
    }
    viewer_left.cancel();
}

/// How much has been sent to a viewer.
struct Progress {
    /// The offset in the runner's output of the next byte to send, once one is known.
    offset: Option<u64>,
    /// Whether the viewer has been told how the runner ended.
    exit_sent: bool,
}

impl Progress {
    fn record(&mut self, response: &v1::AttachResponse) {
        match &response.message {
            Some(Response::Output(output)) => self.offset = Some(output.offset + output.data.len() as u64),
            Some(Response::Snapshot(snapshot)) => self.offset = Some(snapshot.offset),
            Some(Response::Exit(_)) => self.exit_sent = true,
            Some(Response::Ready(_) | Response::Driver(_) | Response::Taken(_) | Response::Query(_))
            | None => {}
        }
    }
}

/// Forwards the shim's responses to the viewer until the attachment ends. Responses that are ready together go into one write.
async fn relay_responses(
    responses: &mut mpsc::Receiver<v1::AttachResponse>,
    writer: &mut Writer,
    progress: &mut Progress,
) -> Result<(), StreamFailure> {
    loop {
        let first = tokio::select! {
            response = responses.recv() => response,
            () = writer.abandoned() => return Err(StreamFailure::Closed),
        };
        let Some(first) = first else { return Ok(()) };
        progress.record(&first);
        writer.queue(Reply::Attach(first))?;
        while writer.has_capacity() {
            let Ok(next) = responses.try_recv() else { break };
            progress.record(&next);
            writer.queue(Reply::Attach(next))?;
        }
        writer.flush().await?;
    }
}

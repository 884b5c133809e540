//! Serves one *viewer*, a client that is attached to the terminal of a runner. The viewer's input goes to the runner's shim.
//! The terminal's output goes back to the viewer.

use quinn::RecvStream;
use stratavore_proto::frame::FrameReader;
use stratavore_proto::v1;
use stratavore_proto::v1::attach_response::Message as Response;
use stratavore_proto::v1::host_stream_reply::Reply;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{PRIORITY_ATTACH, StreamFailure, Writer, ended, parse_runner_key};
use crate::event_loop::registry::Registry;
use crate::runner::{Attachment, ClientError};

/// Serves the viewer until the runner has ended or the viewer has closed its side of the stream. If the shim exits before the
/// viewer has received all output, the rest is sent from the runner's output log on disk. `registry` holds the connections to
/// this host's shims.
pub(super) async fn serve(
    attach_stream: v1::AttachStream,
    writer: &mut Writer,
    reader: FrameReader<RecvStream>,
    registry: &Registry,
) -> Result<(), StreamFailure> {
    let runner_key = parse_runner_key(&attach_stream.runner, attach_stream.epoch.as_ref())?;
    let open_request = attach_stream.open.unwrap_or_default();
    // Setting the priority fails only if the stream is already closed. The error can be ignored, because the first write will
    // then fail too.
    let _closed = writer.send.set_priority(PRIORITY_ATTACH);
    let attach_result = match registry.client(&runner_key) {
        Some(client) => client.attach(open_request.clone(), &attach_stream.viewer).await,
        None => Err(ClientError::Gone),
    };
    let Attachment { requests, mut responses } = match attach_result {
        Ok(attachment) => attachment,
        // The shim is gone, so the runner has ended. Serve the runner's output from the output log.
        Err(ClientError::Gone) => {
            return ended::serve(&runner_key, open_request.from_offset, writer, registry.data_dir()).await;
        }
        Err(error) => return Err(error.into()),
    };
    let viewer_left = CancellationToken::new();
    let input_task = tokio::spawn(relay_requests(reader, requests, viewer_left.clone()));
    let mut progress = Progress { offset: open_request.from_offset, exit_sent: false };
    let result = relay_responses(&mut responses, writer, &mut progress).await;
    input_task.abort();
    result?;
    if progress.exit_sent || viewer_left.is_cancelled() {
        return Ok(());
    }
    ended::send_remaining_output(&runner_key, progress.offset, writer, registry.data_dir()).await
}

/// Forwards the viewer's requests to the shim. When the viewer closes or resets its side of the stream, this function returns.
/// That drops `requests`, which detaches the viewer from the shim.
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
    /// The offset in the runner's output of the next byte to send. It is `None` if the viewer has requested no offset and has
    /// received no output yet.
    offset: Option<u64>,
    /// Whether the viewer has been told how the runner ended.
    exit_sent: bool,
}

impl Progress {
    fn record(&mut self, response: &v1::AttachResponse) {
        match &response.message {
            Some(Response::Output(output)) => self.offset = Some(output.offset + output.data.len() as u64),
            // A snapshot redraws the whole screen, and so replaces all output before its offset.
            Some(Response::Snapshot(snapshot)) => self.offset = Some(snapshot.offset),
            Some(Response::Exit(_)) => self.exit_sent = true,
            // The other messages carry none of the output that `offset` counts.
            Some(Response::Ready(_) | Response::Driver(_) | Response::Taken(_) | Response::Query(_))
            | None => {}
        }
    }
}

/// Forwards the shim's responses to the viewer until `responses` is closed. Responses that are already waiting are combined into
/// one write.
async fn relay_responses(
    responses: &mut mpsc::Receiver<v1::AttachResponse>,
    writer: &mut Writer,
    progress: &mut Progress,
) -> Result<(), StreamFailure> {
    loop {
        let first = tokio::select! {
            response = responses.recv() => response,
            () = writer.wait_until_peer_stops_reading() => return Err(StreamFailure::Closed),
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

//! Serves a *viewer* (a client that attaches to a runner's terminal) of a runner that has ended: sends the recorded output, then the
//! exit status. So a command that ends before anyone can attach looks the same as if the viewer had been attached. The *shim* is the
//! process that owned the terminal.

use std::time::Duration;

use stratavore_proto::v1;
use stratavore_proto::v1::attach_response::Message as Response;
use stratavore_proto::v1::host_stream_reply::Reply;

use super::{StreamFailure, Writer, next_while_wanted};
use crate::data_dir::DataDir;
use crate::epoch::RunnerKey;
use crate::ledger::read_unstarted_exit;
use crate::runner;
use crate::shim::exit;

/// How many lines a viewer gets if it names no offset: about what a person can scroll through.
const TAIL_LINES: u64 = 1000;

/// How long to wait for the exit record. If the shim died, the agent writes the record only after its attempts to reconnect have
/// failed.
const END_TIMEOUT: Duration = Duration::from_secs(20);
const END_POLL: Duration = Duration::from_millis(50);

/// Serves a viewer that wants to see `key` from `offset`.
pub(super) async fn serve(
    key: &RunnerKey,
    offset: Option<u64>,
    writer: &mut Writer,
    dir: &DataDir,
) -> Result<(), StreamFailure> {
    let Some(end) = exit_record(dir, key) else { return Err(StreamFailure::not_found(key)) };
    let ready = v1::AttachReady { epoch: Some(key.epoch().into()), ..Default::default() };
    send(writer, Response::Ready(ready)).await?;
    replay(key, offset, end, writer, dir).await
}

/// Serves the rest to a viewer whose shim exited while it was lagging.
pub(super) async fn finish(
    key: &RunnerKey,
    offset: Option<u64>,
    writer: &mut Writer,
    dir: &DataDir,
) -> Result<(), StreamFailure> {
    let recorded = async {
        loop {
            match exit_record(dir, key) {
                Some(end) => return end,
                None => tokio::time::sleep(END_POLL).await,
            }
        }
    };
    let lost =
        |_| StreamFailure::refused("internal", "the runner's shim is gone and its end is not recorded yet");
    let end = tokio::time::timeout(END_TIMEOUT, recorded).await.map_err(lost)?;
    replay(key, offset, end, writer, dir).await
}

async fn replay(
    key: &RunnerKey,
    offset: Option<u64>,
    end: v1::Observation,
    writer: &mut Writer,
    dir: &DataDir,
) -> Result<(), StreamFailure> {
    let tail_lines = offset.is_none().then_some(TAIL_LINES);
    let request = v1::ReadLogsRequest { tail_lines, ..Default::default() };
    let mut chunks = runner::read_logs(&dir.runner(key), request, None);
    while let Some(chunk) = next_while_wanted(&mut chunks, writer).await {
        let chunk = chunk.map_err(|error| {
            StreamFailure::refused("internal", &format!("the output log cannot be read: {error}"))
        })?;
        if let Some(output) = output_from(chunk, offset.unwrap_or(0)) {
            send(writer, Response::Output(output)).await?;
        }
    }
    send(writer, Response::Exit(v1::AttachExit { exit: end.exit })).await
}

async fn send(writer: &mut Writer, message: Response) -> Result<(), StreamFailure> {
    writer.write(Reply::Attach(v1::AttachResponse { message: Some(message) })).await
}

fn exit_record(dir: &DataDir, key: &RunnerKey) -> Option<v1::Observation> {
    read_unstarted_exit(dir, key).or_else(|| exit::read(&dir.runner(key)).ok()??.observation)
}

/// The part of a chunk at or after `from`.
fn output_from(mut chunk: v1::ReadLogsResponse, from: u64) -> Option<v1::AttachOutput> {
    let skip = usize::try_from(from.saturating_sub(chunk.offset)).unwrap_or(usize::MAX);
    if skip >= chunk.data.len() {
        return None;
    }
    let data = chunk.data.split_off(skip);
    Some(v1::AttachOutput { data, offset: chunk.offset + skip as u64, stderr: chunk.stderr })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_output_from_the_offset_on_is_sent() {
        let chunk = v1::ReadLogsResponse { data: "abcdef".into(), offset: 10, ..Default::default() };
        assert_eq!(output_from(chunk.clone(), 16), None);
        let part = output_from(chunk.clone(), 14).unwrap();
        assert_eq!((part.data.as_ref(), part.offset), (b"ef".as_ref(), 14));
        assert_eq!(output_from(chunk, 0).unwrap().offset, 10);
    }
}

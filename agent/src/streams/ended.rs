//! Serves a client that attaches to a runner that has already ended: sends the recorded output, then the exit status. So a command that
//! ends before anyone can attach looks the same as if the client had been attached all along.
//!
//! Such a client is called a *viewer*. The *shim* is the process that owned the runner's terminal.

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
const EXIT_RECORD_TIMEOUT: Duration = Duration::from_secs(20);
const EXIT_RECORD_POLL: Duration = Duration::from_millis(50);

/// Serves a viewer that wants to see the output of the runner `key` from the byte `offset` on.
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

/// Sends the remaining output to a viewer that had not received all of it when the shim exited.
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
                None => tokio::time::sleep(EXIT_RECORD_POLL).await,
            }
        }
    };
    let lost =
        |_| StreamFailure::refused("internal", "the runner's shim is gone and its end is not recorded yet");
    let end = tokio::time::timeout(EXIT_RECORD_TIMEOUT, recorded).await.map_err(lost)?;
    replay(key, offset, end, writer, dir).await
}

/// Sends the recorded output from `offset` on, and then the exit status from `end`, the final report about the runner.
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

/// Reads the final report about the runner from disk. A runner that ended without ever starting has a record of a different kind.
fn exit_record(dir: &DataDir, key: &RunnerKey) -> Option<v1::Observation> {
    read_unstarted_exit(dir, key).or_else(|| exit::read(&dir.runner(key)).ok()??.observation)
}

/// The part of a chunk at or after the byte offset `from`.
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

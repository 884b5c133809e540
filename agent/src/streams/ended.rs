//! Serves the viewers of a runner that has already ended. A *viewer* is a client that attaches to the runner's terminal. The
//! viewer gets the recorded output and then the exit status, as if it had been attached from the start. This matters for a
//! command that ends before anyone can attach.
//!
//! The exit status comes from the *exit record*, a file that says how the runner ended. It is normally written by the shim.

use std::time::Duration;

use stratavore_proto::v1;
use stratavore_proto::v1::attach_response::Message as Response;
use stratavore_proto::v1::host_stream_reply::Reply;

use super::{StreamFailure, Writer, next_unless_disconnected};
use crate::data_dir::DataDir;
use crate::data_dir::ledger::read_unstarted_exit;
use crate::epoch::RunnerKey;
use crate::runner;
use crate::shim::exit;

/// How many of the last lines a viewer gets if it gives no offset. This is about as much as a person would scroll through.
const TAIL_LINES: u64 = 1000;

/// How long to wait for the exit record. If the shim has died, the host agent (this process) writes the record instead, but only
/// after its attempts to reconnect to the shim have failed.
const EXIT_RECORD_TIMEOUT: Duration = Duration::from_secs(20);
const EXIT_RECORD_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Serves a newly attached viewer, beginning at byte `offset` of the output.
pub(super) async fn serve(
    key: &RunnerKey,
    offset: Option<u64>,
    writer: &mut Writer,
    dir: &DataDir,
) -> Result<(), StreamFailure> {
    let Some(exit_record) = read_exit_record(dir, key) else { return Err(StreamFailure::not_found(key)) };
    let ready = v1::AttachReady { epoch: Some(key.epoch().into()), ..Default::default() };
    send(writer, Response::Ready(ready)).await?;
    replay(key, offset, exit_record, writer, dir).await
}

/// Sends the remaining output to a viewer that had not received all of it when the shim exited.
pub(super) async fn send_remaining_output(
    key: &RunnerKey,
    offset: Option<u64>,
    writer: &mut Writer,
    dir: &DataDir,
) -> Result<(), StreamFailure> {
    let wait_for_record = async {
        loop {
            match read_exit_record(dir, key) {
                Some(exit_record) => return exit_record,
                None => tokio::time::sleep(EXIT_RECORD_POLL_INTERVAL).await,
            }
        }
    };
    let timeout_error = |_| {
        StreamFailure::refused(
            "internal",
            "the runner's shim has exited, and the runner's exit status is not recorded yet",
        )
    };
    let exit_record =
        tokio::time::timeout(EXIT_RECORD_TIMEOUT, wait_for_record).await.map_err(timeout_error)?;
    replay(key, offset, exit_record, writer, dir).await
}

/// Sends the recorded output from `offset` on, and then the exit status.
async fn replay(
    key: &RunnerKey,
    offset: Option<u64>,
    exit_record: v1::Observation,
    writer: &mut Writer,
    dir: &DataDir,
) -> Result<(), StreamFailure> {
    let tail_lines = offset.is_none().then_some(TAIL_LINES);
    let request = v1::ReadLogsRequest { tail_lines, ..Default::default() };
    let mut chunks = runner::read_logs(&dir.epoch_dir(key), request, None);
    while let Some(chunk) = next_unless_disconnected(&mut chunks, writer).await {
        let chunk = chunk.map_err(|error| {
            StreamFailure::refused("internal", &format!("the output log cannot be read: {error}"))
        })?;
        if let Some(output) = output_from_offset(chunk, offset.unwrap_or(0)) {
            send(writer, Response::Output(output)).await?;
        }
    }
    send(writer, Response::Exit(v1::AttachExit { exit: exit_record.exit })).await
}

async fn send(writer: &mut Writer, message: Response) -> Result<(), StreamFailure> {
    writer.write(Reply::Attach(v1::AttachResponse { message: Some(message) })).await
}

/// Reads the runner's exit record. A runner that ended without ever starting has its record in a separate file, which is tried
/// first. The result is an `Observation`, a report on the runner's state that includes the exit status.
fn read_exit_record(dir: &DataDir, key: &RunnerKey) -> Option<v1::Observation> {
    read_unstarted_exit(dir, key).or_else(|| exit::read(&dir.epoch_dir(key)).ok()??.observation)
}

/// The part of a chunk at or after the byte offset `from`.
fn output_from_offset(mut chunk: v1::ReadLogsResponse, from: u64) -> Option<v1::AttachOutput> {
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
        assert_eq!(output_from_offset(chunk.clone(), 16), None);
        let part = output_from_offset(chunk.clone(), 14).unwrap();
        assert_eq!((part.data.as_ref(), part.offset), (b"ef".as_ref(), 14));
        assert_eq!(output_from_offset(chunk, 0).unwrap().offset, 10);
    }
}

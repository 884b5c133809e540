//! Reads the output of a runner from its log files, whether or not the runner is still running. The files are written by the
//! shim.
//!
//! The log is split into files called *segments*, each named by the offset of its first byte in the output. Bytes can be missing,
//! because old segments are deleted and output is lost while the disk is full. Responses report missing bytes in `dropped_bytes`.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stratavore_proto::v1;
use tokio::sync::{mpsc, watch};

use crate::shim::exit;
use crate::shim::log::reader::{LogReader, Piece};
use crate::shim::log::{self, list_segment_offsets};
use crate::shim::wire::Stream;

/// The maximum number of output bytes in one response.
const RESPONSE_BYTES_MAX: usize = 32 * 1024;

/// The maximum number of responses queued for a client.
const QUEUED_RESPONSES_MAX: usize = 8;

/// How often the log is polled for more output if the request sets `follow`. Polling is simpler than watching the files. The
/// delay is acceptable, because users who need output at once can connect to the runner's terminal instead.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The limit on a request's `tail_lines`, which asks for only the last lines of the output. A larger value is reduced to this
/// limit, because one offset is kept in memory for each line.
const TAIL_LINES_MAX: u64 = 10_000_000;

/// Streams a runner's recorded output: all of it, or from the line or time that the request names. `dir` is the runner's
/// directory.
///
/// If the request sets `follow`, the stream continues until the runner has ended and all its output has been sent. The runner has
/// ended when `ended` becomes true, or when the files in `dir` record its end.
#[must_use]
pub fn read_logs(
    dir: &Path,
    request: v1::ReadLogsRequest,
    ended: Option<watch::Receiver<bool>>,
) -> mpsc::Receiver<io::Result<v1::ReadLogsResponse>> {
    let (sender, receiver) = mpsc::channel(QUEUED_RESPONSES_MAX);
    let dir = dir.to_owned();
    tokio::spawn(async move {
        if let Err(error) = send_output(dir, request, ended, &sender).await {
            // A client that has disconnected does not need the error.
            drop(sender.send(Err(error)).await);
        }
    });
    receiver
}

async fn send_output(
    dir: PathBuf,
    request: v1::ReadLogsRequest,
    ended: Option<watch::Receiver<bool>>,
    sender: &mpsc::Sender<io::Result<v1::ReadLogsResponse>>,
) -> io::Result<()> {
    let log_dir = log::dir(&dir);
    let follow = request.follow;
    let mut source = run_blocking(move || {
        let from = start_offset(&log_dir, &request)?;
        Ok(OutputSource { reader: LogReader::new(&log_dir, from), missing_reported: 0 })
    })
    .await?;
    loop {
        // Check for the end before reading. If the runner has already ended, this pass is certain to read all its output.
        let is_last_pass = !follow || has_ended(&dir, ended.as_ref())?;
        loop {
            let (returned_source, responses) = run_blocking(move || {
                let responses = source.read_responses()?;
                Ok((source, responses))
            })
            .await?;
            source = returned_source;
            if responses.is_empty() {
                break;
            }
            for response in responses {
                if sender.send(Ok(response)).await.is_err() {
                    return Ok(());
                }
            }
        }
        // `reader.has_ended()` is true once the reader has reached the end marker, which the shim writes after the last output.
        if is_last_pass || source.reader.has_ended() {
            let (offset, dropped_bytes) = (source.reader.next_offset(), source.take_unreported_missing());
            if dropped_bytes > 0 {
                let trailing_gap = v1::ReadLogsResponse { offset, dropped_bytes, ..Default::default() };
                drop(sender.send(Ok(trailing_gap)).await);
            }
            return Ok(());
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = sender.closed() => return Ok(()),
        }
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn has_ended(dir: &Path, ended: Option<&watch::Receiver<bool>>) -> io::Result<bool> {
    Ok(ended.is_some_and(|ended| *ended.borrow()) || exit::read(dir)?.is_some())
}

/// A log that is being sent.
struct OutputSource {
    reader: LogReader,
    /// The number of missing bytes that have been reported to the client.
    missing_reported: u64,
}

impl OutputSource {
    /// Returns the number of missing bytes that have not been reported yet, and counts them as reported.
    fn take_unreported_missing(&mut self) -> u64 {
        let missing = self.reader.missing_bytes();
        missing - std::mem::replace(&mut self.missing_reported, missing)
    }

    /// Reads up to `RESPONSE_BYTES_MAX` bytes of further output. The result is empty if there is none for now.
    ///
    /// A terminal writes in pieces of a few bytes, and each response costs several switches between threads and processes.
    /// Therefore pieces are merged into one response. A new response begins only after missing bytes, or where the output
    /// switches between stdout and stderr.
    fn read_responses(&mut self) -> io::Result<Vec<v1::ReadLogsResponse>> {
        // Each piece comes with the number of bytes that are missing before it.
        let mut pieces: Vec<(Piece, u64)> = Vec::new();
        let mut capacity = RESPONSE_BYTES_MAX;
        while capacity > 0
            && let Some(piece) = self.reader.read(capacity)?
        {
            capacity -= piece.data.len();
            let missing = self.take_unreported_missing();
            match pieces.last_mut() {
                Some((last, _)) if missing == 0 && last.stream == piece.stream => {
                    last.data.extend(piece.data)
                }
                _ => pieces.push((piece, missing)),
            }
        }
        Ok(pieces.into_iter().map(|(piece, missing)| build_response(piece, missing)).collect())
    }
}

fn build_response(piece: Piece, dropped_bytes: u64) -> v1::ReadLogsResponse {
    v1::ReadLogsResponse {
        offset: piece.offset,
        time_unix_ms: i64::try_from(piece.wall_ms).unwrap_or(i64::MAX),
        stderr: piece.stream == Stream::Err,
        dropped_bytes,
        data: piece.data.into(),
    }
}

/// The offset at which to start reading. If the request has both `tail_lines` and `since_unix_ms`, the later offset is used.
fn start_offset(log_dir: &Path, request: &v1::ReadLogsRequest) -> io::Result<u64> {
    let tail = match request.tail_lines {
        Some(lines) => tail_offset(log_dir, lines.min(TAIL_LINES_MAX))?,
        None => 0,
    };
    let since = match request.since_unix_ms {
        Some(since) => since_offset(log_dir, u64::try_from(since).unwrap_or(0))?,
        None => 0,
    };
    Ok(tail.max(since))
}

/// The offset at which the last `lines` lines begin. An unfinished last line counts as a line. The segments are read from newest
/// to oldest.
fn tail_offset(log_dir: &Path, lines: u64) -> io::Result<u64> {
    let segment_starts = list_segment_offsets(log_dir)?;
    let mut newlines: VecDeque<u64> = VecDeque::new();
    // The offset at which the output ends. It is set while the newest segment is read.
    let mut end = None;
    for (index, start) in segment_starts.iter().enumerate().rev() {
        let next_start = segment_starts.get(index + 1).copied().unwrap_or(u64::MAX);
        let segment_newlines =
            newlines_in_segment(log_dir, *start, next_start, end.is_none().then_some(&mut end))?;
        for newline in segment_newlines.into_iter().rev() {
            newlines.push_front(newline);
        }
        // Up to `lines + 1` newlines are needed: one at the end of each requested line, and one before the first of these lines.
        if newlines.len() as u64 > lines {
            break;
        }
    }
    let end = end.unwrap_or(0);
    let has_unfinished_line = newlines.back().is_none_or(|newline| newline + 1 < end);
    // The requested lines begin after the n-th newline from the end.
    let nth_last = if has_unfinished_line { lines } else { lines + 1 };
    let Some(nth_last) = usize::try_from(nth_last).ok().filter(|n| *n > 0) else { return Ok(end) };
    Ok(newlines
        .len()
        .checked_sub(nth_last)
        .and_then(|index| newlines.get(index))
        .map_or(0, |newline| newline + 1))
}

/// Returns the offsets of the newlines in the segment that begins at `start`. The next segment begins at `next_start`. The caller
/// passes `output_end` only for the newest segment. This function then sets `output_end` to the offset after the last byte read.
fn newlines_in_segment(
    log_dir: &Path,
    start: u64,
    next_start: u64,
    output_end: Option<&mut Option<u64>>,
) -> io::Result<Vec<u64>> {
    let mut reader = LogReader::new(log_dir, start);
    let mut segment_newlines = Vec::new();
    while reader.next_offset() < next_start {
        let Some(piece) = reader.read(RESPONSE_BYTES_MAX)? else { break };
        let offsets = piece.data.iter().zip(piece.offset..).filter(|(byte, _)| **byte == b'\n');
        segment_newlines.extend(offsets.map(|(_, offset)| offset).filter(|offset| *offset < next_start));
    }
    if let Some(output_end) = output_end {
        *output_end = Some(reader.next_offset());
    }
    Ok(segment_newlines)
}

/// The offset of the first output written at `since` (milliseconds since the Unix epoch) or later.
fn since_offset(log_dir: &Path, since: u64) -> io::Result<u64> {
    let mut reader = LogReader::new(log_dir, 0);
    // Return the end of the last piece before `since`, not the start of the next piece. If output is missing between the two, it
    // might have been written after `since`, so the client must be told about the gap.
    let mut older_end = 0;
    while let Some(piece) = reader.read(RESPONSE_BYTES_MAX)? {
        if piece.wall_ms >= since {
            return Ok(older_end);
        }
        older_end = reader.next_offset();
    }
    Ok(reader.next_offset())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shim::log::kind;
    use crate::shim::log::writer::{Limits, LogWriter};

    fn log_with(text: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let limits = Limits { segment_bytes: 64, segments: 1000 };
        let mut log = LogWriter::open(&log::dir(dir.path()), limits).unwrap();
        for piece in text.as_bytes().chunks(7) {
            log.record_output(kind::OUT, piece);
        }
        log.record_end();
        dir
    }

    fn tail(text: &str, lines: u64) -> String {
        let dir = log_with(text);
        let from = tail_offset(&log::dir(dir.path()), lines).unwrap();
        text[usize::try_from(from).unwrap()..].to_owned()
    }

    #[test]
    fn tail_offset_finds_the_last_lines() {
        let text: String = (0..50).map(|n| format!("line {n}\n")).collect();
        for lines in 0..=60u64 {
            let all: Vec<&str> = text.split_inclusive('\n').collect();
            let skip = all.len().saturating_sub(usize::try_from(lines).unwrap());
            assert_eq!(tail(&text, lines), all[skip..].concat(), "{lines} lines");
            let unfinished = format!("{text}unfinished");
            let all: Vec<&str> = unfinished.split_inclusive('\n').collect();
            let skip = all.len().saturating_sub(usize::try_from(lines).unwrap());
            assert_eq!(
                tail(&unfinished, lines),
                all[skip..].concat(),
                "{lines} lines, the last one unfinished"
            );
        }
        assert_eq!(tail("", 5), "");
    }

    #[tokio::test]
    async fn all_output_is_sent_and_then_the_stream_ends() {
        let text: String = (0..500).map(|n| format!("line {n}\n")).collect();
        let dir = log_with(&text);
        for follow in [false, true] {
            let request = v1::ReadLogsRequest { follow, ..Default::default() };
            let mut responses = read_logs(dir.path(), request, None);
            let mut seen = Vec::new();
            while let Some(response) = responses.recv().await {
                let response = response.unwrap();
                assert_eq!(response.offset, seen.len() as u64);
                assert!(seen.is_empty(), "small pieces should be merged into one response");
                seen.extend(response.data);
            }
            assert_eq!(String::from_utf8(seen).unwrap(), text);
        }
    }

    #[test]
    fn a_since_time_in_the_future_skips_all_output() {
        let dir = log_with("old\n");
        let log_dir = log::dir(dir.path());
        assert_eq!(since_offset(&log_dir, u64::MAX).unwrap(), 4);
        assert_eq!(since_offset(&log_dir, 1).unwrap(), 0);
    }

    #[tokio::test]
    async fn deleted_output_that_is_newer_than_the_since_time_is_reported_as_dropped() {
        let dir = log_with(&"line\n".repeat(100));
        let log_dir = log::dir(dir.path());
        std::fs::remove_file(log::segment_path(&log_dir, 0)).unwrap();
        let request = v1::ReadLogsRequest { since_unix_ms: Some(1), ..Default::default() };
        let first = read_logs(dir.path(), request, None).recv().await.unwrap().unwrap();
        assert!(first.offset > 0 && first.dropped_bytes == first.offset, "{first:?}");
    }
}

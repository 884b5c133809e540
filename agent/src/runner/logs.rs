//! Reads a runner's output from its log files, whether or not the runner is still running. The log is split into *segments*, each named
//! by the offset of its first byte in the output. Bytes may be missing, because old segments are deleted and a full disk drops output.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stratavore_proto::v1;
use tokio::sync::{mpsc, watch};

use crate::shim::exit;
use crate::shim::log::reader::{LogReader, Piece};
use crate::shim::log::{self, segments};
use crate::shim::wire::Stream;

/// The most output bytes in one message.
const CHUNK_BYTES_MAX: usize = 32 * 1024;

/// The most messages queued for a client.
const CHUNKS_MAX: usize = 8;

/// The interval at which a followed log is polled for more output. That is simpler than watching the files, and users who need output
/// without delay attach to the terminal.
const FOLLOW_PAUSE: Duration = Duration::from_millis(50);

/// The most lines that `tail_lines` may ask for; one offset is kept in memory for each.
const TAIL_LINES_MAX: u64 = 10_000_000;

/// Streams the recorded output of the runner in `dir`: all of it, or from the line or time the request names. With `follow` it continues
/// until `ended` turns true (or the end is recorded) and everything has been sent.
#[must_use]
pub fn read_logs(
    dir: &Path,
    request: v1::ReadLogsRequest,
    ended: Option<watch::Receiver<bool>>,
) -> mpsc::Receiver<io::Result<v1::ReadLogsResponse>> {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let dir = dir.to_owned();
    tokio::spawn(async move {
        if let Err(error) = stream(dir, request, ended, &sender).await {
            // A client that has disconnected does not need the error.
            drop(sender.send(Err(error)).await);
        }
    });
    receiver
}

async fn stream(
    dir: PathBuf,
    request: v1::ReadLogsRequest,
    ended: Option<watch::Receiver<bool>>,
    sender: &mpsc::Sender<io::Result<v1::ReadLogsResponse>>,
) -> io::Result<()> {
    let log_dir = log::dir(&dir);
    let follow = request.follow;
    let mut source = blocking(move || {
        let from = start_offset(&log_dir, &request)?;
        Ok(Source { reader: LogReader::new(&log_dir, from), missing_reported: 0 })
    })
    .await?;
    loop {
        // Checked before reading, so that all output recorded before the end is certain to be read.
        let is_last_pass = !follow || has_ended(&dir, ended.as_ref())?;
        loop {
            let (returned_source, chunks) = blocking(move || {
                let chunks = source.next()?;
                Ok((source, chunks))
            })
            .await?;
            source = returned_source;
            if chunks.is_empty() {
                break;
            }
            for chunk in chunks {
                if sender.send(Ok(chunk)).await.is_err() {
                    return Ok(());
                }
            }
        }
        if is_last_pass || source.reader.ended() {
            let (offset, dropped_bytes) = (source.reader.next_offset(), source.take_unreported_missing());
            if dropped_bytes > 0 {
                let trailing_gap = v1::ReadLogsResponse { offset, dropped_bytes, ..Default::default() };
                drop(sender.send(Ok(trailing_gap)).await);
            }
            return Ok(());
        }
        tokio::select! {
            () = tokio::time::sleep(FOLLOW_PAUSE) => {}
            () = sender.closed() => return Ok(()),
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn has_ended(dir: &Path, ended: Option<&watch::Receiver<bool>>) -> io::Result<bool> {
    Ok(ended.is_some_and(|ended| *ended.borrow()) || exit::read(dir)?.is_some())
}

/// A log that is being sent.
struct Source {
    reader: LogReader,
    /// The number of missing bytes that have been reported to the client.
    missing_reported: u64,
}

impl Source {
    /// Returns the number of missing bytes that have not been reported yet, and counts them as reported.
    fn take_unreported_missing(&mut self) -> u64 {
        let missing = self.reader.missing();
        missing - std::mem::replace(&mut self.missing_reported, missing)
    }

    /// About one message's worth of the next output; empty when there is no more for now. A terminal writes in pieces of a few bytes,
    /// and each message costs several switches between threads and processes, so pieces are batched.
    fn next(&mut self) -> io::Result<Vec<v1::ReadLogsResponse>> {
        // Each piece comes with the number of bytes that are missing before it.
        let mut chunks: Vec<(Piece, u64)> = Vec::new();
        let mut capacity = CHUNK_BYTES_MAX;
        while capacity > 0
            && let Some(piece) = self.reader.read(capacity)?
        {
            capacity -= piece.data.len();
            let dropped = self.take_unreported_missing();
            match chunks.last_mut() {
                Some((last, _)) if dropped == 0 && last.stream == piece.stream => {
                    last.data.extend(piece.data)
                }
                _ => chunks.push((piece, dropped)),
            }
        }
        Ok(chunks.into_iter().map(|(piece, dropped)| response(piece, dropped)).collect())
    }
}

fn response(piece: Piece, dropped_bytes: u64) -> v1::ReadLogsResponse {
    v1::ReadLogsResponse {
        offset: piece.offset,
        time_unix_ms: i64::try_from(piece.wall_ms).unwrap_or(i64::MAX),
        stderr: piece.stream == Stream::Err,
        dropped_bytes,
        data: piece.data.into(),
    }
}

/// The offset from which to read: the later one of what `tail_lines` and `since` name.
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

/// Where the last `lines` lines begin; an unfinished last line counts as one. Reads backwards by segments.
fn tail_offset(log_dir: &Path, lines: u64) -> io::Result<u64> {
    let segment_starts = segments(log_dir)?;
    let mut newlines: VecDeque<u64> = VecDeque::new();
    // The offset at which the output ends. It is set while the newest segment is read.
    let mut end = None;
    for (at, first) in segment_starts.iter().enumerate().rev() {
        let stop = segment_starts.get(at + 1).copied().unwrap_or(u64::MAX);
        let found = newlines_between(log_dir, *first, stop, end.is_none().then_some(&mut end))?;
        for newline in found.into_iter().rev() {
            newlines.push_front(newline);
        }
        // One more than requested: a line begins after the preceding newline.
        if newlines.len() as u64 > lines {
            break;
        }
    }
    let end = end.unwrap_or(0);
    let has_unfinished_line = newlines.back().is_none_or(|newline| newline + 1 < end);
    // The tail begins after this newline, counted from the end.
    let nth_last = if has_unfinished_line { lines } else { lines + 1 };
    let Some(nth_last) = usize::try_from(nth_last).ok().filter(|n| *n > 0) else { return Ok(end) };
    Ok(newlines.len().checked_sub(nth_last).and_then(|at| newlines.get(at)).map_or(0, |newline| newline + 1))
}

/// Offsets of the newlines from `first` up to `stop`, which is one segment. `end`, if given, receives the offset after the last byte read.
fn newlines_between(
    log_dir: &Path,
    first: u64,
    stop: u64,
    end: Option<&mut Option<u64>>,
) -> io::Result<Vec<u64>> {
    let mut reader = LogReader::new(log_dir, first);
    let mut found = Vec::new();
    while reader.next_offset() < stop {
        let Some(piece) = reader.read(CHUNK_BYTES_MAX)? else { break };
        let offsets = piece.data.iter().zip(piece.offset..).filter(|(byte, _)| **byte == b'\n');
        found.extend(offsets.map(|(_, offset)| offset).filter(|offset| *offset < stop));
    }
    if let Some(end) = end {
        *end = Some(reader.next_offset());
    }
    Ok(found)
}

/// The offset of the first output written at `since` (milliseconds since the Unix epoch) or later.
fn since_offset(log_dir: &Path, since: u64) -> io::Result<u64> {
    let mut reader = LogReader::new(log_dir, 0);
    // Start after the last older piece, not at the first newer one. Output that is missing between them may be in the requested range,
    // so it must be reported.
    let mut older_end = 0;
    while let Some(piece) = reader.read(CHUNK_BYTES_MAX)? {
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
            log.output(kind::OUT, piece);
        }
        log.end_of_output();
        dir
    }

    fn tail(text: &str, lines: u64) -> String {
        let dir = log_with(text);
        let from = tail_offset(&log::dir(dir.path()), lines).unwrap();
        text[usize::try_from(from).unwrap()..].to_owned()
    }

    #[test]
    fn tails_agree_with_the_text() {
        let text: String = (0..50).map(|n| format!("line {n}\n")).collect();
        for lines in 0..=60u64 {
            let all: Vec<&str> = text.split_inclusive('\n').collect();
            let skip = all.len().saturating_sub(usize::try_from(lines).unwrap());
            assert_eq!(tail(&text, lines), all[skip..].concat(), "{lines} lines");
            let open = format!("{text}unfinished");
            let all: Vec<&str> = open.split_inclusive('\n').collect();
            let skip = all.len().saturating_sub(usize::try_from(lines).unwrap());
            assert_eq!(tail(&open, lines), all[skip..].concat(), "{lines} lines, the last one open");
        }
        assert_eq!(tail("", 5), "");
    }

    #[tokio::test]
    async fn all_output_is_sent_and_then_the_stream_ends() {
        let text: String = (0..500).map(|n| format!("line {n}\n")).collect();
        let dir = log_with(&text);
        for follow in [false, true] {
            let request = v1::ReadLogsRequest { follow, ..Default::default() };
            let mut chunks = read_logs(dir.path(), request, None);
            let mut seen = Vec::new();
            while let Some(chunk) = chunks.recv().await {
                let chunk = chunk.unwrap();
                assert_eq!(chunk.offset, seen.len() as u64);
                assert!(seen.is_empty(), "small pieces travel together");
                seen.extend(chunk.data);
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
    async fn output_rotated_away_after_the_since_time_is_reported_as_dropped() {
        let dir = log_with(&"line\n".repeat(100));
        let log_dir = log::dir(dir.path());
        std::fs::remove_file(log::segment_path(&log_dir, 0)).unwrap();
        let request = v1::ReadLogsRequest { since_unix_ms: Some(1), ..Default::default() };
        let first = read_logs(dir.path(), request, None).recv().await.unwrap().unwrap();
        assert!(first.offset > 0 && first.dropped_bytes == first.offset, "{first:?}");
    }
}

//! Shows the logs of all processes of the local cluster in one terminal, for `stratavore up --foreground`. The local cluster is
//! the set of daemons (nodes and host agents) that `stratavore up` starts on this machine. Each line is prefixed with the name of
//! its process.
//!
//! The processes write to their log files as usual, and this module follows the files. That way no process fails when the
//! terminal goes away.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use super::record::LocalClusterRecord;
use crate::filter;
use crate::view;

/// Poll interval for the logs.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The most bytes that are read from one log in one poll.
const CHUNK_BYTES: u64 = 256 * 1024;

/// Follows the log files of all processes of the local cluster.
#[derive(Debug)]
pub(crate) struct Tails(Vec<Tail>);

/// Follows one log file.
#[derive(Debug)]
struct Tail {
    /// The name of the process that writes the log.
    name: String,
    path: PathBuf,
    /// How many bytes of the file have been read.
    offset: u64,
    /// Bytes that have been read but not yet returned. Between polls, this is the beginning of an incomplete line.
    buffer: Vec<u8>,
}

impl Tails {
    /// Starts following each log at its current end. `record` lists the processes of the local cluster.
    pub(crate) fn new(record: &LocalClusterRecord) -> Self {
        let new_tail = |name: &str, path: &PathBuf| Tail {
            name: name.to_owned(),
            path: path.clone(),
            offset: std::fs::metadata(path).map_or(0, |metadata| metadata.len()),
            buffer: Vec::new(),
        };
        Self(record.members().map(|member| new_tail(&member.name, &member.log)).collect())
    }

    /// Prints new lines until the future is dropped.
    pub(crate) async fn follow(&mut self) {
        loop {
            self.print_new_lines();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints the lines that were added since the last call.
    pub(crate) fn print_new_lines(&mut self) {
        for tail in &mut self.0 {
            for line in tail.read_new_lines() {
                view::print_message(&format!("{} | {}", tail.name, filter::one_line(&line)));
            }
        }
    }
}

impl Tail {
    /// Returns the lines that were completed since the last call.
    fn read_new_lines(&mut self) -> Vec<String> {
        // If the log is missing or unreadable, the next poll tries again.
        self.fill_buffer().unwrap_or(0);
        let Some(last_newline) = self.buffer.iter().rposition(|byte| *byte == b'\n') else {
            return Vec::new();
        };
        let rest = self.buffer.split_off(last_newline + 1);
        let complete = std::mem::replace(&mut self.buffer, rest);
        String::from_utf8_lossy(&complete).lines().map(str::to_owned).collect()
    }

    /// Appends new bytes of the file to `buffer`, and returns how many were read.
    fn fill_buffer(&mut self) -> std::io::Result<usize> {
        let mut file = File::open(&self.path)?;
        if file.metadata()?.len() < self.offset {
            // The log was rotated or truncated.
            self.offset = 0;
        }
        file.seek(SeekFrom::Start(self.offset))?;
        let read_bytes = file.take(CHUNK_BYTES).read_to_end(&mut self.buffer)?;
        self.offset += read_bytes as u64;
        Ok(read_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_new_lines_are_shown_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.log");
        let mut tail = Tail { name: "x".to_owned(), path: path.clone(), offset: 0, buffer: Vec::new() };
        assert!(tail.read_new_lines().is_empty());
        std::fs::write(&path, "a\nb").unwrap();
        assert_eq!(tail.read_new_lines(), ["a"]);
        std::fs::write(&path, "a\nbc\nd\n").unwrap();
        assert_eq!(tail.read_new_lines(), ["bc", "d"]);
        std::fs::write(&path, "new\n").unwrap();
        assert_eq!(tail.read_new_lines(), ["new"]);
    }
}

//! Shows the logs of all processes of the local cluster in one terminal, for `up --foreground`. Each line is prefixed with the
//! name of its process.
//!
//! The processes write to their log files as usual, and this module follows the files. That way no process fails when the
//! terminal goes away.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use super::record::Record;
use crate::filter;
use crate::view;

/// Poll interval for the logs.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The most bytes that are read from one log in one poll.
const CHUNK_BYTES: u64 = 256 * 1024;

/// Follows the log files of all nodes and agents.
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
    /// The beginning of a line that is not complete yet.
    partial_line: Vec<u8>,
}

impl Tails {
    /// Begins at the current end of each log. `record` lists the processes of the local cluster.
    pub(crate) fn new(record: &Record) -> Self {
        let tail = |name: &str, path: &PathBuf| Tail {
            name: name.to_owned(),
            path: path.clone(),
            offset: std::fs::metadata(path).map_or(0, |metadata| metadata.len()),
            partial_line: Vec::new(),
        };
        Self(record.members().map(|member| tail(&member.name, &member.log)).collect())
    }

    /// Prints new lines until the future is dropped.
    pub(crate) async fn run(&mut self) {
        loop {
            self.show();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints the lines that were added since the last call.
    pub(crate) fn show(&mut self) {
        for tail in &mut self.0 {
            for line in tail.lines() {
                view::print_message(&format!("{} | {}", tail.name, filter::one_line(&line)));
            }
        }
    }
}

impl Tail {
    /// Returns the lines that were completed since the last call.
    fn lines(&mut self) -> Vec<String> {
        // If the log is missing or unreadable, the next poll tries again.
        self.read().unwrap_or(0);
        let Some(end) = self.partial_line.iter().rposition(|byte| *byte == b'\n') else { return Vec::new() };
        let rest = self.partial_line.split_off(end + 1);
        let complete = std::mem::replace(&mut self.partial_line, rest);
        String::from_utf8_lossy(&complete).lines().map(str::to_owned).collect()
    }

    /// Appends new bytes of the file to `partial_line`, and returns their number.
    fn read(&mut self) -> std::io::Result<usize> {
        let mut file = File::open(&self.path)?;
        if file.metadata()?.len() < self.offset {
            // The log was rotated or truncated.
            self.offset = 0;
        }
        file.seek(SeekFrom::Start(self.offset))?;
        let read_bytes = file.take(CHUNK_BYTES).read_to_end(&mut self.partial_line)?;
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
        let mut tail = Tail { name: "x".to_owned(), path: path.clone(), offset: 0, partial_line: Vec::new() };
        assert!(tail.lines().is_empty());
        std::fs::write(&path, "a\nb").unwrap();
        assert_eq!(tail.lines(), ["a"]);
        std::fs::write(&path, "a\nbc\nd\n").unwrap();
        assert_eq!(tail.lines(), ["bc", "d"]);
        std::fs::write(&path, "new\n").unwrap();
        assert_eq!(tail.lines(), ["new"]);
    }
}

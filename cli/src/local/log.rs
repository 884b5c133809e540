//! Opens and reads the log files of the processes in the cluster that `stratavore up` starts on this machine.

use std::fs::OpenOptions;
use std::io;
use std::path::Path;

/// A log longer than this is rotated when its process next starts. One old log is kept beside the new one.
const LOG_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Opens a log for appending, and rotates it first if it is too long.
///
/// # Errors
/// Fails when the file cannot be renamed or opened.
pub(crate) fn open_log(path: &Path) -> io::Result<std::fs::File> {
    if std::fs::metadata(path).is_ok_and(|metadata| metadata.len() > LOG_BYTES_MAX) {
        std::fs::rename(path, path.with_extension("log.1"))?;
    }
    OpenOptions::new().create(true).append(true).open(path)
}

/// Summarizes a log for an error message. Returns its last `error:` line, with the `cause:` and `next:` (what to do next) lines
/// that follow it. If the log has no `error:` line, returns its last line.
pub(crate) fn summarize_log(path: &Path) -> String {
    let text =
        std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let Some(error_index) = lines.iter().rposition(|line| line.starts_with("error: ")) else {
        return lines.last().copied().unwrap_or("its log is empty").to_owned();
    };
    let text_after = |label| lines[error_index..].iter().take(3).find_map(|line| line.strip_prefix(label));
    let parts = [text_after("error: "), text_after("cause: "), text_after("next: ")];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_error_of_a_log_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("x.log");
        std::fs::write(&log, "error: old\ninfo\nerror: port taken\ncause: x\nnext: y\nbye\n").unwrap();
        assert_eq!(summarize_log(&log), "port taken; x; y");
        std::fs::write(&log, "a\nb\n").unwrap();
        assert_eq!(summarize_log(&log), "b");
        assert_eq!(summarize_log(&dir.path().join("none")), "its log is empty");
    }
}

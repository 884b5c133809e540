//! Reads lines from a file descriptor. Each call makes only one `read` system call, so that a single thread can serve several
//! descriptors.

use std::io::{self, Write};
use std::os::fd::AsFd;

use rustix::io::Errno;

use super::terminal;

const READ_BYTES: usize = 16 << 10;
/// A longer line is returned in parts.
const LINE_BYTES_MAX: usize = 64 << 20;

/// Splits one descriptor's input into lines.
#[derive(Default)]
pub(super) struct Lines {
    unfinished_line: Vec<u8>,
    /// Whether the end of the input has been reached, or a read has failed.
    pub(super) has_ended: bool,
}

impl Lines {
    /// Reads once, and returns the non-empty lines that are now complete. A carriage return ends a line too. If `source` is a
    /// terminal, this also echoes the input to stdout and handles line-editing keys such as Backspace.
    pub(super) fn read(&mut self, source: impl AsFd) -> Vec<String> {
        let (mut buffer, is_terminal) = ([0; READ_BYTES], rustix::termios::isatty(&source));
        let bytes = match rustix::io::read(source, &mut buffer) {
            Err(Errno::INTR | Errno::AGAIN) => return Vec::new(),
            Ok(0) | Err(_) => {
                self.has_ended = true;
                // Complete the last line, in case it has no newline.
                b"\n".as_slice()
            }
            Ok(length) => &buffer[..length],
        };
        let (mut lines, mut echo) = (Vec::new(), Vec::new());
        for &byte in bytes {
            if !is_terminal {
                self.unfinished_line.push(byte);
            } else if byte == terminal::END_OF_INPUT && self.unfinished_line.is_empty() {
                self.has_ended = true;
                break;
            } else {
                terminal::apply_typed_byte(&mut self.unfinished_line, byte, &mut echo);
            }
            if matches!(byte, b'\n' | b'\r') || self.unfinished_line.len() > LINE_BYTES_MAX {
                let line = std::mem::take(&mut self.unfinished_line);
                lines.push(String::from_utf8_lossy(line.trim_ascii_end()).into_owned());
            }
        }
        if !echo.is_empty() {
            io::stdout().write_all(&echo).and_then(|()| io::stdout().flush()).ok();
        }
        lines.retain(|line| !line.is_empty());
        lines
    }
}

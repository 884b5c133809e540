//! Reads lines from a descriptor, one read at a time, so that a single thread can serve several descriptors.

use std::io::{self, Write};
use std::os::fd::AsFd;

use rustix::io::Errno;

use super::terminal;

const READ_BYTES: usize = 16 << 10;
/// A longer line is returned in parts.
const LINE_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Lines {
    unfinished: Vec<u8>,
    /// The input has ended.
    pub(super) ended: bool,
}

impl Lines {
    /// Reads once, and returns the non-empty lines that are now complete. A carriage return ends a line too. If `from` is a terminal, this
    /// also echoes the input to stdout and applies the editing keys.
    pub(super) fn read(&mut self, from: impl AsFd) -> Vec<String> {
        let (mut buffer, is_terminal) = ([0; READ_BYTES], rustix::termios::isatty(&from));
        let bytes = match rustix::io::read(from, &mut buffer) {
            Err(Errno::INTR | Errno::AGAIN) => return Vec::new(),
            Ok(0) | Err(_) => {
                self.ended = true;
                b"\n".as_slice()
            }
            Ok(length) => &buffer[..length],
        };
        let (mut lines, mut echo) = (Vec::new(), Vec::new());
        for &byte in bytes {
            if !is_terminal {
                self.unfinished.push(byte);
            } else if byte == terminal::END_OF_INPUT && self.unfinished.is_empty() {
                self.ended = true;
                break;
            } else {
                terminal::edit(&mut self.unfinished, byte, &mut echo);
            }
            if matches!(byte, b'\n' | b'\r') || self.unfinished.len() > LINE_BYTES_MAX {
                let line = std::mem::take(&mut self.unfinished);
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

//! Reads lines from a descriptor, one read at a time, so that a single thread can serve several descriptors.

use std::os::fd::AsFd;

use rustix::io::Errno;

const PIECE: usize = 16 << 10;
/// Longer lines are handed on in parts.
const LINE_MAX: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Lines {
    begun: Vec<u8>,
    pub(super) ended: bool,
}

impl Lines {
    /// The lines that one read completes, without empty ones. The Enter key of a raw terminal ends a line too.
    pub(super) fn read(&mut self, from: impl AsFd) -> Vec<String> {
        let mut buffer = [0; PIECE];
        let piece = match rustix::io::read(from, &mut buffer) {
            Err(Errno::INTR | Errno::AGAIN) => return Vec::new(),
            Ok(0) | Err(_) => {
                self.ended = true;
                b"\n".as_slice()
            }
            Ok(length) => &buffer[..length],
        };
        let is_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
        let mut lines = Vec::new();
        for part in piece.split_inclusive(is_end) {
            self.begun.extend_from_slice(part);
            if part.last().is_some_and(is_end) || self.begun.len() > LINE_MAX {
                lines.push(
                    String::from_utf8_lossy(std::mem::take(&mut self.begun).trim_ascii_end()).into_owned(),
                );
            }
        }
        lines.retain(|line| !line.is_empty());
        lines
    }
}

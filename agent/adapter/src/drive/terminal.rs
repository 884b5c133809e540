//! Line editing for a task or chat that runs in a terminal.
//!
//! In canonical mode the kernel edits the line, but drops everything after its first 4,095 bytes. Messages are often longer, so the
//! terminal leaves canonical mode, and this file echoes and edits instead. The kernel still turns Ctrl-C into a signal.

use std::io;

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::order::MARK;
use crate::{Kind, Mode, Start};

/// Ctrl-D, Ctrl-H, Ctrl-U, Ctrl-W and the Backspace key.
pub(super) const END_OF_INPUT: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const ERASE_LINE: u8 = 0x15;
const ERASE_WORD: u8 = 0x17;
const DELETE: u8 = 0x7f;

/// Turns the kernel's line editing and echo off if `start` is a task or chat. Call it as early as possible, since a message may arrive
/// before the program has started.
pub fn accept_long_lines(start: &Start) {
    if is_task_or_chat(start) {
        set_canonical(false);
    }
}

pub(crate) fn is_task_or_chat(start: &Start) -> bool {
    start.kind != Kind::Command && start.mode != Mode::Terminal
}

/// Does nothing unless stdin is a terminal.
pub(crate) fn set_canonical(is_on: bool) {
    if let Ok(mut modes) = tcgetattr(io::stdin()) {
        modes.local_modes.set(LocalModes::ICANON | LocalModes::ECHO, is_on);
        tcsetattr(io::stdin(), OptionalActions::Now, &modes).ok();
    }
}

/// Applies one typed byte to the unfinished `line`, and appends what the terminal must show to `echo`.
pub(super) fn edit(line: &mut Vec<u8>, byte: u8, echo: &mut Vec<u8>) {
    let kept = match byte {
        BACKSPACE | DELETE => line.iter().rposition(|byte| !is_utf8_continuation(*byte)).unwrap_or(0),
        ERASE_WORD => line.trim_ascii_end().iter().rposition(u8::is_ascii_whitespace).map_or(0, |at| at + 1),
        ERASE_LINE => 0,
        END_OF_INPUT => return,
        _ => {
            line.push(byte);
            match byte {
                // A program has sent this line as JSON. The chat prints the message itself when its turn begins.
                _ if line.first() == Some(&(MARK as u8)) => {}
                b'\r' | b'\n' => echo.push(b'\n'),
                _ if is_shown_with_caret(byte) => echo.extend([b'^', byte + 0x40]),
                _ => echo.push(byte),
            }
            return;
        }
    };
    for erased in line.drain(kept..).filter(|byte| !is_utf8_continuation(*byte)) {
        echo.extend(b"\x08 \x08".repeat(if is_shown_with_caret(erased) { 2 } else { 1 }));
    }
}

fn is_utf8_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

/// The kernel echoes a control character such as Esc as `^[`, and so does [`edit`].
fn is_shown_with_caret(byte: u8) -> bool {
    byte < b' ' && byte != b'\t'
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(keys: &str) -> [String; 2] {
        let (mut line, mut echo) = (Vec::new(), Vec::new());
        keys.bytes().for_each(|byte| edit(&mut line, byte, &mut echo));
        [line, echo].map(|bytes| String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn keys_erase_a_character_a_word_or_the_line() {
        assert_eq!(edited("\x7faü\x7fb"), ["ab", "aü\x08 \x08b"]);
        assert_eq!(edited("\x1b\x08"), ["", "^[\x08 \x08\x08 \x08"]);
        assert_eq!(edited("one two \x17three")[0], "one three");
        assert_eq!(edited("one two\x15three\x04")[0], "three");
    }

    #[test]
    fn a_message_from_a_program_is_not_echoed() {
        assert_eq!(edited("\x10\"yes\"\n"), ["\x10\"yes\"\n", ""]);
    }
}

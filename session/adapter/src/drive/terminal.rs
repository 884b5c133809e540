//! Line editing for sessions in task or chat mode. In these modes the coding agent does not show its own terminal interface.
//! Instead, Stratavore reads the user's messages from the terminal as lines of text. A task ends when its work is done, while a
//! chat waits for the next message.
//!
//! In the terminal's canonical mode the kernel does the line editing, but it drops everything after the first 4,095 bytes of a
//! line. Messages are often longer, so this module turns canonical mode off and does the echoing and editing itself. The kernel
//! still turns Ctrl-C into a signal.

use std::io;

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::chat_command::ENCODED_COMMAND_PREFIX;
use crate::{Kind, Mode, Start};

/// Ctrl-D.
pub(super) const END_OF_INPUT: u8 = 0x04;
/// Ctrl-H.
const BACKSPACE: u8 = 0x08;
/// Ctrl-U.
const ERASE_LINE: u8 = 0x15;
/// Ctrl-W.
const ERASE_WORD: u8 = 0x17;
/// The Backspace key sends this byte.
const DELETE: u8 = 0x7f;

/// Turns off the kernel's line editing and echo if `start` describes a session in task or chat mode. Call this as early as
/// possible, because a message might arrive before the coding agent has started.
pub fn accept_long_lines(start: &Start) {
    if is_task_or_chat(start) {
        set_canonical(false);
    }
}

pub(crate) fn is_task_or_chat(start: &Start) -> bool {
    // `Kind::Command` is a plain program, not a coding agent. `Mode::Terminal` is the only mode besides task and chat.
    start.kind != Kind::Command && start.mode != Mode::Terminal
}

/// Turns the kernel's line editing and echo on or off. Does nothing unless stdin is a terminal.
pub(crate) fn set_canonical(is_on: bool) {
    if let Ok(mut modes) = tcgetattr(io::stdin()) {
        modes.local_modes.set(LocalModes::ICANON | LocalModes::ECHO, is_on);
        tcsetattr(io::stdin(), OptionalActions::Now, &modes).ok();
    }
}

/// Applies one typed byte to the unfinished `line`, and appends what the terminal must show to `echo`.
pub(super) fn apply_typed_byte(line: &mut Vec<u8>, byte: u8, echo: &mut Vec<u8>) {
    let kept_len = match byte {
        BACKSPACE | DELETE => line.iter().rposition(|byte| !is_utf8_continuation(*byte)).unwrap_or(0),
        ERASE_WORD => line.trim_ascii_end().iter().rposition(u8::is_ascii_whitespace).map_or(0, |at| at + 1),
        ERASE_LINE => 0,
        END_OF_INPUT => return,
        _ => {
            line.push(byte);
            match byte {
                // A line with this prefix is JSON sent by software, not text typed by a person. It is not echoed, because the
                // message in it is printed later, when the coding agent starts to work on that message.
                _ if line.first() == Some(&(ENCODED_COMMAND_PREFIX as u8)) => {}
                b'\r' | b'\n' => echo.push(b'\n'),
                _ if is_shown_with_caret(byte) => echo.extend([b'^', byte + 0x40]),
                _ => echo.push(byte),
            }
            return;
        }
    };
    for erased in line.drain(kept_len..).filter(|byte| !is_utf8_continuation(*byte)) {
        echo.extend(b"\x08 \x08".repeat(if is_shown_with_caret(erased) { 2 } else { 1 }));
    }
}

fn is_utf8_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

/// The kernel echoes control characters in caret notation, such as `^[` for Esc, and so does [`apply_typed_byte`].
fn is_shown_with_caret(byte: u8) -> bool {
    byte < b' ' && byte != b'\t'
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line_and_echo(keys: &str) -> [String; 2] {
        let (mut line, mut echo) = (Vec::new(), Vec::new());
        keys.bytes().for_each(|byte| apply_typed_byte(&mut line, byte, &mut echo));
        [line, echo].map(|bytes| String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn keys_erase_a_character_a_word_or_the_line() {
        assert_eq!(line_and_echo("\x7faü\x7fb"), ["ab", "aü\x08 \x08b"]);
        assert_eq!(line_and_echo("\x1b\x08"), ["", "^[\x08 \x08\x08 \x08"]);
        assert_eq!(line_and_echo("one two \x17three")[0], "one three");
        assert_eq!(line_and_echo("one two\x15three\x04")[0], "three");
    }

    #[test]
    fn an_encoded_command_is_not_echoed() {
        assert_eq!(line_and_echo("\x10\"yes\"\n"), ["\x10\"yes\"\n", ""]);
    }
}

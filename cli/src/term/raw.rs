//! Switches the user's terminal to raw mode and restores it afterwards. Commands such as `attach` "lend" the terminal to a remote
//! program, which can change any of its modes, so restoring also resets those modes. The file also provides the window size and
//! unbuffered output.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::OnceLock;

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use stratavore_proto::v1;

/// Puts these modes back to the values that a shell expects: mouse, focus reports, bracketed paste, synchronised output, cursor
/// keys, keypad, insert mode, wrap, reverse video, the kitty keyboard protocol, modifyOtherKeys, cursor shape and scroll region.
/// Only the last sequence, which resets the scroll region, moves the cursor (to the top left corner).
const RESET_MODES: &[u8] =
    b"\x1b[?9l\x1b[?1000l\x1b[?1001l\x1b[?1002l\x1b[?1003l\x1b[?1005l\x1b[?1006l\x1b[?1015l\
    \x1b[?1016l\x1b[?1004l\x1b[?2004l\x1b[?2026l\x1b[?2031l\x1b[?2048l\x1b[?1l\x1b>\x1b[4l\x1b[?7h\x1b[?5l\
    \x1b[<99u\x1b[=0u\x1b[>4m\x1b[0 q\x1b[r";

/// These two save and restore the cursor position, together with the colours and character sets.
const SAVE_CURSOR: &[u8] = b"\x1b7";
const RESTORE_CURSOR: &[u8] = b"\x1b8";

/// Turns colours off, selects ASCII and shows the cursor. It must come after `RESTORE_CURSOR`, which would restore the program's
/// colours and character sets.
const RESET_ATTRIBUTES: &[u8] = b"\x1b[0m\x1b(B\x0f\x1b[?25h";

/// These two save and restore the window title, which the remote program might change.
const TITLE_PUSH: &[u8] = b"\x1b[22;0t";
const TITLE_POP: &[u8] = b"\x1b[23;0t";

/// Resets the kitty keyboard flags. `RESET_MODES` does that too, but it must be repeated after leaving the alternate screen,
/// because each screen has its own flags.
const KEYBOARD_RESET: &[u8] = b"\x1b[<99u\x1b[=0u";

/// The termios settings of stdin before the terminal was first lent.
static ORIGINAL_TERMIOS: OnceLock<Termios> = OnceLock::new();

/// Restores the original termios settings, but writes no escape sequences. Call it before an exit that runs no destructors.
pub(crate) fn restore_termios() {
    if let Some(original) = ORIGINAL_TERMIOS.get() {
        tcsetattr(rustix::stdio::stdin(), OptionalActions::Now, original).ok();
    }
}

/// The modes that the remote program has left the terminal in, as far as they affect how to restore it.
#[derive(Debug, Clone, Default)]
pub(crate) struct TerminalState {
    /// The alternate screen is on.
    pub(crate) on_alternate_screen: bool,
    /// Origin mode is on: cursor positions are relative to the scroll region.
    pub(crate) in_origin_mode: bool,
    /// Escape sequences that undo the program's changes to other settings, such as the colour palette. These settings are not
    /// reset unless the program changed them.
    pub(crate) undo_sequences: Vec<u8>,
}

/// Keeps the terminal in raw mode. Dropping it restores the terminal, also during a panic or after a signal.
#[derive(Debug)]
pub(crate) struct RawModeGuard {
    /// A duplicate of stdin.
    input: OwnedFd,
    /// The original termios settings of stdin; `None` if stdin is not a terminal.
    original_termios: Option<Termios>,
    is_restored: bool,
}

impl RawModeGuard {
    /// Switches the terminal of stdin, if it is one, to raw mode.
    pub(crate) fn new() -> io::Result<Self> {
        let input = rustix::stdio::stdin().try_clone_to_owned()?;
        let original_termios = if input.is_terminal() { Some(tcgetattr(&input)?) } else { None };
        if let Some(original) = &original_termios {
            ORIGINAL_TERMIOS.get_or_init(|| original.clone());
        }
        let terminal = Self { input, original_termios, is_restored: false };
        terminal.enter_raw_mode()?;
        stdout()?.write_all(TITLE_PUSH)?;
        Ok(terminal)
    }

    /// Sets raw mode. It must be set again after this process has been suspended and resumed.
    pub(crate) fn enter_raw_mode(&self) -> io::Result<()> {
        let Some(original) = &self.original_termios else { return Ok(()) };
        let mut raw = original.clone();
        raw.make_raw();
        Ok(tcsetattr(&self.input, OptionalActions::Drain, &raw)?)
    }

    /// Resets the modes that the remote program changed, and then restores the termios settings. Further calls do nothing.
    pub(crate) fn restore(&mut self, state: &TerminalState) {
        if std::mem::replace(&mut self.is_restored, true) {
            return;
        }
        // A terminal that is gone needs no reset.
        if let Ok(mut output) = stdout() {
            drop(output.write_all(&restore_sequence(state)));
        }
        if let Some(original) = &self.original_termios {
            tcsetattr(&self.input, OptionalActions::Drain, original).ok();
        }
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        self.restore(&TerminalState::default());
    }
}

/// The bytes that restore the terminal. If the alternate screen is on, leaving it brings back the previous content and cursor.
/// Otherwise everything below the cursor is erased, and later output begins on the next line.
fn restore_sequence(state: &TerminalState) -> Vec<u8> {
    let mut sequence = Vec::new();
    let mut write = |bytes: &[u8]| sequence.extend_from_slice(bytes);
    if state.in_origin_mode {
        // Leave origin mode. That moves the cursor to the top, so then move it to the bottom row, the only place where later
        // output overwrites nothing.
        write(b"\x1b[?6l\x1b[999;1H");
    }
    write(SAVE_CURSOR);
    write(&state.undo_sequences);
    write(RESET_MODES);
    if state.on_alternate_screen {
        // This sequence leaves the alternate screen.
        write(b"\x1b[?1049l");
    } else {
        write(RESTORE_CURSOR);
        // `state` might be wrong, so leave the alternate screen anyway. Some terminals then move the cursor even if that screen
        // was not on, so save and restore the cursor.
        write(SAVE_CURSOR);
        write(b"\x1b[?1049l");
        write(RESTORE_CURSOR);
    }
    write(KEYBOARD_RESET);
    write(RESET_ATTRIBUTES);
    write(TITLE_POP);
    write(if state.on_alternate_screen { b"\r\n" } else { b"\x1b[J\r\n" });
    sequence
}

/// The bytes that reset every mode that a program might have switched on. The CLI writes them before it draws the screen itself
/// or prints a panic message. Unlike `restore_sequence`, they do not preserve the cursor position or restore the window title.
pub(crate) fn mode_reset_sequence() -> Vec<u8> {
    [b"\x1b[?6l".as_slice(), RESET_MODES, b"\x1b[?1049l", KEYBOARD_RESET, RESET_ATTRIBUTES].concat()
}

/// The size of the terminal on stdout. `None` if stdout is not a terminal or reports no size.
pub(crate) fn window_size() -> Option<v1::WindowSize> {
    let size = tcgetwinsize(rustix::stdio::stdout()).ok()?;
    (size.ws_row > 0 && size.ws_col > 0)
        .then(|| v1::WindowSize { rows: u32::from(size.ws_row), cols: u32::from(size.ws_col) })
}

/// Returns an unbuffered handle of stdout, so that the remote program's output appears immediately.
pub(crate) fn stdout() -> io::Result<File> {
    Ok(File::from(rustix::stdio::stdout().as_fd().try_clone_to_owned()?))
}

/// Unbuffered stdout or stderr, which remembers whether the output ends in the middle of a line.
#[derive(Debug)]
pub(crate) struct UnbufferedOutput {
    file: File,
    is_mid_line: bool,
}

impl UnbufferedOutput {
    pub(crate) fn stdout() -> io::Result<Self> {
        Ok(Self { file: stdout()?, is_mid_line: false })
    }

    pub(crate) fn stderr() -> io::Result<Self> {
        Ok(Self { file: rustix::stdio::stderr().try_clone_to_owned()?.into(), is_mid_line: false })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.is_mid_line = bytes.last().map_or(self.is_mid_line, |last| *last != b'\n');
        self.file.write_all(bytes)
    }

    /// Ends an unfinished line on a terminal. Nothing is added to a file or pipe, which must get the exact bytes.
    pub(crate) fn end_line(&mut self) -> io::Result<()> {
        if self.is_mid_line && self.file.is_terminal() { self.write(b"\n") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reset_turns_off_every_mode_that_programs_enable() {
        for (alternate, origin) in [(false, false), (true, false), (false, true)] {
            let sequence = String::from_utf8(restore_sequence(&TerminalState {
                on_alternate_screen: alternate,
                in_origin_mode: origin,
                undo_sequences: Vec::new(),
            }))
            .unwrap();
            for mode in [
                "[0m", "[?1000l", "[?1002l", "[?1003l", "[?1006l", "[?1004l", "[?2004l", "[?2026l", "[?1049l",
            ] {
                assert!(sequence.contains(&format!("\x1b{mode}")), "{mode}");
            }
            for mode in ["[?1l", ">", "[<99u", "[>4m", "[?25h", "[?7h", "[0 q", "[r"] {
                assert!(sequence.contains(&format!("\x1b{mode}")), "{mode}");
            }
            assert!(
                sequence.rfind("[<99u") > sequence.rfind("[?1049l"),
                "the keyboard flags must be reset after leaving the alternate screen"
            );
            assert!(sequence.ends_with("\r\n"));
            assert_eq!(
                sequence.contains("\x1b[?6l"),
                origin,
                "leaving origin mode moves the cursor, so it must be done only if that mode is on"
            );
        }
    }
}

//! Switches the user's terminal to raw mode and restores it afterwards. Commands such as `attach` "lend" the terminal to a remote
//! program, which may change any of its modes, so restoring also resets those modes. The file also provides the window size and
//! unbuffered output.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::OnceLock;

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use stratavore_proto::v1;

/// Resets every mode that a program may have changed to what a shell expects: mouse, focus reports, bracketed paste, synchronised output,
/// cursor keys, keypad, insert mode, wrap, reverse video, kitty keyboard and modifyOtherKeys, cursor shape, scroll region. Only the last
/// sequence, for the scroll region, moves the cursor: to the top left corner.
const RESET: &[u8] = b"\x1b[?9l\x1b[?1000l\x1b[?1001l\x1b[?1002l\x1b[?1003l\x1b[?1005l\x1b[?1006l\x1b[?1015l\
    \x1b[?1016l\x1b[?1004l\x1b[?2004l\x1b[?2026l\x1b[?2031l\x1b[?2048l\x1b[?1l\x1b>\x1b[4l\x1b[?7h\x1b[?5l\
    \x1b[<99u\x1b[=0u\x1b[>4m\x1b[0 q\x1b[r";

/// Save and restore the cursor position, together with the colours and character sets.
const SAVE_CURSOR: &[u8] = b"\x1b7";
const RESTORE_CURSOR: &[u8] = b"\x1b8";

/// Turns colours off, selects ASCII and shows the cursor. It must come after `RESTORE_CURSOR`, which would restore the program's colours
/// and character sets.
const RESET_ATTRIBUTES: &[u8] = b"\x1b[0m\x1b(B\x0f\x1b[?25h";

/// Save and restore the window title, which the remote program may change.
const TITLE_PUSH: &[u8] = b"\x1b[22;0t";
const TITLE_POP: &[u8] = b"\x1b[23;0t";

/// Resets the kitty keyboard flags. It is needed again after leaving the alternate screen, because each screen has its own flags.
const KEYBOARD_RESET: &[u8] = b"\x1b[<99u\x1b[=0u";

/// The termios settings of stdin before the terminal was first lent.
static ORIGINAL_TERMIOS: OnceLock<Termios> = OnceLock::new();

/// Restores the original termios settings, and writes nothing. It is for exits that run no destructors.
pub(crate) fn restore_line_mode() {
    if let Some(cooked) = ORIGINAL_TERMIOS.get() {
        tcsetattr(rustix::stdio::stdin(), OptionalActions::Now, cooked).ok();
    }
}

/// The modes that the remote program has left the terminal in, as far as they affect how to restore it.
#[derive(Debug, Clone, Default)]
pub(crate) struct TerminalState {
    /// The alternate screen is on.
    pub(crate) alternate: bool,
    /// Origin mode is on: cursor positions are relative to the scroll region.
    pub(crate) origin: bool,
    /// Sequences that undo settings which must be reset only if the program changed them, such as the colour palette.
    pub(crate) undo: Vec<u8>,
}

/// Keeps the terminal in raw mode. Dropping it restores the terminal, also during a panic or after a signal.
#[derive(Debug)]
pub(crate) struct LentTerminal {
    /// A duplicate of stdin.
    input: OwnedFd,
    /// The original termios settings of stdin; `None` if stdin is not a terminal.
    cooked: Option<Termios>,
    is_restored: bool,
}

impl LentTerminal {
    /// Switches the terminal of stdin, if it is one, to raw mode.
    ///
    /// # Errors
    /// When the mode cannot be set.
    pub(crate) fn lend() -> io::Result<Self> {
        let input = rustix::stdio::stdin().try_clone_to_owned()?;
        let cooked = if input.is_terminal() { Some(tcgetattr(&input)?) } else { None };
        if let Some(cooked) = &cooked {
            ORIGINAL_TERMIOS.get_or_init(|| cooked.clone());
        }
        let terminal = Self { input, cooked, is_restored: false };
        terminal.raw()?;
        stdout()?.write_all(TITLE_PUSH)?;
        Ok(terminal)
    }

    /// Sets raw mode. Call it again after this process was suspended and resumed.
    ///
    /// # Errors
    /// When the mode cannot be set.
    pub(crate) fn raw(&self) -> io::Result<()> {
        let Some(cooked) = &self.cooked else { return Ok(()) };
        let mut raw = cooked.clone();
        raw.make_raw();
        Ok(tcsetattr(&self.input, OptionalActions::Drain, &raw)?)
    }

    /// Resets the modes that the remote program changed, and then restores the termios settings. Further calls do nothing.
    pub(crate) fn give_back(&mut self, state: &TerminalState) {
        if std::mem::replace(&mut self.is_restored, true) {
            return;
        }
        // A terminal that is gone needs no reset.
        if let Ok(mut output) = stdout() {
            drop(output.write_all(&reset_trailer(state)));
        }
        if let Some(cooked) = &self.cooked {
            tcsetattr(&self.input, OptionalActions::Drain, cooked).ok();
        }
    }
}

impl Drop for LentTerminal {
    fn drop(&mut self) {
        self.give_back(&TerminalState::default());
    }
}

/// The bytes that restore the terminal. If the alternate screen is on, leaving it brings back the previous content and cursor. Otherwise
/// everything below the cursor is erased, and later output begins on the next line.
fn reset_trailer(state: &TerminalState) -> Vec<u8> {
    let mut trailer = Vec::new();
    let mut write = |bytes: &[u8]| trailer.extend_from_slice(bytes);
    if state.origin {
        // Leaving origin mode moves the cursor to the top. Move it to the bottom row, the only place where later output overwrites
        // nothing.
        write(b"\x1b[?6l\x1b[999;1H");
    }
    write(SAVE_CURSOR);
    write(&state.undo);
    write(RESET);
    if state.alternate {
        // This sequence leaves the alternate screen.
        write(b"\x1b[?1049l");
    } else {
        write(RESTORE_CURSOR);
        // Leave the alternate screen anyway. On some terminals that moves the cursor if the screen is not on, so save the cursor first.
        write(SAVE_CURSOR);
        write(b"\x1b[?1049l");
        write(RESTORE_CURSOR);
    }
    write(KEYBOARD_RESET);
    write(RESET_ATTRIBUTES);
    write(TITLE_POP);
    write(if state.alternate { b"\r\n" } else { b"\x1b[J\r\n" });
    trailer
}

/// The bytes that reset every mode a program may have switched on, while the terminal stays lent.
pub(crate) fn reset_modes() -> Vec<u8> {
    [b"\x1b[?6l".as_slice(), RESET, b"\x1b[?1049l", KEYBOARD_RESET, RESET_ATTRIBUTES].concat()
}

/// The size of the terminal on stdout. `None` if stdout is not a terminal or reports no size.
pub(crate) fn window_size() -> Option<v1::WindowSize> {
    let size = tcgetwinsize(rustix::stdio::stdout()).ok()?;
    (size.ws_row > 0 && size.ws_col > 0)
        .then(|| v1::WindowSize { rows: u32::from(size.ws_row), cols: u32::from(size.ws_col) })
}

/// Returns an unbuffered handle of stdout, so that a runner's output appears immediately.
///
/// # Errors
/// When stdout is closed.
pub(crate) fn stdout() -> io::Result<File> {
    Ok(File::from(rustix::stdio::stdout().as_fd().try_clone_to_owned()?))
}

/// Unbuffered stdout or stderr, which remembers whether the output ends in the middle of a line.
#[derive(Debug)]
pub(crate) struct Sink {
    file: File,
    mid_line: bool,
}

impl Sink {
    /// # Errors
    /// When stdout is closed.
    pub(crate) fn stdout() -> io::Result<Self> {
        Ok(Self { file: stdout()?, mid_line: false })
    }

    /// # Errors
    /// When stderr is closed.
    pub(crate) fn stderr() -> io::Result<Self> {
        Ok(Self { file: rustix::stdio::stderr().try_clone_to_owned()?.into(), mid_line: false })
    }

    /// # Errors
    /// When the output is closed.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.mid_line = bytes.last().map_or(self.mid_line, |last| *last != b'\n');
        self.file.write_all(bytes)
    }

    /// Ends an unfinished line on a terminal. Nothing is added to a file or pipe, which must get the exact bytes.
    ///
    /// # Errors
    /// When the output is closed.
    pub(crate) fn end_line(&mut self) -> io::Result<()> {
        if self.mid_line && self.file.is_terminal() { self.write(b"\n") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reset_turns_off_every_mode_that_programs_enable() {
        for (alternate, origin) in [(false, false), (true, false), (false, true)] {
            let trailer =
                String::from_utf8(reset_trailer(&TerminalState { alternate, origin, undo: Vec::new() }))
                    .unwrap();
            for mode in [
                "[0m", "[?1000l", "[?1002l", "[?1003l", "[?1006l", "[?1004l", "[?2004l", "[?2026l", "[?1049l",
            ] {
                assert!(trailer.contains(&format!("\x1b{mode}")), "{mode}");
            }
            for mode in ["[?1l", ">", "[<99u", "[>4m", "[?25h", "[?7h", "[0 q", "[r"] {
                assert!(trailer.contains(&format!("\x1b{mode}")), "{mode}");
            }
            assert!(trailer.rfind("[<99u") > trailer.rfind("[?1049l"), "the main screen's keyboard");
            assert!(trailer.ends_with("\r\n"));
            assert_eq!(trailer.contains("\x1b[?6l"), origin, "it would home the cursor");
        }
    }
}

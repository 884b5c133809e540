//! The outer terminal while it is lent to a runner: raw mode, its size, and restoring it.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::OnceLock;

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use stratavore_proto::v1;

/// Puts every mode a program may have switched on back to what a shell expects: mouse, focus reports, bracketed
/// paste, synchronised output, cursor keys, keypad, insert mode, wrap, reverse video, kitty keyboard and
/// modifyOtherKeys, cursor shape, scroll region. Nothing in it moves the cursor but the last, which homes it.
const RESET: &[u8] = b"\x1b[?9l\x1b[?1000l\x1b[?1001l\x1b[?1002l\x1b[?1003l\x1b[?1005l\x1b[?1006l\x1b[?1015l\
    \x1b[?1016l\x1b[?1004l\x1b[?2004l\x1b[?2026l\x1b[?2031l\x1b[?2048l\x1b[?1l\x1b>\x1b[4l\x1b[?7h\x1b[?5l\
    \x1b[<99u\x1b[=0u\x1b[>4m\x1b[0 q\x1b[r";

/// Saves and brings back the cursor, and with it colours and character sets.
const SAVE_CURSOR: &[u8] = b"\x1b7";
const RESTORE_CURSOR: &[u8] = b"\x1b8";

/// Colours off, ASCII, cursor shown: after everything that could bring others back.
const PLAIN: &[u8] = b"\x1b[0m\x1b(B\x0f\x1b[?25h";

/// Keeps and brings back the title that the program of the runner may change.
const TITLE_PUSH: &[u8] = b"\x1b[22;0t";
const TITLE_POP: &[u8] = b"\x1b[23;0t";

/// Each of the two screens has a stack of kitty keyboard flags of its own.
const KEYBOARD_RESET: &[u8] = b"\x1b[<99u\x1b[=0u";

/// The modes of stdin before it was first lent.
static FOUND: OnceLock<Termios> = OnceLock::new();

/// For an exit without destructors, when nothing can be written any more.
pub(crate) fn restore_line_mode() {
    if let Some(cooked) = FOUND.get() {
        tcsetattr(rustix::stdio::stdin(), OptionalActions::Now, cooked).ok();
    }
}

/// How a runner's program has left the terminal.
#[derive(Debug, Clone, Default)]
pub(crate) struct TerminalState {
    /// The alternate screen is on.
    pub(crate) alternate: bool,
    /// The cursor is counted from the scroll region's top.
    pub(crate) origin: bool,
    /// Undoes settings that must not be reset blindly, such as colours.
    pub(crate) undo: Vec<u8>,
}

/// The outer terminal, lent to a runner until this is dropped, also by a panic or a signal.
#[derive(Debug)]
pub(crate) struct LentTerminal {
    input: OwnedFd,
    /// How stdin was found; `None` when it is no terminal and has no modes.
    cooked: Option<Termios>,
    returned: bool,
}

impl LentTerminal {
    /// Switches the terminal of stdin, if it is one, to raw mode.
    ///
    /// # Errors
    /// When it refuses.
    pub(crate) fn lend() -> io::Result<Self> {
        let input = rustix::stdio::stdin().try_clone_to_owned()?;
        let cooked = if input.is_terminal() { Some(tcgetattr(&input)?) } else { None };
        if let Some(cooked) = &cooked {
            FOUND.get_or_init(|| cooked.clone());
        }
        let terminal = Self { input, cooked, returned: false };
        terminal.raw()?;
        stdout()?.write_all(TITLE_PUSH)?;
        Ok(terminal)
    }

    /// Sets raw mode, also again after the program was stopped and resumed.
    ///
    /// # Errors
    /// When the terminal refuses.
    pub(crate) fn raw(&self) -> io::Result<()> {
        let Some(cooked) = &self.cooked else { return Ok(()) };
        let mut raw = cooked.clone();
        raw.make_raw();
        Ok(tcsetattr(&self.input, OptionalActions::Drain, &raw)?)
    }

    /// Resets what the runner's program switched on, then line mode as it was found. Further calls do nothing.
    pub(crate) fn give_back(&mut self, left: &TerminalState) {
        if std::mem::replace(&mut self.returned, true) {
            return;
        }
        // A terminal that is gone needs no reset.
        if let Ok(mut output) = stdout() {
            drop(output.write_all(&reset_trailer(left)));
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

/// The bytes that make the outer terminal sane again. With the alternate screen on, leaving it restores the previous content and the
/// cursor; without, later output begins on the line below the cursor, and anything a full-screen program drew below that is erased.
fn reset_trailer(left: &TerminalState) -> Vec<u8> {
    let mut trailer = Vec::new();
    let mut write = |bytes: &[u8]| trailer.extend_from_slice(bytes);
    if left.origin {
        // Leaving it homes the cursor; then the bottom is the only place that is surely free.
        write(b"\x1b[?6l\x1b[999;1H");
    }
    write(SAVE_CURSOR);
    write(&left.undo);
    write(RESET);
    if left.alternate {
        write(b"\x1b[?1049l");
    } else {
        write(RESTORE_CURSOR);
        // Leaving an alternate screen that is not on moves the cursor on some terminals.
        write(SAVE_CURSOR);
        write(b"\x1b[?1049l");
        write(RESTORE_CURSOR);
    }
    write(KEYBOARD_RESET);
    write(PLAIN);
    write(TITLE_POP);
    write(if left.alternate { b"\r\n" } else { b"\x1b[J\r\n" });
    trailer
}

/// The bytes that reset every mode a program may have switched on, while the terminal stays lent.
pub(crate) fn reset_modes() -> Vec<u8> {
    [b"\x1b[?6l".as_slice(), RESET, b"\x1b[?1049l", KEYBOARD_RESET, PLAIN].concat()
}

/// The size of the terminal at stdout, `None` when it is none or does not know.
pub(crate) fn window_size() -> Option<v1::WindowSize> {
    let size = tcgetwinsize(rustix::stdio::stdout()).ok()?;
    (size.ws_row > 0 && size.ws_col > 0)
        .then(|| v1::WindowSize { rows: u32::from(size.ws_row), cols: u32::from(size.ws_col) })
}

/// Stdout without a buffer in between: what a runner writes is shown at once.
///
/// # Errors
/// When stdout is closed.
pub(crate) fn stdout() -> io::Result<File> {
    Ok(File::from(rustix::stdio::stdout().as_fd().try_clone_to_owned()?))
}

/// Stdout or stderr, for a runner's output.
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
    /// When it is closed.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.mid_line = bytes.last().map_or(self.mid_line, |last| *last != b'\n');
        self.file.write_all(bytes)
    }

    /// On a terminal, what comes next gets a line of its own. A file keeps the exact bytes.
    ///
    /// # Errors
    /// When it is closed.
    pub(crate) fn end_line(&mut self) -> io::Result<()> {
        if self.mid_line && self.file.is_terminal() { self.write(b"\n") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trailer_ends_what_programs_switch_on() {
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

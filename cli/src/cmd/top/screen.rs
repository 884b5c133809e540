//! The terminal that the `top` dashboard draws on. `Screen` switches it to raw mode and the alternate screen, and restores it when
//! dropped: on a normal exit, after a signal, or during a panic.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::Once;

use ratatui::backend::{Backend, CrosstermBackend};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Style};

use crate::term::raw::{self, LentTerminal, TerminalState};

/// Switches to the alternate screen, hides the cursor, enables bracketed paste and disables line wrapping. Without wrapping, a character
/// that the terminal draws wider than we expect damages only its own line.
const SET_MODES: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?2004h\x1b[?7l";
const CLEAR: &[u8] = b"\x1b[0m\x1b[2J";

/// The dashboard uses at most this many rows and columns of the window.
const SIDE_MAX: u16 = 1000;

#[derive(Debug)]
pub(super) struct Screen {
    /// Switches the terminal to raw mode, and remembers the settings to restore.
    terminal: LentTerminal,
    /// We do not use ratatui's `Terminal`: it queries the cursor position, and would consume the user's keys while it reads the reply.
    backend: CrosstermBackend<BufWriter<File>>,
    /// The frame that the terminal currently shows.
    shown: Buffer,
    has_colours: bool,
}

impl Screen {
    pub(super) fn open() -> io::Result<Self> {
        static HOOK: Once = Once::new();
        // Leave the alternate screen before a panic message is printed, or the message would disappear with that screen.
        HOOK.call_once(|| {
            let previous_hook = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                raw::stdout().and_then(|mut stdout| stdout.write_all(&raw::reset_modes())).ok();
                raw::restore_line_mode();
                previous_hook(panic);
            }));
        });
        let mut screen = Self {
            backend: CrosstermBackend::new(BufWriter::with_capacity(64 * 1024, raw::stdout()?)),
            terminal: LentTerminal::lend()?,
            shown: Buffer::default(),
            has_colours: anstream::AutoStream::choice(&io::stdout()) != anstream::ColorChoice::Never,
        };
        screen.reinitialize()?;
        Ok(screen)
    }

    /// Sets the terminal modes again and makes the next draw repaint everything, because something else may have used the terminal.
    pub(super) fn reinitialize(&mut self) -> io::Result<()> {
        self.terminal.raw()?;
        self.shown = Buffer::default();
        raw::stdout()?.write_all(SET_MODES)
    }

    /// Lets `paint` fill a new frame, and writes the cells that differ from the previous frame.
    pub(super) fn draw(&mut self, paint: impl FnOnce(&mut Buffer)) -> io::Result<()> {
        let capped = |cells: u32| u16::try_from(cells).unwrap_or(SIDE_MAX).min(SIDE_MAX);
        let (width, height) =
            raw::window_size().map_or((80, 24), |size| (capped(size.cols), capped(size.rows)));
        let mut next = Buffer::empty(Rect::new(0, 0, width, height));
        paint(&mut next);
        if !self.has_colours {
            next.set_style(next.area, Style::new().fg(Color::Reset));
        }
        if next == self.shown {
            return Ok(());
        }
        if next.area != self.shown.area {
            self.backend.write_all(CLEAR)?;
            self.shown = Buffer::empty(next.area);
        }
        self.backend.draw(self.shown.diff_iter(&next))?;
        self.shown = next;
        Backend::flush(&mut self.backend)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // `alternate` says that the alternate screen is still on. During a panic, the hook has already left it.
        self.terminal
            .give_back(&TerminalState { alternate: !std::thread::panicking(), ..TerminalState::default() });
    }
}

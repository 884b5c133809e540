//! The terminal that the `top` dashboard draws on. `Screen` switches it to raw mode and the alternate screen. When the `Screen`
//! is dropped, it restores the terminal: on a normal exit, after a signal, or during a panic.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::Once;

use ratatui::backend::{Backend, CrosstermBackend};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Style};

use crate::term::raw::{self, RawModeGuard, TerminalState};

/// Switches to the alternate screen, hides the cursor, enables bracketed paste and disables line wrapping. Without wrapping, a
/// character that the terminal draws wider than we expect damages only its own line.
const SET_MODES: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?2004h\x1b[?7l";
const CLEAR_SCREEN: &[u8] = b"\x1b[0m\x1b[2J";

/// The dashboard uses at most this many rows and columns of the window.
const DIMENSION_MAX: u16 = 1000;

#[derive(Debug)]
pub(super) struct Screen {
    /// Switches the terminal to raw mode, and remembers the settings to restore.
    raw_mode: RawModeGuard,
    /// We do not use ratatui's `Terminal`: it queries the cursor position, and would consume the user's key presses while it
    /// reads the reply.
    backend: CrosstermBackend<BufWriter<File>>,
    /// The frame that the terminal currently shows.
    current_frame: Buffer,
    has_colours: bool,
}

impl Screen {
    pub(super) fn open() -> io::Result<Self> {
        static PANIC_HOOK: Once = Once::new();
        // Leave the alternate screen before a panic message is printed, or the message would disappear with that screen.
        PANIC_HOOK.call_once(|| {
            let previous_hook = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                raw::stdout().and_then(|mut stdout| stdout.write_all(&raw::mode_reset_sequence())).ok();
                raw::restore_termios();
                previous_hook(panic);
            }));
        });
        let mut screen = Self {
            backend: CrosstermBackend::new(BufWriter::with_capacity(64 * 1024, raw::stdout()?)),
            raw_mode: RawModeGuard::new()?,
            current_frame: Buffer::default(),
            has_colours: anstream::AutoStream::choice(&io::stdout()) != anstream::ColorChoice::Never,
        };
        screen.reinitialize()?;
        Ok(screen)
    }

    /// Sets the terminal modes, and makes the next draw repaint everything. Call this again whenever something else might have
    /// used the terminal.
    pub(super) fn reinitialize(&mut self) -> io::Result<()> {
        self.raw_mode.enter_raw_mode()?;
        self.current_frame = Buffer::default();
        raw::stdout()?.write_all(SET_MODES)
    }

    /// Lets `paint` fill a new frame, and writes the cells that differ from the previous frame.
    pub(super) fn draw(&mut self, paint: impl FnOnce(&mut Buffer)) -> io::Result<()> {
        let capped = |cells: u32| u16::try_from(cells).unwrap_or(DIMENSION_MAX).min(DIMENSION_MAX);
        let (width, height) =
            raw::window_size().map_or((80, 24), |size| (capped(size.cols), capped(size.rows)));
        let mut next_frame = Buffer::empty(Rect::new(0, 0, width, height));
        paint(&mut next_frame);
        if !self.has_colours {
            next_frame.set_style(next_frame.area, Style::new().fg(Color::Reset));
        }
        if next_frame == self.current_frame {
            return Ok(());
        }
        if next_frame.area != self.current_frame.area {
            self.backend.write_all(CLEAR_SCREEN)?;
            self.current_frame = Buffer::empty(next_frame.area);
        }
        self.backend.draw(self.current_frame.diff_iter(&next_frame))?;
        self.current_frame = next_frame;
        Backend::flush(&mut self.backend)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Tell `restore` whether it has to leave the alternate screen. During a panic, the panic hook has already done so.
        self.raw_mode.restore(&TerminalState {
            on_alternate_screen: !std::thread::panicking(),
            ..TerminalState::default()
        });
    }
}

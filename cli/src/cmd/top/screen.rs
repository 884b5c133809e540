//! The terminal while the dashboard has it. It is restored when this is dropped: at the end, on a signal or on a panic.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::Once;

use ratatui::backend::{Backend, CrosstermBackend};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Style};

use crate::term::raw::{self, LentTerminal, TerminalState};

/// The alternate screen, no cursor, pastes in brackets. No wrapping: where the terminal takes a letter for wider than we
/// do, only that line suffers.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?2004h\x1b[?7l";
const CLEAR: &[u8] = b"\x1b[0m\x1b[2J";

/// A larger window is used up to this many rows and columns.
const SIDE_MAX: u16 = 1000;

#[derive(Debug)]
pub(super) struct Screen {
    terminal: LentTerminal,
    /// Used without ratatui's `Terminal`, which asks where the cursor is and would take the answer from our keys.
    backend: CrosstermBackend<BufWriter<File>>,
    shown: Buffer,
    has_colours: bool,
}

impl Screen {
    pub(super) fn open() -> io::Result<Self> {
        static HOOK: Once = Once::new();
        // A panic message would be lost with the alternate screen.
        HOOK.call_once(|| {
            let report = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                raw::stdout().and_then(|mut stdout| stdout.write_all(&raw::reset_modes())).ok();
                raw::restore_line_mode();
                report(panic);
            }));
        });
        let mut screen = Self {
            backend: CrosstermBackend::new(BufWriter::with_capacity(64 * 1024, raw::stdout()?)),
            terminal: LentTerminal::lend()?,
            shown: Buffer::default(),
            has_colours: anstream::AutoStream::choice(&io::stdout()) != anstream::ColorChoice::Never,
        };
        screen.reclaim()?;
        Ok(screen)
    }

    /// Sets the modes and forgets what is shown, since something else may have used the terminal.
    pub(super) fn reclaim(&mut self) -> io::Result<()> {
        self.terminal.raw()?;
        self.shown = Buffer::default();
        raw::stdout()?.write_all(ENTER)
    }

    /// Writes what differs from the last picture.
    pub(super) fn draw(&mut self, paint: impl FnOnce(&mut Buffer)) -> io::Result<()> {
        let side = |cells: u32| u16::try_from(cells).unwrap_or(SIDE_MAX).min(SIDE_MAX);
        let (width, height) = raw::window_size().map_or((80, 24), |size| (side(size.cols), side(size.rows)));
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
        self.terminal
            .give_back(&TerminalState { alternate: !std::thread::panicking(), ..TerminalState::default() });
    }
}

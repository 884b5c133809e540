//! The output side of `stratavore attach`.
//!
//! If both the user and the runner have a terminal, the user's terminal is "lent" to the runner: it is in raw mode and shows the
//! runner's screen. Otherwise the output is copied to stdout and stderr unchanged.

use std::time::Duration;

use stratavore_proto::v1::WindowSize;
use stratavore_screen::Size;
use tokio::time::Instant;

use crate::errors::Result;
use crate::term::display::Display;
use crate::term::raw::{RawModeGuard, UnbufferedOutput};

/// The interval between repaints. It is short enough to look smooth, and long enough to keep heavy output cheap.
const FRAME_INTERVAL: Duration = Duration::from_millis(33);

/// The destination of the runner's output.
#[derive(Debug)]
pub(super) struct Screen {
    out: UnbufferedOutput,
    err: UnbufferedOutput,
    /// Set while the terminal is lent to the runner.
    lent_terminal: Option<RawModeGuard>,
    /// Computes the bytes that [`Self::flush`] writes to a lent terminal. It can draw a notice from Stratavore, or a coding
    /// agent's question to the user, over the runner's screen.
    pub(super) display: Display,
    /// When the next repaint is due, if one is pending.
    paint_at: Option<Instant>,
}

/// Converts a window size, and clamps it to the sizes that the terminal emulator supports.
pub(super) fn screen_size(size: WindowSize) -> Size {
    Size::clamped(size.rows, size.cols)
}

impl Screen {
    /// Opens stdout and stderr. This draws nothing and changes no terminal mode.
    pub(super) fn open() -> Result<Self> {
        Ok(Self {
            out: UnbufferedOutput::stdout()?,
            err: UnbufferedOutput::stderr()?,
            lent_terminal: None,
            display: Display::new(),
            paint_at: None,
        })
    }

    /// Lends the terminal to the runner, until this `Screen` is dropped.
    pub(super) fn lend(&mut self) -> Result<()> {
        self.lent_terminal = Some(RawModeGuard::new()?);
        Ok(())
    }

    /// Whether the terminal is lent to the runner.
    pub(super) fn is_lent(&self) -> bool {
        self.lent_terminal.is_some()
    }

    /// Sets raw mode again, because another program may have used the terminal while this process was suspended.
    pub(super) fn restore_raw_mode(&self) -> Result<()> {
        if let Some(terminal) = &self.lent_terminal {
            terminal.enter_raw_mode()?;
        }
        Ok(())
    }

    /// Shows output of the runner. `is_stderr` is true if the runner wrote it to stderr. For a lent terminal, the data is
    /// buffered until [`Self::flush`].
    pub(super) fn show(&mut self, data: &[u8], is_stderr: bool) -> Result<()> {
        match (self.is_lent(), is_stderr) {
            (true, _) => self.display.feed_output(data),
            (false, false) => self.out.write(data)?,
            (false, true) => self.err.write(data)?,
        }
        Ok(())
    }

    /// The time of the pending repaint, if any. The caller must call [`Self::flush`] at that time.
    pub(super) fn next_repaint_at(&self) -> Option<Instant> {
        self.paint_at
    }

    /// Repaints if that is due, and writes the buffered bytes to the terminal.
    pub(super) fn flush(&mut self) -> Result<()> {
        // A coding agent's question can stay on top of the runner's screen for a long time. Repaint the question with every
        // write. Otherwise it would flicker when the runner shows an animation.
        if self.paint_at.take_if(|at| *at <= Instant::now()).is_some() || self.display.has_question() {
            self.display.paint();
        }
        if self.display.needs_paint() {
            self.paint_at.get_or_insert_with(|| Instant::now() + FRAME_INTERVAL);
        }
        Ok(self.out.write(&self.display.take_output())?)
    }
}

impl Drop for Screen {
    /// Removes any question or notice and restores the terminal. Write errors are ignored, because a closed output needs no
    /// cleanup.
    fn drop(&mut self) {
        if let Some(terminal) = &mut self.lent_terminal {
            self.display.set_question("");
            self.display.set_notice("");
            self.display.paint();
            self.out.write(&self.display.take_output()).ok();
            terminal.restore(&self.display.terminal_state());
        } else {
            self.out.end_line().and_then(|()| self.err.end_line()).ok();
        }
    }
}

//! Where output goes: the terminal that is lent to the runner, or files.

use std::time::Duration;

use stratavore_proto::v1::WindowSize;
use stratavore_screen::Size;
use tokio::time::Instant;

use crate::errors::Result;
use crate::term::display::Display;
use crate::term::raw::{LentTerminal, Sink};

/// Interval between repaints: smooth enough, and heavy output costs little.
const FRAME: Duration = Duration::from_millis(33);

/// See the module.
#[derive(Debug)]
pub(super) struct Screen {
    out: Sink,
    err: Sink,
    lent: Option<LentTerminal>,
    /// Used only while the terminal is lent. Its output is written by [`Self::flush`].
    pub(super) display: Display,
    paint_at: Option<Instant>,
}

/// A size from the wire or from the terminal, within the bounds of a screen.
pub(super) fn cells(size: WindowSize) -> Size {
    Size::clamped(size.rows, size.cols)
}

impl Screen {
    /// Nothing is drawn yet.
    ///
    /// # Errors
    /// When stdout or stderr is closed.
    pub(super) fn open() -> Result<Self> {
        Ok(Self {
            out: Sink::stdout()?,
            err: Sink::stderr()?,
            lent: None,
            display: Display::new(),
            paint_at: None,
        })
    }

    /// Borrows the terminal for the runner.
    ///
    /// # Errors
    /// When the terminal refuses.
    pub(super) fn lend(&mut self) -> Result<()> {
        self.lent = Some(LentTerminal::lend()?);
        Ok(())
    }

    /// Whether the terminal is lent to the runner.
    pub(super) fn is_lent(&self) -> bool {
        self.lent.is_some()
    }

    /// Raw mode again, after others may have used the terminal.
    ///
    /// # Errors
    /// When the terminal refuses.
    pub(super) fn raw_again(&self) -> Result<()> {
        if let Some(lent) = &self.lent {
            lent.raw()?;
        }
        Ok(())
    }

    /// Shows output.
    ///
    /// # Errors
    /// When it cannot be written.
    pub(super) fn show(&mut self, data: &[u8], stderr: bool) -> Result<()> {
        match (self.is_lent(), stderr) {
            (true, _) => self.display.output(data),
            (false, false) => self.out.write(data)?,
            (false, true) => self.err.write(data)?,
        }
        Ok(())
    }

    /// When [`Self::flush`] has to be called at the latest.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.paint_at
    }

    /// Writes what the display has for the terminal.
    ///
    /// # Errors
    /// When stdout is closed.
    pub(super) fn flush(&mut self) -> Result<()> {
        // A question stays for long, and would flicker over a program that animates.
        if self.paint_at.take_if(|at| *at <= Instant::now()).is_some() || self.display.has_question() {
            self.display.paint();
        }
        if self.display.is_stale() {
            self.paint_at.get_or_insert_with(|| Instant::now() + FRAME);
        }
        Ok(self.out.write(&self.display.take())?)
    }
}

impl Drop for Screen {
    /// Draws the final state of the screen. A closed output needs none.
    fn drop(&mut self) {
        if let Some(lent) = &mut self.lent {
            self.display.set_question("");
            self.display.set_notice("");
            self.display.paint();
            self.out.write(&self.display.take()).ok();
            lent.give_back(&self.display.left());
        } else {
            self.out.end_line().and_then(|()| self.err.end_line()).ok();
        }
    }
}

//! The timers of `stratavore attach`.
//!
//! Two timers show a *notice* on the terminal's last line: one for a lost connection, and one for input that has not been
//! delivered. Other timers remove notices and repaint the screen. One timer limits the wait for the next key of the key
//! sequence that detaches. Another limits how long detaching waits for the remaining input to be delivered.

use std::time::Duration;

use tokio::time::Instant;

use super::{Attachment, End};
use crate::cmd::attach::notice::{Notice, StalledInput};
use crate::term::detach::DetachParser;

/// A lost connection is reported after this long. Restarting a cluster node or the daemon on the host takes less time, so a
/// restart causes no notice.
const LOSS_NOTICE_DELAY: Duration = Duration::from_secs(5);

/// Undelivered input is reported after this long without progress. Either the program is not reading its input, or its host is
/// unreachable.
const STALL_NOTICE_DELAY: Duration = Duration::from_secs(3);

impl Attachment<'_> {
    /// When to report a lost connection. `self.wire` is the connection to the cluster node that relays the terminal's traffic.
    fn loss_notice_at(&self) -> Option<Instant> {
        self.wire.lost_at().filter(|_| !self.is_loss_reported).map(|at| at + LOSS_NOTICE_DELAY)
    }

    /// When to report undelivered input.
    fn stall_notice_at(&self) -> Option<Instant> {
        self.stalled_input
            .filter(|stall| !stall.is_warning_shown)
            .map(|stall| stall.since + STALL_NOTICE_DELAY)
    }

    /// When to remove the current notice.
    fn notice_expires_at(&self) -> Option<Instant> {
        self.notice?.expires_at()
    }

    /// When the next timer expires.
    pub(super) fn next_timer_at(&self) -> Option<Instant> {
        let deadlines = [
            self.loss_notice_at(),
            self.stall_notice_at(),
            self.notice_expires_at(),
            self.screen.next_repaint_at(),
            self.key_timeout_at,
            self.detach_deadline,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Handles the timers that have expired, and returns `Some` if the attachment must end. A due repaint is not done here, but
    /// when the caller next flushes the screen.
    pub(super) fn on_timer(&mut self) -> Option<End> {
        let now = Instant::now();
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if is_due(self.notice_expires_at()) {
            self.remove_notice();
        }
        if is_due(self.loss_notice_at()) {
            self.is_loss_reported = true;
            // `suggests_fork` is set if the program is a coding agent, whose session can be copied. `runner` identifies the
            // program to the cluster.
            let fork_hint = self.options.suggests_fork.then(|| {
                format!(
                    "; to continue in a copy of the session, run `stratavore fork {}`",
                    self.options.runner
                )
            });
            self.show_notice_as(
                Notice::ConnectionLost,
                &format!("the connection is lost; reconnecting{}", fork_hint.unwrap_or_default()),
            );
        }
        if is_due(self.stall_notice_at()) {
            self.stalled_input =
                self.stalled_input.map(|stall| StalledInput { is_warning_shown: true, ..stall });
            self.show_notice(&format!(
                "what you typed has not reached the program yet: {} bytes are waiting",
                self.undelivered_bytes()
            ));
        }
        if self.key_timeout_at.take_if(|at| *at <= now).is_some() {
            // The keys that were held back did not become a detach sequence, so they are ordinary input.
            let held_keys = self.key_parser.as_mut().map(DetachParser::on_timeout).unwrap_or_default();
            self.queue_input(&held_keys);
        }
        is_due(self.detach_deadline).then_some(End::Detached)
    }
}

//! The timers of `stratavore attach`. They report a lost connection and undelivered input in a notice on the terminal's last line, and
//! remove notices again. They also limit two waits: for the next key of the detach sequence, and for input to be delivered before a detach.

use std::time::Duration;

use tokio::time::Instant;

use super::{Attachment, End};
use crate::cmd::attach::notice::{Notice, StalledInput};
use crate::term::detach::DetachParser;

/// A lost connection is reported after this long. The restart of a node or of a host's agent takes less.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// Undelivered input is reported after this long without progress: the program does not read, or its host is unreachable.
const STALLED_AFTER: Duration = Duration::from_secs(3);

impl Attachment<'_> {
    /// When to report that the connection (`wire`) is lost.
    fn lost_due(&self) -> Option<Instant> {
        self.wire.lost_at().filter(|_| !self.is_loss_reported).map(|at| at + LOST_AFTER)
    }

    /// When to report undelivered input.
    fn stall_due(&self) -> Option<Instant> {
        self.stalled_input.filter(|stall| !stall.is_reported).map(|stall| stall.since + STALLED_AFTER)
    }

    /// When to remove the current notice.
    fn notice_due(&self) -> Option<Instant> {
        self.notice?.until()
    }

    /// When the next timer expires.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let all = [
            self.lost_due(),
            self.stall_due(),
            self.notice_due(),
            self.screen.next_due(),
            self.key_timeout_at,
            self.detach_deadline,
        ];
        all.into_iter().flatten().min()
    }

    /// Handles all timers that have expired. Returns `Some` if the attachment must end.
    pub(super) fn on_timer(&mut self) -> Option<End> {
        let now = Instant::now();
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if is_due(self.notice_due()) {
            self.end_notice();
        }
        if is_due(self.lost_due()) {
            self.is_loss_reported = true;
            let fork_hint = self
                .options
                .may_fork
                .then(|| format!("; or continue in a copy: stratavore fork {}", self.options.runner));
            self.show_notice_as(
                Notice::Lost,
                &format!("the connection is lost; reconnecting{}", fork_hint.unwrap_or_default()),
            );
        }
        if is_due(self.stall_due()) {
            self.stalled_input = self.stalled_input.map(|stall| StalledInput { is_reported: true, ..stall });
            self.show_notice(&format!(
                "what you typed has not reached the program yet: {} bytes are waiting",
                self.unsent()
            ));
        }
        if self.key_timeout_at.take_if(|at| *at <= now).is_some() {
            // The keys that were held back did not become a detach sequence, so they are ordinary input.
            let held = self.keyboard.as_mut().map(DetachParser::on_timeout).unwrap_or_default();
            self.forward(&held);
        }
        is_due(self.detach_deadline).then_some(End::Detached)
    }
}

//! Progress messages for work that takes longer than a second.

use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(1);

/// What is counted.
#[derive(Debug, Clone, Copy)]
pub enum Unit {
    Bytes,
    Files,
}

/// Limits the rate of progress lines: none in the first second, then at most one a second.
#[derive(Debug)]
pub struct Meter {
    last_printed: Instant,
    /// The current step: its total, when it was first seen, and how much was done at that time.
    step: (u64, Instant, u64),
    /// Whether a line has shown the current step unfinished.
    is_step_shown: bool,
}

impl Default for Meter {
    fn default() -> Self {
        Self { last_printed: Instant::now(), step: (0, Instant::now(), 0), is_step_shown: false }
    }
}

impl Meter {
    /// Whether it is time to print a line. If so, records `now` as the time of the last line.
    pub fn is_due(&mut self, now: Instant) -> bool {
        let is_due = now.duration_since(self.last_printed) >= PERIOD;
        if is_due {
            self.last_printed = now;
        }
        is_due
    }

    /// Returns a progress line, if it is time to print one.
    pub fn line_if_due(
        &mut self,
        now: Instant,
        what: &str,
        unit: Unit,
        done: u64,
        total: u64,
    ) -> Option<String> {
        if total != self.step.0 || done < self.step.2 {
            (self.step, self.is_step_shown) = ((total, now, done), false);
        }
        if total > 0 && done >= total {
            // The lines stay in a log, where the last one must not look like a step that hangs.
            return std::mem::take(&mut self.is_step_shown).then(|| format!("{what}: done"));
        }
        if !self.is_due(now) {
            return None;
        }
        self.is_step_shown = true;
        let (_, since, done_at_start) = self.step;
        let left = (now.duration_since(since).as_millis() * u128::from(total.saturating_sub(done)))
            .checked_div((done - done_at_start).into());
        let left = left.map(|ms| format!(", {} s left", ms.div_ceil(1000))).unwrap_or_default();
        Some(match unit {
            _ if total == 0 => what.to_owned(),
            Unit::Bytes => format!("{what}: {} of {}{left}", format_size(done), format_size(total)),
            Unit::Files => format!("{what}: {done} of {total} files{left}"),
        })
    }
}

/// Formats a byte count like `1.5 MB`.
#[must_use]
pub fn format_size(count: u64) -> String {
    let unit =
        [(1_000_000_000, "GB"), (1_000_000, "MB"), (1000, "kB")].into_iter().find(|(size, _)| count >= *size);
    unit.map_or_else(
        || format!("{count} B"),
        |(size, name)| format!("{}.{} {name}", count / size, count % size * 10 / size),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_starts_after_a_second_and_shows_the_time_left() {
        let mut meter = Meter::default();
        let began = meter.last_printed;
        let mut at = |ms, done| {
            meter.line_if_due(began + Duration::from_millis(ms), "sending", Unit::Bytes, done, 10_000_000)
        };
        assert_eq!((at(0, 0), at(900, 1)), (None, None));
        assert_eq!(at(2000, 2_500_000).as_deref(), Some("sending: 2.5 MB of 10.0 MB, 6 s left"));
        assert_eq!(at(2100, 2_600_000), None);
        assert_eq!((at(2200, 10_000_000).as_deref(), at(2300, 10_000_000)), (Some("sending: done"), None));
    }
}

//! The log of what happened, in the product's terms, and a digest of all of it: the same seed must always give the same digest.

/// The number of lines kept; the last ones before a failure matter most.
const LINES_MAX: usize = 400;

/// The event log of one seed.
#[derive(Debug)]
pub(super) struct Story {
    keep_log: bool,
    lines: std::collections::VecDeque<String>,
    digest: u64,
}

impl Story {
    /// `keep_log` says whether to keep the lines, which take longer to format than their events take to
    /// simulate. The digest is always kept.
    pub(super) const fn new(keep_log: bool) -> Self {
        Self { keep_log, lines: std::collections::VecDeque::new(), digest: 0xcbf2_9ce4_8422_2325 }
    }

    pub(super) const fn is_recording(&self) -> bool {
        self.keep_log
    }

    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        if self.keep_log {
            if self.lines.len() == LINES_MAX {
                self.lines.pop_front();
            }
            self.lines.push_back(line());
        }
    }

    pub(super) const fn mix(&mut self, word: u64) {
        self.digest = (self.digest ^ word).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
    }

    pub(super) const fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn lines(&self) -> Vec<String> {
        self.lines.iter().cloned().collect()
    }
}

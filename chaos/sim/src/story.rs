//! The log of what happened, in the product's terms, and a digest of all of it: the same seed must always give the same digest.

/// Lines kept of a story: the last ones before the end say most.
const LINES_MAX: usize = 400;

/// The story of one seed.
#[derive(Debug)]
pub(super) struct Story {
    told: bool,
    lines: std::collections::VecDeque<String>,
    digest: u64,
}

impl Story {
    /// `told`: keep the lines, which cost more than the events that they describe; the digest is always kept.
    pub(super) const fn new(told: bool) -> Self {
        Self { told, lines: std::collections::VecDeque::new(), digest: 0xcbf2_9ce4_8422_2325 }
    }

    pub(super) const fn is_told(&self) -> bool {
        self.told
    }

    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        if self.told {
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

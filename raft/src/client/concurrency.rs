//! How many callers there are, for what is cheaper done for many at once.

/// Who waits for an answer, and the most of them of late: whoever has an answer usually comes back with the next wish.
#[derive(Debug, Default)]
pub(crate) struct Concurrency {
    pub(crate) present: usize,
    pub(crate) most: usize,
}

impl Concurrency {
    pub(crate) fn arrived(&mut self) {
        self.present += 1;
        self.most = self.most.max(self.present);
    }

    pub(crate) fn left(&mut self, callers: usize) {
        self.present -= callers;
        self.most = self.present.max(self.most - self.most.div_ceil(8));
    }

    /// Of the callers to expect, what one of `parts` equal parts has.
    pub(crate) fn share(&self, parts: usize) -> usize {
        self.most.div_ceil(parts)
    }
}

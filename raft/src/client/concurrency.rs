//! Estimates the number of concurrent callers, for work that is cheaper in batches.

/// The number of waiting callers, and its recent peak: a caller that got its reply usually comes back with another request.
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

    /// The expected number of callers, divided into `parts` equal parts.
    pub(crate) fn share(&self, parts: usize) -> usize {
        self.most.div_ceil(parts)
    }
}

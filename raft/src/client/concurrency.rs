//! Estimates the number of concurrent callers. Proposals and reads use the estimate to decide how large a batch is worth waiting for.

/// The number of waiting callers and its recent peak. The peak predicts the load, because a caller that gets its reply usually makes
/// another request.
#[derive(Debug, Default)]
pub(crate) struct Concurrency {
    pub(crate) current: usize,
    pub(crate) peak: usize,
}

impl Concurrency {
    pub(crate) fn add_caller(&mut self) {
        self.current += 1;
        self.peak = self.peak.max(self.current);
    }

    /// Removes callers that have got their reply, and lets the peak decay by an eighth.
    pub(crate) fn remove_callers(&mut self, callers: usize) {
        self.current -= callers;
        self.peak = self.current.max(self.peak - self.peak.div_ceil(8));
    }

    /// How many callers each batch gets if the recent peak is spread over this many batches; rounded up.
    pub(crate) fn callers_per_batch(&self, batches: usize) -> usize {
        self.peak.div_ceil(batches)
    }
}

//! Estimates how many callers use the Raft client at the same time. The client sends proposals and reads in batches, and uses the
//! estimate to decide how many requests to collect before it sends a batch.

/// The number of callers that are waiting for a reply, and the recent peak of that number. The peak predicts the load better than
/// the current number does, because a caller that has just got its reply usually makes another request soon.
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

    /// Removes callers that have received their reply. Each call also lowers the peak by an eighth, but not below the current
    /// number.
    pub(crate) fn remove_callers(&mut self, callers: usize) {
        self.current -= callers;
        self.peak = self.current.max(self.peak - self.peak.div_ceil(8));
    }

    /// Divides the recent peak by `batches`, the number of batches that the callers are to be spread over, and rounds up.
    pub(crate) fn callers_per_batch(&self, batches: usize) -> usize {
        self.peak.div_ceil(batches)
    }
}

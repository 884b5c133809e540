//! Takes batches from a channel at a limited rate, by pausing after each batch. Items that arrive during the
//! pause accumulate for the next batch. An item that arrives after the pause is taken at once.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

/// Limits how often one consumer takes a batch.
#[derive(Debug)]
pub(crate) struct Pacer {
    pause: Duration,
    /// Nothing is taken before this time.
    paused_until: Option<Instant>,
}

impl Pacer {
    /// Leaves at least `pause` between two batches.
    pub(crate) const fn new(pause: Duration) -> Self {
        Self { pause, paused_until: None }
    }

    /// Waits until the pause is over and an item is available, then moves up to `limit` items into `batch`.
    /// Returns the number of items moved, which is 0 if all senders are gone. Cancel-safe.
    pub(crate) async fn next_batch<T>(
        &mut self,
        items: &mut mpsc::Receiver<T>,
        batch: &mut Vec<T>,
        limit: usize,
    ) -> usize {
        // Tokio's timer rounds up to a millisecond, so do not sleep at all if the pause is over.
        if let Some(pause_end) = self.pause_end(Instant::now()) {
            tokio::time::sleep_until(pause_end).await;
        }
        let taken = items.recv_many(batch, limit).await;
        self.paused_until = Some(Instant::now() + self.pause);
        taken
    }

    /// When the current pause ends, or `None` if it is over.
    fn pause_end(&self, now: Instant) -> Option<Instant> {
        self.paused_until.filter(|end| *end > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_millis(20);

    #[test]
    fn there_is_no_wait_at_first_or_after_the_pause() {
        let now = Instant::now();
        let mut pace = Pacer::new(PAUSE);
        assert_eq!(pace.pause_end(now), None);
        pace.paused_until = Some(now + PAUSE);
        assert_eq!(pace.pause_end(now), Some(now + PAUSE));
        assert_eq!(pace.pause_end(now + PAUSE), None);
    }

    #[tokio::test]
    async fn items_are_batched_and_a_cancelled_wait_loses_none() {
        let (sender, mut items) = mpsc::channel(100);
        let (mut pace, mut batch) = (Pacer::new(PAUSE), Vec::new());
        let began = Instant::now();
        sender.send(0).await.unwrap();
        assert_eq!(pace.next_batch(&mut items, &mut batch, 100).await, 1);
        for item in 1..=10 {
            sender.send(item).await.unwrap();
        }
        tokio::select! {
            biased;
            _ = pace.next_batch(&mut items, &mut batch, 100) => panic!("a batch was taken during the pause"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(pace.next_batch(&mut items, &mut batch, 100).await, 10);
        assert!(began.elapsed() >= PAUSE);
        assert_eq!(batch, (0..=10).collect::<Vec<_>>());
        drop(sender);
        assert_eq!(pace.next_batch(&mut items, &mut batch, 100).await, 0);
    }
}

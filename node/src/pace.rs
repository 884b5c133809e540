//! Batches at a bounded rate: the first item after an idle period is taken immediately, and items in a busy period are collected.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

/// The pacing of one consumer.
#[derive(Debug)]
pub(crate) struct Pace {
    pause: Duration,
    /// Nothing is taken before this time.
    next: Option<Instant>,
}

impl Pace {
    /// At least `pause` between two batches.
    pub(crate) const fn new(pause: Duration) -> Self {
        Self { pause, next: None }
    }

    /// Waits for its turn and for at least one item; takes at most `limit` of them into `batch`. Zero when all senders
    /// are gone. Cancel-safe: nothing is taken before both waits are over.
    pub(crate) async fn next_batch<T>(
        &mut self,
        items: &mut mpsc::Receiver<T>,
        batch: &mut Vec<T>,
        limit: usize,
    ) -> usize {
        // The timer rounds up to its next tick, so do not sleep for a turn that has already come.
        if let Some(turn) = self.turn(Instant::now()) {
            tokio::time::sleep_until(turn).await;
        }
        let taken = items.recv_many(batch, limit).await;
        self.next = Some(Instant::now() + self.pause);
        taken
    }

    /// When the next turn comes, if it has not come.
    fn turn(&self, now: Instant) -> Option<Instant> {
        self.next.filter(|next| *next > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_millis(20);

    #[test]
    fn the_first_is_taken_at_once_and_so_is_one_after_a_rest() {
        let now = Instant::now();
        let mut pace = Pace::new(PAUSE);
        assert_eq!(pace.turn(now), None);
        pace.next = Some(now + PAUSE);
        assert_eq!(pace.turn(now), Some(now + PAUSE));
        assert_eq!(pace.turn(now + PAUSE), None);
    }

    #[tokio::test]
    async fn a_crowd_gathers_and_a_wait_that_is_given_up_loses_nothing() {
        let (sender, mut items) = mpsc::channel(100);
        let (mut pace, mut batch) = (Pace::new(PAUSE), Vec::new());
        let began = Instant::now();
        sender.send(0).await.unwrap();
        assert_eq!(pace.next_batch(&mut items, &mut batch, 100).await, 1);
        for item in 1..=10 {
            sender.send(item).await.unwrap();
        }
        tokio::select! {
            biased;
            _ = pace.next_batch(&mut items, &mut batch, 100) => panic!("it waits for its turn"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(pace.next_batch(&mut items, &mut batch, 100).await, 10);
        assert!(began.elapsed() >= PAUSE);
        assert_eq!(batch, (0..=10).collect::<Vec<_>>());
        drop(sender);
        assert_eq!(pace.next_batch(&mut items, &mut batch, 100).await, 0);
    }
}

//! The queue of future events, in time order; events at the same instant are in the order in which they were scheduled.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::clock::Ns;

#[derive(Debug)]
struct Due<T> {
    at: Ns,
    number: u64,
    what: T,
}

impl<T> PartialEq for Due<T> {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl<T> Eq for Due<T> {}

impl<T> PartialOrd for Due<T> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Due<T> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

#[derive(Debug)]
pub(super) struct Queue<T> {
    due: BinaryHeap<Reverse<Due<T>>>,
    number: u64,
}

impl<T> Queue<T> {
    pub(super) const fn new() -> Self {
        Self { due: BinaryHeap::new(), number: 0 }
    }

    pub(super) fn push(&mut self, at: Ns, what: T) {
        self.number += 1;
        self.due.push(Reverse(Due { at, number: self.number, what }));
    }

    /// Removes and returns the next event, if it is due by `until`.
    pub(super) fn pop(&mut self, until: Ns) -> Option<(Ns, T)> {
        if self.due.peek().is_none_or(|Reverse(due)| due.at > until) {
            return None;
        }
        self.due.pop().map(|Reverse(due)| (due.at, due.what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_then_by_insertion() {
        let mut queue = Queue::new();
        for (at, what) in [(5, 'c'), (1, 'a'), (5, 'd'), (2, 'b')] {
            queue.push(at, what);
        }
        let order: Vec<char> = std::iter::from_fn(|| queue.pop(5).map(|(_, what)| what)).collect();
        assert_eq!(order, ['a', 'b', 'c', 'd']);
    }
}

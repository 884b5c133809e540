//! Verifies the *audit chain*. Each event has a *link*: a hash of the event and of the previous event's link.
//! So altering or removing an event breaks the chain. The caller feeds in events in the order of their ids.
//! There is no I/O here.
//!
//! Events from before the chain was introduced have no link. A restore starts a new *incarnation* of the
//! cluster, whose first event continues from the last event of the backup.

use std::collections::VecDeque;

use stratavore_model::{CHAIN_START, EventId, Link, RecordedEvent};

/// Where the chain breaks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Break {
    /// This event differs from what the cluster wrote.
    Altered(EventId),
    /// The chain breaks after the event `after` and before the event `before`: an event between them is missing,
    /// or one was altered. `after` is `None` at the start.
    Missing { after: Option<EventId>, before: EventId },
}

/// The link from which the next event must continue.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Predecessor {
    /// Any link, because verification starts in the middle of the chain.
    Anything,
    Link(Link),
    /// One of these links. Used for the first event of an incarnation, since it is not known exactly where
    /// its backup ended.
    OneOf(Vec<Link>),
}

/// The state of one verification.
#[derive(Debug)]
pub(crate) struct Chain {
    predecessor: Predecessor,
    /// Whether an event with a link has been seen. All later events must have one.
    begun: bool,
    /// The incarnation of the previous event or gap. It starts as `u64::MAX`, so that the first event starts no new one.
    incarnation: u64,
    /// Events that must still appear, in order, with the links that they must have.
    expected: VecDeque<(EventId, Option<Link>)>,
    /// The first event that was verified.
    pub(crate) first: Option<EventId>,
    /// The latest event that was verified.
    pub(crate) last: Option<EventId>,
    /// How many events were verified.
    pub(crate) events: u64,
    /// How many events had no link, because they are older than the chain.
    pub(crate) uncovered: u64,
}

impl Chain {
    /// Starts a verification whose first event follows `link`. With `None` it starts at or before the
    /// beginning of the chain. `expected` lists events that must appear, with their links.
    pub(crate) fn after(
        link: Option<Link>,
        expected: impl IntoIterator<Item = (EventId, Option<Link>)>,
    ) -> Self {
        Self {
            predecessor: Predecessor::Link(link.unwrap_or(CHAIN_START)),
            begun: link.is_some(),
            incarnation: u64::MAX,
            expected: expected.into_iter().collect(),
            first: None,
            last: None,
            events: 0,
            uncovered: 0,
        }
    }

    /// Starts a verification that accepts its first event's link unchecked.
    pub(crate) fn anywhere(expected: impl IntoIterator<Item = (EventId, Option<Link>)>) -> Self {
        Self { predecessor: Predecessor::Anything, ..Self::after(None, expected) }
    }

    /// Whether `id` belongs to a later incarnation than the previous event.
    pub(crate) fn starts_new_incarnation(&self, id: EventId) -> bool {
        self.incarnation < id.incarnation
    }

    /// Allows the next event to continue from one of `links`, or to begin the chain.
    pub(crate) fn allow_predecessors(&mut self, mut links: Vec<Link>) {
        // Also allow the last link seen. `links` misses it if that incarnation ended before its progress was
        // recorded in Postgres.
        if let Predecessor::Link(last) = self.predecessor {
            links.push(last);
        }
        self.predecessor = Predecessor::OneOf(links);
    }

    /// Skips a recorded gap: the events just before `before` were lost, and the last of them had `link`.
    ///
    /// # Errors
    /// The gap has no link although the chain has begun.
    pub(crate) fn gap(&mut self, before: EventId, link: Option<Link>) -> Result<(), Break> {
        match link {
            Some(link) => (self.predecessor, self.begun) = (Predecessor::Link(link), true),
            None if self.begun => return Err(Break::Altered(before)),
            None => {}
        }
        self.incarnation = before.incarnation;
        Ok(())
    }

    /// Verifies the next event.
    ///
    /// # Errors
    /// The chain breaks before or at it.
    pub(crate) fn event(&mut self, event: &RecordedEvent) -> Result<(), Break> {
        self.check_none_skipped(event.id)?;
        match event.link {
            None if self.begun => return Err(Break::Altered(event.id)),
            None => {
                self.uncovered += 1;
                self.predecessor = Predecessor::Link(CHAIN_START);
            }
            Some(link) => {
                if !self.follows(event, &link) {
                    return Err(Break::Missing { after: self.last, before: event.id });
                }
                (self.predecessor, self.begun) = (Predecessor::Link(link), true);
            }
        }
        if self.expected.front().is_some_and(|(id, _)| *id == event.id)
            && self.expected.pop_front().is_some_and(|(_, link)| link != event.link)
        {
            return Err(Break::Altered(event.id));
        }
        self.first.get_or_insert(event.id);
        (self.last, self.incarnation) = (Some(event.id), event.id.incarnation);
        self.events += 1;
        Ok(())
    }

    /// Finishes the verification.
    ///
    /// # Errors
    /// An expected event did not appear.
    pub(crate) fn end(&self) -> Result<(), Break> {
        match self.expected.back() {
            Some((missing, _)) => Err(Break::Missing { after: self.last, before: *missing }),
            None => Ok(()),
        }
    }

    fn follows(&self, event: &RecordedEvent, link: &Link) -> bool {
        match &self.predecessor {
            Predecessor::Anything => true,
            Predecessor::Link(before) => event.link_after(before) == *link,
            Predecessor::OneOf(links) => {
                links.iter().chain([&CHAIN_START]).any(|before| event.link_after(before) == *link)
            }
        }
    }

    /// Fails if an expected event should have come before `id`.
    fn check_none_skipped(&self, id: EventId) -> Result<(), Break> {
        match self.expected.front() {
            Some((missing, _)) if *missing < id => Err(Break::Missing { after: self.last, before: id }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample::event;
    use stratavore_model::EventKind;

    /// Ten events: two without links, then eight that form a chain.
    fn log() -> Vec<RecordedEvent> {
        let mut before = CHAIN_START;
        let mut events: Vec<_> = (1..=10).map(|index| event(index, EventKind::QuotaSet)).collect();
        for event in &mut events[2..] {
            before = event.link_after(&before);
            event.link = Some(before);
        }
        events
    }

    fn verified(mut chain: Chain, events: &[RecordedEvent]) -> Result<Chain, Break> {
        for event in events {
            chain.event(event)?;
        }
        chain.end().map(|()| chain)
    }

    fn end(events: &[RecordedEvent]) -> Option<(EventId, Option<Link>)> {
        events.last().map(|event| (event.id, event.link))
    }

    fn break_in(events: &[RecordedEvent]) -> Break {
        verified(Chain::after(None, end(&log())), events).unwrap_err()
    }

    #[test]
    fn what_was_written_verifies_from_the_beginning_and_from_anywhere() {
        let log = log();
        let whole = verified(Chain::after(None, end(&log)), &log).unwrap();
        assert_eq!((whole.events, whole.uncovered), (10, 2));
        for at in 0..log.len() {
            verified(Chain::anywhere(end(&log)), &log[at..]).unwrap();
        }
        verified(Chain::after(log[4].link, end(&log)), &log[5..]).unwrap();
    }

    #[test]
    fn i15_altered_deleted_exchanged_and_cut_events_are_found() {
        let log = log();
        let id = |at: usize| log[at].id;
        let mut changed = log.clone();
        changed[5].reason = "another".into();
        assert_eq!(break_in(&changed), Break::Missing { after: Some(id(4)), before: id(5) });
        let mut changed = log.clone();
        changed[5].link = None;
        assert_eq!(break_in(&changed), Break::Altered(id(5)));
        let mut changed = log.clone();
        changed.remove(5);
        assert_eq!(break_in(&changed), Break::Missing { after: Some(id(4)), before: id(6) });
        let mut changed = log.clone();
        changed.swap(5, 7);
        assert_eq!(break_in(&changed), Break::Missing { after: Some(id(4)), before: id(7) });
        assert_eq!(break_in(&log[..9]), Break::Missing { after: Some(id(8)), before: id(9) });
        assert_eq!(break_in(&log[3..]), Break::Missing { after: None, before: id(3) });
    }

    #[test]
    fn the_chain_continues_after_a_recorded_gap_and_after_a_restore() {
        let log = log();
        let mut chain = verified(Chain::after(None, None), &log[..4]).unwrap();
        chain.gap(log[7].id, log[6].link).unwrap();
        chain.event(&log[7]).unwrap();
        assert_eq!(chain.gap(log[8].id, None), Err(Break::Altered(log[8].id)));
        let mut restored = event(6, EventKind::ClusterRecovered);
        restored.id.incarnation = 2;
        restored.link = Some(restored.link_after(&log[4].link.unwrap()));
        let mut chain = verified(Chain::after(None, None), &log).unwrap();
        assert!(chain.starts_new_incarnation(restored.id));
        chain.allow_predecessors(vec![log[4].link.unwrap()]);
        chain.event(&restored).unwrap();
    }
}

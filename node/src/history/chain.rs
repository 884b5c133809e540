//! Verifies the *audit chain*, which protects the events that record the changes in the cluster. Each event has a *link*: a hash
//! of the event and of the previous event's link. Altering or removing an event therefore breaks the chain. The caller feeds in
//! events in the order of their ids. There is no I/O here.
//!
//! Events from before the chain was introduced have no link. Restoring a backup starts a new incarnation of the cluster. The
//! first event of the new incarnation continues the chain from the last event in the backup.

use std::collections::VecDeque;

use stratavore_model::{CHAIN_START, EventId, Link, RecordedEvent};

/// Where the chain breaks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Break {
    /// This event lacks its link, or has another link than the one that was expected for it.
    Altered(EventId),
    /// The chain breaks after the event `after` and before the event `before`. Either an event between them is missing, or
    /// `before` was altered. The verifier cannot tell which. `after` is `None` if no event has been verified yet.
    Between { after: Option<EventId>, before: EventId },
}

/// The link from which the next event must continue.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Predecessor {
    /// Any link, because verification starts in the middle of the chain.
    Anything,
    Link(Link),
    /// One of these links. This is used for the first event of an incarnation, since it is not known exactly which event was the
    /// last in the restored backup.
    OneOf(Vec<Link>),
}

/// The state of one verification.
#[derive(Debug)]
pub(crate) struct ChainVerifier {
    predecessor: Predecessor,
    /// Whether an event with a link has been seen. All later events must have one.
    has_seen_link: bool,
    /// The incarnation of the previous event or gap. It is `u64::MAX` at first, so that `starts_new_incarnation` is false for the
    /// first event.
    incarnation: u64,
    /// Events that must still appear, in order, with the links that they must have.
    expected: VecDeque<(EventId, Option<Link>)>,
    /// The first event that was verified.
    pub(crate) first: Option<EventId>,
    /// The latest event that was verified.
    pub(crate) last: Option<EventId>,
    /// How many events were verified.
    pub(crate) verified_count: u64,
    /// How many events had no link, because they are older than the chain.
    pub(crate) unlinked_count: u64,
}

impl ChainVerifier {
    /// Starts a verification whose first event follows `link`. If `link` is `None`, the first event must be the first of the
    /// chain, or older than the chain. `expected` lists events that must appear, with their links.
    pub(crate) fn starting_after(
        link: Option<Link>,
        expected: impl IntoIterator<Item = (EventId, Option<Link>)>,
    ) -> Self {
        Self {
            predecessor: Predecessor::Link(link.unwrap_or(CHAIN_START)),
            has_seen_link: link.is_some(),
            incarnation: u64::MAX,
            expected: expected.into_iter().collect(),
            first: None,
            last: None,
            verified_count: 0,
            unlinked_count: 0,
        }
    }

    /// Starts a verification that accepts its first event's link unchecked.
    pub(crate) fn starting_anywhere(expected: impl IntoIterator<Item = (EventId, Option<Link>)>) -> Self {
        Self { predecessor: Predecessor::Anything, ..Self::starting_after(None, expected) }
    }

    /// Whether `id` belongs to a later incarnation than the previous event.
    pub(crate) fn starts_new_incarnation(&self, id: EventId) -> bool {
        self.incarnation < id.incarnation
    }

    /// Allows the next event to continue from one of `links`, or to begin the chain. The caller uses this before the first event
    /// of a new incarnation.
    pub(crate) fn allow_predecessors(&mut self, mut links: Vec<Link>) {
        // Also allow the last link seen, because `links` may lack it. The caller collects `links` from the events of each earlier
        // incarnation that has a row in the Postgres table `projection_cursor`. That row tracks the export of events to Postgres,
        // and a short-lived incarnation can end before its row is created.
        if let Predecessor::Link(last) = self.predecessor {
            links.push(last);
        }
        self.predecessor = Predecessor::OneOf(links);
    }

    /// Skips a gap, a range of events that the history records as lost. `next_event` is the first event after the gap, and `link`
    /// is the link of the last lost event.
    ///
    /// # Errors
    /// Fails if `link` is `None` although an earlier event had a link.
    pub(crate) fn skip_gap(&mut self, next_event: EventId, link: Option<Link>) -> Result<(), Break> {
        match link {
            Some(link) => (self.predecessor, self.has_seen_link) = (Predecessor::Link(link), true),
            None if self.has_seen_link => return Err(Break::Altered(next_event)),
            None => {}
        }
        self.incarnation = next_event.incarnation;
        Ok(())
    }

    /// Verifies the next event.
    ///
    /// # Errors
    /// Fails if the chain breaks before or at this event.
    pub(crate) fn verify_event(&mut self, event: &RecordedEvent) -> Result<(), Break> {
        self.check_none_skipped(event.id)?;
        match event.link {
            None if self.has_seen_link => return Err(Break::Altered(event.id)),
            None => {
                self.unlinked_count += 1;
                self.predecessor = Predecessor::Link(CHAIN_START);
            }
            Some(link) => {
                if !self.continues_from_predecessor(event, &link) {
                    return Err(Break::Between { after: self.last, before: event.id });
                }
                (self.predecessor, self.has_seen_link) = (Predecessor::Link(link), true);
            }
        }
        if self.expected.front().is_some_and(|(id, _)| *id == event.id)
            && self.expected.pop_front().is_some_and(|(_, link)| link != event.link)
        {
            return Err(Break::Altered(event.id));
        }
        self.first.get_or_insert(event.id);
        (self.last, self.incarnation) = (Some(event.id), event.id.incarnation);
        self.verified_count += 1;
        Ok(())
    }

    /// Finishes the verification.
    ///
    /// # Errors
    /// Fails if an expected event did not appear.
    pub(crate) fn finish(&self) -> Result<(), Break> {
        match self.expected.back() {
            Some((missing, _)) => Err(Break::Between { after: self.last, before: *missing }),
            None => Ok(()),
        }
    }

    fn continues_from_predecessor(&self, event: &RecordedEvent, link: &Link) -> bool {
        match &self.predecessor {
            Predecessor::Anything => true,
            Predecessor::Link(previous) => event.link_after(previous) == *link,
            Predecessor::OneOf(links) => {
                links.iter().chain([&CHAIN_START]).any(|previous| event.link_after(previous) == *link)
            }
        }
    }

    /// Fails if an expected event should have come before `id`.
    fn check_none_skipped(&self, id: EventId) -> Result<(), Break> {
        match self.expected.front() {
            Some((missing, _)) if *missing < id => Err(Break::Between { after: self.last, before: id }),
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
    fn sample_events() -> Vec<RecordedEvent> {
        let mut link = CHAIN_START;
        let mut events: Vec<_> = (1..=10).map(|index| event(index, EventKind::QuotaSet)).collect();
        for event in &mut events[2..] {
            link = event.link_after(&link);
            event.link = Some(link);
        }
        events
    }

    fn verify_all(mut chain: ChainVerifier, events: &[RecordedEvent]) -> Result<ChainVerifier, Break> {
        for event in events {
            chain.verify_event(event)?;
        }
        chain.finish().map(|()| chain)
    }

    fn expect_last(events: &[RecordedEvent]) -> Option<(EventId, Option<Link>)> {
        events.last().map(|event| (event.id, event.link))
    }

    fn find_break(events: &[RecordedEvent]) -> Break {
        verify_all(ChainVerifier::starting_after(None, expect_last(&sample_events())), events).unwrap_err()
    }

    #[test]
    fn an_intact_chain_verifies_from_any_starting_point() {
        let events = sample_events();
        let whole = verify_all(ChainVerifier::starting_after(None, expect_last(&events)), &events).unwrap();
        assert_eq!((whole.verified_count, whole.unlinked_count), (10, 2));
        for start in 0..events.len() {
            verify_all(ChainVerifier::starting_anywhere(expect_last(&events)), &events[start..]).unwrap();
        }
        verify_all(ChainVerifier::starting_after(events[4].link, expect_last(&events)), &events[5..])
            .unwrap();
    }

    /// Checks invariant I15 in docs/internals/protocol.md.
    #[test]
    fn i15_altering_deleting_swapping_or_cutting_off_events_is_detected() {
        let events = sample_events();
        let id = |index: usize| events[index].id;
        let mut changed = events.clone();
        changed[5].reason = "another".into();
        assert_eq!(find_break(&changed), Break::Between { after: Some(id(4)), before: id(5) });
        let mut changed = events.clone();
        changed[5].link = None;
        assert_eq!(find_break(&changed), Break::Altered(id(5)));
        let mut changed = events.clone();
        changed.remove(5);
        assert_eq!(find_break(&changed), Break::Between { after: Some(id(4)), before: id(6) });
        let mut changed = events.clone();
        changed.swap(5, 7);
        assert_eq!(find_break(&changed), Break::Between { after: Some(id(4)), before: id(7) });
        assert_eq!(find_break(&events[..9]), Break::Between { after: Some(id(8)), before: id(9) });
        assert_eq!(find_break(&events[3..]), Break::Between { after: None, before: id(3) });
    }

    #[test]
    fn the_chain_continues_after_a_recorded_gap_and_after_a_restore() {
        let events = sample_events();
        let mut chain = verify_all(ChainVerifier::starting_after(None, None), &events[..4]).unwrap();
        chain.skip_gap(events[7].id, events[6].link).unwrap();
        chain.verify_event(&events[7]).unwrap();
        assert_eq!(chain.skip_gap(events[8].id, None), Err(Break::Altered(events[8].id)));
        let mut restored = event(6, EventKind::ClusterRecovered);
        restored.id.incarnation = 2;
        restored.link = Some(restored.link_after(&events[4].link.unwrap()));
        let mut chain = verify_all(ChainVerifier::starting_after(None, None), &events).unwrap();
        assert!(chain.starts_new_incarnation(restored.id));
        chain.allow_predecessors(vec![events[4].link.unwrap()]);
        chain.verify_event(&restored).unwrap();
    }
}

//! Follows the audit chain through events in the order of their ids, and names the first that breaks it. Pure.

use std::collections::VecDeque;

use stratavore_model::{BEGINNING, EventId, Link, RecordedEvent};

/// Where the chain breaks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Break {
    /// This one is not as it was written.
    Altered(EventId),
    /// Between the two is, or was, something else; `after` is none at the beginning.
    Missing { after: Option<EventId>, before: EventId },
}

/// What the next event may follow.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Predecessor {
    /// Verification begins in the middle.
    Anything,
    Link(Link),
    /// The first event of an incarnation: it continues from where its backup was made.
    OneOf(Vec<Link>),
}

/// The chain so far.
#[derive(Debug)]
pub(crate) struct Chain {
    before: Predecessor,
    /// An event with a link has come, so all that follow have one.
    begun: bool,
    incarnation: u64,
    /// Events that must be there, in order, with their links.
    known: VecDeque<(EventId, Option<Link>)>,
    pub(crate) first: Option<EventId>,
    pub(crate) last: Option<EventId>,
    pub(crate) events: u64,
    /// Without link, from before the chain.
    pub(crate) uncovered: u64,
}

impl Chain {
    /// Starts at an event that follows this link, or whose chain has not begun.
    pub(crate) fn after(
        link: Option<Link>,
        known: impl IntoIterator<Item = (EventId, Option<Link>)>,
    ) -> Self {
        Self {
            before: Predecessor::Link(link.unwrap_or(BEGINNING)),
            begun: link.is_some(),
            incarnation: u64::MAX,
            known: known.into_iter().collect(),
            first: None,
            last: None,
            events: 0,
            uncovered: 0,
        }
    }

    /// From somewhere in the middle.
    pub(crate) fn anywhere(known: impl IntoIterator<Item = (EventId, Option<Link>)>) -> Self {
        Self { before: Predecessor::Anything, ..Self::after(None, known) }
    }

    /// Whether `id` is of another incarnation than what came before it.
    pub(crate) fn is_raised_by(&self, id: EventId) -> bool {
        self.incarnation < id.incarnation
    }

    /// The next event continues from one of these links, or begins the chain.
    pub(crate) fn branches(&mut self, mut links: Vec<Link>) {
        // An incarnation that was over before Postgres saw it has no cursor to name its end.
        if let Predecessor::Link(last) = self.before {
            links.push(last);
        }
        self.before = Predecessor::OneOf(links);
    }

    /// The events here were lost, and the cluster recorded that.
    ///
    /// # Errors
    /// A gap without link where the chain had begun.
    pub(crate) fn gap(&mut self, before: EventId, link: Option<Link>) -> Result<(), Break> {
        match link {
            Some(link) => (self.before, self.begun) = (Predecessor::Link(link), true),
            None if self.begun => return Err(Break::Altered(before)),
            None => {}
        }
        self.incarnation = before.incarnation;
        Ok(())
    }

    /// Takes the next event.
    ///
    /// # Errors
    /// The chain breaks before or at it.
    pub(crate) fn event(&mut self, event: &RecordedEvent) -> Result<(), Break> {
        self.expect(event.id)?;
        match event.link {
            None if self.begun => return Err(Break::Altered(event.id)),
            None => {
                self.uncovered += 1;
                self.before = Predecessor::Link(BEGINNING);
            }
            Some(link) => {
                if !self.follows(event, &link) {
                    return Err(Break::Missing { after: self.last, before: event.id });
                }
                (self.before, self.begun) = (Predecessor::Link(link), true);
            }
        }
        if self.known.front().is_some_and(|(id, _)| *id == event.id)
            && self.known.pop_front().is_some_and(|(_, link)| link != event.link)
        {
            return Err(Break::Altered(event.id));
        }
        self.first.get_or_insert(event.id);
        (self.last, self.incarnation) = (Some(event.id), event.id.incarnation);
        self.events += 1;
        Ok(())
    }

    /// There are no more.
    ///
    /// # Errors
    /// An expected event has not come.
    pub(crate) fn end(&self) -> Result<(), Break> {
        match self.known.back() {
            Some((missing, _)) => Err(Break::Missing { after: self.last, before: *missing }),
            None => Ok(()),
        }
    }

    fn follows(&self, event: &RecordedEvent, link: &Link) -> bool {
        match &self.before {
            Predecessor::Anything => true,
            Predecessor::Link(before) => event.link_after(before) == *link,
            Predecessor::OneOf(links) => {
                links.iter().chain([&BEGINNING]).any(|before| event.link_after(before) == *link)
            }
        }
    }

    fn expect(&self, id: EventId) -> Result<(), Break> {
        match self.known.front() {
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

    /// Two without links, then eight of a chain.
    fn log() -> Vec<RecordedEvent> {
        let mut before = BEGINNING;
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

    fn broken(events: &[RecordedEvent]) -> Break {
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
        assert_eq!(broken(&changed), Break::Missing { after: Some(id(4)), before: id(5) });
        let mut changed = log.clone();
        changed[5].link = None;
        assert_eq!(broken(&changed), Break::Altered(id(5)));
        let mut changed = log.clone();
        changed.remove(5);
        assert_eq!(broken(&changed), Break::Missing { after: Some(id(4)), before: id(6) });
        let mut changed = log.clone();
        changed.swap(5, 7);
        assert_eq!(broken(&changed), Break::Missing { after: Some(id(4)), before: id(7) });
        assert_eq!(broken(&log[..9]), Break::Missing { after: Some(id(8)), before: id(9) });
        assert_eq!(broken(&log[3..]), Break::Missing { after: None, before: id(3) });
    }

    #[test]
    fn a_gap_goes_on_where_it_says_and_a_branch_where_its_backup_was_made() {
        let log = log();
        let mut chain = verified(Chain::after(None, None), &log[..4]).unwrap();
        chain.gap(log[7].id, log[6].link).unwrap();
        chain.event(&log[7]).unwrap();
        assert_eq!(chain.gap(log[8].id, None), Err(Break::Altered(log[8].id)));
        let mut raised = event(6, EventKind::ClusterRecovered);
        raised.id.incarnation = 2;
        raised.link = Some(raised.link_after(&log[4].link.unwrap()));
        let mut chain = verified(Chain::after(None, None), &log).unwrap();
        assert!(chain.is_raised_by(raised.id));
        chain.branches(vec![log[4].link.unwrap()]);
        chain.event(&raised).unwrap();
    }
}

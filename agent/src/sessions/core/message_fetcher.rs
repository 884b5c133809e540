//! Decides when a run fetches messages from the cluster, and when it confirms them (rule S11 in docs/internals/protocol.md).

use std::collections::BTreeMap;

use stratavore_adapter::mail::{Asking, Message, Wants};
use stratavore_proto::v1::MailCall;
use stratavore_proto::v1::mail_call::Take;

use super::JournalFacts;

/// How long after the end of its turn a message might still appear in the transcript.
const TRANSCRIPT_LAG_MS: u64 = 5000;

/// The outcome of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Collected {
    /// The cluster has given messages, though perhaps only those that the transcript has.
    pub was_given: bool,
    /// The driver has its answer.
    pub was_handed: bool,
    /// One of the messages that were [`left_waiting`] interrupts.
    pub has_interrupt: bool,
}

/// The ids of the messages that the answer to `call` has left for later.
#[must_use]
pub fn left_waiting(call: &MailCall, given: &[Message], mut waiting: Vec<String>) -> Vec<String> {
    waiting.retain(|id| !call.handled.contains(id) && given.iter().all(|message| message.id != *id));
    waiting
}

#[derive(Debug, Clone, Default)]
pub(super) struct MessageFetcher {
    pub(super) asking: Asking,
    /// The driver's last request that has been answered.
    served: u32,
    /// The cluster has said that nothing waits, and has not announced a message since.
    pub(super) is_empty: bool,
    /// As in [`Collected`], for the last call.
    has_interrupt: bool,
    /// The program was told that it may end.
    pub(super) is_closed: bool,
    /// Delivered messages that the cluster still holds, each with the journal's length once it showed the delivery.
    unconfirmed: Vec<(String, u64)>,
    seen_deliveries: usize,
    /// Messages whose turn has ended, and that the transcript lacks, with the time since when.
    overdue: BTreeMap<String, u64>,
    /// The call in flight, and the ticket that it serves.
    calling: Option<(MailCall, u32)>,
}

impl MessageFetcher {
    pub(super) fn see_journal(&mut self, journal: &JournalFacts) {
        let count = journal.recent_count - std::mem::replace(&mut self.seen_deliveries, journal.recent_count);
        let new = &journal.recent[journal.recent.len().saturating_sub(count)..];
        self.unconfirmed.extend(new.iter().map(|id| (id.clone(), journal.length)));
    }

    /// Names the confirmed messages in the next call again, since a restore may have brought them back. `length` is what the store
    /// must have of the journal for them to be confirmed.
    pub(super) fn repeat_confirmations(&mut self, journal: &JournalFacts, length: u64) {
        let is_confirmed = |id: &&String| self.unconfirmed.iter().all(|(other, _)| other != *id);
        let confirmed =
            Vec::from_iter(journal.recent.iter().filter(is_confirmed).map(|id| (id.clone(), length)));
        self.unconfirmed.extend(confirmed);
    }

    /// `done` are the messages whose turn has ended.
    pub(super) fn see_turns(&mut self, done: &[String], journal: &JournalFacts, now_ms: u64) {
        let unrecorded = journal.pending.iter().filter(|id| done.contains(id));
        self.overdue =
            unrecorded.map(|id| (id.clone(), self.overdue.get(id).copied().unwrap_or(now_ms))).collect();
    }

    /// The messages that the transcript will not get any more. With `None`, the program has ended.
    pub(super) fn unrecorded(&self, now_ms: Option<u64>) -> Vec<String> {
        let is_due = |since: u64| now_ms.is_none_or(|now_ms| now_ms >= since + TRANSCRIPT_LAG_MS);
        self.overdue.iter().filter(|(_, since)| is_due(**since)).map(|(id, _)| id.clone()).collect()
    }

    /// Whether the driver waits for a message.
    pub(super) fn is_asked(&self) -> bool {
        matches!(self.asking.wants, Wants::Next | Wants::Soon | Wants::Urgent | Wants::Last)
            && self.asking.ticket != self.served
    }

    /// Whether a message would go to a turn that is running, or would stop the checks.
    pub(super) fn is_for_corrections(&self) -> bool {
        self.asking.wants.is_within_turn()
    }

    /// The recorded messages that belong to no turn, as far as a driver has said.
    pub(super) fn unread(&self, journal: &JournalFacts) -> Vec<String> {
        let Asking { ticket, current, done, .. } = &self.asking;
        let is_unread = |id: &&String| *ticket > 0 && !current.contains(id) && !done.contains(id);
        journal.pending.iter().filter(is_unread).cloned().collect()
    }

    /// Like [`Self::call`], for a turn that can only be interrupted. It takes nothing until it has seen a message that does so.
    pub(super) fn call_for_interrupt(&mut self, uploaded: u64) -> Option<(MailCall, u32)> {
        self.is_empty &= !self.has_interrupt;
        self.call(Take::All, uploaded, false)?;
        if let Some((call, _)) = self.calling.as_mut().filter(|_| !self.has_interrupt) {
            call.set_take(Take::Nothing);
        }
        self.calling.clone()
    }

    /// The next call, if there is a reason for one. `take` is what the driver would get, and `uploaded` what the store has.
    pub(super) fn call(&mut self, take: Take, uploaded: u64, releases: bool) -> Option<(MailCall, u32)> {
        let is_last = self.asking.wants == Wants::Last;
        let take = if self.is_asked() && (is_last || !self.is_empty) { take } else { Take::Nothing };
        let ids = |is_stored: bool| {
            let selected =
                self.unconfirmed.iter().filter(move |(_, length)| (*length <= uploaded) == is_stored);
            selected.map(|(id, _)| id.clone())
        };
        let delivered: Vec<_> = ids(true).collect();
        if take == Take::Nothing && delivered.is_empty() && !releases {
            return None;
        }
        let mut handled = Vec::from_iter(ids(false).chain(self.overdue.keys().cloned()));
        if take != Take::Nothing && self.is_for_corrections() {
            handled.extend(self.asking.current.iter().chain(&self.asking.held).cloned());
        }
        let call = MailCall {
            delivered,
            handled,
            take: take.into(),
            releases,
            is_last: is_last && take != Take::Nothing,
        };
        // An announcement during the call clears this again.
        self.is_empty |= take != Take::Nothing;
        self.calling = Some((call, self.asking.ticket));
        self.calling.clone()
    }

    /// `None` if the call has failed.
    pub(super) fn finish_call(&mut self, outcome: Option<Collected>) {
        let Some((call, ticket)) = self.calling.take() else { return };
        self.is_empty &= outcome.is_some_and(|outcome| !outcome.was_given);
        let Some(Collected { was_given, was_handed, has_interrupt }) = outcome else { return };
        self.has_interrupt = has_interrupt;
        self.unconfirmed.retain(|(id, _)| !call.delivered.contains(id));
        if was_handed {
            (self.served, self.is_closed) = (ticket, !was_given);
        }
    }
}

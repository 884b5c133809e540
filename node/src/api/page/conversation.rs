//! The `GetConversation` call, which gives the web UI the messages of a session, one page at a time.
//!
//! Each epoch of the session writes its own journal. A new epoch continues from some position in an earlier journal, not always
//! from its end. The conversation therefore consists of *parts*, each of which is a journal from its beginning up to some
//! position.

use std::collections::VecDeque;

use prost::Message as _;
use stratavore_adapter::Kind;
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{Point, Record};
use stratavore_proto::v1::{
    ConversationMessage, GetConversationRequest, GetConversationResponse, SessionOrigin,
};

use super::authors::Authors;
use super::messages::Messages;
use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::error::ApiError;

/// The size limit of a response. The messages of one line of the transcript stay together, and so can exceed it.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Counted for each message in addition to its text, so that many empty messages also reach the size limit of a response.
const MESSAGE_OVERHEAD: usize = 64;
/// The most journal records that one call reads, unless it looks for the newest messages. Most records hold the coding agent's
/// raw transcript and are skipped, so the size limit alone would not bound the work.
const RECORDS_MAX: usize = 20_000;
const NEWEST_MAX: usize = 1000;

/// How far the client has read: a position in the journals, and the number of the turn there.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    position: Point,
    turn: u32,
}

impl Cursor {
    const FIRST: Self = Self { position: Point { epoch: 0, offset: 0 }, turn: 1 };

    fn format(self) -> String {
        format!("{}.{}.{}", self.position.epoch, self.position.offset, self.turn)
    }

    /// Parses `EPOCH.OFFSET.TURN`.
    fn parse(text: &str) -> Option<Self> {
        let [epoch, offset, turn] = text.split('.').collect::<Vec<_>>()[..] else { return None };
        let position = Point { epoch: epoch.parse().ok()?, offset: offset.parse().ok()? };
        Some(Self { position, turn: turn.parse().ok()? })
    }

    /// Returns the index of the part that contains the cursor. `part_ends` has the end position of each part.
    ///
    /// A session can be resumed from a position before the cursor, for example after its host has failed. The cursor is then no
    /// longer in the conversation. In that case the result is `None`, and the client must read again from the beginning.
    fn part_index(self, part_ends: &[Point]) -> Option<usize> {
        part_ends
            .iter()
            .position(|end| end.epoch == self.position.epoch && self.position.offset <= end.offset)
    }
}

/// The messages of a response, each with the cursor before its line of the transcript.
#[derive(Default)]
struct Page {
    messages: VecDeque<(Cursor, ConversationMessage)>,
    bytes: usize,
    /// How many [`Self::keep_newest`] has dropped.
    earlier: u32,
}

impl Page {
    fn push(&mut self, line: Cursor, message: ConversationMessage) {
        self.bytes += message.encoded_len() + MESSAGE_OVERHEAD;
        self.messages.push_back((line, message));
    }

    /// Drops whole lines, since a cursor within one would part a message from its details. The newest line always stays.
    fn keep_newest(&mut self, count: usize) {
        let line_of = |message: Option<&(Cursor, _)>| message.map(|(line, _)| line.position);
        while (self.messages.len() > count || self.bytes > RESPONSE_BYTES_MAX)
            && let oldest = line_of(self.messages.front())
            && oldest != line_of(self.messages.back())
        {
            while line_of(self.messages.front()) == oldest
                && let Some((_, message)) = self.messages.pop_front()
            {
                self.bytes -= message.encoded_len() + MESSAGE_OVERHEAD;
                self.earlier = self.earlier.saturating_add(1);
            }
        }
    }
}

impl Api {
    pub(crate) async fn get_conversation(
        &self,
        caller: Authorized<Operate>,
        request: GetConversationRequest,
    ) -> Result<GetConversationResponse, ApiError> {
        let session = self.get_session_checked(&caller, request.session.clone()).await?;
        // The details are found by the session's adapter, and that of a plain command finds none.
        let kind = session.spec.as_ref().filter(|_| request.details).map(stratavore_launch::kind_of);
        Box::pin(self.read_message_page(&session.id, kind.unwrap_or(Kind::Command), &request)).await
    }

    async fn read_message_page(
        &self,
        session_id: &str,
        kind: Kind,
        request: &GetConversationRequest,
    ) -> Result<GetConversationResponse, ApiError> {
        // `self.sessions` is the store that holds the journals. The end of the newest journal is the end of the conversation.
        let end = conversation::journal_ends(&self.sessions, session_id).await?.pop();
        let mut part_ends = conversation::parts(&self.sessions, session_id, end).await?;
        let locate = |text: &str| {
            Cursor::parse(text).and_then(|cursor| Some((cursor.part_index(&part_ends)?, cursor)))
        };
        let (from, before) =
            (locate(&request.cursor).filter(|_| request.before.is_empty()), locate(&request.before));
        if let Some((last_part, before)) = before {
            part_ends.truncate(last_part);
            part_ends.push(before.position);
        }
        let (first_part, mut cursor) = from.unwrap_or((0, Cursor::FIRST));
        let newest = (from.is_none() && request.newest > 0).then(|| NEWEST_MAX.min(request.newest as usize));
        let mut records =
            Records::from_parts(session_id, part_ends.split_off(first_part)).skipping(cursor.position.offset);
        let (mut page, mut messages, mut line) = (Page::default(), Messages::new(kind), cursor);
        let (mut record_count, mut more) = (0, false);
        let mut authors =
            request.details.then(|| Authors::new(from.map(|_| request.awaited.clone()).unwrap_or_default()));
        while let Some(record) = records.next(&self.sessions).await? {
            if !(matches!(record, Record::Said { .. }) && messages.is_within_line()) {
                more = newest.is_none() && (page.bytes >= RESPONSE_BYTES_MAX || record_count >= RECORDS_MAX);
                if more {
                    break;
                }
                line = cursor;
            }
            if let Record::Turn(completed_turns) = record {
                cursor.turn = completed_turns.saturating_add(1);
            }
            authors.iter_mut().for_each(|authors| authors.read(&record, cursor.turn));
            if let Some(mut message) = messages.read(record, cursor.turn) {
                if let Some(authors) = authors.as_mut().filter(|_| message.role == "person") {
                    authors.describe(&mut message);
                }
                page.push(line, message);
                if let Some(count) = newest {
                    page.keep_newest(count);
                }
            }
            (cursor.position, record_count) = (records.position(), record_count + 1);
        }
        let first = page.messages.front().filter(|_| page.earlier > 0);
        let origin =
            |Point { epoch, offset }| SessionOrigin { scope: session_id.into(), epoch, offset, turn: None };
        Ok(GetConversationResponse {
            cursor: cursor.format(),
            reset: from.is_none() && before.is_none(),
            more,
            earlier: first.map(|(line, _)| line.format()).unwrap_or_default(),
            earlier_messages: page.earlier,
            origin: end.map(origin),
            awaited: authors.map(|authors| authors.awaited).unwrap_or_default(),
            messages: page.messages.into_iter().map(|(_, message)| message).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_of(lines: &[u64], text: &str) -> Page {
        let mut page = Page::default();
        for &offset in lines {
            let line = Cursor { position: Point { epoch: 1, offset }, turn: 1 };
            page.push(line, ConversationMessage { text: text.into(), ..Default::default() });
        }
        page
    }

    #[test]
    fn the_newest_messages_begin_with_a_line_and_fit_a_response() {
        let kept = |mut page: Page, count| {
            page.keep_newest(count);
            (page.earlier, Vec::from_iter(page.messages.iter().map(|(line, _)| line.position.offset)))
        };
        assert_eq!(kept(page_of(&[1, 2, 2, 3], ""), 4), (0, vec![1, 2, 2, 3]));
        assert_eq!(kept(page_of(&[1, 2, 2, 3], ""), 2), (3, vec![3]));
        assert_eq!(kept(page_of(&[1, 2, 2], ""), 1), (1, vec![2, 2]));
        assert_eq!(kept(page_of(&[1, 2, 3], &"x".repeat(400_000)), 9), (1, vec![2, 3]));
    }
}

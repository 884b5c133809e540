//! The `GetConversation` call, which gives the web UI the messages of a session, one page at a time.
//!
//! Each epoch of the session writes its own journal. A new epoch continues from some position in an earlier journal, not always
//! from its end. The conversation therefore consists of *parts*, each of which is a journal from its beginning up to some
//! position.

use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{Point, Record};
use stratavore_proto::v1::{ConversationMessage, GetConversationRequest, GetConversationResponse};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::error::ApiError;

/// The maximum length of a message's text. Longer text is truncated.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The size limit of a response. The message that brings the total to this size or above is the last one in the response.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Counted for each message in addition to its text, so that many empty messages also reach the size limit of a response.
const MESSAGE_OVERHEAD: usize = 64;
/// The most journal records that one call reads. Most records hold the coding agent's raw transcript and are skipped, so the size
/// limit alone would not bound the work.
const RECORDS_MAX: usize = 20_000;

/// How far the client has read: a position in the journals, and the number of the turn there.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    position: Point,
    turn: u32,
}

impl Cursor {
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

impl Api {
    pub(crate) async fn get_conversation(
        &self,
        caller: Authorized<Operate>,
        request: GetConversationRequest,
    ) -> Result<GetConversationResponse, ApiError> {
        let session_id = self.get_session_checked(&caller, request.session).await?.id;
        Box::pin(self.read_message_page(&session_id, Cursor::parse(&request.cursor))).await
    }

    /// Reads one page of messages from `cursor` on, or from the beginning if there is no valid cursor.
    async fn read_message_page(
        &self,
        session_id: &str,
        cursor: Option<Cursor>,
    ) -> Result<GetConversationResponse, ApiError> {
        // `self.sessions` is the store that holds the journals. The end of the newest journal is the end of the conversation.
        let end = conversation::journal_ends(&self.sessions, session_id).await?.pop();
        let mut part_ends = conversation::parts(&self.sessions, session_id, end).await?;
        let valid_cursor = cursor.and_then(|cursor| Some((cursor.part_index(&part_ends)?, cursor)));
        let (first_part, mut cursor) =
            valid_cursor.unwrap_or_else(|| (0, Cursor { position: Point::default(), turn: 1 }));
        let mut records =
            Records::from_parts(session_id, part_ends.split_off(first_part)).skipping(cursor.position.offset);
        // `reset` tells the client that this page starts at the beginning of the conversation.
        let mut response = GetConversationResponse { reset: valid_cursor.is_none(), ..Default::default() };
        let (mut response_bytes, mut record_count) = (0, 0);
        while let Some(record) = records.next(&self.sessions).await? {
            match record {
                Record::Turn(completed_turns) => cursor.turn = completed_turns.saturating_add(1),
                Record::Said { role, mut text } => {
                    let truncated = text.len() > MESSAGE_BYTES_MAX;
                    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
                    response_bytes += role.len() + text.len() + MESSAGE_OVERHEAD;
                    response.messages.push(ConversationMessage { turn: cursor.turn, role, text, truncated });
                }
                _ => {}
            }
            (cursor.position, record_count) = (records.position(), record_count + 1);
            if response_bytes >= RESPONSE_BYTES_MAX || record_count == RECORDS_MAX {
                response.more = true;
                break;
            }
        }
        response.cursor = format!("{}.{}.{}", cursor.position.epoch, cursor.position.offset, cursor.turn);
        Ok(response)
    }
}

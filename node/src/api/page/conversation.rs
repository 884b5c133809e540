//! The `GetConversation` call, which gives the web page a session's messages, a page at a time. They are read from the session's
//! journals. Each start (epoch) of the session writes one journal, and the conversation is a chain of parts of these journals.

use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{Point, Record};
use stratavore_proto::v1::{ConversationMessage, GetConversationRequest, GetConversationResponse};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::error::ApiError;

/// The text of a longer message is truncated.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Counted for each message in addition to its text, so that many empty messages also reach the size limit of a response.
const MESSAGE_OVERHEAD: usize = 64;
/// The most journal records that one call reads. Most records hold the agent program's raw transcript and are skipped, so the size limit
/// alone would not bound the work.
const RECORDS_MAX: usize = 20_000;

/// A reader's position in the journals, and the number of the conversation's turn at that position.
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

    /// Returns the index of the part that contains the cursor. Each part is given by its end. Returns `None` if the session was resumed
    /// from an earlier position, as after the loss of a host; the reader must then start again.
    fn part_index(self, parts: &[Point]) -> Option<usize> {
        parts.iter().position(|part| part.epoch == self.position.epoch && self.position.offset <= part.offset)
    }
}

impl Api {
    pub(crate) async fn get_conversation(
        &self,
        who: Authorized<Operate>,
        request: GetConversationRequest,
    ) -> Result<GetConversationResponse, ApiError> {
        let id = self.readable_session(&who, request.session).await?.id;
        Box::pin(self.messages(&id, Cursor::parse(&request.cursor))).await
    }

    /// Reads one page of messages from `cursor` on, or from the beginning if there is no valid cursor.
    async fn messages(&self, id: &str, cursor: Option<Cursor>) -> Result<GetConversationResponse, ApiError> {
        // The end of the newest journal is the end of the conversation.
        let end = conversation::ends(&self.sessions, id).await?.pop();
        let mut parts = conversation::parts(&self.sessions, id, end).await?;
        let continued = cursor.and_then(|cursor| Some((cursor.part_index(&parts)?, cursor)));
        let (first_part, mut cursor) =
            continued.unwrap_or_else(|| (0, Cursor { position: Point::default(), turn: 1 }));
        let mut records = Records::of(id, parts.split_off(first_part)).skipping(cursor.position.offset);
        let mut response = GetConversationResponse { reset: continued.is_none(), ..Default::default() };
        let (mut response_bytes, mut record_count) = (0, 0);
        while let Some(record) = records.next(&self.sessions).await? {
            match record {
                Record::Turn(ended_turns) => cursor.turn = ended_turns.saturating_add(1),
                Record::Said { role, mut text } => {
                    let truncated = text.len() > MESSAGE_BYTES_MAX;
                    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
                    response_bytes += role.len() + text.len() + MESSAGE_OVERHEAD;
                    response.messages.push(ConversationMessage { turn: cursor.turn, role, text, truncated });
                }
                _ => {}
            }
            (cursor.position, record_count) = (records.place(), record_count + 1);
            if response_bytes >= RESPONSE_BYTES_MAX || record_count == RECORDS_MAX {
                response.more = true;
                break;
            }
        }
        response.cursor = format!("{}.{}.{}", cursor.position.epoch, cursor.position.offset, cursor.turn);
        Ok(response)
    }
}

//! `GetConversation`.

use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{Point, Record};
use stratavore_proto::v1::{ConversationMessage, GetConversationRequest, GetConversationResponse};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::error::ApiError;

const MESSAGE_BYTES_MAX: usize = 64 << 10;
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Bytes counted for each message beside its text, so that many empty ones fill an answer too.
const MESSAGE_OVERHEAD: usize = 64;
/// Records that one call reads: most of a journal is the program's own transcript, which is skipped.
const RECORDS_MAX: usize = 20_000;

/// A reader's position, and the turn that it is in.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    place: Point,
    turn: u32,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let [epoch, offset, turn] = text.split('.').collect::<Vec<_>>()[..] else { return None };
        let place = Point { epoch: epoch.parse().ok()?, offset: offset.parse().ok()? };
        Some(Self { place, turn: turn.parse().ok()? })
    }

    /// None if the conversation has continued from an earlier position, as after the loss of a host.
    fn part(self, parts: &[Point]) -> Option<usize> {
        parts.iter().position(|part| part.epoch == self.place.epoch && self.place.offset <= part.offset)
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

    async fn messages(&self, id: &str, cursor: Option<Cursor>) -> Result<GetConversationResponse, ApiError> {
        let end = conversation::ends(&self.sessions, id).await?.pop();
        let mut parts = conversation::parts(&self.sessions, id, end).await?;
        let resumed = cursor.and_then(|cursor| Some((cursor.part(&parts)?, cursor)));
        let (first, mut cursor) = resumed.unwrap_or_else(|| (0, Cursor { place: Point::default(), turn: 1 }));
        let mut records = Records::of(id, parts.split_off(first)).skipping(cursor.place.offset);
        let mut response = GetConversationResponse { reset: resumed.is_none(), ..Default::default() };
        let (mut bytes, mut count) = (0, 0);
        while let Some(record) = records.next(&self.sessions).await? {
            match record {
                Record::Turn(ended) => cursor.turn = ended.saturating_add(1),
                Record::Said { role, mut text } => {
                    let truncated = text.len() > MESSAGE_BYTES_MAX;
                    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
                    bytes += role.len() + text.len() + MESSAGE_OVERHEAD;
                    response.messages.push(ConversationMessage { turn: cursor.turn, role, text, truncated });
                }
                _ => {}
            }
            (cursor.place, count) = (records.place(), count + 1);
            if bytes >= ANSWER_BYTES_MAX || count == RECORDS_MAX {
                response.more = true;
                break;
            }
        }
        response.cursor = format!("{}.{}.{}", cursor.place.epoch, cursor.place.offset, cursor.turn);
        Ok(response)
    }
}

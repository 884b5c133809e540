//! The rows that make a retried request take effect only once (rule P25 in docs/protocol.md). The cluster remembers each request id with
//! its reply, and a retry gets that reply again.
//!
//! The remembered rows are called the window. The `Trim` command removes the oldest rows, and raises a time called the floor. A request id
//! is a UUID that contains its creation time, and an id from before the floor is refused as too old.

use serde::Serialize;
use uuid::Uuid;

use crate::id::{HostId, ProjectName, RunnerId, TokenId};
use crate::identity::Actor;
use crate::time::{DAY_MS, Millis};

/// Age at which a row leaves the window.
pub const WINDOW_MS: u64 = DAY_MS;

/// Row count at which the oldest rows leave the window regardless of age.
pub const WINDOW_ROWS: usize = 1_000_000;

/// The row count at which new requests are refused. It is above [`WINDOW_ROWS`] because rows keep arriving between two trims.
pub const ROWS_MAX: usize = WINDOW_ROWS + WINDOW_ROWS / 4;

/// The most runner ids that a row stores, which keeps it within 256 bytes. For more runners it stores only the count; their ids are then
/// found through the request id in the runners' own rows.
pub const RUNNERS_KEPT: usize = 20;

/// The short form of a reply, at most 256 bytes, from which [`crate::Reply`] is rebuilt for a retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum StoredReply {
    Done,
    Project(ProjectName),
    /// `queued` is the reason why the runners had to wait, or empty if they did not.
    Launched {
        runners: Vec<RunnerId>,
        count: u32,
        queued: String,
    },
    Stopping {
        runners: Vec<RunnerId>,
        count: u32,
    },
    Restarted(RunnerId),
    Host(HostId),
    Token(TokenId),
}

/// One remembered request. Refused requests are not remembered: they changed nothing, so a retry may be applied afresh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DedupRecord {
    pub actor: Actor,
    pub request_id: Uuid,
    /// The SHA-256 of the command, without the ids that the receiving node generated. It detects a request id that is reused for another
    /// request.
    pub payload: [u8; 32],
    /// Cluster time of the first answer.
    pub at: Millis,
    pub reply: StoredReply,
}

impl DedupRecord {
    /// The time by which rows are ordered for trimming: the later of the row's creation and the time in its id. Trimming an old row then
    /// never raises the floor above ids that are still fresh.
    #[must_use]
    pub fn sort_time(&self) -> Millis {
        v7_time(&self.request_id).map_or(self.at, |id_time| id_time.max(self.at))
    }
}

/// The creation time of a version 7 UUID, which is in its top 48 bits. `None` for other versions.
#[must_use]
pub fn v7_time(id: &Uuid) -> Option<Millis> {
    (id.get_version_num() == 7).then(|| Millis((id.as_u128() >> 80) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_v7_id_is_read_and_of_others_is_not() {
        let v7 = Uuid::from_u128((1_700_000_000_123_u128 << 80) | (7 << 76) | (2 << 62));
        assert_eq!(v7_time(&v7), Some(Millis(1_700_000_000_123)));
        let v4 = Uuid::from_u128((1_700_000_000_123_u128 << 80) | (4 << 76) | (2 << 62));
        assert_eq!(v7_time(&v4), None);
    }
}

//! Makes a retried request take effect only once (rule P25 in docs/internals/protocol.md). The replicated state has one row, a
//! [`DedupRecord`], for each recent request. The row holds the request id and the reply, and a retry gets that reply again.
//!
//! These rows together are called the *window*. The `Trim` command removes the oldest ones. A retry of a removed request would
//! look like a new request, so `Trim` also raises the *floor*: the earliest creation time that a request id is allowed to have.
//! (A request id is a UUID that contains its creation time.) An id from before the floor is refused as too old.

use serde::Serialize;
use uuid::Uuid;

use crate::id::{HostId, ProjectName, RunnerId, TokenId};
use crate::identity::Actor;
use crate::time::{DAY_MS, Millis};

/// Age at which a row leaves the window.
pub const DEDUP_KEPT_MS: u64 = DAY_MS;

/// If there are more rows than this, `Trim` removes the oldest ones regardless of their age.
pub const DEDUP_ROWS_MAX: usize = 1_000_000;

/// The row count at which new requests are refused. It is above [`DEDUP_ROWS_MAX`] because rows keep arriving between two trims.
pub const ROWS_HARD_LIMIT: usize = DEDUP_ROWS_MAX + DEDUP_ROWS_MAX / 4;

/// The most runner ids that one reply stores, so that the reply stays within 256 bytes. A reply about more runners stores only
/// their count. Those runners can still be found, because the record of each runner contains the request id.
pub const STORED_RUNNER_IDS_MAX: usize = 20;

/// The short form of a reply, at most 256 bytes, from which [`crate::Reply`] is rebuilt for a retry. The variants identify what
/// the request created or changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum StoredReply {
    Done,
    Project(ProjectName),
    Launched {
        runners: Vec<RunnerId>,
        count: u32,
        /// Why the runners had to wait in the queue; empty if they did not wait.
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

/// One remembered request. Refused requests are not remembered: they changed nothing, so it is safe to treat a retry as a new
/// request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DedupRecord {
    /// Who sent the request.
    pub actor: Actor,
    pub request_id: Uuid,
    /// The SHA-256 hash of the request's command, without any ids that the receiving node generated for it. A different hash shows
    /// that the request id was reused for a different request.
    pub payload: [u8; 32],
    /// When the request was first applied, by the cluster's replicated clock.
    pub at: Millis,
    pub reply: StoredReply,
}

impl DedupRecord {
    /// The later of `at` and the creation time in the request id. The row's age counts from the result, and `Trim` orders the
    /// rows by it.
    ///
    /// An id can be dated in the future. Removing its row raises the floor above that date. If the row were removed early, the
    /// floor would lie in the future too, and new requests would be refused as too old.
    #[must_use]
    pub fn retention_start(&self) -> Millis {
        uuid_creation_time(&self.request_id).map_or(self.at, |id_time| id_time.max(self.at))
    }
}

/// The creation time of a version 7 UUID, which is in its top 48 bits. `None` for other versions.
#[must_use]
pub fn uuid_creation_time(id: &Uuid) -> Option<Millis> {
    (id.get_version_num() == 7).then(|| Millis((id.as_u128() >> 80) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_v7_id_has_a_creation_time() {
        let v7 = Uuid::from_u128((1_700_000_000_123_u128 << 80) | (7 << 76) | (2 << 62));
        assert_eq!(uuid_creation_time(&v7), Some(Millis(1_700_000_000_123)));
        let v4 = Uuid::from_u128((1_700_000_000_123_u128 << 80) | (4 << 76) | (2 << 62));
        assert_eq!(uuid_creation_time(&v4), None);
    }
}

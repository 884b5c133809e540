//! The refs in which a session keeps the commits that people have pushed to it.

use crate::delivery::Work;
use crate::error::Result;
use crate::git::is_object_id;
use crate::state::RepositoryState;
use crate::vault::Need;
use crate::{Checkpoint, Vault};

/// Each push has a folder below this, with the refs that [`PushRef`] names.
pub const PUSH_REFS: &str = "refs/stratavore/pushes/";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushRef {
    /// The person's newest commit. The push waits until it has one of the last two refs as well.
    Tip,
    /// What the person has had of the session. Their commits follow it.
    Since,
    /// The commit that is being merged: the tip, or a copy of it.
    Incoming,
    /// The tip, once the session has its edits. HEAD need not contain it, since commits get copied, signed and rebased.
    Merged,
    Refused,
}

impl PushRef {
    #[must_use]
    pub fn of(self, push: &str) -> String {
        format!("{PUSH_REFS}{push}/{}", self.as_str())
    }

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Tip => "tip",
            Self::Since => "since",
            Self::Incoming => "incoming",
            Self::Merged => "merged",
            Self::Refused => "refused",
        }
    }
}

/// The tips of the pushes that the repository has merged.
pub(crate) fn merged_tips(state: &RepositoryState) -> impl Iterator<Item = &String> {
    let is_merged = |name: &[u8]| {
        name.starts_with(PUSH_REFS.as_bytes()) && name.ends_with(PushRef::Merged.as_str().as_bytes())
    };
    state.refs.iter().filter(move |(name, id)| is_merged(&name.0) && is_object_id(id)).map(|(_, id)| id)
}

impl Checkpoint {
    /// Whether its files are only a subdirectory of a repository, without the history.
    #[must_use]
    pub const fn is_subdirectory(&self) -> bool {
        self.line.within.is_some()
    }
}

/// A push that a session's repository has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedPush {
    pub id: String,
    pub tip: String,
    pub state: PushState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushState {
    Waiting,
    Merged,
    Refused,
}

fn received(state: &RepositoryState) -> Vec<ReceivedPush> {
    let has = |id: &str, part: PushRef| state.refs.iter().any(|(name, _)| name.0 == part.of(id).as_bytes());
    let read = |name: &[u8], tip: &String| {
        let name = std::str::from_utf8(name).ok()?;
        let id = name.strip_prefix(PUSH_REFS)?.strip_suffix(PushRef::Tip.as_str())?.strip_suffix('/')?;
        let state = if has(id, PushRef::Merged) {
            PushState::Merged
        } else if has(id, PushRef::Refused) {
            PushState::Refused
        } else {
            PushState::Waiting
        };
        Some(ReceivedPush { id: id.into(), tip: tip.clone(), state })
    };
    state.refs.iter().filter_map(|(name, tip)| read(&name.0, tip)).collect()
}

impl Vault {
    /// The pushes that the session had at this checkpoint.
    pub fn received_pushes(&self, checkpoint: &Checkpoint) -> Result<Vec<ReceivedPush>> {
        let _lock = self.lock()?;
        let (store, _) = self.load(checkpoint, Need::Files)?;
        let work = Work::read(&store, checkpoint)?;
        Ok(work.repository(b"").map(|(state, _)| received(state)).unwrap_or_default())
    }
}

//! Tells a host which detected registries a session inherits from the sandboxed session that has started it. Its own files cannot
//! decide that, because the parent's coding agent may have written them (rule X3 in docs/internals/protocol.md).

use stratavore_journal::Record;
use stratavore_journal::conversation::{self, Records};
use stratavore_proto::v1::Words;
use stratavore_store::Error;

use super::Sessions;
use super::calls::SessionRun;
use crate::error::ApiError;

impl Sessions {
    /// `None` if no sandboxed session has started this one. A parent that was deleted passes nothing on.
    pub(super) async fn parent_registries(&self, run: SessionRun) -> Result<Option<Words>, ApiError> {
        let (session, _) = self.committing_run(run)?;
        let Some(&parent) = session.spec.ancestors().first() else { return Ok(None) };
        let found = self.raft.read(|state| {
            let row = state.session(parent).filter(|row| !row.deleted)?;
            Some((row.spec.isolation, row.owning_runner(state).is_some()))
        });
        let Some((isolation, is_live)) = found else { return Ok(Some(Words::default())) };
        if !isolation.is_sandboxed() {
            return Ok(None);
        }
        let scope = parent.to_string();
        let end = conversation::journal_ends(self, &scope).await?.pop();
        let mut records = Records::until(self, &scope, end).await?;
        while let Some(record) = records.next(self).await? {
            if let Record::Pinned(pinned) = record {
                return Ok(Some(Words { words: pinned.registries }));
            }
        }
        // The host tries again.
        if is_live {
            return Err(Error::Unavailable("the start of the parent session is not stored yet".into()).into());
        }
        Ok(Some(Words::default()))
    }
}

//! The replicated command `RecordPoll`, which says how far a forge has been read, that it should be read now, or that its default
//! branch has changed (rule G7 in docs/internals/protocol.md).

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::forge::{ContributionRecord, require_forge};
use crate::id::ProjectName;
use crate::limits::truncate_text;
use crate::migration::OldRule;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordPoll {
    pub project: ProjectName,
    /// An earlier one than the row's changes nothing.
    pub cursor: u64,
    /// Empty after a poll that has worked, and `None` without a poll.
    pub problem: Option<String>,
    pub is_alarm: bool,
    /// A webhook has reached some node.
    pub is_poke: bool,
    /// The repository's default branch, if it is no longer the stored one.
    pub default_branch: Option<String>,
    /// The former default branch, if it no longer exists. Work that was meant for it goes into `default_branch`.
    pub removed_branch: Option<String>,
}

impl RecordPoll {
    /// It changes nothing.
    #[must_use]
    pub const fn new(project: ProjectName) -> Self {
        Self {
            project,
            cursor: 0,
            problem: None,
            is_alarm: false,
            is_poke: false,
            default_branch: None,
            removed_branch: None,
        }
    }

    fn retarget_open_work(&self, tx: &mut Tx<'_>, default_branch: &str) {
        let Some(removed) = &self.removed_branch else { return };
        let is_affected =
            |pull: &&ContributionRecord| pull.status.state.is_open() && pull.status.base == *removed;
        let affected: Vec<_> =
            tx.state().contributions_of(&self.project).filter(is_affected).cloned().collect();
        for mut pull in affected {
            pull.status.base = default_branch.into();
            pull.store(tx);
        }
    }
}

impl CommandHandler for RecordPoll {
    const NAME: &'static str = "record_poll";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut forge = require_forge(tx.state(), &self.project)?.clone();
        forge.cursor = forge.cursor.max(self.cursor);
        forge.pokes = forge.pokes.wrapping_add(self.is_poke.into());
        if let Some(problem) = &self.problem {
            if forge.problem.is_empty() {
                forge.failing_since = tx.now();
            }
            if self.is_alarm != forge.is_alarm {
                let kind = if self.is_alarm { EventKind::ForgeFailed } else { EventKind::ForgeRecovered };
                tx.emit_project_event(kind, &self.project, problem);
            }
            (forge.problem, forge.is_alarm) = (truncate_text(problem), self.is_alarm);
        }
        if let Some(name) = &self.default_branch
            && !tx.state().has_old_rule(OldRule::FixedDefaultBranch)
        {
            forge.login.default_branch.clone_from(name);
            self.retarget_open_work(tx, name);
        }
        tx.put(forge.into());
        Ok(Success::done(Reply::Done))
    }
}

//! The replicated command `RecordPoll`, which says how far a forge has been read, that it should be read now, or that a branch
//! has taken another's place (rule G7 in docs/internals/protocol.md).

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
    /// The id of a merged pull whose base was merged in turn, into `carried_into`. Its session's further work goes there.
    pub carried_pull: Option<String>,
    pub carried_into: Option<String>,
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
            carried_pull: None,
            carried_into: None,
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

    /// It leaves a session alone that a person has given another target, and a pull request that exists.
    fn retarget_carried_work(&self, tx: &mut Tx<'_>) {
        let state = tx.state();
        let Some((id, into)) = self.carried_pull.as_ref().zip(self.carried_into.as_ref()) else { return };
        let Some(merged) = state.contribution(id).filter(|pull| pull.project == self.project) else { return };
        let former = merged.status.base.as_str();
        let Some(session) = merged.session(state).filter(|session| session.source_branch() == Some(former))
        else {
            return;
        };
        let is_unpublished = |pull: &&ContributionRecord| {
            pull.is_continued_by(session.id) && pull.status.base == former && pull.status.pushed.is_empty()
        };
        let unpublished = state.contribution_of(session).filter(is_unpublished).cloned();
        let mut session = session.clone();
        session.task.branch = Some(into.clone());
        tx.put(session.into());
        if let Some(mut pull) = unpublished {
            pull.status.base.clone_from(into);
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
        if !tx.state().has_old_rule(OldRule::RequestsAndTargetsAreLost) {
            self.retarget_carried_work(tx);
        }
        tx.put(forge.into());
        Ok(Success::done(Reply::Done))
    }
}

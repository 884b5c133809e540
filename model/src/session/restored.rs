//! The warnings with which a session says what a restore or a forced recovery may have lost of it (rule S17 in
//! docs/internals/protocol.md).

use super::SessionRecord;
use super::change::Warning;
use super::result::Outcome;
use crate::apply::tx::Tx;
use crate::migration::OldRule;
use crate::{RunnerRecord, State};

/// The kinds of warning.
const RESTORED: &str = "restored";
const LOST_SETTINGS: &str = "lost_settings";

const ORDERS_TEXT: &str = "the cluster was restored from an earlier state, so a message, an answer, a stop, a comment or a change of \
    limits that was sent since then may be lost; check the end of the conversation, and send again what is missing";
const SETTINGS_TEXT: &str = "the checks, limits and pull request that it was started with are unknown, because its journal lacks them; \
    check its work yourself, and give `--max-cost` again when you continue it";
const PULL_TEXT: &str = "the restored cluster had no record of its pull request; if the forge has none either, open one with `stratavore pr`";

/// What a session's warning is about.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Loss<'a> {
    /// What people have sent it.
    Orders,
    /// Its definition.
    Settings,
    Pull,
    /// It was interrupted, and does not continue for this reason.
    Continuation(&'a str),
}

impl SessionRecord {
    /// Each loss is named once in each incarnation, so a dismissal lasts until the next restore.
    pub(crate) fn warn_of(&mut self, state: &State, loss: Loss<'_>) {
        if !self.spec.has_coding_agent() || self.spec.is_helper() {
            return;
        }
        let (subject, kind, text) = match loss {
            Loss::Orders => ("orders", RESTORED, ORDERS_TEXT.into()),
            Loss::Settings => ("settings", LOST_SETTINGS, SETTINGS_TEXT.into()),
            Loss::Pull => ("pull", RESTORED, PULL_TEXT.into()),
            Loss::Continuation(why) => (
                "halt",
                RESTORED,
                format!(
                    "it was interrupted before the restore, and has not continued by itself, because {why}"
                ),
            ),
        };
        let prefix = format!("{RESTORED}-{subject}-");
        let id = format!("{prefix}{}", state.incarnation());
        let warnings = &mut self.task.late_warnings;
        if warnings.iter().all(|known| known.id != id) {
            warnings.retain(|known| !known.id.starts_with(&prefix));
            warnings.push(Warning { id, kind: kind.into(), text });
        }
    }

    fn has_open_warning(&self, kind: &str) -> bool {
        let is_open = |warning: &Warning| !self.task.dismissed_warnings.contains(&warning.id);
        self.task.late_warnings.iter().any(|warning| warning.kind == kind && is_open(warning))
    }

    /// Whether a person has yet to look at what a restore may have lost of it.
    #[must_use]
    pub fn needs_look_after_restore(&self, state: &State) -> bool {
        (self.has_open_warning(RESTORED) || self.has_open_warning(LOST_SETTINGS))
            && !self.deleted
            && !self.task.is_archived
            && state.contribution_of(self).is_none_or(|pull| pull.status.state.is_open())
    }

    /// A run that began before the loss still has its checks. One that the cluster has placed since cannot have run them.
    pub(super) fn failure_of_lost_settings(
        &self,
        runner: Option<&RunnerRecord>,
    ) -> Option<(Outcome, String)> {
        let is_placed_since = runner.is_none_or(|runner| runner.placed_in_incarnation.is_some());
        (is_placed_since && self.is_task() && self.has_open_warning(LOST_SETTINGS)).then(|| {
            (Outcome::Failed, "the checks that it was started with are unknown, so they have not run".into())
        })
    }
}

/// Warns on the sessions for which the lost entries can have had something: those that run or wait, and those with an open pull request.
pub(crate) fn warn_unfinished(tx: &mut Tx<'_>) {
    let state = tx.state();
    if state.has_old_rule(OldRule::RestoresForgetTasks) {
        return;
    }
    let is_unfinished = |session: &&SessionRecord| {
        let has_open_pull =
            state.contribution_of(session).is_some_and(|pull| pull.is_continued_by(session.id));
        !session.deleted && (session.owning_runner(state).is_some() || has_open_pull)
    };
    for mut session in Vec::from_iter(state.sessions().filter(is_unfinished).cloned()) {
        session.warn_of(tx.state(), Loss::Orders);
        tx.put(session.into());
    }
}

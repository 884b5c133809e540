//! The replicated command `RecordSessionSummaries` records a host's *summaries* (status reports) of its sessions, and emits
//! events for what has changed.
//!
//! Only a summary of the session's newest epoch is stored. A summary of an earlier epoch comes from a host that went on working
//! after the session had moved elsewhere. Such a summary only marks the session as having *side data*: saved work that was left
//! behind when the session continued elsewhere. The warning that a node has added about its late tool calls is kept too.

use uuid::Uuid;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::{Epoch, HostId};
use crate::identity::Actor;
use crate::migration::OldRule;
use crate::session::{SessionRecord, SessionState, Summary, checks, require_session};

/// A host's summary of one session, with the epoch that the summary describes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionNote {
    pub session: Uuid,
    pub epoch: Epoch,
    pub summary: Summary,
}

/// A host sends this command only after it has saved the data that the summaries refer to (rule S6 in docs/internals/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordSessionSummaries {
    pub host: HostId,
    pub notes: Vec<SessionNote>,
}

impl CommandHandler for RecordSessionSummaries {
    const NAME: &'static str = "note_sessions";
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        self.notes.iter().for_each(|note| self.apply_note(tx, note));
        Ok(Success::done(Reply::Done))
    }
}

impl RecordSessionSummaries {
    fn apply_note(&self, tx: &mut Tx<'_>, note: &SessionNote) {
        if note.summary.closed && !note.summary.has_unsaved_work() {
            crate::pool::forget_unsaved_runs(tx, self.host, |run| {
                run.session == note.session && run.epoch == note.epoch
            });
        }
        let Ok(mut session) = require_session(tx.state(), note.session).cloned() else { return };
        // `resume_point` holds the session's newest epoch, and the host of that epoch.
        let Some(newest) = session.resume_point else { return };
        if note.epoch < newest.epoch {
            session.summary.has_side_data = true;
            if !tx.state().has_old_rule(OldRule::LateCallsAreNotNamed)
                && let Some(change) = &note.summary.truncated(tx.state()).change
            {
                session.task.keep_late_warning(change);
            }
            return tx.put(session.into());
        }
        // Shorten the summary's texts, so that a host cannot make the session's record arbitrarily large.
        let mut reported = note.summary.truncated(tx.state());
        keep_known_start(&session.summary, &mut reported);
        if reported.change.is_none() {
            reported.change = session.summary.change.as_ref().map(|known| known.without_files().into());
        }
        crate::session::failed_start::defer_failure(tx.state(), &session, &mut reported);
        let summary = if reported.tree.is_empty() {
            // `tree` is the path of the session's files on the host. An empty path means that the run has not
            // loaded the session's saved data. The reported summary then says nothing about the conversation, so take only the
            // fields that describe the runner.
            Summary {
                activity: reported.activity,
                detail: reported.detail,
                closed: reported.closed,
                start: reported.start,
                takes_messages: reported.takes_messages || session.summary.takes_messages,
                ..session.summary.clone()
            }
        } else {
            Summary { has_side_data: session.summary.has_side_data || reported.has_side_data, ..reported }
        };
        if (note.epoch, self.host) != (newest.epoch, newest.host) || summary == session.summary {
            return;
        }
        let before = replace_summary(&mut session, summary);
        session.note_new_target(tx.state());
        session.follow_files(tx.state(), &before);
        let after = &session.summary;
        let became = |state| after.state() == state && before.state() != state;
        let checks_became = |state| after.check_state() == state && before.check_state() != state;
        for (happened, kind) in [
            (after.turns > before.turns, EventKind::SessionTurnEnded),
            // The coding agent waits for an answer from a person.
            (became(SessionState::Waiting), EventKind::SessionWaited),
            (became(SessionState::Failed), EventKind::SessionFailed),
            // The session is paused, for example because its budget is used up.
            (became(SessionState::Parked), EventKind::SessionParked),
            (checks_became(checks::CheckStatus::Passed), EventKind::SessionChecksPassed),
            (checks_became(checks::CheckStatus::Failed), EventKind::SessionChecksFailed),
            // `closed` means that the epoch has ended and the host has saved all its data.
            (after.closed && !before.closed, EventKind::SessionStored),
        ] {
            if happened {
                tx.emit_session_event(kind, &session);
            }
        }
        // Only the host has read the file of a task that starts from a repository or from other tasks.
        let limit_of = |summary: &Summary| summary.start.as_ref()?.cost_limit;
        if let Some(amount) =
            limit_of(after).filter(|_| limit_of(&before).is_none() && session.payer() == session.id)
        {
            let own = session.spec.session.as_ref();
            let own = own.filter(|spec| spec.cost_limit_source == crate::session::LimitSource::Model);
            if own.and_then(|spec| spec.cost_limit).is_some_and(|limit| limit > amount) {
                crate::spending::cost_limit::replace(tx, session.id, amount);
            } else {
                crate::spending::cost_limit::create(tx, session.id, amount);
            }
        }
        if let Some(service) = session.unannounced_outage(tx.state()) {
            tx.emit_work_event(
                EventKind::SessionOutage,
                &session.project,
                session.runner,
                service.describe_failure(),
            );
        }
        crate::migration::hosts::add_needs_to_project(tx, &session);
        session.active_at = tx.now();
        tx.put(session.into());
    }
}

/// A report can lack the start, and a run learns its inputs only when it has its tree.
fn keep_known_start(earlier: &Summary, reported: &mut Summary) {
    let Some(known) = &earlier.start else { return };
    let start = reported.start.get_or_insert_with(|| known.clone());
    start.cost_limit = known.cost_limit.or(start.cost_limit);
    start.has_preview |= known.has_preview && reported.tree.is_empty();
    if start.inputs.is_empty() {
        start.inputs.clone_from(&known.inputs);
    }
}

/// Also brings the task's record in line with it. Returns the earlier summary.
fn replace_summary(session: &mut SessionRecord, summary: Summary) -> Summary {
    let before = std::mem::replace(&mut session.summary, summary);
    if !session.spec.is_helper() {
        session.task.note_report(&session.summary);
    }
    if session.summary.closed && !before.closed && session.summary.checks.is_some() {
        session.forget_replaced_verdicts();
    }
    before
}

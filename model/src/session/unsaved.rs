//! The one rule for work that only a session's host has (rule S12 in docs/internals/protocol.md): while that host answers, the session
//! does not go on elsewhere until the work is stored, or a person has accepted the loss.

use super::{SessionRecord, Summary};
use crate::apply::reply::{Code, Rejected};
use crate::host::{HostRecord, HostState};
use crate::id::HostId;
use crate::migration::OldRule;
use crate::state::State;

const LEFT_BEHIND_MAX: usize = 8;

impl Summary {
    /// Whether the host has work that the store lacks: storing has failed, or the checkpoint withholds edits.
    #[must_use]
    pub const fn has_unsaved_work(&self) -> bool {
        !self.problem.is_empty() || self.withheld > 0
    }

    /// Names the edits that the last checkpoint withholds, each with the reason.
    #[must_use]
    pub fn describe_withheld(&self) -> Option<String> {
        (self.withheld > 0).then(|| format!("checkpoints leave out {}", self.withheld_paths()))
    }

    fn withheld_paths(&self) -> String {
        let named = &self.left_out[..self.left_out.len().min(self.withheld as usize)];
        match self.withheld as usize - named.len() {
            0 => named.join(", "),
            more => format!("{} and {more} more", named.join(", ")),
        }
    }
}

/// What is known of the host on which a session ran last, when it is about to start on another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastHost {
    pub is_ready: bool,
    /// It has said that the run is over, and that it has tried to store everything.
    pub has_closed: bool,
    /// It has said that it cannot store something, and nobody has accepted that.
    pub holds_unsaved_work: bool,
}

/// Whether a session may leave its last host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handover {
    Go,
    /// The last host is storing the rest.
    WaitForUpload,
    WaitForUnsavedWork,
}

impl LastHost {
    /// `is_impatient` is set once the new host has waited long. That ends only the wait for a host that has said nothing, as
    /// one that has lost the session's files never does.
    #[must_use]
    pub const fn handover(self, is_impatient: bool) -> Handover {
        match self {
            Self { is_ready: false, .. } => Handover::Go,
            Self { holds_unsaved_work: true, .. } => Handover::WaitForUnsavedWork,
            Self { has_closed: false, .. } if !is_impatient => Handover::WaitForUpload,
            _ => Handover::Go,
        }
    }
}

impl SessionRecord {
    /// Whether the session may start on `target`, and the host that it would wait for. `None` stands for any other host.
    #[must_use]
    pub fn handover<'a>(
        &self,
        state: &'a State,
        target: Option<HostId>,
        is_impatient: bool,
    ) -> Option<(Handover, &'a HostRecord)> {
        let point = self.resume_point.filter(|point| Some(point.host) != target)?;
        let host = state.host(point.host)?;
        let last_host = LastHost {
            is_ready: host.state == HostState::Ready,
            has_closed: self.summary.closed,
            holds_unsaved_work: !state.has_old_rule(OldRule::NoUnsavedWork)
                && self.summary.has_unsaved_work()
                && self.loss_accepted_for != Some(point.epoch),
        };
        Some((last_host.handover(is_impatient), host)).filter(|(handover, _)| *handover != Handover::Go)
    }

    /// Why the session cannot go to `target` without leaving work behind.
    #[must_use]
    pub fn unsaved_work(&self, state: &State, target: Option<HostId>) -> Option<String> {
        let is_impatient = true;
        let (_, host) = self.handover(state, target, is_impatient)?;
        let withheld = self.summary.describe_withheld().filter(|_| self.summary.problem.is_empty());
        let why = withheld.as_ref().unwrap_or(&self.summary.problem);
        Some(format!("only host {} has the newest work of {} ({why})", host.name, self.name))
    }

    /// Notes where withheld edits stay as the session leaves its host. Unlike other unsaved work, they never reach the store.
    pub(crate) fn leave_unsaved_work(&mut self, state: &State) {
        let host = self.resume_point.and_then(|point| state.host(point.host));
        if let Some(host) = host.filter(|_| self.summary.withheld > 0) {
            let place =
                format!("in {} on {}: {}", self.summary.tree, host.name, self.summary.withheld_paths());
            self.left_behind.push(place);
            self.left_behind.drain(..self.left_behind.len().saturating_sub(LEFT_BEHIND_MAX));
        }
        self.summary.problem.clear();
        self.summary.withheld = 0;
    }

    pub(crate) fn check_leaves_no_work(
        &self,
        state: &State,
        target: HostId,
        advice: &str,
    ) -> Result<(), Rejected> {
        self.unsaved_work(state, Some(target))
            .map_or(Ok(()), |reason| Err(Rejected::new(Code::UnsavedWork, reason, advice)))
    }

    /// Lets the session leave its present host, whatever that host has stored by then.
    pub(crate) fn accept_loss(&mut self, state: &State) {
        if !state.has_old_rule(OldRule::NoUnsavedWork) {
            self.loss_accepted_for = self.resume_point.map(|point| point.epoch);
        }
    }
}

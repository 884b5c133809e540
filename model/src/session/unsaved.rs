//! The one rule for work that only a session's host has (rule S12 in docs/internals/protocol.md): while that host answers, the session
//! does not go on elsewhere until the work is stored, or a person has accepted the loss.

use super::SessionRecord;
use crate::apply::reply::{Code, Rejected};
use crate::command::VERSION_7;
use crate::host::{HostRecord, HostState};
use crate::id::HostId;
use crate::state::State;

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

/// The sessions that ran on the host last, whether they run or rest.
pub fn sessions_last_on(state: &State, host: HostId) -> impl Iterator<Item = &SessionRecord> {
    state.sessions().filter(move |session| {
        !session.deleted && session.resume_point.is_some_and(|point| point.host == host)
    })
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
            holds_unsaved_work: state.is_version_at_least(VERSION_7)
                && !self.summary.problem.is_empty()
                && self.loss_accepted_for != Some(point.epoch),
        };
        Some((last_host.handover(is_impatient), host)).filter(|(handover, _)| *handover != Handover::Go)
    }

    /// Why the session cannot go to `target` without leaving work behind.
    #[must_use]
    pub fn unsaved_work(&self, state: &State, target: Option<HostId>) -> Option<String> {
        let is_impatient = true;
        let (_, host) = self.handover(state, target, is_impatient)?;
        Some(format!(
            "only host {} has the newest work of {} ({})",
            host.name, self.name, self.summary.problem
        ))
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
        if state.is_version_at_least(VERSION_7) {
            self.loss_accepted_for = self.resume_point.map(|point| point.epoch);
        }
    }
}

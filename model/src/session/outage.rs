//! Transient failures that a task is waiting out on its host.

use serde::Serialize;

use super::SessionRecord;
use crate::State;

/// A single failure is usually over before anybody could read of it.
const FAILURES_TO_ANNOUNCE: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Service {
    Provider,
    Registry,
}

/// The API's message of this name describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Outage {
    pub service: Service,
    pub error: String,
    pub failures: u32,
    pub retry_at_ms: Option<u64>,
    pub deadline_ms: u64,
}

impl Service {
    #[must_use]
    pub const fn describe_failure(self) -> &'static str {
        match self {
            Self::Provider => "the model provider is failing",
            Self::Registry => "a download in the setup is failing",
        }
    }
}

impl SessionRecord {
    /// The outage that the current run is waiting out.
    #[must_use]
    pub fn outage(&self, state: &State) -> Option<&Outage> {
        self.summary.outage.as_deref().filter(|_| self.shown_state(state) == super::SessionState::Throttled)
    }

    /// The failing service, if no stored session of the same person is known to wait for it. `self` is about to be stored.
    pub(crate) fn unannounced_outage(&self, state: &State) -> Option<Service> {
        let lasting = |session: &Self| {
            session
                .outage(state)
                .filter(|outage| outage.failures >= FAILURES_TO_ANNOUNCE)
                .map(|outage| outage.service)
        };
        let service = lasting(self)?;
        let is_announced =
            |other: &Self| lasting(other) == Some(service) && other.person(state) == self.person(state);
        (!state.session(self.id).into_iter().chain(state.owned_sessions()).any(is_announced))
            .then_some(service)
    }
}

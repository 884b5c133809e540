//! The records from which a restored cluster learns what a run was to do, and what came of it (rule S17 in docs/internals/protocol.md).

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

/// Bytes in a line of JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Encoded(String);

impl Encoded {
    #[must_use]
    pub fn new(bytes: &[u8]) -> Self {
        Self(BASE64.encode(bytes))
    }

    #[must_use]
    pub fn bytes(&self) -> Option<Vec<u8>> {
        BASE64.decode(self.0.as_bytes()).ok()
    }
}

/// The session's rows in the cluster's state when the run began, without secrets. A node has made and signed it, and only nodes read it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Definition {
    pub rows: Vec<Encoded>,
    pub signature: Encoded,
}

/// What the host tells the cluster when the run's program has ended, and forgets once the cluster has it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LastReports {
    /// A `SessionSummary` from before the last checkpoint.
    pub summary: Encoded,
    /// A `UsageReport`, if the run is metered.
    pub usage: Option<Encoded>,
}

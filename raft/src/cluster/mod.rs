//! Cluster membership and leadership, from bootstrap to recovery.

pub(crate) mod backup;
pub(crate) mod bootstrap;
pub(crate) mod failure_detector;
pub(crate) mod fallback_election;
pub(crate) mod inspect;
pub(crate) mod leadership;
pub(crate) mod lost_quorum;
pub(crate) mod membership;
pub(crate) mod presence;
pub(crate) mod recover;
pub(crate) mod recovering;
pub(crate) mod reserve;
pub(crate) mod restore;
pub(crate) mod timings;

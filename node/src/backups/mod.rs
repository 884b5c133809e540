//! Scheduled backups. `schedule` is the leader's loop, `policy` has its pure decisions, and `status` is what it tells `status`
//! and the metrics.
//!
//! The files on the shelf are the only record of which backups exist. So a new leader continues the schedule without any
//! replicated state, and a backup that someone has deleted is not counted.

pub(crate) mod heartbeat;
pub(crate) mod name;
pub(crate) mod original;
mod policy;
pub(crate) mod reserve;
pub(crate) mod schedule;
pub(crate) mod scratch;
pub(crate) mod status;

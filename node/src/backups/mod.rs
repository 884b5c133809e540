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

use stratavore_store::backup::Export;

/// What the store has lost already does not keep the rest from being backed up.
pub(crate) fn describe_unreadable(export: &Export) -> Option<String> {
    let first = export.unreadable.first()?;
    Some(format!(
        "the backup lacks parts of {} file(s) of sessions, such as {first}, because neither a node nor the archive has them; check \
         sessions.archive, or delete those sessions. Until then, the schedule keeps all older backups",
        export.unreadable.len()
    ))
}

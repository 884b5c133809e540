//! Changes of a live session that conflict with other changes.

use serde::Serialize;
use uuid::Uuid;

/// The most overlaps of one session, and the most files of one overlap.
pub const OVERLAPS_MAX: usize = 20;
pub const FILES_MAX: usize = 20;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Overlap {
    /// The other session, or `None` for the project's base branch.
    pub other: Option<Uuid>,
    pub files: Vec<String>,
    pub more_files: u32,
}

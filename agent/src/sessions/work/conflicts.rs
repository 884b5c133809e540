//! Holds a task to the conflicts between its predecessors.

use std::path::{Path, PathBuf};

use super::git::names;
use crate::sessions::core::briefing::how_to_resolve;
use crate::sessions::core::verdict::Finding;

/// A failed check, unless all conflicts in `paths` are known to be resolved.
pub(super) fn find_unresolved(tree: &Path, paths: &[String]) -> Option<Finding> {
    if paths.is_empty() {
        return None;
    }
    let failure = match stratavore_checkpoint::unresolved_conflicts(tree, paths) {
        Ok(left) if left.is_empty() => return None,
        Ok(left) => {
            format!("has left conflicts in {}", names(&Vec::from_iter(left.iter().map(PathBuf::from))))
        }
        Err(error) => format!("cannot be checked: {error}"),
    };
    Some(Finding::new("merge of the predecessors", failure, Some(how_to_resolve())))
}

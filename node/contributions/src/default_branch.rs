//! Follows the repository's default branch. The stored name is only the one that was seen last, so the forge is asked when work begins.

use stratavore_forge::{Error, Forge, Result};
use stratavore_model::command::RecordPoll;
use stratavore_model::forge::ForgeRecord;

/// What to record if the forge has another default branch than `stored`.
///
/// # Errors
/// The forge does not answer.
pub async fn find_change(forge: &dyn Forge, stored: &ForgeRecord) -> Result<Option<RecordPoll>> {
    let former = &stored.login.default_branch;
    let current = forge.access().await?.default_branch;
    if current.is_empty() || current == *former {
        return Ok(None);
    }
    let removed_branch = match forge.branch_head(former).await {
        Ok(_) => None,
        Err(Error::Gone(_)) => Some(former.clone()),
        Err(error) => return Err(error),
    };
    Ok(Some(RecordPoll {
        default_branch: Some(current),
        removed_branch,
        ..RecordPoll::new(stored.project.clone())
    }))
}

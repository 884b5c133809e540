//! Counts the files that a session has changed, when a checkpoint is taken.

use super::plain::open_stand_in;
use super::{SetupEdits, Work};
use crate::error::Result;
use crate::git::is_object_id;
use crate::sparse::Side;
use crate::state::RepositoryState;
use crate::store::Store;
use crate::vault::changed_files;
use crate::{Change, Checkpoint, CheckpointRequest, linked};

/// Sets [`Checkpoint::files_changed`]. If the delivered files cannot be made out, those on the disk are counted.
pub(crate) fn count_changed_files(
    store: &Store,
    request: &CheckpointRequest<'_>,
    states: &[RepositoryState],
    checkpoint: &mut Checkpoint,
) {
    let earlier_count = request.last.or(request.base).map_or(0, |earlier| earlier.files_changed);
    let stand_in = request.agent_dir.and_then(|home| open_stand_in(request.tree, home));
    let has_setup_edits = states.iter().any(|state| !state.index.setup_edits.is_empty())
        || stand_in.is_some_and(|stand_in| !SetupEdits::read(&stand_in).is_empty());
    let origin = linked::with_fresh_worktrees(store, &checkpoint.line.origin, states);
    let mut changes = match changed_files(store, &origin, &checkpoint.tree) {
        Ok(on_disk) if on_disk.is_empty() && !has_setup_edits => on_disk,
        Ok(on_disk) => delivered_changes(store, states, checkpoint).unwrap_or(on_disk),
        Err(_) => {
            // Either this is the first checkpoint, or the `origin` tree is not on this machine. The new checkpoint becomes the
            // origin, and `changed_before` keeps the count of files that had changed up to now.
            let is_as_delivered = !has_setup_edits && checkpoint.line.first_commit() == checkpoint.commit;
            let line = &mut checkpoint.line;
            line.origin.clone_from(&checkpoint.tree);
            line.origin_commit = if is_as_delivered { String::new() } else { checkpoint.commit.clone() };
            line.changed_before = earlier_count;
            Vec::new()
        }
    };
    if checkpoint.line.location.is_some() {
        let work = checkpoint.worktree().unwrap_or_default().as_bytes();
        changes.retain(|change| linked::worktree_of(states, change.path.as_bytes()) == work);
    }
    checkpoint.files_changed = checkpoint.line.changed_before.saturating_add(changes.len() as u32);
    // A session that has done nothing has no change, whatever it began with. One that is back at its first files can differ from its base.
    if (checkpoint.files_changed > 0 || earlier_count > 0)
        && let Ok(Some([base, work])) = checkpoint.trees_since_base(store)
        && let Ok(changes) = changed_files(store, &base, &work)
    {
        checkpoint.files_changed = changes.len() as u32;
    }
}

fn delivered_changes(
    store: &Store,
    states: &[RepositoryState],
    checkpoint: &Checkpoint,
) -> Result<Vec<Change>> {
    let line = &checkpoint.line;
    let work = Work::read(store, checkpoint)?;
    let mut origin = line.origin.clone();
    let mut first_states = Vec::new();
    let first = Checkpoint { commit: line.origin_commit.clone(), tree: origin.clone(), ..checkpoint.clone() };
    if is_object_id(&first.commit)
        && let Ok(first) = Work::read(store, &first)
    {
        origin = first.delivered_files()?;
        first_states = first.manifest.repositories;
    } else if is_object_id(line.first_commit())
        && let Ok(manifest) = store.read_manifest(line.first_commit())
    {
        first_states = manifest.repositories;
    }
    let origin = linked::with_fresh_worktrees(store, &origin, states);
    let files = work.delivered_files()?;
    let old = Side { tree: &origin, repositories: &first_states };
    let new = Side { tree: &files, repositories: states };
    let from = old.widened_to(new, store)?;
    let to = work.without_idle_changes(&from, &new.widened_to(old, store)?)?;
    changed_files(store, &from, &to)
}

//! Asks the forge what an issue waits for.

use stratavore_forge::{Error, Thread};

use super::{Cluster, Project, Result};
use crate::contribution::Contribution;
use crate::events::EventReader;
use crate::messages::stack as texts;
use crate::stack::After;

pub(super) async fn look_up(
    project: &Project<'_, impl Cluster>,
    thread: &Thread,
    reader: &mut EventReader<'_>,
) -> Result<()> {
    let Project { forge, cluster, setting } = project;
    let row = reader.row.clone();
    let is_waiting = row.as_ref().is_some_and(|row| row.is_open() && row.session.is_none());
    if (is_waiting || reader.begins_work()) && thread.is_open() && thread.pull_request.is_none() {
        reader.found.blockers = Some(forge.blockers(thread.id.number).await?.into_iter().collect());
    }
    for (id, _) in Vec::from_iter(reader.admitted().filter_map(|event| reader.named_after(event))) {
        let after = match forge.thread(id).await {
            Err(Error::Gone(_)) => After::Refused(texts::missing(&setting.dialect().reference(id))),
            named => After::decide(&named?, thread.id, row.as_deref(), &cluster.contributions(), setting),
        };
        let after = match (after, &row) {
            (After::BuildOn(_), Some(row)) if cluster.facts(row).lineage.is_none() => {
                After::Refused(texts::NO_STACKS.into())
            }
            (After::BuildOn(parent), Some(row)) => {
                project.update(&parent.id, |parent| parent.catch_up_with(row)).await?;
                After::BuildOn(parent)
            }
            (after, _) => after,
        };
        reader.found.after.insert(id, after);
    }
    Ok(())
}

/// Lets those go on that have waited for a thread which is closed now.
pub(super) async fn release(project: &Project<'_, impl Cluster>, thread: &Thread) -> Result<()> {
    if thread.is_open() {
        return Ok(());
    }
    for row in project.cluster.contributions() {
        if row.is_blocked() && row.notes.blockers.has(thread.id) {
            project.update(&row.id, |row: &mut Contribution| row.notes.blockers.close(thread.id)).await?;
        }
    }
    Ok(())
}

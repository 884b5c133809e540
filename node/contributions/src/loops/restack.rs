//! The part of the git loop that replays stacked changes on their newer bases (rule G12).

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, maybe_done, select};
use stratavore_checkpoint::Restack;
use stratavore_forge::Error;

use super::git::retarget;
use super::{Cluster, Failure, Project, Result, Retries};
use crate::contribution::Contribution;
use crate::stack::DueRestack;

/// Between two passes while the loop waits for other work.
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Restacker {
    retries: Retries,
}

impl Restacker {
    /// Restacks all that are due, except the contribution with the id `busy`.
    pub(super) async fn pass(&mut self, project: &Project<'_, impl Cluster>, busy: Option<&str>) {
        let cluster = project.cluster;
        for listed in cluster.contributions() {
            let id = listed.id.as_str();
            if !is_in_stack(&listed) || busy == Some(id) || !self.retries.is_due(id, cluster.now_ms()) {
                continue;
            }
            // The copy is unchecked, so the loop that writes must first have made it a draft.
            let Some(row) = cluster.contribution(id).filter(|row| !row.notes.outbox.is_marked_ready) else {
                continue;
            };
            let Some(due) = cluster.facts(&row).session.and_then(|session| row.due_restack(&session)) else {
                continue;
            };
            let result = Box::pin(restack(project, &row, &due)).await;
            self.retries.note(id, result.is_ok(), cluster.now_ms());
            if let Err(failure) = result {
                project.show_problem(id, &failure).await;
            }
        }
    }

    /// Goes on restacking the others during `work` on the contribution `busy`, since a host's commit can take minutes.
    pub(super) async fn beside<T>(
        &mut self,
        project: &Project<'_, impl Cluster>,
        busy: &str,
        work: impl Future<Output = T>,
    ) -> T {
        if !project.cluster.contributions().iter().any(|row| is_in_stack(row)) {
            return work.await;
        }
        let mut work = pin!(maybe_done(work));
        loop {
            select(work.as_mut(), pin!(project.cluster.pause(PAUSE))).await;
            if let Some(output) = work.as_mut().take_output() {
                return output;
            }
            // A pass is never cut short, so that its push is recorded.
            if let Either::Left(((), pass)) =
                select(work.as_mut(), pin!(self.pass(project, Some(busy)))).await
            {
                pass.await;
            }
        }
    }
}

const fn is_in_stack(row: &Contribution) -> bool {
    row.is_open() && row.is_stacked()
}

async fn restack(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    due: &DueRestack,
) -> Result<()> {
    let (cluster, id) = (project.cluster, &contribution.id);
    let target = contribution.target(&project.setting);
    let push = match cluster.restack(target.clone(), due.fork.clone()).await {
        Ok(Restack::Needless) => None,
        Ok(Restack::Ready(push)) => Some(push),
        Ok(Restack::LeftToSession) | Err(Failure::Refused(_) | Failure::Forge(Error::Refused(_))) => {
            return project.update(id, |row| row.leave_restack_to_session(due)).await;
        }
        Err(failure) => return Err(failure),
    };
    if let Some(push) = &push {
        project.update(id, |row| row.record_restack(push)).await?;
    }
    retarget(project, contribution).await?;
    if let Some(push) = &push {
        match cluster.push(contribution, target, push.clone()).await {
            // The session's own push meets the same refusal, and knows what to do about it.
            Err(Failure::Refused(_) | Failure::Workflows { .. }) => {
                return project.update(id, |row| row.leave_restack_to_session(due)).await;
            }
            result => result?,
        }
    }
    let copy = push.as_ref().map(|push| push.commit.as_str());
    project.update(id, |row| row.restacked(due, copy, cluster.now_ms())).await
}

//! Asks the forge whether a pull request was merged into a branch that was itself merged, before or since.

use stratavore_forge::{Error, ThreadId, Time};
use stratavore_model::command::RecordPoll;

use super::{Cluster, Project, Result, Retries};
use crate::arrival::{Arrival, TargetBranch};
use crate::contribution::Contribution;
use crate::stack::Closure;

/// How long before a task the merges of its target are looked for.
const LOOKBACK_SECONDS: Time = 30 * 24 * 3600;

#[derive(Debug, Default)]
pub struct ArrivalLoop {
    retries: Retries,
}

impl ArrivalLoop {
    /// `began` says when the session of a contribution was created, if it still exists.
    pub async fn round(
        &mut self,
        project: &Project<'_, impl Cluster>,
        began: impl Fn(&Contribution) -> Option<Time>,
    ) {
        let cluster = project.cluster;
        for contribution in cluster.contributions() {
            if contribution.has_unexplained_closure()
                && self.retries.is_due(&contribution.id, cluster.now_ms())
            {
                let result = Box::pin(explain_closure(project, &contribution)).await;
                self.retries.note(&contribution.id, result.is_ok(), cluster.now_ms());
            }
            if let Arrival::Unknown(merged_at) = *contribution.arrival()
                && self.retries.is_due(&contribution.id, cluster.now_ms())
            {
                let result = Box::pin(settle(project, &contribution, began(&contribution), merged_at)).await;
                self.retries.note(&contribution.id, result.is_ok(), cluster.now_ms());
            }
        }
    }
}

/// A forge may close a stacked pull request when the branch of its merged parent is deleted.
async fn explain_closure(project: &Project<'_, impl Cluster>, contribution: &Contribution) -> Result<()> {
    let forge = project.forge;
    let parent = contribution.notes.stack.as_ref().and_then(|stack| stack.last_parent);
    let closure = match (forge.branch_head(&contribution.status.base).await, parent) {
        (Err(Error::Gone(_)), Some(number)) => {
            let own = forge.thread(ThreadId::pull_request(contribution.status.number)).await?;
            let parent = forge.thread(ThreadId::pull_request(number)).await?;
            match parent.pull_request {
                Some(merged) if merged.is_merged && parent.closed_at <= own.closed_at => {
                    Closure::WithBase(merged.base)
                }
                _ => Closure::ByPerson,
            }
        }
        (Ok(_) | Err(Error::Gone(_)), _) => Closure::ByPerson,
        (Err(error), _) => return Err(error.into()),
    };
    project.update(&contribution.id, |row| row.explain_closure(closure.clone())).await
}

async fn settle(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    began: Option<Time>,
    merged_at: Time,
) -> Result<()> {
    let Project { forge, setting, .. } = project;
    let name = &contribution.status.base;
    let tip = match forge.branch_head(name).await {
        Ok(tip) => Some(tip),
        Err(Error::Gone(_)) => None,
        Err(error) => return Err(error.into()),
    };
    let is_protected = tip.is_some() && forge.branch_rules(name).await?.is_protected;
    let chosen_at = began.unwrap_or(merged_at);
    let since = chosen_at - LOOKBACK_SECONDS;
    let numbers = if is_protected { Vec::new() } else { forge.pull_requests_from(name, since).await? };
    let mut threads = Vec::new();
    for number in numbers {
        match forge.thread(ThreadId::pull_request(number)).await {
            Ok(thread) if thread.closed_at.is_some_and(|at| at < since) => {}
            Ok(thread) => threads.push(thread),
            Err(Error::Gone(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let chosen_at = (!name.starts_with(setting.forge.rules.branch_prefix())).then_some(chosen_at);
    let arrival =
        TargetBranch { name: name.clone(), chosen_at, tip, is_protected, threads }.arrival(merged_at);
    if let Arrival::Carried(parent) = &arrival {
        let poll = RecordPoll {
            carried_pull: Some(contribution.id.clone()),
            carried_into: Some(parent.base.clone()),
            ..RecordPoll::new(setting.forge.project.clone())
        };
        project.cluster.record(poll).await?;
    }
    let has_session = began.is_some();
    project.update(&contribution.id, |row| row.settle_arrival(arrival.clone(), has_session, setting)).await
}

//! Reads what the decisions about CI need, and no more.

use stratavore_forge::{CiJob, CiState, Forge};

use super::{Cluster, Project, Result};
use crate::ci::{CiReading, failed_step};
use crate::contribution::Contribution;
use crate::materials::jobs_of;

const LOGS_MAX: usize = 5;
/// In this much of a log's end, the failed step is looked for.
const SEARCHED_BYTES: usize = 8 << 20;

pub(super) async fn test(project: &Project<'_, impl Cluster>, contribution: &Contribution) -> Result<()> {
    let Project { forge, setting, cluster } = project;
    let head = &contribution.notes.head;
    let now_ms = cluster.now_ms();
    let (rules, base) = (&setting.forge.rules, &contribution.status.base);
    let jobs = jobs_of(*forge, contribution).await?;
    let mut reading = CiReading::new(jobs.clone(), &[], rules);
    let may_pass = reading.has_ended && !head.ci.has_passed() && !contribution.is_settling(rules, now_ms);
    // A job that the base requires blocks a merge, whatever its workflow allows.
    let may_excuse = |job: &CiJob| {
        job.state == CiState::Failed && job.run_state.is_some_and(|state| state != CiState::Failed)
    };
    if may_pass || jobs.iter().any(may_excuse) {
        let required = forge.branch_rules(base).await?.required_jobs;
        reading = CiReading::new(jobs, &required, rules);
        if may_pass {
            reading.await_required(required, rules);
        }
    }
    if !head.ci.new_failures(&reading).is_empty() {
        let of_base = forge.ci_jobs(&forge.branch_head(contribution.trunk()).await?).await?;
        reading.compare_with(of_base);
    }
    let due = Vec::from_iter(contribution.due_failures(&reading, now_ms).into_iter().cloned());
    let is_draft = !contribution.notes.outbox.is_marked_ready && head.ci.lift.is_none();
    if may_pass && is_draft && head.ci.own_failures(&reading).is_empty() {
        reading.definition = forge.ci_definition(base).await?;
    }
    for job in due {
        let excerpt = if reading.excerpts.len() < LOGS_MAX {
            excerpt(*forge, &job).await
        } else {
            "(its log is not quoted, since so many jobs have failed)".into()
        };
        reading.excerpts.push((job, excerpt));
    }
    let apply = |row: &mut Contribution| {
        if (&row.notes.head.commit, row.notes.head.since_ms) == (&head.commit, head.since_ms) {
            row.tested(&reading, &setting.forge.rules, now_ms);
        }
    };
    project.update(&contribution.id, apply).await
}

async fn excerpt(forge: &dyn Forge, job: &CiJob) -> String {
    let Some(source) = &job.log else { return "(the forge has no log of it)".into() };
    forge
        .log(source, SEARCHED_BYTES)
        .await
        .map_or_else(|error| format!("(its log cannot be read: {error})"), |log| failed_step(&log.text))
}

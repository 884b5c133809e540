//! Reads what the decisions about CI need, and no more.

use stratavore_forge::{CiJob, Forge};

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
    let jobs = jobs_of(*forge, contribution).await?;
    let mut reading = CiReading::new(jobs.clone(), Vec::new(), &setting.forge.rules);
    if !head.ci.new_failures(&reading).is_empty() {
        reading.of_base = forge.ci_jobs(&forge.branch_head(contribution.trunk()).await?).await?;
    }
    let due = Vec::from_iter(contribution.due_failures(&reading, now_ms).into_iter().cloned());
    let may_pass = due.is_empty() && reading.has_ended;
    if may_pass && !head.ci.has_passed() {
        let required = forge.branch_rules(&contribution.status.base).await?.required_jobs;
        reading.jobs = CiReading::new(jobs, required, &setting.forge.rules).jobs;
        if !contribution.notes.outbox.is_marked_ready && head.ci.lift.is_none() {
            reading.depends_on_draft = forge.ci_definition(&contribution.status.base).await?.depends_on_draft;
        }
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

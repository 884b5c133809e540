//! Publishes what sessions have made, and finds conflicts with the base (rule G2). A forge's own word on conflicts would cost a
//! request for each pull request, and Gitea's is wrong for drafts.

use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_checkpoint::Examination;

use super::{Cluster, Failure, Project, Result, Retries};
use crate::facts::{Activity, Session};
use crate::pull::Pull;
use crate::results::Outcome;

#[derive(Debug, Default)]
pub struct GitLane {
    retries: Retries,
    /// By pull, the time of its head and the commit of its base at the last trial merge.
    compared: BTreeMap<String, (u64, String)>,
    compared_at_ms: u64,
    pokes: u64,
}

impl GitLane {
    pub async fn round(&mut self, project: &Project<'_, impl Cluster>) {
        let (cluster, forge) = (project.cluster, &project.setting.forge);
        for listed in cluster.pulls() {
            if !listed.is_open() || !self.retries.is_due(&listed.id, cluster.now_ms()) {
                continue;
            }
            // The pushes before this one have taken their time.
            let Some(pull) = cluster.pull(&listed.id) else { continue };
            let result = match cluster.facts(&pull).session {
                Some(session) if pull.needs_examination(&session) => {
                    Box::pin(publish(project, &pull, &session)).await
                }
                None if pull.session.is_some() => cluster.find_session(&pull).await,
                _ => continue,
            };
            self.retries.note(&pull.id, result.is_ok(), cluster.now_ms());
            if let Err(failure) = result {
                project.show_problem(&pull.id, &failure).await;
            }
        }
        if cluster.now_ms().abs_diff(self.compared_at_ms) >= forge.rules.poll_ms || self.pokes != forge.pokes
        {
            (self.compared_at_ms, self.pokes) = (cluster.now_ms(), forge.pokes);
            let mut by_base = BTreeMap::<String, Vec<Arc<Pull>>>::new();
            for pull in cluster.pulls() {
                match pull.is_open() && pull.status.number > 0 {
                    true => by_base.entry(pull.status.base.clone()).or_default().push(pull),
                    false => _ = self.compared.remove(&pull.id),
                }
            }
            for (base, pulls) in by_base {
                // The poll reports a forge that is away.
                Box::pin(self.compare(project, base, pulls)).await.ok();
            }
        }
    }

    async fn compare(
        &mut self,
        project: &Project<'_, impl Cluster>,
        base: String,
        mut pulls: Vec<Arc<Pull>>,
    ) -> Result<()> {
        let commit = project.forge.branch_head(&base).await?;
        pulls.retain(|pull| {
            self.compared
                .get(&pull.id)
                .is_none_or(|(since_ms, base)| (*since_ms, base) != (pull.notes.head.since_ms, &commit))
        });
        if pulls.is_empty() {
            return Ok(());
        }
        let branches = pulls.iter().map(|pull| pull.status.branch.clone()).collect();
        let conflicts = project.cluster.conflicts(base, branches).await;
        for pull in pulls {
            let head = &pull.notes.head;
            match &conflicts {
                Ok(conflicts) => {
                    let files = conflicts.get(&pull.status.branch).map_or(&[][..], Vec::as_slice);
                    project.update(&pull.id, |pull| pull.compared(&head.commit, files)).await?;
                }
                Err(failure @ Failure::Refused(_)) => project.show_problem(&pull.id, failure).await,
                Err(failure) => return Err(failure.clone()),
            }
            self.compared.insert(pull.id.clone(), (head.since_ms, commit.clone()));
        }
        Ok(())
    }
}

async fn publish(project: &Project<'_, impl Cluster>, pull: &Pull, session: &Session) -> Result<()> {
    let cluster = project.cluster;
    let outcome = match attempt(cluster, pull, session).await {
        Err(Failure::Refused(reason)) => Outcome::Refused(reason),
        outcome => outcome?,
    };
    let answers = if matches!(outcome, Outcome::Published(_) | Outcome::Empty) {
        cluster.answers(pull).await?
    } else {
        Vec::new()
    };
    project
        .update(&pull.id, |row| {
            row.examined((session, pull.requests), outcome.clone(), &answers, cluster.now_ms())
        })
        .await
}

async fn attempt(cluster: &impl Cluster, pull: &Pull, session: &Session) -> Result<Outcome> {
    if session.activity == Activity::Unstored {
        // The next run finds out what is missing, and tells the model.
        return Ok(Outcome::Unfit);
    }
    if session.is_live
        && let Some(files) = cluster.commit_tree(pull, pull.notes.merges_base).await?
    {
        return Ok(Outcome::Conflicted(files));
    }
    Ok(match cluster.examine(pull).await? {
        Examination::Uncommitted | Examination::Behind => Outcome::Unfit,
        Examination::Empty => Outcome::Empty,
        Examination::Taken => Outcome::Taken,
        Examination::Refused(reason) => Outcome::Refused(reason),
        Examination::UpToDate { commit } => Outcome::Published(commit),
        Examination::Ready { commit, over, ci_files, messages } => {
            match pull.unapproved(&ci_files, &messages) {
                Some(hazards) => Outcome::NeedsApproval(hazards),
                None => {
                    cluster.push(pull, commit.clone(), over).await.map(|()| Outcome::Published(commit))?
                }
            }
        }
    })
}

//! Publishes what sessions have made, and finds conflicts with the base (rule G2). A forge's own word on conflicts would cost a
//! request for each pull request, and Gitea's is wrong for drafts.

use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_checkpoint::{Examination, Push, Target, WorkflowRefusal};
use stratavore_forge::{Error, Update};

use super::restack::Restacker;
use super::{Cluster, Failure, Project, Result, Retries};
use crate::contribution::Contribution;
use crate::facts::{Activity, Session, Turn};
use crate::messages::for_forge;
use crate::readiness::PushedChecks;
use crate::resting::RestingCommit;
use crate::results::Outcome;
use crate::upkeep::UpdateMethod;

#[derive(Debug, Default)]
pub struct GitLoop {
    retries: Retries,
    restacker: Restacker,
    /// By contribution, the time of its head and the commit of its base at the last trial merge.
    compared: BTreeMap<String, (u64, String)>,
    compared_at_ms: u64,
    pokes: u64,
}

impl GitLoop {
    pub async fn round(&mut self, project: &Project<'_, impl Cluster>) {
        let (cluster, forge) = (project.cluster, &project.setting.forge);
        Box::pin(self.restacker.pass(project, None)).await;
        for listed in cluster.contributions() {
            if !listed.is_open() || !self.retries.is_due(&listed.id, cluster.now_ms()) {
                continue;
            }
            // The pushes before this one have taken their time.
            let Some(contribution) = cluster.contribution(&listed.id) else { continue };
            let result = match cluster.facts(&contribution).session {
                Some(session) if contribution.needs_examination(&session) && !session.is_checking() => {
                    let work = Box::pin(publish(project, &contribution, session));
                    Box::pin(self.restacker.beside(project, &contribution.id, work)).await
                }
                None if contribution.session.is_some() => cluster.find_session(&contribution).await,
                _ => continue,
            };
            self.retries.note(&contribution.id, result.is_ok(), cluster.now_ms());
            if let Err(failure) = result {
                project.show_problem(&contribution.id, &failure).await;
            }
        }
        if cluster.now_ms().abs_diff(self.compared_at_ms) >= forge.rules.poll_ms || self.pokes != forge.pokes
        {
            (self.compared_at_ms, self.pokes) = (cluster.now_ms(), forge.pokes);
            let mut by_base = BTreeMap::<String, Vec<Arc<Contribution>>>::new();
            for contribution in cluster.contributions() {
                match contribution.is_open() && contribution.status.number > 0 && !contribution.is_stacked() {
                    true => by_base.entry(contribution.status.base.clone()).or_default().push(contribution),
                    false => _ = self.compared.remove(&contribution.id),
                }
            }
            for (base, contributions) in by_base {
                // The poll reports a forge that is away.
                Box::pin(self.compare(project, base, contributions)).await.ok();
            }
        }
    }

    async fn compare(
        &mut self,
        project: &Project<'_, impl Cluster>,
        base: String,
        mut contributions: Vec<Arc<Contribution>>,
    ) -> Result<()> {
        let commit = project.forge.branch_head(&base).await?;
        contributions.retain(|contribution| {
            self.compared.get(&contribution.id).is_none_or(|(since_ms, base)| {
                (*since_ms, base) != (contribution.notes.head.since_ms, &commit)
            })
        });
        if contributions.is_empty() {
            return Ok(());
        }
        let branches = contributions.iter().map(|contribution| contribution.status.branch.clone()).collect();
        let conflicts = project.cluster.conflicts(base, branches).await;
        for contribution in contributions {
            let head = &contribution.notes.head;
            match &conflicts {
                Ok(conflicts) => {
                    let files = conflicts.get(&contribution.status.branch).map_or(&[][..], Vec::as_slice);
                    if !files.is_empty() && !head.conflicts {
                        // It is read again before a merge commit is pushed. Knowing it now saves a second run of the checks.
                        let target = contribution.target(&project.setting);
                        learn_update_method(project, &contribution, &target).await.ok();
                    }
                    project
                        .update(&contribution.id, |contribution| contribution.compared(&head.commit, files))
                        .await?;
                }
                Err(failure @ Failure::Refused(_)) => project.show_problem(&contribution.id, failure).await,
                Err(failure) => return Err(failure.clone()),
            }
            self.compared.insert(contribution.id.clone(), (head.since_ms, commit.clone()));
        }
        Ok(())
    }
}

async fn publish(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    mut session: Session,
) -> Result<()> {
    // The default branch may have been renamed while the session worked. The next round reads the row again.
    if contribution.status.number == 0 && project.follow_default_branch().await? {
        return Ok(());
    }
    // The poll is about to find the parent merged or closed.
    if contribution.notes.stack.as_ref().is_some_and(crate::Stack::has_parent)
        && let Err(Error::Gone(_)) = project.forge.branch_head(contribution.next_base()).await
    {
        return Err(Failure::Transient(crate::messages::stack::BASE_IS_GONE.into()));
    }
    let mut turn = Turn::default();
    let outcome = match Box::pin(attempt(project, contribution, &mut session, &mut turn)).await {
        Err(Failure::Refused(reason)) => Outcome::Refused(reason),
        outcome => outcome?,
    };
    project
        .update(&contribution.id, |row| {
            row.examined((&session, contribution.requests), outcome.clone(), &turn, project.cluster.now_ms());
            if let Outcome::Published(commit) = &outcome {
                row.follow_push(contribution, &session, commit);
            }
        })
        .await
}

async fn why_not_to_author(
    project: &Project<'_, impl Cluster>,
    branch: &str,
    session: &Session,
) -> Result<Option<&'static str>> {
    let Project { setting, forge, .. } = project;
    Ok(if !setting.forge.rules.pushes_to_author {
        Some("the project no longer allows a push to this branch")
    } else if session.has_failed_checks() {
        Some("its checks fail")
    } else if PushedChecks::of(session, false).is_some_and(|checks| !checks.allow_ready()) {
        Some("its checks have not run")
    } else if branch == setting.base_branch
        || branch == forge.access().await?.default_branch
        || forge.branch_rules(branch).await?.is_protected
    {
        Some("this branch is protected or the default one")
    } else {
        None
    })
}

/// Whatever keeps the host from committing, such as a conflict, a hook or its own loss, a run of the session can deal with.
async fn commit_at_rest(cluster: &impl Cluster, contribution: &Contribution, session: &Session) -> Outcome {
    if contribution.may_commit_at_rest(session)
        && cluster.commit_tree(contribution, contribution.notes.merges_base).await == Ok(None)
    {
        Outcome::Committed
    } else {
        Outcome::Unfit
    }
}

/// Fills in `turn` once the session has said all, and brings the checks of a live `session` up to date.
async fn attempt(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    session: &mut Session,
    turn: &mut Turn,
) -> Result<Outcome> {
    let cluster = project.cluster;
    if session.is_planning {
        *turn = cluster.last_turn(contribution).await?;
        return Ok(Outcome::Planned(for_forge::plan_footer(&project.setting)));
    }
    if session.activity == Activity::Unstored {
        // The next run finds out what is missing, and tells the model.
        return Ok(Outcome::Unfit);
    }
    if contribution.notes.resting_commit == Some(RestingCommit::Due) && !session.is_live {
        return Ok(commit_at_rest(cluster, contribution, session).await);
    }
    if contribution.needs_run_after_commit(session) {
        return Ok(Outcome::Unfit);
    }
    if session.is_live
        && let Some(files) = cluster.commit_tree(contribution, contribution.notes.merges_base).await?
    {
        return Ok(Outcome::Conflicted(files));
    }
    // The commit may have changed its files, and started its checks.
    if session.is_live
        && let Some(now) = cluster.facts(contribution).session
    {
        session.checks = now.checks;
        session.check_status = now.check_status;
    }
    if contribution.awaits_checks(session) {
        return Ok(Outcome::Checking);
    }
    *turn = cluster.last_turn(contribution).await?;
    if turn.report.is_held_back && contribution.status.pushed.is_empty() && !contribution.is_requested() {
        return Ok(Outcome::Empty);
    }
    let mut target = contribution.target(&project.setting);
    target.ci_files = project.forge.ci_files(contribution.next_base()).await?;
    let push = match cluster.examine(contribution, target.clone()).await? {
        Examination::Uncommitted | Examination::Behind => return Ok(Outcome::Unfit),
        Examination::Empty => return Ok(Outcome::Empty),
        Examination::Taken => return Ok(Outcome::Taken),
        Examination::Refused(reason) => return Ok(Outcome::Refused(reason)),
        Examination::RewriteRefused(why) => return Ok(Outcome::RewriteRefused(why.into())),
        Examination::UpToDate { .. } | Examination::Ready(_)
            if contribution.needs_check_run(session, turn) =>
        {
            return Ok(Outcome::Unchecked);
        }
        Examination::UpToDate { commit } => {
            retarget(project, contribution).await?;
            return Ok(Outcome::Published(commit));
        }
        Examination::Ready(push) => push,
    };
    if contribution.notes.pushes_to_author
        && let Some(why) = why_not_to_author(project, &target.branch, session).await?
    {
        return Ok(Outcome::NotToAuthor(why));
    }
    if let Some(hazards) = contribution.unapproved(&push, project.setting.dialect()) {
        return Ok(Outcome::NeedsApproval(hazards, push.ci_diff));
    }
    Box::pin(send(project, contribution, target, push)).await
}

async fn learn_update_method(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    target: &Target,
) -> Result<UpdateMethod> {
    // The rules of the branch below do not decide how a stack is merged in the end.
    let base = contribution.notes.stack.as_ref().map_or(target.base.as_str(), crate::Stack::target);
    let method = UpdateMethod::read(project.forge, base, &target.branch).await?;
    project.update(&contribution.id, |row| row.notes.upkeep.method = Some(method)).await?;
    Ok(method)
}

/// Gives a pull request the base onto which its change has moved. That comes before the push, so that CI runs against the new base.
pub(super) async fn retarget(project: &Project<'_, impl Cluster>, contribution: &Contribution) -> Result<()> {
    let (number, base) = (contribution.status.number, contribution.next_base());
    if *base == contribution.status.base {
        return Ok(());
    }
    if let Err(error) = project.forge.update(&Update::Retarget { number, base: base.clone() }).await {
        // The loop that writes tries again, and explains a refusal.
        let hand_over =
            |row: &mut Contribution| row.notes.stack.iter_mut().for_each(crate::Stack::retarget_at_once);
        project.update(&contribution.id, hand_over).await?;
        return Err(error.into());
    }
    project.update(&contribution.id, |row| row.status.base.clone_from(base)).await
}

async fn send(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    target: Target,
    push: Push,
) -> Result<Outcome> {
    if push.has_merges
        && contribution.notes.upkeep.awaits_rebase(learn_update_method(project, contribution, &target).await?)
    {
        return Ok(Outcome::NeedsRebase);
    }
    project.update(&contribution.id, |row| row.record(&push)).await?;
    retarget(project, contribution).await?;
    match project.cluster.push(contribution, target.clone(), push.clone()).await {
        Err(Failure::Workflows { cause, answer }) => {
            if cause == WorkflowRefusal::Outdated {
                learn_update_method(project, contribution, &target).await?;
            }
            Ok(Outcome::WorkflowsRefused(cause, answer))
        }
        Err(Failure::Refused(why)) if push.is_rewrite => Ok(Outcome::RewriteRefused(why)),
        result => result.map(|()| Outcome::Published(push.commit)),
    }
}

//! Compares the open pull requests with their targets and with each other, and runs one merge check at a time for each target
//! (rule G10).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stratavore_checkpoint::TargetSurvey;
use stratavore_model::forge::ContributionState;

use super::{Cluster, Failure, Project, Result, Retries};
use crate::contribution::Contribution;
use crate::facts::Orders;
use crate::marker::digest;
use crate::merge_checks::{
    Candidate, Ledger, Member, Merges, MissingMerge, Order, Outcome, Plan, Progress, Record, plan,
};

/// While other work for the target is under way, a run waits this long for it, so that one run covers both.
const SETTLE_MS: u64 = 2 * 60_000;
/// A plan also depends on the time.
const REPLAN_MS: u64 = 60_000;
const MERGES_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub struct MergeLoop {
    targets: BTreeMap<String, Watch>,
    retries: Retries,
}

/// What is remembered of one target.
#[derive(Debug, Default)]
struct Watch {
    survey: Option<TargetSurvey>,
    /// See [`Cluster::stored_setup`].
    stored_setup: Option<String>,
    /// The heads for which the forge was asked last, when that was, and the count of webhooks then.
    asked: (BTreeSet<String>, u64, u64),
    merges: Merges,
    /// The revisions of the rows from which the last plan was made, and when. `None` if that has left something to do.
    planned: Option<(Vec<u64>, u64)>,
    /// Since when some run has been wanted.
    due_since_ms: Option<u64>,
}

impl MergeLoop {
    pub async fn round(&mut self, project: &Project<'_, impl Cluster>) {
        let cluster = project.cluster;
        if !cluster.has_merge_checks() {
            return;
        }
        let mut by_target = BTreeMap::<String, Vec<Arc<Contribution>>>::new();
        for row in cluster.contributions() {
            if row.is_open() || !row.notes.merge_checks.is_empty() {
                by_target.entry(row.status.base.clone()).or_default().push(row);
            }
        }
        by_target.retain(|_, rows| rows.iter().any(|row| row.is_compared_with_target()));
        self.targets.retain(|target, _| by_target.contains_key(target));
        for (target, mut rows) in by_target {
            if !self.retries.is_due(&target, cluster.now_ms()) {
                continue;
            }
            rows.sort_by_key(|row| row.status.number);
            let watch = self.targets.entry(target.clone()).or_default();
            let result = Box::pin(watch.follow(project, &target, &rows)).await;
            // The poll reports a forge that is away, and the comparison with the base a fault of git.
            self.retries.note(&target, matches!(result, Ok(()) | Err(Failure::Outdated)), cluster.now_ms());
        }
    }
}

impl Watch {
    async fn follow(
        &mut self,
        project: &Project<'_, impl Cluster>,
        target: &str,
        rows: &[Arc<Contribution>],
    ) -> Result<()> {
        let cluster = project.cluster;
        if record_outcomes(project, rows).await? {
            return Ok(());
        }
        let open = Vec::from_iter(rows.iter().filter(|row| row.is_compared_with_target()));
        Box::pin(self.look_at_forge(project, target, &open)).await?;
        let Some(survey) = self.survey_with(cluster.stored_setup()) else { return Ok(()) };
        let (revisions, now_ms) = (Vec::from_iter(rows.iter().map(|row| row.revision)), cluster.now_ms());
        let is_same =
            |(seen, at_ms): &(Vec<u64>, u64)| *seen == revisions && now_ms.abs_diff(*at_ms) < REPLAN_MS;
        if self.planned.as_ref().is_some_and(is_same) {
            return Ok(());
        }
        self.planned = None;

        let fetched = open.iter().filter(|row| survey.forks.contains_key(&row.notes.head.commit));
        let members = Vec::from_iter(fetched.map(|row| Member::of(row, cluster.facts(row).session.as_ref())));
        let records = || rows.iter().flat_map(|row| &row.notes.merge_checks);
        let plan = Box::pin(self.plan(cluster, &survey, &members, &Ledger::new(records(), now_ms))).await?;
        for (at, member) in members.iter().enumerate() {
            let standing = plan.standing(at, &members, &survey);
            project.update(&member.id, |row| row.take_standing(&member.head, &standing)).await?;
        }
        if let Some(red) = plan.red.as_ref().filter(|red| red.is_searched)
            && rows.iter().all(|row| row.notes.told_red.as_ref() != Some(&red.since))
            && let Some(oldest) = members.first()
        {
            project.update(&oldest.id, |row| row.say_target_is_red(red)).await?;
        }

        match plan.next {
            None => self.due_since_ms = None,
            // Its result will change a row.
            Some(_) if records().any(|record| record.outcome.is_none()) => {}
            Some(candidate) => {
                let is_working = |row: &Arc<Contribution>| row.status.state == ContributionState::Working;
                let is_settling = (members.len() < open.len() || rows.iter().any(is_working))
                    && now_ms.abs_diff(*self.due_since_ms.get_or_insert(now_ms)) < SETTLE_MS;
                let interval_ms = project.setting.forge.rules.merge_check_interval_ms.unwrap_or_default();
                if is_settling || records().any(|record| now_ms.abs_diff(record.started_ms) < interval_ms) {
                    return Ok(());
                }
                return Box::pin(start(project, target, candidate, &members)).await;
            }
        }
        self.planned = Some((revisions, now_ms));
        Ok(())
    }

    /// The stored setup belongs to the settings of every commit, so a result holds only for the setup that it was made with.
    fn survey_with(&mut self, stored_setup: Option<String>) -> Option<TargetSurvey> {
        if self.stored_setup != stored_setup {
            (self.stored_setup, self.planned) = (stored_setup, None);
        }
        let mut survey = self.survey.clone()?;
        if let Some(digest) = &self.stored_setup {
            for commit in &mut survey.history {
                commit.settings.get_or_insert_default().push_str(digest);
            }
        }
        Some(survey)
    }

    /// A pull request that has ended may have moved the target, so that is asked for whenever the heads change.
    async fn look_at_forge(
        &mut self,
        project: &Project<'_, impl Cluster>,
        target: &str,
        open: &[&Arc<Contribution>],
    ) -> Result<()> {
        let (forge, now_ms) = (&project.setting.forge, project.cluster.now_ms());
        let heads = BTreeSet::from_iter(open.iter().map(|row| row.notes.head.commit.clone()));
        let (known, at_ms, pokes) = &self.asked;
        if *known == heads && now_ms.abs_diff(*at_ms) < forge.rules.poll_ms && *pokes == forge.pokes {
            return Ok(());
        }
        let tip = project.forge.branch_head(target).await?;
        let has_tip = self.survey.as_ref().is_some_and(|survey| survey.history[0].commit == tip);
        let has_heads = |survey: &TargetSurvey| heads.iter().all(|head| survey.forks.contains_key(head));
        if !has_tip || !self.survey.as_ref().is_some_and(has_heads) {
            let branches = open.iter().map(|row| row.status.branch.clone()).collect();
            self.survey = project.cluster.survey(target.into(), branches).await?;
            self.planned = None;
        }
        if !has_tip || self.merges.len() > MERGES_MAX {
            self.merges.clear();
        }
        self.asked = (heads, now_ms, forge.pokes);
        Ok(())
    }

    async fn plan(
        &mut self,
        cluster: &impl Cluster,
        survey: &TargetSurvey,
        members: &[Member],
        ledger: &Ledger<'_>,
    ) -> Result<Plan> {
        loop {
            let MissingMerge { onto, head } = match plan(survey, members, &self.merges, ledger) {
                Ok(plan) => return Ok(plan),
                Err(missing) => missing,
            };
            match cluster.merge(onto.clone(), head.clone()).await {
                Ok(merged) => self.merges.insert((onto, head), merged),
                Err(failure) => {
                    // The node's repository may have been emptied.
                    *self = Self::default();
                    return Err(failure);
                }
            };
        }
    }
}

/// Returns whether a merge check has ended, which outdates the rows.
async fn record_outcomes(project: &Project<'_, impl Cluster>, rows: &[Arc<Contribution>]) -> Result<bool> {
    let mut has_ended = false;
    for row in rows {
        for record in row.notes.merge_checks.iter().filter(|record| record.outcome.is_none()) {
            if let Progress::Ended(outcome) = project.cluster.merge_check(&record.id) {
                let mut ended = record.clone();
                ended.outcome = Some(outcome);
                project.update(&row.id, |row| row.keep_merge_check(ended.clone())).await?;
                has_ended = true;
            }
        }
    }
    Ok(has_ended)
}

/// Launches the run and records it in one entry, in the row of its last pull request.
async fn start(
    project: &Project<'_, impl Cluster>,
    target: &str,
    candidate: Candidate,
    members: &[Member],
) -> Result<()> {
    let cluster = project.cluster;
    let mut merged = Vec::from_iter(candidate.members.iter().map(|at| &members[*at]));
    if merged.is_empty() {
        merged.extend(members.iter().find(|member| member.is_tested && member.session.is_some()));
    }
    let Some(keeper) = merged.last() else { return Ok(()) };
    let mut row = Box::new((*cluster.contribution(&keeper.id).ok_or(Failure::Outdated)?).clone());
    let now_ms = cluster.now_ms();
    let id = digest(&format!("{} {} {now_ms}", row.id, row.revision));
    let mut record = Record::new(id.clone(), &candidate, now_ms);
    let order = Order {
        id,
        target: target.into(),
        commit: candidate.onto.commit,
        heads: candidate.heads,
        tree: candidate.tree,
        checks: candidate.checks,
        tasks: merged.iter().filter_map(|member| member.session).collect(),
    };
    row.keep_merge_check(record.clone());
    let orders = Orders { merge_check: Some(order), ..Orders::default() };
    match cluster.commit(&row, &project.facts(&row), orders).await {
        Err(Failure::Refused(why)) => {
            record.outcome = Some(Outcome::Unknown { why: format!("the checks cannot start: {why}") });
            project.update(&keeper.id, |row| row.keep_merge_check(record.clone())).await
        }
        result => result,
    }
}

//! Decides what is known about the pull requests of one target, and which merge check is due next.
//!
//! All that fit together are checked in one run. A failure is narrowed down by bisection to one pull request or to a few that clash.
//! Those that were left out lead a further set, which has every other pull request that fits. So merging one that clashes with
//! nobody changes the tree of no set. Last come the pairs that no set has had, each once for its two heads.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_checkpoint::{Merge, TargetCommit, TargetSurvey};

use super::standing::OwnChecks;
use super::{ClashCause, Conclusion, Ledger, Member, Outcome, RedTarget, red};
use crate::messages::standing::{CANNOT_MERGE, NO_CHECKS, TARGET_FAILS};

/// The most pull requests in one run.
const SET_MAX: usize = 50;
const FILES_MAX: usize = 10;

/// The merges that git has made, by the commit and the head that was merged into it.
pub(crate) type Merges = BTreeMap<(String, String), Merge>;

/// A merge that is needed before there can be a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MissingMerge {
    pub(crate) onto: String,
    pub(crate) head: String,
}

/// Something to check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) onto: TargetCommit,
    /// Positions among the members, in the order of `heads`.
    pub(crate) members: Vec<usize>,
    pub(crate) heads: Vec<String>,
    pub(crate) tree: String,
    pub(crate) checks: BTreeSet<String>,
}

/// Members are named by their positions.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// What is known to hold on the target's newest commit.
    pub(super) conclusions: BTreeMap<usize, Conclusion>,
    /// Why a member that passes alone has no result together with the others.
    pub(super) untried: BTreeMap<usize, String>,
    pub(super) clashes: BTreeMap<BTreeSet<usize>, ClashCause>,
    pub(crate) red: Option<RedTarget>,
    pub(crate) next: Option<Candidate>,
}

/// Why an answer is not known.
enum Open {
    Merge(MissingMerge),
    /// It takes a further run.
    Check,
    CannotTell(String),
}

type Result<T> = std::result::Result<T, Open>;

/// A few pull requests that fail on the target, and the failure.
struct Culprits {
    members: Vec<usize>,
    summary: String,
    is_confirmed: bool,
}

struct Planner<'a> {
    survey: &'a TargetSurvey,
    members: &'a [Member],
    merges: &'a Merges,
    ledger: &'a Ledger<'a>,
    plan: Plan,
    /// Something suggests that the target itself fails.
    doubts_target: bool,
    /// The checks of a launch that the target has passed when that task began, and fails now.
    broken_checks: BTreeSet<String>,
}

impl Candidate {
    pub(super) fn of_target(onto: &TargetCommit, checks: &BTreeSet<String>) -> Self {
        let (members, heads) = Default::default();
        Self { onto: onto.clone(), tree: onto.tree.clone(), members, heads, checks: checks.clone() }
    }
}

/// `members` are ordered by age, and `survey` has their heads.
pub(crate) fn plan(
    survey: &TargetSurvey,
    members: &[Member],
    merges: &Merges,
    ledger: &Ledger<'_>,
) -> std::result::Result<Plan, MissingMerge> {
    let mut planner = Planner {
        survey,
        members,
        merges,
        ledger,
        plan: Plan::default(),
        doubts_target: false,
        broken_checks: BTreeSet::new(),
    };
    let mut mergeable = planner.find_conflicts()?;
    planner.recall_failures();
    mergeable.retain(|at| members[*at].is_tested);
    if mergeable.iter().any(|at| members[*at].own != OwnChecks::None) {
        let sound = planner.judge_each(mergeable)?;
        planner.judge_together(sound)?;
        let Planner { plan, doubts_target, broken_checks, .. } = &mut planner;
        let search = red::search(&survey.history, broken_checks, ledger, *doubts_target);
        plan.red = search.red;
        plan.next = plan.next.take().or(search.next);
    }
    Ok(planner.plan)
}

impl Planner<'_> {
    fn tip(&self) -> &TargetCommit {
        &self.survey.history[0]
    }

    fn merge(&self, set: &[usize]) -> std::result::Result<Merge, MissingMerge> {
        let mut merged = Merge::Clean { commit: self.tip().commit.clone(), tree: self.tip().tree.clone() };
        for at in set {
            let Merge::Clean { commit, .. } = merged else { break };
            let key = (commit, self.members[*at].head.clone());
            merged = self.merges.get(&key).cloned().ok_or(MissingMerge { onto: key.0, head: key.1 })?;
        }
        Ok(merged)
    }

    fn merges_cleanly(&self, set: &[usize]) -> std::result::Result<bool, MissingMerge> {
        Ok(matches!(self.merge(set)?, Merge::Clean { .. }))
    }

    /// Returns the members that have no conflict with the target. Of two that conflict, one does not fit into the merge of all, so only
    /// those are compared with each of the others.
    fn find_conflicts(&mut self) -> std::result::Result<Vec<usize>, MissingMerge> {
        let mut mergeable = Vec::new();
        for at in 0..self.members.len() {
            if self.merges_cleanly(&[at])? {
                mergeable.push(at);
            }
        }
        let mut all = Vec::new();
        for &one in &mergeable {
            all.push(one);
            if self.merges_cleanly(&all)? {
                continue;
            }
            all.pop();
            for &other in mergeable.iter().filter(|other| **other != one) {
                if let Merge::Conflict { mut files } = self.merge(&[one.min(other), one.max(other)])? {
                    let more = files.split_off(files.len().min(FILES_MAX)).len();
                    self.plan.clashes.insert([one, other].into(), ClashCause::Conflict { files, more });
                }
            }
        }
        Ok(mergeable)
    }

    /// Pull requests that have failed together are taken to do so until one of them changes. Finding them again after each move of
    /// the target would cost a bisection.
    fn recall_failures(&mut self) {
        for (at, member) in self.members.iter().enumerate() {
            for clash in member.failed_clashes() {
                if let Some(mut group) = clash.positions(self.members) {
                    group.insert(at);
                    self.plan.clashes.entry(group).or_insert_with(|| clash.cause.clone());
                }
            }
        }
    }

    fn candidate(&self, set: &[usize]) -> Result<Candidate> {
        let Merge::Clean { tree, .. } = self.merge(set).map_err(Open::Merge)? else {
            return Err(Open::CannotTell(CANNOT_MERGE.into()));
        };
        let members = || set.iter().map(|at| &self.members[*at]);
        Ok(Candidate {
            onto: self.tip().clone(),
            members: set.to_vec(),
            heads: members().map(|member| member.head.clone()).collect(),
            checks: members().flat_map(|member| member.checks.iter().cloned()).collect(),
            tree,
        })
    }

    fn known(&self, set: &[usize]) -> Result<Option<Outcome>> {
        // A head that contains the target is the merged tree, and its session has checked that.
        if let [at] = set
            && self.survey.forks.get(&self.members[*at].head) == Some(&self.tip().commit)
        {
            match self.members[*at].own {
                OwnChecks::Passed => return Ok(Some(Outcome::Passed)),
                OwnChecks::Excused => return Ok(Some(Outcome::Excused)),
                OwnChecks::None => {}
            }
        }
        let candidate = self.candidate(set)?;
        if candidate.onto.settings.is_none() && candidate.checks.is_empty() {
            let why = NO_CHECKS.into();
            return Ok(Some(if set.is_empty() { Outcome::Passed } else { Outcome::Unknown { why } }));
        }
        Ok(self.ledger.outcome(&candidate))
    }

    /// Asks for a run, unless a more urgent one is wanted.
    fn want<T>(&mut self, set: &[usize]) -> Result<T> {
        let candidate = self.candidate(set)?;
        self.plan.next.get_or_insert(candidate);
        Err(Open::Check)
    }

    /// The failure that these pull requests bring to the target, if any.
    fn failure(&mut self, set: &[usize]) -> Result<Option<String>> {
        match self.known(set)? {
            None => self.want(set),
            Some(Outcome::Passed) => Ok(None),
            Some(Outcome::Excused) => {
                self.doubts_target = true;
                Ok(None)
            }
            Some(Outcome::Unknown { why }) => Err(Open::CannotTell(why)),
            Some(Outcome::Failed { summary, has_regressions: true }) => Ok(Some(summary)),
            Some(Outcome::Failed { summary, .. }) => match self.known(&[])? {
                None => self.want(&[]),
                Some(Outcome::Passed | Outcome::Excused) => {
                    self.rule_out_broken_checks(set)?;
                    Ok(Some(summary))
                }
                Some(Outcome::Failed { .. }) => Err(Open::CannotTell(TARGET_FAILS.into())),
                Some(Outcome::Unknown { why }) => Err(Open::CannotTell(why)),
            },
        }
    }

    /// A launch's own check may be meant to fail without its change. So the target is at fault only if it fails such a check now, and
    /// has passed it where the task began.
    fn rule_out_broken_checks(&mut self, set: &[usize]) -> Result<()> {
        let (survey, members) = (self.survey, self.members);
        for member in set.iter().map(|at| &members[*at]).filter(|member| !member.checks.is_empty()) {
            let mut older = survey.history.iter().skip(1);
            let Some(fork) = older.find(|older| survey.forks.get(&member.head) == Some(&older.commit)) else {
                continue;
            };
            let checks = BTreeSet::from_iter(member.checks.iter().cloned());
            if self.fails_alone(&survey.history[0], &checks)? && !self.fails_alone(fork, &checks)? {
                self.broken_checks = checks;
                return Err(Open::CannotTell(TARGET_FAILS.into()));
            }
        }
        Ok(())
    }

    /// Whether a commit of the target fails with these further checks.
    fn fails_alone(&mut self, commit: &TargetCommit, checks: &BTreeSet<String>) -> Result<bool> {
        let candidate = Candidate::of_target(commit, checks);
        match self.ledger.outcome(&candidate) {
            Some(Outcome::Unknown { why }) => Err(Open::CannotTell(why)),
            Some(outcome) => Ok(matches!(outcome, Outcome::Failed { .. })),
            None => {
                self.plan.next.get_or_insert(candidate);
                Err(Open::Check)
            }
        }
    }

    /// The least `length` up to `failing` for which `set(length)` fails, given that `set(failing)` does and `set(0)` does not.
    fn bisect(&mut self, mut failing: usize, set: impl Fn(usize) -> Vec<usize>) -> Result<usize> {
        let mut passing = 0;
        for length in 1..failing {
            match self.known(&set(length))? {
                Some(Outcome::Failed { .. }) => {
                    failing = length;
                    break;
                }
                Some(Outcome::Passed | Outcome::Excused) => passing = length,
                _ => {}
            }
        }
        if failing - passing > 1 {
            // Its result is neither a pass nor a failure, so this gives the reason.
            self.failure(&set(passing.midpoint(failing)))?;
        }
        Ok(failing)
    }

    /// The fewest members of a failing set that are found to fail by themselves.
    fn find_culprits(&mut self, set: &[usize]) -> Result<Culprits> {
        let length = self.bisect(set.len(), |length| set[..length].to_vec())?;
        let (earlier, last) = (&set[..length - 1], set[length - 1]);
        let with = |length: usize| [&earlier[..length], &[last]].concat();
        let mut smallest_first = vec![vec![last]];
        if self.failure(&[last])?.is_none() && !earlier.is_empty() {
            let length = self.bisect(earlier.len(), with)?;
            smallest_first = vec![vec![earlier[length - 1], last], with(length)];
        }
        for members in smallest_first {
            if let Some(summary) = self.failure(&members)? {
                let candidate = self.candidate(&members)?;
                let is_confirmed =
                    self.ledger.has_failed_twice(&candidate.heads) || self.ledger.is_given_up(&candidate);
                if !is_confirmed {
                    self.plan.next.get_or_insert(candidate);
                }
                return Ok(Culprits { members, summary, is_confirmed });
            }
        }
        Err(Open::CannotTell(crate::messages::standing::FLAKY.into()))
    }

    /// Returns `None` for a set that passes.
    fn judge(&mut self, set: &[usize]) -> Result<Option<Culprits>> {
        match self.failure(set)? {
            Some(_) => self.find_culprits(set).map(Some),
            None => Ok(None),
        }
    }

    fn blame(&mut self, at: usize, Culprits { summary, is_confirmed, .. }: Culprits) {
        self.plan.conclusions.insert(at, Conclusion::Fails { summary, is_confirmed });
    }

    /// Takes what is known about each member alone, and asks for that about the suspects. Returns the members that may pass.
    fn judge_each(&mut self, members: Vec<usize>) -> std::result::Result<Vec<usize>, MissingMerge> {
        let mut sound = Vec::new();
        for at in members {
            let is_known = matches!(self.known(&[at]), Ok(Some(_)));
            if !is_known && !self.members[at].is_suspect(self.members) {
                sound.push(at);
                continue;
            }
            match self.judge(&[at]) {
                Ok(None) => {
                    self.plan.conclusions.insert(at, Conclusion::Passes { with: Vec::new() });
                    sound.push(at);
                }
                Ok(Some(culprit)) => self.blame(at, culprit),
                Err(Open::CannotTell(why)) => {
                    self.plan.conclusions.insert(at, Conclusion::Unknown { why });
                }
                Err(Open::Check) => {}
                Err(Open::Merge(missing)) => return Err(missing),
            }
        }
        Ok(sound)
    }

    /// As many as fit together, taken in this order.
    fn largest_set(
        &self,
        order: impl Iterator<Item = usize>,
    ) -> std::result::Result<Vec<usize>, MissingMerge> {
        let mut set = Vec::new();
        for at in order {
            if set.contains(&at) {
                continue;
            }
            set.push(at);
            let is_within = |group: &BTreeSet<usize>| group.iter().all(|member| set.contains(member));
            if set.len() > SET_MAX || self.plan.clashes.keys().any(is_within) || !self.merges_cleanly(&set)? {
                set.pop();
            }
        }
        Ok(set)
    }

    fn judge_together(&mut self, mut sound: Vec<usize>) -> std::result::Result<(), MissingMerge> {
        let mut left = sound.clone();
        let mut pairs = self.untried_pairs(&sound);
        loop {
            pairs.retain(|pair| {
                pair.iter().all(|at| sound.contains(at))
                    && !self.plan.clashes.contains_key(&BTreeSet::from(*pair))
            });
            let mut leading = left.clone();
            if left.is_empty() && self.plan.next.is_none() {
                leading.extend(pairs.iter().flatten());
            }
            if leading.is_empty() {
                return Ok(());
            }
            let set = self.largest_set(leading.iter().chain(&sound).copied())?;
            match self.judge(&set) {
                Ok(Some(culprit)) if let [at] = culprit.members[..] => {
                    self.blame(at, culprit);
                    sound.retain(|other| *other != at);
                    left.retain(|other| *other != at);
                    continue;
                }
                Ok(Some(Culprits { members, summary, is_confirmed: true })) => {
                    let cause = ClashCause::Failure { commit: self.tip().commit.clone(), summary };
                    self.plan.clashes.insert(members.into_iter().collect(), cause);
                    continue;
                }
                Ok(None) => {
                    for &at in set.iter().filter(|at| left.contains(at)) {
                        let others = set.iter().filter(|other| **other != at);
                        let with = BTreeSet::from_iter(others.map(|other| self.members[*other].number));
                        self.plan
                            .conclusions
                            .insert(at, Conclusion::Passes { with: with.into_iter().collect() });
                    }
                }
                Err(Open::CannotTell(why)) => {
                    for &at in set.iter().filter(|at| left.contains(at)) {
                        let unknown = Conclusion::Unknown { why: why.clone() };
                        if let Conclusion::Passes { .. } = self.plan.conclusions.entry(at).or_insert(unknown)
                        {
                            self.plan.untried.insert(at, why.clone());
                        }
                    }
                }
                Ok(Some(_)) | Err(Open::Check) => {}
                Err(Open::Merge(missing)) => return Err(missing),
            }
            if left.is_empty() {
                // Even if it has not fitted into the set that it led.
                pairs.pop_first();
            }
            left.retain(|at| !set.contains(at));
            pairs.retain(|pair| !pair.iter().all(|at| set.contains(at)));
        }
    }

    /// The pairs whose heads have never passed together, on any commit of the target.
    fn untried_pairs(&self, members: &[usize]) -> BTreeSet<[usize; 2]> {
        let heads = Vec::from_iter(self.members.iter().map(|member| &member.head));
        let passed = self.ledger.passed_sets(&heads);
        let mut pairs = BTreeSet::new();
        for (before, &later) in members.iter().enumerate() {
            for &earlier in &members[..before] {
                if !passed.iter().any(|set| set.contains(&earlier) && set.contains(&later)) {
                    pairs.insert([earlier, later]);
                }
            }
        }
        pairs
    }
}

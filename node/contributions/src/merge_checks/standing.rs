//! What is shown about one pull request on its target, and what follows from that for its contribution.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::TargetSurvey;
use stratavore_model::forge::{ContributionRecord, ContributionState};
use stratavore_model::session::checks::CheckStatus;
use uuid::Uuid;

use super::Plan;
use crate::contribution::{Cause, Contribution, Head, Notes};
use crate::facts::Session;
use crate::messages::{for_model, standing};
use crate::readiness::PushedChecks;

/// How a pull request's head fares on its target, and with the other open pull requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The target's newest commit.
    pub tip: String,
    /// `None` if no checks have run on the head.
    pub finding: Option<Finding>,
    /// Why there is no result together with the other pull requests, although it passes alone.
    pub untried: Option<String>,
    pub clashes: Vec<Clash>,
    pub red: Option<RedTarget>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The commit of the target for which it holds.
    pub commit: String,
    /// That is the newest, and the pull requests that it names are as they were.
    pub is_current: bool,
    pub conclusion: Conclusion,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Conclusion {
    /// With exactly these other pull requests merged too. That proves nothing about a part of them.
    Passes {
        with: Vec<u64>,
    },
    /// By itself, where the target does not.
    Fails {
        summary: String,
        is_confirmed: bool,
    },
    Unknown {
        why: String,
    },
}

/// Other pull requests that cannot all be merged beside this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clash {
    pub partners: Vec<Partner>,
    pub cause: ClashCause,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partner {
    pub number: u64,
    pub head: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClashCause {
    Conflict {
        files: Vec<String>,
        more: usize,
    },
    /// The checks have failed on this commit of the target.
    Failure {
        commit: String,
        summary: String,
    },
}

/// A target whose newest commit fails its own checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedTarget {
    /// The oldest commit that is known to fail.
    pub since: String,
    /// The commit before it passes.
    pub is_first: bool,
    /// No older commit will be checked.
    pub is_searched: bool,
    pub summary: String,
}

/// What a session's own checks say about its head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnChecks {
    Passed,
    Excused,
    /// It has none, or they have not passed.
    None,
}

/// An open pull request of the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) session: Option<Uuid>,
    pub(crate) head: String,
    pub(super) number: u64,
    /// Otherwise it is only searched for conflicts.
    pub(crate) is_tested: bool,
    pub(super) own: OwnChecks,
    pub(super) checks: Vec<String>,
    earlier: Standing,
}

impl Conclusion {
    /// The word in the API.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Passes { .. } => "passed",
            Self::Fails { .. } => "failed",
            Self::Unknown { .. } => "unknown",
        }
    }
}

impl Standing {
    #[must_use]
    pub fn of_row(row: &ContributionRecord) -> Option<Self> {
        if !row.status.state.is_open() || row.status.number == 0 {
            return None;
        }
        Some(*Notes::from_json(&row.notes, row.status.issue).ok()?.head.standing?)
    }

    fn conclusion(&self) -> Option<&Conclusion> {
        self.finding.as_ref().map(|finding| &finding.conclusion)
    }

    fn is_confirmed_failure(&self) -> bool {
        matches!(self.conclusion(), Some(Conclusion::Fails { is_confirmed: true, .. }))
    }
}

impl Clash {
    /// Those of its partners, if each is still open with the same head.
    pub(super) fn positions(&self, members: &[Member]) -> Option<BTreeSet<usize>> {
        let position = |partner: &Partner| {
            members.iter().position(|member| member.number == partner.number && member.head == partner.head)
        };
        self.partners.iter().map(position).collect()
    }
}

impl Head {
    pub(crate) fn fails_on_target(&self) -> bool {
        matches!(self.standing.as_deref().and_then(Standing::conclusion), Some(Conclusion::Fails { .. }))
    }

    /// Whether the session has to merge the target, and repair what that breaks.
    pub(crate) fn needs_target(&self) -> bool {
        self.conflicts || self.fails_on_target()
    }
}

impl Member {
    pub(crate) fn of(contribution: &Contribution, session: Option<&Session>) -> Self {
        let Notes { head, pushed_checks, .. } = &contribution.notes;
        let own = match pushed_checks.filter(|_| !contribution.has_unchecked_head()) {
            Some(PushedChecks::Status(CheckStatus::Passed)) => OwnChecks::Passed,
            Some(PushedChecks::Status(CheckStatus::FailsOnBase)) => OwnChecks::Excused,
            _ => OwnChecks::None,
        };
        let is_being_repaired =
            head.fails_on_target() && contribution.status.state == ContributionState::Working;
        Self {
            id: contribution.id.clone(),
            session: contribution.session.filter(|_| session.is_some()),
            head: head.commit.clone(),
            number: contribution.status.number,
            is_tested: (own != OwnChecks::None || pushed_checks.is_none())
                && !head.ci.has_failed()
                && !is_being_repaired,
            own,
            checks: session.map(|session| session.own_checks.clone()).unwrap_or_default(),
            earlier: head.standing.as_deref().cloned().unwrap_or_default(),
        }
    }

    pub(super) fn failed_clashes(&self) -> impl Iterator<Item = &Clash> {
        self.earlier.clashes.iter().filter(|clash| matches!(clash.cause, ClashCause::Failure { .. }))
    }

    /// Whether it has failed before, alone or with a pull request that may have been merged since.
    pub(super) fn is_suspect(&self, members: &[Self]) -> bool {
        matches!(self.earlier.conclusion(), Some(Conclusion::Fails { .. }))
            || self.failed_clashes().any(|clash| clash.positions(members).is_none())
    }
}

impl Plan {
    /// That of the member at this position.
    pub(crate) fn standing(&self, at: usize, members: &[Member], survey: &TargetSurvey) -> Standing {
        let (member, tip) = (&members[at], &survey.history[0].commit);
        // What cannot be told does not outweigh a failure.
        let is_news = |conclusion: &&Conclusion| {
            !matches!(conclusion, Conclusion::Unknown { .. }) || !member.earlier.is_confirmed_failure()
        };
        let current = self.conclusions.get(&at).filter(is_news).cloned();
        let mut clashes = Vec::new();
        if current.is_none() {
            clashes
                .extend(member.failed_clashes().filter(|clash| clash.positions(members).is_none()).cloned());
        }
        for (group, cause) in self.clashes.iter().filter(|(group, _)| group.contains(&at)) {
            let partner = |other: &usize| Partner {
                number: members[*other].number,
                head: members[*other].head.clone(),
            };
            let partners = group.iter().filter(|other| **other != at).map(partner).collect();
            clashes.push(Clash { partners, cause: cause.clone() });
        }
        let fork = survey.forks.get(&member.head).filter(|_| member.own != OwnChecks::None);
        let finding = match (current, member.earlier.finding.clone()) {
            (Some(conclusion), _) => Some(Finding { commit: tip.clone(), is_current: true, conclusion }),
            (None, Some(earlier)) => {
                let names_others =
                    matches!(&earlier.conclusion, Conclusion::Passes { with } if !with.is_empty());
                Some(Finding { is_current: earlier.commit == *tip && !names_others, ..earlier })
            }
            (None, None) => fork.map(|fork| Finding {
                commit: fork.clone(),
                is_current: fork == tip,
                conclusion: Conclusion::Passes { with: Vec::new() },
            }),
        };
        Standing {
            tip: tip.clone(),
            finding,
            untried: self.untried.get(&at).cloned(),
            clashes,
            red: self.red.clone(),
        }
    }
}

impl Contribution {
    #[must_use]
    pub fn standing(&self) -> Option<&Standing> {
        self.notes.head.standing.as_deref().filter(|_| self.is_open() && !self.is_stacked())
    }

    /// Whether it is compared with its target. Somebody's own branch is theirs to keep green.
    pub(crate) fn is_compared_with_target(&self) -> bool {
        self.is_open()
            && self.status.number > 0
            && !self.notes.head.commit.is_empty()
            && !self.notes.is_about_pull_request
            && !self.is_stacked()
    }

    /// Wakes the session if the pull request fails by itself. A clash wakes nobody, since the partner may never be merged.
    pub(crate) fn take_standing(&mut self, commit: &str, standing: &Standing) {
        if commit != self.notes.head.commit || !self.is_open() || self.is_stacked() {
            return;
        }
        let head = &mut self.notes.head;
        let has_failed = head.fails_on_target();
        head.standing = Some(Box::new(standing.clone()));
        if standing.is_confirmed_failure() && !head.is_repair_asked && !head.conflicts {
            head.is_repair_asked = true;
            self.queue_notice(Cause::Conflict, for_model::fails_on_target(&self.status.base));
        } else if has_failed && !head.needs_target() {
            head.is_repair_asked = false;
            self.forget(&Cause::Conflict);
        }
    }

    pub(crate) fn say_target_is_red(&mut self, red: &RedTarget) {
        self.notes.told_red = Some(red.since.clone());
        let text = standing::red_comment(&self.status.base, red);
        self.say(self.pull_request(), format!("red-{}", red.since), text);
    }
}

//! Decides whether the session's checks let a pull request be ready (rule G9).

use serde::{Deserialize, Serialize};
use stratavore_model::forge::{CiSummary, ContributionState};
use stratavore_model::session::change::CheckStatus;

use crate::contribution::{Contribution, ObstacleKind};
use crate::facts::{Activity, Session, Setting, Turn};
use crate::messages::{self, for_forge};
use crate::revision::Revision;

/// How often in a row a session is run for its checks before its files are published without them.
const CHECK_RUNS_MAX: u32 = 2;

/// What the checks say about the commit that was pushed last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PushedChecks {
    Status(#[serde(with = "as_word")] CheckStatus),
    /// They have failed, and a person has accepted that.
    Accepted,
    /// They have not run, and no host with the session's isolation is ready to run them.
    NoHost,
}

impl PushedChecks {
    pub(crate) const FAILED: Self = Self::Status(CheckStatus::Failed);
    pub(crate) const RUNNING: Self = Self::Status(CheckStatus::Running);
    pub(crate) const MISSING: Self = Self::Status(CheckStatus::Missing);

    /// `None` if the session has no checks. `has_checks` counts only where its host does not say.
    pub(crate) fn of(session: &Session, has_checks: bool) -> Option<Self> {
        if session.has_failed_checks() {
            return Some(if session.is_accepted { Self::Accepted } else { Self::FAILED });
        }
        match session.check_status {
            CheckStatus::NotNeeded => None,
            CheckStatus::Unknown if !has_checks => None,
            status @ (CheckStatus::Passed | CheckStatus::FailsOnBase | CheckStatus::Failed) => {
                Some(Self::Status(status))
            }
            CheckStatus::Running | CheckStatus::Fixing if session.is_live => Some(Self::RUNNING),
            _ if session.can_be_checked => Some(Self::MISSING),
            _ => Some(Self::NoHost),
        }
    }

    pub(crate) const fn allow_ready(self) -> bool {
        matches!(self, Self::Accepted | Self::Status(CheckStatus::Passed | CheckStatus::FailsOnBase))
    }
}

mod as_word {
    use serde::{Deserialize, Deserializer, Serializer};
    use stratavore_model::session::change::CheckStatus;

    pub(super) fn serialize<S: Serializer>(status: &CheckStatus, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(status.as_str())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CheckStatus, D::Error> {
        String::deserialize(deserializer).map(|word| CheckStatus::parse(&word))
    }
}

impl Session {
    /// Whether its host runs the checks beside a live program.
    pub(crate) fn is_checking(&self) -> bool {
        self.is_live && self.check_status == CheckStatus::Running
    }
}

impl Contribution {
    /// Whether the push waits for the checks beside a live program. Files that never stop changing are pushed in the end, as a draft.
    pub(crate) fn awaits_checks(&self, session: &Session) -> bool {
        session.is_checking() && self.notes.attempts < CHECK_RUNS_MAX
    }

    /// Whether the session must run its checks before its files are published.
    pub(crate) fn needs_check_run(&self, session: &Session, turn: &Turn) -> bool {
        !session.is_live
            && self.notes.attempts < CHECK_RUNS_MAX
            && (self.has_unchecked_commit(session)
                || PushedChecks::of(session, turn.has_checks) == Some(PushedChecks::MISSING))
    }

    /// Takes the result of checks that have ended after the push.
    pub(crate) fn follow_checks(&mut self, session: &Session) {
        if !session.is_live || matches!(session.activity, Activity::Idle { .. }) {
            self.follow_warnings(session);
        }
        if self.notes.pushed_checks == Some(PushedChecks::RUNNING) && !session.is_live {
            self.notes.pushed_checks = Some(PushedChecks::MISSING);
        }
        let is_open = matches!(self.notes.pushed_checks, Some(PushedChecks::RUNNING | PushedChecks::MISSING));
        if !is_open || !session.is_live || !self.has_examined(session) {
            return;
        }
        let checked = PushedChecks::of(session, true);
        if checked == self.notes.pushed_checks {
            return;
        }
        if checked == Some(PushedChecks::RUNNING) || session.activity == Activity::Running {
            // A terminal's files are looked at only on request.
            self.notes.pushed_checks = checked;
            self.notes.report.checks = for_forge::checks(session);
        } else if matches!(session.activity, Activity::Idle { .. }) {
            self.notes.examined = Revision::default();
        }
    }

    /// Whether its work is pushed, and the next write opens its pull request.
    pub(crate) fn is_about_to_open(&self, setting: &Setting) -> bool {
        let is_refused =
            self.notes.obstacle.as_ref().is_some_and(|obstacle| obstacle.kind == ObstacleKind::Refusal);
        self.status.number == 0
            && self.is_open()
            && !is_refused
            && !self.is_stopped()
            && for_forge::description(self, setting).is_some()
    }

    /// Whether somebody else's commit is on top of the one that was checked.
    pub(crate) fn has_unchecked_head(&self) -> bool {
        self.notes.pushed_checks.is_some() && self.notes.head.commit != self.status.pushed
    }

    /// Has the session take up a commit that somebody else has pushed, and check it if it has checks, once for each. Whatever was
    /// wrong with its own last commit, that one may have mended.
    pub(crate) fn check_foreign_head(&mut self, session: &Session) {
        let head = &self.notes.head;
        let is_due = (self.has_unchecked_head() || self.has_unassessed_head() || (session.has_model && !self.status.pushed.is_empty()))
            && head.commit != self.status.pushed
            && !head.is_check_asked
            // A forge can show a push before its result is recorded, or the head before it afterwards.
            && !self.notes.own_commits.contains(&head.commit)
            && !head.commit.is_empty()
            && self.is_open()
            && !self.is_stopped()
            && self.has_examined(session)
            && session.activity == Activity::Done
            && self.notes.answering.is_none();
        if !is_due {
            return;
        }
        self.notes
            .obstacle
            .take_if(|obstacle| matches!(obstacle.kind, ObstacleKind::Unfinished | ObstacleKind::Head));
        if self.notes.obstacle.is_none() {
            self.notes.head.is_check_asked = true;
            // A run for a waiting message takes the commit along.
            self.notes.needs_run |= self.notes.waiting.is_empty();
        }
    }

    /// The state and its reason, if the checks keep the pull request from being ready.
    pub(crate) fn held_by_checks(&self) -> Option<(ContributionState, String)> {
        let name = &self.notes.report.session;
        let reason = match self.notes.pushed_checks? {
            _ if self.has_unchecked_head() => {
                format!("its checks have not run on the newest commit; `stratavore pr {name}` runs them")
            }
            checks if checks.allow_ready() => return None,
            PushedChecks::RUNNING => return Some((ContributionState::Working, messages::CHECKS_RUN.into())),
            PushedChecks::FAILED => messages::CHECKS_FAIL.into(),
            PushedChecks::Status(_) | PushedChecks::Accepted => {
                format!("its checks have not run on these files; `stratavore pr {name}` tries again")
            }
            PushedChecks::NoHost => format!(
                "its checks have not run on these files, and no host can run them; check `stratavore hosts`, then run `stratavore pr {name}`"
            ),
        };
        Some((ContributionState::Draft, reason))
    }

    /// Whether the cluster must take back its word that the pull request is ready. It leaves a person's own commit to them.
    pub(crate) fn must_be_draft(&self) -> bool {
        let ci = &self.notes.head.ci;
        // No code can mend it, but it blocks the merge too.
        let is_refused = self.status.ci == CiSummary::Failed && ci.alert.is_some() && ci.lift.is_none();
        let is_unfit = self.notes.pushed_checks.is_some_and(|checks| !checks.allow_ready())
            || self.notes.head.fails_on_target()
            || !self.has_sound_footing()
            || self.notes.upkeep.blocks_merge()
            || ((ci.has_failed() || is_refused) && !self.notes.outbox.drafts.miss_ci && !self.is_stopped());
        is_unfit && self.is_open() && self.notes.outbox.is_marked_ready && !self.has_unchecked_head()
    }
}

//! Decides whether the session's checks let a pull request be ready (rule G9).

use serde::{Deserialize, Serialize};
use stratavore_model::forge::ContributionState;
use stratavore_model::session::change::CheckStatus;

use crate::contribution::Contribution;
use crate::facts::{Activity, Session, Turn};
use crate::messages::{self, for_forge};

/// How often in a row a session is run for its checks before its files are published without them.
const CHECK_RUNS_MAX: u32 = 2;

/// What the checks say about the commit that was pushed last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Checked {
    /// They have passed or are excused, or a person has accepted their failure.
    Done,
    Failed,
    Running,
    NotRun,
    /// No host with the session's isolation is ready to run them.
    NoHost,
}

impl Checked {
    /// `None` if the session has no checks. `has_checks` counts only where its host does not say.
    pub(crate) fn of(session: &Session, has_checks: bool) -> Option<Self> {
        Some(match session.check_status {
            _ if session.has_failed_checks() => {
                if session.is_accepted {
                    Self::Done
                } else {
                    Self::Failed
                }
            }
            CheckStatus::NotNeeded => return None,
            CheckStatus::Unknown if !has_checks => return None,
            CheckStatus::Passed | CheckStatus::FailsOnBase => Self::Done,
            CheckStatus::Failed => Self::Failed,
            CheckStatus::Running | CheckStatus::Fixing if session.is_live => Self::Running,
            _ if session.can_be_checked => Self::NotRun,
            _ => Self::NoHost,
        })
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
            && Checked::of(session, turn.has_checks) == Some(Checked::NotRun)
    }

    /// Takes the result of checks that have ended after the push.
    pub(crate) fn follow_checks(&mut self, session: &Session) {
        if !session.is_live || matches!(session.activity, Activity::Idle { .. }) {
            self.notes.report.warnings.clone_from(&session.warnings);
        }
        if self.notes.checked == Some(Checked::Running) && !session.is_live {
            self.notes.checked = Some(Checked::NotRun);
        }
        let is_open = matches!(self.notes.checked, Some(Checked::Running | Checked::NotRun));
        if !is_open || !session.is_live || self.notes.examined != session.stage() {
            return;
        }
        let checked = Checked::of(session, true);
        if checked == self.notes.checked {
            return;
        }
        if checked == Some(Checked::Running) || session.activity == Activity::Running {
            // A terminal's files are looked at only on request.
            self.notes.checked = checked;
            self.notes.report.checks = for_forge::checks(session);
        } else if matches!(session.activity, Activity::Idle { .. }) {
            self.notes.examined.clear();
        }
    }

    /// Whether somebody else's commit is on top of the one that was checked.
    pub(crate) fn has_unchecked_head(&self) -> bool {
        self.notes.checked.is_some() && self.notes.head.commit != self.status.pushed
    }

    /// The state and its reason, if the checks keep the pull request from being ready.
    pub(crate) fn held_by_checks(&self) -> Option<(ContributionState, String)> {
        let name = &self.notes.report.session;
        let reason = match self.notes.checked? {
            _ if self.has_unchecked_head() => {
                format!("its checks have not run on the newest commit; `stratavore pr {name}` runs them")
            }
            Checked::Done => return None,
            Checked::Running => return Some((ContributionState::Working, messages::CHECKS_RUN.into())),
            Checked::Failed => messages::CHECKS_FAIL.into(),
            Checked::NotRun => {
                format!("its checks have not run on these files; `stratavore pr {name}` tries again")
            }
            Checked::NoHost => format!(
                "its checks have not run on these files, and no host can run them; check `stratavore hosts`, then run `stratavore pr {name}`"
            ),
        };
        Some((ContributionState::Draft, reason))
    }

    /// Whether the cluster must take back its word that the pull request is ready. It leaves a person's own commit to them.
    pub(crate) fn must_be_draft(&self) -> bool {
        let is_unfit = self.notes.checked.is_some_and(|checked| checked != Checked::Done);
        is_unfit && self.is_open() && self.notes.outbox.is_marked_ready && !self.has_unchecked_head()
    }
}

//! Makes the files of a resting session fit to be pushed without running it (rule G2). Its host commits them and merges people's
//! commits, and a check run checks the result. The session runs only if that leaves work for the model, or cannot be done.

use serde::{Deserialize, Serialize};
use stratavore_model::session::change::CheckStatus;

use crate::contribution::Contribution;
use crate::facts::{Activity, Session};
use crate::revision::Revision;

/// How far that has got. It is tried once for each piece of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RestingCommit {
    Due,
    Made,
    /// Its check run was ordered.
    Checking,
    LeftToSession,
}

impl Session {
    fn has_checks(&self) -> bool {
        !matches!(self.check_status, CheckStatus::NotNeeded | CheckStatus::Unknown)
    }

    fn has_unaccepted_failure(&self) -> bool {
        self.has_failed_checks() && !self.is_accepted
    }
}

impl Contribution {
    /// Whether the files need only git. Failed checks and a refused rewrite are the session's to deal with.
    pub(crate) fn may_commit_at_rest(&self, session: &Session) -> bool {
        // The run that moves it to the tip of its base also takes the checks from there.
        let follows_base = self.status.pushed.is_empty() && self.origin().is_some();
        session.can_be_committed_at_rest
            && session.activity == Activity::Done
            && !session.has_unaccepted_failure()
            && !follows_base
            && !self.lacks_guard(session)
            && self.notes.refused_rewrite.is_none()
    }

    /// Takes the place of the run that is due, if it can. The next examination then asks the host.
    pub(crate) fn begin_resting_commit(&mut self, session: &Session) -> bool {
        if self.notes.only_checks || self.notes.resting_commit.is_some() || !self.may_commit_at_rest(session)
        {
            return false;
        }
        self.notes.needs_run = false;
        self.notes.resting_commit = Some(RestingCommit::Due);
        self.notes.examined = Revision::default();
        true
    }

    /// Whether the host's commit has yet to be checked. Earlier evidence is not for that commit, even if the files are the same.
    pub(crate) fn has_unchecked_commit(&self, session: &Session) -> bool {
        self.notes.resting_commit == Some(RestingCommit::Made)
            && session.has_checks()
            && !session.has_failed_checks()
    }

    /// Whether the session has to run after all: no check run can judge the host's commit, or one has found a failure to repair.
    pub(crate) fn needs_run_after_commit(&self, session: &Session) -> bool {
        let can_repair = session.has_model && !session.is_any_budget_spent;
        match self.notes.resting_commit {
            _ if session.is_live => false,
            Some(RestingCommit::Made) => session.has_checks() && !session.can_be_committed_at_rest,
            Some(RestingCommit::Checking) => {
                session.lacks_verdict
                    || (can_repair && session.check_run.is_some() && session.has_unaccepted_failure())
            }
            _ => false,
        }
    }
}

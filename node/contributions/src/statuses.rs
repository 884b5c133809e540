//! The cluster's own commit statuses, and the commit for which evidence is shown (rule G8).

use serde::{Deserialize, Serialize};
use stratavore_forge::{Kind, StatusState, Update};
use stratavore_model::forge::ContributionState;
use stratavore_model::session::checks;

use crate::contribution::Contribution;
use crate::facts::{Session, Setting};
use crate::marker::digest;
use crate::messages::assessment;

pub(crate) const APPROVAL_STATUS: &str = "stratavore/approval";
pub(crate) const EVIDENCE_STATUS: &str = "stratavore/evidence";
/// They are no jobs of CI.
pub(crate) const OWN_STATUSES: [&str; 2] = [APPROVAL_STATUS, EVIDENCE_STATUS];

/// What is shown of a run's assessment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Assessed {
    /// As the forge has it. `None` if what was published last is not what was assessed.
    commit: Option<String>,
    pub(crate) markdown: String,
    /// With its summary. `None` if there are no checks to try.
    status: Option<(StatusState, String)>,
}

pub(crate) fn approval_status(commit: &str, state: StatusState, summary: &str) -> Update {
    Update::Status { commit: commit.into(), name: APPROVAL_STATUS.into(), state, summary: summary.into() }
}

impl Session {
    /// Its checks have failed, inside the session or in a fresh sandbox.
    pub(crate) fn has_failed_checks(&self) -> bool {
        let evidence = self.assessment.as_ref().and_then(|assessment| assessment.evidence.as_ref());
        self.checks.as_ref().is_some_and(|report| report.state() == checks::CheckStatus::Failed)
            || evidence.is_some_and(|evidence| evidence.change.holds == Some(false))
    }
}

impl Assessed {
    /// The session's commit `source` is on the forge as `pushed`, which differs if it was signed.
    pub(crate) fn of(session: &Session, pushed: &str, source: &str) -> Option<Self> {
        // Without checks or a reviewer, "No checks were run" says all, for every commit.
        let found = session
            .assessment
            .as_ref()
            .filter(|found| session.checks.is_some() || found.opinion.is_some())?;
        let mut conclusions =
            found.evidence.iter().flat_map(|all| [&all.change, &all.new_tests, &all.old_tests]);
        let says_nothing = conclusions.all(|one| one.holds.is_none())
            && found.opinion.iter().all(|opinion| opinion.problem.is_some());
        let is_current =
            found.commit.as_deref().map_or(says_nothing, |commit| [pushed, source].contains(&commit));
        let status = found.evidence.as_ref().filter(|_| session.checks.is_some()).map(|evidence| {
            match evidence.change.holds {
                Some(true) => (StatusState::Success, assessment::summary(evidence)),
                Some(false) => (StatusState::Failure, assessment::summary(evidence)),
                None if session.has_failed_checks() => (StatusState::Failure, "The checks fail".into()),
                None => (StatusState::Pending, assessment::summary(evidence)),
            }
        });
        Some(Self {
            commit: is_current.then(|| pushed.into()),
            markdown: assessment::section(found, pushed),
            status,
        })
    }

    pub(crate) fn is_for(&self, commit: &str) -> bool {
        self.commit.as_deref() == Some(commit)
    }

    pub(crate) fn status_for(&self, commit: &str) -> Option<Update> {
        let known = self.status.clone()?;
        let (state, summary) = if self.is_for(commit) {
            known
        } else {
            (StatusState::Pending, "There is no evidence for this commit yet".into())
        };
        Some(Update::Status { commit: commit.into(), name: EVIDENCE_STATUS.into(), state, summary })
    }
}

impl Contribution {
    /// Call it when the session's files have been published.
    pub(crate) fn take_assessment(&mut self, session: &Session) {
        let pushed = &self.status.pushed;
        let new = Assessed::of(session, pushed, self.pushed_from().unwrap_or(pushed));
        // A chat is not assessed. A task without an assessment is of a project that no longer asks for one.
        if new.is_some() || session.is_run_checked {
            if new.is_none() && self.notes.report.assessed.is_some() {
                self.say(
                    self.pull_request(),
                    format!("unassessed-{}", self.status.pushed),
                    assessment::ENDED.into(),
                );
            }
            self.notes.report.assessed = new;
        }
    }

    /// For a pull request whose description does not show it.
    pub(crate) fn say_assessment(&mut self) {
        let report = &mut self.notes.report;
        let Some(assessed) =
            report.assessed.as_ref().filter(|assessed| assessed.is_for(&self.notes.head.commit))
        else {
            return;
        };
        let text = assessed.markdown.clone();
        let key = format!("assessment-{}", digest(&format!("{} {text}", self.notes.head.commit)));
        if report.assessment_comment.replace(key.clone()).as_ref() != Some(&key) {
            self.say(self.pull_request(), key, text);
        }
    }

    pub(crate) fn has_unassessed_head(&self) -> bool {
        self.notes.report.assessed.as_ref().is_some_and(|assessed| !assessed.is_for(&self.notes.head.commit))
    }

    /// The poll can see a push before its result is recorded, and a run tries what people have pushed.
    pub(crate) fn awaits_assessment(&self) -> bool {
        self.has_unassessed_head() && self.status.state == ContributionState::Working
    }

    /// Whether a further run could give the head a result that it lacks.
    pub(crate) fn lacks_evidence(&self) -> bool {
        let status = self.notes.report.assessed.as_ref().and_then(|assessed| assessed.status.as_ref());
        self.has_unassessed_head() || status.is_some_and(|(state, _)| *state == StatusState::Pending)
    }

    /// Those that the head should have.
    pub(crate) fn statuses(&self, setting: &Setting) -> Vec<Update> {
        let commit = &self.notes.head.commit;
        if !self.is_open() || self.status.number == 0 || commit.is_empty() {
            return Vec::new();
        }
        // There a status must join the commit's pipeline, which is made in the background.
        if Kind::parse(&setting.forge.login.kind) == Some(Kind::GitLab) && !self.notes.head.ci.takes_statuses
        {
            return Vec::new();
        }
        let approval = setting.forge.rules.wants_second_approval.then(|| {
            let (state, verb) = if self.notes.approved_commits.contains(commit) {
                (StatusState::Success, "Has")
            } else {
                (StatusState::Pending, "Needs")
            };
            approval_status(
                commit,
                state,
                &format!("{verb} the approval of a writer other than the requester"),
            )
        });
        let mut evidence =
            self.notes.report.assessed.as_ref().and_then(|assessed| assessed.status_for(commit));
        if self.awaits_assessment()
            && let Some(Update::Status { summary, .. }) = &mut evidence
        {
            *summary = "The session is still working".into();
        }
        evidence.into_iter().chain(approval).collect()
    }
}

//! Identifies the work that a session has to publish, so that each piece of work is looked at once (rule G2).

use serde::{Deserialize, Serialize};

use crate::facts::{Facts, Session};

/// A session's work at one moment. The default stands for no work: there is no session, or none of its files were looked at.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revision {
    pub(crate) run: Option<RunProgress>,
    pub(crate) decision: Option<Decision>,
    /// `None` while the run lasts, if its host does not say, and in notes that release 0.6.0 has written.
    pub(crate) files: Option<Files>,
    /// The runner of the last check run on those files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) check_run: Option<String>,
}

/// How far a session's last run has got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunProgress {
    pub(crate) runner: Option<String>,
    pub(crate) turns: u32,
    pub(crate) is_live: bool,
}

/// What a person has decided, or has to decide, about a run that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Decision {
    Accepted,
    /// With the plan's id.
    AwaitsApproval(String),
}

/// A session's newest stored files, and the commit that they are compared with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Files {
    pub tree: String,
    pub base: Option<String>,
}

impl Revision {
    /// Whether both need the same publishing. Edits outside a run, as by `exec` or `rewind`, are a person's own. They become new work
    /// only when that person accepts them.
    pub(crate) fn is_same_work(&self, other: &Self) -> bool {
        let are_other_files_accepted = self.decision == Some(Decision::Accepted)
            && self.files.as_ref().zip(other.files.as_ref()).is_some_and(|(own, others)| own != others);
        // A verdict that comes later must reach the pull request.
        let has_other_check_run = self.files == other.files && self.check_run != other.check_run;
        self.run == other.run
            && self.decision == other.decision
            && !are_other_files_accepted
            && !has_other_check_run
    }

    /// Whether it has work or edits that `examined` lacks.
    pub(crate) fn has_more_than(&self, examined: &Self) -> bool {
        let is_edited =
            self.files.as_ref().zip(examined.files.as_ref()).is_some_and(|(own, old)| own.tree != old.tree);
        is_edited || !self.is_same_work(examined)
    }
}

impl Session {
    pub(crate) fn revision(&self) -> Revision {
        let runner = self.runner.map(|id| id.as_str().to_owned());
        let run = Some(RunProgress { runner, turns: self.turns, is_live: self.is_live });
        if self.is_live {
            return Revision { run, ..Revision::default() };
        }
        let decision = if self.is_accepted {
            Some(Decision::Accepted)
        } else {
            self.plan.clone().map(Decision::AwaitsApproval)
        };
        let check_run = self.check_run.map(|id| id.as_str().to_owned());
        Revision { run, decision, files: self.files.clone(), check_run }
    }
}

impl Facts {
    pub(crate) fn revision(&self) -> Revision {
        self.session.as_ref().map(Session::revision).unwrap_or_default()
    }
}

//! How a session's mode and a task's result are stored.

use stratavore_model::inbox::concern::Concern;
use stratavore_model::session::assessment::{Assessment, Conclusion, Evidence, Opinion};
use stratavore_model::session::change::{Change, ChangeAction, KeptAcceptance, Warning};
use stratavore_model::session::check_run::{CheckRun, CheckRunSpec, MergeOrder, Revision, Verdict};
use stratavore_model::session::plan::Plan;
use stratavore_model::session::report::TaskReport;
use stratavore_model::session::result::{Acceptance, KeptStop, Outcome, TaskResult};
use stratavore_model::session::run::{AgentNeed, BusyHost, Conversation, LimitOrder};
use stratavore_model::session::task::Kind;
use stratavore_model::session::{Hold, LimitSource, Mode, SandboxKind};
use stratavore_proto::raft as pb;
use stratavore_proto::raft::change_action::Action;

use super::RecordError;
use super::fields::{Field, Stored, Widened, message, scalar};

scalar!(Mode as String: |mode: &Self| mode.as_str().to_owned(), |word: String| {
    Self::parse(&word).ok_or(RecordError::Unknown("mode of a session"))
});
scalar!(Outcome as String: |outcome: &Self| outcome.as_str().to_owned(), |word: String| {
    Self::ALL.into_iter().find(|outcome| outcome.as_str() == word).ok_or(RecordError::Unknown("outcome of a task"))
});
scalar!(Concern as String: |concern: &Self| concern.as_str().to_owned(), |word: String| {
    Self::ALL.into_iter().find(|concern| concern.as_str() == word).ok_or(RecordError::Unknown("concern about a task"))
});
scalar!(Plan as String: |plan: &Self| match plan {
    Self::Unapproved => "unapproved".to_owned(),
    Self::Approving(id) => format!("approving {id}"),
    Self::Approved(id) => format!("approved {id}"),
}, |text: String| match text.split_once(' ') {
    None if text == "unapproved" => Ok(Self::Unapproved),
    Some(("approving", id)) => Ok(Self::Approving(id.into())),
    Some(("approved", id)) => Ok(Self::Approved(id.into())),
    _ => Err(RecordError::Unknown("state of a plan")),
});

/// Stores an enum with two variants as a flag, which is set for the second.
macro_rules! flag {
    ($type:ty: $unset:ident | $set:ident) => {
        scalar!($type as bool: |value: &Self| *value == Self::$set, |is_set| Ok(if is_set { Self::$set } else { Self::$unset }));
    };
}

flag!(Conversation: Continued | Fresh);
flag!(LimitOrder: Keep | Replace);
flag!(LimitSource: Person | Model);
flag!(AgentNeed: Required | Optional);
flag!(Hold: Named | Default);
flag!(SandboxKind: Sealed | Personal);
scalar!(Kind as Option<bool>: |kind: &Self| match kind {
    Self::Task => Some(true),
    Self::Other => Some(false),
    Self::GuessedTask | Self::GuessedOther => None,
}, |is_task| Ok(match is_task {
    Some(true) => Self::Task,
    Some(false) => Self::Other,
    None => Self::default(),
}));

impl Widened for BusyHost {
    type Later = bool;
    type Earlier = bool;

    fn put_both(&self) -> (bool, bool) {
        (*self == Self::AlwaysWaits, *self == Self::DoesNotWait)
    }

    fn take_either(waits_for_busy_host: bool, no_queue: bool) -> Result<Self, RecordError> {
        match (waits_for_busy_host, no_queue) {
            (false, false) => Ok(Self::WaitsIfQueued),
            (true, false) => Ok(Self::AlwaysWaits),
            (false, true) => Ok(Self::DoesNotWait),
            (true, true) => Err(RecordError::Invalid("rule for a busy host")),
        }
    }
}

message!(TaskReport as TaskReport {
    answer, answer_is_cut, problem, denied, was_blocked, left_running, edited_tests, added_tests, rewritten, elsewhere,
    withheld_from_start, by_products, ignored, assessment, setup_failure, later_replies, cause, setup, setup_edits, discarded,
    interruptions, steps
});
message!(stratavore_model::workflow::steps::PlanPart as PlanPart { payer, has_next });
message!(Assessment as Assessment { commit, base, evidence, opinion });
message!(Evidence as Evidence { change, new_tests, old_tests });
message!(Conclusion as Conclusion { holds, text, output });
message!(Opinion as Opinion { profile, findings, problem, rounds });
message!(TaskResult as TaskResult { outcome, reason, epoch, checkpoint, acceptance });
message!(Acceptance as Acceptance { by, at: at_ms, reason, checkpoint });
message!(KeptAcceptance as KeptAcceptance { acceptance, tree, base, failure, covers_checks });
message!(KeptStop as KeptStop { runner, reason });
message!(Change as SessionChange {
    tree, base, branch, title, description, description_is_cut, checks, report, warnings, has_gap, commands
});
message!(Revision as Revision { checkpoint, tree, base });
message!(CheckRunSpec as CheckRunSpec { task, revision, excuses_base, is_committed, merge });
message!(MergeOrder as MergeOrder { id, heads });
message!(CheckRun as CheckRun { session, runner, revision, verdict });
message!(Verdict as CheckVerdict { commands, checks, report, warnings, assessment, edited_tests });
message!(Warning as Warning { id, kind, text });

impl Stored for ChangeAction {
    type Pb = pb::ChangeAction;

    fn store(&self) -> pb::ChangeAction {
        let action = match self.clone() {
            Self::Check => Action::Check(true),
            Self::Push { pack } => Action::Push(pack),
            Self::Fetch { url, branch } => Action::Fetch(pb::FetchedBranch { url, branch }),
            Self::Upload { branch, commit, pack } => {
                Action::Upload(pb::UploadedBranch { branch, commit, pack })
            }
        };
        pb::ChangeAction { action: Some(action) }
    }

    fn load(stored: pb::ChangeAction) -> Result<Self, RecordError> {
        Ok(match stored.action.ok_or(RecordError::Unknown("action on a change"))? {
            Action::Check(_) => Self::Check,
            Action::Push(pack) => Self::Push { pack },
            Action::Fetch(pb::FetchedBranch { url, branch }) => Self::Fetch { url, branch },
            Action::Upload(pb::UploadedBranch { branch, commit, pack }) => {
                Self::Upload { branch, commit, pack }
            }
        })
    }
}

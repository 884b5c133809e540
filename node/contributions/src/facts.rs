//! What the decisions learn from the cluster, and what they order there.

use serde::{Deserialize, Serialize};
use stratavore_forge::Kind;
use stratavore_forge::text::Dialect;
use stratavore_journal::publishing::TurnReport;
use stratavore_model::command::PullMessage;
use stratavore_model::forge::ForgeRecord;
use stratavore_model::session::assessment::Assessment;
use stratavore_model::session::change::CheckStatus;
use stratavore_model::session::checks::CheckReport;
use stratavore_model::spending::{self, Unit};
use stratavore_model::{RunnerId, SessionRecord, State};

use crate::messages;
use crate::revision::Files;

/// What holds for all contributions of a project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    pub forge: ForgeRecord,
    pub base_branch: String,
    /// See [`ForgeRecord::leavers`].
    pub leavers: Vec<String>,
    /// Where the cluster's page is.
    pub web_url: Option<String>,
    /// What the links to previews begin with, if the cluster has a preview domain.
    pub preview_links: Option<String>,
}

impl Setting {
    #[must_use]
    pub fn dialect(&self) -> Dialect {
        dialect_of(&self.forge)
    }
}

pub(crate) fn dialect_of(forge: &ForgeRecord) -> Dialect {
    Kind::parse(&forge.login.kind).map(Kind::dialect).unwrap_or_default()
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Facts {
    /// `None` before the launch, after a deletion, and if a restore has lost the row.
    pub session: Option<Session>,
    /// To the contribution's question in the inbox.
    pub answer: Option<Answer>,
    /// The project has as many pull requests waiting as it allows. The loops fill this in.
    pub is_at_cap: bool,
    /// `None` while a node or host of an earlier release could get the work, since those know no stacks.
    pub lineage: Option<Lineage>,
    /// Its stack as it is now. The loops fill this in too.
    pub stack: Option<crate::Stack>,
    /// Why it must not begin yet, which the loops find too.
    pub blockade: Option<String>,
}

/// The contributions whose work a session has begun with, by id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    /// Those of its nearest predecessors that have one, without any on which another of them builds.
    pub predecessors: Vec<String>,
    /// The one that the session itself had before.
    pub earlier_pull: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Session {
    pub name: String,
    pub title: String,
    /// The name of the user as whom it has run last.
    pub person: String,
    pub runner: Option<RunnerId>,
    pub turns: u32,
    /// The messages, tool calls and results of its conversation. 0 if its host does not count them.
    pub steps: u64,
    pub activity: Activity,
    pub is_live: bool,
    /// Its run would get a message during its turn.
    pub takes_corrections: bool,
    /// The cluster has started its run, and nobody has asked that to stop.
    pub is_woken: bool,
    /// The cluster has started its last run, which may have ended.
    pub is_last_run_woken: bool,
    /// Its last run is a task's, and a person has started it.
    pub is_persons_task: bool,
    pub is_sandboxed: bool,
    pub is_guarded: bool,
    pub threads: crate::referred::Threads,
    pub has_model: bool,
    pub has_preview: bool,
    /// The commands that its launch has added to the project's checks.
    pub own_checks: Vec<String>,
    /// `None` if its host does not say.
    pub files: Option<Files>,
    /// For its newest files.
    pub checks: Option<CheckReport>,
    pub check_status: CheckStatus,
    /// The runner of the last check run on its newest files.
    pub check_run: Option<RunnerId>,
    /// That check run has ended without a verdict.
    pub lacks_verdict: bool,
    /// Its host can commit its files without a run, and a check run can check them.
    pub can_be_committed_at_rest: bool,
    /// Its last run has run checks itself.
    pub is_run_checked: bool,
    /// Some host can run its checks without calling the model.
    pub can_be_checked: bool,
    /// The texts of its open warnings.
    pub warnings: Vec<String>,
    /// The texts of those that a person has dismissed.
    pub dismissed_warnings: Vec<String>,
    pub edited_tests: Vec<String>,
    /// Why it has begun without the project's setup.
    pub lacks_setup: Option<String>,
    /// What comes next, if it warns that the setup is out of date.
    pub setup_advice: Option<String>,
    /// The number of the pull request of the setup task that runs for it.
    pub setup_pull: Option<u64>,
    /// For a setup task, the login of the person who has asked for the task that has caused it.
    pub requester_of_cause: Option<String>,
    pub assessment: Option<Box<Assessment>>,
    /// A person has accepted its failed task.
    pub is_accepted: bool,
    /// It was asked for a plan, and none is approved yet.
    pub is_planning: bool,
    /// The id of the plan that waits for approval.
    pub plan: Option<String>,
    /// How many pull requests the approval of that starts, if it is several.
    pub proposed_steps: usize,
    /// Other sessions do the later steps of its plan.
    pub has_next_step: bool,
    /// Of all the contribution's sessions, as far as the cluster still has their meters.
    pub cost: Cost,
    /// The part of `cost` that its earlier pull requests have counted.
    pub earlier_cost: Cost,
    pub budget: Budget,
    /// Why its cost limit may not hold.
    pub limit_warning: Option<String>,
    /// That budget allows no further request.
    pub is_out_of_budget: bool,
    /// One of its budgets, or of its project or person, would refuse or delay the next request.
    pub is_any_budget_spent: bool,
    pub question: Option<OpenQuestion>,
    /// Whether [`crate::Contribution::relayed_question`] has got an answer. `None` if the cluster has no record of it.
    pub is_relayed_answered: Option<bool>,
    /// How long its run has lasted, in whole tens of minutes.
    pub minutes: u64,
}

impl Session {
    /// The login of the person for whom it works, if the forge knows them.
    pub(crate) fn requester<'a>(&'a self, setting: &'a Setting) -> Option<&'a String> {
        let linked = setting.forge.rules.links.iter().find(|(_, person)| **person == self.person);
        self.requester_of_cause.as_ref().or_else(|| Some(linked?.0))
    }
}

/// What a session may spend in its whole life.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    pub tokens: Option<u64>,
    pub micro_usd: Option<u64>,
}

/// What a running session asks in the inbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenQuestion {
    pub id: String,
    pub asked: Question,
    /// Set if it asks to be allowed something.
    pub permission: Option<Permission>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Permission {
    /// To reach this destination.
    Network(String),
    /// To use the tool of this name.
    Tool(String),
    Plan,
    /// To spend more than its cost limit.
    Spending,
    Other,
}

/// What a session has said about its last turn, without secrets. Title, description and `closes_issue` last from earlier turns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Turn {
    pub answer: Option<String>,
    /// What the model has replied to failed checks and reviews since. They can correct the answer.
    pub later_replies: Vec<String>,
    pub report: TurnReport,
    /// Those to the earlier requests that have changed files.
    pub earlier_answers: Vec<String>,
    /// The session's launch or its project file names checks.
    pub has_checks: bool,
}

/// What a linked person does in the cluster by a comment. The cluster checks their role, as for any command of theirs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Act {
    /// Answers the contribution's own question with this choice.
    Choose(&'static str),
    /// Allows what the session's question with this id asks for.
    Allow(String),
    /// It takes the place of the session's budget.
    SetBudget(Unit, u64),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Activity {
    /// It waits, for example for a host or the model provider. The text says for what.
    Waiting(String),
    #[default]
    Working,
    /// It has a question in the inbox.
    Asking,
    /// Its program does not say what it does.
    Running,
    /// A chat or terminal waits for its person.
    Idle { takes_messages: bool },
    /// It has ended, and the store has its files.
    Done,
    /// It has ended, and its host has not stored its last files.
    Unstored,
    /// It has ended before its work was done. The text says why.
    Failed(String),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cost {
    pub tokens: u64,
    pub micro_usd: u64,
    /// Some tokens are of a model without a price, and `micro_usd` counts them at the highest listed prices.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unpriced: bool,
    /// Some tokens are of a new model, and `micro_usd` counts them at an earlier version's prices, plus a margin.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_extrapolated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub question: String,
    pub person: String,
    /// Empty if there is a text.
    pub choice: String,
    pub text: String,
}

/// What happens in the cluster together with a change of the contribution.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Orders {
    pub run: Option<Run>,
    pub messages: Vec<PullMessage>,
    pub stops: bool,
    pub withdraws: bool,
    pub asks: Option<Question>,
    /// Never together with `run`.
    pub merge_check: Option<crate::merge_checks::Order>,
}

/// A launch of the contribution's session, or a resume if it has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    pub person: String,
    pub is_guarded: bool,
    pub merges_base: bool,
    /// For its commits, like `requester`.
    pub subject: String,
    pub requester: String,
    pub plan: Option<crate::PlanStep>,
    /// It commits and runs the checks, and does not call the model.
    pub only_checks: bool,
    /// Its files are committed and its work is done, so a check run can take the session's place.
    pub is_committed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    pub text: String,
    pub choices: Vec<String>,
}

impl Session {
    /// Fills in what decides whether its files are ready (rule G9).
    #[must_use]
    pub fn with_checks_of(mut self, record: &SessionRecord, state: &State) -> Self {
        let (check_status, checks) = record.checks(state);
        let change = record.summary.change.as_deref();
        // A host of release 0.6.0 reports only a gap in place of the predecessors' warnings.
        if change.is_some_and(|change| change.has_gap) && !record.predecessors().is_empty() {
            self.warnings.push(messages::WARNINGS_UNKNOWN.into());
        }
        let check_run = record.current_check_run();
        let own_checks = record.spec.session.as_ref().and_then(|spec| spec.checks.as_ref());
        if self.activity == Activity::Done && record.awaits_verdict(state) {
            self.activity = Activity::Waiting(messages::CHECKS_RUN.into());
        }
        Self {
            check_run: check_run.map(|run| run.runner),
            is_last_run_woken: record.is_woken(),
            is_persons_task: record.summary.task && !record.is_woken(),
            lacks_verdict: record.lacks_verdict(state),
            is_any_budget_spent: spending::is_spent(state, record),
            files: change
                .and_then(|change| Some(Files { tree: change.tree.clone()?, base: change.base.clone() })),
            checks: checks.filter(|_| !check_status.is_due()).cloned(),
            check_status,
            is_run_checked: record.summary.checks.is_some(),
            own_checks: own_checks.map(|checks| checks.commands.clone()).unwrap_or_default(),
            can_be_checked: record.can_be_checked(state),
            is_accepted: record.are_files_accepted(state),
            ..self
        }
    }
}

//! Several sessions on one job (rules W1 to W4 in docs/internals/protocol.md).
//!
//! A *task* is a session that ends by itself, or several *attempts* at the same work, of which one is chosen. A *successor* waits
//! until its *predecessors* have succeeded, and starts from their files.
//!
//! No leader decides anything here. [`advance`] runs at the end of every entry, so a task starts in the same entry in which its last
//! predecessor succeeds, whoever leads.

pub mod attempts;
mod gate;
pub(crate) mod order;
pub mod steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::Serialize;
use uuid::Uuid;

pub(crate) use self::gate::check_launch;
use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::Launch;
use crate::id::{Epoch, ProjectName, RunnerId, RunnerName};
use crate::migration::OldRule;
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::session::change::CheckStatus;
use crate::session::restored::namesakes::check_name;
use crate::session::result::Outcome;
use crate::session::{self, SessionRecord};
use crate::state::State;

pub const PREDECESSORS_MAX: usize = 100;

/// One part of a [`crate::command::LaunchTasks`]. The first five fields are those of a [`Launch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Task {
    pub project: ProjectName,
    pub name: Option<RunnerName>,
    pub count: u32,
    pub no_queue: bool,
    pub spec: RunnerSpec,
    /// Names of other parts, or else names or ids of sessions.
    pub after: Vec<String>,
    /// The further attempts.
    pub rivals: Vec<RunnerSpec>,
    pub rule: ChoiceRule,
}

/// How one of several attempts is chosen. A person can always choose first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum ChoiceRule {
    /// When all have ended, the smallest change that has passed.
    #[default]
    Best,
    /// The first that passes. The others are stopped.
    First,
    Manual,
}

/// A session's place among other tasks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Step {
    pub after: Vec<Predecessor>,
    /// While it is skipped: the failure at the beginning of the chain.
    pub skipped_because: String,
    pub attempt: Option<Attempt>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Predecessor {
    /// A session's id, or an [`Attempt::task`].
    pub id: Uuid,
    pub name: String,
    /// Set for all predecessors at once, when the successor may start. What they do later does not reach it.
    pub handed: Option<Handed>,
}

/// The run of a predecessor that has succeeded, and the checkpoint of its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Handed {
    pub session: Uuid,
    pub epoch: Epoch,
    pub checkpoint: String,
    /// Why it has not succeeded, if a person has accepted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accepted_despite: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Attempt {
    /// The same for all attempts at one task, like the next three.
    pub task: Uuid,
    pub name: String,
    pub rule: ChoiceRule,
    /// The chosen one has yet to get a pull.
    pub publishes: bool,
    pub is_chosen: bool,
}

/// How far a task has got.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Progress<'a> {
    /// With a remark, if it may stay so without a person.
    Open(&'static str),
    /// With the checkpoint to hand on.
    Succeeded(&'a SessionRecord, String),
    /// Says what has happened, and what helps.
    Failed(String),
}

impl ChoiceRule {
    pub const ALL: [Self; 3] = [Self::Best, Self::First, Self::Manual];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Best => "best",
            Self::First => "first",
            Self::Manual => "manual",
        }
    }
}

impl Task {
    pub fn specs(&self) -> impl Iterator<Item = &RunnerSpec> {
        [&self.spec].into_iter().chain(&self.rivals)
    }

    #[must_use]
    pub const fn runner_count(&self) -> usize {
        if self.rivals.is_empty() { self.count as usize } else { 1 + self.rivals.len() }
    }

    #[must_use]
    pub fn launch(&self, spec: RunnerSpec, ids: &[RunnerId]) -> Launch {
        Launch {
            project: self.project.clone(),
            ids: ids.into(),
            name: self.name.clone(),
            spec,
            no_queue: self.no_queue,
        }
    }

    /// How an `after` names it.
    pub(crate) fn key(&self) -> Option<(&str, &str)> {
        Some((self.project.as_str(), self.name.as_ref()?.as_str()))
    }

    /// The part that stays the same when a client retries.
    pub(crate) fn without_ids(&self) -> Self {
        let rivals = self.rivals.iter().map(RunnerSpec::without_ids).collect();
        Self { spec: self.spec.without_ids(), rivals, ..self.clone() }
    }
}

impl Predecessor {
    /// An attempt stands for its task.
    pub(crate) fn of(session: &SessionRecord) -> Self {
        let (id, name) = session
            .attempt()
            .map_or((session.id, session.name.as_str()), |attempt| (attempt.task, &attempt.name));
        Self { id, name: name.into(), handed: None }
    }

    /// The session, or the attempts.
    #[must_use]
    pub fn sessions<'a>(&self, state: &'a State) -> Vec<&'a SessionRecord> {
        state
            .session(self.id)
            .filter(|session| !session.deleted)
            .map_or_else(|| state.attempts(self.id), |only| vec![only])
    }

    fn progress<'a>(&self, state: &'a State) -> Progress<'a> {
        match &self.sessions(state)[..] {
            [] => Progress::Failed(format!("{} was deleted; launch the task again", self.name)),
            [only] if only.attempt().is_none() => only.progress(state),
            all => attempts::progress(state, &self.name, all),
        }
    }
}

impl SessionRecord {
    #[must_use]
    pub fn attempt(&self) -> Option<&Attempt> {
        self.step.as_ref()?.attempt.as_ref()
    }

    #[must_use]
    pub fn is_chosen(&self) -> bool {
        self.attempt().is_some_and(|attempt| attempt.is_chosen)
    }

    #[must_use]
    pub fn predecessors(&self) -> &[Predecessor] {
        self.step.as_ref().map_or(&[], |step| &step.after)
    }

    pub fn handed(&self) -> impl Iterator<Item = &Handed> {
        self.predecessors().iter().filter_map(|predecessor| predecessor.handed.as_ref())
    }

    /// Whether it has predecessors that have not been handed over.
    pub(crate) fn is_held(&self) -> bool {
        self.predecessors().iter().any(|predecessor| predecessor.handed.is_none())
    }

    /// The names of the predecessors that it waits for now.
    #[must_use]
    pub fn waits_for(&self, state: &State) -> Vec<String> {
        let awaited =
            self.predecessors().iter().filter(|_| self.is_held() && self.owning_runner(state).is_some());
        awaited
            .filter(|one| matches!(one.progress(state), Progress::Open(_)))
            .map(|one| one.name.clone())
            .collect()
    }

    /// A successor that has yet to copy this session's files.
    #[must_use]
    pub fn needed_by<'a>(&self, state: &'a State) -> Option<&'a Self> {
        let task = self.attempt().map_or(self.id, |attempt| attempt.task);
        state.successors(task).find(|successor| {
            successor.handed().any(|handed| handed.session == self.id)
                || (successor.is_held()
                    && successor.owning_runner(state).is_some()
                    && (task == self.id || self.is_chosen()))
        })
    }

    /// Whether its work can be handed on.
    #[must_use]
    pub fn is_done(&self, state: &State) -> bool {
        matches!(self.progress(state), Progress::Succeeded(..))
    }

    fn progress<'a>(&'a self, state: &State) -> Progress<'a> {
        // These texts are replicated state.
        let lacks_results = state.has_old_rule(OldRule::NoResults);
        let storing = Progress::Open(if lacks_results {
            " (its host has yet to store its files)"
        } else {
            " (its host has yet to store its files; if it cannot, resume that task)"
        });
        let name = &self.name;
        let Some(result) = self.result(state) else {
            return if self.owning_runner(state).is_some() { Progress::Open("") } else { storing };
        };
        let only_lacks_checks = result.outcome == Outcome::Stopped
            && self.has_chat_ended_between_turns()
            && self.checks(state).0 != CheckStatus::NotNeeded;
        let has_changes = !state.has_old_rule(OldRule::NoChanges);
        let continuation = || match self.spec.has_coding_agent() {
            true if only_lacks_checks => format!("sessions check {name}"),
            true if has_changes => format!("run --continue {name} 'go on'"),
            true if !lacks_results => format!("resume {name} --task"),
            _ => format!("resume {name}"),
        };
        let failed = |what: &str| {
            Progress::Failed(format!("{name} {what}; `stratavore {}` continues the rest", continuation()))
        };
        match result.outcome {
            Outcome::Skipped => Progress::Failed(result.reason.unwrap_or_default()),
            Outcome::Stopped => failed("was stopped"),
            Outcome::Failed | Outcome::ChecksFailed => failed("has failed"),
            Outcome::NeedsAnswer if self.is_planning() => Progress::Open(" (its plan needs approval)"),
            Outcome::NeedsAnswer if has_changes => Progress::Failed(format!(
                "{name} needs an answer; `stratavore run --continue {name} ANSWER` continues the rest"
            )),
            Outcome::NeedsAnswer => Progress::Failed(format!(
                "{name} needs an answer; `stratavore resume {name} -m ANSWER` continues the rest"
            )),
            Outcome::Unstored if result.checkpoint.is_some() => failed("has work that checkpoints leave out"),
            Outcome::Succeeded | Outcome::Accepted | Outcome::Unstored => match result.handed_checkpoint() {
                Some(checkpoint) => Progress::Succeeded(self, checkpoint.clone()),
                None if self.is_left_unstored(state) => failed("has lost its host before it was stored"),
                None if self.summary.problem.is_empty() => failed("has stored no files"),
                None => storing,
            },
        }
    }
}

/// The newest session or attempt of the project that has this name, or the one with this id.
///
/// # Errors
/// Fails if there is none, or if a restore has made the name ambiguous.
pub fn resolve<'a>(
    state: &'a State,
    project: &ProjectName,
    text: &str,
) -> Result<&'a SessionRecord, Rejected> {
    check_name(state, text)?;
    let by_id = || session::resolve(state, text).ok().filter(|session| session.project == *project);
    named(state, text, |session| session.project == *project).or_else(by_id).ok_or_else(|| {
        let is_plain = |runner: &RunnerRecord| runner.project == *project && runner.spec.session.is_none();
        let next = if crate::state::query::resolve_runner(state, text).is_ok_and(is_plain) {
            "that runner is a plain command, whose files are not kept; launch it with --workspace worktree"
        } else {
            "run `stratavore sessions` to list the sessions; a deleted one cannot be built on"
        };
        let message =
            format!("project {project} has no session or task {:?}", crate::limits::truncate_text(text));
        Rejected::new(Code::SessionNotFound, message, next)
    })
}

/// The newest of the `wanted` sessions that has this name, or is an attempt at a task of this name. `None` also if a restore has made
/// the name ambiguous, which [`session::resolve`] explains.
pub fn named<'a>(
    state: &'a State,
    text: &str,
    wanted: impl Fn(&SessionRecord) -> bool,
) -> Option<&'a SessionRecord> {
    check_name(state, text).ok()?;
    let all = state.sessions_named(&text.to_ascii_lowercase()).filter(|session| wanted(session));
    all.max_by_key(|session| (session.owning_runner(state).is_some(), session.created_at))
}

/// Draws all consequences from what the entry has done to sessions.
pub(crate) fn advance(tx: &mut Tx<'_>) {
    if !tx.state().has_workflows() {
        return;
    }
    let mut changed: BTreeSet<Uuid> = tx.changed_sessions().collect();
    while let Some(id) = changed.pop_first() {
        gate::update(tx, id);
        attempts::end_rule_if_deleted(tx, id);
        let task = tx.state().session(id).and_then(SessionRecord::attempt).map(|attempt| attempt.task);
        task.into_iter().for_each(|task| attempts::judge(tx, task));
        let successors =
            Vec::from_iter(tx.state().successors(task.unwrap_or(id)).map(|successor| successor.id));
        changed.extend(successors.into_iter().filter(|successor| gate::update(tx, *successor)));
        // After the successors have their files, since publishing wakes the session.
        task.into_iter().for_each(|task| attempts::publish(tx, task));
        crate::forge::outcome::update_attempts(tx, id);
    }
}

//! The replicated command `LaunchTasks`: several launches in one entry, which may wait for each other or compete.

use std::collections::BTreeMap;

use uuid::{Builder, Uuid};

use super::launch::{LAUNCH_COUNT_MAX, next_free_name, numbered_name};
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Launch, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::forge::{outcome, require_forge};
use crate::id::{RunnerId, RunnerName};
use crate::identity::Actor;
use crate::limits::spec_bytes;
use crate::migration::OldRule;
use crate::runner::RunnerSpec;
use crate::session::{SessionRecord, SessionSpec, Workspace};
use crate::state::canonical::{self, Format};
use crate::state::query::require_project;
use crate::workflow::{self, Attempt, Predecessor, Step, Task};

/// With their other fields, the tasks must fit into one entry of the log.
const BYTES_MAX: usize = 512 << 10;

/// Launches all of its tasks, or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaunchTasks {
    pub tasks: Vec<Task>,
    /// For the runners, in the order of `tasks`.
    pub ids: Vec<RunnerId>,
}

/// What each name in an `after` stands for, by project and name.
type Known<'a> = BTreeMap<(&'a str, &'a str), Vec<Predecessor>>;

impl CommandHandler for LaunchTasks {
    const NAME: &'static str = "launch_tasks";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenNearlyFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, &Vec::from_iter(self.tasks.iter().map(Task::without_ids)))
    }

    fn project(&self) -> Option<&crate::ProjectName> {
        self.tasks.first().map(|task| &task.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit_tasks(&self.tasks, audit);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        self.apply_for(tx, tx.actor)
    }
}

pub(super) fn audit_tasks(tasks: &[Task], audit: &mut Arguments) {
    audit.add("tasks", tasks.len());
    for task in tasks {
        audit.add_quoted("after", &task.after);
        task.specs().for_each(|spec| task.launch(spec.clone(), &[]).audit_spec(audit, task.count as usize));
    }
}

impl LaunchTasks {
    /// Refuses tasks that could never be launched together, and returns the order in which to launch them.
    ///
    /// # Errors
    /// Fails if they are too many or too large for one entry, or wait for each other.
    pub fn check(tasks: &[Task]) -> Result<Vec<usize>, Rejected> {
        let runners: usize = tasks.iter().map(Task::runner_count).sum();
        let bytes_of = |task: &Task| task.specs().map(spec_bytes).sum::<usize>();
        if !(1..=LAUNCH_COUNT_MAX).contains(&runners) || tasks.iter().map(bytes_of).sum::<usize>() > BYTES_MAX
        {
            let message = format!(
                "tasks that are launched together can have 1 to {LAUNCH_COUNT_MAX} runners, with {BYTES_MAX} bytes of commands, \
                 variables and instructions"
            );
            return Err(Rejected::bad_argument(
                "launches",
                message,
                "launch them in parts; `after` can name a task of an earlier part",
            ));
        }
        workflow::order::launch_order(tasks)
    }

    /// Launches on behalf of `person`. After a refusal the caller must roll back.
    pub(crate) fn apply_for(&self, tx: &mut Tx<'_>, person: &Actor) -> CommandResult {
        let order = Self::check(&self.tasks)?;
        let mut rest = &self.ids[..];
        let ids: Option<Vec<_>> =
            self.tasks.iter().map(|task| rest.split_off(..task.runner_count())).collect();
        let ids = ids.filter(|_| rest.is_empty());
        let ids = ids.ok_or_else(|| Rejected::bad_argument("ids", "each runner needs one id", ""))?;
        let awaited = workflow::order::awaited_names(&self.tasks);
        let (mut known, mut queued) = (Known::new(), String::new());
        for at in order {
            let task = &self.tasks[at];
            let is_awaited = task.key().is_some_and(|key| awaited.contains(&key));
            let mut launcher = Launcher { tx, person, task, is_awaited, queued: &mut queued };
            let launched = launcher.launch(ids[at], &mut known).map_err(|mut refusal| {
                if self.tasks.len() > 1 {
                    let name = task.name.as_ref().map_or_else(|| (at + 1).to_string(), ToString::to_string);
                    refusal.message = format!("task {name}: {}", refusal.message);
                }
                refusal
            })?;
            known.extend(task.key().map(|key| (key, launched)));
        }
        Ok(Success::launched(self.ids.clone(), queued))
    }
}

/// Launches one task.
struct Launcher<'a, 'tx, 'task> {
    tx: &'a mut Tx<'tx>,
    person: &'a Actor,
    task: &'task Task,
    /// Another task comes after it, and so needs its files.
    is_awaited: bool,
    /// The first reason for waiting that is news to the person.
    queued: &'a mut String,
}

impl<'task> Launcher<'_, '_, 'task> {
    /// Returns what the task is to its successors.
    fn launch(&mut self, ids: &[RunnerId], known: &mut Known<'task>) -> Result<Vec<Predecessor>, Rejected> {
        let (task, after) = (self.task, self.predecessors(known)?);
        if task.rivals.is_empty() {
            let launch = task.launch(self.spec(&task.spec, &after)?, ids);
            let sessions = self.apply(&launch, &Step { after, ..Step::default() })?;
            return Ok(sessions.iter().map(Predecessor::of).collect());
        }
        let name = match &task.name {
            Some(name) => name.clone(),
            None => {
                let mut project = require_project(self.tx.state(), &task.project)?.clone();
                let name = next_free_name(self.tx.state(), &mut project)?;
                self.tx.put(project.into());
                name
            }
        };
        let hash = canonical::hash(&(ids, self.tx.epoch()));
        let id = Builder::from_random_bytes(std::array::from_fn(|at| hash[at])).into_uuid();
        for ((number, spec), ids) in (1..).zip(task.specs()).zip(ids.chunks(1)) {
            self.launch_attempt((id, &name), number, self.spec(spec, &after)?, ids, &after)?;
        }
        Ok(vec![Predecessor { id, name: name.to_string(), handed: None }])
    }

    fn launch_attempt(
        &mut self,
        (task, name): (Uuid, &RunnerName),
        number: u64,
        mut spec: RunnerSpec,
        ids: &[RunnerId],
        after: &[Predecessor],
    ) -> Result<(), Rejected> {
        // Only the chosen attempt gets a pull.
        let publishes = spec.session.as_mut().and_then(|session| session.publishing.take()).is_some();
        if publishes {
            require_forge(self.tx.state(), &self.task.project)?;
            outcome::begin_attempts(self.tx, &self.task.project, task);
        }
        let attempt =
            Attempt { task, name: name.to_string(), rule: self.task.rule, publishes, is_chosen: false };
        let launch =
            Launch { name: Some(numbered_name(name.as_str(), number)?), ..self.task.launch(spec, ids) };
        self.apply(&launch, &Step { after: after.into(), attempt: Some(attempt), ..Step::default() })
            .map(drop)
    }

    fn predecessors(&self, known: &mut Known<'task>) -> Result<Vec<Predecessor>, Rejected> {
        let (project, mut all) = (&self.task.project, Vec::<Predecessor>::new());
        for name in &self.task.after {
            let key = (project.as_str(), name.as_str());
            if let std::collections::btree_map::Entry::Vacant(unknown) = known.entry(key) {
                unknown.insert(vec![Predecessor::of(workflow::resolve(self.tx.state(), project, name)?)]);
            }
            for found in known.get(&key).into_iter().flatten() {
                if all.len() <= workflow::PREDECESSORS_MAX && all.iter().all(|other| other.id != found.id) {
                    all.push(found.clone());
                }
            }
        }
        if all.len() > workflow::PREDECESSORS_MAX {
            let message = format!("a task can come after {} others at most", workflow::PREDECESSORS_MAX);
            return Err(Rejected::new(Code::TooMany, message, "merge them in several steps"));
        }
        Ok(all)
    }

    /// Adds what the task takes over from its predecessors.
    fn spec(&self, requested: &RunnerSpec, after: &[Predecessor]) -> Result<RunnerSpec, Rejected> {
        let (state, mut spec) = (self.tx.state(), requested.clone());
        let has_own_tree = !after.is_empty() || !self.task.rivals.is_empty();
        if has_own_tree && spec.session.as_ref().is_some_and(|session| session.resumes) {
            return Err(Rejected::bad_argument(
                "spec.session.id",
                "only a new session can wait or compete",
                "",
            ));
        }
        let keeps_workspace = spec
            .session
            .as_ref()
            .is_some_and(|session| session.resumes || state.has_old_rule(OldRule::NoResults));
        if !has_own_tree && (!self.is_awaited || keeps_workspace) {
            return Ok(spec);
        }
        let project = require_project(state, &self.task.project)?;
        let is_sandboxed = spec.isolation.max(project.isolation).is_sandboxed();
        let session = spec.session.get_or_insert_with(SessionSpec::for_plain_command);
        if session.workspace == Workspace::Auto || !after.is_empty() {
            session.workspace = Workspace::Worktree;
        }
        if let Some(asked) = &mut session.repository {
            asked.is_named = !after.is_empty()
                && !asked.branch.is_empty()
                && !state.has_old_rule(OldRule::UnnamedBranches);
        }
        for source in after.iter().flat_map(|predecessor| predecessor.sessions(state)) {
            if source.spec.isolation.is_sandboxed() && !is_sandboxed {
                let message =
                    format!("{} runs in a sandbox, and what it writes must not run outside", source.name);
                return Err(Rejected::bad_argument("spec.isolation", message, "add --isolation sandbox"));
            }
            (session.has_predecessors, session.origin) = (true, None);
            session.guarded |= source.spec.is_guarded();
            session.includes_commits |= source.includes_commits();
            spec.file = spec.file.or_else(|| source.spec.file.clone());
            // Its pull request goes into the branch that the work began from.
            if let Some(branch) =
                source.source_branch().filter(|_| project.repository.is_some() && spec.workdir.is_empty())
            {
                session.repository.get_or_insert_with(|| {
                    Box::new(crate::repository::SessionRepository {
                        branch: branch.into(),
                        ..Default::default()
                    })
                });
            }
        }
        Ok(spec)
    }

    fn apply(&mut self, launch: &Launch, step: &Step) -> Result<Vec<SessionRecord>, Rejected> {
        if let Reply::Launched { queued, .. } = launch.apply_for(self.tx, self.person)?.reply
            && self.queued.is_empty()
        {
            *self.queued = queued;
        }
        let state = self.tx.state();
        let session_of =
            |id: &RunnerId| crate::session::session_of_runner(state, state.runner(*id)?).cloned();
        let mut sessions = Vec::from_iter(launch.ids.iter().filter_map(session_of));
        for session in sessions.iter_mut().filter(|_| *step != Step::default()) {
            session.step = Some(Box::new(step.clone()));
            self.tx.put(session.clone().into());
        }
        Ok(sessions)
    }
}

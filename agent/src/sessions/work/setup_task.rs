//! The entry point's part of a setup task: it runs the coding agent, and hands its files to the warden, which judges them.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_adapter::{Start, Task};
use stratavore_checkpoint::Checkpoint;
use stratavore_journal::Verdict;
use stratavore_journal::setup::{Files, Origin, SetupProgress};
use stratavore_proposal::COMPOSE_FILE;
use stratavore_proto::CheckStatus;
use stratavore_settings::project::{BYTES_MAX, NAME};
use stratavore_settings::remove::force_remove_dir;

use super::git::names;
use super::snapshot::{Edits, Snapshot};
use super::{Steward, leftovers};
use crate::isolation::sandbox::SHOWN;
use crate::isolation::say;
use crate::sessions::core::project_setup::{Order, Step};
use crate::sessions::core::verdict;

/// In the folder of the private home that each run begins without.
pub(crate) const SUBMISSION_FILE: &str = "run/setup-submission.json";
/// Among the files that a sandbox can only read, like the next.
pub(crate) const STEP_FILE: &str = "setup-step.json";
/// Says why the cluster grants the task no more money.
pub(crate) const NO_BUDGET_FILE: &str = "no-budget";
/// In the private home. It has the tree as it was before the coding agent began.
const SNAPSHOT: &str = "setup-snapshot";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The part of a run's plan that makes it a setup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SetupPlan {
    pub order: Order,
    /// The files that the task began with. Set while the run is prepared, like the rest.
    pub first: Option<Checkpoint>,
    pub earlier: Option<SetupProgress>,
    /// Their project file is valid, and not out of date.
    pub is_current: bool,
}

/// The files that the coding agent has left.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Submission {
    pub(crate) id: String,
    pub(crate) files: Files,
    /// Completes a sentence about a coding agent that has not ended its turn by itself.
    pub(crate) problem: Option<String>,
    /// Names the other files that it has edited.
    pub(crate) other_edits: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reply {
    /// That of the submission. Empty for the first step.
    pub(crate) id: String,
    pub(crate) step: Step,
}

fn await_step(id: &str) -> Step {
    loop {
        let json = fs::read(Path::new(SHOWN).join(STEP_FILE)).unwrap_or_default();
        match serde_json::from_slice::<Reply>(&json) {
            Ok(reply) if reply.id == id => return reply.step,
            _ => thread::sleep(POLL_INTERVAL),
        }
    }
}

fn lack_of_budget() -> Option<String> {
    fs::read_to_string(Path::new(SHOWN).join(NO_BUDGET_FILE)).ok()
}

impl Steward<'_> {
    pub(super) fn run_setup(mut self, start: Start) -> io::Result<u8> {
        let mut step = await_step("");
        let drafted = step.files.clone();
        if let Some(message) = step.message.take() {
            self.remember_tree();
            step = self.run_repair(start, message)?;
            self.restore_tree();
        }
        for name in drafted.keys().filter(|name| *name != NAME && !step.files.contains_key(*name)) {
            fs::remove_file(self.start.tree.join(name)).ok();
        }
        self.write_files(&step.files)?;
        self.state_change(step.description.clone());
        let (mut verdict, _) = verdict::judge(&step.findings, 0, 0);
        if let Some(failure) = step.failure {
            verdict = Verdict { state: CheckStatus::Failed, problem: failure, ..verdict };
        }
        Ok(self.end(verdict, &step.findings))
    }

    /// Returns the last step.
    fn run_repair(&mut self, mut start: Start, request: String) -> io::Result<Step> {
        if start.own_id.is_none() || start.new_conversation {
            let place = if start.mail.is_on { &mut start.mail.notice } else { &mut start.briefing };
            *place = format!("{request}\n\n{place}").trim_end().into();
        }
        let mut task = Task::new(start);
        // An earlier run can have been stopped between a turn and its proof.
        let mut has_turn = task.has_work();
        let mut message = None;
        loop {
            let problem = if has_turn { self.give_turn(&mut task, message) } else { None };
            let problem =
                problem.or_else(|| (!task.takes_messages()).then(|| "takes no further message".into()));
            let may_go_on = problem.is_none();
            self.save(&Verdict { state: CheckStatus::Running, ..Verdict::default() });
            let step = self.submit(problem)?;
            message = step.message.clone().or_else(|| may_go_on.then(|| task.last_call())?);
            if message.is_none() {
                return Ok(step);
            }
            self.write_files(&step.files)?;
            self.save(&Verdict { state: CheckStatus::Fixing, ..Verdict::default() });
            has_turn = true;
        }
    }

    /// Returns [`Submission::problem`]. Other tasks wait, so it is stopped when it may spend no more.
    fn give_turn(&mut self, task: &mut Task, message: Option<String>) -> Option<String> {
        let (mark, is_over) = (self.program_mark.clone().unwrap_or_default(), AtomicBool::new(false));
        let result = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    if lack_of_budget().is_some() {
                        leftovers::stop(&mark);
                    }
                    thread::sleep(POLL_INTERVAL);
                }
            });
            let result = self.watch(|| task.run(message));
            is_over.store(true, Ordering::Relaxed);
            result
        });
        match (lack_of_budget(), result) {
            (Some(why), _) => Some(format!("was stopped, because {why}")),
            (None, Ok(0)) => None,
            (None, Ok(code)) => Some(format!("has exited with {code}")),
            (None, Err(error)) => Some(format!("has failed: {error}")),
        }
    }

    fn submit(&self, problem: Option<String>) -> io::Result<Step> {
        let mut files = Files::new();
        for name in [NAME, COMPOSE_FILE] {
            let path = self.start.tree.join(name);
            let mut content = Vec::new();
            if path.is_file() {
                // One byte too many has it refused.
                fs::File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut content)?;
                files.insert(name.into(), String::from_utf8_lossy(&content).into());
            }
        }
        let snapshot = Snapshot::open(&self.start.tree, &self.start.dir.join(SNAPSHOT));
        let mut edited =
            Vec::from_iter(snapshot.and_then(|snapshot| snapshot.edited_files()).unwrap_or_default());
        edited.retain(|path| path != Path::new(NAME) && path != Path::new(COMPOSE_FILE));
        let other_edits = (!edited.is_empty()).then(|| names(&edited));
        let submission = Submission { id: uuid::Uuid::new_v4().to_string(), files, problem, other_edits };
        self.hand_over(SUBMISSION_FILE, &serde_json::to_vec(&submission)?)?;
        let step = await_step(&submission.id);
        fs::remove_file(self.start.dir.join(SUBMISSION_FILE)).ok();
        Ok(step)
    }

    /// A file that has the content already keeps its time, which a coding agent compares before an edit.
    fn write_files(&self, files: &Files) -> io::Result<()> {
        for (name, content) in files {
            let path = self.start.tree.join(name);
            if !path.is_file() || fs::read(&path)? != content.as_bytes() {
                super::snapshot::remove(&path)?;
                fs::write(path, content)?;
            }
        }
        Ok(())
    }

    fn remember_tree(&self) {
        let (dir, new) = (self.start.dir.join(SNAPSHOT), self.start.dir.join(SNAPSHOT).with_extension("new"));
        if dir.exists() {
            return;
        }
        let taken = force_remove_dir(&new).and_then(|()| Snapshot::take(&self.start.tree, &new));
        if let Err(error) = taken.and_then(|()| fs::rename(new, dir)) {
            say(&format!("the agent's edits of other files will stay in the task's change: {error}"));
        }
    }

    /// No proof has seen the agent's other edits, so they must not reach a pull request.
    fn restore_tree(&self) {
        let (dir, mut edits) = (self.start.dir.join(SNAPSHOT), Edits::default());
        if let Err(error) =
            Snapshot::open(&self.start.tree, &dir).and_then(|snapshot| snapshot.restore(&mut edits))
        {
            say(&format!("the agent's edits of other files stay in the task's change: {error}"));
        }
        force_remove_dir(&dir).ok();
    }

    /// For `pull` and for a pull request.
    fn state_change(&mut self, description: String) {
        let is_new = self.work.terms.source.as_ref().is_none_or(|source| source.origin != Origin::Committed);
        let title = if is_new { format!("Add {NAME}") } else { format!("Update {NAME}") };
        let statement = &mut self.report.statement;
        statement.description = Some(description).filter(|text| !text.is_empty());
        statement.commit_message = Some(title.clone());
        statement.title = Some(title);
        self.save_report();
    }
}

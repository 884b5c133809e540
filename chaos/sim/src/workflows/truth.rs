//! What the person has asked for and what the programs have done, and what follows from that by the manual.

use std::ops::Range;

use stratavore_model::workflow::{ChoiceRule, Handed};
use stratavore_model::{Epoch, RunnerId};
use uuid::Uuid;

/// Tasks, sessions and runs refer to each other by their positions here. A task comes after its predecessors.
#[derive(Debug, Default)]
pub(super) struct Truth {
    pub(super) tasks: Vec<Task>,
    pub(super) sessions: Vec<Session>,
    pub(super) runs: Vec<Run>,
}

#[derive(Debug, Default)]
pub(super) struct Task {
    pub(super) name: String,
    pub(super) after: Vec<usize>,
    pub(super) sessions: Range<usize>,
    pub(super) rule: ChoiceRule,
    /// The session that counts. Without attempts it is the only one.
    pub(super) chosen: Option<usize>,
    pub(super) restarts_on_failure: bool,
}

#[derive(Debug, Default)]
pub(super) struct Session {
    pub(super) id: Uuid,
    pub(super) name: String,
    pub(super) task: usize,
    /// Whether it has a runner that may still run. The life of runners is read from the state: the cluster's simulation judges it.
    pub(super) is_live: bool,
    /// Its newest run, unless it has been queued again since.
    pub(super) current: Option<usize>,
    /// The failed run that the person has accepted, until the next start.
    pub(super) accepted: Option<usize>,
    /// What it must start from, once its predecessors have succeeded.
    pub(super) inheritance: Option<Vec<Handed>>,
    /// The log index at which the person last asked for a start.
    pub(super) asked_at: u64,
    /// By the person, or by the choice of a rival.
    pub(super) is_stopped: bool,
    pub(super) is_paused: bool,
    pub(super) is_sandboxed: bool,
    pub(super) is_deleted: bool,
}

/// One start of a program.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) session: usize,
    pub(super) host: usize,
    pub(super) runner: RunnerId,
    pub(super) epoch: Epoch,
    pub(super) work: Work,
    pub(super) seconds_left: u64,
    pub(super) process: Process,
    /// What its host has last reported, and how many reports it has made.
    pub(super) reported: Option<Process>,
    pub(super) revision: u64,
    /// The cluster has heard of its end before it gave up on it.
    pub(super) is_end_heard: bool,
    /// The cluster has its last summary, with or without its files.
    pub(super) is_closed: bool,
    pub(super) files: Files,
}

/// What a program does if nothing stops it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Work {
    pub(super) passes: bool,
    /// It says that it could not work, whatever its exit code.
    pub(super) gives_up: bool,
    pub(super) edits_tests: bool,
    pub(super) adds_test: bool,
    /// Without the added test.
    pub(super) files_changed: u32,
    pub(super) tokens: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    Running,
    Paused,
    Finished,
    /// With the reason of its exit.
    Stopped(&'static str),
}

/// Where the last files of a run are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Files {
    OnHost,
    Stored,
    Lost,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Open,
    /// With this run.
    Succeeded(usize),
    Failed,
}

impl Work {
    /// The lowest is the best.
    const fn rank(self) -> impl Ord {
        (self.edits_tests, self.files_changed == 0, self.files_changed, !self.adds_test, self.tokens)
    }
}

impl Run {
    pub(super) const fn is_alive(&self) -> bool {
        matches!(self.process, Process::Running | Process::Paused)
    }

    pub(super) fn has_finished(&self) -> bool {
        self.process == Process::Finished && self.is_end_heard
    }

    pub(super) fn last_checkpoint(&self) -> String {
        format!("last-{}", self.epoch.index)
    }
}

impl Truth {
    pub(super) fn of_session(&self, session: usize) -> Standing {
        let session = &self.sessions[session];
        if let Some(run) = session.accepted.filter(|_| !session.is_deleted) {
            return Standing::Succeeded(run);
        }
        let passed =
            session.current.filter(|run| self.runs[*run].has_finished() && self.runs[*run].work.passes);
        match passed {
            _ if session.is_deleted => Standing::Failed,
            _ if session.is_live => Standing::Open,
            Some(run) if self.runs[run].work.gives_up && self.runs[run].is_closed => Standing::Failed,
            Some(run) if self.runs[run].files == Files::Stored => Standing::Succeeded(run),
            Some(_) => Standing::Open,
            None => Standing::Failed,
        }
    }

    pub(super) fn of_task(&self, task: usize) -> Standing {
        let task = &self.tasks[task];
        match task.chosen {
            Some(chosen) => self.of_session(chosen),
            None if task.sessions.clone().all(|at| self.of_session(at) == Standing::Failed) => {
                Standing::Failed
            }
            None => Standing::Open,
        }
    }

    /// What each predecessor means for this session. Work from a sandbox is of no use outside.
    pub(super) fn predecessors(&self, session: &Session) -> Vec<Standing> {
        let is_confined = |run: usize| self.sessions[self.runs[run].session].is_sandboxed;
        let standing = |task: &usize| match self.of_task(*task) {
            Standing::Succeeded(run) if is_confined(run) && !session.is_sandboxed => Standing::Failed,
            other => other,
        };
        self.tasks[session.task].after.iter().map(standing).collect()
    }

    /// The attempt that the task's rule chooses now.
    pub(super) fn due_choice(&self, task: &Task) -> Option<usize> {
        let standings = task.sessions.clone().map(|at| self.of_session(at));
        let have_all_ended = standings.clone().all(|standing| standing != Standing::Open);
        let may_win = |run: &&Run| match task.rule {
            ChoiceRule::First => have_all_ended || !run.work.edits_tests,
            ChoiceRule::Best => have_all_ended,
            ChoiceRule::Manual => false,
        };
        let passed = standings.filter_map(|standing| self.successful_run(standing));
        passed
            .filter(may_win)
            .min_by_key(|run| run.work.rank())
            .map(|run| run.session)
            .filter(|_| task.chosen.is_none())
    }

    pub(super) fn successful_run(&self, standing: Standing) -> Option<&Run> {
        if let Standing::Succeeded(run) = standing { self.runs.get(run) } else { None }
    }

    pub(super) fn choose(&mut self, winner: usize) {
        let task = &mut self.tasks[self.sessions[winner].task];
        if task.chosen.replace(winner) != Some(winner) {
            task.sessions
                .clone()
                .filter(|at| *at != winner)
                .for_each(|at| self.sessions[at].is_stopped = true);
        }
    }

    pub(super) fn delete(&mut self, session: usize) {
        self.sessions[session].is_deleted = true;
        let task = &mut self.tasks[self.sessions[session].task];
        if task.chosen.take_if(|chosen| *chosen == session).is_some() {
            task.rule = ChoiceRule::Manual;
        }
    }

    /// The sessions that have been given the files of this one.
    pub(super) fn heirs(&self, session: usize) -> impl Iterator<Item = usize> {
        let id = self.sessions[session].id;
        (0..self.sessions.len()).filter(move |at| {
            self.sessions[*at].inheritance.iter().flatten().any(|handed| handed.session == id)
        })
    }

    /// The session with which the person would finish the task. `None` if they have deleted what it needs.
    pub(super) fn candidate(&self, task: usize) -> Option<usize> {
        let task = &self.tasks[task];
        let can_succeed = |at: &usize| {
            let session = &self.sessions[*at];
            !session.is_deleted
                && (session.inheritance.is_some()
                    || task.after.iter().all(|task| self.candidate(*task).is_some()))
        };
        task.sessions.clone().filter(|at| task.chosen.is_none_or(|chosen| chosen == *at)).find(can_succeed)
    }
}

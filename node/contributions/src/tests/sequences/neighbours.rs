//! The other tasks of a sequence: successors of its task, and a schedule's pairs of tasks in another project. The oracle remembers how
//! each has ended, and compares the counts that follow from that with those of the status function.

use std::collections::BTreeMap;

use proptest::prelude::*;
use stratavore_model::command::{ArchiveSession, CreateSchedule, FireSchedule};
use stratavore_model::session::status::{Reason, Stage};
use stratavore_model::workflow::Task;
use stratavore_model::{Command, HostId, Millis, SessionRecord, State};

use super::NAME;
use crate::lab::Lab;
use crate::lab::tasks::task;

const SCHEDULE: &str = "nightly";

/// A number picks one of the tasks to which the action applies.
#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    AddSuccessor,
    FireSchedule,
    Succeed(usize),
    Fail(usize),
    Stop(usize),
    Archive(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Succeeded,
    Failed,
    Stopped,
    Archived,
}

#[derive(Debug, Default)]
pub(super) struct Neighbours {
    successors: u32,
    days: u64,
    /// By the session's id. A task that is skipped has none.
    endings: BTreeMap<String, Ending>,
}

pub(super) fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        2 => Just(Action::AddSuccessor),
        2 => Just(Action::FireSchedule),
        2 => any::<usize>().prop_map(Action::Succeed),
        1 => any::<usize>().prop_map(Action::Fail),
        1 => any::<usize>().prop_map(Action::Stop),
        1 => any::<usize>().prop_map(Action::Archive),
    ]
}

/// The id of one of the neighbours that fit.
fn pick(state: &State, choice: usize, fits: impl Fn(&SessionRecord) -> bool) -> Option<String> {
    let all =
        Vec::from_iter(state.sessions().filter(|session| session.name.as_str() != NAME && fits(session)));
    Some(all[choice.checked_rem(all.len())?].id.to_string())
}

impl Neighbours {
    pub(super) fn new(lab: &mut Lab) -> Self {
        lab.create_project(SCHEDULE, 50).unwrap();
        let scheduled = |name, after| Task { project: SCHEDULE.parse().unwrap(), ..task(name, after) };
        let tasks = vec![scheduled("build", &[]), scheduled("report", &["build"])];
        let create = CreateSchedule {
            id: SCHEDULE.into(),
            launch: tasks[0].launch(tasks[0].spec.clone(), &[lab.fresh_runner_id()]),
            cron: "@daily".into(),
            time_zone: String::new(),
            first_at: Millis(0),
            tasks,
        };
        lab.apply_as_admin(Command::CreateSchedule(Box::new(create))).unwrap();
        Self::default()
    }

    pub(super) fn act(&mut self, lab: &mut Lab, host: HostId, action: Action) {
        match action {
            Action::AddSuccessor => {
                self.successors += 1;
                lab.launch_tasks(vec![task(&format!("next{}", self.successors), &[NAME])]).unwrap();
            }
            Action::FireSchedule => {
                let fire = FireSchedule {
                    id: SCHEDULE.into(),
                    due_at: Millis(self.days),
                    next_at: Some(Millis(self.days + 1)),
                    runners: vec![lab.fresh_runner_id(), lab.fresh_runner_id()],
                    file: None,
                };
                self.days += 1;
                lab.apply_as_system(Command::FireSchedule(fire)).unwrap();
            }
            Action::Succeed(choice) => self.finish(lab, host, choice, Ending::Succeeded),
            Action::Fail(choice) => self.finish(lab, host, choice, Ending::Failed),
            Action::Stop(choice) => {
                let state = &lab.state;
                if let Some(id) = pick(state, choice, |session| session.owning_runner(state).is_some()) {
                    lab.kill(&[lab.runner_of(&id).id], false).unwrap();
                    self.endings.insert(id, Ending::Stopped);
                }
            }
            Action::Archive(choice) => {
                let has_ended = |session: &SessionRecord| self.endings.contains_key(&session.id.to_string());
                if let Some(id) = pick(&lab.state, choice, has_ended) {
                    let archive = ArchiveSession { session: lab.session_named(&id).id, is_archived: true };
                    lab.apply_as_admin(Command::ArchiveSession(archive)).unwrap();
                    self.endings.insert(id, Ending::Archived);
                }
            }
        }
    }

    fn finish(&mut self, lab: &mut Lab, host: HostId, choice: usize, ending: Ending) {
        let state = &lab.state;
        let may_start =
            |session: &SessionRecord| session.owning_runner(state).is_some_and(|owner| owner.admitted);
        if let Some(id) = pick(state, choice, may_start) {
            lab.finish_task(host, &id, i32::from(ending == Ending::Failed));
            self.endings.insert(id, ending);
        }
    }

    fn ending(&self, session: &SessionRecord) -> Option<Ending> {
        self.endings.get(&session.id.to_string()).copied()
    }

    /// Whether a task that nobody has stopped has the session's newest files.
    fn is_handed_on(&self, state: &State, session: &SessionRecord) -> bool {
        let successors = state.sessions().filter(|other| self.ending(other) != Some(Ending::Stopped));
        successors
            .flat_map(SessionRecord::handed)
            .any(|handed| handed.session == session.id && handed.checkpoint == session.summary.checkpoint)
    }

    /// The stage, and whether it is in the inbox. The sequence's own oracle judges what its task has done by itself.
    fn expected(&self, state: &State, session: &SessionRecord) -> (Stage, bool) {
        let for_review =
            if self.is_handed_on(state, session) { (Stage::Done, false) } else { (Stage::Review, true) };
        if session.name.as_str() == NAME {
            let own = session.own_status(state);
            return match own.reason {
                Some(Reason::Changes) => for_review,
                _ => (own.stage, own.stage == Stage::NeedsYou),
            };
        }
        match self.ending(session) {
            _ if session.owning_runner(state).is_some() => (Stage::Working, false),
            Some(Ending::Succeeded) => for_review,
            Some(Ending::Failed) => (Stage::NeedsYou, true),
            Some(Ending::Stopped | Ending::Archived) | None => (Stage::Done, false),
        }
    }

    pub(super) fn judge_counts(&self, state: &State) -> Result<(), TestCaseError> {
        for project in state.projects() {
            let (mut expected, mut shown) = (BTreeMap::new(), BTreeMap::new());
            for session in state.sessions().filter(|session| session.project == project.name) {
                let (stage, is_in_inbox) = self.expected(state, session);
                let status = session.status(state);
                *expected.entry((stage.as_str(), is_in_inbox)).or_insert(0_usize) += 1;
                *shown.entry((status.stage.as_str(), status.is_in_inbox())).or_insert(0_usize) += 1;
            }
            prop_assert_eq!(&shown, &expected, "in {}", project.name);
            let working = shown.get(&(Stage::Working.as_str(), false)).copied().unwrap_or(0);
            prop_assert_eq!(working, state.live_runner_count_of(&project.name));
        }
        Ok(())
    }
}

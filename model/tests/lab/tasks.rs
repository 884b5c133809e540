//! Launches tasks, and plays their hosts.

use stratavore_model::command::{AcceptTask, JoinSession, LaunchTasks, RecordSessionSummaries, SessionNote};
use stratavore_model::session::{self, Summary};
use stratavore_model::workflow::{ChoiceRule, Task};
use stratavore_model::{
    Actor, Command, Exit, HostId, Rejected, Reply, RunnerRecord, RunnerSpec, RunnerState, SessionRecord,
};

use super::Lab;

/// What a host needs to run tasks.
pub(crate) const FEATURES: [&str; 4] = ["pidns", "sessions", "repositories", "isolation:sandbox"];

/// A plain command in the project `tasks`.
pub(crate) fn task(name: &str, after: &[&str]) -> Task {
    Task {
        project: "tasks".parse().unwrap(),
        name: Some(name.parse().unwrap()),
        count: 1,
        no_queue: false,
        spec: RunnerSpec { command: vec!["work".into()], ..RunnerSpec::default() },
        after: after.iter().map(ToString::to_string).collect(),
        rivals: Vec::new(),
        rule: ChoiceRule::Best,
    }
}

/// Three attempts.
pub(crate) fn contest(name: &str, after: &[&str], rule: ChoiceRule) -> Task {
    let one = task(name, after);
    Task { rivals: vec![one.spec.clone(); 2], rule, ..one }
}

impl Lab {
    pub(crate) fn tasks_command(&mut self, tasks: Vec<Task>) -> Command {
        let ids = (0..tasks.iter().map(Task::runner_count).sum()).map(|_| self.fresh_runner_id()).collect();
        Command::LaunchTasks(LaunchTasks { tasks, ids })
    }

    pub(crate) fn launch_tasks(&mut self, tasks: Vec<Task>) -> Result<Reply, Rejected> {
        let command = self.tasks_command(tasks);
        self.apply_as_admin(command)
    }

    pub(crate) fn session_named(&self, name: &str) -> &SessionRecord {
        session::resolve(&self.state, name).unwrap()
    }

    pub(crate) fn runner_of(&self, name: &str) -> &RunnerRecord {
        self.state.runner(self.session_named(name).runner.unwrap()).unwrap()
    }

    pub(crate) fn resume(&mut self, name: &str) -> Result<Reply, Rejected> {
        let mut launch = self.launch_command("tasks", 1);
        launch.spec = (*self.session_named(name).spec).clone();
        launch.spec.session.as_mut().unwrap().resumes = true;
        self.apply_as_admin(Command::Launch(launch))
    }

    /// Places the task, and lets it exit.
    pub(crate) fn run_task(&mut self, host: HostId, name: &str, code: i32) {
        let (runner, session) = (self.runner_of(name).id, self.session_named(name).id);
        let epoch = self.assign(runner, host).unwrap();
        let node = Actor::Node(self.state.nodes().find(|node| !node.removed).unwrap().id);
        self.apply(node, None, Command::JoinSession(JoinSession { session, epoch, after: None }))
            .reply
            .into_result()
            .unwrap();
        let mut ended = self.build_observation(runner, epoch, 2, RunnerState::Terminated);
        ended.exit = Some(Exit { code: Some(code), reason: "exited".into(), ..Exit::default() });
        self.report(host, vec![ended]).unwrap();
    }

    /// The host's last report.
    pub(crate) fn store_task(&mut self, name: &str, files_changed: u32) {
        self.store_task_with(name, |summary| summary.files_changed = files_changed);
    }

    pub(crate) fn store_task_with(&mut self, name: &str, change: impl FnOnce(&mut Summary)) {
        let (session, point) = (self.session_named(name).id, self.session_named(name).resume_point.unwrap());
        let mut summary =
            Summary { tree: "/t".into(), checkpoint: name.into(), closed: true, ..Summary::default() };
        change(&mut summary);
        let (host, notes) = (point.host, vec![SessionNote { session, epoch: point.epoch, summary }]);
        self.as_host(host, Command::RecordSessionSummaries(RecordSessionSummaries { host, notes })).unwrap();
    }

    pub(crate) fn accept(&mut self, name: &str) -> Result<Reply, Rejected> {
        let session = self.session_named(name).id;
        self.apply_as_admin(Command::AcceptTask(AcceptTask {
            session,
            reason: Some("known".into()),
            warnings: Vec::new(),
        }))
    }

    pub(crate) fn finish_task(&mut self, host: HostId, name: &str, code: i32) {
        self.run_task(host, name, code);
        self.store_task(name, 1);
    }
}
